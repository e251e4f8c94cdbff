"""The seccomp filters for workers. Any system call that is not allowed kills with SIGSYS.

The filters are classic BPF, assembled without a library so that each instruction can be reviewed. A
template is a worker that has loaded its agent and forks copies of itself. Sources: the kernel's
Documentation/userspace-api/seccomp_filter.rst, include/uapi/linux/{seccomp,filter,audit}.h and the
system call tables of Linux 6.18.
"""

import ctypes
import errno
import fcntl
import platform
import signal
import struct
from typing import Final, NamedTuple

from sandbox.kernel import libc

LOAD = 0x20  # BPF_LD | BPF_W | BPF_ABS: the word at offset k of struct seccomp_data
IF_EQUAL = 0x15  # BPF_JMP | BPF_JEQ | BPF_K
IF_AT_LEAST = 0x35  # BPF_JMP | BPF_JGE | BPF_K
IF_ANY_BIT = 0x45  # BPF_JMP | BPF_JSET | BPF_K
RETURN = 0x06  # BPF_RET | BPF_K

ALLOW: Final = 0x7FFF_0000
KILL_PROCESS: Final = 0x8000_0000
ASK: Final = 0x7FC0_0000  # SECCOMP_RET_USER_NOTIF
REFUSE: Final = 0x0005_0000 | errno.EPERM  # SECCOMP_RET_ERRNO
NEW_LISTENER: Final = 8  # a flag of `install`
# CLONE_PARENT makes the zygote the parent of a template's forks, so it gets their exit status.
CLONE_FLAGS: Final = 0x8000 | signal.SIGCHLD

_NUMBER_AT = 0
_ARCHITECTURE_AT = 4
_ARGUMENTS_AT = 16
_X32_BIT = 0x4000_0000
_PROT_EXEC = 4
_MAP_SHARED = 1  # also part of MAP_SHARED_VALIDATE
SET_MODE_FILTER = 1
_GET_ACTION_AVAIL = 2

# Each instruction is (opcode, instructions to skip if true, to skip if false, operand).
Program = list[tuple[int, int, int, int]]


class Table(NamedTuple):
    """A CPU architecture's AUDIT_ARCH value and system call numbers."""

    audit: int
    numbers: dict[str, int]
    has_x32: bool


class ForkingNumbers(NamedTuple):
    """The numbers of the system calls that are only allowed in a process that forks workers."""

    clone: int
    recvmsg: int
    prctl: int
    prlimit64: int


X86_64: Final = Table(
    0xC000_003E,
    {
        "read": 0,
        "write": 1,
        "close": 3,
        "mmap": 9,
        "mprotect": 10,
        "munmap": 11,
        "brk": 12,
        "rt_sigaction": 13,
        "rt_sigprocmask": 14,
        "rt_sigreturn": 15,
        "sched_yield": 24,
        "mremap": 25,
        "madvise": 28,
        "getpid": 39,
        "sendto": 44,
        "recvfrom": 45,
        "exit": 60,
        "gettimeofday": 96,
        "sigaltstack": 131,
        "gettid": 186,
        "time": 201,
        "futex": 202,
        "clock_gettime": 228,
        "clock_getres": 229,
        "exit_group": 231,
        "tgkill": 234,
        "set_robust_list": 273,
        "seccomp": 317,
        "getrandom": 318,
        "membarrier": 324,
        "rseq": 334,
    },
    has_x32=True,
)
AARCH64: Final = Table(
    0xC000_00B7,
    {
        "read": 63,
        "write": 64,
        "close": 57,
        "mmap": 222,
        "mprotect": 226,
        "munmap": 215,
        "brk": 214,
        "rt_sigaction": 134,
        "rt_sigprocmask": 135,
        "rt_sigreturn": 139,
        "sched_yield": 124,
        "mremap": 216,
        "madvise": 233,
        "getpid": 172,
        "sendto": 206,
        "recvfrom": 207,
        "exit": 93,
        "gettimeofday": 169,
        "sigaltstack": 132,
        "gettid": 178,
        "futex": 98,
        "clock_gettime": 113,
        "clock_getres": 114,
        "exit_group": 94,
        "tgkill": 131,
        "set_robust_list": 99,
        "seccomp": 277,
        "getrandom": 278,
        "membarrier": 283,
        "rseq": 293,
    },
    has_x32=False,
)
TABLES: Final = {"x86_64": X86_64, "aarch64": AARCH64}

