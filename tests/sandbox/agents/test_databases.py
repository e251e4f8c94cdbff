"""Per-agent databases: each task's changes commit atomically, even across crashes."""

import fcntl
import math
import stat
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import closing
from pathlib import Path

import apsw
import pytest
import structlog.testing
import trio
import trio.testing

from sandbox import errors
from sandbox.agents import databases as module
from sandbox.agents.databases import Databases
from sandbox.builtin.documents import fault_reasons
from sandbox.builtin.documents.fault_reasons import READ_AGAIN
from sandbox.errors import ActFailed, ChangesLost, FaultCode
from sandbox.rules.sql import read_statement
from sandbox.runtimes.wasm.zygote import Zygote
from tests.sandbox.database_home import DatabaseHome, database_home

pytestmark = pytest.mark.slow("processes")

A, B, C = b"a" * 32, b"b" * 32, b"c" * 32
ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n"


MORE_THAN_A_CACHE = (
    "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 100)"
    " INSERT INTO t (b) SELECT zeroblob(100000) FROM n"
)


@pytest.fixture
async def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[DatabaseHome]:
    """Return a database whose timeouts are long enough for a busy machine."""
    for limit in ("WRITE_LOCK_WAIT_S", "GRACE_S", "STATEMENT_S_MAX"):
        monkeypatch.setattr(module, limit, math.inf)
    async with database_home(tmp_path / "agents", cpu_s=60.0) as home:
        await home.execute(C, "CREATE TABLE t (a INTEGER PRIMARY KEY, b)")
        await home.end(C)
        yield home


async def test_changes_become_visible_when_the_task_ends(home: DatabaseHome) -> None:
    answer = await home.execute(A, "INSERT INTO t (b) VALUES (?)", "x")
    assert answer == {"changes": 1, "last_row_id": 1}
    assert await home.query(A, "SELECT b FROM t") == [["x"]]
    assert await home.query(B, "SELECT b FROM t") == []
    await home.end(A)
    assert await home.query(B, "SELECT b FROM t") == [["x"]]
    assert await home.ended() == {}


async def test_changes_of_a_failed_task_are_discarded(home: DatabaseHome) -> None:
    await home.execute(A, "INSERT INTO t (b) VALUES (1)")
    home.databases.roll_back(A)
    assert await home.query(B, "SELECT b FROM t") == []
    await home.execute(B, "INSERT INTO t (b) VALUES (2)")  # the write lock is free again


async def test_execute_with_returning_clause_returns_rows(home: DatabaseHome) -> None:
    answer = await home.execute(A, "INSERT INTO t (b) VALUES (7), (8) RETURNING a, b")
    assert answer == {
        "changes": 2,
        "last_row_id": 2,
        "columns": ["a", "b"],
        "rows": [[1, 7], [2, 8]],
    }


async def test_failed_statement_undoes_only_itself(home: DatabaseHome) -> None:
    await home.execute(A, "INSERT INTO t VALUES (1, 1)")
    with pytest.raises(ActFailed, match="UNIQUE"):
        await home.execute(A, "INSERT INTO t VALUES (2, 2), (1, 1)")
    await home.end(A)
    assert await home.query(B, "SELECT a FROM t") == [[1]]


async def test_one_task_writes_at_a_time(
    home: DatabaseHome, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "WRITE_LOCK_WAIT_S", 0.05)
    await home.execute(A, "INSERT INTO t VALUES (1, 1)")
    with pytest.raises(ActFailed, match="is writing") as refused:
        await home.execute(B, "INSERT INTO t VALUES (2, 2)")
    assert refused.value.code is FaultCode.UNAVAILABLE
    await home.end(A)
    await home.execute(B, "INSERT INTO t VALUES (2, 2)")


