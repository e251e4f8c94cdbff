"""The `a2a-sdk` contestant: its client, and its server with an in-memory task store.

with_a2a              run both, set up as in the SDK's documentation
with_a2a URL TOKEN    run only the client, against the agent at URL
"""

import asyncio
import itertools
import os
import sys

# The instrumentation prints deprecation warnings.
os.environ["OTEL_INSTRUMENTATION_A2A_SDK_ENABLED"] = "false"

from a2a.client import A2ACardResolver, ClientConfig, ClientFactory
from a2a.helpers.proto_helpers import new_text_message
from a2a.server.agent_execution import AgentExecutor, RequestContext
from a2a.server.events import EventQueue
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.server.tasks import InMemoryTaskStore, TaskUpdater
from a2a.types import a2a_pb2 as a2a
from starlette.applications import Starlette

from bench.peers import web
from bench.peers.orders import run_workloads


class Echo(AgentExecutor):
    """An agent that echoes its input, or forwards a "wait" prompt to the mock model."""

    async def execute(self, context: RequestContext, event_queue: EventQueue) -> None:
        assert context.task_id is not None, "the request handler assigns a task ID"
        assert context.context_id is not None, "the request handler assigns a context ID"
        status = a2a.TaskStatus(state=a2a.TaskState.TASK_STATE_SUBMITTED)
        task = a2a.Task(id=context.task_id, context_id=context.context_id, status=status)
        await event_queue.enqueue_event(task)
        updater = TaskUpdater(event_queue, context.task_id, context.context_id)
        text = await web.answer_to(context.get_user_input())
        await updater.add_artifact(parts=[a2a.Part(text=text)])
        await updater.complete()

    async def cancel(self, context: RequestContext, event_queue: EventQueue) -> None:
        raise NotImplementedError


def application_at(url: str) -> Starlette:
    """Return the ASGI application that serves the echo agent at `url`."""
    card = a2a.AgentCard(
        name="echo",
        description="echo",
        version="1",
        default_input_modes=["text/plain"],
        default_output_modes=["text/plain"],
        capabilities=a2a.AgentCapabilities(streaming=False),
        supported_interfaces=[
            a2a.AgentInterface(url=url, protocol_binding="JSONRPC", protocol_version="1.0")
        ],
        skills=[a2a.AgentSkill(id="echo", name="echo", description="echo", tags=["echo"])],
    )
    handler = DefaultRequestHandler(
        agent_executor=Echo(), task_store=InMemoryTaskStore(), agent_card=card
    )
    routes = [*create_agent_card_routes(card), *create_jsonrpc_routes(handler, rpc_url="/")]
    return Starlette(routes=routes)


async def ask(url: str, token: str = "") -> None:
    """Run the workloads from stdin against the agent at `url`."""
    pools = web.clients(token)
    card = await A2ACardResolver(pools[0], url).get_agent_card()
    clients = itertools.cycle(
        ClientFactory(ClientConfig(httpx_client=http, streaming=False)).create(card)
        for http in pools
    )

    async def call(text: str) -> str:
        request = a2a.SendMessageRequest(message=new_text_message(text, role=a2a.Role.ROLE_USER))
        (sent,) = [event async for event in next(clients).send_message(request)]
        return str(sent.task.artifacts[0].parts[0].text)

    await run_workloads(call)


def main() -> None:
    if sys.argv[1:] == ["serve"]:
        web.serve(application_at)
    elif sys.argv[1:]:
        asyncio.run(ask(*sys.argv[1:]))
    else:
        with web.server_of("bench.peers.with_a2a") as url:
            asyncio.run(ask(url))


if __name__ == "__main__":
    main()
