"""Keep a backup or a restore from filling the disk.

A backup is compressed and may be forged, so its size is only known once it has been unpacked.
A restore therefore checks the free space before each write.
"""

import errno
import shutil
from pathlib import Path
from typing import Final

from akshi_mesh.errors import Refused
from akshi_mesh.presentation.human import size

# Covers the directories that one write may create, and the changes to the restored database.
MARGIN_BYTES: Final = 4 << 20
SPARE_BYTES: Final = 64 << 20  # the node must still be able to write while it is backed up


def require_space(folder: Path, needed_bytes: int) -> None:
    """Raise Refused unless `needed_bytes` more fit on the disk of `folder`."""
    usage = shutil.disk_usage(folder)
    is_known = usage.total > 0  # some FUSE file systems report no sizes
    if is_known and usage.free < needed_bytes + MARGIN_BYTES:
        raise Refused(
            f"not enough disk space for the backup's files in {folder}: "
            f"only {size(usage.free)} were left",
            hint="free some space on that disk; if the node was much smaller, use another backup",
        )


def keep_reserve(folder: Path, needed_bytes: int, reserve_bytes: int = SPARE_BYTES) -> None:
    """Raise OSError unless `reserve_bytes` stay free after `needed_bytes` more go into `folder`."""
    usage = shutil.disk_usage(folder)
    if usage.total > 0 and usage.free < needed_bytes + reserve_bytes:
        raise OSError(
            errno.ENOSPC,
            "the disk is nearly full, and the node needs the rest; "
            "free some space, or move large files out of the agents' folders",
        )
