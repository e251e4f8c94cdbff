"""The stored state of a running task is exact, bounded, and deleted with the task."""

from contextlib import suppress

import pytest

from sandbox.agents.trace import Trace
from sync.errors import TooManyCalls
from sync.storage.database import MEMORY, Database
from sync.tasks import running as module
from sync.tasks.running import (
    ANSWER_BYTES_MAX,
    BYTES_DELETED_AT_ONCE,
    CALLS_MAX,
    DIED,
    STOPPED,
    Recordings,
    RunningTasks,
    StoredCall,
)
from sync.tasks.schema import SCHEMA
from tests.sync.tasks.sample_rows import ONE, ROW, TWO


@pytest.fixture
def database() -> Database:
    database = Database.open(MEMORY, schemas=SCHEMA)
    with database.transaction():
        for task_id in (ONE, TWO):
            database.execute(ROW, (task_id,))
    return database


def die(database: Database, *task_ids: bytes) -> dict[bytes, str]:
    """Simulate one run of the node that crashes. Return the tasks paused at the next start."""
    running = RunningTasks(database)
    with database.transaction():
        for task_id in task_ids:
            running.began(task_id)
    return RunningTasks(database).load()


def test_task_is_paused_after_two_node_crashes(database: Database) -> None:
    assert die(database, ONE) == {}
    assert die(database, ONE, TWO) == {ONE: DIED}
    assert RunningTasks(database).load() == {ONE: DIED}, "also after further starts"
    assert RunningTasks(database).waiting() == [ONE]


def test_task_making_progress_is_not_paused_after_crashes(database: Database) -> None:
    calls = RunningTasks(database)
    for number in range(5):
        with database.transaction():
            calls.remember(ONE, number, b"", b"o")
        assert die(database, ONE) == {}
    assert die(database, ONE) == {ONE: DIED}


def test_crashes_count_only_while_the_task_runs(database: Database) -> None:
    assert die(database, ONE) == {}
    assert die(database) == {}
    assert die(database) == {}


def test_orderly_stop_does_not_count_as_a_crash(database: Database) -> None:
    for _ in range(3):
        running = RunningTasks(database)
        assert running.load() == {}
        with database.transaction():
            running.began(ONE)
        running.interrupt(by_owner=False)


def test_task_interrupted_by_stop_waits_for_resume(database: Database) -> None:
    running = RunningTasks(database)
    with database.transaction():
        running.began(ONE)
    running.interrupt(by_owner=True)
    again = RunningTasks(database)
    assert again.load() == {ONE: STOPPED}
    assert again.why_held(ONE) == STOPPED
    with database.transaction():
        again.release(ONE)
    assert again.why_held(ONE) == ""
    assert RunningTasks(database).load() == {}


def test_only_tasks_that_had_begun_wait_after_a_stop(database: Database) -> None:
    running = RunningTasks(database)
    with database.transaction():
        running.began(ONE)
        running.began(TWO)
    running.interrupt(by_owner=True, tasks_awaiting_worker=[TWO])
    assert RunningTasks(database).load() == {ONE: STOPPED}


def test_tasks_are_crash_suspects_until_they_end_or_are_paused(database: Database) -> None:
    die(database, ONE, TWO)
    running = RunningTasks(database)
    running.load()
    assert running.suspects == {ONE, TWO}
    with database.transaction():
        running.forget(ONE)
    assert running.suspects == {TWO}
    assert die(database, TWO) == {TWO: DIED}
    running = RunningTasks(database)
    running.load()
    assert running.suspects == set(), "it does not run until its owner says so"


def test_a_task_that_has_ended_is_forgotten(database: Database) -> None:
    die(database, ONE)
    die(database, ONE)
    with database.transaction():
        database.execute("UPDATE tasks_received SET finished_ms = 1 WHERE id = ?", (ONE,))
    assert RunningTasks(database).waiting() == []
    assert RunningTasks(database).load() == {}


