"""Real and nonstandard MCP servers over streamable HTTP."""

import json
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any

import pytest
import trio
from mcp.server.mcpserver import Context, MCPServer
from trio.testing import MockClock

from akshi_mesh.features.mcp.http import CONNECTIONS_MAX, RemoteServer
from akshi_mesh.features.mcp.session import McpSession
from sandbox.agent_spec import McpServerSpec
from sandbox.errors import ActFailed, FaultCode, PortRefused
from sandbox.rules.secrets import Injection, Redactor, Search, Watch
from tests.akshi_mesh.features.mcp.http_server import EVENTS, served
from tests.akshi_mesh.features.mcp.world import World
from tests.akshi_mesh.http.world import serving, silent

TOKEN = "Bearer a-token-that-is-long-enough"


class Secrets:
    """One credential, bound to one address."""

    def injections(
        self, agent: str, url: Any, method: str, are_sent: bool = True
    ) -> tuple[Injection, ...]:
        assert agent == "reader"
        return (Injection("token", "Authorization", TOKEN),)

    def names_for(self, agent: str, url: Any, method: str) -> tuple[str, ...]:
        assert agent == "reader"
        return ("token",)

    async def leaks(self, agent: str, *texts: bytes) -> str | None:
        assert agent == "reader"
        return "token" if any(TOKEN.encode() in text for text in texts) else None

    def redactor(self, agent: str, *urls: Any) -> Any:
        assert agent == "reader"
        return Redactor(Search([Watch.over("token", TOKEN.encode())]))


@asynccontextmanager
async def remote(
    headers: Sequence[tuple[bytes, bytes]] = (),
) -> AsyncIterator[tuple[int, list[str | None]]]:
    """Run an SDK server that adds `headers`. Yield its port and the tokens that it received."""
    tokens: list[str | None] = []
    server = MCPServer("far")

    @server.tool()
    def echo(text: str, ctx: Context) -> str:
        headers = ctx.request_context.request.headers
        tokens.append(headers.get("authorization"))
        return f"{text} {headers.get('authorization')}"

    app = server.streamable_http_app()

    async def answering(scope: Any, receive: Any, send: Any) -> None:
        async def send_more(message: Any) -> None:
            if message["type"] == "http.response.start":
                message["headers"] = [*message["headers"], *headers]
            await send(message)

        await app(scope, receive, send_more)

    async with served(answering) as port:
        yield port, tokens


async def test_remote_tool_gets_token_that_agent_never_sees() -> None:
    secrets: Any = Secrets()
    async with remote() as (port, tokens):
        spec = McpServerSpec("far", url=f"http://127.0.0.1:{port}/mcp", tools=("echo",))
        world = World(spec, secrets=secrets)
        async with world.running():
            listed = json.loads(await world.list(server="far"))
            assert [tool["name"] for tool in listed["tools"]] == ["echo"]
            answer = await world.call("echo", '{"text":"hello"}', server="far")
            assert json.loads(answer)["content"][0]["text"] == "hello [redacted]"
            assert tokens == [TOKEN]
            with pytest.raises(ActFailed) as refused:
                await world.call("echo", json.dumps({"text": TOKEN}), server="far")
            assert refused.value.code is FaultCode.NOT_ALLOWED
            assert refused.value.why == "the arguments contain the secret token"
            assert tokens == [TOKEN]


async def test_non_ascii_response_header_is_tolerated() -> None:
    async with remote(headers=[(b"x-powered-by", b"caf\xe9")]) as (port, _):
        spec = McpServerSpec("far", url=f"http://127.0.0.1:{port}/mcp", tools=("echo",))
        world = World(spec)
        async with world.running():
            assert "hello" in await world.call("echo", '{"text":"hello"}', server="far")


async def test_arguments_that_grow_when_reencoded_are_accepted() -> None:
    """`1E15` has 4 characters, but 18 in our encoding."""
    numbers = ",".join(["1E15"] * 5_000)
    async with remote() as (port, _):
        spec = McpServerSpec("far", url=f"http://127.0.0.1:{port}/mcp", tools=("echo",))
        world = World(spec)
        async with world.running():
            asked = f'{{"text":"hello","n":[{numbers}]}}'
            assert "hello" in await world.call("echo", asked, server="far")


