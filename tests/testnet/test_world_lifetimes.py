"""Tasks that outlive their signed expiry run once in a simulated mesh. Planted bugs are found."""

import pytest

from sync.tasks import lifetime
from sync.tasks.used_ids import UsedIds
from testnet.world.lifetimes import LifetimeWorld
from testnet.world.oracle import PromiseBroken

pytestmark = pytest.mark.slow("sim")


def assert_noticed(words, first_seed=1):
    """Run the seeds with restores, up to the first that fails."""
    with pytest.raises(PromiseBroken, match=words):
        list(map(run, range(first_seed, 200, 2)))


def run(seed):
    world = LifetimeWorld(seed)
    world.run()
    return world


def test_tasks_resume_complete_and_are_lost_after_their_signed_expiry():
    counts = run(1).counts
    assert all(counts[name] for name in ("resumed_late", "completed_late", "unknown"))


def test_world_notices_a_subtask_that_runs_again_after_its_row_is_deleted(monkeypatch):
    monkeypatch.setattr(UsedIds, "keep_if_subtask", lambda *_, **__: None)
    assert_noticed(r"\d times", first_seed=29)


def test_world_notices_a_task_that_begins_late(monkeypatch):
    monkeypatch.setattr(lifetime, "received_expiry_ms", lambda task, *_, **__: task.extends_to_ms)
    assert_noticed("began after its signed expiry")


def test_world_notices_a_task_that_is_not_extended(monkeypatch):
    monkeypatch.setattr(lifetime, "received_expiry_ms", lambda task, *_, **__: task.expires_ms)
    assert_noticed(r"ended after [\d.]+ days")
