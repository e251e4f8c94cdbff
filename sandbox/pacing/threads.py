"""Run heavy work in a thread, to keep the event loop responsive."""

import time
from collections.abc import Callable

import trio

from sandbox.pacing import rate


async def in_thread[ResultT](
    work: Callable[[], ResultT], charge: Callable[[float], None] = rate.charge
) -> ResultT:
    """Run `work` in a thread, and pass its CPU time in milliseconds to `charge`.

    `work` must not make any single long call that holds the GIL.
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


async def in_thread_if[ResultT](work: Callable[[], ResultT], *, is_long: bool) -> ResultT:
    """Run `work` in a thread if `is_long`. Otherwise run it inline, which is cheaper."""
    return await in_thread(work) if is_long else work()
