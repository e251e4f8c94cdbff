"""Let SQLite use a database whose two files were passed as open descriptors.

SQLite opens its log by name on first use, but a jailed process cannot open files. So the few system
calls of SQLite that take a name are replaced by functions that know only two names. All other calls
go to the kernel at their normal cost.
"""

import ctypes
import errno
import fcntl
import os
from collections.abc import Callable
from typing import Final

import apsw

from sandbox.kernel import libc

# And "/database-wal"; absolute, so that SQLite does not ask for the working directory.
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
    """Limit SQLite to DATABASE and its log. Call this before entering the jail."""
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
        # SQLite gives an empty log this mode, unless it is 0.
        ctypes.memset(buffer, 0, _STAT_BYTES.get(machine, _STAT_BYTES_MIN))
        return 0

    def fstat_(descriptor: int, buffer: int) -> int:
        # The fstat of libc uses an empty name, and the jail forbids calls with names.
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
