"""Attach and read files with both clients, the command line and curl, on a real node."""

import hashlib
import io
import json
import random
import shutil
import subprocess
import tempfile
import zipfile
from dataclasses import asdict, dataclass
from types import SimpleNamespace

import anyio
import pytest

from akshi_mesh import client
from akshi_mesh.client import File, connect
from akshi_mesh.features.blob import operations as blobs
from akshi_mesh.features.files import operations
from identity.blobs import blob_at
from tests.promises import world
from tests.releases.web_servers import web_server

pytestmark = pytest.mark.slow("processes")

DATA = random.Random(2).randbytes(5_000_003)


@pytest.fixture(scope="module")
def ada():
    with world.directory() as parent:
        (parent / "mirror.py").write_text("def answer(task):\n    return task.parts\n")
        settings = "[clients]\nport = 0\n[quota]\nfiles_mb = 200\n"
        ada = world.node(parent, "ada", settings + world.agent("mirror", parent / "mirror.py"))
        with world.running(ada):
            yield ada


@pytest.fixture
def node(ada):
    with connect(home=ada.home) as node:
        yield node


@pytest.fixture
def photo(tmp_path):
    (path := tmp_path / "roof.jpg").write_bytes(DATA)
    return path


def token_for(ada, name, *allowed):
    flags = [word for allow in allowed for word in ("--allow", allow)]
    (added,) = ada.must("client", "add", name, *flags, "--json").objects
    return {"url": added["mcp_url"].removesuffix("/mcp"), "token": added["token"]}


def test_each_kind_of_source_is_read_back(node, photo):
    seen = []
    with tempfile.SpooledTemporaryFile(10) as spooled:
        spooled.write(b"as FastAPI holds an upload")
        files = [photo, File(b""), File(spooled, name="a.txt")]
        entry = node.append("notes", "hi", files=files, on_progress=seen.append)
    assert [file["name"] for file in entry["files"]] == ["roof.jpg", "file", "a.txt"]
    assert entry["files"][0]["media_type"] == "image/jpeg"
    copy = io.BytesIO()
    shutil.copyfileobj(node.open(entry, on_progress=seen.append), copy)
    assert copy.getvalue() == DATA
    assert node.open(entry, 1).read() == b""
    assert list(node.open(entry, 2)) == [b"as FastAPI holds an upload"]
    for stage in ("upload", "download"):
        assert ("roof.jpg", stage, len(DATA), len(DATA)) in seen
    with pytest.raises(client.NotFound):
        node.open(entry, 3)


def test_download_is_seekable(node):
    with zipfile.ZipFile(stream := io.BytesIO(), "w") as archive:
        archive.writestr("large", DATA)
        archive.writestr("small", b"x")
    with zipfile.ZipFile(node.open(node.append("notes", "", files=[File(stream)]))) as archive:
        assert (archive.read("small"), archive.read("large")) == (b"x", DATA)


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_async_client_streams_and_saves(ada, node, photo, backend):
    async def main():
        async with connect(home=ada.home) as other:
            entry = await other.append("notes", "", files=[photo])
            async with await other.open(entry) as file:
                assert await file.read(3) + b"".join([chunk async for chunk in file]) == DATA
                await file.save(photo.with_name("copy"))
        assert b"".join([chunk async for chunk in node.open(entry)]) == DATA

    anyio.run(main, backend=backend)
    assert photo.with_name("copy").read_bytes() == DATA


def test_erasure_fails_a_download_and_leaves_no_file(node, tmp_path):
    entry = node.append("erased", "", files=[File(DATA)])
    file = node.open(entry)
    node.erase("erased", entry["id"])
    with pytest.raises(client.NotFound):
        file.save(tmp_path / "copy")
    assert list(tmp_path.iterdir()) == []


def test_transfers_outlive_a_restart(ada, node):
    earlier = node.append("restart", "", files=[File(DATA)], idempotency_key="earlier")
    reading = node.open(earlier)
    restarts = []

    def restart(progress):
        if progress.done_bytes > 1_000_000 and not restarts:
            restarts.append(ada.process.stop())
            ada.start()

    files = [File(SimpleNamespace(read=io.BytesIO(b"piped").read)), File(DATA)]
    entry = node.append("restart", "", files=files, idempotency_key="k", on_progress=restart)
    assert restarts
    assert reading.read() == node.open(entry, 1).read() == DATA
    assert node.open(entry, 0).read() == b"piped"
    node.append("restart", "", files=[File(DATA)], idempotency_key="earlier")
    assert [found["id"] for found in node.read("restart")] == [earlier["id"], entry["id"]]