@pytest.fixture
def calls(database: Database) -> RunningTasks:
    return RunningTasks(database)


def test_recall_returns_the_stored_answer(calls: RunningTasks, database: Database) -> None:
    with database.transaction():
        calls.remember(ONE, 0, b"hash", b"answer")
        calls.remember(ONE, 1, b"other", b"")
    assert calls.recall(ONE, 0) == StoredCall(b"hash", b"answer")
    assert calls.recall(ONE, 1) == StoredCall(b"other", b"")
    assert calls.recall(ONE, 2) is None
    assert calls.recall(TWO, 0) is None


def test_rolled_back_call_is_not_recalled(calls: RunningTasks, database: Database) -> None:
    with pytest.raises(ZeroDivisionError):
        remember_and_fail(calls, database)
    assert calls.recall(ONE, 0) is None
    with database.transaction():
        calls.remember(ONE, 0, b"hash", b"again")


def remember_and_fail(calls: RunningTasks, database: Database) -> None:
    with database.transaction():
        calls.remember(ONE, 0, b"hash", b"answer")
        raise ZeroDivisionError


def test_forget_deletes_only_that_tasks_calls(calls: RunningTasks, database: Database) -> None:
    with database.transaction():
        calls.remember(ONE, 0, b"hash", b"answer")
        calls.remember(TWO, 0, b"hash", b"answer")
        calls.forget(ONE)
    assert calls.recall(ONE, 0) is None
    assert calls.recall(TWO, 0) is not None
    assert ONE not in calls._bytes, "and costs no memory"


