"""Move memory into huge pages, as far as the kernel can and has some.

The kernel maps, copies and unmaps neighbouring parts of a huge page in one step. With small pages,
that work is a quarter of a fork's cost. Source: MADV_COLLAPSE in madvise(2), since Linux 6.1.
"""

import contextlib
import os
from pathlib import Path
from typing import Final

from sandbox.kernel import libc, seccomp

HUGE_BYTES: Final = 2 << 20
_MADV_COLLAPSE: Final = 25
_PROT_NONE = 0
_PROT_READ = 1
_MAP_PRIVATE = 0x2
_MAP_FIXED = 0x10
_MAP_ANONYMOUS = 0x20


def gather_file(of: seccomp.Table, descriptor: int) -> None:
    """Move the content of a memfd. Its mapping for this must begin with a huge page."""
    size = os.fstat(descriptor).st_size
    map_ = of.numbers["mmap"]
    with contextlib.suppress(OSError):
        room = libc.syscall(
            map_, 0, size + HUGE_BYTES, _PROT_NONE, _MAP_PRIVATE | _MAP_ANONYMOUS, -1, 0
        )
        try:
            at = room + -room % HUGE_BYTES
            libc.syscall(map_, at, size, _PROT_READ, _MAP_PRIVATE | _MAP_FIXED, descriptor, 0)
            _gather(of, at, at + size)
        finally:
            libc.syscall(of.numbers["munmap"], room, size + HUGE_BYTES)


def gather_heap(of: seccomp.Table) -> None:
    """Move the heap of this process."""
    with contextlib.suppress(OSError):
        for line in Path("/proc/self/maps").read_bytes().splitlines():
            if line.endswith(b"[heap]"):
                start, end = line.split()[0].split(b"-")
                _gather(of, int(start, 16), int(end, 16))


def _gather(of: seccomp.Table, start: int, end: int) -> None:
    libc.syscall(of.numbers["madvise"], start, end - start, _MADV_COLLAPSE)