def test_full_quota_is_reported_and_frees_the_other_uploads(ada, node, tmp_path):
    with (huge := tmp_path / "huge").open("wb") as file:
        file.truncate(500 << 20)
    incoming = ada.home / "entry-files/incoming"
    node.append("notes", "", files=[File(b"")])
    before = set(incoming.iterdir())
    with pytest.raises(client.Denied, match="quota"):
        node.append("notes", "", files=[File(b"x"), huge])
    world.wait_until(lambda: set(incoming.iterdir()) <= before, "the upload to be deleted")


def test_token_is_limited_to_its_journals_and_uploads(ada, node):
    private = node.append("private", "", files=[File(b"x")])
    readable = node.append("readable", "", files=[File(b"y")])
    with connect(**token_for(ada, "app", "journal:readable", "journal-write:own")) as app:
        assert app.open(readable).read() == b"y"
        assert app.open(app.append("own", "", files=[File(DATA)])).read() == DATA
        for forged in (private, private | {"journal": "readable"}):
            with pytest.raises(client.NotFound):
                app.open(forged)
        with pytest.raises(client.NotFound):
            app.call(operations.fetched, "private", private["place"])
        with pytest.raises(client.Denied):
            app.append("readable", "", files=[File("/dev/zero")])
        upload = json.loads(curl(ada, "files_upload?journal=own", "-d", "x"))["upload"]
        with pytest.raises(client.NotFound):
            app.call(operations.discard, "own", upload)


def curl(ada, route, *words, typed=None):
    token = (ada.home / "security/api.token").read_text().strip()
    socket = ("--unix-socket", ada.home / "run/api.sock", "-H", f"Authorization: Bearer {token}")
    argv = ["curl", "-sS", "--noproxy", "*", *socket, *words, f"http://node/v1/{route}"]
    return subprocess.check_output(argv, input=typed)


def test_curl_transfers_a_file_that_cannot_render(ada, photo):
    route = "files_upload?journal=notes"
    assert b"not a form" in curl(ada, route, "-F", f"file=@{photo}")
    for source in (photo, "-"):
        stored = json.loads(curl(ada, route, "-X", "POST", "-T", source, typed=DATA))
        assert stored["sha256"] == hashlib.sha256(DATA).hexdigest()
    files = [{"upload": stored["upload"], "name": '../".html', "media_type": "text/html"}]
    entry = curl(
        ada, "journal_append", "-d", json.dumps({"journal": "notes", "text": "", "files": files})
    )
    which = json.dumps({"journal": "notes", "place": json.loads(entry)["place"]})
    head, _, body = curl(ada, "files_download", "-i", "-d", which).partition(b"\r\n\r\n")
    assert body == DATA
    assert b"html" not in head
    assert b"nosniff" in head


def test_commands_attach_show_and_save(ada, photo):
    (entry,) = ada.must("journal", "append", "cli", "hi", "--file", str(photo), "--json").objects
    assert "hi [file 0: roof.jpg (" in ada.must("journal", "read", "cli").out
    ada.must("journal", "save", "cli", entry["id"], "--output", str(photo.with_name("copy")))
    assert photo.with_name("copy").read_bytes() == DATA


def test_records_commands_attach_and_save(ada, photo):
    update = ("records", "update", "typed-in", "1", "--file")
    assert ada.type(*update, f"photo={photo}", "--file", "log=-", stdin=b"piped").code == 0
    for field, content in {"log": b"piped", "photo": DATA}.items():
        ada.must("records", "save", "typed-in", "1", field, "--output", str(photo))
        assert photo.read_bytes() == content
    for wrong in (["photo"], [f"a={photo}", "a=1"], ["a=-", "--file", "b=-"], ["a=missing"]):
        assert ada.type(*update, *wrong).code == 2


@dataclass
class Order:
    note: str = ""
    photo: File | None = None


