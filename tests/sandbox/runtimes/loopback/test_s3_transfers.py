"""Large objects, keepalives and batch deletes, through the real proxy, gate and blob store."""

import base64
import hashlib
import http.client
import random
from contextlib import asynccontextmanager, closing

import pytest
import trio

from sandbox.agents.open_call import OpenHostCall
from sandbox.errors import Fault, FaultCode
from sandbox.formats.s3_deletes import BatchDelete
from sandbox.runtimes.native.loopback import server as proxy_server
from tests.akshi_mesh.features.blob.local_world import World
from tests.akshi_mesh.http.world import answer, saying, serving
from tests.sandbox.runtimes.loopback.s3_proxy import SECRET, StoredKey, ask, bucket_at

OBJECT = random.Random(1).randbytes(400_000)
START_BYTES = 100_000


@pytest.fixture
async def ports():
    world = World()
    with closing(world.db):
        yield {"blobs": world.blobs}


def in_two_parts(body, may_go_on):
    """Send most of a response, and its last bytes once the event `may_go_on` is set."""

    async def talk(stream, request):
        said = answer(body)
        await stream.send_all(said[:250_000])
        await may_go_on.wait()
        await stream.send_all(said[250_000:])
        return True

    return talk


@asynccontextmanager
async def download(proxy):
    """Start a GET, and yield a function that reads a number of bytes, or all that are left."""
    with closing(http.client.HTTPConnection("127.0.0.1", proxy.port, timeout=60)) as client:
        await trio.to_thread.run_sync(client.request, "GET", "/prices/2027/a")
        response = await trio.to_thread.run_sync(client.getresponse)
        with closing(response):
            yield lambda count=None: trio.to_thread.run_sync(response.read, count)


async def test_object_is_read_while_it_arrives_and_replayed_without_the_server(ports):
    may_go_on = trio.Event()
    async with serving(in_two_parts(OBJECT, may_go_on)) as server:
        async with bucket_at(server, ports=ports) as proxy, download(proxy) as read:
            start = await read(START_BYTES)
            may_go_on.set()
            assert start + await read() == OBJECT
        async with bucket_at(server, ports=ports, node=proxy.node) as proxy:
            assert (await ask(proxy, "GET /prices/2027/a", headers={})).body == OBJECT
    assert len(server.requests) == 1


@pytest.mark.parametrize("at", [250_000 - 50, 6 * 49_152 - 9, len(OBJECT)])
async def test_download_ends_before_the_first_byte_of_a_secret(ports, at):
    may_go_on = trio.Event()
    body = OBJECT[:at] + SECRET.encode() + OBJECT[at:]
    async with (
        serving(in_two_parts(body, may_go_on)) as server,
        bucket_at(server, ports=ports) as proxy,
        download(proxy) as read,
    ):
        start = await read(START_BYTES)
        may_go_on.set()
        with pytest.raises(http.client.IncompleteRead) as cut:
            await read()
    assert OBJECT[:at].startswith(start + cut.value.partial)
    assert "secrets" in proxy.warnings[0]


async def test_object_that_could_hide_its_servers_credential_is_withheld(ports, monkeypatch):
    monkeypatch.setattr(StoredKey, "has_secret_for", lambda *_: True)
    said = answer(SECRET.encode("cp037") + OBJECT, "Content-Type: text/plain; charset=cp037")
    async with serving(saying(said)) as server, bucket_at(server, ports=ports) as proxy:
        response = await ask(proxy, "GET /prices/2027/a")
    assert response.status == 503
    assert b"cannot be scanned" in response.body


async def test_task_is_labeled_before_it_reads_the_start_of_an_object(ports, monkeypatch):
    labeled = []
    monkeypatch.setattr(OpenHostCall, "labelled", lambda call, text: labeled.append(call) or text)
    async with (
        serving(in_two_parts(OBJECT, trio.Event())) as server,
        bucket_at(server, ports=ports) as proxy,
        download(proxy),
    ):
        assert len(labeled) == 1


async def test_object_is_withheld_if_the_label_cannot_be_stored(ports, monkeypatch):
    monkeypatch.setattr(OpenHostCall, "labelled", lambda *_: Fault(FaultCode.UNKNOWN, "disk full"))
    async with serving(saying(answer(OBJECT))) as server, bucket_at(server, ports=ports) as proxy:
        assert (await ask(proxy, "GET /prices/2027/a")).status == 503


async def test_object_above_the_limit_of_other_bodies_is_read(ports):
    large = bytes(33 << 20)
    async with serving(saying(answer(large))) as server, bucket_at(server, ports=ports) as proxy:
        assert (await ask(proxy, "GET /prices/2027/a")).body == large


@pytest.mark.parametrize("method", [b"PUT", b"GET", b"HEAD"])
async def test_botocore_gets_keepalives_while_it_waits(monkeypatch, method):
    monkeypatch.setattr(proxy_server, "S3_SIGN_S", 0.001)
    head = method + b" /prices/2027/a HTTP/1.1\r\nHost: a\r\nUser-Agent: Boto3/1 Botocore/1\r\n\r\n"
    async with (
        serving(lambda *_: trio.sleep_forever()) as server,
        bucket_at(server) as proxy,
        await trio.open_tcp_stream("127.0.0.1", proxy.port) as client,
    ):
        await client.send_all(head)
        assert (await client.receive_some()).startswith(b"HTTP/1.1 100")


async def test_batch_delete_is_rebuilt_for_the_approval_and_the_server():
    sent = b"<Delete><!-- x --><Object><Key>2027/&#97;&amp;</Key></Object></Delete>"
    result = (
        b"<DeleteResult><Deleted><Key>2027/a</Key></Deleted><Error><Key>2027/b</Key>"
        b"<Code>AccessDenied</Code><Message>ECHO</Message></Error><More>ECHO</More></DeleteResult>"
    )
    async with serving(saying(answer(result))) as server, bucket_at(server) as proxy:
        response = await ask(proxy, "POST /prices?delete", sent, {"x-amz-checksum-crc32": "AA=="})
    body = server.requests[0].partition(b"\r\n\r\n")[2]
    assert body.endswith(b'/"><Object><Key>2027/a&amp;</Key></Object></Delete>')
    assert proxy.owner.shown["body"] == body.decode()
    assert base64.b64decode(server.headers["content-md5"]) == hashlib.md5(body).digest()
    assert "x-amz-checksum-crc32" not in server.headers
    assert b"</Deleted><Error><Key>2027/b</Key><Code>AccessDenied</Code>" in response.body
    assert b"ECHO" not in response.body


@pytest.mark.parametrize("count", [*range(13, 17), 400])
@pytest.mark.parametrize("letter", ["a", '"'])
async def test_batch_delete_of_any_size_can_be_approved(count, letter):
    batch = BatchDelete(tuple(f"2027/{letter * 1_000}{number}" for number in range(count)))
    async with serving(saying(answer(b"<DeleteResult/>"))) as server, bucket_at(server) as proxy:
        assert (await ask(proxy, "POST /prices?delete", str(batch).encode())).status == 200
    assert len(proxy.owner.questions) == 1
    assert server.requests[0].endswith(str(batch).encode())
