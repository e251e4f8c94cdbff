"""Migrate node.db from the formats of earlier releases.

`PRAGMA user_version` holds the format. Opening an older database first copies it to
`node.db.format-N`, then runs all steps in one transaction. Earlier copies are deleted, except
`protected_copy`. A newer database is rejected before anything is written.

To change a table, update its schema for new databases and append a step for existing ones. A step
must tolerate a missing table, because offline commands only create the tables that they need. A new
table also needs a new format, so that older releases reject the database instead of ignoring the
table. tests/releases/schema.py enforces this.
"""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

import apsw

from identity import cbor
from identity.errors import Malformed
from sync.erasure_tables import REPORTS_SCHEMA, RETIRED_SCHEMA
from sync.errors import DatabaseDamaged
from sync.record_tables import discard_index

if TYPE_CHECKING:
    from sync.storage.database import Database

PAGES_A_STEP: Final = 4_096  # pages copied per backup step

REGISTRY_TABLE: Final = "store_tables"
# Records the expected tables, to distinguish a lost table from one that was never created.
_TABLES: Final = """CREATE TABLE IF NOT EXISTS store_tables (
    name TEXT PRIMARY KEY, columns TEXT NOT NULL
) STRICT, WITHOUT ROWID"""
KEPT_DEFAULTS: Final = """CREATE TABLE IF NOT EXISTS kept_defaults (
    kind TEXT, name TEXT, PRIMARY KEY (kind, name)
) STRICT, WITHOUT ROWID"""
# Kinds of row in `kept_defaults` that name the agents which keep the old value of one setting.
SMALL_RESPONSES: Final = "small-responses"
DECODED_GZIP: Final = "decoded-gzip"
SEVEN_FIELDS: Final = "seven-fields"
# The kind of the row that marks a home of release 0.11 or older, until it has been upgraded.
OLD_HOME: Final = "before-0.12"
UNLABELED_HOME: Final = "before-0.13"  # the same for release 0.12 or older
_FOUND: Final = """
    SELECT t.name, group_concat(c.name, ' ') FROM sqlite_schema t, pragma_table_info(t.name) c
    WHERE t.type = 'table' AND t.name NOT LIKE 'sqlite~_%' ESCAPE '~' GROUP BY t.name"""

# Replaces each result of `recall` in a row of `tool_history`, if it has passages or facts.
_WITHOUT_RECALLED: Final = """
    UPDATE tool_history SET messages = (
        SELECT json_group_array(json(iif(
            value ->> 'role' = 'tool' AND (
                value ->> 'content' GLOB 'On *<outside * from=recall>*'
                OR value ->> 'content' GLOB '*Private facts, which may be unrelated:*'),
            json_set(value, '$.content', '(This result was not kept.)'),
            value)))
        FROM json_each(messages))
    WHERE number = ? AND iif(json_valid(messages), json_type(messages) = 'array', false)
    AND NOT EXISTS (SELECT 1 FROM json_each(messages) WHERE type != 'object')"""


def _search_apart(database: Database) -> None:
    """Format 1: add a format number, and move the search index to a separate file."""
    for table in ("text", "ids", "vectors", "models", "embedded"):
        database.execute(f"DROP TABLE IF EXISTS journal_{table}")
    database.execute("DROP INDEX IF EXISTS journal_logs_unindexed")
    if "indexed" in _columns(database, "journal_logs"):
        database.execute("ALTER TABLE journal_logs DROP COLUMN indexed")
    if _columns(database, "task_calls"):  # mark old-style request hashes; see sandbox/gate.py
        database.execute("UPDATE task_calls SET request_hash = unhex('31' || hex(request_hash))")


def _mutual_attestations(database: Database) -> None:
    """Format 2: record whether an agent countersigned its node's claim to run it."""
    columns = _columns(database, "journal_attestations")
    if columns and "mutual" not in columns:
        database.execute(
            "ALTER TABLE journal_attestations ADD COLUMN mutual INTEGER NOT NULL DEFAULT 0"
        )


def _kept_bytes(database: Database) -> None:
    """Format 3: track the total size of stored results per peer."""
    columns = _columns(database, "tasks_peers")
    if columns and "kept_bytes" not in columns:
        database.execute("ALTER TABLE tasks_peers ADD COLUMN kept_bytes INTEGER NOT NULL DEFAULT 0")
        database.execute(
            "UPDATE tasks_peers SET kept_bytes = (SELECT coalesce(sum(octet_length(result)), 0)"
            " FROM tasks_received r WHERE r.peer = tasks_peers.peer)"
        )


