"""A real node's copies say what they lack, and never pass on damage."""

import os
import shutil
import signal
import subprocess
import sys
from contextlib import closing
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from akshi_mesh.api.errors import Damaged
from akshi_mesh.features.backups import operations, pieces
from akshi_mesh.features.backups.settings import CopyPermit, CopySettings
from akshi_mesh.process.home import Home
from identity.files import create_node_key
from identity.keys import plain_pem
from identity.recovery_code import recovery_key
from sync.storage.database import Database
from sync.tasks.schema import SCHEMA
from tests.akshi_mesh.features.backups.copying import copying
from tests.akshi_mesh.features.backups.device_pair import (
    OTHER_CODE,
    add_assistant,
    group,
    held,
    kill,
    turn_on,
)
from tests.akshi_mesh.features.backups.sealed_parts import make_part
from tests.obedient_model import obedient_model
from tests.promises import world
from tests.sync.tasks.sample_rows import ONE, ROW

pytestmark = [pytest.mark.slow("processes"), pytest.mark.usefixtures("forked_packer")]

CODE = OTHER_CODE.encode()


def test_edit_comes_back_after_the_notes_disk_is_lost(directory):
    notes = directory / "notes"
    with obedient_model() as model, group(directory, model.route) as mesh:
        server, laptop = mesh.server, mesh.laptop
        add_assistant(server, notes)
        (notes / "plan.md").write_text("morning")
        (notes / ".git").mkdir()
        assert "'.git'" in turn_on(server, mesh.stdin).err
        (notes / "plan.md").write_text("afternoon")
        server.must("backup", "--now")
        good = held(laptop)[0]["path"]
        (notes / "plan.md").unlink()
        incomplete = server.type("backup", "--now")
        assert (incomplete.code, f"{notes} is missing" in incomplete.err) == (5, True)
        assert [copy["is_incomplete"] for copy in held(laptop)[:2]] == [True, False]
        assert "--from server --files-to" in server.must("status").err

        restore = ("restore", "--from", "server")
        checked = laptop.type(*restore, "--check", stdin=mesh.stdin)
        assert checked.out.startswith("incomplete")
        assert f"{good} --files-to" in checked.err
        extract = (*restore, "--files-to", str(directory / "out"))
        assert laptop.type(*extract, stdin=mesh.stdin).code == 0
        assert (directory / "out/notes/plan.md").read_text() == "afternoon"
        assert "not empty" in laptop.type(*extract, stdin=mesh.stdin).err

        kill(server, laptop)
        shutil.rmtree(server.home)
        restored = world.typed(
            server.home,
            "restore",
            held(laptop)[0]["path"],
            "--keep-access",
            "--yes",
            stdin=mesh.stdin,
        )
        assert (restored.code, good in restored.err) == (0, True)
        server.start()
        server.must("trust", "add", laptop.did, "--address", laptop.address)
        server.wait_linked(laptop)
        assert f"{notes} is missing" in server.type("backup", "--now").err
        assert str(notes) in server.must("backup", "--accept-missing").out
        assert "complete" not in server.must("status").err
        assert laptop.type(*restore, "--check", stdin=mesh.stdin).out.startswith("ok")


def flip_bit(path, table):
    with closing(Database.read_only(str(path))) as database:
        page = database.value("SELECT rootpage FROM sqlite_schema WHERE name = ?", (table,))
        offset = page * database.value("PRAGMA page_size") - 100
    with path.open("r+b") as file:
        (byte,) = os.pread(file.fileno(), 1, offset)
        os.pwrite(file.fileno(), bytes([byte ^ 1]), offset)


@pytest.mark.parametrize("file", ["node.db", "security/trust.json"])
def test_damage_is_not_copied(directory, file):
    server = world.node(directory, "server", '[[journals]]\nname = "log"\n')
    with closing(Database.open(str(server.home / "node.db"), schemas=())) as database:
        database.execute("CREATE TABLE diary AS SELECT randomblob(300000)")
    with world.running(server):
        turn_on(server, b"", "--to", str(directory / "usb"))
        before = server.must("backup", "--list", "--json").objects
        server.must("journal", "append", "log", "a change")
        if file == "node.db":
            flip_bit(server.home / file, "diary")
        else:
            (server.home / file).touch(mode=0o600)
            (server.home / file).write_text("{")
        for _ in ("a difference", "a full part"):
            failed = server.type("backup", "--now")
            assert (failed.code, "is damaged" in failed.err) == (5, True), failed
        assert "is damaged" in server.must("status").err
        assert server.must("backup", "--list", "--json").objects == before


