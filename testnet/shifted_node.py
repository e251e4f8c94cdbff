"""The program of a node that runs on a `ShiftedClock`."""

import mmap
import sys
import time
from pathlib import Path

from testnet.clock import OFFSETS

# An ordinary node takes up to 30 s to notice a jump. It rounds this wait down to a whole second.
SCHEDULE_POLL_S = 1.0


def run_node() -> None:
    """Run `akshi-node` with the clock whose file is the first argument."""
    with Path(sys.argv.pop(1)).open("rb") as file:
        memory = mmap.mmap(file.fileno(), OFFSETS.size, access=mmap.ACCESS_READ)
    true_time_ns = time.time_ns
    true_gettime = time.clock_gettime
    # The node distrusts a jump of the wall clock for an hour, unless this clock jumps too.
    with_sleep = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)

    def gettime(clock: int, /) -> float:
        slept_ns: int = OFFSETS.unpack(memory)[1] if clock == with_sleep else 0
        return true_gettime(clock) + slept_ns / 1e9

    time.time_ns = lambda: true_time_ns() + OFFSETS.unpack(memory)[0]
    time.time = lambda: time.time_ns() / 1e9
    time.clock_gettime = gettime

    from akshi_mesh.features.schedule import service
    from akshi_mesh.program.main import main

    service.POLL_S_MAX = SCHEDULE_POLL_S  # type: ignore[misc]
    sys.exit(main())