def _titles(database: Database) -> None:
    """Format 4: add task titles, and include finished tasks in the subtask index."""
    for table in ("tasks_sent", "tasks_received"):
        columns = _columns(database, table)
        if columns and "title" not in columns:
            database.execute(f"ALTER TABLE {table} ADD COLUMN title TEXT NOT NULL DEFAULT ''")
    database.execute("DROP INDEX IF EXISTS tasks_sent_made")  # the engine recreates it


def _clients(database: Database) -> None:
    """Format 5: record which API client submitted each sent task."""
    columns = _columns(database, "tasks_sent")
    if columns and "client" not in columns:
        database.execute("ALTER TABLE tasks_sent ADD COLUMN client TEXT")


def _progress_count(database: Database) -> None:
    """Format 6: count each sent task's progress updates, in order to number its events."""
    columns = _columns(database, "tasks_sent")
    if columns and "progress_count" not in columns:
        database.execute(
            "ALTER TABLE tasks_sent ADD COLUMN progress_count INTEGER NOT NULL DEFAULT 0"
        )


def _questions(database: Database) -> None:
    """Format 7: the outbox may hold questions and replies, which an older release cannot read.

    Only databases from release 0.1 run this migration, so it also records that they keep that
    release's default settings. See akshi_mesh/upgrade/marks.py.
    """
    database.execute(KEPT_DEFAULTS)
    database.execute("INSERT OR IGNORE INTO kept_defaults VALUES ('home 0.1', '')")
    if _columns(database, "agent_modules"):
        sql = "INSERT OR IGNORE INTO kept_defaults SELECT 'agent 0.1', agent FROM agent_modules"
        database.execute(sql)


def _journal_holes(database: Database) -> None:
    """Format 8: allow gaps in journal logs where old entries were removed."""
    columns = _columns(database, "journal_logs")
    for name in ("missing", "whole_from", "removed", "removed_bytes", "filled"):
        if columns and name not in columns:
            sql = f"ALTER TABLE journal_logs ADD COLUMN {name} INTEGER NOT NULL DEFAULT 0"
            database.execute(sql)
    if columns:  # read-only commands would not create the table themselves
        database.execute(
            "CREATE TABLE IF NOT EXISTS journal_holes (id INTEGER PRIMARY KEY,"
            " log INTEGER NOT NULL, start INTEGER NOT NULL, start_peaks BLOB NOT NULL,"
            " stop INTEGER NOT NULL, stop_peaks BLOB NOT NULL) STRICT"
        )


def _pools(database: Database) -> None:
    """Format 9: allow a sent task to be addressed to a pool (all nodes with a given tag)."""
    columns = _columns(database, "tasks_sent")
    if columns and "pool" not in columns:
        database.execute("ALTER TABLE tasks_sent ADD COLUMN pool BLOB")


def _labels(database: Database) -> None:
    """Migrate to format 10, which release 0.2 refuses to open.

    That release would ignore newer tables, such as those for data flow labels.

    An upgraded node keeps the default settings of its previous release, so this also records
    whether that was 0.2 or 0.3. Both wrote format 9, but only 0.3 created the `kept_defaults`
    table, so they must be told apart before startup creates that table. See
    akshi_mesh/upgrade/marks.py.
    """
    is_unstarted = not _columns(database, "peer_support")  # only offline commands have run
    has_records = is_unstarted and _columns(database, "agent_records")
    is_of_0_3 = has_records or _columns(database, "kept_defaults")
    database.execute(KEPT_DEFAULTS)
    if database.value("SELECT 1 FROM kept_defaults WHERE kind = 'home 0.1'"):
        return
    # Rows whose kind has no release number were written by 0.3, and refer to 0.1's defaults.
    home, *agents = (
        ("keys 0.3", "agent=0.1", "agent=0.2 0.3") if is_of_0_3 else ("home 0.2", "agent 0.2")
    )
    database.execute("INSERT INTO kept_defaults VALUES (?, '')", (home,))
    for kind in agents if _columns(database, "agent_modules") else ():
        database.execute("INSERT INTO kept_defaults SELECT ?, agent FROM agent_modules", (kind,))


