"""Track the pages that a guest writes, so that a restore can overwrite them in place.

Discarding a guest's memory costs the next task a page fault for all that it touches. Copying back
only the written pages is much cheaper. So the barrier makes the memory read-only. The first write
to a page raises SIGSEGV, whose handler saves the page and makes it writable, and the CPU then
repeats the write. Only saved pages are writable, so no write can be missed.

The handler is Python code. That is safe because the signal is synchronous: it interrupts the guest,
or wasmtime while it copies into the guest's memory, but never the interpreter or `malloc`.

Two simpler designs do not work. /proc/PID/pagemap lists the written pages, but an ordinary user can
only open it while the process is dumpable. Comparing pages with their originals misses over half
of them, because a reference count returns to its old value, and the other pages would still have
to be discarded.
"""

import ctypes
import mmap
import signal
from collections.abc import Callable
from typing import Final

from sandbox.kernel import libc, seccomp

# A short task writes 1 MiB. Each saved page is held twice, and copied after every task.
SAVED_BYTES_MAX: Final = 4 << 20
_READ_WRITE: Final = mmap.PROT_READ | mmap.PROT_WRITE
_Handler: Final = ctypes.CFUNCTYPE(None, ctypes.c_int, ctypes.c_void_p, ctypes.c_void_p)


class WriteBarrier:
    """Saves each page before its first write. Only one barrier in a process may be active.

    `memories` returns the addresses that the guest's memories have at the time of the call.
    """

    def __init__(self, lock: seccomp.Table, memories: Callable[[], list[range]]) -> None:
        self._mprotect = lock.numbers["mprotect"]
        self._memories = memories
        self._handler = _Handler(self._on_fault)
        self._previous_action = b""
        self._saved: dict[int, tuple[memoryview, bytes]] = {}  # each page and its original
        self.is_active = False

    def start(self) -> None:
        """Begin to track writes. Raises OSError."""
        self._previous_action = libc.sigaction(signal.SIGSEGV, libc.action_of(self._handler))
        for memory in self._memories():
            self._protect(memory, mmap.PROT_READ)
        self.is_active = True

    def stop(self) -> None:
        """Forget the saved pages, and allow all writes again. Raises OSError."""
        if self.is_active:
            self.is_active = False
            libc.sigaction(signal.SIGSEGV, self._previous_action)
            self._saved.clear()
            for memory in self._memories():
                self._protect(memory, _READ_WRITE)

    def undo_writes(self) -> None:
        """Undo every write since `start`. The barrier must be active."""
        for page, original in self._saved.values():
            page[:] = original

    def _on_fault(self, _signal: int, info: int, _context: int) -> None:
        """Save the page, or else stop. An illegal access then repeats, and wasmtime traps it."""
        address = ctypes.c_size_t.from_address(info + libc.FAULT_ADDRESS_AT).value
        start = address - address % mmap.PAGESIZE
        try:
            # A memory can move when it grows, and a guard region can then take its old addresses.
            # Making that region writable would let the guest out, so never use cached addresses.
            is_in_guest = any(address in memory for memory in self._memories())
            has_room = len(self._saved) * mmap.PAGESIZE < SAVED_BYTES_MAX
            if is_in_guest and has_room and start not in self._saved:
                page = memoryview((ctypes.c_ubyte * mmap.PAGESIZE).from_address(start)).cast("B")
                self._saved[start] = (page, bytes(page))
                self._protect(range(start, start + mmap.PAGESIZE), _READ_WRITE)
                return
        except MemoryError, OSError:
            pass  # the next restore discards the memory instead
        self.stop()

    def _protect(self, pages: range, access: int) -> None:
        libc.syscall(self._mprotect, pages.start, len(pages), access)
