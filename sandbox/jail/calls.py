"""The seccomp filter for native programs.

Ordinary programs need most system calls, so this is a denylist, unlike the allowlist for wasm
workers. It covers what Landlock and namespaces leave open: sockets, access to other processes,
kernel interfaces with a history of sandbox escapes, and file changes that Landlock does not check.
System calls newer than this list fail with ENOSYS.

Sources: the system call tables of Linux 6.18 (arch/x86/entry/syscalls/syscall_64.tbl,
scripts/syscall.tbl), Documentation/userspace-api/seccomp_filter.rst.
"""

from collections.abc import Iterable
from typing import Final

from sandbox.kernel.seccomp import (
    ALLOW,
    IF_AT_LEAST,
    IF_EQUAL,
    KILL_PROCESS,
    LOAD,
    RETURN,
    X86_64,
    Program,
    Table,
    high,
    low,
    preamble,
    unless_any_bit,
)

_Numbers = tuple[int, int | None]  # on x86_64, on aarch64

AND: Final = 0x54  # BPF_ALU | BPF_AND | BPF_K
_ERRNO: Final = 0x0005_0000
EPERM: Final = _ERRNO | 1
EINVAL: Final = _ERRNO | 22
IGNORED: Final = _ERRNO  # the call does nothing, and succeeds
ENOSYS: Final = _ERRNO | 38
ENOTSUP: Final = _ERRNO | 95
_LOAD_NUMBER: Final = (LOAD, 0, 0, 0)  # reloads the syscall number for the following blocks

NEWEST: Final = 469  # file_setattr, added in Linux 6.17

