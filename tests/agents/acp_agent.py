"""A coding agent on the official ACP SDK. The first word of its prompt selects the behavior.

sh COMMAND    runs it as a tool call, which ends as one of opencode does, and says its output
ask TITLE     asks for a permission, and says the outcome
wait          waits for a cancel, and then writes the file ~/cancelled
recall        says how its session began, and all that it was told
steps N SIZE  asks the node's model N times, with a history that grows to SIZE bytes
think SIZE    asks it with the SIZE bytes of each such turn of its session; then as recall
tool NAME     calls that tool of its first MCP server over stdio, and says the response
retry         asks it until it answers
stop REASON, refuse, fail WHY, die    end the turn in other ways

REMEMBERS in its environment is the way to go on with a session: resume, load or nothing.
"""

import asyncio
import gc
import json
import os
import re
import urllib.request
from contextlib import suppress
from pathlib import Path

import pydantic

# Tests start this agent dozens of times, and it needs only a few of the SDK's many models.
pydantic.BaseModel.model_config["defer_build"] = True
gc.disable()

import acp  # noqa: E402
from acp import schema  # noqa: E402

gc.freeze()
gc.enable()

assert Path.cwd() == Path("/akshi/project"), "it runs only in the jail of a node"

REMEMBERS = os.environ.get("REMEMBERS", "resume")
KINDS = ("allow_always", "allow_once", "reject_always", "reject_once")


class Obedient:
    def on_connect(self, client):
        self.client, self.began, self.cancelled = client, "", asyncio.Event()

    @property
    def told(self):
        return Path.home() / f"told-{self.session}.jsonl"

    async def initialize(self, protocol_version, **_):
        can = {"loadSession": REMEMBERS != "nothing"}
        can |= {"sessionCapabilities": {"resume": {}}} if REMEMBERS == "resume" else {}
        return schema.InitializeResponse.model_validate(
            {"protocolVersion": protocol_version, "agentCapabilities": can}
        )

    async def new_session(self, mcp_servers, **_):
        self.servers = mcp_servers
        self.began = "new"
        self.session = f"s{len(list(Path.home().glob('told-*'))) + 1}"
        self.told.write_text("")
        return schema.NewSessionResponse(session_id=self.session)

    async def resume_session(self, session_id, mcp_servers=(), **_):
        self.servers = mcp_servers
        self.began, self.session = "resume", session_id
        return schema.ResumeSessionResponse()

    async def load_session(self, session_id, **_):
        self.began, self.session = "load", session_id
        await self.say("an earlier answer")

    async def cancel(self, session_id, **_):
        self.cancelled.set()

    async def say(self, text):
        content = schema.TextContentBlock(type="text", text=text)
        chunk = schema.AgentMessageChunk(session_update="agent_message_chunk", content=content)
        await self.client.session_update(self.session, chunk)

    async def begin(self, title, **more):
        more |= {"tool_call_id": title, "title": title}
        call = schema.ToolCallStart(session_update="tool_call", **more)
        await self.client.session_update(self.session, call)

    async def prompt(self, session_id, prompt, **_):
        told = [getattr(block, "text", None) or block.uri for block in prompt]
        with self.told.open("a") as file:
            print(json.dumps(told), file=file)
        word, _, rest = [block.text for block in prompt if block.type == "text"][-1].partition(" ")
        self.cancelled.clear()
        reason = await getattr(self, f"do_{word}")(rest)
        return schema.PromptResponse(stop_reason=reason or "end_turn")

    async def do_sh(self, command):
        await self.say("I run it.")
        await self.begin(command, kind="execute", raw_input={"command": command})
        process = await asyncio.create_subprocess_shell(command, stdin=-3, stdout=-1, stderr=-2)
        output = (await process.communicate())[0].decode()
        raw = {"output": output, "metadata": {"exit": process.returncode}}
        end = {"tool_call_id": command, "status": "completed", "raw_output": raw}
        await self.client.session_update(
            self.session, schema.ToolCallProgress(session_update="tool_call_update", **end)
        )
        await self.say(output.strip())

    async def do_tool(self, name):
        argv = (self.servers[0].command, *self.servers[0].args)
        process = await asyncio.create_subprocess_exec(*argv, stdin=-1, stdout=-1)
        call = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": name}}
        process.stdin.write(json.dumps(call).encode() + b"\n")
        await self.say((await process.stdout.readline()).decode())
        process.stdin.close()

    async def do_ask(self, title):
        options = [schema.PermissionOption(option_id=f"#{k}", name=k, kind=k) for k in KINDS]
        call = schema.ToolCallUpdate(tool_call_id="c1", title=title, kind="execute")
        got = await self.client.request_permission(
            session_id=self.session, tool_call=call, options=options
        )
        await self.say(getattr(got.outcome, "option_id", "cancelled"))

    async def do_wait(self, _):
        await self.say("waiting")
        await self.cancelled.wait()
        (Path.home() / "cancelled").touch()
        return "cancelled"

    async def do_recall(self, _):
        told = [json.loads(line) for line in self.told.read_text().splitlines()]
        await self.say(json.dumps({"began": self.began, "told": told}))

    async def do_steps(self, rest):
        count, size = map(int, rest.split())
        messages = []
        for number in range(count):
            messages.append({"role": "user", "content": f"{number} ".ljust(size // count, "x")})
            await self.begin(f"step {number}")
            messages.append(await asyncio.to_thread(ask_model, messages))
        await self.say(f"{len(messages)} messages")

    async def do_think(self, _):
        size = sum(map(int, re.findall(r'"think (\d+)"', self.told.read_text())))
        with suppress(OSError):  # as Codex does
            ask_model([{"role": "user", "content": "x" * size}])
            await self.do_recall("")

    async def do_retry(self, _):
        while True:
            with suppress(OSError):
                return await self.say(ask_model([{"role": "user", "content": "x"}])["content"])
            await asyncio.sleep(0.2)

    async def do_stop(self, reason):
        return reason

    async def do_refuse(self, _):
        raise acp.RequestError.auth_required()

    async def do_fail(self, why):
        raise acp.RequestError(-32603, f"Internal error: {why}", {"errorName": "APIError"})

    async def do_die(self, _):
        os.write(2, b"out of ideas\n")
        os._exit(3)


def ask_model(messages):
    body = json.dumps({"model": "default", "messages": messages}).encode()
    url = f"{os.environ['OPENAI_BASE_URL']}/chat/completions"
    request = urllib.request.Request(url, body, {"content-type": "application/json"})
    with urllib.request.urlopen(request) as response:
        return {
            "role": "assistant",
            "content": json.load(response)["choices"][0]["message"]["content"],
        }


asyncio.run(acp.run_agent(Obedient(), use_unstable_protocol=True))