# Extra system calls for database workers, as (x86_64, aarch64) numbers.
_FILES: Final = {
    "lseek": (8, 62),
    "fstat": (5, 80),
    "pread64": (17, 67),
    "pwrite64": (18, 68),
    "fsync": (74, 82),
    "fdatasync": (75, 83),
    "ftruncate": (77, 46),
    "fallocate": (285, 47),
    "geteuid": (107, 175),
    "setitimer": (38, 103),
    "clock_nanosleep": (230, 115),
}
_FCNTL: Final = (72, 25)
# Allow locking, duplication and flags, but not F_SETOWN, which can signal other processes.
_FCNTL_COMMANDS: Final = (fcntl.F_GETFD, fcntl.F_SETFD, fcntl.F_GETLK, fcntl.F_SETLK,
                          fcntl.F_DUPFD_CLOEXEC)  # fmt: skip
# Calls that `allowlist` allows only with checked arguments.
_CHECKED = frozenset({"mmap", "sendto", "recvfrom", "tgkill", "seccomp"})


def table() -> Table | None:
    """Return the system call table for this machine, or None if it is unsupported."""
    return TABLES.get(platform.machine()) if libc.LINUX else None


def available() -> bool:
    """Return whether this machine supports seccomp filters that kill the process."""
    found = table()
    if found is None:
        return False
    action = struct.pack("=I", KILL_PROCESS)
    try:
        libc.syscall(found.numbers["seccomp"], _GET_ACTION_AVAIL, 0, action)
    except OSError:
        return False
    return True


def allowlist(of: Table, *, own_pid: int | None, more: Program | None = None) -> Program:
    """Return the seccomp filter for a worker process that has not loaded its agent yet.

    `seccomp` itself stays allowed, because additional filters can only remove permissions. `more`
    adds rules, such as `file_calls`. Pass None for `own_pid` if the process will fork. It then
    cannot send any signal, so `abort` ends it with a fault instead.
    """
    program = preamble(of)
    for name, number in of.numbers.items():
        if name not in _CHECKED:
            program += [(IF_EQUAL, 0, 1, number), (RETURN, 0, 0, ALLOW)]
    # Deny shared mappings: they stay allocated when partly unmapped, which evades memory limits.
    program += unless_any_bit(of.numbers["mmap"], 3, _MAP_SHARED)
    for name in ("sendto", "recvfrom"):
        # The address (fifth argument) must be a null pointer, so that only the connected peer is
        # reached.
        program += only_if(of.numbers[name], {low(4): 0, high(4): 0})
    if own_pid is None:
        program += [(IF_EQUAL, 0, 1, of.numbers["tgkill"]), (RETURN, 0, 0, REFUSE)]
    else:
        program += only_if(of.numbers["tgkill"], {low(0): own_pid})
    program += only_if(of.numbers["seccomp"], {low(0): SET_MODE_FILTER, low(1): 0})
    return [*program, *(more or []), (RETURN, 0, 0, KILL_PROCESS)]


def file_calls(of: Table) -> Program:
    """Return rules that allow I/O on already open files, but no system call that takes a path."""
    which = 0 if of is X86_64 else 1
    program: Program = []
    for numbers in _FILES.values():
        program += [(IF_EQUAL, 0, 1, numbers[which]), (RETURN, 0, 0, ALLOW)]
    for command in _FCNTL_COMMANDS:
        program += [
            (IF_EQUAL, 0, 3, _FCNTL[which]),
            (LOAD, 0, 0, low(1)),
            (IF_EQUAL, 0, 1, command),
            (RETURN, 0, 0, ALLOW),
            # Restore the call number, which the following rules expect in the accumulator.
            (LOAD, 0, 0, _NUMBER_AT),
        ]
    return program


def forking_numbers(of: Table) -> ForkingNumbers:
    return ForkingNumbers(56, 47, 157, 302) if of is X86_64 else ForkingNumbers(220, 212, 167, 261)


def forking_calls(of: Table) -> Program:
    """Return the extra seccomp rules for a process that forks workers.

    They let it receive a socket, fork, and sandbox the child.
    """
    numbers = forking_numbers(of)
    dies_with_parent = {low(0): libc.PR_SET_PDEATHSIG, low(1): signal.SIGKILL, high(1): 0}
    return [
        *only_if(numbers.clone, {low(0): CLONE_FLAGS, high(0): 0}),
        *only_if(numbers.prctl, dies_with_parent),
        *only_if(numbers.prlimit64, {low(0): 0}),  # its own limits, which it can only lower
        (IF_EQUAL, 0, 1, numbers.recvmsg),
        (RETURN, 0, 0, ALLOW),
    ]


