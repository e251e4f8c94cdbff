"""A program's HTTP connections: limits, invalid input, and keep-alives during approval waits."""

import socket
import tracemalloc
from contextlib import ExitStack
from functools import partial

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from sandbox.pacing.keep_alive import StreamEnd
from sandbox.pacing.rate import LoopShare
from sandbox.runtimes.native.loopback.server import (
    BODY_BYTES_MAX,
    Destination,
    LongBodies,
    Respond,
    WebRequest,
    WebResponse,
    serve_connection,
)

REQUESTS_MAX = 8
WAIT_S = 10.0


async def exchange(sent: bytes, respond: Respond) -> bytes:
    """Return everything that the node sends in response to `sent`."""
    ours, theirs = socket.socketpair()
    with ours, trio.socket.from_stdlib_socket(ours) as client:
        server = trio.socket.from_stdlib_socket(theirs)
        to = Destination("api.example.org", 80, lambda: pytest.fail("no TLS"))
        received = b""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(
                serve_connection, server, to, respond, LoopShare(), trio.CapacityLimiter(1)
            )
            nursery.start_soon(_send, client, sent)
            while piece := await _receive(client):
                received += piece
    return received


async def _send(client: trio.socket.SocketType, data: bytes) -> None:
    try:
        while data:
            data = data[await client.send(data) :]
        client.shutdown(socket.SHUT_WR)
    except OSError:
        return  # the node has hung up


async def _receive(client: trio.socket.SocketType) -> bytes:
    try:
        return await client.recv(1 << 16)
    except ConnectionResetError:
        return b""


async def echo(request: WebRequest) -> WebResponse:
    await trio.lowlevel.checkpoint()
    return WebResponse(200, (("x-odd", "\xe9"),), f"{request.method} {request.url}".encode())


async def test_pipelined_requests_are_answered_in_order() -> None:
    asked = b"GET /%d HTTP/1.1\r\nhost: x\r\n\r\n"
    received = await exchange(asked % 1 + b"HEAD / HTTP/1.1\r\nhost: x\r\n\r\n" + asked % 2, echo)
    assert received.count(b"HTTP/1.1 200") == 3
    assert b"GET http://api.example.org/1" in received
    assert received.endswith(b"GET http://api.example.org/2")