def _task_steps(_: Database) -> None:
    """Format 11: the database may hold the recorded actions (steps) of coding agents.

    No data changes. The new format number locks out older releases, which would leave the steps
    behind when deleting a task.
    """


def _assistant_memory(database: Database) -> None:
    """Format 12: the database may hold assistant memory, named schedules and their notifications.

    The new format number locks out older releases, which would fail to erase an assistant's facts
    and tool history, lose the schedules and notifications, and replay a stored HTTP response as an
    empty one.

    This also marks the tasks that have already made host calls, so that they are replayed with the
    old upload size limit. See OLD_UPLOADS_MARK in sync/tasks/running.py. Likewise, it marks the
    home and its agents, which keep the old response size limit.
    """
    _mark_agents(database, SMALL_RESPONSES)
    if _columns(database, "task_calls"):
        database.execute(
            "INSERT OR IGNORE INTO task_calls SELECT DISTINCT task_id, -1, x'', x'' FROM task_calls"
        )


def _release_0_6(database: Database) -> None:
    """Format 13: conversations may have an assistant's notes, and rows for unfinished tasks.

    It may also hold posts, channels, and the schedules that are not in runtime.toml.

    The new format number locks out older releases, which would show those rows as messages, and
    could not replay the tagged prompts of native agents (sandbox/agents/prompt_records.py). They
    would also ignore the tables of delegated subtasks, and never post their results.

    Only homes of release 0.5 or earlier run this migration, so it also marks the home and its
    agents, which keep receiving gzip files decoded.
    """
    _mark_agents(database, DECODED_GZIP)


def _release_0_7(database: Database) -> None:
    """Format 14: the database may hold rows that release 0.6 would misread.

    - An event in `channel_inbox` may have more fields, such as `is_typed` and `references`.
    - A channel may be conversational, and a route in `channel_inbox` has more fields.
    - A channel records whether it has set a command menu.
    - A fact names the nodes that caused it.
    - A post may be silent.
    - `recall_purges` hides a purged agent's conversations from a new agent with its name.
    - A label may name the one note that was read, and `note_changes` quotes notes for undo.
    - A task may have confirmations, which release 0.6 would keep when it erases the task.
    - A schedule records when its due time was computed, and may be held for the owner.
    - A schedule may repeat from a start, and a watcher may have paused itself.
    - A schedule and its runs record the URLs that the owner typed.

    This also marks the reminders without a label as private, so that no notification quotes them.
    """
    _add_columns(database, "schedules", "original_ms INTEGER")
    _add_columns(
        database,
        "stored_schedules",
        "planned_ms INTEGER NOT NULL DEFAULT 0",
        "original_ms INTEGER",
        "is_delay INTEGER NOT NULL DEFAULT 0",
        "held TEXT NOT NULL DEFAULT ''",
        "typed_urls TEXT",
    )
    _add_columns(database, "schedule_runs", "typed_urls TEXT NOT NULL DEFAULT ''")
    _add_columns(database, "channels", "is_conversational INTEGER NOT NULL DEFAULT 0")
    _add_columns(database, "channels", "has_menu INTEGER NOT NULL DEFAULT 0")
    _add_columns(database, "posts", "is_silent INTEGER NOT NULL DEFAULT 0")
    _add_columns(database, "memory_facts", "causes TEXT NOT NULL DEFAULT '[]'")
    if _columns(database, "posts") and _columns(database, "task_labels"):
        database.execute(
            "UPDATE posts SET is_private = 1"
            " WHERE reason = 'reminder' AND id NOT IN (SELECT task_id FROM task_labels)"
        )


def _erasing(database: Database) -> None:
    """Format 15: `dropped_turns` lists tasks to erase, which release 0.7 would never do.

    This also deletes two kinds of copies that release 0.7 kept of text that the owner may have
    erased since: the recordings of deleted tasks, which no command can read, and the results of the
    assistant's `recall` tool. Release 0.8 also dropped `recall_purges` here; format 16 has it.
    `turn_changes` quotes notes and schedules, which release 0.7 would not erase.
    Watchers gain `has_baseline`, which stays NULL for those that exist.
    `unshown_confirmations` lists changes to post, which release 0.7 would never do either.
    Nor would it erase the recordings that the `…-erased` rows of `agent_records` name.
    """
    for table in ("stored_schedules", "delivered_reminders"):
        _add_columns(database, table, "has_baseline INTEGER")
    if _columns(database, "task_traces"):
        database.execute(
            "DELETE FROM task_traces WHERE task_id NOT IN"
            " (SELECT id FROM tasks_received UNION ALL SELECT id FROM tasks_sent)"
        )
    if _columns(database, "tool_history"):
        rows = database.execute("SELECT number FROM tool_history WHERE instr(messages, 'recall')")
        for (number,) in rows.fetchall():
            database.execute(_WITHOUT_RECALLED, (number,))