# Ordinary programs never make these calls, so they kill the process.
_KILLED: Final[dict[str, _Numbers]] = {
    "ptrace": (101, 117),
    "process_vm_readv": (310, 270),
    "process_vm_writev": (311, 271),
    "pidfd_getfd": (438, 438),
    "kcmp": (312, 272),
    "mount": (165, 40),
    "umount2": (166, 39),
    "pivot_root": (155, 41),
    "chroot": (161, 51),
    "open_tree": (428, 428),
    "move_mount": (429, 429),
    "fsopen": (430, 430),
    "fsconfig": (431, 431),
    "fsmount": (432, 432),
    "fspick": (433, 433),
    "mount_setattr": (442, 442),
    "open_tree_attr": (467, 467),
    "setns": (308, 268),
    "bpf": (321, 280),
    "kexec_load": (246, 104),
    "kexec_file_load": (320, 294),
    "init_module": (175, 105),
    "finit_module": (313, 273),
    "delete_module": (176, 106),
    "open_by_handle_at": (304, 265),
    "reboot": (169, 142),
    "swapon": (167, 224),
    "swapoff": (168, 225),
    "acct": (163, 89),
    "iopl": (172, None),
    "ioperm": (173, None),
    "modify_ldt": (154, None),
}
# These fail with EPERM. Ordinary programs probe some of them, and fall back.
_REFUSED: Final[dict[str, _Numbers]] = {
    "unshare": (272, 97),
    "seccomp": (317, 277),
    "io_uring_setup": (425, 425),
    "io_uring_enter": (426, 426),
    "io_uring_register": (427, 427),
    "perf_event_open": (298, 241),
    "userfaultfd": (323, 282),
    "keyctl": (250, 219),
    "add_key": (248, 217),
    "request_key": (249, 218),
    "memfd_secret": (447, 447),
    "name_to_handle_at": (303, 264),
    "statmount": (457, 457),
    "listmount": (458, 458),
    "process_madvise": (440, 440),
    "process_mrelease": (448, 448),
    "move_pages": (279, 239),
    "migrate_pages": (256, 238),
    "fanotify_init": (300, 262),
    "quotactl": (179, 60),
    "quotactl_fd": (443, 443),
    "syslog": (103, 116),
    "personality": (135, 92),
    "vhangup": (153, 58),
    "settimeofday": (164, 170),
    "clock_settime": (227, 112),
    "adjtimex": (159, 171),
    "clock_adjtime": (305, 266),
    # Landlock does not check changes of owner or attributes.
    "chown": (92, None),
    "fchown": (93, 55),
    "lchown": (94, None),
    "fchownat": (260, 54),
    "setxattr": (188, 5),
    "lsetxattr": (189, 6),
    "fsetxattr": (190, 7),
    "setxattrat": (463, 463),
    "removexattr": (197, 14),
    "lremovexattr": (198, 15),
    "fremovexattr": (199, 16),
    "removexattrat": (466, 466),
    "file_setattr": (469, 469),
    "mknod": (133, None),
    "mknodat": (259, 33),
    # System V and POSIX IPC objects are shared by all processes of the same user.
    "shmget": (29, 194),
    "shmat": (30, 196),
    "shmctl": (31, 195),
    "semget": (64, 190),
    "semop": (65, 193),
    "semctl": (66, 191),
    "semtimedop": (220, 192),
    "msgget": (68, 186),
    "msgsnd": (69, 189),
    "msgrcv": (70, 188),
    "msgctl": (71, 187),
    "mq_open": (240, 180),
    "mq_unlink": (241, 181),
}
# Landlock does not check mode or timestamp changes either. The number is the mode argument's index.
_MODES: Final[dict[str, tuple[_Numbers, int]]] = {
    "chmod": ((90, None), 1),
    "fchmod": ((91, 52), 1),
    "fchmodat": ((268, 53), 2),
    "fchmodat2": ((452, 452), 2),
}
_TIMES: Final[dict[str, _Numbers]] = {
    "utime": (132, None),
    "utimes": (235, None),
    "futimesat": (261, None),
    "utimensat": (280, 88),
}
# open, openat and creat, with the arguments that hold their flags and the mode of a new file.
_CREATING: Final[tuple[tuple[_Numbers, int | None, int], ...]] = (
    ((2, None), 1, 2),
    ((257, 56), 2, 3),
    ((85, None), None, 1),
)
_OPENAT2: Final = (437, 437)
_O_CREAT = 0o100
_O_TMPFILE = 0o2000_0000
# Calls for network access. A socketpair needs none of them: see `denylist`.
_NETWORK: Final[dict[str, _Numbers]] = {
    "connect": (42, 203),
    "bind": (49, 200),
    "listen": (50, 201),
    "accept": (43, 202),
    "accept4": (288, 242),
    "sendmsg": (46, 211),
    "sendmmsg": (307, 269),
}
_SETSID: Final = (112, 157)
_SOCKET = (41, 198)
_SOCKETPAIR = (53, 199)
_SENDTO = (44, 206)
_CLONE = (56, 220)
_CLONE3 = (435, 435)
_PRCTL = (157, 167)
_IOCTL = (16, 29)
_MMAP = (9, 222)
_FCNTL = (72, 25)
_SETSOCKOPT = (54, 208)
_CLOSE_RANGE = (436, 436)
# These allocate memory that is not accounted to any process.
_UNCOUNTED: Final[dict[str, _Numbers]] = {
    "memfd_create": (319, 279),
    "inotify_init": (253, None),
    "inotify_init1": (294, 26),
}
_FALLOCATE: Final = (285, 47)
# With these, one buffered byte can pin a page of up to 2 MiB. On EINVAL, programs copy instead.
_ZERO_COPY: Final[dict[str, _Numbers]] = {
    "sendfile": (40, 71),
    "splice": (275, 76),
    "vmsplice": (278, 75),
}
# These calls take a PID as their first argument. Only 0, the caller itself, is allowed.
_TAKING_PID: Final = {
    "prlimit64": (302, 261),
    "sched_setparam": (142, 118),
    "sched_setscheduler": (144, 119),
    "sched_setaffinity": (203, 122),
    "sched_setattr": (314, 274),
}
_PRIO_PROCESS = 0
_IOPRIO_WHO_PROCESS = 1
# These calls take a kind of target (process, process group or user) and then its ID. An ID of 0
# means the caller's own, so with the wrong kind it reaches every process of the node's owner. Each
# is listed with the one kind that is allowed.
#
# `fcntl(F_SETOWN_EX)` and `prctl(PR_SCHED_CORE)` take such a pair too, but Landlock already
# confines the signals of the first and the ptrace access that the second needs.
_TAKING_KIND_AND_ID: Final = {
    "setpriority": ((141, 140), _PRIO_PROCESS),
    "ioprio_set": ((251, 30), _IOPRIO_WHO_PROCESS),
}