async def test_invalid_upstream_headers_do_not_break_the_connection() -> None:
    """An empty second value leaves a trailing space, and a name may contain a redacted secret."""

    async def odd(request: WebRequest) -> WebResponse:
        return WebResponse(200, (("vary", "accept, "), ("x-[removed]", "1")), request.body)

    received = await exchange(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n", odd)
    assert received.startswith(b"HTTP/1.1 200")
    assert b"vary: accept,\r\n" in received
    assert b"removed" not in received


async def test_a_stream_is_sent_in_chunks() -> None:
    async def events(write) -> None:
        await write(b"one")
        await write(b"two")

    async def stream(request: WebRequest) -> WebResponse:
        return WebResponse(200, (), b"", events)

    received = await exchange(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n", stream)
    assert received.endswith(b"\r\n3\r\none\r\n3\r\ntwo\r\n0\r\n\r\n")


@pytest.mark.parametrize("client", ["node", "python-httpx/0.28"])
async def test_silent_stream_starts_before_a_late_error(client, autojump_clock):
    async def events(write):
        await trio.sleep(12)
        return StreamEnd(WebResponse(400, (), b"no"), b"no")

    async def stream(request):
        return WebResponse(200, (), b"", events)

    asked = f"GET / HTTP/1.1\r\nhost: x\r\nuser-agent: {client}\r\n\r\n"
    assert (await exchange(asked.encode(), stream)).split()[1] == b"200"


async def test_oversized_body_is_rejected() -> None:
    size = BODY_BYTES_MAX + 1
    head = f"POST / HTTP/1.1\r\nhost: x\r\ncontent-length: {size}\r\n\r\n"
    received = await exchange(head.encode() + bytes(size), echo)
    assert received.startswith(b"HTTP/1.1 400") or received == b""


async def test_oversized_prompt_is_drained_before_it_is_rejected() -> None:
    long, size = LongBodies(("/v1/messages",), BODY_BYTES_MAX + 1), 3 * BODY_BYTES_MAX
    head = f"POST /v1/messages HTTP/1.1\r\nhost: x\r\ncontent-length: {size}\r\n\r\n"
    to = Destination("api.example.org", 80, lambda: pytest.fail("no TLS"))
    client, server = trio.socket.socketpair()
    serve = partial(serve_connection, long=long)
    with client:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(serve, server, to, echo, LoopShare(), trio.CapacityLimiter(1))
            await trio.SocketStream(client).send_all(head.encode() + bytes(size))
        assert b"the request exceeds %d bytes" % long.bytes_max in await _receive(client)


async def test_too_many_headers_are_rejected() -> None:
    received = await exchange(b"GET / HTTP/1.1\r\nhost: x\r\n" + b"a:\r\n" * 200 + b"\r\n", echo)
    assert received.endswith(b"more than 128 headers\n")


@pytest.mark.parametrize("missing", [1, 0], ids=["never ended", "never read"])
async def test_number_of_buffered_bodies_is_bounded(
    missing: int, autojump_clock: trio.testing.MockClock
) -> None:
    async def large(request: WebRequest) -> WebResponse:
        return WebResponse(200, (), request.body)

    head = f"POST / HTTP/1.1\r\nhost: x\r\ncontent-length: {BODY_BYTES_MAX}\r\n\r\n"
    sent = head.encode() + bytes(BODY_BYTES_MAX - missing)
    to = Destination("api.example.org", 80, lambda: pytest.fail("no TLS"))
    turns = trio.CapacityLimiter(REQUESTS_MAX)
    with ExitStack() as opened:
        tracemalloc.start()
        opened.callback(tracemalloc.stop)
        async with trio.open_nursery() as nursery:
            for _ in range(4 * REQUESTS_MAX):
                client, server = map(opened.enter_context, trio.socket.socketpair())
                nursery.start_soon(serve_connection, server, to, large, LoopShare(), turns)
                nursery.start_soon(trio.SocketStream(client).send_all, sent)
            await trio.sleep(3_600)
            held = tracemalloc.get_traced_memory()[0] / BODY_BYTES_MAX
            nursery.cancel_scope.cancel()
    assert REQUESTS_MAX <= held < 2 * REQUESTS_MAX


@pytest.mark.parametrize(("path", "taken"), [("/v1/messages?beta=true", 1), ("/other", 0)])
async def test_only_one_long_body_is_buffered_and_only_for_model_paths(
    path: str, taken: int, autojump_clock: trio.testing.MockClock
) -> None:
    sizes = []

    async def never(request: WebRequest) -> WebResponse:
        sizes.append(len(request.body))
        await trio.sleep_forever()
        raise AssertionError(request)

    long = LongBodies(("/v1/messages",), 2 * BODY_BYTES_MAX)
    head = f"POST {path} HTTP/1.1\r\nhost: x\r\ncontent-length: {long.bytes_max}\r\n\r\n"
    to = Destination("api.example.org", 80, lambda: pytest.fail("no TLS"))
    serve, turns = partial(serve_connection, long=long), trio.CapacityLimiter(REQUESTS_MAX)
    with ExitStack() as opened:
        async with trio.open_nursery() as nursery:
            for _ in range(3):
                client, server = map(opened.enter_context, trio.socket.socketpair())
                nursery.start_soon(serve, server, to, never, LoopShare(), turns)
                nursery.start_soon(_send, client, head.encode() + bytes(long.bytes_max))
            await trio.sleep(3_600)
            nursery.cancel_scope.cancel()
    assert sizes == [long.bytes_max] * taken


@pytest.mark.parametrize(
    ("line", "signs"),
    [
        ("PUT /prices/a", 3),
        ("DELETE /prices/a", 3),
        ("POST /prices?delete", 3),
        ("POST /?delete=", 3),
        ("POST /model/a/invoke", 0),
        ("POST /prices/a?uploads", 3),
        ("POST /prices/a?uploadId=1", 3),
        ("GET /prices/a", 3),
    ],
)
async def test_botocore_gets_100_continue_while_a_request_to_s3_waits(
    line: str, signs: int, autojump_clock: trio.testing.MockClock
) -> None:
    async def late(request: WebRequest) -> WebResponse:
        await trio.sleep(35)
        return await echo(request)

    asked = f"{line} HTTP/1.1\r\nhost: x\r\nuser-agent: aiobotocore/3 botocore/1\r\n\r\n"
    assert (await exchange(asked.encode(), late)).count(b"HTTP/1.1 100") == signs


@pytest.mark.parametrize(("client", "signs"), [("python-httpx/0.28", 3), ("node", 0)])
async def test_client_with_short_timeout_gets_100_continue_while_waiting(
    client: str, signs: int, autojump_clock: trio.testing.MockClock
) -> None:
    async def late(request: WebRequest) -> WebResponse:
        await trio.sleep(WAIT_S)
        return await echo(request)

    asked = f"GET / HTTP/1.1\r\nhost: x\r\nuser-agent: {client}\r\n\r\n"
    received = await exchange(asked.encode(), late)
    assert received.count(b"HTTP/1.1 100") == signs
    assert received.count(b"HTTP/1.1 200") == 1


async def test_client_disconnect_ends_its_connection_cleanly(
    autojump_clock: trio.testing.MockClock,
) -> None:
    ours, theirs = socket.socketpair()
    to = Destination("api.example.org", 80, lambda: pytest.fail("no TLS"))

    async def never(request: WebRequest) -> WebResponse:
        await trio.sleep_forever()
        raise AssertionError(request)

    with ours:
        ours.sendall(b"GET / HTTP/1.1\r\nhost: x\r\nuser-agent: python-httpx/1\r\n\r\n")
    with trio.fail_after(60):
        server = trio.socket.from_stdlib_socket(theirs)
        await serve_connection(server, to, never, LoopShare(), trio.CapacityLimiter(1))


@given(
    st.binary(max_size=300) | st.binary(max_size=99).map(lambda rest: b"GET / HTTP/1.1\r\n" + rest)
)
def test_arbitrary_bytes_do_not_crash_or_hang_the_server(sent: bytes) -> None:
    if not sent.startswith(b"\x16"):  # TLS
        trio.run(exchange, sent, echo)