def _release_0_9(database: Database) -> None:
    """Format 16: the changes of release 0.9."""
    _charge_journal_logs(database)
    _unsynced_entries(database)


def _charge_journal_logs(database: Database) -> None:
    """Charge each stored log 1 KiB of its node's byte quota, which replaces the quota of logs."""
    if not _columns(database, "journal_sponsors"):
        return
    if _columns(database, "journal_received"):
        database.execute(
            "UPDATE journal_received SET bytes = bytes + 1024 * owned.logs FROM"
            " (SELECT coalesce(node, author) AS owner, count(*) AS logs FROM journal_logs"
            " LEFT JOIN journal_attestations USING (author) GROUP BY 1) owned WHERE sponsor = owner"
        )
        database.execute(
            "INSERT INTO journal_received SELECT sponsor, 1024 * logs FROM journal_sponsors"
            " WHERE true ON CONFLICT DO UPDATE SET bytes = bytes + excluded.bytes"
        )
    database.execute("DROP TABLE journal_sponsors")


def _unsynced_entries(database: Database) -> None:
    """Record that it is unknown which peers have the logs that this node wrote."""
    _add_columns(database, "journal_logs", "unsynced_from INTEGER")
    if _columns(database, "journal_logs"):
        sql = "UPDATE journal_logs SET unsynced_from = -1 WHERE run IS NOT NULL AND size > missing"
        database.execute(sql)


def _journal_applications(database: Database) -> None:
    """Add what applications need to build on a journal."""
    _journal_feed(database)
    _add_columns(database, "turn_changes", "other TEXT")  # so that an undo covers facts


def _journal_feed(database: Database) -> None:
    """Put the visible entries into their journals' feeds, one log after another."""
    if not _columns(database, "journal_logs") or _columns(database, "journal_arrivals"):
        return
    database.execute(
        "CREATE TABLE journal_arrivals (journal INTEGER NOT NULL, last INTEGER NOT NULL,"
        " log INTEGER NOT NULL, start INTEGER NOT NULL, stop INTEGER NOT NULL,"
        " PRIMARY KEY (journal, last)) STRICT, WITHOUT ROWID"
    )
    database.execute(
        "CREATE TABLE journal_feed_runs (journal INTEGER NOT NULL, last INTEGER NOT NULL,"
        " run BLOB NOT NULL, PRIMARY KEY (journal, last)) STRICT, WITHOUT ROWID"
    )
    database.execute(
        "CREATE TABLE journal_withdrawals (log INTEGER PRIMARY KEY, last INTEGER NOT NULL) STRICT"
    )
    database.execute(
        # A range begins with its log or after a hole, and ends at the next hole.
        "WITH starts (log, start) AS"
        " (SELECT id, 0 FROM journal_logs UNION SELECT log, stop FROM journal_holes),"
        " ranges AS (SELECT journal, last_time, log, start, min(visible, coalesce((SELECT"
        " min(h.start) FROM journal_holes h WHERE h.log = s.log AND h.start >= s.start), visible))"
        " AS stop FROM starts s JOIN journal_logs ON id = log)"
        " INSERT INTO journal_arrivals SELECT journal, sum(stop - start) OVER"
        " (PARTITION BY journal ORDER BY last_time, log, start), log, start, stop"
        " FROM ranges WHERE start < stop"
    )
    database.execute(
        "INSERT INTO journal_feed_runs SELECT journal, max(last), randomblob(8)"
        " FROM journal_arrivals GROUP BY journal"
    )


def _erasures_and_batches(database: Database) -> None:
    """Format 18: count tombstones. The schema creates the new tables."""
    for name in ("erased", "withheld"):
        _add_columns(database, "journal_logs", f"{name} INTEGER NOT NULL DEFAULT 0")


