"""What the root directory of the wider jail has in addition: its workspace, /proc and terminals.

Each function takes `stage`, where the new root is built. No mount point may lie below a directory
that an agent has written: the launcher, perhaps as root, would follow its links. So `tmp` is new
at each start, and the directories that are kept are mounted after all else.
"""

import os
import struct
from typing import Final

from sandbox.jail import calls
from sandbox.jail.policy import WORK_DIRECTORIES
from sandbox.kernel import landlock, libc
from sandbox.kernel.seccomp import Table

RULES: Final = (
    *((inside, landlock.WORK) for inside in WORK_DIRECTORIES.values()),
    ("/proc", landlock.READ),
    ("/dev/pts", landlock.CONTROL | landlock.READ),
    ("/", landlock.LIST),  # tools search the directories above the project for their settings
)
_RDONLY, _NOSUID, _NODEV, _NOEXEC, _BIND = 1, 2, 4, 8, 4_096  # as MS_* and as MOUNT_ATTR_*
_AT_FDCWD: Final = -100 & 0xFFFF_FFFF_FFFF_FFFF
# What tool chains read in /proc besides their processes. The rest is about the host, and empty.
_SHOWN: Final = frozenset(
    {"self", "thread-self", "mounts", "net"}  # links into the directory of the process
    | {"cpuinfo", "filesystems", "loadavg", "meminfo", "stat", "sys", "uptime", "version"}
)
_LINKS: Final = {
    "ptmx": "pts/ptmx",
    "fd": "/proc/self/fd",
    "stdin": "fd/0",
    "stdout": "fd/1",
    "stderr": "fd/2",
    "zero": "full",  # it gives zeros too, but no shared memory that nobody is charged for
}
_TERMINALS: Final = b"newinstance,ptmxmode=0666,max=64"


def add_directories(
    of: Table, stage: str, workspace: str, *names: str, is_read_only: bool = False
) -> None:
    """Mount these directories of `workspace`, for changing and executing their files."""
    packed = struct.pack("=4Q", _NOSUID | _NODEV | (_RDONLY if is_read_only else 0), 0, 0, 0)
    for name in names:
        where = stage + WORK_DIRECTORIES[name]
        os.makedirs(where, exist_ok=True)
        _mount(of, f"{workspace}/{name}", where, _BIND)
        set_attributes = calls.number_of("mount_setattr", of)
        libc.syscall(set_attributes, _AT_FDCWD, where.encode(), 0, packed, len(packed))


def add_proc(of: Table, stage: str) -> None:
    """Mount the /proc of this process namespace, which only a process in it can do."""
    proc = f"{stage}/proc"
    empty = f"{stage}/.empty"
    os.mkdir(proc)
    _mount(of, "proc", proc, _RDONLY | _NOSUID | _NODEV | _NOEXEC, b"hidepid=ptraceable")
    os.mkdir(empty)
    os.close(os.open(f"{empty}.file", os.O_WRONLY | os.O_CREAT, 0o444))
    for name in os.listdir(proc):
        if name not in _SHOWN and not name.isdigit() and not os.path.islink(f"{proc}/{name}"):
            cover = empty if os.path.isdir(f"{proc}/{name}") else f"{empty}.file"
            _mount(of, cover, f"{proc}/{name}", _BIND)


def add_terminals(of: Table, stage: str) -> None:
    """Mount terminals of its own, and make the usual links in /dev."""
    os.makedirs(f"{stage}/dev/pts")
    _mount(of, "devpts", f"{stage}/dev/pts", _NOSUID | _NOEXEC, _TERMINALS)
    for name, target in _LINKS.items():
        os.symlink(target, f"{stage}/dev/{name}")


def _mount(of: Table, source: str, where: str, flags: int, options: bytes | None = None) -> None:
    """Mount the path `source`, or a new file system of the kind `source`."""
    name = os.fsencode(source)
    libc.syscall(calls.number_of("mount", of), name, os.fsencode(where), name, flags, options)
