"""Reserve disk space for urgent writes: all that stops work or takes a right away.

The reserve is a file of 16 MiB without content. If the disk is full, the node shortens this file
for the duration of one urgent write. That write does not wait in between, so the rest of the node
has next to no time to take the space. Afterwards the node reserves the remaining space again at
once, and the rest when the disk has space again.
"""

import contextlib
import os
import threading
from collections.abc import Iterator
from pathlib import Path

from identity import urgent_writes

RESERVED_BYTES = 16 << 20
_STEP_BYTES = 1 << 20
_PAGE_BYTES = 4_096
_ENOUGH_BYTES = 4 << 20  # for the largest urgent write: `stop` holds 50,000 tasks
_LENDING = threading.RLock()  # runtime.toml is written in a thread


class DiskReserve:
    """The reserve file at `path`."""

    def __init__(self, path: Path, *, size: int = RESERVED_BYTES) -> None:
        self._path = path
        self._size = size

    @property
    def held_bytes(self) -> int:
        """Return the number of reserved bytes."""
        try:
            return self._path.stat().st_size
        except FileNotFoundError:
            return 0

    def fill(self) -> None:
        """Extend the reserve to its full size if the disk has twice the missing space.

        On a small disk, the first reserve takes at most a quarter of the free space.
        """
        missing = self._size - self.held_bytes
        try:
            disk = os.statvfs(self._path.parent)
        except OSError:
            return  # the next write reports the problem
        free = disk.f_bavail * disk.f_frsize
        if free >= 2 * missing:
            self._take(self._size)
        elif not self.held_bytes:
            self._take(free // 4)

    @contextlib.contextmanager
    def lent(self) -> Iterator[None]:
        """Free the space for the block, then reserve the remaining space again."""
        with _LENDING:
            held = self.held_bytes
            with contextlib.suppress(OSError):
                os.truncate(self._path, 0)
            try:
                yield
            finally:
                self._take(held)

    def lent_if_full(self) -> contextlib.AbstractContextManager[None]:
        """Do the same as `lent` if the disk, or the quota of this user, is nearly full."""
        return contextlib.nullcontext() if self._has_room() else self.lent()

    def urgent(self) -> contextlib.AbstractContextManager[None]:
        """Lend the space to each commit and each replaced file of the block, which may await."""
        return urgent_writes.urgent(self.lent_if_full)

    def _has_room(self) -> bool:
        """Try to allocate, since `statvfs` knows no quota. True, too, if there is no reserve."""
        with _LENDING:
            try:
                descriptor = os.open(self._path, os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW)
            except OSError:
                return True
            held = os.fstat(descriptor).st_size
            try:
                _allocate(descriptor, held, _ENOUGH_BYTES)
            except OSError:
                return False
            finally:
                with contextlib.suppress(OSError):
                    os.ftruncate(descriptor, held)
                os.close(descriptor)
        return True

    def _take(self, size: int) -> None:
        """Reserve `size` bytes, or as many as the disk has."""
        held = self.held_bytes
        with contextlib.suppress(OSError):  # the disk may be full
            flags = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW
            descriptor = os.open(self._path, flags, 0o600)
            try:
                step = _STEP_BYTES
                while held < size and step >= _PAGE_BYTES:
                    step = min(step, size - held)
                    try:
                        _allocate(descriptor, held, step)
                        held += step
                    except OSError:
                        step //= 2  # take the last page, too, or other programs would
            finally:
                os.close(descriptor)


def _allocate(descriptor: int, start: int, size: int) -> None:
    if hasattr(os, "posix_fallocate"):
        os.posix_fallocate(descriptor, start, size)
    else:  # macOS
        os.pwrite(descriptor, bytes(size), start)