def _journal_peers(database: Database) -> None:
    """Format 19: the schema creates `journal_peers`.

    Only homes of release 0.9 or earlier run this migration, so it also marks their agents, whose
    journal entries had seven fields.
    """
    _mark_agents(database, SEVEN_FIELDS)


def _journal_marks(_database: Database) -> None:
    """Format 20: the schema creates `journal_marks`, `journal_late` and `journal_known_gaps`."""


def _task_proofs(_database: Database) -> None:
    """Format 21: the schema creates `tasks_unsent` and `task_calls_in_doubt`."""


def _consumer_failures(_database: Database) -> None:
    """Format 22: the schema creates four `consumer_` tables, and `halt` gets new values."""


def _moved_dates(_database: Database) -> None:
    """Format 23: the schema creates `moved_dates`."""


def _clock_setbacks(_database: Database) -> None:
    """Format 24: the schema creates `clock_setbacks`."""


def _lasting_calls(_database: Database) -> None:
    """Format 25: the schema creates `task_lasting_calls`, and `task_calls` gets reserved hashes."""


def _runner_codes(_database: Database) -> None:
    """Format 26: `agent_codes` and `task_codes` can name a version in the home's `kept-sources`."""


def _native_deployments(_database: Database) -> None:
    """Format 27: the records of the `deploy_` tables get fields for tier 2 and mounts."""


def _safe_writes(_database: Database) -> None:
    """Format 28: the schema creates `WRITES_SCHEMA`, and a token can have `journal-write`."""


def _record_erasures(database: Database) -> None:
    """Format 29: report past erasures, and index the record IDs that an older release ignored."""
    if not _columns(database, "erasures"):
        return
    _add_columns(database, "erasures", "record TEXT", "is_granted INTEGER")
    database.execute(RETIRED_SCHEMA)
    database.execute(REPORTS_SCHEMA)
    database.execute(
        "INSERT OR IGNORE INTO erasure_reports SELECT e.journal,"
        " row_number() OVER (PARTITION BY e.journal) - 1, lower(hex(randomblob(8))), log, seq"
        " FROM erasures e JOIN journal_logs l ON key = log JOIN journal_names n ON n.id = l.journal"
        " LEFT JOIN journal_attestations USING (author) WHERE unapplied IS NULL AND seq < size"
        " AND name = e.journal AND eraser IN (x'', coalesce(node, author)) GROUP BY log, seq"
    )
    for name, eraser, source, seq, data in database.execute(
        "SELECT name, author, key, seq, data FROM journal_names n CROSS JOIN journal_logs l"
        " ON l.journal = n.id CROSS JOIN journal_entries ON log = l.id WHERE name GLOB '*/erasures'"
    ):
        journal = name.partition("/")[0]
        with suppress(Malformed):  # `fsck` reports a corrupt entry
            match cbor.loads(data, size_max=len(data)):
                case {4: str(tag), 5: "*"} if tag:
                    sql = "INSERT OR IGNORE INTO retired_records VALUES (?, ?, ?, 0, false)"
                    database.execute(sql, (journal, tag, eraser))
                case {4: str(tag), 5: str(place)} if tag:
                    database.execute(
                        "UPDATE erasures SET record = ? WHERE"
                        " (log, seq, journal, source, source_seq) = (unhex(?), ?, ?, ?, ?)",
                        (tag, place[:32], place[33:], journal, source, seq),
                    )


def _entry_files(database: Database) -> None:
    """Format 30: the schema creates the tables of files, which stored entries may already have."""
    if _columns(database, "journal_entries"):
        database.execute(
            "CREATE TABLE IF NOT EXISTS journal_file_backlog"
            " (log BLOB, seq INTEGER, PRIMARY KEY (log, seq)) STRICT, WITHOUT ROWID"
        )
        database.execute(
            "INSERT OR IGNORE INTO journal_file_backlog SELECT key, seq FROM journal_entries"
            " CROSS JOIN journal_logs ON id = log WHERE instr(data, ?) OR instr(data, ?)",
            (b" +2\x04", b'{"file":true,'),
        )


