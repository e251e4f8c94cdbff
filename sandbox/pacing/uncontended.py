"""Take a lock without yielding to other tasks, unless it is taken.

trio yields at each `acquire`, which costs a whole iteration of the event loop. A host call passes
several locks that are nearly always free, and `LoopShare.settle` already makes it yield in time.
"""

import trio


async def acquire(lock: trio.Lock | trio.Semaphore) -> None:
    """Like `lock.acquire`, which can also be cancelled, but without the yield."""
    await trio.lowlevel.checkpoint_if_cancelled()
    try:
        lock.acquire_nowait()
    except trio.WouldBlock:
        await lock.acquire()


class UncontendedLock:
    """A lock for `async with` that only yields if it has to wait."""

    def __init__(self) -> None:
        self._lock = trio.Lock()

    async def __aenter__(self) -> None:
        await acquire(self._lock)

    async def __aexit__(self, *_exception: object) -> None:
        self._lock.release()
