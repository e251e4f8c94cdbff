"""A part has the files as they were at one moment, or names those that it does not have."""

import os
import random
import shutil
import signal
import subprocess
import sys
from contextlib import closing, contextmanager, suppress
from functools import partial
from itertools import count
from types import SimpleNamespace

import apsw
import pytest
import trio

from akshi_mesh.cli.session import Session
from akshi_mesh.commands.backups import choosing, inspecting, opening
from akshi_mesh.commands.backups.withheld import WithheldKey
from akshi_mesh.errors import CommandFailed
from akshi_mesh.features.backups import folders, inventory, making, pieces, sealed, snapshot
from akshi_mesh.features.backups.contents import SavedFolder
from akshi_mesh.features.backups.progress import PART_FILE, MadePart, own_folder
from akshi_mesh.features.backups.settings import CopyPermit, CopySettings
from akshi_mesh.program import footprint, packer, wiring
from sync.support import RELEASE
from tests.akshi_mesh.features.backups.agent_files import fill
from tests.akshi_mesh.features.backups.lost_machine import LostMachine, write
from tests.akshi_mesh.features.backups.sealed_parts import DEVICE, RECOVERY, make_part
from tests.promises import world

pytestmark = pytest.mark.slow("extended")

MIB = 1 << 20
# Updates all rows in one transaction for each line of input.
WRITER = """
import apsw, sys
db = apsw.Connection(sys.argv[1])
db.pragma("journal_mode", sys.argv[2])
db.pragma("synchronous", 0)
db.pragma("wal_autocheckpoint", 1)
db.execute("CREATE TABLE t (n, padding)")
db.executemany("INSERT INTO t VALUES (2, zeroblob(3000))", [()] * 400)
for _ in sys.stdin:
    db.execute("UPDATE t SET n = n + 1")
    print(flush=True)
"""
# The packer of a home whose vault key is in a keyring. It hangs once it has taken its snapshot.
STUCK_PACKER = """
import os, signal, time
from akshi_mesh.features.backups import sealed
from akshi_mesh.program import packer
from akshi_mesh.features.secrets import vault
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])  # as in a child of the node
vault.with_key_file = lambda *_: (b"vault", b"key")
sealed.write_part = lambda path, *_, **__: (path.write_text(str(os.getpid())), time.sleep(99))
packer.check_security_files = lambda home: None
packer.main()
"""


class PackedMachine(LostMachine):
    """Packs a full part and then differences, and unpacks the newest copy into `out`."""

    full = None

    def pack(self):
        folder = own_folder(self.old) / "new"
        folder.mkdir(parents=True)
        permit = CopyPermit.sign(RECOVERY, DEVICE.public_key, "server")
        where = (str(self.old.path), None, permit, str(folder))
        result = packer.pack(making.PackOrder(RELEASE, *where, self.full, None))
        # Date the part later, so that no file is read again only because it is recent.
        part = MadePart(result.id, 0, result.made_ms + 60_000)
        folder.rename(part.path_in(self.old).parent)
        sealed.sign_part(part.path_in(self.old), part.id, DEVICE)
        self.full = self.full or part
        self.out = self.root / part.id.hex()
        self.saved = self.out / SavedFolder.of(str(self.notes)).stored
        for made in dict.fromkeys((self.full, part)):
            sealed.unpack_part(sealed.verify_part(made.path_in(self.old)), RECOVERY, self.out)
        return result


@pytest.fixture
def machine(tmp_path):
    return PackedMachine(tmp_path)


@contextmanager
def busy_database(path, journal_mode, monkeypatch, commits=1_000):
    """Have another process commit to the database whenever its first megabyte has been read."""
    path.parent.mkdir(exist_ok=True)
    argv = (sys.executable, "-c", WRITER, path, journal_mode)
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as writer:

        def commit():
            writer.stdin.write(b"\n")
            writer.stdout.readline()

        commit()
        disturb_reads(path.name, commit, monkeypatch, commits)
        yield


def disturb_reads(name, commit, monkeypatch, commits):
    reads = count()
    init = pieces.BackupPiece.__init__

    def disturbing(piece, *arguments, **options):
        init(piece, *arguments, **options)
        if piece.name.endswith(name) and len(piece.data) == MIB and next(reads) < commits:
            commit()

    monkeypatch.setattr(pieces.BackupPiece, "__init__", disturbing)


def assert_consistent(path):
    with closing(apsw.Connection(str(path))) as database:
        assert database.pragma("integrity_check") == "ok"
        assert database.execute("SELECT count(*), count(DISTINCT n) FROM t").get == (400, 1)


COUNTER = """
import akshi
ROWS = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c WHERE x < 400)"
def answer(task):
    if task.text == "fill":
        akshi.database.execute("CREATE TABLE t (n INTEGER, padding BLOB)")
        akshi.database.execute(f"{ROWS} INSERT INTO t SELECT 2, zeroblob(3000) FROM c")
    akshi.database.execute("UPDATE t SET n = n + 1")
    return "done"
"""