def _agent_records(database: Database) -> None:
    """Format 31: a call can stage several entries. The schema creates `AGENT_RECORDS_SCHEMA`."""
    if (columns := _columns(database, "journal_staged")) and "part" not in columns:
        database.execute("CREATE TABLE staged_before AS SELECT * FROM journal_staged")
        database.execute("DROP TABLE journal_staged")
        database.execute(
            "CREATE TABLE journal_staged (task BLOB NOT NULL, number INTEGER NOT NULL,"
            " journal TEXT NOT NULL, author BLOB NOT NULL, nonce BLOB NOT NULL,"
            " originator TEXT NOT NULL, tag TEXT NOT NULL, text TEXT NOT NULL,"
            " part INTEGER NOT NULL DEFAULT 0, PRIMARY KEY (task, number, part))"
            " STRICT, WITHOUT ROWID"
        )
        database.execute("INSERT INTO journal_staged SELECT *, 0 FROM staged_before")
        database.execute("DROP TABLE staged_before")


def _records(_database: Database) -> None:
    """Format 32: the schema creates the record index, and `record_use`."""


def _release_0_11(_database: Database) -> None:
    """Format 33: the database may hold rows that release 0.10 would misread.

    - `kept_defaults` and `consumer_sizing` record what a home of 0.9 keeps.
    - `task_calls` may have withdrawn calls, which a replay must not return.
    - `journal_files` keeps the files of a set-aside entry that `keep` has removed.
    """


def _tallies(_database: Database) -> None:
    """Format 34: the schema creates the tables of permits, differences and peers' marks."""


def _record_queries(database: Database) -> None:
    """Format 35: the schema creates the indexes of queries, and all records are merged again.

    An earlier release has merged the operations of counters and sets as if they were plain values.
    """
    discard_index(database, keep_ranks=True)


def mark_old_home(database: Database) -> None:
    """Format 36: mark the home for `akshi_mesh/upgrade/`, and let all consumers size batches."""
    database.execute(KEPT_DEFAULTS)
    database.execute("INSERT OR IGNORE INTO kept_defaults VALUES (?, '')", (OLD_HOME,))
    discard_index(database, keep_ranks=True)  # counters have another state, and more conflicts
    _add_columns(database, "clients", "is_suspended INTEGER NOT NULL DEFAULT 0")
    _add_columns(database, "tasks_sent", "is_owners INTEGER NOT NULL DEFAULT 0")
    if _columns(database, "tasks_sent"):  # nothing marks an older batch, so it counts as well
        database.execute(
            "UPDATE tasks_sent SET is_owners = 1 WHERE origin_task IS NULL AND client IS NULL"
        )
    if "tried_ms" in _columns(database, "blob_fetches"):
        database.execute("ALTER TABLE blob_fetches RENAME COLUMN tried_ms TO age_ms")
        database.execute("UPDATE blob_fetches SET age_ms = 0")
    _add_columns(database, "approvals_seen", "is_decision INTEGER NOT NULL DEFAULT 0")
    _add_columns(database, "blob_fetches", "boot TEXT NOT NULL DEFAULT ''")
    _add_columns(database, "blob_fetches", "boot_ms INTEGER NOT NULL DEFAULT 0")
    _add_columns(database, "tasks_received", "boot TEXT NOT NULL DEFAULT ''")
    _add_columns(database, "tasks_received", "kept_until_ms INTEGER NOT NULL DEFAULT 0")
    if _columns(database, "consumer_sizing"):
        database.execute(
            "UPDATE consumer_sizing SET json = json_remove(json, '$.was_whole', '$.was_limited')"
            " WHERE json_valid(json)"
        )


def _stopped_agents(_database: Database) -> None:
    """Format 37: `agent_records` names the stopped agents, which an older node would start.

    The tables `former_peers` and `declined_offers` are new too.
    """


def _safe_defaults(database: Database) -> None:
    """Format 38: the marks that keep a restored task from repeating a call, and labels."""
    _add_columns(database, "approvals", "stamp TEXT NOT NULL DEFAULT ''")
    # Any message ID that an earlier release stored may be one that a caller chose.
    _add_columns(database, "tasks_sent", "has_auto_id INTEGER NOT NULL DEFAULT 0")
    _add_columns(database, "consumers", "restored_ms INTEGER NOT NULL DEFAULT 0")
    if _columns(database, "consumers"):  # any entry so far may be older than the restore
        sql = "UPDATE consumers SET restored_ms = 1000 * (unixepoch() + 1) WHERE is_restored"
        database.execute(sql)
    mark_unlabeled_home(database)