def ask_before_fork(of: Table) -> Program:
    """Return a seccomp filter that defers `clone` and `prctl(PR_SET_PDEATHSIG)` to a supervisor.

    Each of these calls blocks until the holder of the seccomp notification descriptor approves it.
    The filter is for template processes, from which workers are forked.
    """
    numbers = forking_numbers(of)
    return [
        *preamble(of),
        (IF_EQUAL, 3, 0, numbers.clone),
        (IF_EQUAL, 0, 3, numbers.prctl),
        (LOAD, 0, 0, low(0)),
        (IF_EQUAL, 0, 1, libc.PR_SET_PDEATHSIG),
        (RETURN, 0, 0, ASK),
        (RETURN, 0, 0, ALLOW),
    ]


def after_fork(of: Table, *, own_pid: int) -> Program:
    """Return a forked worker's last seccomp filter, which forbids the calls needed for forking."""
    program = preamble(of)
    for number in (*forking_numbers(of), of.numbers["seccomp"]):
        program += [(IF_EQUAL, 0, 1, number), (RETURN, 0, 0, KILL_PROCESS)]
    return [*program, *only_if(of.numbers["tgkill"], {low(0): own_pid}), (RETURN, 0, 0, ALLOW)]


def no_new_code(of: Table, *, is_last: bool = True) -> Program:
    """Return a seccomp filter that forbids new executable memory after the agent is loaded.

    With `is_last`, it also forbids installing further seccomp filters.
    """
    program = preamble(of)
    for name in ("mmap", "mprotect"):
        program += unless_any_bit(of.numbers[name], 2, _PROT_EXEC)
    if is_last:
        program += [(IF_EQUAL, 0, 1, of.numbers["seccomp"]), (RETURN, 0, 0, KILL_PROCESS)]
    return [*program, (RETURN, 0, 0, ALLOW)]


def preamble(of: Table) -> Program:
    """Return the instructions that start every seccomp filter.

    They kill the process if the architecture is not `of`, and then load the system call number.
    """
    # Check the architecture first: the same number means different calls on others.
    program: Program = [
        (LOAD, 0, 0, _ARCHITECTURE_AT),
        (IF_EQUAL, 1, 0, of.audit),
        (RETURN, 0, 0, KILL_PROCESS),
        (LOAD, 0, 0, _NUMBER_AT),
    ]
    # x32 calls report the x86_64 architecture, but have different numbers that would bypass rules.
    if of.has_x32:
        program += [(IF_AT_LEAST, 0, 1, _X32_BIT), (RETURN, 0, 0, KILL_PROCESS)]
    return program


def only_if(number: int, words: dict[int, int]) -> Program:
    """Return seccomp rules that allow system call `number` only with specific arguments.

    `words` gives offsets into `seccomp_data` and their required values. A mismatch kills the
    process.
    """
    block: Program = []
    for offset, value in words.items():
        block += [(LOAD, 0, 0, offset), (IF_EQUAL, 1, 0, value), (RETURN, 0, 0, KILL_PROCESS)]
    block.append((RETURN, 0, 0, ALLOW))
    return [(IF_EQUAL, 0, len(block), number), *block]


def unless_any_bit(number: int, argument: int, bits: int, refusal: int = KILL_PROCESS) -> Program:
    """Return seccomp rules that allow system call `number` unless an argument has any of `bits`.

    Only the argument's low 32 bits are tested. If one is set, the verdict is `refusal`.
    """
    return [
        (IF_EQUAL, 0, 4, number),
        (LOAD, 0, 0, low(argument)),
        (IF_ANY_BIT, 0, 1, bits),
        (RETURN, 0, 0, refusal),
        (RETURN, 0, 0, ALLOW),
    ]


def low(argument: int) -> int:
    """Return the offset in `seccomp_data` of a system call argument's low 32 bits.

    Both supported architectures are little-endian.
    """
    return _ARGUMENTS_AT + 8 * argument


def high(argument: int) -> int:
    """Return the offset in `seccomp_data` of a system call argument's high 32 bits."""
    return low(argument) + 4


def install(of: Table, program: Program, *, flags: int = 0) -> int:
    """Install a filter permanently in this process. Requires no_new_privs. Raises OSError.

    Returns the listener's file descriptor if `flags` includes NEW_LISTENER.
    """
    _code, head = assembled(program)
    return libc.syscall(of.numbers["seccomp"], SET_MODE_FILTER, flags, head)


def assembled(program: Program) -> tuple[ctypes.Array[ctypes.c_char], bytes]:
    """Return the BPF bytecode and a `sock_fprog` that points to it. Keep both alive until used."""
    code = ctypes.create_string_buffer(b"".join(struct.pack("=HBBI", *line) for line in program))
    # struct sock_fprog: a u16 count, padding, a pointer.
    return code, struct.pack("@HP", len(program), ctypes.addressof(code))
