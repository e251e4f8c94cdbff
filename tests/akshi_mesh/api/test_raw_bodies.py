"""Raw request and response bodies, between the real server and the real client."""

import hashlib
import io
import os
import random
import tempfile
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from akshi_mesh.api import connection, server
from akshi_mesh.api.connection import LocalNode, Suspending
from akshi_mesh.api.errors import BadRequest, BadToken, Denied, NotFound, Unavailable
from akshi_mesh.api.operation import Operations
from akshi_mesh.api.raw import CHUNK_BYTES, STALL_S, RawBody, RawResult
from akshi_mesh.client import NoNode, UsageError
from akshi_mesh.client.requests import RequestSender
from akshi_mesh.client.uploads import File, upload_body
from akshi_mesh.http.messages import END, MessageReader

DATA = random.Random(1).randbytes(3 * CHUNK_BYTES + 5)
operations = Operations("raw")


@operations.changes()
async def put(world, body: RawBody, fault: str = "") -> str:
    if fault == "before":
        raise Denied("the quota is full")
    digest = hashlib.sha256()
    async for chunk in body.chunks:
        digest.update(chunk)
        if fault == "during":
            raise BadRequest("it has a secret")
    world.stored += 1
    return digest.hexdigest()


@operations.reads()
async def get(world, erased_after: int = 1_000) -> RawResult:
    async def read():
        world.reads += 1
        if world.reads > erased_after:
            raise NotFound("erased")
        return DATA

    async def aclose():
        world.closed.set()

    return RawResult(100 * len(DATA), read, aclose)


@pytest.fixture
async def world(nursery):
    with tempfile.TemporaryDirectory() as folder:
        world = SimpleNamespace(path=Path(folder, "s"), stored=0, reads=0, closed=trio.Event())
        bound = [(operation, world) for operation in operations]
        api = server.Api(bound, token="t", version="0", ended=print, damaged=print)
        await nursery.start(api.run, world.path)
        with closing(RequestSender(LocalNode(world.path), "t", Suspending(), 0)) as world.requests:
            yield world


def pipe(data):
    return SimpleNamespace(read=io.BytesIO(data).read)


async def begin(world, route, size):
    stream = await trio.open_unix_socket(world.path)
    head = f"POST /v1/{route} HTTP/1.1\r\nhost: x\r\nauthorization: Bearer t\r\n"
    await stream.send_all(f"{head}content-length: {size}\r\n\r\n".encode())
    return stream


@pytest.mark.parametrize("source", [bytes, io.BytesIO, pipe])
async def test_upload_arrives_whole(world, source):
    for size in (0, 1, 8_192, 65_537, CHUNK_BYTES, len(DATA)):
        found = await upload_body(world.requests, put, {}, File(source(DATA[:size])))
        assert found == hashlib.sha256(DATA[:size]).hexdigest()


async def test_early_refusal_leaves_the_stream_unread(world, monkeypatch):
    monkeypatch.setattr(connection, "CONTINUE_S", 60)
    file = File(pipe(DATA))
    with pytest.raises(BadToken):
        await upload_body(RequestSender(LocalNode(world.path), "x", Suspending(), 0), put, {}, file)
    with pytest.raises(Denied):
        await upload_body(world.requests, put, {"fault": "before"}, file)
    assert await upload_body(world.requests, put, {}, file) == hashlib.sha256(DATA).hexdigest()
    with pytest.raises(Unavailable, match="only once"):
        await upload_body(world.requests, put, {}, file)


async def test_refusal_ends_an_endless_upload(world):
    with pytest.raises(BadRequest, match="secret"):
        await upload_body(world.requests, put, {"fault": "during"}, File("/dev/zero"))


@pytest.mark.parametrize("new", [DATA[:-9], DATA + b"x", DATA[::-1]], ids=len)
async def test_file_that_changes_is_not_stored(world, tmp_path, new):
    (path := tmp_path / "log").write_bytes(DATA)
    os.utime(path, (0, 0))

    def change(progress):
        if progress.done_bytes == CHUNK_BYTES:
            path.write_bytes(new)

    with pytest.raises(UsageError, match="changed"):
        await upload_body(world.requests, put, {}, File(path), change)
    await trio.testing.wait_all_tasks_blocked()
    assert world.stored == 0


async def test_unreadable_source_is_not_blamed_on_the_node(world, tmp_path):
    for source in (tmp_path, tmp_path / "none", SimpleNamespace(read=lambda n: os.read(-1, n))):
        with pytest.raises(UsageError, match="could not read"):
            await upload_body(world.requests, put, {}, File(source))
    with pytest.raises(TypeError, match="binary"):
        await upload_body(world.requests, put, {}, File(io.StringIO("text")))


@pytest.mark.parametrize(("sent", "status"), [(50, b"200"), (49, b"400")])
async def test_slow_upload_ends_only_if_it_stalls(autojump_clock, world, sent, status):
    async with await begin(world, "raw_put", 50) as stream:
        for _ in range(sent):
            await trio.sleep(STALL_S - 1)
            await stream.send_all(b"x")
        assert (await stream.receive_some()).split()[1] == status


async def test_concurrent_uploads_are_bounded(world, monkeypatch):
    monkeypatch.setattr(server, "UPLOADS_MAX", 1)
    async with await begin(world, "raw_put", 1):
        await trio.testing.wait_all_tasks_blocked()
        async with await begin(world, "raw_put", 1) as second:
            assert (await second.receive_some()).split()[1] == b"429"
    await trio.testing.wait_all_tasks_blocked()
    assert await upload_body(world.requests, put, {}, File(b"x"))


@pytest.mark.parametrize("leaves", [False, True])
async def test_abandoned_download_is_closed(autojump_clock, world, leaves):
    async with await begin(world, "raw_get", 0) as stream:
        assert b"content-disposition: attachment\r\n" in await stream.receive_some()
        if leaves:
            await stream.aclose()
        with trio.fail_after(2 * STALL_S):
            await world.closed.wait()
    assert world.reads < 10


async def test_failed_download_is_visibly_incomplete(world):
    with pytest.raises(NoNode):
        await world.requests.call(get, {"erased_after": 1})


def test_openapi_describes_raw_bodies():
    paths = server.document(operations, version="0")["paths"]
    upload = paths["/v1/raw_put"]["post"]
    assert [parameter["name"] for parameter in upload["parameters"]] == ["fault"]
    for body in (upload["requestBody"], paths["/v1/raw_get"]["post"]["responses"]["200"]):
        assert list(body["content"]) == ["application/octet-stream"]


@pytest.mark.parametrize("seed", range(20))
def test_reader_separates_bodies_however_they_are_cut(seed):
    rng = random.Random(seed)
    bodies = [rng.randbytes(rng.randrange(90_000)) for _ in range(4)]
    head = b"POST / HTTP/1.1\r\nhost: x\r\ncontent-length: %05000d\r\n\r\n"
    wire = io.BytesIO(b"".join(head % len(body) + body for body in bodies))
    reader = MessageReader(requests=True)
    found = [b""]
    while data := wire.read(rng.randint(1, 40_000)):
        reader.feed(data)
        for event in iter(reader.next, None):
            if event is END:
                found.append(b"")
            elif isinstance(event, bytes):
                found[-1] += event
    assert found[:-1] == bodies
