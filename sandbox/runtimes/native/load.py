"""Check whether a program has capacity for another task. Hitting a limit kills all its tasks."""

from contextlib import suppress
from pathlib import Path
from typing import Final

from sandbox.jail.memory import number_after
from sandbox.runtimes.native.image import THREADS_MAX

FULL: Final = 0.8  # fraction of a limit; waiting tasks need the rest when they resume
_CONNECTION_BYTES: Final = 680 << 10  # two sockets and a descriptor, as the launcher counts them
_PROCESSES_MAX: Final = 16  # to inspect; a program with more processes counts as full


def is_crowded(launcher: int, connections: int, memory_bytes: int) -> bool:
    """Return whether the program started by `launcher` is near its memory or thread limit.

    This takes about 0.1 ms per process, regardless of the number of threads.
    """
    used = connections * _CONNECTION_BYTES
    data = 0
    threads = 0
    found = [launcher]
    for pid in found:  # the list grows during iteration
        if len(found) > _PROCESSES_MAX:
            return True
        with suppress(OSError):  # the process exited
            found += map(int, Path(f"/proc/{pid}/task/{pid}/children").read_bytes().split())
            status = Path(f"/proc/{pid}/status").read_bytes()
            if pid != launcher:
                used += number_after(b"\nVmRSS:", status) << 10
            data = max(data, number_after(b"\nVmData:", status) << 10)  # includes thread stacks
            threads += number_after(b"\nThreads:", status)
    return max(used, data) > FULL * memory_bytes or threads > FULL * THREADS_MAX