@pytest.mark.parametrize("cls", [None, Order])
def test_file_that_was_read_can_be_written_anywhere(node, cls):
    orders = node.records(f"orders-{bool(cls):d}", cls)
    orders.update("1", {"note": "a", "photo": File(b"roof")})
    value = orders.get("1").value
    seen = []
    for same in (value, asdict(value) if cls else value):
        assert orders.update("1", same, on_progress=seen.append).fields == []
    assert seen == []  # nothing was copied
    for other in (orders, node.records(f"archive-{bool(cls):d}", cls)):
        assert not other.update("2", value, idempotency_key="copy").is_repeat
        assert other.update("2", value, idempotency_key="copy").is_repeat
    assert "photo" in orders.update("1", value, force=True).fields
    orders.update_many({"1": {"photo": File(b"wall")}, "3": {"photo": File(b"door")}})
    orders.update("1", next(patch for patch in orders.history("1") if patch.is_file).values)
    assert [orders.open(key, "photo").read() for key in "13"] == [b"roof", b"door"]
    orders.erase("1")
    assert other.open("2", "photo").read() == orders.open("2", "photo").read() == b"roof"
    with pytest.raises(client.NotFound):
        orders.open("2", "note")


def test_secret_that_is_added_later_is_refused(ada, node, photo):
    secret = b"q7Zk2VxN9fLp4RtB8wYc3HjM6sDg1AeU5"
    content = bytes((192 << 10) - 9) + secret  # it spans two steps of the scan
    photo.write_bytes(content)
    entry = node.append("secret", "", files=[photo])
    with connect(**token_for(ada, "sender", "a2a:mirror", "journal:secret")) as app:
        task = app.send("self/mirror", "x", files=[photo])
        assert task.files()[0].content == content
        cid = blob_at(client.parts_of(task.info())[1]["url"]).cid
        assert app.call(blobs.download, task.id, cid) == content
        with (
            connect(**token_for(ada, "other", "a2a:mirror")) as other,
            pytest.raises(client.NotFound),
        ):
            other.call(blobs.download, task.id, cid)
        options = ("--endpoint", "a.example", "--agent", "mirror", "--key", "file")
        stored = ada.type("secrets", "set", "KEY", *options, stdin=secret)
        assert stored.code == 0, stored
        for refused in (task.files, lambda: app.open(entry), lambda: app.upload(content + DATA)):
            with pytest.raises(client.ControlError, match="secret"):
                refused()
    assert node.open(entry).read() == content


@pytest.mark.job("night")
def test_files_cross_nginx(ada, photo):
    direct = token_for(ada, "proxied", "journal-write:own", "a2a:mirror")
    settings = {
        "default": "",
        "large": "client_max_body_size 1g;",
        "streamed": "client_max_body_size 1g; proxy_request_buffering off; proxy_http_version 1.1;",
    }
    locations = (
        f"location /{name}/ {{ proxy_pass {direct['url']}/; {more} }}"
        for name, more in settings.items()
    )
    with web_server("nginx", " ".join(locations)) as origin:
        with connect(f"{origin}/default", token=direct["token"]) as app:
            with pytest.raises(client.Error, match="413"):
                app.append("own", "", files=[photo])
            assert app.send("self/mirror", "x", files=[photo]).files()[0].content == DATA
        for name in ("large", "streamed"):
            with connect(f"{origin}/{name}", token=direct["token"]) as app:
                piped = File(SimpleNamespace(read=io.BytesIO(DATA).read))
                entry = app.append("own", "", files=[photo, piped])
                assert app.open(entry, 0).read() == app.open(entry, 1).read() == DATA
                with pytest.raises(client.Denied):
                    app.append("private", "", files=[photo])


@pytest.mark.parametrize(("way", "extra"), [("read", 1), ("records", 2), ("journal", 3)])
def test_damaged_file_is_neither_read_nor_saved(ada, node, photo, way, extra):
    data = DATA[: 3_000_000 + extra]
    node.records("rotten").update(way, {"photo": File(data)})
    entry = node.append("rotten-entries", "", files=[File(data)])
    folder = ada.process.home.files_path

    def stored():
        return [path for path in folder.iterdir() if path.stat().st_size == len(data)]

    world.wait_until(lambda: len(stored()) == 2, "the files")
    for path in stored():
        path.write_bytes(bytes([data[0] ^ 1]) + data[1:])
    if way == "read":
        with pytest.raises(client.Error, match="is damaged"), node.open(entry) as file:
            file.read()
    else:
        which = ("rotten", way, "photo") if way == "records" else ("rotten-entries", entry["id"])
        done = ada.type(way, "save", *which, "--output", str(photo))
        assert done.code == 5
        assert "saved" not in done.out
        assert photo.read_bytes() == DATA
    (kept,) = (path for path in stored() if path.suffix == ".damaged")
    assert kept.name in str(ada.must("status", "--json").objects[0]["warnings"])
