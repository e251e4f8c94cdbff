"""The extra mounts of the workspace jail: the workspace, /proc and pseudoterminals.

Each function takes `stage`, where the new root is being built. No mount point may be inside an
agent-written directory, because the launcher, possibly as root, would follow symlinks there. That
is why `tmp` is recreated on every start, and persistent directories are mounted last.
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
_RDONLY, _NOSUID, _NODEV, _NOEXEC, _BIND = 1, 2, 4, 8, 4_096  # MS_* and MOUNT_ATTR_* values
_AT_FDCWD: Final = -100 & 0xFFFF_FFFF_FFFF_FFFF
# The /proc entries that toolchains need. The others describe the host, and are masked.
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
    "zero": "full",  # also reads as zeros, but cannot be mapped as unaccounted shared memory
}
_TERMINALS: Final = b"newinstance,ptmxmode=0666,max=64"


def add_directories(
    of: Table, stage: str, workspace: str, *names: str, is_read_only: bool = False
) -> None:
    """Bind-mount the workspace subdirectories `names` into the jail, allowing execution."""
    packed = struct.pack("=4Q", _NOSUID | _NODEV | (_RDONLY if is_read_only else 0), 0, 0, 0)
    for name in names:
        where = stage + WORK_DIRECTORIES[name]
        os.makedirs(where, exist_ok=True)
        _mount(of, f"{workspace}/{name}", where, _BIND)
        set_attributes = calls.number_of("mount_setattr", of)
        libc.syscall(set_attributes, _AT_FDCWD, where.encode(), 0, packed, len(packed))


def add_proc(of: Table, stage: str) -> None:
    """Mount /proc in the jail's root directory `stage`, hiding entries that describe the host.

    The caller must be inside the new PID namespace.
    """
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
    """Mount a private devpts instance, and create the usual symlinks in /dev."""
    os.makedirs(f"{stage}/dev/pts")
    _mount(of, "devpts", f"{stage}/dev/pts", _NOSUID | _NOEXEC, _TERMINALS)
    for name, target in _LINKS.items():
        os.symlink(target, f"{stage}/dev/{name}")


def _mount(of: Table, source: str, where: str, flags: int, options: bytes | None = None) -> None:
    """Bind-mount the path `source`, or mount a new file system of the type `source`."""
    name = os.fsencode(source)
    libc.syscall(calls.number_of("mount", of), name, os.fsencode(where), name, flags, options)
