"""Keep a file in memory in huge pages.

The kernel maps, copies and unmaps neighbouring parts of a huge page in one step. With small pages,
that work is a fifth of a fork's cost. Source: MADV_COLLAPSE in madvise(2), since Linux 6.1.
"""

import contextlib
import mmap
import os
from typing import Final

from sandbox.kernel import libc

HUGE_BYTES: Final = 2 << 20
_MADV_COLLAPSE: Final = 25
_MAP_FIXED: Final = 0x10
_NUMBERS: Final = {"x86_64": (9, 28, 11), "aarch64": (222, 233, 215)}  # mmap, madvise, munmap


def gather(descriptor: int) -> None:
    """Move the content of a memfd into huge pages, as far as the kernel can and has some."""
    if (numbers := _NUMBERS.get(os.uname().machine)) is None:
        return
    map_, advise, unmap = numbers
    size = os.fstat(descriptor).st_size // HUGE_BYTES * HUGE_BYTES
    with contextlib.suppress(OSError):
        room = libc.syscall(map_, 0, size + HUGE_BYTES, 0, mmap.MAP_PRIVATE | mmap.MAP_ANON, -1, 0)
        try:
            at, flags = room + -room % HUGE_BYTES, mmap.MAP_PRIVATE | _MAP_FIXED
            libc.syscall(map_, at, size, mmap.PROT_READ, flags, descriptor, 0)
            libc.syscall(advise, at, size, _MADV_COLLAPSE)
        finally:
            libc.syscall(unmap, room, size + HUGE_BYTES)
