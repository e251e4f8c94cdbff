"""Keep an installation within its sender's quota, and out of the reserved disk space."""

import errno
import os
import shutil
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from akshi_mesh.errors import UsageError

RESERVE_BYTES: Final = 64 << 20  # the node must still be able to write
CHARGE: Final = "charged-to"  # a file in an environment, with its sender and its size
_BLOCK_BYTES: Final = 4_096  # even an empty file or directory has a cost
# Runs before pip, which opens every wheel before it unpacks the first. A wheel cannot understate
# its size, because `zipfile` cuts each member at the declared size, and then finds a wrong CRC.
# The resource limits bound each download, and the metadata that pip decompresses in memory.
LIMIT_PIP: Final = """\
import errno, os, resource, zipfile
for kind, limit in ((resource.RLIMIT_FSIZE, {bytes_max}), (resource.RLIMIT_DATA, 2 << 30)):
    if os.uname().sysname == "Linux" and not 0 <= resource.getrlimit(kind)[0] <= limit:
        resource.setrlimit(kind, (limit, limit))
def counting(wheel, *args, original=zipfile.ZipFile.__init__, sizes=dict(), **kwargs):
    original(wheel, *args, **kwargs)
    sizes[os.path.basename(wheel.filename)] = sum(max(m.file_size, 4096) for m in wheel.filelist)
    if sum(sizes.values()) > {bytes_max}:
        raise SystemExit(OSError(errno.EFBIG, "too large"))
zipfile.ZipFile.__init__ = counting
"""


class LibrariesTooLarge(UsageError):
    """The libraries do not fit into their sender's quota."""

    def __init__(self, bytes_max: int) -> None:
        super().__init__(
            f"the sender's libraries would exceed its limit of {bytes_max >> 20} MiB",
            hint="remove one of its agents; unused libraries are deleted after a day",
        )


@dataclass(frozen=True, slots=True)
class LibraryQuota:
    """A limit on the total size of the environments that were installed for one sender."""

    sender: str
    bytes_max: int

    def left_bytes(self, environments: Path) -> int:
        charges = (file.read_text().rpartition(" ") for file in environments.glob(f"*/{CHARGE}"))
        used_bytes = sum(int(size) for sender, _, size in charges if sender == self.sender)
        return max(0, self.bytes_max - used_bytes)

    def charge(self, new: Path, environments: Path) -> None:
        """Record the size of a new environment, with its bytecode. Raises LibrariesTooLarge."""
        size_bytes = sum(max(path.lstat().st_size, _BLOCK_BYTES) for path in new.rglob("*"))
        if size_bytes > self.left_bytes(environments):
            raise LibrariesTooLarge(self.bytes_max)
        (new / CHARGE).write_text(f"{self.sender} {size_bytes}")


def require_room(folder: Path) -> int:
    """Return the free bytes beyond the reserved disk space. Raises OSError if there are none."""
    usage = shutil.disk_usage(folder)
    if not usage.total:  # some FUSE file systems report no sizes
        return sys.maxsize
    if usage.free <= RESERVE_BYTES:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
    return usage.free - RESERVE_BYTES
