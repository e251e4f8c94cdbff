"""The HTTP client: connection reuse, address checks, TLS verification and response limits."""

import contextlib
import datetime
import gzip
import socket
import ssl
import threading
import tracemalloc
import zlib
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing
from pathlib import Path

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from trio.testing import MockClock

from akshi_mesh.http import dial
from akshi_mesh.http.client import (
    HEAD_BYTES_MAX,
    HEADERS_MAX,
    HINTS_MAX,
    KEPT_MAX,
    READ_BYTES,
    ChargedStream,
    HttpClient,
    HttpConnection,
    HttpResponse,
    Inflate,
    RequestContext,
    node_tls,
)
from akshi_mesh.http.dial import ADDRESSES_MAX, Resolver, addresses_of
from sandbox.errors import FaultCode, RequestFailed
from sandbox.pacing.rate import LoopShare
from sandbox.rules.endpoint import Url
from tests.akshi_mesh.http.certificates import DAY, HOST, NOW, server_tls
from tests.akshi_mesh.http.world import OK, answer, chunks, names, saying, serving, silent_for

HERE = Url.parse("http://a.example/")
LOOKUP = names({HOST: ["127.0.0.1"], "other.example.com": ["127.0.0.1"]})


@pytest.fixture
async def client() -> AsyncIterator[HttpClient]:
    with closing(HttpClient(lookup=LOOKUP)) as made:
        yield made


async def ask(
    client: HttpClient,
    url: str,
    method: str = "GET",
    body: bytes = b"",
    *,
    context: RequestContext | None = None,
    bytes_max: int = 1 << 20,
    timeout_s: float | None = None,
) -> bytes:
    """Return the response body. Private addresses are allowed."""
    place = Url.parse(url)
    async with client.connection(place, is_private=True, timeout_s=timeout_s) as connection:
        response = await connection.ask(
            method,
            place,
            body=body,
            context=context or RequestContext(),
            bytes_max=bytes_max,
            timeout_s=timeout_s,
        )
        return await response.read()


# --- connections are kept ---------------------------------------------------------------------


async def test_client_reuses_connection(client: HttpClient) -> None:
    async with serving(saying(OK)) as server:
        for _ in range(3):
            assert await ask(client, server.url) == b"ok"
        assert server.connections == 1


@pytest.mark.parametrize(
    "sent",
    [OK, answer(b"ok", "Connection: close"), b"HTTP/1.0 200 OK\r\n\r\nok"],
    ids=["closed", "1.1", "1.0"],
)
async def test_connection_closed_by_server_is_not_reused(sent: bytes, client: HttpClient) -> None:
    async with serving(chunks(sent)) as server:
        for _ in range(3):
            assert await ask(client, server.url) == b"ok"
            with trio.fail_after(60):
                while server.open:
                    await trio.sleep(0.001)
        assert server.connections == 3


async def test_extra_bytes_after_response_prevent_connection_reuse(client: HttpClient) -> None:
    """Otherwise, they would be read as the response to the next request."""
    async with serving(saying(OK + answer(b"forged"), OK)) as server:
        for _ in range(2):
            assert await ask(client, server.url) == b"ok"
        assert server.connections == 2


async def test_idle_connection_pool_is_bounded(client: HttpClient) -> None:
    async with serving(saying(OK)) as server:
        async with trio.open_nursery() as nursery:
            for _ in range(KEPT_MAX + 4):
                nursery.start_soon(ask, client, server.url)
        assert server.connections == KEPT_MAX + 4
        with trio.fail_after(60):
            while server.open > KEPT_MAX:
                await trio.sleep(0.001)
        assert server.open == KEPT_MAX


async def test_connection_with_unread_body_is_closed(client: HttpClient) -> None:
    async with serving(saying(answer(b"x" * 100_000))) as server:
        url = Url.parse(server.url)
        async with client.connection(url, is_private=True) as connection:
            await connection.ask("GET", url, context=RequestContext(), bytes_max=1 << 20)
        with trio.fail_after(60):
            while server.open:
                await trio.sleep(0.001)