_NEW_NAMESPACES: Final = 0x7E02_0000  # all CLONE_NEW* flags of clone
_AF_UNIX = 1
_AF_INET = 2
_AF_INET6 = 10
_AF_NETLINK = 16
_NETLINK_ROUTE = 0
_SOCK_STREAM = 1
_SOCK_SEQPACKET = 5
_SOCK_DCCP = 6
_TYPE_MASK = 0xF
_PROTOCOLS: Final = (0, 6, 17)  # the default of the type, TCP, UDP
_SOL_SOCKET = 1
_SO_SNDBUF = 7
_SO_RCVBUF = 8
_F_SETPIPE_SZ = 1031
_SOL_TCP = 6
_TCP_USER_TIMEOUT = 18
_TCP_RTO_MAX_MS = 44
_CLONE_FILES = 0x400
_CLONE_THREAD = 0x1_0000
_CLOSE_RANGE_UNSHARE = 2
_ALL: Final = 0xFFFF_FFFF
_SET_ID_BITS: Final = 0o6000  # setuid and setgid
_SHARED_ANONYMOUS: Final = 0x21  # MAP_SHARED and MAP_ANONYMOUS
_MAP_HUGETLB = 0x4_0000
_SHM_HUGETLB = 0o4000
# Terminal ioctls that can inject input or change the line discipline.
_TIOCSTI = 0x5412
_TIOCLINUX = 0x541C
_TIOCSETD = 0x5423
_F_SETLEASE, _F_SETDELEG = 1024, 1040  # the second is new in Linux 6.19
_PR_SET_PDEATHSIG = 1
_PR_SET_SECCOMP = 22
_PR_SET_MM = 35
_PR_SET_PTRACER = 0x59616D61
_S_IFMT = 0o170000
_S_IFIFO = 0o010000
# File system ioctls, identified by their second byte: generic and ext4, XFS, btrfs, F2FS.
_IOCTL_KIND = 0xFF00
_OF_FILE_SYSTEMS = (0x6600, 0x5800, 0x9400, 0xF500)