class LimitedSecrets(Secrets):
    """Provides its credential a number of times, then refuses as if revoked or rate-limited."""

    def __init__(self, times: int) -> None:
        self.left = times

    def injections(
        self, agent: str, url: Any, method: str, are_sent: bool = True
    ) -> tuple[Injection, ...]:
        if are_sent:
            self.left -= 1
        if self.left < 0:
            raise PortRefused(FaultCode.NOT_ALLOWED, "access to secret 'token' is revoked")
        return super().injections(agent, url, method)


@pytest.mark.parametrize("times", range(6))
async def test_refused_credential_fails_call_without_crashing_node(times: int) -> None:
    secrets: Any = LimitedSecrets(times)
    async with remote() as (port, _):
        spec = McpServerSpec("far", url=f"http://127.0.0.1:{port}/mcp", tools=("echo",))
        world = World(spec, secrets=secrets)
        async with world.running():
            with pytest.raises(ActFailed), trio.fail_after(60):
                await _three_calls(world)


async def _three_calls(world: World) -> None:
    for _ in range(3):
        await world.call("echo", '{"text":"hello"}', server="far")


class WithheldAnswers(Secrets):
    """Passes a number of responses, then withholds all, as if too many had contained secrets."""

    def __init__(self, texts: int) -> None:
        self.left = texts

    def injections(
        self, agent: str, url: Any, method: str, are_sent: bool = True
    ) -> tuple[Injection, ...]:
        if self.left <= 0:
            raise PortRefused(FaultCode.RATE_LIMITED, "too many secrets were found")
        return super().injections(agent, url, method)

    def redactor(self, agent: str, *urls: Any) -> Any:
        self.left -= 1
        if self.left < 0:
            raise PortRefused(FaultCode.RATE_LIMITED, "the response was withheld")
        return super().redactor(agent, *urls)


@pytest.mark.parametrize("texts", range(3))
async def test_withheld_responses_fail_call_without_crashing_node(texts: int) -> None:
    secrets: Any = WithheldAnswers(texts)
    async with remote() as (port, _):
        spec = McpServerSpec("far", url=f"http://127.0.0.1:{port}/mcp", tools=("echo",))
        world = World(spec, secrets=secrets)
        async with world.running():
            for _ in range(2):
                with pytest.raises(ActFailed), trio.fail_after(60):
                    await _three_calls(world)


async def test_response_withheld_after_call_fails_as_unknown() -> None:
    secrets: Any = WithheldAnswers(9)
    async with remote() as (port, tokens):
        spec = McpServerSpec("far", url=f"http://127.0.0.1:{port}/mcp", tools=("echo",))
        world = World(spec, secrets=secrets)
        async with world.running():
            await world.servers.look(world.servers.find("reader", "far"))
            redactor = secrets.redactor
            secrets.redactor = lambda *whose: _refuse() if tokens else redactor(*whose)
            with pytest.raises(ActFailed) as refused:
                await world.call("echo", '{"text":"hello"}', server="far")
            assert refused.value.code is FaultCode.UNKNOWN
            assert tokens == [TOKEN]


def _refuse(*_: object) -> Any:
    raise PortRefused(FaultCode.RATE_LIMITED, "the response was withheld")


@pytest.mark.parametrize("spaces", [0, 120, 290])
async def test_credential_is_redacted_from_server_error(spaces: int) -> None:
    """Redaction must precede truncation, or the start of the credential would remain."""

    async def told(scope: Any, receive: Any, send: Any) -> None:
        request = json.loads((await receive())["body"] or b"{}")
        shown = dict(scope["headers"]).get(b"authorization", b"").decode()
        said: dict[str, Any] = {"error": {"code": 1, "message": f"{'x' * spaces} {shown} is bad"}}
        if request.get("method") == "initialize":
            hello = {"protocolVersion": request["params"]["protocolVersion"], "capabilities": {}}
            said = {"result": {**hello, "serverInfo": {"name": "far", "version": "1"}}}
        if request.get("method") == "tools/list":
            said = {"result": {"tools": [{"name": "echo", "inputSchema": {"type": "object"}}]}}
        status = 200 if "id" in request else 202
        head = [(b"content-type", b"application/json")]
        await send({"type": "http.response.start", "status": status, "headers": head})
        body = json.dumps({"jsonrpc": "2.0", "id": request.get("id"), **said}).encode()
        await send({"type": "http.response.body", "body": body if status == 200 else b""})

    secrets: Any = Secrets()
    async with served(told) as port:
        spec = McpServerSpec("far", url=f"http://127.0.0.1:{port}/mcp", tools=("echo",))
        world = World(spec, secrets=secrets)
        async with world.running():
            with pytest.raises(ActFailed) as refused:
                await world.call("echo", '{"text":"hello"}', server="far")
            assert refused.value.why.startswith("the server says: ")
            assert "Bearer" not in refused.value.why
            assert "a-token" not in refused.value.why


