"""The audit log keeps what it was given, and notices every change of it."""

from dataclasses import replace

import pytest

from akshi_mesh.features.audit.reader import AuditFilter, AuditReader
from akshi_mesh.storage.audit_log import SALT_BYTES, SCHEMA, AuditLog
from sandbox.audit import AuditEvent, AuditRecord
from sandbox.errors import AuditUnavailable
from sync.errors import StoreFull
from sync.storage.database import Database


def record(number: int, agent: str = "echo", event: AuditEvent = AuditEvent.ALLOWED) -> AuditRecord:
    return AuditRecord(
        at_ms=1_000 + number,
        event=event,
        agent=agent,
        originator="did:key:z6Mk",
        task_id=bytes(32),
        number=number,
        function="task.now",
        code="",
        detail="",
        request_hash=bytes(32),
    )


@pytest.fixture
def database() -> Database:
    return Database.open(":memory:", schemas=SCHEMA)


@pytest.fixture
def audit(database: Database) -> AuditLog:
    return AuditLog(database, draw=lambda size: b"s" * size, wall_ms=lambda: 7_000)


def test_the_tail_is_the_newest_records_oldest_first(database: Database, audit: AuditLog) -> None:
    for number in range(5):
        audit.record(record(number))
    assert [(seq, kept.number) for seq, kept in AuditReader(database).tail(limit=2)] == [
        (4, 3),
        (5, 4),
    ]


def test_the_tail_of_one_agent_passes_over_the_others(database: Database, audit: AuditLog) -> None:
    for number in range(6):
        audit.record(record(number, agent="echo" if number % 2 else "scribe"))
    found = AuditReader(database).tail(limit=2, wanted=AuditFilter(agent="scribe"))
    assert [kept.number for _, kept in found] == [2, 4]


def test_records_of_tasks_are_found_in_a_span_of_time(database: Database, audit: AuditLog) -> None:
    ids = [bytes([number]) * 32 for number in (1, 2, 3)]
    for number in range(12):
        audit.record(replace(record(number), task_id=ids[number % 3]))

    def found(
        *wanted: bytes, since_ms: int = 0, until_ms: int = 9_000, limit: int = 9
    ) -> list[int]:
        about = AuditReader(database).about(
            wanted, since_ms=since_ms, until_ms=until_ms, limit=limit
        )
        return [kept.number for _, kept in about]

    assert found(ids[1]) == [1, 4, 7, 10]
    assert found(ids[0], ids[1], since_ms=1_003, until_ms=1_007) == [3, 4, 6, 7]
    assert found(ids[1], since_ms=1_002, limit=1) == [4]
    assert found() == found(b"z" * 32) == found(ids[1], since_ms=1_011) == []


def test_a_sound_log_has_nothing_to_report(database: Database, audit: AuditLog) -> None:
    audit.record(record(0))
    assert AuditReader(database).check() == []


@pytest.mark.parametrize("column", ["leaf", "salt", "record"])
def test_every_changed_column_is_noticed(database: Database, audit: AuditLog, column: str) -> None:
    """Promise 4: every consequential act leaves a record whose place and content can be checked."""
    audit.record(record(0))
    other = record(1).to_cbor() if column == "record" else b"x" * SALT_BYTES
    with database.transaction():
        database.execute(f"UPDATE audit SET {column} = ?", (other,))
    assert AuditReader(database).check() == ["audit record 1 was changed"]


@pytest.mark.parametrize("at_once", [7, 128, 300])
def test_records_that_are_written_together_give_the_same_tree(
    database: Database, audit: AuditLog, at_once: int
) -> None:
    records = [record(number) for number in range(600)]
    for start in range(0, len(records), at_once):
        audit.record(*records[start : start + at_once])
    other = replace(audit, database=Database.open(":memory:", schemas=SCHEMA))
    for one in records:
        other.record(one)
    for table in ("audit", "audit_tiles"):
        sql = f"SELECT * FROM {table}"
        assert database.rows(sql) == other.database.rows(sql) != []


def test_a_missing_record_is_noticed(database: Database, audit: AuditLog) -> None:
    for number in range(3):
        audit.record(record(number))
    with database.transaction():
        database.execute("DELETE FROM audit WHERE seq = 2")
    assert AuditReader(database).check() == ["audit records 2 to 2 are missing"]


def test_a_violation_is_on_the_disk_before_anything_follows(
    database: Database, audit: AuditLog
) -> None:
    before = database.syncs
    audit.record(record(0))
    assert database.syncs == before
    audit.record(record(1, event=AuditEvent.VIOLATION))
    assert database.syncs == before + 1


def test_an_act_of_high_risk_is_on_the_disk_before_it_happens(
    database: Database, audit: AuditLog
) -> None:
    before = database.syncs
    audit.record(replace(record(0), facts=(("tier", "medium"),)))
    assert database.syncs == before
    audit.record(replace(record(1), facts=(("tier", "high"),)))
    assert database.syncs == before + 1


def test_a_record_that_cannot_be_kept_says_so(
    database: Database, audit: AuditLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Promise 1: no record, no act."""

    def full(sql: str, params: object = ()) -> object:
        raise StoreFull("node.db", "disk full")

    monkeypatch.setattr(database, "execute", full)
    with pytest.raises(AuditUnavailable):
        audit.record(record(0))


def test_a_note_is_a_record_of_what_is_no_call(database: Database, audit: AuditLog) -> None:
    audit.note(
        AuditEvent.SECRET, subject="KEY", code="set", agent="echo", facts=[("host", "a.example")]
    )
    ((_, kept),) = AuditReader(database).tail(limit=1)
    assert (kept.at_ms, kept.event, kept.agent, kept.code) == (
        7_000,
        AuditEvent.SECRET,
        "echo",
        "set",
    )
    assert (kept.number, kept.task_id, kept.request_hash) == (-1, b"", b"")
    assert dict(kept.facts) == {"subject": "KEY", "host": "a.example"}


def test_a_change_that_fails_after_its_note_leaves_none(
    database: Database, audit: AuditLog
) -> None:
    def change() -> None:
        with database.transaction():
            audit.note(AuditEvent.TRUST, subject="did:key:z6Mk", code="added")
            raise KeyError

    with pytest.raises(KeyError):
        change()
    assert AuditReader(database).tail(limit=1) == []
