"""Tell a loop that handles items in one step of the event loop when it should yield.

Items in one step share a transaction, so a longer step makes each of them cheaper. If steps were
measured on the wall clock, a busy machine would shorten them whenever it preempts the node, and so
raise the cost of a task just when CPU time is scarce. They are therefore measured in CPU time. But
a stalled disk costs no CPU time, so the wall clock has a limit too.
"""

import time
from collections.abc import Callable
from typing import Final

WALL_FACTOR: Final = 4  # a process rarely gets less than a quarter of a CPU


def time_slice(cpu_s: float) -> Callable[[], bool]:
    """Start a slice of `cpu_s` seconds, and return a function that says whether it is over."""
    cpu_until_s = time.thread_time() + cpu_s
    wall_until_s = time.perf_counter() + WALL_FACTOR * cpu_s
    return lambda: time.thread_time() >= cpu_until_s or time.perf_counter() >= wall_until_s
