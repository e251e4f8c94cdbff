"""Let tasks share the fixed costs of storing their results.

Each stored result needs a commit, an fsync and a signed receipt, on both nodes. Results that are
ready in the same event loop step share them. Tasks rarely end together by chance, so a completed
task may wait briefly for others. That is safe because nobody learns of a result before it is
stored: after a crash, a delayed task is replayed like any other that had not ended.

    long tasks    wait for the next tick of a shared interval, if many are in progress
    short tasks   wait for the tasks that use or need a slot, which end within moments

A short task's batch ends with the last task that has a slot, or after SHORT_DELAY_S if one of them
turns out to be slow. A task that runs alone is never delayed. The results of a group of trials
(`trials.py`) are ready together anyway.
"""

from collections.abc import KeysView

import trio

SHORT_DELAY_S = 0.05
# A result waits for the next multiple of the longest interval that is at most a tenth of its task's
# duration. Each interval divides the longer ones, so tasks of different durations share batches.
BATCH_INTERVALS_S = (0.2, 0.1, 0.05, 0.025)
BATCH_TASKS_MIN = 32  # with fewer tasks in progress, few would share an interval


class ResultBatches:
    """Delays the completed tasks of one agent until their batch ends."""

    def __init__(self) -> None:
        self._delays: dict[bytes, trio.CancelScope] = {}
        self._short: set[bytes] = set()  # the delayed tasks that wait for queued ones

    @property
    def delayed(self) -> KeysView[bytes]:
        return self._delays.keys()

    async def join_long(self, task_id: bytes, began_s: float) -> None:
        """Wait for at most a tenth of the task's duration. See `BATCH_INTERVALS_S`."""
        now_s = trio.current_time()
        delay_s_max = (now_s - began_s) / 10
        interval_s = next((each_s for each_s in BATCH_INTERVALS_S if each_s <= delay_s_max), None)
        if interval_s is not None:
            await self._delay(task_id, interval_s - now_s % interval_s)

    async def join_short(self, task_id: bytes) -> None:
        """Wait until `release_short`, or for at most SHORT_DELAY_S."""
        self._short.add(task_id)
        try:
            await self._delay(task_id, SHORT_DELAY_S)
        finally:
            self._short.discard(task_id)

    def release_short(self) -> None:
        while self._short:
            self._delays[self._short.pop()].cancel()

    def release(self) -> None:
        """End every delay now."""
        for delay in self._delays.values():
            delay.cancel()

    async def _delay(self, task_id: bytes, delay_s: float) -> None:
        with trio.move_on_after(delay_s) as self._delays[task_id]:
            try:
                await trio.sleep_forever()
            finally:
                del self._delays[task_id]