def denylist(
    of: Table,
    *,
    network: bool,
    is_agent: bool = False,
    has_own_mounts: bool = False,
    has_workspace: bool = False,
    sees_routes: bool = False,
    has_group: bool = False,
) -> Program:
    """Build the seccomp filter for a native program.

    Args:
        of: The system call table for the CPU architecture.
        network: Allow IPv4 and IPv6 sockets.
        is_agent: Forbid allocations that would escape an agent's memory limit.
        has_own_mounts: Every non-writable path is mounted read-only, so it is safe to allow
            changes to file modes and timestamps.
        has_workspace: Allow what development tools need, such as Unix sockets and inotify.
        sees_routes: Allow netlink sockets for reading addresses and routes.
        has_group: A cgroup limits memory, so a program with a workspace may use shared memory.
    """
    which = 0 if of is X86_64 else 1
    program = preamble(of)
    program += [(IF_AT_LEAST, 0, 1, NEWEST + 1), (RETURN, 0, 0, ENOSYS)]
    if has_workspace:
        program += _workspace_overrides(which) + (_shared_memory(which) if has_group else [])
    for answer, calls in ((KILL_PROCESS, _KILLED), (EPERM, _REFUSED)):
        program += _always(calls.values(), which, answer)
    if is_agent or has_own_mounts:
        for mode_call, argument in _MODES.values():
            if (known := mode_call[which]) is not None:
                program += unless_any_bit(known, argument, _SET_ID_BITS, EPERM)
    else:
        program += _always([numbers for numbers, _ in _MODES.values()], which, EPERM)
        program += _always(_TIMES.values(), which, EPERM)
    if is_agent:
        program += _only_counted_memory(which)
        # Linux divides CPU time among sessions, so new ones would gain CPU share. Fake success,
        # because an error would break programs that daemonize.
        program += _always([_SETSID], which, IGNORED)
    else:
        program += _no_new_set_id_files(which)
    # clone3 passes its flags in memory, which the filter cannot read. libc falls back to clone.
    program += _always([_CLONE3], which, ENOSYS)
    program += unless_any_bit(_CLONE[which], 0, _NEW_NAMESPACES, EPERM)
    program += _only_own_process(which)
    program += _if_any(_IOCTL[which], 1, (_TIOCSTI, _TIOCLINUX, _TIOCSETD))
    # A lease blocks anyone who opens the file for up to 45 s, even outside the jail.
    program += _if_any(_FCNTL[which], 1, (_F_SETLEASE, _F_SETDELEG))
    watched = (_PR_SET_PDEATHSIG, _PR_SET_SECCOMP, _PR_SET_MM, _PR_SET_PTRACER)
    program += _if_any(_PRCTL[which], 0, watched)
    # Event loops need a socketpair. A stream pair stays connected permanently, but a datagram
    # socket could be reconnected to any address.
    program += _stream_pairs(_SOCKETPAIR[which])
    if sees_routes:
        program += _when(_SOCKET[which], ALLOW, (0, _ALL, _AF_NETLINK), (2, _ALL, _NETLINK_ROUTE))
    if network:
        program += _unless_any(_SOCKET[which], 0, (_AF_INET, _AF_INET6))
    else:
        program += _always([*_NETWORK.values(), _SOCKET], which, EPERM)
        # send() is sendto() with a null address, and must keep working on socketpairs.
        program += _unless_null(_SENDTO[which], 4)
    return [*program, (RETURN, 0, 0, ALLOW)]


def _only_own_process(which: int) -> Program:
    """Return seccomp rules that let a process change no limits or priorities but its own."""
    program: Program = []
    for numbers in _TAKING_PID.values():
        program += _unless_any(numbers[which], 0, (0,))
    for numbers, process in _TAKING_KIND_AND_ID.values():
        program += _when(numbers[which], ALLOW, (0, _ALL, process), (1, _ALL, 0))
        program += _always([numbers], which, EPERM)
    return program


