"""Landlock rules that deny opening files, using TCP ports and signaling other processes.

Workers get no exceptions. A native program is allowed the few paths that it needs.

See the kernel's Documentation/userspace-api/landlock.rst. Access rights that the running kernel
does not support are omitted, because seccomp blocks the corresponding system calls anyway.
"""

import os
import stat
import struct
from collections.abc import Iterable

from sandbox.kernel import libc

# The numbers are the same on every architecture.
SYS_CREATE_RULESET = 444
SYS_ADD_RULE = 445
SYS_RESTRICT_SELF = 446
CREATE_RULESET_VERSION = 1
SCOPES_ABI = 6  # the version that confines signals to the jail; Linux 6.12
UNIX_ABI = 9  # the version that checks a Unix socket's path on connect

# The number of file system access rights in each ABI version: 13 at first, then REFER, TRUNCATE and
# IOCTL_DEV were added.
_FS_RIGHTS_BY_ABI = {1: 13, 2: 14, 3: 15, 4: 15, 5: 16}
_NET_BIND_AND_CONNECT_TCP = 0b11  # ABI 4
_SCOPE_ABSTRACT_SOCKETS_AND_SIGNALS = 0b11  # ABI 6
_RULE_PATH_BENEATH = 1

# Bits of LANDLOCK_ACCESS_FS_*.
_EXECUTE = 1 << 0
_WRITE_FILE = 1 << 1
_READ_FILE = 1 << 2
_READ_DIR = 1 << 3
_REMOVE_DIR = 1 << 4
_REMOVE_FILE = 1 << 5
_MAKE_DIR = 1 << 7
_MAKE_REG = 1 << 8
_MAKE_SYM = 1 << 12
_REFER = 1 << 13
_TRUNCATE = 1 << 14
_IOCTL_DEV = 1 << 15
_MAKE_SOCK = 1 << 9
_MAKE_FIFO = 1 << 10
_RESOLVE_UNIX = 1 << 16
_OF_FILES = _EXECUTE | _WRITE_FILE | _READ_FILE | _TRUNCATE | _IOCTL_DEV

READ = _READ_FILE | _READ_DIR
RUN = READ | _EXECUTE
CONTROL = _READ_FILE | _WRITE_FILE | _IOCTL_DEV  # for devices
# Write access, excluding execution and the creation of sockets, FIFOs and devices.
CHANGE = (
    READ
    | _WRITE_FILE
    | _REMOVE_DIR
    | _REMOVE_FILE
    | _MAKE_DIR
    | _MAKE_REG
    | _MAKE_SYM
    | _REFER
    | _TRUNCATE
)
LIST = _READ_DIR
WORK = CHANGE | _EXECUTE | _MAKE_SOCK | _MAKE_FIFO | _RESOLVE_UNIX  # in a workspace


def abi() -> int:
    """Return the kernel's Landlock ABI version, or 0 if Landlock is unavailable."""
    try:
        return libc.syscall(SYS_CREATE_RULESET, None, 0, CREATE_RULESET_VERSION)
    except OSError:  # not built in, or disabled at boot
        return 0


def failure() -> int:
    """Return the errno that explains why Landlock is unavailable, or 0 if it works."""
    try:
        libc.syscall(SYS_CREATE_RULESET, None, 0, CREATE_RULESET_VERSION)
    except OSError as refusal:
        return refusal.errno or 0
    return 0


def ruleset(version: int, *, network: bool = False, has_unix: bool = False) -> bytes:
    """Return a `struct landlock_ruleset_attr` that denies everything.

    `network` leaves TCP unrestricted. Set `has_unix` if the program can create Unix sockets.
    """
    fields = [_rights_known(version, has_unix=has_unix)]
    if version >= 4:
        fields.append(0 if network else _NET_BIND_AND_CONNECT_TCP)
    if version >= SCOPES_ABI:
        fields.append(_SCOPE_ABSTRACT_SOCKETS_AND_SIGNALS)
    return struct.pack(f"={len(fields)}Q", *fields)


def restrict(
    version: int,
    allowed: Iterable[tuple[str, int]] = (),
    *,
    network: bool = False,
    has_unix: bool = False,
) -> None:
    """Permanently confine this process to the (path, access rights) pairs in `allowed`.

    Requires no_new_privs. Raises OSError, including when a path cannot be opened.
    """
    attributes = ruleset(version, network=network, has_unix=has_unix)
    descriptor = libc.syscall(SYS_CREATE_RULESET, attributes, len(attributes), 0)
    try:
        for path, rights in allowed:
            _allow(descriptor, path, rights & _rights_known(version, has_unix=has_unix))
        libc.syscall(SYS_RESTRICT_SELF, descriptor, 0)
    finally:
        os.close(descriptor)


def _allow(ruleset_descriptor: int, path: str, rights: int) -> None:
    opened = os.open(path, os.O_PATH | os.O_CLOEXEC)
    try:
        if not stat.S_ISDIR(os.fstat(opened).st_mode):
            rights &= _OF_FILES  # the kernel rejects directory rights on a file
        beneath = struct.pack("=Qi", rights, opened)
        libc.syscall(SYS_ADD_RULE, ruleset_descriptor, _RULE_PATH_BENEATH, beneath, 0)
    finally:
        os.close(opened)


def _rights_known(version: int, *, has_unix: bool) -> int:
    known = (1 << _FS_RIGHTS_BY_ABI[min(version, max(_FS_RIGHTS_BY_ABI))]) - 1
    return known | _RESOLVE_UNIX if has_unix and version >= UNIX_ABI else known
