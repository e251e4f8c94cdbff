"""A backup checks the agents' databases, and saves them however busy they are."""

import os
import shutil
import subprocess
import sys
from contextlib import closing

import apsw
import pytest

from akshi_mesh.features.backups import packing
from akshi_mesh.features.backups.inventory import Inventory
from akshi_mesh.features.backups.label import CopyLabel
from akshi_mesh.features.backups.live_databases import copy_database
from akshi_mesh.features.backups.pieces import BackupEntry
from akshi_mesh.presentation.pasted import find_recovery_code
from akshi_mesh.process.home import Home
from tests.akshi_mesh.features.backups.agent_files import fill
from tests.promises import world

pytestmark = pytest.mark.slow("processes")

WRITER = """
import itertools, os, sys
from sandbox.rules.sql import SqlLimits
from sandbox.worker.guest_sql import GuestSql

log = os.open(sys.argv[1] + "-wal", os.O_RDWR | os.O_CREAT)
sql = GuestSql(sys.argv[1], limits=SqlLimits(wipes=True), log=log)
for number in itertools.count():
    sql.begin()
    sql.commit(number.to_bytes(16), b"result")
    if not number:
        print(flush=True)
"""


def zero_two_pages(path):
    with path.open("r+b") as file:
        file.seek(20 * 4_096)
        file.write(bytes(2 * 4_096))


def test_backup_of_a_damaged_database_fails_but_keeps_what_is_readable(tmp_path, run, capsys):
    assert run("old", "init") == 0
    path = Home(tmp_path / "old").databases_path / "clerk.db"
    fill(path, 200)
    assert run("old", "backup", str(tmp_path / "good")) == 0
    assert run("old", "restore", str(tmp_path / "good"), "--check") == 0
    zero_two_pages(path)
    assert run("old", "backup", str(tmp_path / "bad")) == 5
    assert "clerk" in capsys.readouterr().err
    assert run("old", "backup", "--accept-missing") == 0
    assert run("old", "backup", str(tmp_path / "again")) == 5
    assert run("old", "restore", str(tmp_path / "bad"), "--check") == 5
    assert run("new", "restore", str(tmp_path / "bad")) == 5
    assert Inventory.of(Home(tmp_path / "new")).damaged == ("clerk",)
    assert (tmp_path / "new/agents/clerk.db").stat().st_size >= path.stat().st_size


def test_backup_of_a_database_that_lost_its_wal_fails(tmp_path, run):
    assert run("old", "init") == 0
    path = Home(tmp_path / "old").databases_path / "clerk.db"
    fill(path, 200)
    path.with_name("clerk.db-counter").write_text("1\n")
    assert run("old", "backup", str(tmp_path / "bad")) == 5
    assert run("new", "restore", str(tmp_path / "bad")) == 5


def test_restore_finds_damage_that_the_backup_did_not_look_for(tmp_path, run, monkeypatch, capsys):
    assert run("old", "init") == 0
    path = Home(tmp_path / "old").databases_path / "clerk.db"
    fill(path, 200)
    zero_two_pages(path)
    monkeypatch.setattr(packing, "damaged_databases", lambda *_: [])  # as in release 0.11
    assert run("old", "backup", str(tmp_path / "bad")) == 0
    assert run("new", "restore", str(tmp_path / "bad")) == 5
    assert "clerk" in capsys.readouterr().err


def test_restore_of_a_backup_without_an_agents_database_fails(tmp_path, run):
    assert run("old", "init") == 0
    home = Home(tmp_path / "old")
    home.config_path.write_text('[[agents]]\nname = "clerk"\nbuiltin = "python"\n')
    fill(home.databases_path / "clerk.db", 200)
    assert run("old", "backup", str(tmp_path / "good")) == 0
    for path in home.databases_path.glob("clerk.*"):
        path.unlink()
    assert run("old", "backup", str(tmp_path / "bad")) == 5
    assert run("first", "restore", str(tmp_path / "good")) == 0
    assert run("second", "restore", str(tmp_path / "bad")) == 5


def test_copy_of_a_damaged_database_is_incomplete_until_it_is_replaced(directory):
    def is_complete():
        done = node.type("backup", "--now")
        assert done.code in (0, 5), done.err
        labels = sorted((directory / "disk").rglob("label"), key=os.path.getmtime)
        assert CopyLabel.load(labels[-1].parent).is_complete == (done.code == 0)
        return done.code == 0

    node = world.node(directory, "ann")
    path = node.process.home.databases_path / "clerk.db"
    fill(path, 200)
    good = path.read_bytes()
    with world.running(node):
        done = node.must("backup", "--automatic", "--to", str(directory / "disk"), "--yes")
        code = find_recovery_code(done.out + done.err).encode()
        assert is_complete()
        zero_two_pages(path)
        assert not is_complete()
        assert not is_complete()
        advice = node.type("status").err
        assert "another home" in advice
        assert "--accept-missing" not in advice  # it does not apply to damage
        assert "--files-to" not in advice  # it takes no database
        damaged = shutil.copytree(directory / "disk", directory / "damaged")
        path.write_bytes(good)
        assert is_complete()
    done = world.typed(directory / "new", "restore", str(damaged), "--yes", stdin=code)
    assert (done.code, "the database of clerk" in done.err) == (5, True), done.err


def test_database_that_is_wiped_at_each_commit_is_copied_whole(tmp_path):
    path = tmp_path / "agents/clerk.db"
    fill(path, 30_000)
    database = BackupEntry("clerk.db", path)
    (tmp_path / "copy").mkdir()
    command = [sys.executable, "-c", WRITER, str(path)]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as writer:
        try:
            assert writer.stdout.readline()
            assert copy_database([database, database.sibling("-wal")], tmp_path / "copy")
        finally:
            writer.kill()
    with closing(apsw.Connection(str(tmp_path / "copy/clerk.db"))) as copy:
        assert copy.pragma("integrity_check") == "ok"