def _workflows(database: Database) -> None:
    """Format 39: what a task needs to outlast trouble."""
    for table in ("tasks_sent", "tasks_received"):
        _add_columns(database, table, "stage TEXT NOT NULL DEFAULT ''")
        _add_columns(database, table, "extends_to_ms INTEGER NOT NULL DEFAULT 0")
    _add_columns(database, "tasks_sent", "peers_hash BLOB")
    _add_columns(database, "tasks_received", "steps_note TEXT NOT NULL DEFAULT ''")
    if _columns(database, "task_calls"):  # a task that has begun keeps its numbering of calls
        database.execute(
            "CREATE TABLE IF NOT EXISTS task_pauses (task_id BLOB PRIMARY KEY,"
            " waited_ms INTEGER NOT NULL DEFAULT 0, waited_until_ms INTEGER NOT NULL DEFAULT 0,"
            " numbers_logs INTEGER NOT NULL DEFAULT 0, error TEXT NOT NULL DEFAULT '',"
            " code TEXT NOT NULL DEFAULT '', why TEXT NOT NULL DEFAULT '') STRICT"
        )
        database.execute(
            "INSERT OR IGNORE INTO task_pauses (task_id, numbers_logs) SELECT id, 1"
            " FROM tasks_received WHERE finished_ms IS NULL"
            " AND EXISTS (SELECT 1 FROM task_calls WHERE task_id = id)"
        )


def _tree_moves(database: Database) -> None:
    """Format 40: parse again the rulings that release 0.12 stored as malformed, such as moves."""
    if _columns(database, "tree_rulings"):
        malformed = "FROM tree_rulings WHERE kind = 'malformed'"
        database.execute(
            f"UPDATE tree_logs SET read = 0, is_due = true WHERE log IN (SELECT log {malformed})"  # noqa: S608
        )
        database.execute(f"DELETE {malformed}")


def mark_unlabeled_home(database: Database) -> None:
    """Mark the home for `akshi_mesh/upgrade/labels.py`."""
    database.execute(KEPT_DEFAULTS)
    database.execute("INSERT OR IGNORE INTO kept_defaults VALUES (?, '')", (UNLABELED_HOME,))


def _mark_agents(database: Database, kind: str) -> None:
    """Mark the agents that have run, and the home, whose first start marks its other agents."""
    database.execute(KEPT_DEFAULTS)
    database.execute("INSERT OR IGNORE INTO kept_defaults VALUES (?, '')", (kind,))
    if _columns(database, "agent_modules"):
        sql = "INSERT OR IGNORE INTO kept_defaults SELECT ?, agent FROM agent_modules"
        database.execute(sql, (kind,))


def _add_columns(database: Database, table: str, *definitions: str) -> None:
    """Add the columns that `table` lacks, if it exists."""
    for definition in definitions:
        if (columns := _columns(database, table)) and definition.split()[0] not in columns:
            database.execute(f"ALTER TABLE {table} ADD COLUMN {definition}")


def _columns(database: Database, table: str) -> set[str]:
    """Return the column names of `table`, or an empty set if it does not exist."""
    return {name for (name,) in database.rows("SELECT name FROM pragma_table_info(?)", (table,))}


STEPS: Final[tuple[Callable[[Database], None], ...]] = (
    _search_apart,
    _mutual_attestations,
    _kept_bytes,
    _titles,
    _clients,
    _progress_count,
    _questions,
    _journal_holes,
    _pools,
    _labels,
    _task_steps,
    _assistant_memory,
    _release_0_6,
    _release_0_7,
    _erasing,
    _release_0_9,
    _journal_applications,
    _erasures_and_batches,
    _journal_peers,
    _journal_marks,
    _task_proofs,
    _consumer_failures,
    _moved_dates,
    _clock_setbacks,
    _lasting_calls,
    _runner_codes,
    _native_deployments,
    _safe_writes,
    _record_erasures,
    _entry_files,
    _agent_records,
    _records,
    _release_0_11,
    _tallies,
    _record_queries,
    mark_old_home,
    _stopped_agents,
    _safe_defaults,
    _workflows,
    _tree_moves,
)
FORMAT: Final = len(STEPS)
OLD_HOME_FORMAT_MAX: Final = STEPS.index(mark_old_home)  # the format of release 0.11
UNLABELED_HOME_FORMAT_MAX: Final = STEPS.index(_safe_defaults)  # and of release 0.12
# Later steps only add tables, rows and columns that only a node needs, so readers open this format
# without migrating it. A node of the older release may still be running, and would reject a
# migrated database.
READABLE: Final = 9