def test_number_and_size_of_calls_are_limited(
    calls: RunningTasks, database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    with database.transaction():
        for number in (-1, CALLS_MAX):
            with pytest.raises(TooManyCalls):
                calls.remember(ONE, number, b"hash", b"")
        with pytest.raises(TooManyCalls):
            calls.remember(ONE, 0, b"hash", bytes(ANSWER_BYTES_MAX + 1))
        monkeypatch.setattr(module, "TASK_BYTES_MAX", 10)
        calls.remember(ONE, 0, b"hash", bytes(6))
        with pytest.raises(TooManyCalls):
            calls.remember(ONE, 1, b"hash", bytes(6))
        calls.remember(ONE, 2, b"hash", bytes(4))
        calls.remember(TWO, 0, b"hash", bytes(10))


def keep(traces: Recordings, database: Database, number: int, text: str = "") -> bytes:
    task_id = number.to_bytes(32, "big")
    trace = Trace(task_id, "a", "me", "{}", "cid", (), ("ok", text)).encode()
    with database.transaction():
        traces.keep(task_id, trace)
    return task_id


def test_stored_recording_is_found_by_task_id(database: Database) -> None:
    traces = Recordings(database)
    task_id = keep(traces, database, 1, "[]")
    found = Recordings(database).find(task_id)
    assert found is not None
    assert Trace.decode(found).end == ("ok", "[]")
    assert traces.find(bytes(32)) is None


def test_number_of_recordings_is_limited(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "TRACES_MAX", 10)
    traces = Recordings(database)
    ids = [keep(traces, database, number) for number in range(60)]
    found = [id for id in ids if traces.find(id)]
    assert 10 <= len(found) <= 10 + 32
    assert found == ids[-len(found) :]


def test_size_of_recordings_is_limited(database: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "TRACES_BYTES_MAX", 10_000)
    traces = Recordings(database)
    ids = [keep(traces, database, number, "x" * 1_000) for number in range(40)]
    total = database.value("SELECT SUM(LENGTH(trace)) FROM task_traces")
    assert 0 < total <= 10_000
    assert traces.find(ids[-1])
    assert not traces.find(ids[0])


def test_a_task_that_ends_twice_has_one_trace(database: Database) -> None:
    traces = Recordings(database)
    keep(traces, database, 1, "first")
    task_id = keep(traces, database, 1, "second")
    found = traces.find(task_id)
    assert found is not None
    assert Trace.decode(found).end == ("ok", "second")


def test_recordings_are_deleted_when_switched_off(database: Database) -> None:
    task_id = keep(Recordings(database), database, 1)
    off = Recordings(database, are_kept=False)
    keep(off, database, 2)
    assert off.find(task_id) is None
    assert database.value("SELECT COUNT(*) FROM task_traces") == 0


def test_stored_answers_are_deleted_in_batches_after_the_task_ends(
    database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "DELETED_AT_ONCE", 2)
    running, left = RunningTasks(database), "SELECT count(*) FROM task_calls WHERE task_id = ?"
    with database.transaction():
        for number in range(7):
            running.remember(ONE, number, b"", b"o")
            running.remember(TWO, number, b"", b"o")
    with suppress(InterruptedError), database.transaction():
        running.forget(TWO)
        raise InterruptedError
    with database.transaction():
        assert not running.free(), "the task has not ended after all"
        database.execute("UPDATE tasks_received SET finished_ms = 1 WHERE id = ?", (ONE,))
        running.forget(ONE)
        assert database.value(left, (ONE,)) == 5
        assert running.free()
        assert database.value(left, (ONE,)) == 3
    running = RunningTasks(database)
    running.load()
    with database.transaction():
        assert [running.free() for _ in range(3)] == [True, True, False]
    assert [database.value(left, (task_id,)) for task_id in (ONE, TWO)] == [0, 7]


def store_large_answers(database, running, task_id, *, lasts=True):
    """Record five results, of which two fill a batch."""
    with database.transaction():
        for number in range(5):
            running.remember(task_id, number, b"", bytes(BYTES_DELETED_AT_ONCE // 2), lasts=lasts)


def finish(database, running, task_id):
    with database.transaction():
        database.execute("UPDATE tasks_received SET finished_ms = 1 WHERE id = ?", (task_id,))
        running.forget(task_id)


def stored_numbers(database, task_id):
    sql = "SELECT number FROM task_calls WHERE task_id = ? ORDER BY number"
    return [number for (number,) in database.rows(sql, (task_id,))]


def test_batches_of_large_answers_are_limited_by_their_size(database):
    running = RunningTasks(database)
    store_large_answers(database, running, ONE)
    finish(database, running, ONE)
    for left in ([2, 3, 4], [4]):
        assert stored_numbers(database, ONE) == left
        with database.transaction():
            assert running.free()
    with database.transaction():
        assert not running.free()
    assert not running.has_leftovers
    assert stored_numbers(database, ONE) == []


def test_rewind_deletes_large_answers_in_batches(database):
    running = RunningTasks(database)
    store_large_answers(database, running, ONE, lasts=False)
    for left in ([0, 1, 2], [0], []):
        with database.transaction():
            assert running.rewind(ONE)
        assert stored_numbers(database, ONE) == left
    with database.transaction():
        assert not running.rewind(ONE)


def test_new_answers_displace_as_many_bytes_of_finished_tasks(database):
    """Otherwise, an agent could record results faster than the node deletes them."""
    running = RunningTasks(database)
    store_large_answers(database, running, ONE)
    finish(database, running, ONE)
    with database.transaction():
        running.remember(TWO, 0, b"", b"o")
        assert stored_numbers(database, ONE) == [3, 4]
        running.remember(TWO, 1, b"", bytes(BYTES_DELETED_AT_ONCE))
    assert stored_numbers(database, ONE) == []
    assert stored_numbers(database, TWO) == [0, 1]


def test_task_whose_end_was_rolled_back_keeps_its_answers(database):
    running = RunningTasks(database)
    store_large_answers(database, running, ONE)
    with suppress(InterruptedError), database.transaction():
        finish(database, running, ONE)
        raise InterruptedError
    store_large_answers(database, running, TWO)
    with database.transaction():
        assert not running.free()
    assert stored_numbers(database, ONE) == [0, 1, 2, 3, 4]