async def test_response_sent_before_request_body_ends_is_read(client: HttpClient) -> None:
    async def answer_at_once(stream: trio.SocketStream) -> None:
        await stream.receive_some(1)
        await stream.send_all(answer(b"too long", "Connection: close", status="413 Too Long"))
        with trio.move_on_after(60):  # otherwise, a TCP reset discards the response
            while await stream.receive_some():
                pass

    async with trio.open_nursery() as nursery:
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        nursery.start_soon(trio.serve_listeners, answer_at_once, [listener])
        url = f"http://127.0.0.1:{listener.socket.getsockname()[1]}"
        assert await ask(client, url, "POST", b"x" * 500_000) == b"too long"
        nursery.cancel_scope.cancel()


# --- what stops a request ---------------------------------------------------------------------


async def test_proxies_in_the_environment_are_ignored(
    monkeypatch: pytest.MonkeyPatch, client: HttpClient
) -> None:
    async with serving(saying(OK)) as proxy, serving(saying(OK)) as server:
        monkeypatch.setenv("HTTP_PROXY", proxy.url)
        monkeypatch.setenv("ALL_PROXY", proxy.url)
        assert await ask(client, server.url) == b"ok"
        assert (proxy.connections, server.connections) == (0, 1)


async def test_kill_switch_stops_request_before_first_byte(client: HttpClient) -> None:
    context = RequestContext(lambda: "kill_switch")
    async with serving(saying(OK)) as server:
        with pytest.raises(RequestFailed, match="kill_switch"):
            await ask(client, server.url, context=context)
        assert not context.has_left
        assert server.requests == []


