"""A free lock is taken without a yield, and keeps the other rules of trio's."""

import trio
import trio.testing

from sandbox.pacing.uncontended import UncontendedLock


async def test_free_lock_is_taken_before_other_tasks_run(nursery):
    events = []

    async def other():
        events.append("other")

    nursery.start_soon(other)
    async with UncontendedLock():
        assert events == []


async def test_second_task_waits_for_the_release(nursery):
    lock = UncontendedLock()
    has_entered = trio.Event()

    async def enter():
        async with lock:
            has_entered.set()

    async with lock:
        nursery.start_soon(enter)
        await trio.testing.wait_all_tasks_blocked()
        assert not has_entered.is_set()
    await has_entered.wait()


async def test_cancelled_task_does_not_take_a_free_lock():
    with trio.CancelScope() as scope:
        scope.cancel()
        async with UncontendedLock():
            raise AssertionError("entered")
    assert scope.cancelled_caught