def test_real_agents_database_is_consistent_although_it_never_holds_still(machine, monkeypatch):
    config = '[[agents]]\nname = "clerk"\nsource = "clerk.py"\ncapabilities.database = true\n'
    with world.directory() as directory:
        node = world.node(directory, "server", config)
        write(node.home / "clerk.py", COUNTER)
        machine.old = node.process.home
        with world.running(node):
            ask = partial(node.process.client.ask, "self/clerk")
            ask("fill")
            disturb_reads("clerk.db", partial(ask, "update"), monkeypatch, commits=10)
            assert machine.pack().left_out == ()
    assert_consistent(machine.out / "agents/clerk.db")


@pytest.mark.parametrize(("journal_mode", "commits"), [("wal", 1_000), ("delete", 2)])
def test_busy_database_in_a_folder_is_consistent(machine, monkeypatch, journal_mode, commits):
    with busy_database(machine.notes / "books.db", journal_mode, monkeypatch, commits):
        assert machine.pack().left_out == ()
    assert_consistent(machine.saved / "books.db")


def test_file_that_never_holds_still_is_named(machine, monkeypatch):
    with busy_database(machine.notes / "books.db", "delete", monkeypatch):
        (warning,) = machine.pack().left_out
    assert "books.db' changed" in warning
    assert inventory.Inventory.read(machine.out / inventory.FILE_NAME).left_out == (warning,)


def test_links_and_hidden_files_are_named_until_they_are_accepted(machine):
    (machine.notes / "work").symlink_to(machine.root)
    for name in (".NET notes.md", ".git/HEAD", "._todo.md"):
        write(machine.notes / name, "")
    (warning,) = machine.pack().left_out
    assert warning.endswith("'.NET notes.md', 'work'")
    assert inventory.Inventory.of(machine.old).notes[0].endswith("'._todo.md', '.git'")
    inventory.accept_missing(machine.old)
    assert machine.pack().left_out == ()


@pytest.mark.parametrize(("first", "second"), [("a/x.md", "b/x.md"), ("a", "b")])
def test_swapped_files_with_equal_sizes_and_times_are_copied(machine, monkeypatch, first, second):
    monkeypatch.setattr(snapshot, "IN_USE_MS", -60_000)
    for name in "ab":
        write(machine.notes / name / "x.md", name)
        os.utime(machine.notes / name / "x.md", (1, 1))
    machine.pack()
    before = folders.fingerprint(machine.old, machine.config)
    for source, target in ((first, "aside"), (second, first), ("aside", second)):
        (machine.notes / source).rename(machine.notes / target)
    machine.pack()
    assert (machine.saved / "a/x.md").read_text() == "b"
    assert folders.fingerprint(machine.old, machine.config) != before


@pytest.mark.parametrize("large", ["user/notes/video", "old/agents/clerk0.db"])
def test_packing_keeps_the_disks_reserve(machine, monkeypatch, large):
    def disk_usage(_path):
        used_bytes = sum(path.stat().st_size for path in own_folder(machine.old).rglob("*"))
        free.append(67 * MIB - used_bytes)
        return SimpleNamespace(total=1 << 30, free=free[-1])

    free = []
    write(machine.root / large, os.urandom(5 * MIB).hex())
    monkeypatch.setattr(shutil, "disk_usage", disk_usage)
    with pytest.raises(OSError, match="nearly full") as failure:
        machine.pack()
    assert failure.value.strerror  # without it, a command reports an internal error
    assert min(free) >= 64 * MIB


@pytest.mark.parametrize("lost", ["user/notes", "user/notes/lists", "old/agents"])
@pytest.mark.parametrize("remedy", ["return", "accept", "revoke"])
def test_copies_are_incomplete_until_a_loss_is_resolved(machine, lost, remedy):
    fill(machine.old.databases_path / "clerk0.db", 1)
    assert machine.pack().is_complete
    inventory.accept_missing(machine.old)  # this does not cover a later loss
    (machine.root / lost).rename(machine.root / "aside")
    assert not machine.pack().is_complete
    machine.full = None
    assert not machine.pack().is_complete
    if remedy == "return":
        (machine.root / "aside").rename(machine.root / lost)
    elif remedy == "accept":
        inventory.accept_missing(machine.old)
    else:
        machine.grant()
    assert machine.pack().is_complete


def test_new_note_in_an_empty_mount_point_does_not_hide_the_loss(machine):
    write(machine.notes / "plan.md", "")
    machine.pack()
    shutil.rmtree(machine.notes)
    for name in ("new.md", "plan.md"):
        write(machine.notes / name, "new")
        assert not machine.pack().is_complete
        assert (machine.saved / name).read_text() == "new"


