"""Unattended failures are reported once, however short they are and however often they repeat."""

import json
from contextlib import closing

import pytest

from akshi_mesh.context.providers.agents import ScheduledRuns
from akshi_mesh.features.notify.config import NotifyConfig
from akshi_mesh.features.notify.service import TABLES
from akshi_mesh.features.notify.tasks import TaskEventPoller
from akshi_mesh.features.notify.unattended import UnattendedPoller
from sync.storage.database import Database
from sync.tasks.states import TaskState
from sync.tasks.views import TaskView
from tests.sync.task_nodes import deliver, linked, pair

ME = b"m" * 32
OK, FAILED, CANCELED = TaskState.COMPLETED, TaskState.FAILED, TaskState.CANCELED
RESULT = json.dumps({"artifacts": [{"parts": [{"text": "rent 940"}]}]})


class FakeNode:
    """A node whose tasks read private data, and start and end between two polls."""

    def __init__(self, database):
        self.config = NotifyConfig(events=("end", "failure"))
        self.notify = None
        self.scheduled = ()
        self.seen = set()
        self.tasks = {}
        self.get = self.tasks.get
        self.open_of_owner = self.continued_by = lambda *_, **__: ()
        self.lists = self
        tasks = TaskEventPoller(self, me=ME, devices=list, name_of=str, has_private_data=bool)
        self.poller = UnattendedPoller(database, tasks, self.schedules, self.seen.__contains__)
        self.poller.reset()

    def schedules(self):
        return [ScheduledRuns("digest", self.notify, self.scheduled)]

    def new_of_owner(self, _devices, after):
        return list(self.tasks)[after:], len(self.tasks)

    def poll(self):
        return [*self.poller.poll(self.config), *self.poller.poll(self.config)]

    def run(self, state, *, is_scheduled=True, is_seen=False, at_ms=0):
        task_id = bytes([len(self.tasks)])
        self.tasks[task_id] = TaskView(
            task_id, "sent", ME, "digest", None, state, at_ms, 0, at_ms, "rent 940", None, RESULT
        )
        if is_scheduled:
            self.scheduled = (task_id, *self.scheduled)
        if is_seen:
            self.seen.add(task_id)
        return self.poll()


@pytest.fixture
def node():
    with closing(Database.open(":memory:", schemas=TABLES)) as database:
        yield FakeNode(database)


@pytest.mark.parametrize(
    ("notify", "events", "counts"),
    [
        (None, ("failure",), [0, 1, 0, 0, 1, 0]),
        ("failure", ("approval",), [0, 1, 0, 0, 1, 0]),
        ("always", ("failure",), [1, 1, 0, 0, 1, 1]),
        ("never", ("failure",), [0] * 6),
        (None, ("approval", "question", "end"), [0] * 6),  # the events that release 0.4 wrote
    ],
)
def test_scheduled_run_notifications_follow_notify_setting(node, notify, events, counts):
    node.notify = notify
    node.config = NotifyConfig(events=events)
    assert [len(node.run(state)) for state in (OK, FAILED, CANCELED, FAILED, OK, OK)] == counts


def test_a_restart_repeats_only_an_undelivered_notification(node):
    (failure,) = node.run(FAILED)
    assert node.poller.covers(node.scheduled[0])
    node.poller.reset()
    assert node.poll() == [failure]
    node.poller.delivered([failure])
    node.poller.reset()
    assert node.run(FAILED) == []
    assert "recovered" in node.run(OK)[0].sentence


def test_a_failure_is_reported_unless_it_was_seen_or_repeats(node):
    assert not node.run(FAILED, is_scheduled=False, is_seen=True)
    counts = [len(node.run(state, is_scheduled=False)) for state in (FAILED, FAILED, OK, FAILED)]
    assert counts == [1, 0, 0, 1]
    assert node.run(FAILED, is_scheduled=False, at_ms=86_400_000)


@pytest.mark.parametrize("details", [False, True])
def test_private_reasons_and_answers_need_details(node, details):
    node.config = NotifyConfig(events=("failure",), details=details)
    for state in (FAILED, OK):
        (event,) = node.run(state)
        assert ("940" in repr(event), event.is_private) == (details, details)


def test_only_new_tasks_from_this_node_or_an_own_device_are_watched():
    ann, bob = pair()
    linked(ann, bob)
    _, start = bob.tasks.views.lists.new_of_owner([ann.me], None)
    task_id = ann.submit(bob)
    deliver(ann, bob)
    assert ann.tasks.views.lists.new_of_owner([], start)[0] == [task_id]
    assert bob.tasks.views.lists.new_of_owner([], start)[0] == []
    found, cursor = bob.tasks.views.lists.new_of_owner([ann.me], start)
    assert found == [task_id]
    assert bob.tasks.views.lists.new_of_owner([ann.me], cursor)[0] == []
