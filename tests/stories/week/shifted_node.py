"""A node whose clock is ahead by the seconds in a file, so that a week passes in a minute.

    shifted_node.py FILE run …

To the node, each change of the file looks like a sleep of its machine.
"""

import mmap
import struct
import sys
import time
from pathlib import Path

OFFSET = struct.Struct("q")


def _run_node(path):
    with Path(path).open("rb") as file:
        memory = mmap.mmap(file.fileno(), OFFSET.size, prot=mmap.PROT_READ)
    time_ns = time.time_ns
    clock_gettime = time.clock_gettime

    def ahead_s():
        return OFFSET.unpack(memory)[0]

    def shifted(clock):
        return clock_gettime(clock) + (ahead_s() if clock == time.CLOCK_BOOTTIME else 0)

    time.time_ns = lambda: time_ns() + ahead_s() * 10**9
    time.time = lambda: time.time_ns() / 10**9
    time.clock_gettime = shifted

    from akshi_mesh.assistant.channels import telegram
    from akshi_mesh.features.schedule import service
    from akshi_mesh.program.main import main

    # These waits use the monotonic clock, which does not jump.
    service.POLL_S_MAX = 0.2
    telegram.BURST_MESSAGES = 1_000
    return main()


if __name__ == "__main__":
    sys.exit(_run_node(sys.argv.pop(1)))