async def test_waiting_writer_continues_when_the_other_task_ends(home: DatabaseHome) -> None:
    await home.execute(A, "INSERT INTO t VALUES (1, 1)")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(home.execute, B, "INSERT INTO t VALUES (2, 2)")
        await trio.testing.wait_all_tasks_blocked()
        await home.end(A)
    assert await home.query(B, "SELECT a FROM t") == [[1], [2]]


async def test_write_after_a_stale_read_is_refused(home: DatabaseHome) -> None:
    assert await home.query(A, "SELECT count(*) FROM t") == [[0]]
    await home.execute(B, "INSERT INTO t VALUES (1, 1)")
    await home.end(B)
    with pytest.raises(ActFailed, match=f"{READ_AGAIN}$"):
        await home.execute(A, "INSERT INTO t VALUES (2, 0)")
    assert await home.query(A, "SELECT count(*) FROM t") == [[1]]
    await home.execute(A, "INSERT INTO t VALUES (2, 1)")


async def test_a_refused_first_write_leaves_nothing_to_commit(home: DatabaseHome) -> None:
    await home.query(A, "SELECT count(*) FROM t")
    await home.execute(B, "INSERT INTO t VALUES (1, 1)")
    await home.end(B)
    with pytest.raises(ActFailed):
        await home.execute(A, "INSERT INTO t VALUES (2, 0)")
    await home.end(A)
    assert await home.ended() == {}


# --- the node dies ------------------------------------------------------------------------------


async def test_result_row_exists_from_commit_until_finish(home: DatabaseHome) -> None:
    await home.execute(A, "INSERT INTO t VALUES (1, 1)")
    assert await home.ended() == {}
    await home.databases.commit(A, b"result")
    await home.databases.commit(A, b"result")  # the commit to node.db may be retried
    assert await home.ended() == {A: b"result"}
    home.databases.finish(A)
    assert await home.ended() == {}


async def test_result_row_survives_restart_until_deleted(home: DatabaseHome) -> None:
    await home.execute(A, "INSERT INTO t VALUES (1, 1)")
    await home.databases.commit(A, b"result")
    await home.restart_node()
    assert home.databases.agents() == ["ann"]
    assert await home.ended() == {A: b"result"}
    await home.databases.forget("ann", [A])
    assert await home.ended() == {}


async def test_committed_task_cannot_write_again_after_restart(home: DatabaseHome) -> None:
    await home.execute(A, "INSERT INTO t VALUES (1, 1)")
    await home.databases.commit(A, b"result")
    await home.restart_node()
    with pytest.raises(ChangesLost, match="has ended already"):
        await home.execute(A, "INSERT INTO t VALUES (2, 2)")


async def test_uncommitted_changes_are_lost_after_a_stop(home: DatabaseHome) -> None:
    await home.execute(A, "INSERT INTO t VALUES (1, 1)")
    await home.restart_node()
    assert await home.ended() == {}
    assert await home.query(B, "SELECT * FROM t") == []


# --- the process of the database dies -----------------------------------------------------------


async def test_process_death_raises_changes_lost_for_the_writing_task(home: DatabaseHome) -> None:
    await home.execute(A, "INSERT INTO t VALUES (1, 1)")
    await home.kill_processes()
    for run, sql in ((home.query, "SELECT 1"), (home.execute, "INSERT INTO t VALUES (2, 2)")):
        with pytest.raises(ChangesLost, match="process"):
            await run(A, sql)
    with pytest.raises(ChangesLost):
        await home.databases.commit(A, b"[]")
    home.databases.roll_back(A)
    await home.execute(B, "INSERT INTO t VALUES (3, 3)")
    await home.end(B)
    assert await home.query(C, "SELECT a FROM t") == [[3]]


async def test_commit_detects_earlier_process_death(home: DatabaseHome) -> None:
    await home.execute(A, "INSERT INTO t VALUES (1, 1)")
    await home.kill_processes()
    with pytest.raises(ChangesLost):
        await home.databases.commit(A, b"[]")
    assert await home.ended() == {}


