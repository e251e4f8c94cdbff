"""Let SQLite use a database and WAL that were passed as open descriptors.

SQLite opens its WAL by name on first use, but a jailed process cannot open files. We therefore
override the few SQLite system calls that take a path with versions that know only those two files.
All other calls go directly to the kernel.
"""

import ctypes
import errno
import fcntl
import os
from collections.abc import Callable
from typing import Final

import apsw

from sandbox.kernel import libc

# The WAL is "/database-wal". The path is absolute, so that SQLite does not call getcwd.
DATABASE: Final = "/database"
_DESCRIPTOR_MIN: Final = 3  # SQLite refuses descriptors that could be standard streams
_STAT_BYTES: Final = {"x86_64": 144, "aarch64": 128}  # of struct stat
_STAT_BYTES_MIN: Final = 64  # on any system; mode, owner and group lie within them
_FSTAT: Final = {"x86_64": 5, "aarch64": 80}

_Path = ctypes.c_char_p
_Int = ctypes.c_int
_Buffer = ctypes.c_void_p
_kept: list[object] = []  # keeps the callbacks alive, because SQLite holds only raw pointers


def use(database: int, log: int) -> None:
    """Redirect SQLite's file access to these descriptors. Call before entering the jail."""
    files = {DATABASE.encode(): database, f"{DATABASE}-wal".encode(): log}
    machine = os.uname().machine if libc.LINUX else ""
    fstat = _FSTAT.get(machine)

    def open_(path: bytes, _flags: int, _mode: int) -> int:
        if path not in files:
            return _fail(errno.ENOENT)
        return fcntl.fcntl(files[path], fcntl.F_DUPFD_CLOEXEC, _DESCRIPTOR_MIN)

    def access(path: bytes, _mode: int) -> int:
        is_there = path in files and os.lseek(files[path], 0, os.SEEK_END) > 0
        return 0 if is_there else _fail(errno.ENOENT)

    def stat(path: bytes, buffer: int) -> int:
        if path not in files:
            return _fail(errno.ENOENT)
        # Report mode 0, or SQLite would try to apply the mode to an empty WAL.
        ctypes.memset(buffer, 0, _STAT_BYTES.get(machine, _STAT_BYTES_MIN))
        return 0

    def fstat_(descriptor: int, buffer: int) -> int:
        # libc implements fstat with a path-based call, which the jail forbids.
        assert fstat is not None
        return libc.syscall(fstat, descriptor, buffer)

    def unlink(path: bytes) -> int:
        if path not in files:
            return _fail(errno.ENOENT)
        os.ftruncate(files[path], 0)
        return 0

    def absent(*_: object) -> int:
        return _fail(errno.ENOENT)

    system = apsw.VFS("akshi", "unix-excl")
    _replace(system, "open", open_, _Path, _Int, _Int)
    _replace(system, "access", access, _Path, _Int)
    _replace(system, "stat", stat, _Path, _Buffer)
    _replace(system, "lstat", absent, _Path, _Buffer)
    _replace(system, "readlink", absent, _Path, _Buffer, ctypes.c_size_t)
    _replace(system, "unlink", unlink, _Path)
    if fstat is not None:
        _replace(system, "fstat", fstat_, _Int, _Buffer)


def _replace(system: apsw.VFS, name: str, call: Callable[..., int], *types: type) -> None:
    function = ctypes.CFUNCTYPE(_Int, *types, use_errno=True)(call)
    _kept.append(function)
    address = ctypes.cast(function, ctypes.c_void_p).value
    assert address is not None
    assert system.xSetSystemCall(name, address), f"SQLite calls no {name}"


def _fail(number: int) -> int:
    ctypes.set_errno(number)
    return -1
