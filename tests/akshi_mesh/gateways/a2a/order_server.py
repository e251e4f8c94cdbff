"""An A2A server from the official SDK, which treats each order as its first word says.

As a program, it is a hosted agent, and its argument says whether it streams.
"""

import asyncio
import sys
from collections import Counter

import uvicorn
from a2a.helpers.proto_helpers import new_task_from_user_message
from a2a.server.agent_execution import AgentExecutor
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.server.tasks import InMemoryTaskStore, TaskUpdater
from a2a.types import AgentCapabilities, AgentCard, AgentInterface, Part, TaskState
from starlette.applications import Starlette

PORT = 9999
DRAFT = bytes(range(256)) * 400  # too large for a message between nodes


class Orders(AgentExecutor):
    def __init__(self):
        self.received = Counter()
        self.forgotten = set()

    async def execute(self, context, events):
        text = context.get_user_input()
        task = TaskUpdater(events, context.task_id, context.context_id)

        def say(words):
            return task.new_agent_message([Part(text=words)])

        if context.current_task:
            return await (task.requires_input(say("Sure?")) if text == "again" else task.complete())
        self.received[text] += 1
        await events.enqueue_event(new_task_from_user_message(context.message))
        await task.start_work()
        match text.partition(" "):
            case "count", _, order:
                await task.complete(say(str(self.received[order])))
            case "reject", _, _:
                await task.reject(say("sold out"))
            case "fail", _, _:
                await task.failed(say("no paper"))
            case "doubt", _, _:
                state = TaskState.TASK_STATE_FAILED
                await task.update_status(state, say("no receipt"), metadata={"inDoubt": True})
            case "forget", _, _:
                self.forgotten.add(context.task_id)
            case "hang", _, _:
                await asyncio.Event().wait()
            case "both", _, _:
                await task.add_artifact([Part(text="Order 7")])
                await task.complete(say("Two items are missing."))
            case "ask", _, _:
                await task.add_artifact(
                    [Part(text="Ten crates"), Part(raw=DRAFT, filename="a.bin")]
                )
                await task.requires_input(say("Sign it?"))

    async def cancel(self, context, events):
        await TaskUpdater(events, context.task_id, context.context_id).cancel()


class ForgetfulHandler(DefaultRequestHandler):
    """Loses the tasks that are to be forgotten, as a restart of the server would."""

    async def on_get_task(self, params, context):
        if params.id in self.agent_executor.forgotten:
            await self.task_store.delete(params.id, context)
        return await super().on_get_task(params, context)


def application(url, *, streams=False):
    way = AgentInterface(url=url, protocol_binding="JSONRPC", protocol_version="1.0")
    card = AgentCard(
        name="orders",
        description="Takes orders",
        version="1",
        supported_interfaces=[way],
        capabilities=AgentCapabilities(streaming=streams),
    )
    handler = ForgetfulHandler(Orders(), InMemoryTaskStore(), card)
    return Starlette(routes=[*create_agent_card_routes(card), *create_jsonrpc_routes(handler, "/")])


if __name__ == "__main__":
    served = application(f"http://localhost:{PORT}/", streams=sys.argv[1] == "streams")
    uvicorn.run(served, host="127.0.0.1", port=PORT, log_level="critical")
