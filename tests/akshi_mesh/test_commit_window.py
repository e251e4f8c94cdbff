"""Group commit: changes share a commit but fail independently, and nothing is sent before it."""

import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NoReturn

import pytest
import trio
import trio.testing
from trio.testing import MockClock

from akshi_mesh.router import TASKS_TURN_S, WINDOW_S, CommitWindow
from sync.errors import DatabaseDamaged, StoreFull
from sync.messages import ENVELOPE
from tests.akshi_mesh.submissions import submission
from tests.faults.engine_node import ALICE, BOB, Node

Clock = trio.testing.MockClock
STORED = "SELECT count(*) FROM tasks_sent"


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    node = Node(tmp_path / "node.db", BOB)
    node.mesh.link_up(ALICE.public_key)
    node.heard.sent.clear()
    yield node
    node.database.close()


@pytest.fixture
async def window(node: Node, nursery: trio.Nursery) -> CommitWindow:
    """The commit window of a busy node."""
    window = CommitWindow(node.mesh, is_busy=lambda: True)
    await nursery.start(window.run)
    return window


def committed(node: Node) -> int:
    """Return the number of tasks that another connection, or a restarted node, would see."""
    reader = node.database.reader()
    count: int = reader.value(STORED)
    reader.close()
    return count


async def test_changes_of_one_window_share_a_commit(
    node: Node,
    window: CommitWindow,
    autojump_clock: Clock,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(time, "thread_time", lambda: 0.0)
    monkeypatch.setattr(time, "perf_counter", lambda: 0.0)  # otherwise, they may need two turns
    commits, ids = node.mesh.commits, list[bytes]()

    async def submit(number: int) -> None:
        ids.append(await window.commit(submission(node, str(number))))
        assert committed(node) == 5
        assert [kind for _, kind, _ in node.heard.sent] == [ENVELOPE] * 5

    async with trio.open_nursery() as nursery:
        for number in range(5):
            nursery.start_soon(submit, number)
        await trio.testing.wait_all_tasks_blocked()
        assert node.heard.sent == []
        assert node.database.value(STORED) == 0, "nobody can read what may be rolled back"
    assert node.mesh.commits == commits + 1
    assert len(set(ids)) == 5
    assert trio.current_time() == pytest.approx(WINDOW_S, abs=1e-6)


async def test_change_on_idle_node_commits_immediately(node: Node, autojump_clock: Clock) -> None:
    await CommitWindow(node.mesh, is_busy=bool).commit(submission(node))
    assert committed(node) == 1
    assert trio.current_time() == 0


async def test_failing_change_does_not_roll_back_others(node: Node, window: CommitWindow) -> None:
    failed = list[object]()

    def fail() -> None:
        submission(node, "taken back")()
        raise ZeroDivisionError

    async def run(change: Callable[[], object]) -> None:
        try:
            await window.commit(change)
        except ZeroDivisionError:
            failed.append(change)

    async with trio.open_nursery() as nursery:
        for change in (submission(node, "1"), fail, submission(node, "2")):
            nursery.start_soon(run, change)
    assert failed == [fail]
    assert committed(node) == len(set(node.heard.sent)) == 2


async def test_failed_commit_raises_in_all_callers(node: Node, window: CommitWindow) -> None:
    failures = 0

    async def submit() -> None:
        nonlocal failures
        try:
            await window.commit(submission(node))
        except StoreFull:
            failures += 1

    node.database.is_full = True
    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(submit)
    node.database.is_full = False
    assert failures == 3
    assert committed(node) == 0
    assert node.heard.sent == []
    await window.commit(submission(node))
    assert committed(node) == len(node.heard.sent) == 1


async def test_failure_to_begin_transaction_raises_in_all_callers(
    node: Node, window: CommitWindow, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a failure, each transaction first reloads from the database, which may be corrupt."""
    failures = 0

    def load(_: object) -> NoReturn:
        raise DatabaseDamaged("node.db", "a checksum is wrong")

    async def submit() -> None:
        nonlocal failures
        try:
            await window.commit(submission(node))
        except DatabaseDamaged:
            failures += 1

    with pytest.raises(ZeroDivisionError), node.mesh.transaction():
        raise ZeroDivisionError
    monkeypatch.setattr(node.mesh.tasks, "load", load)
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(submit)
            nursery.start_soon(submit)
    assert failures == 2


async def test_exception_after_commit_does_not_repeat_changes(
    node: Node, window: CommitWindow, monkeypatch: pytest.MonkeyPatch
) -> None:
    failures = 0

    def send(*_: object) -> bool:
        raise ZeroDivisionError

    async def submit(text: str) -> None:
        nonlocal failures
        try:
            await window.commit(submission(node, text))
        except ZeroDivisionError:
            failures += 1

    monkeypatch.setattr(node.heard, "send", send)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(submit, "1")
        nursery.start_soon(submit, "2")
    assert failures == 2
    assert committed(node) == 2


async def test_change_commits_even_if_caller_is_cancelled(node: Node, window: CommitWindow) -> None:
    with trio.CancelScope() as scope:
        scope.cancel()
        await window.commit(submission(node))
    assert committed(node) == 1


async def test_commits_complete_during_and_after_shutdown(node: Node) -> None:
    window = CommitWindow(node.mesh, is_busy=lambda: True)
    async with trio.open_nursery() as nursery:
        await nursery.start(window.run)
        nursery.start_soon(window.commit, submission(node, "1"))
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    await window.commit(submission(node, "2"))
    assert committed(node) == 2


async def test_slow_changes_yield_to_event_loop(
    window: CommitWindow, monkeypatch: pytest.MonkeyPatch, mock_clock: MockClock
) -> None:
    now_s, turn, made_in = 0.0, 0, list[int]()
    monkeypatch.setattr(time, "thread_time", lambda: now_s)
    monkeypatch.setattr(time, "perf_counter", lambda: now_s)

    def change() -> None:
        nonlocal now_s
        now_s += 0.6 * TASKS_TURN_S
        made_in.append(turn)

    async def count_turns() -> None:
        nonlocal turn
        while True:
            turn += 1
            await trio.lowlevel.checkpoint()

    async with trio.open_nursery() as nursery:
        async with trio.open_nursery() as changes:
            for _ in range(20):
                changes.start_soon(window.commit, change)
            await trio.testing.wait_all_tasks_blocked()
            nursery.start_soon(count_turns)
            mock_clock.jump(WINDOW_S)
        nursery.cancel_scope.cancel()
    # Two changes fit in a turn, and both tasks run once per turn, in either order.
    assert max(map(made_in.count, made_in)) <= 4
