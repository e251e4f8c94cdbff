"""Only clients with a token get a response, and each only within its permissions."""

import socket
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NoReturn

import httpx
import pytest
import trio
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from akshi_mesh.api.encoding import encode
from akshi_mesh.api.error_mapping import as_control_error
from akshi_mesh.api.errors import ALL, BadRequest, ControlError, Denied
from akshi_mesh.api.operation import Caller
from akshi_mesh.api.server import BODY_S, read_bytes
from akshi_mesh.feature import each
from akshi_mesh.features.client.push import Push
from akshi_mesh.features.journal import operations as journal_operations
from akshi_mesh.features.metrics import operations as metrics_operations
from akshi_mesh.features.task import operations as task_operations
from akshi_mesh.gateways.a2a.server import A2AServer
from akshi_mesh.gateways.clients import (
    ACTIVE_S,
    AT_ONCE,
    CONNECTIONS_MAX,
    ClientsApp,
    ClientShares,
    scrape_metrics,
)
from akshi_mesh.http.server import TAKEN_S, answer_requests
from identity.errors import AkshiError
from sandbox.pacing.rate import LoopShare, settle
from sync.errors import OutboxFull, StoreFull, SubmitRefused
from tests.akshi_mesh.gateways.client_tokens import EDITOR, NODE, OneClient, clients_at
from tests.akshi_mesh.gateways.dashboard.serving import FakeApi

MESSAGE = {"messageId": "1", "role": "ROLE_USER", "parts": [{"text": "hello"}]}
SEND = {"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": {"message": MESSAGE}}


def encoded(value: object) -> bytes:
    return encode(value).encode()


def find(name: str) -> str | None:
    node, _, agent = name.partition("/")
    return f"{NODE}/{agent}" if node == "self" and agent else None


async def ask(path: str, *, api: FakeApi, post: Any = None, **headers: str) -> httpx.Response:
    def card(name: str, _: object) -> Response:
        target = find(name)
        is_exposed = target and OneClient().is_exposed(target)
        return JSONResponse({"name": name}) if is_exposed else Response(status_code=404)

    agents = A2AServer(api, find, card, encoded, None)  # type: ignore[arg-type]
    handlers: Any = {
        "a2a": agents.answer,
        "metrics": partial(scrape_metrics, api, lambda text: text.replace("secret", "…")),  # type: ignore[arg-type]
    }
    app = ClientsApp(OneClient(), handlers, public={"a2a": agents.public}, origins=["http://node"])
    transport = httpx.ASGITransport(app)
    async with httpx.AsyncClient(transport=transport, base_url="http://node") as http:
        sent = {name.replace("_", "-"): value for name, value in headers.items()}
        return await http.request("GET" if post is None else "POST", path, json=post, headers=sent)


@pytest.mark.parametrize("header", ["", "Bearer wrong", "Basic secret", "secret"])
async def test_request_without_valid_token_gets_empty_401(header: str) -> None:
    api = FakeApi()
    known = await ask("/a2a/self/reader", api=api, post=SEND, authorization=header)
    unknown = await ask("/a2a/self/nobody", api=api, post=SEND, authorization=header)
    assert known.status_code == unknown.status_code == 401
    assert known.content == unknown.content == b""
    assert api.calls == []


async def test_metrics_require_authorized_token() -> None:
    api = FakeApi({metrics_operations.read: "up 1 secret\n"})
    assert (await ask("/metrics", api=api)).status_code == 401
    assert api.calls == []
    reply = await ask("/metrics", api=api, authorization="Bearer secret")
    assert reply.text == "up 1 …\n"
    assert reply.headers["content-type"] == "text/plain; version=0.0.4; charset=utf-8"
    api = FakeApi({metrics_operations.read: Denied("not this one")})
    refused = await ask("/metrics", api=api, authorization="Bearer secret")
    assert (refused.status_code, refused.text) == (403, "")


@pytest.mark.parametrize("refusal", ALL)
async def test_uncaught_error_is_answered_with_status_only(
    refusal: type[ControlError],
) -> None:
    """The message is omitted, because it has not been redacted."""
    api = FakeApi({metrics_operations.read: refusal("secret")})
    reply = await ask("/metrics", api=api, authorization="Bearer secret")
    assert (reply.status_code, reply.content) == (refusal.http_status, b"")


async def test_cross_origin_request_is_refused_even_with_token() -> None:
    api = FakeApi()
    reply = await ask(
        "/a2a/self/reader",
        api=api,
        post=SEND,
        authorization="Bearer secret",
        origin="https://evil.example",
    )
    assert reply.status_code == 403
    assert api.calls == []


