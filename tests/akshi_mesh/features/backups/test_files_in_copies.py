"""Automatic copies have the files of journals, on real nodes."""

import os
import shutil
from pathlib import Path

import pytest
import trio

from akshi_mesh.features.backups import operations
from akshi_mesh.features.backups.file_transfer import delivery
from akshi_mesh.features.backups.sealed_files.segments import SEGMENT_BYTES
from akshi_mesh.features.journal import operations as journal
from tests.akshi_mesh.features.backups.copying import copying
from tests.akshi_mesh.features.backups.device_pair import group, held, kill, turn_on
from tests.akshi_mesh.features.backups.sealed_parts import flip_bit
from tests.akshi_mesh.features.files.stores import attach, chunks_of, paths_with, source_of
from tests.promises import world

pytestmark = [pytest.mark.slow("extended"), pytest.mark.usefixtures("forked_packer")]


def sealed_files(folder):
    return sorted(folder.glob("**/files/*/*"), key=lambda path: path.stat().st_size)


def written_bytes(*folders):
    """Return the size of each file, by what identifies one that was not written again."""
    statuses = (path.stat() for folder in folders for path in folder.rglob("*") if path.is_file())
    return {(status.st_ino, status.st_mtime_ns): status.st_size for status in statuses}


def restore(mesh, source, home):
    """Restore a copy into `home`. Return the node, the command's notes, and its files."""
    restored = world.node(home.parent, home.name)
    shutil.rmtree(restored.home)
    done = restored.type("restore", str(source), "--keep-access", "--yes", stdin=mesh.stdin)
    assert done.code == 0, done.err
    files = restored.process.home.files_path.rglob("*")
    return restored, done.err, {path.read_bytes() for path in files if path.is_file()}


def test_device_and_folder_hold_each_file_once_and_give_it_back(directory):
    contents = [b"", b"marzipan", b"marzipan", os.urandom(2_500_000)]
    usb = directory / "usb"
    with group(directory) as mesh:
        server, laptop = mesh.server, mesh.laptop
        for content in contents:
            attach(server, "private", content)
        assert "lacks" not in turn_on(server, mesh.stdin, "--to", str(usb)).err
        for folder in (usb, laptop.home / "copies"):
            assert len(sealed_files(folder)) == 3
            assert not any(b"marzipan" in path.read_bytes() for path in sealed_files(folder))
        assert held(laptop)[0]["files_missing"] == 0
        kill(server, laptop)
        assert restore(mesh, held(laptop)[0]["path"], directory / "one")[2] == set(contents)
        assert restore(mesh, usb, directory / "two")[2] == set(contents)

        # Another sealed file opens with the same key, so only its hash gives it away.
        empty, small, large = sealed_files(usb)
        shutil.copyfile(empty, small)
        flip_bit(large)
        checked = laptop.type("restore", str(usb), "--check", "--json", stdin=mesh.stdin)
        assert checked.objects[0]["files_missing"] == 3
        assert not checked.objects[0]["is_complete"]
        _, notes, restored = restore(mesh, usb, directory / "three")
        assert "3 of the node's 4 files" in notes
        assert restored == {b""}


