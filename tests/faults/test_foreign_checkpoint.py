"""Ordinary SQLite copies a killed node's log into its databases, without checksums."""

import re
import shutil
import sqlite3
from contextlib import closing

import pytest

from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.schedule import operations as schedules
from tests.promises import world

pytestmark = pytest.mark.slow("extended")

COUNTER = """import akshi

def answer(task):
    akshi.database.execute("CREATE TABLE IF NOT EXISTS seen (text)")
    for entry in task.entries:
        akshi.database.execute("INSERT INTO seen VALUES (?)", entry.text)
    return " ".join(text for (text,) in akshi.database.query("SELECT * FROM seen").rows)
"""
TEXTS = [str(number) for number in range(602)]


def append(node, texts):
    node.process.client.call(journals.append_batch, "notes", texts)


def entries(node):
    page = node.process.client.call(journals.read, "notes", limit=1_000)
    return [entry["text"] for entry in page["entries"]]


def consumer(node):
    return node.process.client.call(schedules.list_, agent="counter")[0]


def handled(node):
    world.wait_until(lambda: consumer(node).backlog == 0, "an empty backlog")
    return node.ask("self/counter", "report")["text"].split()


def continue_consumer(node, report):
    assert consumer(node).backlog == 1
    assert "waits" in consumer(node).problem
    node.must(*re.search(r"schedule run \S+", report)[0].split())


def test_repair_and_recovery_keep_every_entry_and_a_consumers_progress():
    with world.directory() as directory, world.running(node := world.node(directory, "n")):
        source = directory / "counter" / "counter.py"
        source.parent.mkdir()
        source.write_text(COUNTER)
        node.must("agents", "add", str(source), "--cap=database", "--cap=journal:notes")
        node.must("schedule", "add", "counter", "--on-journal", "notes", "--entries")
        path = node.home / "node.db"
        # A reader keeps the node from emptying the log before it is killed.
        with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as reader:
            reader.executescript("BEGIN; SELECT * FROM consumers")
            for start in range(0, 600, 200):
                append(node, TEXTS[start : start + 200])
            assert handled(node) == TEXTS[:600]
            node.process.kill()
        for file in node.home.rglob("*.db"):
            with closing(sqlite3.connect(file, timeout=60)) as database:
                database.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
        assert node.type("fsck").code == 5

        report = node.must("fsck", "--repair").out
        assert "600 entries kept" in report
        assert re.search(r"^warn +table consumer_handled", report, re.MULTILINE)
        assert not re.search(r"^lost", report, re.MULTILINE)
        hint = re.search(r"fsck --recover \S+", node.must("fsck").err)
        assert " 0 entries added" in node.must(*hint[0].split()).out
        node.start()
        assert entries(node) == TEXTS[:600]
        append(node, TEXTS[600:601])
        continue_consumer(node, report)
        assert handled(node) == TEXTS[:601]
        node.wait_indexed("notes")

        assert "is running" in node.type("fsck", "--recover", str(path)).err
        with closing(sqlite3.connect(path)) as idle:
            idle.execute("SELECT * FROM consumers").fetchall()
            node.process.stop()
            assert (node.home / "node.db-wal").stat().st_size == 0
        node.must("fsck")

        # This time the repair loses everything, and the node is used before the recovery.
        aside = shutil.copy(path, node.home / "node.db.format-14")
        assert str(aside) in node.type("status").err
        path.write_bytes(b"not a database" * 1_000)
        assert node.must("fsck", "--repair").out.startswith("lost")
        node.must("agents", "reload", "counter", "--approve")
        node.start()
        assert str(aside) in node.must("status").err
        append(node, TEXTS[601:])
        node.process.stop()
        report = node.must("fsck", "--recover", str(aside)).out
        assert "600 entries added" in report
        node.start()
        assert entries(node) == TEXTS
        continue_consumer(node, report)
        assert handled(node) == TEXTS


def test_killed_node_starts_after_a_select_with_ordinary_sqlite():
    with world.directory() as directory, world.running(node := world.node(directory, "n")):
        append(node, TEXTS[:200])
        node.process.kill()
        with closing(sqlite3.connect(node.home / "node.db")) as database:
            database.execute("SELECT * FROM sqlite_master").fetchall()
        assert not (node.home / "node.db-wal").exists()
        node.start()
        assert entries(node) == TEXTS[:200]
        node.must("fsck")