async def test_process_death_after_commit_loses_nothing(home: DatabaseHome) -> None:
    await home.execute(A, "INSERT INTO t VALUES (1, 1)")
    await home.databases.commit(A, b"[]")
    await home.kill_processes()
    await home.databases.commit(A, b"[]")
    home.databases.finish(A)
    assert await home.query(B, "SELECT a FROM t") == [[1]]
    assert await home.ended() == {}, "also the row goes that the dead process was to drop"


DIES_IN_COMMIT = """
import os, sys
from sandbox.worker import guest_sql, zygote
ours = guest_sql.GuestSql._execute_own
def say(self, sql, values=()):
    if sql != "COMMIT":
        return ours(self, sql, values)
    if "after" in sys.argv:
        ours(self, sql, values)
    os._exit(70)
guest_sql.GuestSql._execute_own = say
sys.exit(zygote.main())
"""


@pytest.mark.parametrize("moment", ["before", "after"])
async def test_commit_reports_true_outcome_if_process_dies_during_it(
    tmp_path: Path, moment: str
) -> None:
    """Only the database file can tell the node which of the two cases happened."""
    command = (sys.executable, "-I", "-c", DIES_IN_COMMIT, moment)
    async with database_home(tmp_path / "agents", command=command) as home:
        await home.execute(A, "CREATE TABLE t (a)")
        if moment == "before":
            with pytest.raises(ChangesLost, match="before the commit"):
                await home.databases.commit(A, b"[]")
            assert await home.ended() == {}
        else:
            await home.databases.commit(A, b"[]")
            assert await home.ended() == {A: b"[]"}
            assert await home.query(B, "SELECT * FROM t") == []


async def test_reader_continues_with_a_new_process(home: DatabaseHome) -> None:
    await home.query(A, "SELECT count(*) FROM t")
    await home.kill_processes()
    with pytest.raises(ActFailed, match=f"{READ_AGAIN}$"):  # other tasks may have written since
        await home.execute(A, "INSERT INTO t VALUES (1, 1)")
    assert await home.query(A, "SELECT count(*) FROM t") == [[0]]
    await home.execute(A, "INSERT INTO t VALUES (1, 1)")
    await home.end(A)
    assert await home.query(B, "SELECT count(*) FROM t") == [[1]]


# --- statements that are stopped ----------------------------------------------------------------


async def test_rollback_by_sqlite_fails_the_task(home: DatabaseHome) -> None:
    """Otherwise the task would succeed with only half of its changes."""
    await home.execute(A, "INSERT INTO t VALUES (1, 1)")
    with pytest.raises(ChangesLost, match="UNIQUE"):
        await home.execute(A, "INSERT OR ROLLBACK INTO t VALUES (1, 2)")
    for run, sql in ((home.query, "SELECT 1"), (home.execute, "INSERT INTO t VALUES (5, 5)")):
        with pytest.raises(ChangesLost):
            await run(A, sql)
    with pytest.raises(ChangesLost):
        await home.databases.commit(A, b"[]")
    home.databases.roll_back(A)
    assert await home.query(B, "SELECT * FROM t") == []


async def test_write_over_its_time_limit_discards_all_changes(tmp_path: Path) -> None:
    async with database_home(tmp_path / "agents", cpu_s=0.1) as home:
        await home.execute(A, "CREATE TABLE t (a)")
        with pytest.raises(ChangesLost, match="takes too long") as refused:
            await home.execute(A, f"INSERT INTO t {ENDLESS}")
        assert refused.value.code is FaultCode.BUDGET_EXCEEDED
        with pytest.raises(ChangesLost):
            await home.databases.commit(A, b"[]")


async def test_violated_deferred_key_fails_the_commit(home: DatabaseHome) -> None:
    sql = "CREATE TABLE u (a REFERENCES t (a) DEFERRABLE INITIALLY DEFERRED)"
    await home.execute(A, sql)
    await home.execute(A, "INSERT INTO u VALUES (99)")
    with pytest.raises(ChangesLost, match="FOREIGN KEY"):
        await home.databases.commit(A, b"[]")


