"""ID-mapped mounts, which let a jailed program use its paths when the node runs as root.

Such a program runs as `nobody`. If that user cannot access a granted path, the path is mounted with
its owner and `nobody` swapped. The program then sees the files as its own, and new files belong to
the path's owner. Ownership on the host does not change.

Source: the kernel's Documentation/filesystems/idmappings.rst, and mount_setattr(2).
"""

import contextlib
import os
import stat
import struct
from typing import Final

from sandbox.jail import calls
from sandbox.jail.policy import JailPolicy, PathGrant
from sandbox.kernel import libc
from sandbox.kernel.seccomp import Table
from sandbox.worker.confine import UNPRIVILEGED_ID

_NEWUSER: Final = 0x1000_0000
_AT_FDCWD = -100 & 0xFFFF_FFFF_FFFF_FFFF
_AT_EMPTY_PATH = 0x1000
_AT_RECURSIVE = 0x8000
_OPEN_TREE_CLONE = 1
_MOVE_MOUNT_F_EMPTY_PATH = 4
_ATTR_IDMAP = 0x10_0000


def mappings(of: Table, granted: list[PathGrant], policy: JailPolicy) -> dict[str, int]:
    """Prepare ID-mapped mounts for the `read` and `write` paths that `nobody` cannot access.

    Return a user namespace descriptor for each path that can be mapped. Nothing is mapped for an
    agent's jail. Call this as root, before entering any namespace.
    """
    if policy.is_agent:
        return {}
    given = {os.path.realpath(path) for path in (*policy.read, *policy.write)}
    found = {}
    for grant in granted:
        if grant.path in given and not grant.is_device:
            state = os.stat(grant.path)
            needed = stat.S_IWOTH if grant.may_write else stat.S_IROTH
            if state.st_uid != UNPRIVILEGED_ID and not _has_right(state, needed):
                with contextlib.suppress(OSError):  # fall back to normal file permissions
                    found[grant.path] = _swapping(of, state.st_uid, state.st_gid)
    return found


def mount(of: Table, source: str, target: str, *, users: int) -> bool:
    """Mount `source` at `target`, with file owners mapped through the user namespace `users`.

    Closes the descriptor `users`. Returns False if the mount fails or is unsupported.
    """
    flags = _OPEN_TREE_CLONE | _AT_RECURSIVE | os.O_CLOEXEC
    with contextlib.ExitStack() as stack, contextlib.suppress(OSError):
        stack.callback(os.close, users)
        tree = libc.syscall(calls.number_of("open_tree", of), _AT_FDCWD, source.encode(), flags)
        stack.callback(os.close, tree)
        packed = struct.pack("=4Q", _ATTR_IDMAP, 0, 0, users)
        set_attributes = calls.number_of("mount_setattr", of)
        libc.syscall(set_attributes, tree, b"", _AT_EMPTY_PATH, packed, len(packed))
        move = calls.number_of("move_mount", of)
        libc.syscall(move, tree, b"", _AT_FDCWD, target.encode(), _MOVE_MOUNT_F_EMPTY_PATH)
        return True
    return False


def _has_right(state: os.stat_result, of_others: int) -> bool:
    of_group = of_others << 3 if state.st_gid == UNPRIVILEGED_ID else 0
    return bool(state.st_mode & (of_others | of_group))


def _swapping(of: Table, uid: int, gid: int) -> int:
    """Return a descriptor for a user namespace that swaps `uid` and `gid` with `nobody`."""
    ready, is_ready = os.pipe()
    over, is_over = os.pipe()
    child = os.fork()  # only a process can create a namespace; a descriptor then keeps it alive
    if child == 0:
        try:
            os.close(is_over)
            libc.syscall(calls.number_of("unshare", of), _NEWUSER)
            os.write(is_ready, b"1")
            os.read(over, 1)
        finally:
            os._exit(0)
    os.close(is_ready)
    try:
        if not os.read(ready, 1):
            raise OSError("could not create a user namespace")
        for name, owner in (("uid_map", uid), ("gid_map", gid)):
            with open(f"/proc/{child}/{name}", "w", encoding="ascii") as file:
                file.write(_swapped(owner))
        return os.open(f"/proc/{child}/ns/user", os.O_RDONLY | os.O_CLOEXEC)
    finally:
        for descriptor in (ready, over, is_over):
            os.close(descriptor)
        os.waitpid(child, 0)


def _swapped(owner: int) -> str:
    """Return the text of a uid_map or gid_map that swaps the ID `owner` with `nobody`.

    All other IDs below the larger of the two map to themselves.
    """
    low, high = sorted((owner, UNPRIVILEGED_ID))
    ranges = {(0, 0, low), (low, high, 1), (low + 1, low + 1, high - low - 1), (high, low, 1)}
    return "".join(f"{inner} {outer} {count}\n" for inner, outer, count in ranges if count > 0)
