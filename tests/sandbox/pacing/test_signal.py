"""A `Signal` wakes all waiters, and keeps notifications that arrive between two waits."""

import trio
import trio.testing

from sandbox.pacing.signal import Signal


async def returns(signal):
    with trio.move_on_after(1) as timer:
        await signal.wait()
    return not timer.cancelled_caught


async def test_pending_notifications_coalesce_into_one_wakeup(autojump_clock):
    signal = Signal()
    assert not await returns(signal)
    signal.notify()
    signal.notify()
    assert [await returns(signal), await returns(signal)] == [True, False]


async def test_notify_wakes_all_waiters_even_after_clear(autojump_clock):
    signal, woken = Signal(), []

    async def wait():
        woken.append(await returns(signal))

    async with trio.open_nursery() as nursery:
        for _ in range(3):
            nursery.start_soon(wait)
        await trio.testing.wait_all_tasks_blocked()
        signal.clear()
        signal.notify()
    assert woken == [True] * 3
    assert not await returns(signal)


async def test_a_wait_that_is_cancelled_keeps_the_notification(autojump_clock):
    signal = Signal()
    signal.notify()
    with trio.CancelScope() as scope:
        scope.cancel()
        await signal.wait()
    assert await returns(signal)


async def test_watcher_sees_notification_consumed_by_another_task(autojump_clock):
    signal = Signal()
    signal.notify()
    watched = signal.watch()
    assert not watched.is_set()
    signal.notify()
    assert await returns(signal)
    assert watched.is_set()
