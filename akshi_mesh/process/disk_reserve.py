"""Reserve disk space for urgent writes, which stop work or revoke a permission.

The reserve is a preallocated 16 MiB file. On a full disk, the node truncates it for the duration of
one urgent write. That write never yields to the event loop, so other work has almost no chance to
use the space. The node then immediately reclaims what is left, and the rest once space is
available.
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
_ENOUGH_BYTES = 4 << 20  # fits the largest urgent write: `stop` pausing 50,000 tasks
_LENDING = threading.RLock()  # runtime.toml is written in a thread


class DiskReserve:
    """A preallocated file whose space is released for urgent writes on a full disk."""

    def __init__(self, path: Path, *, size: int = RESERVED_BYTES) -> None:
        self._path = path
        self._size = size

    @property
    def held_bytes(self) -> int:
        try:
            return self._path.stat().st_size
        except FileNotFoundError:
            return 0

    def fill(self) -> None:
        """Preallocate the file that reserves disk space for emergencies.

        The file grows to its full size if that uses at most half of the free disk space. If the
        disk is fuller than that, an empty file grows to a quarter of the free space, and a nonempty
        file is left as it is.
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
        """Release the reserved disk space during the block, then reclaim as much as possible."""
        with _LENDING:
            held = self.held_bytes
            with contextlib.suppress(OSError):
                os.truncate(self._path, 0)
            try:
                yield
            finally:
                self._take(held)

    def released_if_full(self) -> contextlib.AbstractContextManager[None]:
        """Release the reserve during the block, but only if the disk or quota is nearly full."""
        return contextlib.nullcontext() if self._has_room() else self.lent()

    def urgent(self) -> contextlib.AbstractContextManager[None]:
        """Return a context manager in which writes may use the reserved space on a full disk.

        This covers database commits and file replacements. The block may await.
        """
        return urgent_writes.urgent(self.released_if_full)

    def _has_room(self) -> bool:
        """Return whether an urgent write would fit on the disk without using the reserved space.

        This tries to grow the reserve file, because `statvfs` ignores disk quotas. If that file
        cannot be opened, there is no space to release anyway, and the result is True.
        """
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
        """Grow the reserve to `size` bytes, or as far as free space allows."""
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
                        step //= 2  # claim even the last page, before other programs do
            finally:
                os.close(descriptor)


def _allocate(descriptor: int, start: int, size: int) -> None:
    if hasattr(os, "posix_fallocate"):
        os.posix_fallocate(descriptor, start, size)
    else:  # macOS
        os.pwrite(descriptor, bytes(size), start)