async def test_cancelled_statement_leaves_other_tasks_staged_changes_intact(
    home: DatabaseHome,
) -> None:
    await home.execute(B, "INSERT INTO t VALUES (1, 1)")
    with trio.move_on_after(0.05) as cut:
        await home.query(A, ENDLESS)
    assert cut.cancelled_caught
    home.databases.roll_back(A)
    await home.end(B)
    assert await home.query(C, "SELECT a FROM t") == [[1]]


async def test_roll_back_interrupts_running_statement(home: DatabaseHome) -> None:
    async def run() -> None:
        with pytest.raises(ActFailed):
            await home.query(A, ENDLESS)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(run)
        await trio.sleep(0.05)
        home.databases.roll_back(A)


# --- files --------------------------------------------------------------------------------------


async def test_each_agent_has_its_own_private_database_file(home: DatabaseHome) -> None:
    await home.query(A, "SELECT 1", agent="bob")
    found = sorted(path.name for path in home.directory.glob("*.db"))
    assert found == ["ann.db", "bob.db"]
    for path in home.directory.iterdir():
        assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert stat.S_IMODE(home.directory.stat().st_mode) == 0o700


async def test_invalid_database_file_is_unavailable_and_logged_once(home: DatabaseHome) -> None:
    (home.directory / "bob.db").write_bytes(b"no database at all" * 300)
    with structlog.testing.capture_logs() as logs:
        for _ in range(3):
            with pytest.raises(ActFailed) as refused:
                await home.query(A, "SELECT 1", agent="bob")
            assert refused.value.code is FaultCode.UNAVAILABLE
    (told,) = logs
    assert (told["event"], told["agent"]) == ("database.unreadable", "bob"), "once, and by name"


def _remove(home: DatabaseHome) -> None:
    for path in home.directory.glob("ann.db*"):
        path.unlink()


def _empty(home: DatabaseHome) -> None:
    (home.directory / "ann.db").write_bytes(b"")


@pytest.mark.parametrize("harm", [_remove, _empty])
async def test_lost_database_is_not_silently_recreated(
    home: DatabaseHome, harm: Callable[[DatabaseHome], None]
) -> None:
    await home.stop_node()
    harm(home)
    home.start_node()
    with structlog.testing.capture_logs() as logs:
        for _ in range(2):
            with pytest.raises(ActFailed, match="missing or empty"):
                await home.query(A, "SELECT 1")
    assert [told["event"] for told in logs] == ["database.unreadable"]
    assert home.databases.errors().keys() == {"ann"} == set(home.databases.agents())
    for path in home.directory.glob("ann.*"):  # as an owner would to start from scratch
        path.unlink()
    assert await home.query(A, "SELECT 1") == [[1]]
    assert home.databases.errors() == {}


@pytest.mark.parametrize("at", [0, 16, 24, 40, 56])
async def test_changes_lost_in_corrupt_wal_are_reported_once(home: DatabaseHome, at: int) -> None:
    """A bit is flipped in the WAL's header or first frame. The database remains usable."""
    for number in range(2):
        task = bytes([number]) * 32
        await home.execute(task, "INSERT INTO t (b) VALUES (1)")
        await home.end(task)
    await home.stop_node()
    log = home.directory / "ann.db-wal"
    data = bytearray(log.read_bytes())
    data[at] ^= 1
    log.write_bytes(data)
    home.start_node()
    with structlog.testing.capture_logs() as logs:
        await home.execute(A, "CREATE TABLE IF NOT EXISTS t (a INTEGER PRIMARY KEY, b)")
        await home.end(A)
    (told,) = logs
    assert "newest changes" in told["why"]
    assert "newest changes" in home.databases.errors()["ann"]
    await home.restart_node()
    assert await home.query(B, "SELECT a FROM t") == []
    assert home.databases.errors() == {}


