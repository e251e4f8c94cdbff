"""A restore repeats no task that the original node may have run since the backup."""

from contextlib import closing

import pytest

from akshi_mesh.features.schedule.config import ScheduleConfig
from akshi_mesh.features.schedule.rows import CLOCK_SKIPPED, COPIED, RESTORED
from akshi_mesh.features.schedule.times import Cron, Interval
from akshi_mesh.program.hook_providers import home_hooks
from sync.storage.database import Database
from tests.akshi_mesh.features.schedule.owner import add, add_by_command, texts
from tests.akshi_mesh.features.schedule.world import NODE, START_MS, Node

HOUR_S = 3_600


@pytest.fixture
def restore(monkeypatch):
    def restore(node, after_s):
        """Restore `node` from a backup that is `after_s` old, start it, and return the notes."""
        node.passes(after_s)
        monkeypatch.setattr("akshi_mesh.process.machine_clock.wall_ms", lambda: node.wall_ms)
        hooks = [hook for hook in home_hooks().on_restore if ".schedule." in hook.__module__]
        notes = [note for hook in hooks for note in hook(node.database)]
        node.restart()
        node.poll()
        return notes

    return restore


def test_one_time_task_that_fell_due_is_held_and_reported(node, restore):
    add_by_command(node, at="in 1h", name="flowers")
    (note,) = restore(node, 2 * HOUR_S)
    assert "schedule run assistant/flowers" in note
    assert "schedule remove assistant/flowers" in note
    node.stored.resume_paused()
    for step_s in (-24 * HOUR_S, 48 * HOUR_S):
        node.wall_ms += step_s * 1_000
        node.restart()
        node.poll()
    assert node.tasks() == []
    assert list(node.service.warnings()) == [note]


def test_held_task_runs_once_when_the_owner_releases_it(node, restore):
    add_by_command(node, at="in 1h", name="flowers")
    restore(node, 2 * HOUR_S)
    started = node.service.start_now("flowers")
    node.poll()
    assert [started.task] == [task.hex() for task in node.tasks()]
    assert node.service.all() == list(node.service.warnings()) == []


def test_paused_one_time_task_is_held_because_it_may_have_resumed(node, restore):
    add_by_command(node, at="in 1h")
    node.removed_agents.add("assistant")
    node.passes(HOUR_S)
    node.poll()
    node.removed_agents.clear()
    assert len(restore(node, HOUR_S)) == 1
    assert node.tasks() == []


def test_copied_task_that_fell_due_still_needs_approval(node, restore):
    add(node, "run", creator=NODE.public_key, held=COPIED)
    (note,) = restore(node, HOUR_S)
    assert node.stored.find("r1").held == COPIED
    assert "schedule approve assistant/r1" in note


def test_task_held_by_the_clock_stays_held_when_the_clock_goes_back(node, restore):
    add(node, "run", creator=NODE.public_key, held=CLOCK_SKIPPED)
    restore(node, HOUR_S)
    node.wall_ms -= 24 * HOUR_S * 1_000
    node.restart()
    node.poll()
    assert node.stored.find("r1").held == RESTORED


def test_future_task_and_reminders_are_not_held(node, restore):
    add_by_command(node, at="in 3h")
    add_by_command(node, at="in 1h", remind=True)
    add_by_command(node, every="1h", remind=True)
    assert restore(node, 2 * HOUR_S) == [
        "reminders that fell due after the backup will arrive again: 2"
    ]
    assert (len(texts(node)), node.tasks()) == (2, [])
    node.passes(HOUR_S)
    node.poll()
    assert len(node.tasks()) == 1


def test_repeating_task_continues_at_its_next_time(restore):
    node = Node(
        tokyo=ScheduleConfig(cron=Cron.parse("0 18 * * *"), timezone="Asia/Tokyo"),
        later=ScheduleConfig(every=Interval.parse("3h")),
        reader=ScheduleConfig(on_journal="notes"),
    )
    node.poll()
    add(node, "run", Interval.parse("1h"), creator=NODE.public_key)
    notes = restore(node, HOUR_S + 60)
    assert [note.split()[-1] for note in notes] == ["assistant/r1", "tokyo"]
    assert node.tasks() == []
    hours = [(info.next_ms - START_MS) / 3_600_000 for info in node.service.all() if info.next_ms]
    assert hours == [3, 25, 2]


def test_backup_without_schedule_tables_is_restored():
    (hook,) = (hook for hook in home_hooks().on_restore if ".schedule." in hook.__module__)
    with closing(Database.open(":memory:", schemas=())) as database:
        assert hook(database) == []