@pytest.mark.parametrize("how", ["removed", "replaced", "ended"])
async def test_requests_and_pushes_end_with_their_token(
    how: str, tmp_path: Path, nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    clock, released = [1_000], list[str]()
    service = clients_at(tmp_path, clock, released)
    await nursery.start(service.run, FakeApi())
    add = partial(service.add, "editor", allow=["a2a:reader"], caps=(), spend=None, until_ms=2_000)
    headers = {"authorization": f"Bearer {(await add()).token}"}
    service.pushes.keep("editor", Push("task", "id", "https://example.com"))

    async def answer(*_: object) -> None:
        if how == "removed":
            service.remove("editor")
        elif how == "replaced":
            await add()
        else:
            clock[0] = 2_000
        await trio.sleep(2)
        pytest.fail("the request goes on")

    handlers: Any = {"mcp": answer}
    async with httpx.AsyncClient(
        transport=httpx.ASGITransport(ClientsApp(service, handlers))
    ) as http:
        assert (await http.post("http://node/mcp", headers=headers)).status_code == 401
    assert service.pushes.all() == []
    assert set(released) == {"editor"}
    assert service.is_exposed(f"{NODE}/reader") == (how == "replaced")


async def test_replacing_token_cancels_work_of_old_one(tmp_path: Path) -> None:
    released: list[str] = []
    service = clients_at(tmp_path, [1_000], released)
    service._served.set()
    add = partial(service.add, "editor", allow=["a2a:reader"], caps=(), spend=None, until_ms=None)
    await add()
    with service.serving("editor", trio.CancelScope()):
        pass
    assert released == []
    with service.serving("editor", trio.CancelScope()):
        await add()
        assert released == ["editor"]
    assert released == ["editor"] * 2, "the task of that request may have waited for a commit"


@pytest.mark.parametrize(
    ("host", "status"),
    [("evil.example:3211", 401), ("127.0.0.1.evil.example", 401), ("[", 401), ("[::1]:1", 200)],
)
async def test_card_is_not_readable_through_dns_rebinding(host: str, status: int) -> None:
    reply = await ask("/a2a/self/reader/.well-known/agent-card.json", api=FakeApi(), host=host)
    assert reply.status_code == status


async def test_concurrent_requests_are_limited_per_client() -> None:
    class Waiting:
        count = 0

        async def answer(self, *_: object) -> NoReturn:
            self.count += 1
            await trio.sleep_forever()
            raise AssertionError

    waiting = Waiting()
    app = ClientsApp(OneClient(), {"mcp": waiting.answer})
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://n") as http:
        post = partial(http.post, "/mcp", headers={"authorization": "Bearer secret"})
        for _ in range(2):  # cancelled requests no longer count
            waiting.count = 0
            async with trio.open_nursery() as nursery:
                for _ in range(AT_ONCE):
                    nursery.start_soon(post)
                await trio.testing.wait_all_tasks_blocked()
                assert (await post()).status_code == 429
                nursery.cancel_scope.cancel()
            assert waiting.count == AT_ONCE < CONNECTIONS_MAX / 2


async def test_anonymous_client_that_does_not_read_loses_its_slot(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    """Each response is short, but enough of them fill the socket buffer."""
    asked = b"GET /mcp HTTP/1.1\r\nHost: node\r\n\r\n"
    path = str(tmp_path / "s")
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(path)
        listener.listen()
        listener.setblocking(False)
        async with trio.open_nursery() as nursery:
            app = ClientsApp(OneClient(), {})
            nursery.start_soon(partial(answer_requests, app, listener, connections_max=1))
            async with (
                await trio.open_unix_socket(path) as stranger,
                await trio.open_unix_socket(path) as other,
            ):
                await stranger.send_all(2_000 * asked)
                await other.send_all(asked)
                with trio.fail_after(2 * TAKEN_S):
                    assert (await other.receive_some()).startswith(b"HTTP/1.1 401 ")
            nursery.cancel_scope.cancel()


@pytest.mark.parametrize("token", ["secret", "wrong"])
async def test_anonymous_load_does_not_throttle_authenticated_client(
    token: str, autojump_clock: trio.testing.MockClock
) -> None:
    handlers: Any = {
        "metrics": partial(scrape_metrics, FakeApi({metrics_operations.read: ""}), str)
    }  # type: ignore[arg-type]
    transport = httpx.ASGITransport(ClientsApp(OneClient(), handlers))
    strangers = LoopShare()
    with strangers.charged():
        async with httpx.AsyncClient(transport=transport, base_url="http://node") as http:
            strangers.charge(10_000)
            await http.get("/metrics", headers={"authorization": f"Bearer {token}"})
            await settle()
    assert (trio.current_time() > 1) == (token == "wrong")


@pytest.mark.parametrize("agent", ["self/other", "self/nobody", "bob/reader", "self", ""])
async def test_forbidden_and_unknown_agents_both_return_404(agent: str) -> None:
    api = FakeApi()
    reply = await ask(f"/a2a/{agent}", api=api, post=SEND, authorization="Bearer secret")
    assert (reply.status_code, reply.content) == (404, b"")
    card = await ask(f"/a2a/{agent}/.well-known/agent-card.json", api=api)
    assert (card.status_code, card.content) == (404, b"")
    assert api.calls == []


async def test_card_of_exposed_agent_needs_no_token() -> None:
    reply = await ask("/a2a/self/reader/.well-known/agent-card.json", api=FakeApi())
    assert reply.json() == {"name": "self/reader"}


@pytest.mark.parametrize(
    ("sent", "code"),
    [
        ([SEND], -32600),
        ({**SEND, "jsonrpc": "1.0"}, -32600),
        ({**SEND, "id": {}}, -32600),
        ({**SEND, "method": "Nothing"}, -32601),
        ({**SEND, "params": []}, -32602),
        ({**SEND, "params": {"message": {**MESSAGE, "role": "ROLE_AGENT"}}}, -32602),
        ({**SEND, "params": {"message": {**MESSAGE, "parts": "x"}}}, -32602),
        ({**SEND, "method": "ListTasks", "params": {"pageSize": 101}}, -32602),
        ({**SEND, "method": "CreateTaskPushNotificationConfig"}, -32602),
        ({**SEND, "method": "GetExtendedAgentCard"}, -32004),
    ],
)
async def test_invalid_request_gets_specified_error_code(sent: Any, code: int) -> None:
    reply = await ask(
        "/a2a/self/reader/",
        api=FakeApi(),
        post=sent,
        authorization="Bearer secret",
        a2a_version="1.0",
    )
    assert reply.json()["error"]["code"] == code


@pytest.mark.parametrize(
    ("cause", "status"),
    [(OutboxFull("wait"), 503), (StoreFull("node.db", "full"), 503), (SubmitRefused("long"), 400)],
)
async def test_status_distinguishes_retryable_errors(cause: AkshiError, status: int) -> None:
    reply = await ask(
        "/a2a/self/reader/message:send",
        api=FakeApi({task_operations.send: as_control_error(cause)}),
        post=SEND["params"],
        authorization="Bearer secret",
        a2a_version="1.0",
    )
    assert reply.status_code == status


async def test_request_without_version_header_gets_version_error() -> None:
    reply = await ask("/a2a/self/reader", api=FakeApi(), post=SEND, authorization="Bearer secret")
    assert reply.json()["error"]["code"] == -32009


def test_clients_are_denied_owner_only_operations() -> None:
    everything = Caller("editor", frozenset({"*"}), agents=frozenset())
    for module in each("operations"):
        for operation in module.operations:
            if not operation.for_clients:
                with pytest.raises(Denied, match="restricted to the owner"):
                    operation.admit(everything)
    assert task_operations.send.for_clients


async def test_slow_request_body_times_out(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async def receive() -> dict[str, Any]:
        await trio.sleep(BODY_S / 4)
        return {"type": "http.request", "body": b"x", "more_body": True}

    with pytest.raises(BadRequest, match="did not arrive"):
        await read_bytes(Request({"type": "http"}, receive), bytes_max=100)
    assert trio.current_time() == BODY_S


async def test_client_exceeds_its_loop_share_only_when_others_are_idle(
    autojump_clock: object,
) -> None:
    shares = ClientShares()

    async def flood_waits() -> bool:
        share, began_s = shares.for_request("flood"), trio.current_time()
        share.charge(1_000)
        await share.settle()
        return trio.current_time() - began_s > 1

    assert not await flood_waits()
    shares.for_request("neighbour")
    assert await flood_waits()
    shares.for_request("neighbour")
    await trio.sleep(2 * ACTIVE_S)
    assert not await flood_waits()


async def test_journal_page_size_is_capped_for_clients() -> None:
    """A page is serialized in one event loop step, and peers control the size of its entries."""
    limits = []

    async def newest(_: str, *, limit: int, **__: object) -> None:
        limits.append(limit)

    async def search(_: str, wanted: Any, **__: object) -> None:
        limits.append(wanted.limit)

    journals = SimpleNamespace(newest=newest, search=search, turn_of=lambda _: nullcontext())
    await journal_operations.newest.function(journals, EDITOR, "notes", limit=1_000)
    await journal_operations.search.function(journals, EDITOR, "notes", "train", limit=200)
    assert limits == [journal_operations.CLIENT_PAGE_MAX] * 2
