"""An external A2A server, and the agent entry that points to it."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager
from threading import Thread

import uvicorn
from a2a.server.agent_execution import AgentExecutor, RequestContext
from a2a.server.events import EventQueue
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.server.tasks import InMemoryTaskStore, TaskUpdater
from a2a.types import a2a_pb2 as a2a
from starlette.applications import Starlette


def server_agent(name: str, url: str, settings: str = "") -> str:
    """Return an agent entry for a server on this machine, with its private address allowed."""
    return (
        f'[[agents]]\nname = "{name}"\nurl = "{url}"\n{settings}\n'
        f'[agents.endpoints]\nallowed = ["private {url}"]\n'
    )


class Capitals(AgentExecutor):  # type: ignore[misc]
    """Returns the input in capitals after a short delay, or fails on request."""

    async def execute(self, context: RequestContext, event_queue: EventQueue) -> None:
        state = a2a.TaskStatus(state=a2a.TaskState.TASK_STATE_SUBMITTED)
        task = a2a.Task(id=context.task_id, context_id=context.context_id, status=state)
        await event_queue.enqueue_event(task)
        updater = TaskUpdater(event_queue, context.task_id, context.context_id)
        text = context.get_user_input()
        if text == "fail":
            words = updater.new_agent_message([a2a.Part(text="as you wish")])
            await updater.failed(words)
            return
        await updater.start_work()
        if text == "history":
            await updater.start_work(updater.new_agent_message([a2a.Part(text="said before")]))
        elif text == "think":
            thought = a2a.Part(text="Hmm.", metadata={"adk_thought": True})
            await updater.add_artifact([thought, a2a.Part(text="42")])
        elif text == "long":  # what the SDK stores for 50,000 appended chunks
            await updater.add_artifact([a2a.Part(text="abc ")] * 50_000, artifact_id="a")
        else:
            for at, piece in enumerate(text.upper()):
                await updater.add_artifact([a2a.Part(text=piece)], artifact_id="a", append=at > 0)
        await updater.complete()

    async def cancel(self, context: RequestContext, event_queue: EventQueue) -> None:
        raise NotImplementedError


def _application(url: str, executor: AgentExecutor) -> Starlette:
    card = a2a.AgentCard(
        name="capitals",
        description="Says it in capitals",
        version="1",
        default_input_modes=["text/plain"],
        default_output_modes=["text/plain"],
        capabilities=a2a.AgentCapabilities(streaming=False),
        supported_interfaces=[
            a2a.AgentInterface(url=f"{url}/rpc", protocol_binding="JSONRPC", protocol_version="1.0")
        ],
    )
    handler = DefaultRequestHandler(
        agent_executor=executor, task_store=InMemoryTaskStore(), agent_card=card
    )
    routes = [*create_agent_card_routes(card), *create_jsonrpc_routes(handler, rpc_url="/rpc")]
    return Starlette(routes=routes)


def python_server(executor: AgentExecutor | None = None):
    """Run an unmodified server from A2A's Python SDK, with JSON-RPC only. Yield its URL."""
    return serving(lambda url: _application(url, executor or Capitals()))


@contextmanager
def serving(application_at) -> Iterator[str]:
    """Run the ASGI application that `application_at` returns for a URL, and yield that URL."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        config = uvicorn.Config(
            application_at(url), ws="none", log_level="error", timeout_keep_alive=600
        )
        server = uvicorn.Server(config)
        thread = Thread(target=server.run, kwargs={"sockets": [listener]})
        thread.start()
        try:
            yield url
        finally:
            server.should_exit = True
            thread.join()