def migrate(database: Database, found: int, back_up: Callable[[Path], None] | None) -> Path | None:
    """Migrate a database from format `found` to `FORMAT`, in the caller's transaction.

    Returns:
        The path of the backup; None without `back_up`, or if the database was new or up to date.
    """
    if found >= FORMAT:
        return None
    kept = None
    if database.value("SELECT 1 FROM sqlite_schema LIMIT 1") is not None:
        if back_up and not database.in_memory:
            kept = Path(f"{database.path}.format-{found}")
            if kept == protected_copy(Path(database.path)):
                kept = Path(f"{kept}.new")
            back_up(kept)
        for step in STEPS[found:]:
            step(database)
    database.execute(f"PRAGMA user_version = {FORMAT}")
    return kept


def is_old_home(database: Database) -> bool:
    """Return whether `akshi_mesh/upgrade/` has yet to upgrade the home of this database."""
    return has_mark(database, OLD_HOME) or has_mark(database, UNLABELED_HOME)


def has_mark(database: Database, kind: str) -> bool:
    sql = "SELECT 1 FROM kept_defaults WHERE kind = ?"
    return database.has_table("kept_defaults") and bool(database.value(sql, (kind,)))


def kept_defaults(database: Database) -> list[tuple[str, str]]:
    """Return the kind and name of each mark that says who keeps an old default."""
    return database.rows("SELECT kind, name FROM kept_defaults")


def clear_kept_defaults(database: Database) -> None:
    """Delete `OLD_HOME` and all marks of older releases."""
    database.execute("DELETE FROM kept_defaults WHERE kind != ?", (UNLABELED_HOME,))


def clear_unlabeled_home(database: Database) -> None:
    database.execute("DELETE FROM kept_defaults WHERE kind = ?", (UNLABELED_HOME,))


def never_had_table(database: Database, table: str) -> bool:
    """Return whether it is certain that `table` never existed, and so was not lost."""
    sql = "SELECT 1 FROM store_tables WHERE name = ?"
    return database.has_table(REGISTRY_TABLE) and not database.value(sql, (table,))


def copy_into(source: apsw.Connection, path: Path, target: apsw.Connection) -> None:
    """Copy all pages of `source` into the empty database `target`, which is the file at `path`."""
    with target.backup("main", source, "main") as copying:
        while not copying.done:
            copying.step(PAGES_A_STEP)
    assert path.stat().st_size, "a copy has pages"


def protected_copy(path: Path) -> Path | None:
    """Return the copy in format 14 of the database at `path`, if there is one.

    Release 0.8 deleted conversations when it migrated that format, so only the owner may delete it.
    """
    copy = Path(f"{path}.format-14")
    return copy if copy.exists() else None


def forget_older_copies(path: Path, kept: Path) -> None:
    """Delete the pre-migration backups of `path`, except `kept` and the protected one."""
    spared = (kept, protected_copy(path))
    stem = kept.name.rpartition("-")[0]
    for other in kept.parent.glob(f"{stem}-*"):
        if other not in spared and other.name.removeprefix(f"{stem}-").isdigit():
            other.unlink()


def remember_tables(database: Database) -> None:
    """Store the names of the current tables and columns. Call this in a transaction."""
    database.execute(_TABLES)
    rows = database.rows(_FOUND)
    if rows != database.rows("SELECT name, columns FROM store_tables ORDER BY name"):
        database.execute("DELETE FROM store_tables")
        for row in rows:
            database.execute("INSERT INTO store_tables VALUES (?, ?)", row)


def check_tables(database: Database) -> None:
    """Check that all tables and columns recorded by `remember_tables` still exist.

    Raises:
        DatabaseDamaged: A table or column is missing.
    """
    found: dict[str, str] = dict(database.rows(_FOUND))
    if "store_tables" not in found:
        return
    for name, columns in database.rows("SELECT name, columns FROM store_tables ORDER BY name"):
        if name not in found:
            raise DatabaseDamaged(database.path, f"table {name} is missing")
        lacking = set(columns.split()) - set(found[name].split())
        if lacking:
            raise DatabaseDamaged(database.path, f"table {name} has no column {min(lacking)}")