@pytest.mark.parametrize("megabytes", [32, pytest.param(1_000, marks=pytest.mark.job("night"))])
def test_second_copy_sends_and_stores_under_one_percent_of_unchanged_files(directory, megabytes):
    folders = (directory / "usb", directory / "laptop" / "copies")
    with group(directory) as mesh:
        for _ in range(megabytes // 4):
            attach(mesh.server, "private", os.urandom(4_000_000))
        turn_on(mesh.server, mesh.stdin, "--to", str(folders[0]))
        before = [written_bytes(folder) for folder in folders]
        count = len(held(mesh.laptop))
        mesh.server.must("journal", "append", "diary", "a change")
        mesh.server.must("backup", "--now")
        assert len(held(mesh.laptop)) > count
        assert held(mesh.laptop)[0]["files_missing"] == 0
        for folder, first in zip(folders, before, strict=True):
            second = written_bytes(folder)
            assert sum(first.values()) > megabytes * 1_000_000
            # A holder writes whatever it receives, so this also bounds the transfer.
            assert sum(second[key] for key in second.keys() - first) < megabytes * 10_000


def test_holder_with_a_small_quota_for_files_still_has_the_key_and_databases(directory):
    small, large = b"small", os.urandom(1_500_000)
    with group(directory, "", "[backups]\nfiles_quota_mb = 1\n") as mesh:
        server, laptop = mesh.server, mesh.laptop
        attach(server, "private", large)
        attach(server, "private", small)
        server.must("journal", "append", "diary", "quinces")
        assert "lacks 1 file: they exceed its quota" in turn_on(server, mesh.stdin).err
        assert server.type("backup", "--now").code == 5
        assert "files_quota_mb" in server.must("status").err
        assert "lacks 1 file" in server.must("backup", "--list").out
        newest = held(laptop)[0]
        assert (newest["files_missing"], newest["is_incomplete"]) == (1, False)
        kill(server, laptop)
        node, notes, restored = restore(mesh, newest["path"], directory / "one")
        assert "1 of the node's 2 files" in notes
        assert restored == {small}
        assert server.did in node.must("whoami").out
        assert "quinces" in node.must("journal", "read", "diary").out


def test_interrupted_transfer_continues_by_itself_on_the_next_link(directory):
    content = os.urandom(2_500_000)
    with group(directory) as mesh:
        attach(mesh.server, "private", content)
        turn_on(mesh.server, mesh.stdin)
        address = mesh.laptop.address
        mesh.laptop.process.stop()
        (path,) = sealed_files(mesh.laptop.home / "copies")
        arrived = path.read_bytes()[:SEGMENT_BYTES]
        os.truncate(path.rename(path.with_suffix(".partial")), SEGMENT_BYTES + 1_000)
        mesh.laptop.start(listen=address)
        world.wait_until(path.exists, "the rest of the file")
        assert path.read_bytes().startswith(arrived)  # sealing it again would give other bytes
        checked = mesh.laptop.type(
            "restore", "--from=server", "--check", "--json", stdin=mesh.stdin
        )
        assert checked.objects[0]["files_missing"] == 0


async def test_owner_is_told_once_that_files_are_missing(tmp_path):
    told = []
    async with copying(tmp_path) as (node, _):
        node.notify.announce_problem = lambda _who, sentence: told.append(sentence)
        for content in (b"roof", b"door"):
            upload = await node.files.receive("", "notes", chunks_of(content), size_bytes=None)
            await node.call(journal.append, "notes", "", files=[source_of(upload)])
            for path in filter(Path.is_file, node.home.files_path.rglob("*")):
                path.write_bytes(b"rust")
            await node.call(operations.copy)
    assert ["lacks 1 file" in sentence for sentence in told] == [True]


async def test_file_that_is_erased_before_it_is_sent_is_not_reported(tmp_path, monkeypatch):
    told = []
    deliver_files = delivery.deliver_files
    async with copying(tmp_path) as (node, _):
        node.notify.announce_problem = lambda _who, sentence: told.append(sentence)
        upload = await node.files.receive("", "notes", chunks_of(b"roof"), size_bytes=None)
        written = await node.call(journal.append, "notes", "", files=[source_of(upload)])

        async def erase_and_deliver(*arguments):
            await node.call(journal.erase, "notes", [written["place"]])
            with trio.fail_after(20):
                while any(map(Path.is_file, node.home.files_path.rglob("*"))):
                    await trio.sleep(0.05)
            return await deliver_files(*arguments)

        monkeypatch.setattr(delivery, "deliver_files", erase_and_deliver)
        (delivered,) = (await node.call(operations.copy)).deliveries
    assert (delivered.has_copy, delivered.files_missing, told) == (True, 0, [])
    assert sealed_files(tmp_path / "usb") == []


def test_damaged_file_is_reported_and_not_sealed(directory):
    with group(directory) as mesh:
        attach(mesh.server, "private", b"roof")
        paths_with(mesh.server, b"roof")[0].write_bytes(b"rust")
        assert "fsck --hashes" in turn_on(mesh.server, mesh.stdin).err
        assert sealed_files(mesh.laptop.home / "copies") == []


@pytest.mark.parametrize("side", ["server", "laptop"])
def test_metered_link_carries_the_copy_but_no_files(directory, side):
    with group(directory) as mesh:
        node = getattr(mesh, side)
        config = node.home / "runtime.toml"
        unmetered = config.read_text()
        config.write_text(unmetered + "\n[mesh]\nmetered = true\n")
        node.must("reload")
        attach(mesh.server, "private", b"roof")
        assert "metered" in turn_on(mesh.server, mesh.stdin).err
        assert sealed_files(mesh.laptop.home / "copies") == []
        assert "files not sent" in mesh.laptop.must("backup", "--list").out

        config.write_text(unmetered)
        node.must("reload")
        mesh.server.must("backup", "--now")
        assert len(sealed_files(mesh.laptop.home / "copies")) == 1
        assert "lacks" not in mesh.server.must("status").err