def _workspace_overrides(which: int) -> Program:
    """Return the extra seccomp rules for programs that work in a git workspace.

    They must go first in the filter, since the first match wins. `which` selects the architecture.
    """
    inotify = [numbers for name, numbers in _UNCOUNTED.items() if name.startswith("inotify")]
    program = _always([*inotify, _SETSID], which, ALLOW)
    # Tearing down the PID namespace kills everything, whatever death signal a process sets.
    program += _when(_PRCTL[which], ALLOW, (0, _ALL, _PR_SET_PDEATHSIG))
    for number in (_SOCKET[which], _SOCKETPAIR[which]):
        program += _when(number, ALLOW, (0, _ALL, _AF_UNIX))
    # For getifaddrs. The program only sees its own network, and cannot reconfigure it.
    program += _when(_SOCKET[which], ALLOW, (0, _ALL, _AF_NETLINK), (2, _ALL, _NETLINK_ROUTE))
    for name, mode in (("mknod", 1), ("mknodat", 2)):
        if (known := _REFUSED[name][which]) is not None:
            program += _when(known, ALLOW, (mode, _S_IFMT | _SET_ID_BITS, _S_IFIFO))
    # Without capabilities, a process can only chown its own files to itself. Java does that before
    # a tool such as Mockito attaches.
    owners = [numbers for name, numbers in _REFUSED.items() if "chown" in name]
    program += _always(owners, which, ALLOW)
    # `cp -a` fails on EPERM, but skips the attributes on ENOTSUP.
    attributes = [numbers for name, numbers in _REFUSED.items() if "xattr" in name]
    program += _always(attributes, which, ENOTSUP)
    # These could fill the disk instantly, between two polls by `sandbox.jail.disk`.
    program += _always([_FALLOCATE], which, ENOTSUP)
    for kind in _OF_FILE_SYSTEMS:
        program += _when(_IOCTL[which], ENOTSUP, (1, _IOCTL_KIND, kind))
    return program + _no_new_set_id_files(which)


def _shared_memory(which: int) -> Program:
    """Return seccomp rules that allow the shared memory that PostgreSQL needs.

    Huge pages stay forbidden, because cgroups do not count them.

    System V segments live in the jail's IPC namespace, and are destroyed with it.
    """
    program = _when(_MMAP[which], ALLOW, (3, _MAP_HUGETLB, 0))
    get, *others = (_REFUSED[name] for name in ("shmget", "shmat", "shmctl"))
    if (number := get[which]) is not None:
        program += _when(number, ALLOW, (2, _SHM_HUGETLB, 0))
    return program + _always(others, which, ALLOW)


def _no_new_set_id_files(which: int) -> Program:
    """Return seccomp rules that forbid creating setuid and setgid files.

    On the host, such a file could belong to root.
    """
    program = _always([_OPENAT2], which, ENOSYS)  # its mode is in memory; programs fall back
    for numbers, flags, mode in _CREATING:
        if (number := numbers[which]) is None:
            continue
        variants = (
            [[]] if flags is None else [[(flags, bit, bit)] for bit in (_O_CREAT, _O_TMPFILE)]
        )
        for conditions in variants:
            for bit in (0o4000, 0o2000):
                program += _when(number, EPERM, (mode, bit, bit), *conditions)
    return program


def _only_counted_memory(which: int) -> Program:
    """Return seccomp rules that forbid allocations that the jail's memory monitor cannot see."""
    program = _always(_UNCOUNTED.values(), which, EPERM)
    program += _always(_ZERO_COPY.values(), which, EINVAL)
    # Such memory stays allocated when it is unmapped.
    program += _when(_MMAP[which], EPERM, (3, _SHARED_ANONYMOUS, _SHARED_ANONYMOUS))
    # Forbid resizing buffers. Faking success is fine for sockets, since the kernel also silently
    # clamps their size.
    program += _when(_FCNTL[which], EPERM, (1, _ALL, _F_SETPIPE_SZ))
    for option in (_SO_SNDBUF, _SO_RCVBUF):
        program += _when(_SETSOCKOPT[which], IGNORED, (1, _ALL, _SOL_SOCKET), (2, _ALL, option))
    # Keep TCP timeouts short, so that buffers are freed soon after the program exits.
    for option in (_TCP_USER_TIMEOUT, _TCP_RTO_MAX_MS):
        program += _when(_SETSOCKOPT[which], IGNORED, (1, _ALL, _SOL_TCP), (2, _ALL, option))
    # Threads must share one descriptor table, because we only count one table per process.
    program += _when(_CLONE[which], EPERM, (0, _CLONE_THREAD | _CLONE_FILES, _CLONE_THREAD))
    program += _when(_CLOSE_RANGE[which], EPERM, (2, _CLOSE_RANGE_UNSHARE, _CLOSE_RANGE_UNSHARE))
    # We can only estimate buffer sizes for TCP and UDP.
    for kind in (_SOCK_SEQPACKET, _SOCK_DCCP):
        program += _when(_SOCKET[which], EPERM, (1, _TYPE_MASK, kind))
    known = [
        (IF_EQUAL, len(_PROTOCOLS) - at, 0, protocol) for at, protocol in enumerate(_PROTOCOLS)
    ]
    body = [(LOAD, 0, 0, low(2)), *known, (RETURN, 0, 0, EPERM), _LOAD_NUMBER]
    return program + _block(_SOCKET[which], body)


