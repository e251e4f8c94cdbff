"""Find out how many CPUs this machine, container or service may use."""

import os
import sys
from contextlib import suppress
from pathlib import Path

from sandbox.kernel.machine_memory import own_groups


def usable() -> int:
    """Return the number of CPUs that this process can keep busy."""
    count = len(os.sched_getaffinity(0)) if sys.platform == "linux" else os.cpu_count() or 1
    return min(count, quota() or count)


def quota(root: Path = Path("/")) -> int | None:
    """Return the lowest CPU quota of this process's cgroups, rounded up to whole CPUs, if any.

    `root` is the directory that contains `proc` and `sys`.
    """
    quotas = []
    for group, is_v2 in own_groups("cpu", root):
        names = ("cpu.max",) if is_v2 else ("cpu.cfs_quota_us", "cpu.cfs_period_us")
        with suppress(OSError, ValueError):  # a cgroup without a quota has "max", -1 or no file
            text = " ".join((group / name).read_text() for name in names)
            quota_us, period_us = map(int, text.split())
            if quota_us > 0 and period_us > 0:
                quotas.append(-(-quota_us // period_us))
    return min(quotas, default=None)
