"""Confine a process that runs guest code, so that it can only use its channel.

The order matters. Drop privileges first, because changing user clears the parent-death signal and
the dumpable flag. Then do everything that needs files, and filter system calls last. The seccomp
allowlist is the main barrier, Landlock (if available) the second, and rlimits the third.
"""

import contextlib
import ctypes
import os
import resource
import struct
from enum import Enum, auto
from pathlib import Path
from typing import Final, NamedTuple

from sandbox.kernel import landlock, libc, processes, seccomp

# The user "nobody" of Debian, Fedora and Alpine; mapped in every container.
UNPRIVILEGED_ID = 65_534
_CAPABILITY_VERSION_3 = 0x2008_0522
_CAPABILITY_BYTES = 24  # two sets of three words
_SYS_SCHED_SETATTR = {"x86_64": 314, "aarch64": 274}
_SCHED_ATTR = struct.Struct("=IIQiIQQQ")  # sched_setattr(2)
_SLICE_NS = 5_000_000  # longer than the default, which is at most 3 ms
_SYS_CAPSET = {"x86_64": 126, "aarch64": 91}
BEHIND: Final = 3  # a nice value that gives about half of the node's share of a busy CPU
_OOM_SCORE_MAX: Final = "1000"  # the maximum oom_score_adj; raising it needs no privileges


class Jail(Enum):
    """The kinds of sandbox for a child process, which differ in what the process may do.

    All of them let it exchange messages with the node.
    """

    WORKER = auto()  # no other permissions
    TEMPLATE = auto()  # fork when the zygote requests it
    THREADS = auto()  # start threads; there is no seccomp filter, so only for trusted input


class OpenFileLimits(NamedTuple):
    """Limits for a sandboxed process that reads and writes files that were opened for it."""

    bytes_max: int  # per file
    descriptors_max: int  # copies of the open descriptors


class NodeGone(Exception):
    """This process must exit, because the node disconnected or the parent fork server exited."""


def find() -> seccomp.Table | None:
    """Return this host's system call table, or None if seccomp is unavailable."""
    return seccomp.table() if seccomp.available() else None


def drop_root(uid: int = UNPRIVILEGED_ID) -> None:
    """Drop root, if running as root. Among other things, UID 0 is exempt from RLIMIT_NPROC."""
    if os.geteuid() == 0 or os.getuid() == 0:
        os.setgroups([])
        os.setgid(UNPRIVILEGED_ID)
        os.setuid(uid)


def die_with(parent_pid: int) -> None:
    """Have this process killed when the zygote ends for any reason.

    Raises:
        NodeGone: the zygote had already ended.
    """
    processes.die_with(parent_pid)
    # The parent may have died before the death signal was set.
    if os.getppid() != parent_pid:
        raise NodeGone


def enter_jail(
    lock: seccomp.Table | None,
    *,
    memory_bytes: int,
    files: OpenFileLimits | None = None,
    jail: Jail = Jail.WORKER,
) -> None:
    """Confine this process. It can still map executable code until `forbid_new_code`.

    Args:
        lock: The system call table for seccomp, from `find`. If None, only rlimits are applied.
        memory_bytes: How much more memory it may map.
        files: The limits to apply if it keeps using its open files.
        jail: The kind of sandbox, which determines what else it may do.

    Raises:
        OSError: A confinement step failed. The process must exit.
    """
    limit(memory_bytes=memory_bytes, file_bytes=files.bytes_max if files else 0)
    if jail is Jail.WORKER:
        no_processes()
    if lock is None:
        return
    libc.prctl(libc.PR_SET_DUMPABLE, 0)
    # A huge page stays allocated when a part of it is unmapped, and no limit counts that.
    libc.prctl(libc.PR_SET_THP_DISABLE, 1)
    libc.prctl(libc.PR_CAP_AMBIENT, libc.PR_CAP_AMBIENT_CLEAR_ALL)
    drop_capabilities()
    libc.prctl(libc.PR_SET_NO_NEW_PRIVS, 1)
    version = landlock.abi()
    if version:
        landlock.restrict(version)
    if jail is Jail.TEMPLATE:
        open_files(1)  # the channel of its next fork
        more = seccomp.forking_calls(lock)
        seccomp.install(lock, seccomp.allowlist(lock, own_pid=None, more=more))
        return
    open_files(files.descriptors_max if files else 0)
    if jail is Jail.WORKER:
        more = seccomp.file_calls(lock) if files else []
        seccomp.install(lock, seccomp.allowlist(lock, own_pid=os.getpid(), more=more))


def forbid_new_code(lock: seccomp.Table | None) -> None:
    """Use seccomp to forbid new executable memory. Call this once the agent's code is loaded.

    `lock` is this host's system call table. If it is None, nothing is done.
    """
    if lock is not None:
        seccomp.install(lock, seccomp.no_new_code(lock))


def drop_capabilities() -> None:
    """Drop all Linux capabilities in this user namespace. Raises `OSError`."""
    head = struct.pack("=Ii", _CAPABILITY_VERSION_3, 0)
    nothing = ctypes.create_string_buffer(_CAPABILITY_BYTES)
    libc.syscall(_SYS_CAPSET[os.uname().machine], head, nothing)


def limit(*, memory_bytes: int, file_bytes: int = 0) -> None:
    """Set hard rlimits. `memory_bytes` is in addition to what is currently mapped.

    Reserved address space counts too, so `settings.ENGINE` keeps wasmtime's reservations small.
    """
    processes.limit_memory(memory_bytes)
    no_core()
    resource.setrlimit(resource.RLIMIT_FSIZE, (file_bytes, file_bytes))


def no_processes() -> None:
    """Forbid creating processes and threads."""
    resource.setrlimit(resource.RLIMIT_NPROC, (0, 0))


def processor_time(seconds: int) -> None:
    """Limit this process's CPU time. The kernel sends SIGXCPU at the limit."""
    resource.setrlimit(resource.RLIMIT_CPU, (seconds, seconds + 1))


def no_core() -> None:
    """Disable core dumps, which would write our memory to the disk."""
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))


def open_files(most: int) -> None:
    """Forbid new descriptors numbered `most` or higher. Open ones stay usable."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))


def lower_priority(nice: int = BEHIND) -> None:
    """Lower the CPU priority of this process and its children, and prefer them for OOM kills.

    Linux's autogroup scheduling divides CPU time among sessions first, so a session leader also
    lowers its session's priority. When memory runs out, the kernel kills the largest of these
    processes instead of the node.
    """
    os.nice(nice)
    if libc.LINUX:
        _become_batch()
    with contextlib.suppress(OSError):  # not Linux, or no /proc
        Path("/proc/self/oom_score_adj").write_text(_OOM_SCORE_MAX)
    if os.getsid(0) == os.getpid():
        # The file is missing without autogroup support, and the kernel rate-limits writes.
        with contextlib.suppress(OSError):
            Path("/proc/self/autogroup").write_text(str(nice))


def _become_batch() -> None:
    """Switch to SCHED_BATCH with a long time slice, to keep the node responsive.

    A batch process does not preempt its waker, as a guest otherwise would on receiving a result.
    Since Linux 6.12, processes with a shorter slice also preempt it.
    """
    number = _SYS_SCHED_SETATTR.get(os.uname().machine)
    wanted = _SCHED_ATTR.pack(_SCHED_ATTR.size, os.SCHED_BATCH, 0, os.nice(0), 0, _SLICE_NS, 0, 0)
    if number is not None:
        with contextlib.suppress(OSError):  # a container may forbid it
            libc.syscall(number, 0, wanted, 0)
