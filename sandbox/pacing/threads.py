"""Work on megabytes in a thread, so that the event loop goes on meanwhile."""

import time
from collections.abc import Callable
from typing import TypeVar

import trio

from sandbox.pacing import rate

ResultT = TypeVar("ResultT")


async def in_thread(
    work: Callable[[], ResultT], charge: Callable[[float], None] = rate.charge
) -> ResultT:
    """Return the result of `work`, and `charge` its milliseconds of the processor.

    Python changes threads only between two operations, so `work` must have no long one.
    """
    used_s = 0.0

    def measured() -> ResultT:
        nonlocal used_s
        began_s = time.thread_time()
        try:
            return work()
        finally:
            used_s = time.thread_time() - began_s

    try:
        return await trio.to_thread.run_sync(measured)
    finally:
        charge(1_000 * used_s)


async def in_thread_if(work: Callable[[], ResultT], *, is_long: bool) -> ResultT:
    """Do as `in_thread` for long work. Short work costs less than the change of threads."""
    return await in_thread(work) if is_long else work()
