"""Rename files without losing another process's changes, where the file system supports that.

Python's `os` module wraps neither `renameat2` (Linux) nor `renameatx_np` (macOS), so this uses
ctypes. `directory` is an open file descriptor, and both names are relative to it.
"""

import ctypes
import errno
import fcntl
import os
import signal
from typing import Final

from sandbox.kernel import libc

_EXCHANGE: Final = 0x2  # RENAME_EXCHANGE on Linux, RENAME_SWAP on macOS
_NO_REPLACE: Final = 0x1 if libc.LINUX else 0x4  # RENAME_NOREPLACE, RENAME_EXCL
_UNSUPPORTED: Final = (errno.EINVAL, errno.ENOSYS, errno.ENOTSUP)
_REMOTE_TYPES: Final = (0x6969, 0xFF534D42, 0xFE534D42)  # f_type of NFS, CIFS and SMB2
_libc = ctypes.CDLL(None, use_errno=True)
_rename = getattr(_libc, "renameat2" if libc.LINUX else "renameatx_np", None)


def exchange(directory: int, source: str, target: str) -> None:
    """Swap two files atomically. On a file system that cannot, `source` replaces `target`."""
    if not _renamed(directory, source, target, _EXCHANGE):
        os.rename(source, target, src_dir_fd=directory, dst_dir_fd=directory)


def rename_new(directory: int, source: str, target: str) -> None:
    """Rename a file. Raises FileExistsError if `target` exists."""
    if _renamed(directory, source, target, _NO_REPLACE):
        return
    # Without kernel support, another process can create `target` between the check and the rename.
    if os.access(target, os.F_OK, dir_fd=directory, follow_symlinks=False):
        raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST))
    os.rename(source, target, src_dir_fd=directory, dst_dir_fd=directory)


def is_open_for_writing(descriptor: int) -> bool:
    """Return whether any process is known to have this file open for writing."""
    if not libc.LINUX:
        return False
    try:
        # Linux refuses a read lease on such a file. If a writer arrives while the lease is held,
        # the kernel sends SIGIO, which would end this process. SIGURG is ignored by default.
        fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_RDLCK)
    except OSError as refusal:
        return refusal.errno == errno.EAGAIN and not _is_remote(descriptor)
    fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    return False


def _is_remote(descriptor: int) -> bool:
    """Return whether a file is on NFS or SMB, which refuse most leases."""
    status = ctypes.create_string_buffer(256)  # a struct statfs, which starts with the type
    _libc.fstatfs(descriptor, status)
    return ctypes.c_uint32.from_buffer(status).value in _REMOTE_TYPES


def _renamed(directory: int, source: str, target: str, flags: int) -> bool:
    """Rename with `flags`. Return False if they are not supported. Raises OSError."""
    if _rename is None:
        return False
    if _rename(directory, os.fsencode(source), directory, os.fsencode(target), flags) == 0:
        return True
    code = ctypes.get_errno()
    if code in _UNSUPPORTED:
        return False
    raise OSError(code, os.strerror(code))
