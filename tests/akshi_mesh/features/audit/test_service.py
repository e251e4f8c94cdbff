"""The audit service: queries, checkpoints, retention and maintenance."""

from pathlib import Path

import pytest
import trio

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.api.operation import OWNER
from akshi_mesh.errors import CommandFailed
from akshi_mesh.features.audit import operations, service
from akshi_mesh.features.audit.reader import AuditCheckpoint, AuditReader, LogChanged
from akshi_mesh.features.audit.service import (
    SIGN_PAUSE_S,
    TICK_S,
    AuditMaintenance,
)
from akshi_mesh.process.disk_reserve import DiskReserve
from akshi_mesh.storage.audit_log import SALT_BYTES
from identity.keys import SigningKey
from sandbox.audit import AuditEvent, AuditRecord
from sandbox.errors import AuditUnavailable
from sync.clock import DAY_MS, EARLIEST_MS
from sync.errors import StoreFull
from sync.journal.messages import ForkFound
from tests.akshi_mesh.features.audit.history import service_with_history
from tests.akshi_mesh.features.audit.logs import KEY, SmallLog, record
from tests.raising import raises_exactly

pytestmark = pytest.mark.slow("long")


async def test_tail_refuses_an_unknown_agent() -> None:
    service = service_with_history()
    (line,) = await operations.tail.run(service, OWNER, {"limit": 9, "agent": "reader"})
    assert (line["seq"], line["count"]) == (1, 2)
    with pytest.raises(NotFound, match="agent 'raeder' not found"):
        await service.tail(limit=9, agent="raeder")


async def test_tail_refuses_an_unknown_event() -> None:
    service = service_with_history()
    with pytest.raises(BadRequest, match="expected some of allowed, done"):
        await operations.tail.run(service, OWNER, {"limit": 9, "events": ["refuse"]})
    assert await service.tail(limit=9, agent="raeder", events=["refused"]) == []


