"""The client of `a2a-sdk`, and its server with an agent that answers from memory.

with_a2a                 both, as its documentation has them
with_a2a URL TOKEN       only the client; it asks the agent at URL
"""

import asyncio
import os
import socket
import subprocess
import sys

os.environ["OTEL_INSTRUMENTATION_A2A_SDK_ENABLED"] = "false"  # deprecated, and says so

import httpx
import uvicorn
from a2a.client import A2ACardResolver, ClientConfig, ClientFactory
from a2a.helpers.proto_helpers import new_text_message
from a2a.server.agent_execution import AgentExecutor, RequestContext
from a2a.server.events import EventQueue
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.server.tasks import InMemoryTaskStore, TaskUpdater
from a2a.types import a2a_pb2 as a2a
from starlette.applications import Starlette

from bench.peers.orders import TEXT, take_orders


class Echo(AgentExecutor):
    """Returns the text of the task."""

    async def execute(self, context: RequestContext, event_queue: EventQueue) -> None:
        assert context.task_id is not None, "the handler has made the task"
        assert context.context_id is not None, "likewise"
        status = a2a.TaskStatus(state=a2a.TaskState.TASK_STATE_SUBMITTED)
        task = a2a.Task(id=context.task_id, context_id=context.context_id, status=status)
        await event_queue.enqueue_event(task)
        updater = TaskUpdater(event_queue, context.task_id, context.context_id)
        await updater.add_artifact(parts=[a2a.Part(text=context.get_user_input())])
        await updater.complete()

    async def cancel(self, context: RequestContext, event_queue: EventQueue) -> None:
        raise NotImplementedError


def serve() -> None:
    """Serve the agent on a free port, and print its URL."""
    config = uvicorn.Config(Starlette(), port=0, log_level="error", access_log=False)
    with config.bind_socket() as listener:
        # asyncio does this only for sockets of its own. Without it, each answer waits 40 ms.
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/"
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
        config.app = Starlette(routes=routes)
        print(url, flush=True)
        uvicorn.Server(config).run(sockets=[listener])


async def ask(url: str, token: str) -> None:
    """Take orders, and ask the agent at `url`."""
    headers = {"authorization": f"Bearer {token}"}
    async with httpx.AsyncClient(headers=headers, timeout=60) as http:
        card = await A2ACardResolver(http, url).get_agent_card()
        client = ClientFactory(ClientConfig(httpx_client=http, streaming=False)).create(card)

        async def call() -> str:
            message = new_text_message(TEXT, role=a2a.Role.ROLE_USER)
            request = a2a.SendMessageRequest(message=message)
            (sent,) = [event async for event in client.send_message(request)]
            return str(sent.task.artifacts[0].parts[0].text)

        await take_orders(call)


def main() -> None:
    if sys.argv[1:] == ["serve"]:
        serve()
        return
    if sys.argv[1:]:
        asyncio.run(ask(*sys.argv[1:]))
        return
    command = [sys.executable, "-m", "bench.peers.with_a2a", "serve"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        assert server.stdout is not None, "asked for"
        try:
            asyncio.run(ask(server.stdout.readline().strip(), "none"))
        finally:
            server.terminate()


if __name__ == "__main__":
    main()
