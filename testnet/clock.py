"""Run a node on a clock that a test can shift, through a small file that both processes share."""

import mmap
import struct
import sys
import time
from pathlib import Path

from testnet.processes import NodeProcess

# In nanoseconds: the offset of the wall clock, and the total time that the machine has "slept".
_OFFSETS = struct.Struct("qq")
_COMMAND = (sys.executable, "-I", "-c", "from testnet.clock import run_node; run_node()")
# An ordinary node takes up to 30 s to notice a jump. It rounds this wait down to a whole second.
SCHEDULE_POLL_S = 1.0


class ShiftedClock:
    """The clock of `node`. Create it before the node is launched."""

    def __init__(self, node: NodeProcess) -> None:
        self._path = node.home.path.with_name(f".{node.name}.clock")
        self._path.write_bytes(_OFFSETS.pack(0, 0))
        self._error_ns = 0
        node.command = (*_COMMAND, str(self._path))

    def shift(self, seconds: float) -> None:
        """Let time pass, as if the machine had slept. A negative value sets the wall clock back."""
        shift_ns = round(seconds * 1e9)
        self._move(shift_ns, max(0, shift_ns))

    def set_error(self, seconds: float) -> None:
        """Make the wall clock wrong by `seconds`, without letting time pass. Zero corrects it."""
        error_ns = round(seconds * 1e9)
        self._move(error_ns - self._error_ns, 0)
        self._error_ns = error_ns

    def _move(self, step_ns: int, sleep_ns: int) -> None:
        with self._path.open("r+b") as file:  # truncating a mapped file would crash the node
            wall_ns, slept_ns = _OFFSETS.unpack(file.read())
            file.seek(0)
            file.write(_OFFSETS.pack(wall_ns + step_ns, slept_ns + sleep_ns))


def run_node() -> None:
    """Run `akshi-node` with the clock whose file is the first argument."""
    with Path(sys.argv.pop(1)).open("rb") as file:
        memory = mmap.mmap(file.fileno(), _OFFSETS.size, access=mmap.ACCESS_READ)
    true_time_ns = time.time_ns
    true_gettime = time.clock_gettime
    # The node distrusts a jump of the wall clock for an hour, unless this clock jumps too.
    with_sleep = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)

    def gettime(clock: int, /) -> float:
        slept_ns: int = _OFFSETS.unpack(memory)[1] if clock == with_sleep else 0
        return true_gettime(clock) + slept_ns / 1e9

    time.time_ns = lambda: true_time_ns() + _OFFSETS.unpack(memory)[0]
    time.time = lambda: time.time_ns() / 1e9
    time.clock_gettime = gettime

    from akshi_mesh.features.schedule import service
    from akshi_mesh.program.main import main

    service.POLL_S_MAX = SCHEDULE_POLL_S  # type: ignore[misc]
    sys.exit(main())
