"""Decide how many tasks may wait for each of an agent's slots, unless it has trials.

The measure is `WorkerLease.work_s`, which counts a guest's fuel instead of its elapsed time. Short
tasks would otherwise look long on a busy machine, which is when batches matter most.
"""

# While tasks are short, a few are prefetched for each worker, so that it can start the next one
# before the previous result is stored.
AHEAD_MAX = 8  # tasks per worker, including the running one
AHEAD_S = 0.05  # their total expected run time, which other tasks may have to wait
# The weight of each task in the moving average of run times. A task that only waited for a shared
# commit barely moves the average, but one that takes 125 ms turns prefetching off.
_WEIGHT = 0.2


class RunTimes:
    """A moving average of how long an agent's tasks compute. It starts out as "not short"."""

    def __init__(self) -> None:
        self.expected_s = AHEAD_S

    def add(self, computed_s: float) -> None:
        self.expected_s += _WEIGHT * (computed_s - self.expected_s)

    @property
    def tasks_per_worker(self) -> int:
        """How many tasks one worker should have at a time, including the running one."""
        return max(1, min(AHEAD_MAX, int(AHEAD_S / max(self.expected_s, AHEAD_S / AHEAD_MAX))))
