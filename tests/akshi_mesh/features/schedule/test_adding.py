"""Adding one-time schedules that were paused, and so have no due time, from a device's copy."""

from unittest.mock import Mock

import pytest

from akshi_mesh.features.schedule.adding import ScheduleAdder
from akshi_mesh.features.schedule.operations import CopiedSchedule
from tests.akshi_mesh.features.schedule.owner import CHAT, add, texts


def restore_paused(node, kind):
    me = node.mesh.me
    context = Mock(database=node.database, me=me)
    context.devices.is_retired.return_value = False
    copied = CopiedSchedule(
        name="copied",
        kind=kind,
        rule="once",
        timezone="",
        text="Call the dentist",
        conversation=str(CHAT),
        creator=me,
        is_by_agent=False,
        is_silent=False,
        label="[[], []]",
        scope=None,
        due_ms=None,
        typed_urls=None,
        has_baseline=None,
    )
    return ScheduleAdder(context, node.service.stored).add(
        "assistant", me, copied, is_preview=False
    )


def test_paused_task_has_no_due_time_while_it_waits_for_approval(node):
    assert restore_paused(node, "run") == "new"
    node.poll()
    assert node.service.stored.find("copied").due_ms is None
    assert not node.tasks()
    assert restore_paused(node, "run") == "present"


def test_paused_task_is_due_when_it_is_approved(node):
    restore_paused(node, "run")
    node.passes(3_600)
    assert node.service.approve("copied").next_ms == node.wall_ms
    node.poll()
    assert len(node.open_tasks()) == 1


@pytest.mark.parametrize(("seconds", "outcome"), [(59, "new"), (60, "present")])
def test_paused_reminder_is_not_a_duplicate_of_a_future_one(node, seconds, outcome):
    add(node, timezone="")  # due in a minute
    node.passes(seconds)
    assert restore_paused(node, "remind") == outcome


def test_paused_reminder_arrives_once_however_often_it_is_restored(node):
    assert restore_paused(node, "remind") == "new"
    for _ in range(2):  # before and after its delivery
        assert restore_paused(node, "remind") == "present"
        node.poll()
    assert texts(node) == ["Reminder: Call the dentist"]
