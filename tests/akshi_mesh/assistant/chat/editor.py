"""A mock editor that talks to `akshi-node acp`."""

import asyncio
from contextlib import asynccontextmanager

import acp
from acp import schema
from acp.schema import AllowedOutcome, DeniedOutcome, RequestPermissionResponse

from testnet.processes import COMMAND
from tests.promises.world import WAIT_S


class Editor:
    """A mock editor that records updates. `choices` holds the user's answers."""

    def __init__(self):
        self.updates, self.requests = [], asyncio.Queue()
        self.choices = asyncio.Queue()

    async def session_update(self, session_id, update, **_):
        self.updates.append(update)

    async def request_permission(self, session_id, tool_call, options, **_):
        self.requests.put_nowait((tool_call, [option.option_id for option in options]))
        if (choice := await self.choices.get()) is None:
            return RequestPermissionResponse(outcome=DeniedOutcome(outcome="cancelled"))
        outcome = AllowedOutcome(outcome="selected", option_id=choice)
        return RequestPermissionResponse(outcome=outcome)

    def text(self, kind="agent_message_chunk"):
        return "".join(
            update.content.text for update in self.updates if update.session_update == kind
        )

    async def say(self, text, *blocks):
        self.updates.clear()
        prompt = [schema.TextContentBlock(type="text", text=text), *blocks]
        self.stop = (await self.agent.prompt(session_id=self.name, prompt=prompt)).stop_reason
        return self.text()

    async def until(self, text):
        while text not in self.text():
            await asyncio.sleep(0.05)


@asynccontextmanager
async def editing(node, target="bob/clerk", name=None):
    editor = Editor()
    words = (*COMMAND, "acp", target, "--home", str(node.home))
    async with asyncio.timeout(WAIT_S), acp.spawn_agent_process(editor, *words) as (agent, _):
        assert (await agent.initialize(protocol_version=1)).agent_capabilities.load_session
        editor.agent, editor.name = agent, name
        if name is None:
            editor.name = (await agent.new_session(cwd="/shop", mcp_servers=[])).session_id
        else:
            await agent.load_session(cwd="/shop", session_id=name, mcp_servers=[])
        yield editor
