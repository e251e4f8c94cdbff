"""Find out how much memory this machine, container or service has."""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path


def total_bytes(root: Path = Path("/")) -> int:
    """Return the size of physical memory, or the lowest cgroup limit that applies to this process.

    `root` is the directory that contains `proc` and `sys`.
    """
    limits = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    for group, is_v2 in own_groups("memory", root):
        file = group / ("memory.max" if is_v2 else "memory.limit_in_bytes")
        with suppress(OSError, ValueError):  # a cgroup without a limit has "max" or no file
            limits.append(int(file.read_text()))
    return min(limits)


def own_groups(controller: str, root: Path) -> Iterator[tuple[Path, bool]]:
    """Yield the folders of this process's cgroup and its ancestors, and whether each is v2."""
    try:
        lines = os.fsdecode((root / "proc/self/cgroup").read_bytes()).splitlines()
    except OSError:
        return
    for line in lines:
        controllers, _, path = line.partition(":")[2].partition(":")
        own = Path(path.lstrip("/"))
        for group in (own, *own.parents):
            if not controllers:
                yield root / "sys/fs/cgroup" / group, True
            elif controller in controllers.split(","):
                yield root / "sys/fs/cgroup" / controller / group, False
