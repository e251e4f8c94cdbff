"""Large and compressed HTTP bodies, between real sockets and the real blob store."""

import base64
import gzip
import tracemalloc
from contextlib import closing, suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from akshi_mesh.features.blob import store
from akshi_mesh.http import client
from akshi_mesh.http.client import Inflate
from identity.blobs import PIECE_BYTES
from identity.keys import Did
from sandbox.capabilities.base import NeedApproval
from sandbox.capabilities.body_store import chunks_of
from sandbox.capabilities.http_fetch import Fetch
from sandbox.errors import FaultCode, MalformedInput, PortRefused
from sandbox.formats.stored_body import BYTES_MAX, StoredBody
from sandbox.rules.endpoint import EndpointRule, Url
from sandbox.rules.s3_grants import BucketGrant
from sandbox.rules.s3_requests import recognize
from sandbox.rules.secrets import Injection
from tests.akshi_mesh.features.blob.local_world import CID, ME, World
from tests.akshi_mesh.http.world import (
    OneSecret,
    answer,
    chunks,
    order_for,
    refused,
    saying,
    serving,
    told,
)
from tests.sandbox.capabilities.flow_helpers import allowing, verdict
from tests.sandbox.fakes import task

TOKEN = "s3cr3t-token-of-the-owner-0123456789"
GZIP = "Content-Encoding: gzip"


@pytest.fixture
async def node():
    world = World()
    with closing(world.db):
        yield world


def bodies_of(node, number=1):
    return node.blobs.bodies(task(number, originator=str(Did(ME))))


def content(bodies, response):
    return b"".join(chunks_of(bodies, StoredBody.parse(response["stored_body"])))


def bomb():
    """Return a response of 1 MB that expands to 1 GiB."""
    return answer(gzip.compress(bytes(4 << 20)) * 256, GZIP)


class Sink:
    def __init__(self):
        self.size_bytes = 0

    async def begin(self, status, headers):
        assert "content-encoding" not in headers

    async def write(self, piece):
        self.size_bytes += len(piece)


@pytest.mark.parametrize("size", [900_000, 1 << 20, (1 << 20) + 1, 2 << 20, 50 * PIECE_BYTES])
async def test_a_binary_response_is_stored_whole(size, node, fetcher_for):
    body = (bytes(range(251)) * 10_000)[:size]
    bodies = bodies_of(node)
    async with serving(saying(answer(body))) as server:
        response = await told(fetcher_for(), order_for(server.url, bodies=bodies))
    assert content(bodies, response) == body


async def test_large_s3_object_with_a_secret_is_refused_instead_of_altered(node, fetcher_for):
    async with serving(saying(answer(bytes(2 << 20) + TOKEN.encode()))) as server:
        grant = BucketGrant("s3://prices/", server.url, "eu-north-1", "key")
        secrets = OneSecret(TOKEN, grant.key_url.origin)
        key = Injection("key", "Authorization", base64.b64encode(b"id:secret").decode())
        secrets.injections = lambda *_, **__: (key,)
        url = f"{server.url}/prices/a"
        s3 = recognize([grant], Url.parse(url), "GET", (), has_body=False)
        order = order_for(url, bodies=bodies_of(node), s3=s3)
        failure = await refused(fetcher_for(secrets), order)
    assert "contains one of the node's secrets" in failure.why


async def test_secret_split_across_chunks_of_large_gzip_response_is_redacted(node, fetcher_for):
    # The secret straddles a gzip member, an HTTP chunk, and a chunk of decompressed output.
    padding = b"." * (160 * client.PIECE_BYTES - 5)
    halves = (padding + TOKEN[:5].encode(), TOKEN[5:].encode() + padding)
    head = f"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n{GZIP}\r\n\r\n".encode()
    framed = [b"%x\r\n%s\r\n" % (len(data), data) for data in (*map(gzip.compress, halves), b"")]
    bodies = bodies_of(node)
    async with serving(chunks(head, *framed)) as server:
        fetcher = fetcher_for(OneSecret(TOKEN, server.url))
        response = await told(fetcher, order_for(server.url, bodies=bodies))
    received = content(bodies, response)
    assert received.strip(b".") == b"[redacted]"
    assert received.count(b".") == 2 * len(padding)


async def test_a_gzip_bomb_is_refused_within_a_memory_cap(node, fetcher_for):
    async with serving(saying(bomb())) as server:
        tracemalloc.start()
        try:
            failure = await refused(fetcher_for(), order_for(server.url, bodies=bodies_of(node)))
            _, peak_bytes = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
    assert failure.code is FaultCode.UNKNOWN
    assert "32 MiB" in failure.why
    assert peak_bytes < 4 << 20
    await node.store.sweep()
    assert node.db.rows("SELECT * FROM blobs") == []


async def test_a_gzip_bomb_from_a_package_index_is_refused(fetcher_for):
    sink = Sink()
    async with serving(saying(bomb())) as server:
        failure = await refused(fetcher_for(), order_for(server.url, sink=sink))
    assert "bomb" in failure.why
    assert 0 < sink.size_bytes <= client.FREELY_INFLATED_BYTES


async def test_an_oversized_response_is_refused_by_its_headers(node, fetcher_for):
    head = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % (BYTES_MAX + 1)
    async with serving(saying(head)) as server:
        order = order_for(server.url, bodies=bodies_of(node))
        assert "32 MiB" in (await refused(fetcher_for(), order)).why
        order = order_for(server.url, method="HEAD", bodies=bodies_of(node))
        assert (await told(fetcher_for(), order))["status"] == 200


