"""Cancelled tasks clean up and paused tasks wait in a simulated mesh. Planted bugs are found."""

import pytest

from sync.tasks.cleanups import Cleanups
from sync.tasks.receiver import TaskReceiver
from sync.tasks.running import RunningTasks
from testnet.world.cleanups.world import CleanupWorld
from testnet.world.oracle import PromiseBroken

pytestmark = pytest.mark.slow("sim")


def assert_noticed(words):
    with pytest.raises(PromiseBroken, match=words):
        list(map(run, range(1, 12)))


def run(seed):
    world = CleanupWorld(seed)
    world.run()
    return world


def test_tasks_clean_up_end_as_unknown_pause_and_resume():
    counts = run(5).counts
    names = ("cleaned_up", "expired_clean", "unknown", "paused", "paused_in_cleanup", "resumed")
    assert all(counts[name] for name in names)


def test_world_notices_a_cancellation_without_a_cleanup(monkeypatch):
    monkeypatch.setattr(Cleanups, "is_needed", lambda *_: False)
    assert_noticed("reported as cancelled")


def test_world_notices_a_result_that_does_not_wait_for_the_cleanups_subtask(monkeypatch):
    monkeypatch.setattr(Cleanups, "park_for_subtasks", lambda *_: False)
    monkeypatch.setattr(Cleanups, "note_subtask", lambda *_: None)
    monkeypatch.setattr(Cleanups, "_subtasks", lambda *_: [])
    assert_noticed("without its cleanup's subtask")


def test_world_notices_a_paused_task_that_runs(monkeypatch):
    def wake(receiver, task_id):
        receiver._store.parked.wake_task(task_id)

    monkeypatch.setattr(TaskReceiver, "hold", wake)
    assert_noticed("ran while it was paused")


def test_world_notices_a_resumed_task_that_has_lost_its_log(monkeypatch):
    hold = RunningTasks.hold

    def forget_and_hold(running, task_id, why):
        running.forget(task_id)
        hold(running, task_id, why)

    monkeypatch.setattr(RunningTasks, "hold", forget_and_hold)
    assert_noticed(r"\d times|on replay")
