"""System calls that Python does not expose.

This includes the memfd and pidfd calls, which are missing from Python builds that target old C
libraries, such as conda's and uv's.
"""

import contextlib
import ctypes
import errno
import os
import struct
import sys
from collections.abc import Callable
from functools import partial
from typing import Any

LINUX = sys.platform == "linux"
MACOS = sys.platform == "darwin"
DESCRIPTORS = "/proc/self/fd" if LINUX else "/dev/fd"  # lists the open file descriptors

_libc = ctypes.CDLL(None, use_errno=True)
if LINUX:
    _libc.syscall.restype = ctypes.c_long

PR_SET_PDEATHSIG = 1
PR_SET_DUMPABLE = 4
PR_SET_CHILD_SUBREAPER = 36
PR_SET_NO_NEW_PRIVS = 38
PR_SET_THP_DISABLE = 41
PR_CAP_AMBIENT = 47
PR_CAP_AMBIENT_CLEAR_ALL = 4

_ADDRESS_BYTES = 16  # sizeof(struct sockaddr_in)

# The same number on every architecture.
SYS_PIDFD_SEND_SIGNAL = 424
SYS_PIDFD_OPEN = 434
SYS_CLOSE_RANGE = 436
SYS_OPENAT2 = 437
F_ADD_SEALS = 1033
ALL_SEALS = 0xF  # F_SEAL_SEAL, F_SEAL_SHRINK, F_SEAL_GROW and F_SEAL_WRITE
_MEMFD_FLAGS = 0x3  # MFD_CLOEXEC and MFD_ALLOW_SEALING

_SIGACTION = struct.Struct("@P128siP")  # the same in glibc and musl
_SA_SIGINFO = 4
FAULT_ADDRESS_AT = 16  # offsetof(siginfo_t, si_addr)


def syscall(number: int, *arguments: int | ctypes.Array[ctypes.c_char] | bytes | None) -> int:
    """Make one system call; numbers are passed as 64-bit values. Raises OSError."""
    _require_linux()
    plain = [ctypes.c_ulong(a) if isinstance(a, int) else a for a in arguments]
    return _checked(_libc.syscall(ctypes.c_long(number), *plain))


def prepared(number: int, *arguments: int | ctypes.c_ulong | bytes | None) -> Callable[[], int]:
    """Return a function that makes this system call and returns -1 on failure.

    Calling it touches few Python objects, so it causes few copy-on-write faults after a fork.
    """
    _require_linux()
    plain = [ctypes.c_ulong(a) if isinstance(a, int) else a for a in arguments]
    return partial(_libc.syscall, ctypes.c_long(number), *plain)


def action_of(handler: Any) -> bytes:
    """Return a `struct sigaction` for a ctypes callback that takes a `siginfo_t`."""
    return _SIGACTION.pack(ctypes.cast(handler, ctypes.c_void_p).value, b"", _SA_SIGINFO, 0)


def sigaction(number: int, action: bytes) -> bytes:
    """Set a signal's `struct sigaction`, and return the previous one. Raises OSError."""
    _require_linux()
    previous = ctypes.create_string_buffer(_SIGACTION.size)
    _checked(_libc.sigaction(number, action, previous))
    return previous.raw


def memfd_create(name: str) -> int:
    """Return the descriptor of a new file in memory, which can be sealed. Raises OSError."""
    _require_linux()
    return _checked(_libc.memfd_create(name.encode(), _MEMFD_FLAGS))


def pidfd_open(pid: int) -> int:
    """Open a pidfd for a process. Raises OSError."""
    return syscall(SYS_PIDFD_OPEN, pid, 0)


def pidfd_send_signal(descriptor: int, number: int) -> None:
    """Send a signal to the process that a pidfd refers to. Raises OSError."""
    syscall(SYS_PIDFD_SEND_SIGNAL, descriptor, number, None, 0)


def has_openat2() -> bool:
    """Return whether `openat2` is available, by checking that an empty call fails with EINVAL."""
    try:
        syscall(SYS_OPENAT2, 0, None, None, 0)
    except OSError as refusal:
        return refusal.errno == errno.EINVAL
    return True


def _require_linux() -> None:
    if not LINUX:  # other systems assign these numbers to different system calls
        raise OSError(errno.ENOSYS, "this system call requires Linux")


def _checked(result: int) -> int:
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result


def prctl(option: int, value: int) -> None:
    """Set an attribute of this process. Raises OSError."""
    _require_linux()
    arguments = [ctypes.c_ulong(word) for word in (value, 0, 0, 0)]
    _checked(_libc.prctl(ctypes.c_int(option), *arguments))


def disconnect(descriptor: int) -> None:
    """Disconnect a socket so that it can be connected again. Raises OSError."""
    no_address = ctypes.create_string_buffer(_ADDRESS_BYTES)  # AF_UNSPEC
    _checked(_libc.connect(ctypes.c_int(descriptor), no_address, _ADDRESS_BYTES))


def trim_heap() -> None:
    """Return free heap memory to the kernel. This does nothing without glibc."""
    if hasattr(_libc, "malloc_trim"):
        _libc.malloc_trim(ctypes.c_size_t(0))


def open_descriptors() -> set[int]:
    """Return the file descriptors of this process."""
    found: set[int] = set()
    for descriptor in map(int, os.listdir(DESCRIPTORS)):  # noqa: PTH208 - names, not paths
        with contextlib.suppress(OSError):  # skip the descriptor that `listdir` itself used
            os.fstat(descriptor)
            found.add(descriptor)
    return found


def close_all_but(keep: set[int]) -> None:
    """Close every file descriptor of this process that is not in `keep`."""
    if not LINUX:
        for descriptor in open_descriptors() - keep:
            os.close(descriptor)
        return
    first = 0
    for descriptor in [*sorted(keep), 1 << 31]:
        if first < descriptor:
            syscall(SYS_CLOSE_RANGE, first, descriptor - 1, 0)
        first = descriptor + 1
