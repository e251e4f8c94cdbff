"""Stored labels only grow. Labels of external files are synced before the files' data."""

from types import SimpleNamespace

import pytest

from akshi_mesh.features.agents.labels.store import LabelStore, copy_store_labels
from akshi_mesh.tables import TABLES
from sandbox.capabilities.labels import DATABASE, JOURNAL, LabelStep, TaskLabel
from sandbox.rules.labels import CLEAN
from sync.storage.database import MEMORY, Database
from tests.akshi_mesh.features.agents.labels.entries import NOTES, WEB, say, write_entry

STEPS = (LabelStep("read", ("a",), ("b",), "c"),)


@pytest.fixture
def opened():
    """Return a function that opens a database with these tables."""
    databases = []
    yield lambda *tables: databases.append(Database.open(MEMORY, schemas=tables)) or databases[-1]
    for database in databases:
        database.close()


async def test_task_label_accumulates_and_keeps_steps_until_erased(opened):
    store = LabelStore(opened())
    store.keep(b"task", TaskLabel(NOTES, STEPS))
    store.keep(b"task", TaskLabel(WEB))
    assert store.of_task(b"task") == TaskLabel(NOTES | WEB, STEPS)
    await store.erase(b"peer", b"task")
    assert store.of_task(b"task") is None


def test_store_flushes_only_when_label_of_external_file_changes(opened):
    store, syncs = LabelStore(database := opened()), []
    database.flush = lambda: syncs.append(store.of_stores("a"))
    for name, label in ((JOURNAL, WEB), (DATABASE, CLEAN), (DATABASE, NOTES), (DATABASE, CLEAN)):
        store.mark("a", name, label)
    store.forget({"a"})
    assert syncs == [{JOURNAL: WEB, DATABASE: NOTES}, {}]


def test_clear_resets_mcp_labels_but_forget_keeps_them(opened):
    store = LabelStore(opened())
    for agent in "abc":
        store.mark(agent, "mcp:mail", NOTES)
        store.mark(agent, JOURNAL, NOTES)
    store.clear("a")
    store.forget({"b"})
    store.purge("c")
    assert [store.of_stores(agent) for agent in "abc"] == [
        dict.fromkeys((JOURNAL, DATABASE, "mcp:mail"), CLEAN),
        {"mcp:mail": NOTES},
        {},
    ]


def test_has_data_detects_journal_entries_and_database_file(opened, tmp_path):
    def with_data(database):
        home, names = SimpleNamespace(databases_path=tmp_path), (JOURNAL, DATABASE, "mcp:mail")
        return [name for name in names if LabelStore(database).has_data("a", name, home)]

    database = opened(*TABLES)
    assert with_data(opened()) == with_data(database) == []
    write_entry(database, "a", b"key")
    (tmp_path / "a.db").touch()
    assert with_data(database) == [JOURNAL, DATABASE]


def test_copy_store_labels_merges_into_existing_labels(opened):
    database, copy = opened(), opened()
    copy_store_labels(database, copy)  # written by a release without labels
    LabelStore(copy).mark("a", JOURNAL, WEB)
    LabelStore(database).mark("a", JOURNAL, NOTES)
    copy_store_labels(database, copy)
    assert LabelStore(copy).of_stores("a") == {JOURNAL: NOTES | WEB}


def test_conversation_label_is_union_of_its_task_labels(opened):
    store = LabelStore(database := opened(*TABLES))
    store.keep(b"task", TaskLabel(NOTES), conversation=b"talk")
    for task_id, label in ((b"task", NOTES), (b"older", NOTES | WEB)):
        say(database, b"talk", task_id)
        assert store.of_conversation(b"talk", otherwise=WEB) == label
