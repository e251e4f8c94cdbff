"""Erasing a fact or a conversation deletes the recordings of the tasks that have read it."""

import pytest
import trio

from akshi_mesh.features.memory.copies import RecordedCopies
from sandbox.capabilities.assistant.offers import RequestOffers
from sync.tasks.running import Recordings
from tests.sync.task_nodes import linked, pair, pass_time

TRACES = (
    b"inference.prompt",
    RequestOffers.name.encode(),
    b"memory.ordinary-facts",
    b"memory.search",
)


@pytest.mark.parametrize(
    ("erased", "agent", "kept"),
    [("fact_erased", "echo", 1), ("conversation_erased", "echo", 3), ("fact_erased", "other", 4)],
)
async def test_only_recordings_that_may_hold_the_text_are_deleted(erased, agent, kept):
    ann, bob = pair()
    linked(ann, bob)
    recordings = Recordings(bob.db)
    task_ids = [ann.submit(bob) for _ in TRACES]
    with bob.db.transaction():
        for task_id, trace in zip(task_ids, TRACES, strict=True):
            recordings.keep(task_id, trace)
    pass_time(1, ann, bob)
    copies = RecordedCopies(bob.db)
    getattr(copies, erased)(agent)
    await copies.erase()
    assert tuple(filter(None, map(recordings.find, task_ids))) == TRACES[:kept]


async def test_task_that_was_running_leaves_no_recording():
    ann, bob = pair()
    linked(ann, bob)
    task_id = ann.submit(bob)
    pass_time(1, ann, bob)
    with bob.db.transaction():
        bob.store.running.remember(task_id, 0, b"hash", b"a fact")
    copies = RecordedCopies(bob.db)
    copies.fact_erased("echo")
    await copies.erase()
    recordings = Recordings(bob.db)
    with bob.db.transaction():
        recordings.keep(task_id, b"memory.recall: a fact")
    assert recordings.find(task_id) is None


async def test_cancelled_erase_is_finished_by_the_next_call():
    ann, bob = pair()
    linked(ann, bob)
    recordings = Recordings(bob.db)
    task_ids = [ann.submit(bob) for _ in range(2)]
    with bob.db.transaction():
        for task_id in task_ids:
            recordings.keep(task_id, b"memory.ordinary-facts")
    pass_time(1, ann, bob)
    copies = RecordedCopies(bob.db)
    copies.fact_erased("echo")
    with trio.move_on_after(0):
        await copies.erase()
    await copies.erase()
    assert not any(map(recordings.find, task_ids))