def test_reorganized_folder_is_complete(machine):
    machine.pack()
    (machine.notes / "lists").rename(machine.notes / os.fsdecode(b"caf\xe9"))
    assert machine.pack().is_complete


def test_notes_that_were_tidied_into_a_subfolder_are_not_missing(machine):
    write(machine.notes / "draft.md", "")
    machine.pack()
    (machine.notes / "lists").rename(machine.notes / "archive")
    (machine.notes / "draft.md").unlink()
    assert machine.pack().is_complete


def test_link_is_no_loss_if_its_target_is_in_the_copy(machine):
    write(machine.notes / ".hidden/plan.md", "")
    links = {"current": "lists", "today.md": "lists/todo.md", "plans": ".hidden"}
    for name, target in links.items():
        (machine.notes / name).symlink_to(target)
    (warning,) = machine.pack().left_out
    assert warning.endswith(": 'plans'")


@pytest.mark.parametrize("has_returned", [False, True])
def test_emptied_folder_is_restored_at_its_old_path(machine, monkeypatch, has_returned):
    monkeypatch.setenv("HOME", str(machine.user))
    machine.pack()
    (machine.notes / "lists/todo.md").unlink()
    machine.back_up()
    shutil.rmtree(machine.notes)
    if has_returned:
        write(machine.notes / "lists/todo.md", "milk")
    assert machine.restore().missing
    assert machine.granted() == [machine.notes]
    assert (machine.notes / "lists").is_dir()


def test_files_come_from_the_newest_copy_if_it_only_lacks_a_database(machine, monkeypatch):
    monkeypatch.setattr(opening, "ask_for_code", lambda _copy: RECOVERY)
    monkeypatch.setattr(WithheldKey, "identify", lambda _key: (DEVICE.did, False))
    CopySettings(1, CopyPermit.sign(RECOVERY, DEVICE.public_key, "server"), "").save(machine.old)
    database = machine.old.databases_path / "clerk0.db"
    fill(database, 1)
    for day in "12":
        write(machine.notes / "lists/todo.md", day)
        machine.back_up().inventory.save(machine.old)
        make_part(machine.root / f"usb/2026010{day}T000000.000Z/full", machine.pieces)
        database.unlink(missing_ok=True)
    session = Session(machine.new, None, False, wiring=wiring)
    copy = choosing.copy_at(session, machine.root / "usb", ask_owner=False)
    inspecting.extract_files(session, copy, machine.root / "out", is_exact=False)
    assert (machine.root / "out/notes/lists/todo.md").read_text() == "2"


def test_uninstall_knows_the_files_that_a_backup_leaves_in_the_home(machine):
    before = footprint._home_contents(machine.old)
    machine.pack()
    after = footprint._home_contents(machine.old)
    assert {after[path] for path in after.keys() - before.keys()} == {"data"}


def test_check_withholds_a_messengers_account(machine):
    write(machine.old.channels_path / "chat/accounts/1/dc.db", "private key")
    machine.back_up()
    written = WithheldKey().without_secrets(machine.pieces)
    assert b"private key" in {piece.data for piece in machine.pieces}
    assert b"private key" not in {piece.data for piece in written}


def test_any_inventory_file_is_read_or_ignored(tmp_path):
    draw = random.Random(1)
    item = inventory.InventoryItem("notes", 1 << 40, 2, (3, 4), is_missing=True)
    for _ in range(500):
        data = bytearray(inventory.Inventory(items=(item,), left_out=("a",)).encode())
        data[draw.randrange(len(data))] = draw.randrange(256)
        (tmp_path / "file").write_bytes(data)
        assert len(inventory.Inventory.read(tmp_path / "file").missing) <= 1


@pytest.mark.parametrize("number", [None, signal.SIGTERM, signal.SIGKILL])
@pytest.mark.job("processes")
async def test_interrupted_packer_leaves_no_vault_key_on_the_disk(machine, monkeypatch, number):
    monkeypatch.setattr(making, "_PACKER", (sys.executable, "-c", STUCK_PACKER))
    write(machine.old.security / "secrets.box", "vault")
    folder = own_folder(machine.old) / "new"
    write(folder / PART_FILE, "")
    permit = CopyPermit.sign(RECOVERY, DEVICE.public_key, "server")
    order = making.PackOrder(RELEASE, str(machine.old.path), None, permit, str(folder), None, None)

    async def pack():
        with suppress(CommandFailed):
            await making._run_packer(order)

    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(pack)
            while not (pid := (folder / PART_FILE).read_text()):
                await trio.sleep(0.01)
            assert list(folder.rglob("secrets.key"))
            if number:
                os.kill(int(pid), number)
            else:
                nursery.cancel_scope.cancel()

    assert not list(folder.rglob("secrets.key"))