@pytest.mark.parametrize("harm", [Path.unlink, lambda log: log.write_bytes(b"")])
@pytest.mark.parametrize("first", ["SELECT 1", MORE_THAN_A_CACHE])  # which causes a checkpoint
async def test_database_without_its_wal_is_refused_until_that_returns(
    home: DatabaseHome, harm: Callable[[Path], None], first: str
) -> None:
    await home.execute(A, first)
    await home.end(A)
    await home.execute(B, "INSERT INTO t (b) VALUES ('latest')")
    await home.end(B)
    await home.stop_node()
    log = home.directory / "ann.db-wal"
    saved = log.read_bytes()
    harm(log)
    home.start_node()
    for _ in range(2):
        with pytest.raises(ActFailed, match=r"ann\.db-wal"):
            await home.execute(C, "INSERT INTO t (b) VALUES ('next')")
    assert "ann.db-wal" in home.databases.errors()["ann"]
    log.unlink()
    log.write_bytes(saved)
    assert await home.query(C, "SELECT count(*) FROM t WHERE b = 'latest'") == [[1]]
    assert home.databases.errors() == {}


async def test_deleting_the_counter_accepts_the_loss_of_a_wal(home: DatabaseHome) -> None:
    await home.stop_node()
    for name in ("ann.db-wal", "ann.db-counter"):
        (home.directory / name).unlink()
    home.start_node()
    assert await home.query(A, "SELECT 1") == [[1]]


async def test_ordinary_sqlite_may_move_the_wal_into_the_database(home: DatabaseHome) -> None:
    await home.stop_node()
    with closing(apsw.Connection(str(home.directory / "ann.db"))) as database:
        database.execute("VACUUM")
    assert not (home.directory / "ann.db-wal").exists()
    home.start_node()
    assert await home.query(A, "SELECT a FROM t") == []


async def test_commit_is_postponed_rather_than_disturb_a_backup(tmp_path: Path) -> None:
    async with database_home(tmp_path, file_bytes=4 << 20) as home:
        await home.execute(A, "CREATE TABLE t AS SELECT zeroblob(100000) AS b")
        await home.end(A)
        path = tmp_path / "ann.db"

        async def rewrite() -> bytes | None:
            for number in range(40):
                task = bytes([number]) * 32
                await home.execute(task, "UPDATE t SET b = zeroblob(100001 + ?)", number)
                try:
                    await home.end(task)
                except ActFailed:
                    return task
            return None

        with (tmp_path / "ann.db-wal").open("rb") as log:
            fcntl.lockf(log, fcntl.LOCK_SH)  # as a backup does
            before = path.read_bytes()
            postponed = await rewrite()
            is_unchanged = path.read_bytes() == before
        assert is_unchanged
        await home.databases.commit(postponed, b"[]")
        assert postponed in await home.ended()


async def test_killed_process_loses_no_committed_changes(home: DatabaseHome) -> None:
    for number in range(3):
        await home.execute(A, MORE_THAN_A_CACHE)
        await home.kill_processes()
        home.databases.roll_back(A)
        task = bytes([number]) * 32
        await home.execute(task, "INSERT INTO t (b) VALUES (?)", number)
        await home.end(task)
        await home.restart_node()
        assert len(await home.query(C, "SELECT a FROM t")) == number + 1
        assert home.databases.errors() == {}


async def test_integrity_check_runs_during_a_write_and_rejects_invalid_file(
    home: DatabaseHome,
) -> None:
    await home.execute(A, "INSERT INTO t (b) VALUES (1)")
    assert await home.databases.check("ann") == []
    await home.end(A)
    (home.directory / "bob.db").write_bytes(b"no database at all" * 300)
    with pytest.raises(ActFailed):
        await home.databases.check("bob")


