"""Files on a real node: records, quotas, a full disk, kills, erasure and fsck."""

import itertools
import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import httpx
import pytest

from akshi_mesh.api.errors import BadRequest, Denied, NotFound
from akshi_mesh.client import File, FileNotAvailable
from akshi_mesh.features.journal import operations as journal
from akshi_mesh.features.records import operations as records
from sandbox.agents.mounts import Mount
from sandbox.capabilities.filesystem import GuestPath
from sandbox.errors import ActFailed
from sync.storage.database import Database
from tests.akshi_mesh.features.files.stores import attach, paths_with, read_back
from tests.faults.disk import node_on_a_disk
from tests.promises import world

pytestmark = pytest.mark.slow("processes")


@pytest.fixture(scope="module")
def ada():
    with world.directory() as parent:
        ada = world.node(parent, "ada", "[quota]\njournal_mb = 1\n")
        with world.running(ada):
            yield ada


def upload(node, name, data):
    token = node.process.home.token_path.read_text().strip()
    transport = httpx.HTTPTransport(uds=str(node.process.home.socket_path), verify=False)
    with httpx.Client(
        transport=transport, trust_env=False, headers={"Authorization": f"Bearer {token}"}
    ) as http:
        stored = http.post(f"http://node/v1/files_upload?journal={name}", content=data, timeout=60)
    return {"upload": stored.json()["upload"], "name": "a.jpg", "media_type": "image/jpeg"}


def test_each_file_of_a_record_has_a_patch_and_survives_being_written_back(ada):
    call = ada.process.client.call
    files = {name: upload(ada, "orders", name.encode()) for name in ("front", "back")}
    (write,) = call(
        records.update_many, "orders", [{"id": "1", "fields": {"n": 1}, "files": files}]
    )
    assert len(write["places"]) == 3
    value = call(records.get, "orders", "1")["record"]["value"]
    assert call(records.update, "orders", "1", value)["places"] == []
    call(records.update, "orders", "1", value, force=True)
    call(journal.erase, "orders", write["places"])
    entries = call(journal.read, "orders")["entries"]
    assert {read_back(ada, entry) for entry in entries if entry["files"]} == {b"front", b"back"}
    call(records.update, "orders", "2", value)  # a description is only JSON
    assert call(records.get, "orders", "2")["record"]["files"] == {}


@pytest.mark.parametrize("operation", ["append", "update"])
def test_repeat_stores_no_second_file(ada, operation):
    def write(source):
        call = ada.process.client.call
        if operation == "append":
            return call(journal.append, operation, "", files=[source], idempotency_key="k")["place"]
        files = {"photo": source}
        return call(records.update, operation, "1", {}, files=files, idempotency_key="k")["places"]

    data = os.urandom(20)
    source = upload(ada, operation, data)
    assert write(source) == write(source) == write(upload(ada, operation, data))
    world.wait_until(lambda: len(paths_with(ada, data)) == 1, "the sweep")
    with pytest.raises(BadRequest):
        write(upload(ada, operation, b"different"))
    with pytest.raises(NotFound):
        ada.process.client.call(journal.append, operation, "again", files=[source])


def test_malformed_files_are_refused(ada):
    call = ada.process.client.call
    source = upload(ada, "bad", b"")
    for fields, file in (({}, "/a/path"), ({}, {**source, "name": 1}), ({"photo": 1}, source)):
        with pytest.raises(BadRequest):
            call(records.update, "bad", "1", fields, files={"photo": file})
    with pytest.raises(BadRequest, match="at most 16"):
        call(journal.append, "bad", "", files=[upload(ada, "bad", b"") for _ in range(17)])


def test_full_quota_loses_nothing_and_removing_a_journal_frees_it(ada):
    data = os.urandom(9 << 20)
    entry = attach(ada, "large", data)
    with pytest.raises(Denied, match="quota of 10 MiB"):
        attach(ada, "large", data)
    status = ada.must("status")
    assert "files_mb" in status.out + status.err
    ada.must("journal", "append", "large", "text still fits")
    assert read_back(ada, entry) == data
    ada.must("journal", "remove", "large", "--yes")
    assert not paths_with(ada, data)
    ada.must("journal", "erase", "large", attach(ada, "large", data)["place"], "--yes")
    assert not paths_with(ada, data)