async def test_kill_switch_stops_request_between_reads(client: HttpClient) -> None:
    asked = 0

    def stop_reason() -> str | None:
        nonlocal asked
        asked += 1
        return "kill_switch" if asked > 3 else None

    context = RequestContext(stop_reason)
    async with serving(saying(b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nhalf.")) as server:
        with pytest.raises(RequestFailed, match="kill_switch"):
            await ask(client, server.url, context=context)
        assert context.has_left


async def test_failed_request_records_whether_it_was_sent(
    client: HttpClient, mock_clock: MockClock
) -> None:
    context = RequestContext()
    async with serving(silent_for(60, mock_clock)) as server:
        url = server.url
        with pytest.raises(RequestFailed, match="timed out"):
            await ask(client, url, context=context, timeout_s=60)
    assert context.has_left
    context = RequestContext()
    with pytest.raises(RequestFailed, match="connection refused"):
        await ask(client, url, context=context)
    assert not context.has_left

    async def never(host: str) -> list[str]:
        await trio.sleep_forever()
        return []

    with closing(HttpClient(lookup=never)) as slow, pytest.raises(RequestFailed, match="timed out"):
        await ask(slow, "http://slow.example", timeout_s=0.05)


# --- one connection, against a stream that breaks at the worst moment ---------------------------


class Broken(ChargedStream):
    """A stream that fails on send but has data to read."""

    def __init__(self, *said: bytes) -> None:
        self.said = list(said)

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await trio.lowlevel.checkpoint()
        raise trio.BrokenResourceError

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        await trio.lowlevel.checkpoint()
        return self.said.pop(0) if self.said else b""


@asynccontextmanager
async def connected_to(*said: bytes) -> AsyncIterator[HttpConnection]:
    connection = HttpConnection(Broken(*said), trio.socket.socket())
    yield connection
    connection.close()


async def get(
    connection: HttpConnection, method: str = "GET", headers: Sequence[tuple[str, str]] = ()
) -> HttpResponse:
    context = RequestContext()
    return await connection.ask(method, HERE, headers, b"x", context=context, bytes_max=1 << 20)


async def test_response_sent_before_connection_close_is_read() -> None:
    async with connected_to(OK) as connection:
        response = await get(connection)
        assert (response.status, await response.read()) == (200, b"ok")


@pytest.mark.parametrize(
    "said",
    [
        (),
        (b"",),
        (b"HTTP/1.1 200",),
        (b"SSH-2.0\r\n\r\n",),
        (b"HTTP/1.1 103 Early Hints\r\n\r\n" * (HINTS_MAX + 1) + OK,),
        (b"HTTP/1.1 200 OK\r\n" + b"a: b\r\n" * (HEADERS_MAX + 1) + b"\r\n",),
        (b"HTTP/1.1 200 OK\r\na: ", *[b"b" * READ_BYTES] * (2 * HEAD_BYTES_MAX // READ_BYTES)),
    ],
    ids=["nothing", "end", "half", "ssh", "hints", "headers", "bytes"],
)
async def test_invalid_response_head_is_refused(said: tuple[bytes, ...]) -> None:
    async with connected_to(*said) as connection:
        with pytest.raises(RequestFailed, match="the response is not HTTP"):
            await get(connection)


async def test_informational_responses_are_skipped() -> None:
    async with connected_to(b"HTTP/1.1 103 Early Hints\r\n\r\n" * HINTS_MAX + OK) as connection:
        assert await (await get(connection)).read() == b"ok"


async def test_request_with_invalid_framing_is_not_sent() -> None:
    """A guest's input is validated earlier. This is the last line of defense."""
    for method, headers in (("GET\r\n", ()), ("GET", [("X", "a\r\nb")])):
        async with connected_to(OK) as connection:
            with pytest.raises(RequestFailed):
                await get(connection, method, headers)
            assert not connection._context.has_left


async def test_connection_with_incomplete_response_is_not_reusable() -> None:
    async with connected_to(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n") as connection:
        response = await get(connection)
        assert not connection.is_reusable()
        with pytest.raises(RequestFailed, match="or incomplete"):
            await response.read()


CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"


async def test_one_byte_chunks_are_coalesced() -> None:
    said = (CHUNKED, b"1\r\nx\r\n" * 1_000, b"1\r\ny\r\n" * 1_000 + b"0\r\n\r\n")
    async with connected_to(*said) as connection:
        pieces = [piece async for piece in await get(connection)]
        assert pieces == [b"x" * 1_000, b"y" * 1_000]
        assert connection.is_reusable()


async def test_response_in_one_byte_chunks_does_not_block_event_loop() -> None:
    turns = 0

    async def other() -> None:
        nonlocal turns
        while True:
            await trio.lowlevel.checkpoint()
            turns += 1

    async with connected_to(CHUNKED, b"1\r\nx\r\n" * 10_000 + b"0\r\n\r\n") as connection:
        response = await get(connection)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(other)
            with LoopShare(share=1.0, burst_ms=1e6).charged():
                await trio.lowlevel.checkpoint()
                before = turns
                assert len(await response.read()) == 10_000
            assert turns - before >= 5  # the data arrived in one read, and takes 100 ms to parse
            nursery.cancel_scope.cancel()


async def test_trailers_are_limited() -> None:
    said = (CHUNKED, b"1\r\nx\r\n0\r\n", *[b"a: b\r\n" * 1_000] * 10)
    async with connected_to(*said) as connection:
        response = await get(connection)
        assert await anext(response) == b"x"
        with pytest.raises(RequestFailed):
            await anext(response)


# --- bodies -----------------------------------------------------------------------------------


async def test_unexpectedly_compressed_or_oversized_body_is_rejected(client: HttpClient) -> None:
    packed = answer(gzip.compress(b"x"), "Content-Encoding: gzip")
    async with serving(saying(packed)) as server:
        with pytest.raises(RequestFailed, match="compressed"):
            await ask(client, server.url)
    async with serving(saying(answer(b"x" * 200_000))) as server:
        with pytest.raises(RequestFailed, match="over 100000 bytes"):
            await ask(client, server.url, bytes_max=100_000)
        assert len(await ask(client, server.url, bytes_max=200_000)) == 200_000


def inflated(encoding: str, *pieces: bytes) -> bytes:
    inflate = Inflate(encoding)
    plain = b"".join(inflate.feed(piece, 1_000) for piece in pieces if piece)
    inflate.finish()
    return plain


def cut(data: bytes, size: int) -> list[bytes]:
    return [data[at : at + size] for at in range(0, len(data), size)]


@given(st.binary(max_size=300), st.integers(1, 50))
def test_compressed_body_may_be_split_anywhere(data: bytes, size: int) -> None:
    assert inflated("gzip", *cut(gzip.compress(data), size)) == data
    assert inflated("deflate", *cut(zlib.compress(data), size)) == data
    bare = zlib.compressobj(wbits=-15)
    assert inflated("deflate", *cut(bare.compress(data) + bare.flush(), size)) == data


@given(st.sampled_from(["gzip", "deflate"]), st.lists(st.binary(max_size=50), max_size=5))
def test_decompressing_arbitrary_bytes_raises_only_request_failed(
    encoding: str, pieces: list[bytes]
) -> None:
    with contextlib.suppress(RequestFailed):
        inflated(encoding, *pieces)


def test_truncated_gzip_body_or_trailing_garbage_is_rejected() -> None:
    data = gzip.compress(b"hello")
    for pieces in ((data[:-1],), (data, b"x"), (data + b"x",), (data + data[:-1],)):
        with pytest.raises(RequestFailed):
            inflated("gzip", *pieces)


@given(st.lists(st.binary(max_size=40), min_size=2, max_size=4), st.integers(1, 200))
def test_multi_member_gzip_body_is_concatenated(members: list[bytes], size: int) -> None:
    assert inflated("gzip", *cut(b"".join(map(gzip.compress, members)), size)) == b"".join(members)


def test_extra_gzip_members_count_toward_limits() -> None:
    assert len(Inflate("gzip").feed(gzip.compress(bytes(100)) * 3, 100)) == 100
    with pytest.raises(RequestFailed, match="over 256 parts"):
        inflated("gzip", gzip.compress(b"") * 257)
    with pytest.raises(RequestFailed, match="longer than"):
        inflated("deflate", zlib.compress(b"a") * 2)


def test_decompression_stops_at_the_limit() -> None:
    bomb = gzip.compress(bytes(100 << 20), compresslevel=1)
    tracemalloc.start()
    assert len(Inflate("gzip").feed(bomb, 1_000_000)) == 1_000_000
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak < 10_000_000


# --- addresses --------------------------------------------------------------------------------


async def found(host: str, *answers: str, is_private: bool = False) -> Sequence[str]:
    lookup = names({host: list(answers)})
    addresses = await addresses_of(host, lookup=lookup, is_private=is_private)
    return [str(address) for address in addresses]


async def test_ip_literal_is_checked_without_dns_lookup() -> None:
    for address in ("8.8.8.8", "2606:4700::1111"):
        addresses = await addresses_of(address, lookup=names({}), is_private=False)
        assert [str(address) for address in addresses] == [address]
    with pytest.raises(RequestFailed):
        await addresses_of("127.0.0.1", lookup=names({}), is_private=False)


async def test_resolved_addresses_are_capped_but_all_are_checked() -> None:
    many = [f"8.8.8.{number}" for number in range(100)]
    assert await found("a.example", *many) == many[:ADDRESSES_MAX]
    with pytest.raises(RequestFailed, match="loopback") as refused:
        await found("a.example", *many, "127.0.0.1")
    assert refused.value.code is FaultCode.NOT_ALLOWED
    assert await found("a.example", "127.0.0.1", "::1", is_private=True) == ["127.0.0.1", "::1"]
    for odd in ("fe80::1%lo", "127.1", "0x7f.1", ""):
        with pytest.raises(RequestFailed):
            await found("a.example", odd, is_private=True)


async def test_dial_races_addresses_and_alternates_ip_families(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    began: dict[str, float] = {}

    async def connected(address: object, port: int) -> object:
        began[str(address)] = trio.current_time()
        if str(address) == "fd00::2":
            raise ConnectionRefusedError
        await trio.sleep(0.125 if str(address) == "127.0.0.2" else 60)
        return address

    monkeypatch.setattr(dial, "_connected", connected)
    lookup = names({HOST: ["fd00::1", "fd00::2", "fd00::3", "127.0.0.1", "127.0.0.2"]})
    addresses = await addresses_of(HOST, lookup=lookup, is_private=True)
    assert str(await dial.first_connected(HERE, addresses)) == "127.0.0.2"
    assert began == {"fd00::1": 0, "127.0.0.1": 0.25, "fd00::2": 0.5, "127.0.0.2": 0.5}


async def test_a_name_without_an_address_is_refused() -> None:
    with pytest.raises(RequestFailed, match="no address"):
        await found("a.example")
    with pytest.raises(RequestFailed, match="name or service not known"):
        await addresses_of("b.example", lookup=names({}), is_private=False)


async def test_system_resolver_finds_localhost() -> None:
    assert "127.0.0.1" in await Resolver()("127.0.0.1")


async def test_hanging_dns_lookup_blocks_no_other_work(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Cancellation does not wait for the lookup, which does not use the node's shared
    thread pool.
    """
    release = threading.Event()

    def hang(host: str) -> Sequence[str]:
        release.wait(60)
        return []

    monkeypatch.setattr(dial, "_getaddrinfo", hang)
    resolver = Resolver(threads_max=1)
    for _ in range(2):
        with trio.move_on_after(0.02) as waiting:
            await resolver("slow.example")
        assert waiting.cancelled_caught
        with trio.fail_after(60):
            assert await trio.to_thread.run_sync(socket.gethostname)
    release.set()


# --- TLS --------------------------------------------------------------------------------------


def trusting(path: Path) -> HttpClient:
    """A client that trusts the certificate at `path`, and no other."""
    context = ssl.create_default_context(cafile=str(path / "ca.pem"))
    return HttpClient(tls=lambda: context, lookup=LOOKUP)


async def test_server_with_trusted_certificate_receives_request(tmp_path: Path) -> None:
    async with serving(saying(OK), tls=server_tls(tmp_path)) as server:
        with closing(trusting(tmp_path)) as client:
            for _ in range(2):
                assert await ask(client, f"https://{HOST}:{server.port}/a") == b"ok"
        assert server.lines[0] == "GET /a HTTP/1.1"
        assert server.connections == 1


@pytest.mark.parametrize(
    ("host", "until", "is_trusted"),
    [
        ("other.example.com", NOW + DAY, True),
        (HOST, NOW - DAY, True),
        (HOST, NOW + DAY, False),
    ],
    ids=["another name", "expired", "nobody vouches for it"],
)
async def test_server_with_invalid_certificate_receives_no_request(
    client: HttpClient, tmp_path: Path, host: str, until: datetime.datetime, *, is_trusted: bool
) -> None:
    async with serving(saying(OK), tls=server_tls(tmp_path, until=until)) as server:
        with closing(trusting(tmp_path)) as trusts:
            with pytest.raises(RequestFailed, match="certificate"):
                await ask(trusts if is_trusted else client, f"https://{host}:{server.port}")
        assert server.requests == []


async def test_plaintext_server_receives_no_https_request(client: HttpClient) -> None:
    async with serving(saying(OK)) as server:
        with pytest.raises(RequestFailed):
            await ask(client, f"https://{HOST}:{server.port}", timeout_s=0.5)
        assert server.requests == []


def test_tls_context_requires_verification_and_tls_1_2() -> None:
    context = node_tls()
    assert context.check_hostname
    assert context.verify_mode is ssl.CERT_REQUIRED
    assert context.minimum_version >= ssl.TLSVersion.TLSv1_2
