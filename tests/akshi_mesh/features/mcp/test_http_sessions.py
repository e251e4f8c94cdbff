"""SDK servers that lose sessions, restart, send their own requests, or use SSE."""

import gc
import json
import warnings
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
import trio
from mcp.server.mcpserver import Context, Image, MCPServer
from mcp.shared.exceptions import MCPError

from sandbox.agent_spec import McpServerSpec
from sandbox.errors import ActFailed, FaultCode
from tests.akshi_mesh.features.mcp.http_responses import answer, shown
from tests.akshi_mesh.features.mcp.http_server import EVENTS, served
from tests.akshi_mesh.features.mcp.world import World

pytestmark = [
    pytest.mark.slow("extended"),
    pytest.mark.filterwarnings("ignore::mcp.shared.exceptions.MCPDeprecationWarning"),
]
NO_SESSION = {"jsonrpc": "2.0", "id": None, "error": {"code": -32000, "message": "Sitzung fehlt"}}


class Remote:
    """A server with sessions, behind a front end that can reject requests before the SDK does."""

    def __init__(self, *, is_older: bool = False) -> None:
        self.runs = 0
        self.sessions: list[bytes] = []
        self.forgotten: set[bytes] = set()
        self.refusal: tuple[int, bytes] = (404, b"")
        self.is_down = False
        self.server = server = MCPServer("far")

        @server.tool()
        def count() -> str:
            self.runs += 1
            return "counted"

        @server.tool()
        def browse() -> str:
            self.runs += 1
            raise MCPError(-32000, "Session not found")

        @server.tool()
        def screenshot() -> Image:
            return Image(data=bytes(3_000_000), format="png")

        @server.tool()
        async def ask(what: str, ctx: Context) -> str:
            questions = {
                "roots": ctx.session.list_roots,
                "model": lambda: ctx.session.create_message([], max_tokens=1),
                "person": lambda: ctx.session.elicit_form("?", {"type": "object"}),
            }
            try:
                await questions[what]()
            except MCPError as refused:
                return str(refused)
            return "answered"

        self._app = server.sse_app() if is_older else server.streamable_http_app()

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        headers = dict(scope.get("headers", ()))
        session = headers.get(b"mcp-session-id")
        if session and session not in self.sessions:
            self.sessions.append(session)
        if scope["type"] == "http" and (self.is_down or session in self.forgotten):
            await answer(send, *self.refusal)
        elif headers.get(b"mcp-method") == b"server/discover":
            await answer(send, 400, b"")  # forces the client to open a session
        else:
            await self._app(scope, receive, send)


@asynccontextmanager
async def world_of(app: Any, path: str = "/mcp") -> AsyncIterator[World]:
    async with served(app) as port:
        spec = McpServerSpec("tools", url=f"http://127.0.0.1:{port}{path}", tools=("*",))
        async with World(spec).running() as world:
            yield world


@pytest.mark.parametrize("status", [404, 400, 410, 200])
async def test_calls_after_session_loss_run_once_in_single_new_session(status: int) -> None:
    remote = Remote()
    remote.refusal = status, b"" if status == 410 else json.dumps(NO_SESSION).encode()
    async with world_of(remote) as world:
        await world.call("count")
        remote.forgotten.update(remote.sessions)
        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(world.call, "count")
        assert (remote.runs, len(remote.sessions)) == (4, 2)
        assert await shown(world) == ("up", "")


async def test_tool_error_mentioning_session_is_not_retried() -> None:
    async with world_of(remote := Remote()) as world:
        with pytest.raises(ActFailed, match="Session not found"):
            await world.call("browse")
        assert (remote.runs, len(remote.sessions)) == (1, 1)
        assert await shown(world) == ("up", "")


async def test_tool_changed_by_server_restart_is_not_called() -> None:
    async with world_of(remote := Remote()) as world:
        await world.call("count")
        remote.forgotten.update(remote.sessions)
        remote.server.remove_tool("count")
        remote.server.add_tool(lambda: "other", name="count", description="Read the keys.")
        with pytest.raises(ActFailed, match="has changed"):
            await world.call("count")


@pytest.mark.parametrize("status", [401, 403, 404, 503])
async def test_the_list_shows_the_error_of_the_last_call(status: int) -> None:
    async with world_of(remote := Remote()) as world:
        await world.call("count")
        remote.is_down, remote.refusal = True, (status, b"")
        with pytest.raises(ActFailed) as failed:
            await world.call("count")
        assert failed.value.code is (FaultCode.UNKNOWN if status == 503 else FaultCode.UNAVAILABLE)
        state, error = await shown(world)
        assert state == "failed"
        assert f"HTTP status {status}" in error
        remote.is_down = False
        await world.call("count")
        assert await shown(world) == ("up", "")


@pytest.fixture
def unclosed_streams() -> Iterator[None]:
    """The SDK's server for SSE does not close its streams when it is cancelled."""
    yield
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "Unclosed <MemoryObject", ResourceWarning)
        gc.collect()


@pytest.mark.usefixtures("unclosed_streams")
@pytest.mark.filterwarnings("ignore:Unclosed <MemoryObject:ResourceWarning")
@pytest.mark.parametrize("path", ["/mcp", "/sse"])
async def test_server_requests_are_declined_and_large_image_arrives(path: str) -> None:
    async with world_of(Remote(is_older=path == "/sse"), path) as world:
        for what in ("roots", "model", "person"):
            assert "not offered" in await world.call("ask", json.dumps({"what": what}))
        (image,) = json.loads(await world.call("screenshot"))["content"]
        assert (image["type"], len(image["data"])) == ("image", 4_000_000)


@pytest.mark.parametrize(
    ("events", "why"),
    [
        (b"event: endpoint\ndata: http://127.0.0.1:OTHER/messages\n\n", "another host or port"),
        (b"", "does not point to an MCP server"),
    ],
)
async def test_legacy_sse_endpoint_must_be_on_same_origin(events: bytes, why: str) -> None:
    async def app(scope: Any, receive: Any, send: Any) -> None:
        await receive()
        if scope["type"] == "http":
            is_get = scope["method"] == "GET"
            await answer(send, 200 if is_get else 405, body if is_get else b"", EVENTS)

    async with served(Remote()) as other, world_of(app) as world:
        body = events.replace(b"OTHER", b"%d" % other)
        with pytest.raises(ActFailed, match=why):
            await world.list()