async def test_task_can_complete_after_its_database_failed_to_open(home: DatabaseHome) -> None:
    """The task saw the error and changed nothing. Otherwise its commit would retry forever."""
    (home.directory / "bob.db").write_bytes(b"no database at all" * 300)
    with pytest.raises(ActFailed):
        await home.execute(A, "CREATE TABLE t (a)", agent="bob")
    await home.end(A)


async def test_task_can_complete_if_database_process_cannot_start(tmp_path: Path) -> None:
    databases = Databases(tmp_path, Zygote(), refusal="no seccomp here")
    for _ in range(2):
        with pytest.raises(ActFailed, match="no seccomp here"):
            await databases.execute("ann", A, read_statement("CREATE TABLE t (a)"))
    await databases.commit(A, b"[]")


async def test_a_host_without_a_jail_opens_no_database(tmp_path: Path) -> None:
    databases = Databases(tmp_path, Zygote(), refusal="no seccomp here")
    with pytest.raises(ActFailed, match="no seccomp here"):
        await databases.query("ann", A, read_statement("SELECT 1"))
    assert list(tmp_path.iterdir()) == []


WITHOUT_SECCOMP = (
    "import sys; from sandbox.kernel import seccomp; from sandbox.worker import zygote;"
    "seccomp.available = lambda: False; sys.exit(zygote.main())"
)


async def test_databases_work_without_a_jail_if_allowed(
    tmp_path: Path, nursery: trio.Nursery
) -> None:
    """`[sandbox] minimum = "process"` applies to databases as it does to workers."""
    command = (sys.executable, "-I", "-c", WITHOUT_SECCOMP)
    zygote = Zygote(command=command, jail_required=False)
    await nursery.start(zygote.run)
    home = DatabaseHome(tmp_path / "agents", zygote)
    await home.execute(A, "CREATE TABLE t (a)")
    await home.end(A)
    assert await home.query(B, "SELECT * FROM t") == []
    home.databases.close()
    nursery.cancel_scope.cancel()


# --- formats ------------------------------------------------------------------------------------


def planted(path: Path, *statements: str) -> None:
    path.parent.mkdir(exist_ok=True)
    database = apsw.Connection(str(path))
    for sql in ("PRAGMA journal_mode = WAL", *statements):
        database.execute(sql)
    database.close()


async def test_database_from_later_release_is_rejected_and_left_unchanged(
    home: DatabaseHome,
) -> None:
    path = home.directory / "bob.db"
    planted(path, "CREATE TABLE t (a)", "PRAGMA user_version = 99")
    before = path.read_bytes()
    for _ in range(2):
        with pytest.raises(ActFailed, match="later release") as refused:
            await home.query(A, "SELECT * FROM t", agent="bob")
        assert refused.value.code is FaultCode.UNAVAILABLE
        await home.restart_node()
    assert path.read_bytes() == before
    assert (home.directory / "bob.db-wal").stat().st_size == 0
    assert await home.query(B, "SELECT * FROM t") == [], "another agent's works"


async def test_database_from_earlier_release_is_backed_up_and_stays_usable(
    home: DatabaseHome,
) -> None:
    path = home.directory / "bob.db"
    planted(path, "CREATE TABLE t (a)", "INSERT INTO t VALUES (7)")
    before = path.read_bytes()
    assert await home.query(A, "SELECT a FROM t", agent="bob") == [[7]]
    kept = home.directory / "bob.db.format-0"
    assert kept.read_bytes() == before
    await home.execute(A, "INSERT INTO t VALUES (8)", agent="bob")
    await home.end(A)
    await home.restart_node()
    assert await home.query(A, "SELECT count(*) FROM t", agent="bob") == [[2]]
    assert kept.read_bytes() == before
    assert home.databases.agents() == ["ann", "bob"]


def test_documents_agent_knows_the_hosts_fault_reasons():
    assert fault_reasons.DATABASE_BUSY == errors.DATABASE_BUSY
    assert fault_reasons.PERMISSION_DENIED == errors.PERMISSION_DENIED