def test_erasure_leaves_neither_name_nor_hash(ada):
    entry = ada.process.client.append("private", "", files=[File(b"x-ray", name="zqxjkvw.png")])
    traces = (b"zqxjkvw", entry["files"][0]["sha256"].encode())

    def remaining():
        content = b"".join(path.read_bytes() for path in ada.home.glob("node.db*"))
        return [trace for trace in traces if trace in content]

    assert len(remaining()) == 2
    ada.must("journal", "erase", "private", entry["place"], "--yes")
    world.wait_until(lambda: not remaining(), "the erasure")


def test_fsck_sets_a_damaged_file_aside_until_it_is_erased(ada):
    entry = attach(ada, "rotten", b"sound")
    folder = ada.process.home.files_path
    world.wait_until(lambda: folder in [p.parent for p in paths_with(ada, b"sound")], "the move")
    paths_with(ada, b"sound")[0].write_bytes(b"wound")
    ada.must("fsck")
    assert ada.type("fsck", "--hashes").code != 0
    with pytest.raises(FileNotAvailable):
        read_back(ada, entry, wait_s=0)
    assert paths_with(ada, b"wound")
    ada.must("journal", "erase", "rotten", entry["place"], "--yes")
    assert not paths_with(ada, b"wound")


def test_mount_of_the_parent_folder_does_not_reach_files(ada):
    attach(ada, "notes", b"unmounted")
    path = ada.process.home.files_path.relative_to(ada.home.parent)
    mount = Mount(str(ada.home.parent), (str(ada.home),))
    with pytest.raises(ActFailed, match="belongs to the node"):
        mount.list_files(GuestPath.parse(f"/shelf/{path}"), after="", limit=9)


def test_full_disk_refuses_a_file_and_loses_nothing():
    data = os.urandom(1 << 20)
    with node_on_a_disk("", kib=48_000) as (process, disk):
        node = world.Node(process)
        node.start()
        first = attach(node, "notes", data)
        with pytest.raises(Denied, match="disk is nearly full"):
            attach(node, "notes", data * 30)
        disk.fill()
        with pytest.raises(Denied, match="disk is nearly full"):
            attach(node, "notes", data)
        assert read_back(node, first) == data
        disk.free()
        attach(node, "notes", data)
        entries = process.client.call(journal.read, "notes")["entries"]
        assert [read_back(node, entry) for entry in entries] == [data, data]


@pytest.mark.job("night")
def test_kills_leave_each_entry_with_its_file():
    def write():
        for number in itertools.count():
            confirmed.append(attach(node, "notes", bytes([number % 256]) * 300_000)["place"])

    confirmed = []
    with world.directory() as parent, ThreadPoolExecutor() as pool:
        node = world.node(parent, "kim")
        with world.running(node):
            for _ in range(8):
                goal = len(confirmed) + 10
                writers = [pool.submit(write) for _ in range(3)]
                world.wait_until(lambda goal=goal: len(confirmed) > goal, "some entries")
                os.kill(node.pid, signal.SIGKILL)
                assert all(writer.exception() for writer in writers)
                node.start()
            entries = node.process.client.call(journal.read, "notes", limit=1_000)["entries"]
            assert set(confirmed) <= {entry["place"] for entry in entries}
            report = node.must("fsck", "--hashes").out
            assert f"{len(entries)} of {len(entries)} hashes match" in report
            assert "without an entry" not in report


@pytest.mark.job("night")
def test_files_survive_a_repair_that_rebuilds_the_database():
    with world.directory() as parent:
        node = world.node(parent, "ray")
        with world.running(node):
            entry = attach(node, "notes", b"roof")
            node.process.stop()
            with closing(Database.open(str(node.home / "node.db"), schemas=())) as database:
                database.execute("DROP TABLE posts")
            assert "kept as" in node.must("fsck", "--repair").out
            node.start()
            assert read_back(node, entry) == b"roof"