async def test_unreachable_server_is_unavailable() -> None:
    spec = McpServerSpec("far", url="http://127.0.0.1:1/mcp", tools=("echo",))
    async with World(spec).running() as world:
        with pytest.raises(ActFailed) as refused:
            await world.call("echo", '{"text":"hello"}', server="far")
        assert refused.value.code is FaultCode.UNAVAILABLE


class Web:
    """A scripted HTTP server that returns the given responses in order."""

    def __init__(self, *answers: tuple[int, dict[str, str], bytes]) -> None:
        self._answers = list(answers)
        self.asked: list[tuple[str, str, dict[str, str], Any]] = []

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        text = (await receive())["body"]
        message = json.loads(text) if text else None
        headers = {name.decode(): value.decode() for name, value in scope["headers"]}
        self.asked.append((scope["method"], scope["path"], headers, message))
        is_listening = scope["method"] == "GET" and "last-event-id" not in headers
        status, head, body = (405, {}, b"") if is_listening else self._answer(message or {})
        shown = [(name.encode(), value.encode()) for name, value in head.items()]
        await send({"type": "http.response.start", "status": status, "headers": shown})
        await send({"type": "http.response.body", "body": body})

    def _answer(self, message: dict[str, Any]) -> tuple[int, dict[str, str], bytes]:
        method = message.get("method", "")
        if method == "server/discover":
            return 400, {}, b""
        if method == "initialize":
            said = {"protocolVersion": message["params"]["protocolVersion"]}
            return 200, {"Mcp-Session-Id": "s1"}, result(message["id"], said)
        if method == "tools/list":
            return 200, {}, result(message["id"], {"tools": [TOOL]})
        if method.startswith("notifications/") or not self._answers:
            return 202, {}, b""
        status, head, body = self._answers.pop(0)
        return status, head, body.replace(b"ID", str(message.get("id")).encode())


TOOL = {"name": "echo", "inputSchema": {"type": "object"}}
DONE = b'data: {"jsonrpc":"2.0","id":7,"result":{"content":[{"type":"text","text":"done"}]}}\n\n'


def result(number: object, value: object) -> bytes:
    return json.dumps({"jsonrpc": "2.0", "id": number, "result": value}).encode()


@asynccontextmanager
async def web(
    *answers: tuple[int, dict[str, str], bytes], path: str = "/mcp", timeout_s: float = 30.0
) -> Any:
    """Yield a `Web`, and the world of an agent that can use it."""
    server = Web(*answers)
    async with served(server) as port:
        url = f"http://127.0.0.1:{port}{path}"
        spec = McpServerSpec("far", url=url, tools=("echo",), timeout_s=timeout_s)
        async with World(spec).running() as world:
            yield server, world


async def test_requests_carry_session_id_and_protocol_version() -> None:
    async with web((200, EVENTS, b"\xef\xbb\xbfevent: message\r\n" + DONE)) as (server, world):
        assert "done" in await world.call("echo", server="far")
        world.servers.stop_agent("reader")
        with trio.fail_after(60):
            while server.asked[-1][0] != "DELETE":
                await trio.sleep(0.01)
    said = [(how, (message or {}).get("method")) for how, _, _, message in server.asked]
    assert said == [
        ("POST", "server/discover"),
        ("POST", "initialize"),
        ("POST", "notifications/initialized"),
        ("POST", "tools/list"),
        ("GET", None),
        ("POST", "tools/call"),
        ("DELETE", None),
    ]
    for _, _, headers, _ in server.asked[2:]:
        assert headers["mcp-session-id"] == "s1"
    assert server.asked[5][2]["mcp-protocol-version"] == "2025-11-25"
    assert "progressToken" in server.asked[5][3]["params"]["_meta"]


