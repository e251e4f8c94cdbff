"""The copy of a delivered reminder goes with its conversation, its creator and its agent."""

from dataclasses import replace
from unittest.mock import AsyncMock

import pytest

from akshi_mesh.context.hooks import RemovedDevice
from akshi_mesh.features.task.erasing import TaskEraser
from sync.tasks.device_context import DeviceContext
from sync.tasks.store import TaskStore
from tests.akshi_mesh.features.schedule.owner import CHAT, LAPTOP, add, texts
from tests.akshi_mesh.features.schedule.world import NODE, START_MS

OTHER = "Water the plants"


@pytest.fixture(autouse=True)
def delivered_early(node):
    """Deliver the laptop's reminder and an unrelated one, under a clock that is a day ahead."""
    first = add(node)
    me = NODE.public_key
    chat = DeviceContext(me, "chat")
    node.stored.add(replace(first, agent="gardener", text=OTHER, creator=me, conversation=chat))
    node.poll()
    node.wall_ms += 86_400_000
    node.restart()
    node.poll()
    assert len(texts(node)) == 2


def kept(node):
    return [text for (text,) in node.database.rows("SELECT text FROM delivered_reminders")]


async def test_deleting_a_conversation_erases_its_delivered_reminders(node):
    eraser = TaskEraser(
        node.database,
        TaskStore(node.database),
        NODE.public_key,
        [],
        has_served=lambda _peer, _task_id: False,
        erase_workspace=AsyncMock(return_value=True),
        devices=lambda: node.devices,
    )
    assert await eraser.erase_received(LAPTOP.public_key, "assistant", CHAT.name, [])
    assert kept(node) == [OTHER]


def test_removing_a_lost_device_erases_its_delivered_reminders(node):
    node.stored.device_removed(RemovedDevice(LAPTOP.public_key, "laptop", is_lost=True))
    assert kept(node) == [OTHER]


def test_purging_an_agent_erases_its_delivered_reminders(node):
    node.service.clear("assistant")
    assert kept(node) == [OTHER]


def test_retired_devices_early_reminder_comes_again_at_its_real_time(node):
    node.devices.clear()
    node.stored.device_removed(RemovedDevice(LAPTOP.public_key, "laptop", is_lost=False))
    node.wall_ms = START_MS
    node.restart()
    node.poll()
    node.passes(60)
    node.poll()
    assert "Reminder: Call the dentist" in texts(node)[2:]