@pytest.mark.parametrize(
    ("methods", "path", "headers", "encoding"),
    [
        ("GET ", "/page", {}, "identity"),
        ("index ", "/page", {}, "gzip"),
        ("index ", "/package.tar.gz", {}, "identity"),
        ("GET ", "/page", {"Range": "bytes=0-1"}, "identity"),
        ("", "/page", {}, "identity"),
    ],
)
async def test_accept_encoding_depends_on_rule_and_request(
    methods, path, headers, encoding, fetcher_for
):
    async with serving(saying(answer())) as server:
        rule = f"private {methods}{server.url}"
        await told(fetcher_for(), order_for(server.url + path, rule, headers=headers))
    assert server.headers["accept-encoding"] == encoding


async def test_an_upload_with_a_secret_across_chunks_is_not_sent(node, fetcher_for):
    bodies = bodies_of(node)
    data = bytes(PIECE_BYTES - 9) + TOKEN.encode()
    stored = await bodies.append(data, offset=0, is_last=True)
    async with serving(saying(answer())) as server:
        order = order_for(server.url, method="PUT", bodies=bodies, stored_body=stored)
        failure = await refused(fetcher_for(OneSecret(TOKEN, server.url)), order)
        assert (failure.code, server.connections) == (FaultCode.NOT_ALLOWED, 0)
        await told(fetcher_for(), order)
    assert server.requests[0].endswith(b"\r\n\r\n" + data)


def test_tainted_task_needs_approval_to_upload_a_stored_body():
    agent = allowing(endpoints=(EndpointRule.parse("example.org"),))
    call = Fetch.read({"url": "https://example.org/", "method": "PUT", "stored_body": f"{CID}/9"})
    assert isinstance(verdict(call, agent), NeedApproval)
    assert "http_fetch.body" in call.risk_fields


async def test_stored_body_is_readable_only_by_its_task(node):
    with closing(bodies_of(node).writer()) as writer:
        await writer.write(b"private")
        stored = await writer.finish()
    other = bodies_of(node, 2)
    with pytest.raises(PortRefused):
        other.read(stored, offset=0, count=9)
    with pytest.raises(PortRefused):
        bodies_of(node).read(StoredBody(stored.cid, 8), offset=0, count=9)
    other.adopt(writer)
    assert other.read(stored, offset=0, count=9) == b"private"


async def test_stored_body_over_quota_is_rejected(node, monkeypatch):
    monkeypatch.setattr(store, "TEMPORARY_BYTES_MAX", 3 << 20)
    with pytest.raises(PortRefused) as caught:
        await bodies_of(node).append(bytes(4 << 20), offset=0, is_last=True)
    assert caught.value.code is FaultCode.BUDGET_EXCEEDED


async def test_a_body_is_deleted_once_its_task_has_finished(node, monkeypatch):
    await bodies_of(node).append(b"page", offset=0, is_last=True)
    for is_running in (1, 0):
        monkeypatch.setattr(store, "_NEEDS", f"SELECT {is_running} WHERE ?1")
        await node.store.sweep()
        assert node.db.value("SELECT count(*) FROM blob_pieces") == is_running


@given(st.lists(st.binary(max_size=20), max_size=3), st.integers(1, 50), st.integers(1, 50))
def test_decompression_does_not_depend_on_chunk_sizes(members, input_bytes, output_bytes):
    compressed = b"".join(gzip.compress(member * 20) for member in members)
    inflate = Inflate("gzip")
    output = []
    for start in range(0, len(compressed), input_bytes):
        output.append(inflate.feed(compressed[start : start + input_bytes], output_bytes))
        while inflate.has_more:
            output.append(inflate.feed(b"", output_bytes))
    inflate.finish()
    assert b"".join(output) == b"".join(member * 20 for member in members)
    assert all(len(chunk) <= output_bytes for chunk in output)


@given(st.text() | st.text("0123456789/", max_size=10).map(f"{CID}/".__add__))
def test_stored_body_reference_has_one_canonical_form(text):
    with suppress(MalformedInput):
        assert str(StoredBody.parse(text)) == text


async def test_secret_at_start_of_large_response_is_redacted(node, fetcher_for):
    bodies = bodies_of(node)
    async with serving(saying(answer(TOKEN.encode() + b"." * (2 << 20)))) as server:
        fetcher = fetcher_for(OneSecret(TOKEN, server.url))
        response = await told(fetcher, order_for(server.url, bodies=bodies))
    assert content(bodies, response).strip(b".") == b"[redacted]"


async def test_a_slow_download_outlasts_its_timeout_while_it_progresses(
    node, fetcher_for, mock_clock, monkeypatch
):
    read_piece = client.HttpConnection.piece

    async def read_slowly(connection):
        piece = await read_piece(connection)
        mock_clock.jump(1_000 * len(piece) / (1 << 20))
        return piece

    mock_clock.rate = 1.0
    monkeypatch.setattr(client.HttpConnection, "piece", read_slowly)
    bodies = bodies_of(node)
    async with serving(saying(answer(bytes(4 << 20)))) as server:
        response = await told(fetcher_for(), order_for(server.url, bodies=bodies, timeout_s=2_000))
    assert len(content(bodies, response)) == 4 << 20
