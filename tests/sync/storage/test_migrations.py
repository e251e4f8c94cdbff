"""node.db formats: an older one is backed up and migrated, and a newer one is not touched."""

import json
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from akshi_mesh.tables import TABLES
from identity.errors import NewerFormat
from sync import errors
from sync.journal.store import JournalStore
from sync.journal.tables.schema import JOURNALS_SCHEMA
from sync.storage import migrations
from sync.storage.database import Database, _connect
from sync.tasks.schema import SCHEMA as TASKS_SCHEMA
from tests.sync.storage.old_formats import made, older


def change(path: Path, statement: str) -> None:
    database = Database.open(str(path), schemas=())
    with database.transaction():
        database.execute(statement)
    database.close()


def test_a_new_store_has_the_newest_format_and_no_copy(tmp_path: Path) -> None:
    database = made(tmp_path / "node.db")
    assert database.value("PRAGMA user_version") == migrations.FORMAT
    assert database.migrated is None
    database.close()


def test_an_older_store_is_migrated_once_and_its_copy_kept(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "node.db"
    older(path)
    (tmp_path / "node.db.format-17").touch()  # left by an earlier migration
    steps = (
        *migrations.STEPS,
        lambda database: database.execute("ALTER TABLE t ADD COLUMN c TEXT"),
        lambda database: database.execute("UPDATE t SET c = 'new'"),
    )
    monkeypatch.setattr(migrations, "STEPS", steps)
    monkeypatch.setattr(migrations, "FORMAT", len(steps))
    database = made(path)
    assert database.migrated == tmp_path / "node.db.format-0"
    assert database.rows("SELECT * FROM t") == [(1, "kept", "new")]
    database.close()
    assert sorted(file.name for file in tmp_path.iterdir()) == ["node.db", "node.db.format-0"]
    assert (tmp_path / "node.db.format-0").stat().st_mode & 0o777 == 0o600
    again = made(path)
    assert again.migrated is None
    again.close()


def test_a_migration_that_fails_changes_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "node.db"
    older(path)

    def fail(database: Database) -> None:
        database.execute("DELETE FROM t")
        raise errors.StoreFull(str(path), "no room")

    monkeypatch.setattr(migrations, "STEPS", (fail,))
    with pytest.raises(errors.StoreFull):
        made(path)
    monkeypatch.undo()
    database = made(path)
    assert database.rows("SELECT * FROM t") == [(1, "kept")]
    database.close()


def test_reading_an_older_store_migrates_it_first(tmp_path: Path) -> None:
    older(tmp_path / "node.db")
    reader = Database.read_only(str(tmp_path / "node.db"))
    assert reader.value("PRAGMA user_version") == migrations.FORMAT
    reader.close()


def of_format_9(path: Path, *statements: str) -> Path:
    made(path).close()
    for statement in (*statements, "PRAGMA user_version = 9"):
        change(path, statement)
    return path


def test_a_reader_leaves_the_store_of_a_running_older_node_as_it_is(tmp_path: Path) -> None:
    reader = Database.read_only(str(of_format_9(tmp_path / "node.db")))
    assert reader.value("PRAGMA user_version") == 9
    reader.close()


def test_a_derived_store_is_migrated_without_a_copy(tmp_path: Path) -> None:
    index = Database.open(str(of_format_9(tmp_path / "search.db")), schemas=(), is_derived=True)
    assert index.value("PRAGMA user_version") == migrations.FORMAT
    index.close()
    assert [file.name for file in tmp_path.iterdir()] == ["search.db"]


@pytest.mark.parametrize("left_open", [False, True])
def test_a_newer_store_is_refused_before_anything_is_written(
    tmp_path: Path, left_open: bool
) -> None:
    path = tmp_path / "node.db"
    made(path).close()
    newer = migrations.FORMAT + 1
    change(path, f"PRAGMA user_version = {newer}")
    holder = sqlite3.connect(path) if left_open else None  # which keeps a WAL next to it
    before = {
        file.name: file.read_bytes() for file in tmp_path.iterdir() if "-shm" not in file.name
    }
    for opened in (lambda: made(path), lambda: Database.read_only(str(path))):
        with pytest.raises(NewerFormat) as refused:
            opened()
        assert str(refused.value) == (
            f"{path} was written by a later release of akshi-node"
            f" (format {newer}, this one reads up to {migrations.FORMAT})"
        )
    assert all((tmp_path / name).read_bytes() == data for name, data in before.items())
    if holder is not None:
        holder.close()


@pytest.mark.parametrize(
    ("damage", "told"),
    [
        ("ALTER TABLE t DROP COLUMN b", "table t has no column b"),
        ("DROP TABLE t", "table t is missing"),
    ],
)
def test_missing_table_or_column_is_reported_as_corruption(
    tmp_path: Path, damage: str, told: str
) -> None:
    path = tmp_path / "node.db"
    made(path).close()
    change(path, damage)
    for opened in (lambda: made(path), lambda: Database.read_only(str(path))):
        with pytest.raises(errors.DatabaseDamaged, match=told) as found:
            opened()
        assert found.value.hint == "akshi-node fsck"


def test_a_store_from_before_formats_keeps_its_journals(tmp_path: Path) -> None:
    """Its search index and its one-sided attestations were in node.db."""
    path = tmp_path / "node.db"
    Database.open(str(path), schemas=JOURNALS_SCHEMA).close()
    for statement in (
        "DROP TABLE store_tables",
        "DROP TABLE journal_attestations",
        "CREATE TABLE journal_attestations (author BLOB PRIMARY KEY, node BLOB NOT NULL,"
        " data BLOB NOT NULL) STRICT, WITHOUT ROWID",
        "INSERT INTO journal_attestations VALUES (x'01', x'02', x'03')",
        "ALTER TABLE journal_logs ADD COLUMN indexed INTEGER NOT NULL DEFAULT 0",
        "CREATE INDEX journal_logs_unindexed ON journal_logs (id) WHERE indexed < size",
        "CREATE VIRTUAL TABLE journal_text USING fts5(tag, text, content='', contentless_delete=1)",
        "CREATE TABLE journal_ids (nonce BLOB PRIMARY KEY)",
        "PRAGMA user_version = 0",
    ):
        raw = Database(_connect(str(path), writes=True), str(path), "normal")
        raw.execute(statement)
        raw.close()
    database = Database.open(str(path), schemas=JOURNALS_SCHEMA)
    store = JournalStore(database, network="test")
    assert store.authors.vouched_by(b"\x01") == b"\x02"
    assert not store.authors.is_mutual(b"\x01")
    assert database.rows("SELECT * FROM journal_logs") == []
    names = {name for (name,) in database.rows("SELECT name FROM sqlite_schema")}
    assert not {"journal_text", "journal_ids", "journal_logs_unindexed"} & names
    database.close()


def test_migration_adds_task_title_columns_and_rebuilds_origin_index(
    tmp_path: Path,
) -> None:
    path = tmp_path / "node.db"
    Database.open(str(path), schemas=TASKS_SCHEMA).close()
    for statement in (
        "DROP TABLE store_tables",
        "ALTER TABLE tasks_sent DROP COLUMN title",
        "ALTER TABLE tasks_sent DROP COLUMN progress_count",
        "ALTER TABLE tasks_received DROP COLUMN title",
        "DROP INDEX tasks_sent_made",
        "CREATE INDEX tasks_sent_made ON tasks_sent (origin_task)"
        " WHERE ended_ms IS NULL AND origin_task IS NOT NULL",
        "PRAGMA user_version = 3",
    ):
        raw = Database(_connect(str(path), writes=True), str(path), "normal")
        raw.execute(statement)
        raw.close()
    database = Database.open(str(path), schemas=TASKS_SCHEMA)
    assert (
        database.rows("SELECT title FROM tasks_sent UNION SELECT title FROM tasks_received") == []
    )
    index = database.value("SELECT sql FROM sqlite_schema WHERE name = 'tasks_sent_made'")
    assert "ended_ms" not in index
    assert database.rows("SELECT progress_count FROM tasks_sent") == []
    database.close()


def test_format_15_deletes_only_the_copies_of_text_that_may_have_been_erased(tmp_path):
    path = str(tmp_path / "node.db")
    calls = [
        {"role": "assistant", "content": "", "tool_calls": [{"id": "0", "name": "recall"}]},
        {"role": "tool", "content": "On Monday:\n<outside 1f from=recall>\nuser: 4471"},
        {"role": "tool", "content": "No match.\nPrivate facts, which may be unrelated:\n- 4471"},
        {"role": "tool", "content": "A page on product recalls: Grüße"},
    ]
    foreign = ["recall", '["recall", 1]', '{"recall": []}']  # other agents choose their own format
    with closing(Database.open(path, schemas=TABLES)) as old, old.transaction():
        old.execute("INSERT INTO recall_purges VALUES ('a', 5)")
        for key, account, at_ms in (
            (b"purged", "from 1", 5),
            (b"new", "from 1", 6),
            (b"own", "by ", 5),
        ):
            sql = "INSERT INTO conversations VALUES (?, ?, x'', 'a', '', '', ?, 0, 0)"
            old.execute(sql, (key, account, at_ms))
            old.execute(
                "INSERT INTO conversation_messages VALUES (NULL, ?, x'', '', 0, '')", (key,)
            )
        for messages in (json.dumps(calls), *foreign):
            sql = "INSERT INTO tool_history VALUES (NULL, randomblob(32), x'', 'a', ?)"
            old.execute(sql, (messages,))
        old.execute("INSERT INTO task_traces VALUES (NULL, x'01', x'02')")
        old.execute("PRAGMA user_version = 14")
    with closing(Database.open(path, schemas=TABLES)) as new:
        first, *others = (text for (text,) in new.rows("SELECT messages FROM tool_history"))
        removed = {"role": "tool", "content": "(This result was not kept.)"}
        assert json.loads(first) == [calls[0], removed, removed, calls[3]]
        assert others == foreign
        for table in ("conversations", "conversation_messages"):
            assert new.value(f"SELECT count(*) FROM {table}") == 3
        assert new.rows("SELECT * FROM recall_purges") == [("a", 5)]
        assert new.rows("SELECT * FROM task_traces") == []


@pytest.mark.parametrize("found", [14, 15])
def test_migration_keeps_the_copy_that_release_0_8_made(tmp_path: Path, found: int) -> None:
    made(tmp_path / "node.db").close()
    change(tmp_path / "node.db", f"PRAGMA user_version = {found}")
    copy = tmp_path / "node.db.format-14"
    copy.write_bytes(b"conversations")
    database = made(tmp_path / "node.db")
    database.close()
    assert copy.read_bytes() == b"conversations"
    assert database.migrated.read_bytes().startswith(b"SQLite")
