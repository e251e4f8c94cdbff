"""Rename files without losing another process's changes, where the file system supports that.

A caller that replaces a file can first check with `is_open_for_writing` that nothing is editing it.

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
_STATFS_BYTES: Final = 256  # more than sizeof(struct statfs), which is 120 on 64-bit Linux
_libc = ctypes.CDLL(None, use_errno=True)
_rename = getattr(_libc, "renameat2" if libc.LINUX else "renameatx_np", None)


def exchange(directory: int, source: str, target: str) -> None:
    """Swap two files atomically. Raises OSError.

    Without file system support, `source` replaces `target`, whose old contents are then lost.
    """
    if not _try_rename(directory, source, target, _EXCHANGE):
        os.rename(source, target, src_dir_fd=directory, dst_dir_fd=directory)


def rename_new(directory: int, source: str, target: str) -> None:
    """Rename a file. Raises FileExistsError if `target` exists."""
    if _try_rename(directory, source, target, _NO_REPLACE):
        return
    # Without kernel support, another process can create `target` between the check and the rename.
    if os.access(target, os.F_OK, dir_fd=directory, follow_symlinks=False):
        raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST))
    os.rename(source, target, src_dir_fd=directory, dst_dir_fd=directory)


def is_open_for_writing(descriptor: int) -> bool:
    """Return whether any process is known to have this file open for writing.

    `descriptor` must be open for reading only. The result is False wherever the kernel cannot tell:
    on macOS, on NFS or SMB, and for a file that belongs to another user.
    """
    if not libc.LINUX:
        return False
    try:
        # Linux refuses a read lease while the file is open for writing. If a writer arrives during
        # the lease, the kernel sends SIGIO, which would kill this process, so ask for SIGURG
        # instead. That signal is ignored by default.
        fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_RDLCK)
    except OSError as refusal:
        return refusal.errno == errno.EAGAIN and not _is_remote(descriptor)
    fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    return False


def _is_remote(descriptor: int) -> bool:
    """Return whether a file is on NFS or SMB, which refuse most leases."""
    status = ctypes.create_string_buffer(_STATFS_BYTES)  # f_type is its first field
    _libc.fstatfs(descriptor, status)
    return ctypes.c_uint32.from_buffer(status).value in _REMOTE_TYPES


def _try_rename(directory: int, source: str, target: str, flags: int) -> bool:
    """Rename with `flags`. Return False if they are not supported. Raises OSError."""
    if _rename is None:
        return False
    if _rename(directory, os.fsencode(source), directory, os.fsencode(target), flags) == 0:
        return True
    code = ctypes.get_errno()
    if code in _UNSUPPORTED:
        return False
    raise OSError(code, os.strerror(code))
