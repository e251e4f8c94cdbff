"""Run a node on a clock that a test can shift, through a small file that both processes share."""

import struct
import sys

from testnet.processes import NodeProcess

# In nanoseconds: the offset of the wall clock, and the total time that the machine has "slept".
OFFSETS = struct.Struct("qq")
_COMMAND = (sys.executable, "-I", "-c", "from testnet.shifted_node import run_node; run_node()")


class ShiftedClock:
    """The clock of `node`. Create it before the node is launched."""

    def __init__(self, node: NodeProcess) -> None:
        self._path = node.home.path.with_name(f".{node.name}.clock")
        self._path.write_bytes(OFFSETS.pack(0, 0))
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
            wall_ns, slept_ns = OFFSETS.unpack(file.read())
            file.seek(0)
            file.write(OFFSETS.pack(wall_ns + step_ns, slept_ns + sleep_ns))