def number_of(name: str, of: Table) -> int:
    """Return the number of the system call `name` on the architecture `of`.

    Only calls on the denylist are known. The launcher needs some of them to set up the sandbox.
    """
    number = (_KILLED | _REFUSED)[name][0 if of is X86_64 else 1]
    assert number is not None
    return number


def _always(calls: Iterable[_Numbers], which: int, answer: int) -> Program:
    block: Program = []
    for numbers in calls:
        number = numbers[which]
        if number is not None:  # the call exists on only one of the architectures
            block += [(IF_EQUAL, 0, 1, number), (RETURN, 0, 0, answer)]
    return block


def _block(number: int, body: Program) -> Program:
    """Return seccomp rules that run `body` only for the system call `number`.

    `body` must end by returning a verdict, or by reloading the call number with `_LOAD_NUMBER`.
    """
    return [(IF_EQUAL, 0, len(body), number), *body]


def _if_any(number: int, argument: int, values: tuple[int, ...]) -> Program:
    """Return seccomp rules that refuse system call `number` if an argument is in `values`.

    Only the argument's low 32 bits are compared. Any other value is allowed.
    """
    body: Program = [(LOAD, 0, 0, low(argument))]
    for value in values:
        body += [(IF_EQUAL, 0, 1, value), (RETURN, 0, 0, EPERM)]
    return _block(number, [*body, (RETURN, 0, 0, ALLOW)])


def _unless_any(number: int, argument: int, values: tuple[int, ...]) -> Program:
    body: Program = [(LOAD, 0, 0, low(argument))]
    for value in values:
        body += [(IF_EQUAL, 0, 1, value), (RETURN, 0, 0, ALLOW)]
    return _block(number, [*body, (RETURN, 0, 0, EPERM)])


def _when(number: int, answer: int, *conditions: tuple[int, int, int]) -> Program:
    """Return seccomp rules that give system call `number` the verdict `answer`, conditionally.

    Each condition is (argument index, mask, value), and every masked argument must equal its value.
    """
    body: Program = [(RETURN, 0, 0, answer)]
    for argument, mask, value in conditions:
        body[:0] = [(LOAD, 0, 0, low(argument)), (AND, 0, 0, mask), (IF_EQUAL, 0, len(body), value)]
    return _block(number, [*body, _LOAD_NUMBER])


def _unless_null(number: int, argument: int) -> Program:
    return _block(
        number,
        [
            (LOAD, 0, 0, low(argument)),
            (IF_EQUAL, 1, 0, 0),
            (RETURN, 0, 0, EPERM),
            (LOAD, 0, 0, high(argument)),
            (IF_EQUAL, 1, 0, 0),
            (RETURN, 0, 0, EPERM),
            (RETURN, 0, 0, ALLOW),
        ],
    )


def _stream_pairs(number: int) -> Program:
    return _block(
        number,
        [
            (LOAD, 0, 0, low(0)),
            (IF_EQUAL, 1, 0, _AF_UNIX),
            (RETURN, 0, 0, EPERM),
            (LOAD, 0, 0, low(1)),
            (AND, 0, 0, _TYPE_MASK),
            (IF_EQUAL, 1, 0, _SOCK_STREAM),
            (RETURN, 0, 0, EPERM),
            (RETURN, 0, 0, ALLOW),
        ],
    )
