"""Erasing a fact or a conversation deletes the recordings of the tasks that have read it."""

import pytest
import trio

from akshi_mesh.assistant.memory.copies import RecordedCopies
from akshi_mesh.features.agents.packages import records
from sandbox.assistant.calls.offers import RequestOffers
from sync.tasks.running import Recordings
from tests.sync.task_nodes import linked, pair, pass_time

TRACES = (
    b"inference.prompt",
    RequestOffers.name.encode(),
    b"memory.ordinary-facts",
    b"memory.search",
)


def linked_pair():
    ann, bob = pair()
    linked(ann, bob)
    bob.db.create([records.TABLE])
    return ann, bob


@pytest.mark.parametrize(
    ("erased", "agent", "kept"),
    [("fact_erased", "echo", 1), ("conversation_erased", "echo", 3), ("fact_erased", "other", 4)],
)
async def test_only_recordings_that_may_hold_the_text_are_deleted(erased, agent, kept):
    ann, bob = linked_pair()
    recordings = Recordings(bob.db)
    task_ids = [ann.submit(bob) for _ in TRACES]
    with bob.db.transaction():
        for task_id, trace in zip(task_ids, TRACES, strict=True):
            recordings.keep(task_id, trace)
    pass_time(1, ann, bob)
    told = []
    copies = RecordedCopies(bob.db, [told.append])
    getattr(copies, erased)(agent)
    await copies.erase()
    assert told == ([agent] if erased == "fact_erased" else [])
    assert tuple(filter(None, map(recordings.find, task_ids))) == TRACES[:kept]


@pytest.mark.parametrize("is_call_buffered", [False, True])
async def test_task_that_was_running_leaves_no_recording(is_call_buffered):
    ann, bob = linked_pair()
    task_id = ann.submit(bob)
    pass_time(1, ann, bob)
    with bob.db.transaction():
        if is_call_buffered:
            bob.store.running.began(task_id)
        else:
            bob.store.running.remember(task_id, 0, b"hash", b"a fact")
    copies = RecordedCopies(bob.db)
    copies.fact_erased("echo")
    await copies.erase()
    recordings = Recordings(bob.db)
    with bob.db.transaction():
        recordings.keep(task_id, b"memory.recall: a fact")
    assert recordings.find(task_id) is None


async def test_cancelled_erase_is_finished_by_the_next_call():
    ann, bob = linked_pair()
    recordings = Recordings(bob.db)
    task_ids = [ann.submit(bob) for _ in range(5)]
    with bob.db.transaction():
        for task_id in task_ids:
            recordings.keep(task_id, b"memory.ordinary-facts")
    pass_time(1, ann, bob)
    copies = RecordedCopies(bob.db)
    copies.fact_erased("echo")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(copies.erase)
        while all(map(recordings.find, task_ids)):
            await trio.lowlevel.checkpoint()
        nursery.cancel_scope.cancel()
    assert any(map(recordings.find, task_ids))
    await copies.erase()
    assert not any(map(recordings.find, task_ids))


async def test_fact_that_is_erased_during_an_erase_gets_another_pass():
    ann, bob = linked_pair()
    recordings = Recordings(bob.db)
    late, *task_ids = [ann.submit(bob) for _ in range(6)]
    with bob.db.transaction():
        for task_id in task_ids:
            recordings.keep(task_id, b"memory.ordinary-facts")
    pass_time(1, ann, bob)
    copies = RecordedCopies(bob.db)
    copies.fact_erased("echo")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(copies.erase)
        while all(map(recordings.find, task_ids)):
            await trio.lowlevel.checkpoint()
        with bob.db.transaction():
            recordings.keep(late, b"memory.ordinary-facts")
            copies.fact_erased("echo")
    assert recordings.find(late) is None
    assert not copies.is_pending()
