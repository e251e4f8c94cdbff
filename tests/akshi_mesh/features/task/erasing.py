"""Finish the turns of a conversation, and erase them."""

from unittest.mock import AsyncMock

from akshi_mesh.features.task.erasing import TaskEraser
from tests.sync.task_nodes import pass_time


def eraser_of(node):
    return TaskEraser(
        node.db,
        node.store,
        node.me,
        [],
        lambda _peer, _task_id: False,
        AsyncMock(return_value=True),
    )


def done(ann, bob, text="a secret"):
    """Return the id and envelope of a task that bob answered."""
    task_id = ann.submit(bob, text, context_id="trip")
    data = ann.wire[-1].data
    pass_time(1, ann, bob)
    bob.finish(task_id, text)
    pass_time(1, ann, bob)
    return task_id, data


def count(node, table):
    return node.db.value(f"SELECT count(*) FROM {table}")


async def erased_by_expiry(node):
    """Erase the due turns, and return the tasks that the features were told to erase."""
    erased = []

    async def erase(_peer, task_id):
        erased.append(task_id)

    eraser = eraser_of(node)
    eraser.others = [erase]
    await eraser.erase_dropped()
    return set(erased)