async def test_owner_is_notified_of_damage_at_once_and_only_once(tmp_path, monkeypatch):
    async with copying(tmp_path) as (node, _copies):
        announce = Mock()
        monkeypatch.setattr(node.notify, "announce_problem", announce)
        (node.home.security / "node_key.pem").write_bytes(plain_pem(bytes(32)))
        for _ in range(2):
            with pytest.raises(Damaged):
                await node.call(operations.copy)
        assert announce.call_count == 1


def stopped_node(directory, passphrase=None):
    """Return a home with an open task, and a function that copies it without any check."""
    home = Home(directory / "old")
    home.create()
    key = create_node_key(home.path, passphrase)
    recovery = recovery_key(OTHER_CODE)
    CopySettings(1, CopyPermit.sign(recovery, key.public_key, "server"), "").save(home)
    (home.path / "backup.json").write_text('{"home": "/gone", "made_ms": 1}')
    with closing(Database.open(str(home.database_path), schemas=SCHEMA)) as database:
        database.execute("CREATE TABLE diary AS SELECT 1")
        database.execute(ROW, (ONE,))

    def copy(day):
        names = ("security", "backup.json", "node.db")
        entries = (e for name in names for e in pieces.entries_of(home.path / name, name, print))
        content = [piece for entry in entries for piece in pieces.pieces_of(entry)]
        folder = directory / "usb" / f"2026010{day}T000000.000Z"
        make_part(folder / "full", content, key=key, recovery=recovery)
        return str(folder)

    return SimpleNamespace(home=home, copy=copy)


@pytest.mark.parametrize("table", ["diary", "tasks_running"])
def test_damaged_copy_is_unpacked_for_repair_and_names_a_good_one(directory, table):
    old = stopped_node(directory)
    good = old.copy(1)
    flip_bit(old.home.database_path, table)
    old.copy(2)
    damaged = old.copy(3)
    new = directory / "new"
    for mode in ("--check", "--yes"):
        done = world.typed(new, "restore", damaged, mode, stdin=CODE)
        assert (done.code, "database is damaged" in done.err) == (5, True), done
        assert f"restore {good}" in done.err
    assert world.typed(new, "fsck", "--repair").code == 0
    with closing(Database.read_only(str(new / "node.db"))) as database:
        assert database.check() == []
        assert database.value("SELECT held FROM tasks_running").startswith("the node was restored")


@pytest.mark.parametrize("passphrase", [None, "marzipan"])
def test_setup_check_and_restore_say_that_the_key_needs_its_passphrase(directory, passphrase):
    old = stopped_node(directory, passphrase)
    copy = old.copy(1)
    for home, *words in (
        (old.home.path, "backup", "--automatic", "--yes"),
        (directory / "new", "restore", copy, "--check"),
        (directory / "new", "restore", copy, "--yes"),
    ):
        done = world.typed(home, *words, stdin=CODE)
        assert (done.code, "a passphrase of its own" in done.err) == (0, bool(passphrase)), done


# Python 3.15 may handle a signal only after the next sleep has ended, so each sleep is short.
PAUSED_CHECK = """
import sys, time
from akshi_mesh.program.main import main
from sync.storage.database import Database
Database.check = lambda _: (print("unpacked", flush=True), [time.sleep(0.1) for _ in range(6_000)])
sys.exit(main(sys.argv[1:]))
"""


@pytest.mark.parametrize("number", [signal.SIGHUP, signal.SIGKILL])
def test_check_writes_no_key_and_leaves_nothing_after_a_signal(directory, number):
    copy = stopped_node(directory).copy(1)
    home = world.node(directory, "holder").home
    script = f"import signal; signal.signal(signal.SIGHUP, signal.SIG_DFL){PAUSED_CHECK}"
    argv = (sys.executable, "-c", script, "restore", copy, "--check", "--home", home)
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as check:
        check.stdin.write(CODE)
        check.stdin.close()
        check.stdout.readline()
        written = [path.name for path in home.glob("cache/backup-*/security/*")]
        check.send_signal(number)
    assert written == ["copies.cbor"]
    world.wait_until(lambda: not any(home.glob("cache/backup-*")), "the cleanup")