async def test_tail_is_cached_until_log_grows_and_supports_paging(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    service, log = service_with_history(), SmallLog()
    service.database = log.database
    log.add(2)
    first = await service.tail(limit=9)
    with monkeypatch.context() as patch:
        patch.setattr(AuditReader, "tail", None)
        assert await service.tail(limit=9) == first
    log.add(1)
    assert [line["seq"] for line in await service.tail(limit=9)] == [1, 2, 3]
    assert [line["seq"] for line in await service.tail(limit=9, before=2)] == [1]
    assert [line["seq"] for line in await service.tail(limit=9, depth=2)] == [2, 3]
    assert [line["seq"] for line in await service.tail(limit=9, before=3, depth=1)] == [2]
    assert service.extent() == {"first": 1, "last": 3}


async def test_last_check_returns_latest_verification_result() -> None:
    service, log = service_with_history(), SmallLog()
    service.database, service.signer = log.database, log.checkpoint_signer
    assert await operations.last_check.run(service, OWNER, {}) is None
    log.add(3)
    log.checkpoint_signer.checkpoint()
    sound = await operations.verify.run(service, OWNER, {})
    assert (sound["records"], sound["checkpoints"], sound["problems"]) == (3, 1, [])
    with log.database.transaction():
        log.database.execute("DELETE FROM audit WHERE seq = 3")
    await operations.verify.run(service, OWNER, {})
    changed = await operations.last_check.run(service, OWNER, {})
    assert changed["problems"] == ["a checkpoint of 3 records was signed, but the log has 2"]


async def test_reconcile_refuses_the_node_itself() -> None:
    with pytest.raises(BadRequest, match="cannot reconcile the node with itself"):
        await service_with_history().reconcile("self")


def test_checkpoint_is_synced_before_release_and_signed_once() -> None:
    log = SmallLog()
    log.add(3)
    before = log.database.syncs
    note = log.checkpoint_signer.checkpoint()
    assert log.database.syncs == before + 1
    assert AuditCheckpoint.open(note, KEY.public_key).size == 3
    assert log.checkpoint_signer.checkpoint() == note
    assert log.book.checkpoints() == [(3, note)]


def test_tree_spans_tile_levels_and_survives_rollback() -> None:
    """Promise 4: every record has a fixed position. 66,000 records fill a level 1 tile."""
    log = SmallLog()
    for _ in range(66):
        log.add(1_000)

    def undone() -> None:
        with log.database.transaction():
            for number in range(200):
                log.log.record(record(number))
            raise KeyError

    with pytest.raises(KeyError):
        undone()
    assert log.book.size == 66_000
    assert log.database.value("SELECT count(*) FROM audit_tiles") == 257 + 1
    log.checkpoint_signer.checkpoint()
    assert log.book.check(KEY.public_key) == []


@pytest.mark.parametrize(
    ("sql", "why"),
    [
        ("DELETE FROM audit WHERE seq = 300", "300 records were signed, 299 are left"),
        ("DELETE FROM audit_tiles", "hash 0 of level 1"),
        ("UPDATE audit_tiles SET hash = zeroblob(32)", "hash 0 of level 1"),
        ("UPDATE audit SET leaf = zeroblob(32) WHERE seq = 290", "record 290 was changed"),
        ("UPDATE audit_checkpoints SET note = 'x'", "not a checkpoint"),
        ("UPDATE audit SET salt = x'', record = x'' WHERE seq = 9", "record 9 was changed"),
    ],
)
def test_modified_log_is_reported_and_not_signed_again(sql: str, why: str) -> None:
    log = SmallLog()
    log.add(300)
    log.checkpoint_signer.checkpoint()
    with log.database.transaction():
        log.database.execute(sql.replace("'x'", "x'78'"))
    wrong = log.book.check(KEY.public_key)
    assert any(why.split(",", maxsplit=1)[0] in line for line in wrong) or "signed" in wrong[-1]
    if "audit_tiles" not in sql and "x''" not in sql:
        with raises_exactly(CommandFailed if why == "not a checkpoint" else LogChanged):
            log.checkpoint_signer.checkpoint()


def test_truncated_log_is_not_signed_again() -> None:
    log = SmallLog()
    log.add(3)
    log.checkpoint_signer.checkpoint()
    with log.database.transaction():
        log.database.execute("DELETE FROM audit WHERE seq = 3")
    with pytest.raises(LogChanged, match="3 records were signed, 2 are left"):
        log.checkpoint_signer.checkpoint()
    assert log.book.check(KEY.public_key) == [
        "a checkpoint of 3 records was signed, but the log has 2"
    ]


def test_unrecorded_pruning_is_reported() -> None:
    log = SmallLog(days=1)
    log.note(5)
    log.now_ms += 3 * DAY_MS
    log.note(5)
    assert not log.retention.turn()
    assert log.book.check(KEY.public_key) == []
    with log.database.transaction():
        log.database.execute("UPDATE audit SET salt = x'', record = x'' WHERE seq = 6")
        log.database.execute("UPDATE audit_pruned SET through = 6")
    assert log.book.check(KEY.public_key) == [
        "records up to 6 were erased, but the log has no record of pruning them"
    ]


def test_retention_deletes_contents_and_keeps_hashes() -> None:
    log = SmallLog(days=30)
    log.note(4)
    log.now_ms += 31 * DAY_MS
    log.note(2)
    root = log.book.root(4)
    assert not log.retention.turn()
    assert log.book.pruned_through == 4
    assert (
        log.database.value("SELECT sum(length(salt) + length(record)) FROM audit WHERE seq < 5")
        == 0
    )
    assert [(seq, kept.event.value) for seq, kept in log.book.tail(limit=9)] == [
        (5, "agent"),
        (6, "agent"),
        (7, "pruned"),
    ]
    assert log.book.tail(limit=1)[0][1].fact("subject") == "1-4"
    assert log.book.root(4) == root
    assert not log.retention.turn()
    assert log.book.size == 7


def test_pruned_record_takes_about_50_bytes() -> None:
    log = SmallLog(days=1)
    log.add(6_000)
    while log.retention.turn():
        pass
    assert log.book.pruned_through == 6_000
    used = log.database.value("SELECT sum(pgsize) FROM dbstat WHERE name = 'audit'")
    assert used / 6_000 < 55


def test_retention_prunes_in_batches() -> None:
    log = SmallLog(days=1)
    log.note(2_500)
    log.now_ms += 2 * DAY_MS
    assert log.retention.turn()
    assert log.book.pruned_through == 2_000
    assert not log.retention.turn()
    assert log.book.pruned_through == 2_500
    log.checkpoint_signer.checkpoint()
    assert log.book.check(KEY.public_key) == []


def test_future_dated_records_are_pruned_with_next_expired_record() -> None:
    log = SmallLog(days=1)
    log.now_ms = EARLIEST_MS + 1_000 * DAY_MS
    log.note(2_500)
    log.now_ms = EARLIEST_MS
    log.note(1)
    for days, pruned in ((0, 0), (2, 2_501)):
        log.now_ms = EARLIEST_MS + days * DAY_MS
        while log.retention.turn():
            pass
        assert log.book.pruned_through == pruned


@pytest.mark.parametrize("jumps_days", [[100], [900, -900], [-50, 150]])
def test_records_and_receipts_keep_their_age_when_the_clock_jumps(jumps_days: list[int]) -> None:
    log = SmallLog(days=10)
    written_ms = log.now_ms
    log.note(3)
    for days in jumps_days:
        log.jump(days * DAY_MS)
        log.ages.watch()
    for days, is_pruned in ((9, False), (2, True)):
        log.now_ms += days * DAY_MS
        log.retention.turn()
        assert log.book.pruned_through == (3 if is_pruned else 0)
        assert (written_ms < log.ages.surely_before_ms(log.retention.before_ms)) == is_pruned


@pytest.mark.parametrize(
    "boots",
    [["first", "first"], ["second", "second"], ["second", "third"], ["2", "3", "4"]],
    ids=str,
)
def test_records_keep_their_age_if_the_clock_is_corrected_while_stopped(boots: list[str]) -> None:
    log = SmallLog(days=10)
    log.note(2)
    log.now_ms += 8 * DAY_MS
    log.jump(-100 * DAY_MS)
    written_ms = log.now_ms
    for boot in boots[:-1]:
        log.start(boot)
        log.note(1)
    log.jump(100 * DAY_MS)
    log.start(boots[-1])
    for days, pruned in ((9, 2), (2, 1 + len(boots))):
        log.now_ms += days * DAY_MS
        log.retention.turn()
        assert log.book.pruned_through == pruned
        assert (written_ms < log.ages.surely_before_ms(log.retention.before_ms)) == (pruned > 2)


def test_records_age_while_the_machine_is_off() -> None:
    log = SmallLog(days=10)
    log.note(2)
    log.jump(11 * DAY_MS)
    log.start("second")
    log.retention.turn()
    assert log.book.pruned_through == 2


def test_retention_prunes_nothing_if_it_cannot_be_recorded(monkeypatch: pytest.MonkeyPatch) -> None:
    log = SmallLog(days=1)
    log.note(3)
    log.now_ms += 2 * DAY_MS

    def full(row: object, *, fsync: bool) -> None:
        raise StoreFull("node.db", "full")

    monkeypatch.setattr(log.log, "_append", full)
    with pytest.raises(AuditUnavailable):
        log.retention.turn()
    assert log.book.pruned_through == 0
    assert all(kept.record is not None for kept in log.book.kept(1, 3))


def test_pruned_record_leaves_no_trace_in_database_file(tmp_path: Path) -> None:
    path = tmp_path / "node.db"
    log = SmallLog(str(path), days=1)
    log.note(50)
    log.database.checkpoint()
    assert b"agent-17" in path.read_bytes()
    log.now_ms += 2 * DAY_MS
    log.retention.turn()
    log.database.checkpoint()
    log.database.close()
    assert b"agent-17" not in path.read_bytes()
    assert SALT_BYTES == 16


SMALL = 1 << 16


@pytest.fixture
def log() -> SmallLog:
    return SmallLog(days=1)


@pytest.fixture
def reserve(tmp_path: Path) -> DiskReserve:
    return DiskReserve(tmp_path / "reserve", size=SMALL)


@pytest.fixture
def maintenance(log: SmallLog, reserve: DiskReserve) -> AuditMaintenance:
    return AuditMaintenance(
        log.log,
        log.checkpoint_signer,
        log.retention,
        reserve,
        log.receipts,
        did=str(KEY.did),
    )


async def run(maintenance: AuditMaintenance, seconds: float) -> None:
    async with trio.open_nursery() as nursery:
        await nursery.start(maintenance.run)
        await trio.sleep(seconds)
        nursery.cancel_scope.cancel()


def events(log: SmallLog) -> list[tuple[str, str]]:
    return [(kept.event.value, kept.code) for _, kept in log.book.tail(limit=9)]


async def test_start_and_stop_are_recorded_and_signed(
    log: SmallLog,
    maintenance: AuditMaintenance,
    reserve: DiskReserve,
    autojump_clock: trio.testing.MockClock,
) -> None:
    await run(maintenance, 10 * TICK_S)
    assert events(log) == [("node", "started"), ("node", "stopped")]
    assert [size for size, _ in log.book.checkpoints()] == [1, 2]
    assert reserve.held_bytes == SMALL


async def test_records_are_signed_and_pruned_periodically(
    log: SmallLog,
    maintenance: AuditMaintenance,
    monkeypatch: pytest.MonkeyPatch,
    autojump_clock: trio.testing.MockClock,
) -> None:
    prune_pause_s = 3 * SIGN_PAUSE_S  # a day has 172,800 ticks
    monkeypatch.setattr(service, "PRUNE_PAUSE_S", prune_pause_s)
    async with trio.open_nursery() as nursery:
        await nursery.start(maintenance.run)
        await trio.sleep(2 * TICK_S)
        log.note(2)
        await trio.sleep(2 * TICK_S)
        assert [size for size, _ in log.book.checkpoints()] == [1]
        log.now_ms -= 2 * DAY_MS  # setting the wall clock does not delay signing
        await trio.sleep(SIGN_PAUSE_S)
        assert [size for size, _ in log.book.checkpoints()] == [1, 3]
        log.now_ms += 4 * DAY_MS
        await trio.sleep(prune_pause_s)
        assert log.book.pruned_through == 3
        nursery.cancel_scope.cancel()


async def test_maintenance_stops_cleanly_without_signing_modified_log(
    log: SmallLog, maintenance: AuditMaintenance, autojump_clock: trio.testing.MockClock
) -> None:
    log.note(3)
    log.checkpoint_signer.checkpoint()
    with log.database.transaction():
        log.database.execute("UPDATE audit SET leaf = zeroblob(32) WHERE seq = 2")
    await run(maintenance, 10 * TICK_S)
    assert [size for size, _ in log.book.checkpoints()] == [3]


async def test_full_disk_blocks_audit_startup_but_not_running_or_stopping(
    log: SmallLog,
    maintenance: AuditMaintenance,
    monkeypatch: pytest.MonkeyPatch,
    autojump_clock: trio.testing.MockClock,
) -> None:
    def full(*_: object, **__: object) -> None:
        raise StoreFull("node.db", "full")

    async with trio.open_nursery() as nursery:
        await nursery.start(maintenance.run)
        monkeypatch.setattr(log.log, "_append", full)
        monkeypatch.setattr(log.checkpoint_signer, "checkpoint", full)
        log.now_ms += 2 * DAY_MS
        await trio.sleep(3 * TICK_S)
        nursery.cancel_scope.cancel()
    with pytest.raises(StoreFull):
        await maintenance.run()


def test_a_proven_fork_is_recorded() -> None:
    service, author = service_with_history(), SigningKey.from_seed(bytes(32)).did
    service.note_fork(ForkFound(author.public_key, "notes", b"r" * 16, 5))
    row = service.database.row("SELECT record FROM audit ORDER BY seq DESC LIMIT 1")
    assert row is not None
    record = AuditRecord.from_cbor(row[0])
    assert (record.event, record.code) == (AuditEvent.TRUST, "forked")
    assert dict(record.facts) == {"subject": str(author), "journal": "notes", "index": "5"}


def test_record_from_a_boot_with_an_old_date_does_not_prune_earlier_ones() -> None:
    log = SmallLog(days=7)
    for day, prunes in ((30, False), (0, True), (30, True)):
        log.now_ms = EARLIEST_MS + day * DAY_MS
        log.note(2)
        while prunes and log.retention.turn():
            pass
    assert log.book.pruned_through == 0