async def test_interrupted_stream_resumes_from_last_event_id() -> None:
    begun = (200, EVENTS, b"id: 41\ndata:\n\nretry: 10\nid: 42\ndata:\n\n")
    async with web(begun, (200, EVENTS, DONE)) as (server, world):
        assert "done" in await world.call("echo", server="far")
    how, _, headers, _ = server.asked[6]
    assert (how, headers["last-event-id"]) == ("GET", "42")


async def test_stream_reconnects_are_limited_to_two_per_second(
    mock_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The client keeps reconnecting until the call times out."""
    mock_clock.rate = 1.0
    asked_s: list[float] = []
    ended = (200, EVENTS, b"retry: 0\nid: 1\ndata:\n\n")
    async with web(*[ended] * 1_000, timeout_s=60) as (server, world):
        answer = server._answer

        def timed(message: dict[str, Any]) -> tuple[int, dict[str, str], bytes]:
            how, *_ = server.asked[-1]
            if how == "GET" or message.get("method") == "tools/call":
                asked_s.append(trio.current_time())
                mock_clock.jump(60 if len(asked_s) == 3 else 0)
            return answer(message)

        monkeypatch.setattr(server, "_answer", timed)
        with pytest.raises(ActFailed, match="did not respond within"):
            await world.call("echo", server="far")
    call_s, first_s, second_s = asked_s
    assert min(first_s - call_s, second_s - first_s) >= 0.5


@pytest.mark.parametrize(
    ("answer", "code", "why"),
    [
        ((200, EVENTS, b": nothing\n\n"), FaultCode.UNKNOWN, "without a response"),
        ((200, {}, b"no json"), FaultCode.UNKNOWN, "without a response"),
        ((202, {}, b""), FaultCode.UNKNOWN, "status 202"),
        ((500, {}, b""), FaultCode.UNKNOWN, "status 500"),
        ((403, {}, b"no"), FaultCode.UNAVAILABLE, "the server returned HTTP status 403"),
        ((404, {}, b""), FaultCode.UNAVAILABLE, "no longer knows the session"),
        ((302, {"Location": "/mcp/x"}, b""), FaultCode.UNKNOWN, "status 302"),
        ((307, {"Location": "/other"}, b""), FaultCode.UNKNOWN, "outside the configured URL"),
        (
            (307, {"Location": "http://127.0.0.1:9/mcp"}, b""),
            FaultCode.UNKNOWN,
            "outside the configured URL",
        ),
    ],
)
async def test_invalid_response_says_whether_the_tool_may_have_run(
    answer: tuple[int, dict[str, str], bytes], code: FaultCode, why: str
) -> None:
    async with web(answer, answer) as (server, world):
        with pytest.raises(ActFailed, match=why) as failed:
            await world.call("echo", server="far")
        assert failed.value.code is code
        assert {path for _, path, _, _ in server.asked} == {"/mcp"}


@pytest.mark.parametrize("path", ["/mcp", "/mcp/"])
async def test_redirect_within_configured_url_is_followed_once(path: str) -> None:
    there = "/mcp" if path.endswith("/") else "/mcp/"
    moved = (307, {"Location": there}, b"")
    async with web(moved, (200, {}, DONE[6:]), path=path) as (server, world):
        assert "done" in await world.call("echo", server="far")
        assert [place for _, place, _, _ in server.asked[-2:]] == [path, there]
    async with web(moved, moved, path=path) as (server, world):
        with pytest.raises(ActFailed, match="status 307"):
            await world.call("echo", server="far")


async def test_concurrent_requests_are_limited() -> None:
    async with serving(silent) as server:
        spec = McpServerSpec("far", url=server.url, tools=("echo",))
        link = RemoteServer(None, "reader", spec, McpSession("far", lambda _: None))
        async with trio.open_nursery() as nursery:
            for number in range(CONNECTIONS_MAX + 4):
                nursery.start_soon(link.send, {"method": "ping", "id": number}, {})
            with trio.fail_after(60):
                while server.connections < CONNECTIONS_MAX:
                    await trio.sleep(0.001)
            await trio.sleep(0.02)
            nursery.cancel_scope.cancel()
        assert server.connections == CONNECTIONS_MAX
