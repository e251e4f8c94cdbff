"""Add schedules to a `world.Node` as the owner or an agent would, and read the posts."""

from functools import partial
from types import SimpleNamespace

import trio

from akshi_mesh.assistant.reminders import port
from akshi_mesh.assistant.reminders.undoing import ScheduleUndo
from akshi_mesh.assistant.turn_changes import TurnLog
from akshi_mesh.assistant.undoable_turns import UndoableTurns
from akshi_mesh.features.schedule.moments import Once
from akshi_mesh.features.schedule.rows import StoredSchedule
from akshi_mesh.features.schedule.times import Interval
from sandbox.assistant.calls.schedules import ScheduleRequest
from sandbox.ports import TaskRun
from sync.tasks.device_context import DeviceContext
from tests.akshi_mesh.features.schedule.world import START_MS, options
from tests.sync.engine_node import BOB as LAPTOP

CHAT = DeviceContext(LAPTOP.public_key, "chat")
HOURLY = Interval.parse("1h")
IN_A_MINUTE = Once(START_MS + 60_000)
TASK = TaskRun(b"t" * 32, "assistant", str(LAPTOP.did), str(LAPTOP.did), (), "{}", 0)


def add(node, kind="remind", rule=IN_A_MINUTE, **fields):
    fields = {"text": "Call the dentist", "creator": LAPTOP.public_key, **fields}
    schedule = StoredSchedule(agent="assistant", kind=kind, rule=rule, conversation=CHAT, **fields)
    return node.stored.add(schedule)


def posts(node):
    rows = node.database.rows("SELECT id FROM posts ORDER BY number")
    return [node.posts.get(post_id) for (post_id,) in rows]


def texts(node):
    return [post.text for post in posts(node)]


def agents_port(node, *, is_owner=True, confirm=lambda *_: None, turns=None):
    turns = turns or UndoableTurns(TurnLog(node.database), None, tuple, lambda _task: None)
    return port.AgentSchedules(
        node.stored,
        SimpleNamespace(is_owner=lambda _task: is_owner, scope_of=lambda *_: None),
        received=lambda _id: SimpleNamespace(context=CHAT, peer=LAPTOP.public_key),
        configured=lambda _agent: (),
        will_tell_owner=lambda *_: True,
        zone_of=lambda _agent: "Asia/Tokyo",
        confirm=confirm,
        undo=ScheduleUndo(node.stored, turns, confirm),
    )


def request(when, kind="remind"):
    return ScheduleRequest(kind, "Call the dentist", when, "Asia/Tokyo")


def add_by_command(node, **given):
    """Add a schedule to the database as `schedule add` does, and return its `ScheduleInfo`."""
    node.service.editor = object()
    return trio.run(partial(node.service.add, "assistant", options(**given), device=None))
