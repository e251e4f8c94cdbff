"""Every number, size and offset that we pass to C or the kernel matches the C headers.

The values become static assertions, which zig compiles for x86-64 and ARM64 with its Linux and
glibc headers. A new constant in `KERNEL_MODULES` is compared with the macro of the same name,
unless a table here says otherwise. A new native `struct` layout needs a row in `LAYOUTS`.
"""

import ctypes
import importlib
import re
import struct
import subprocess
from pathlib import Path

import pytest

from sandbox.jail import calls
from sandbox.kernel import beneath, landlock, seccomp

pytestmark = pytest.mark.slow("processes")

ROOT = Path(__file__).parents[2]
PYTHON_WITH_ZIG = ROOT / ".venv-agents/bin/python"
MACHINES = ("x86_64", "aarch64")  # the order of each pair of numbers
HEADERS = """
    stddef.h errno.h fcntl.h sched.h signal.h time.h net/if.h netinet/in.h sys/ioctl.h sys/mman.h
    sys/mount.h sys/resource.h sys/socket.h sys/stat.h sys/syscall.h sys/timerfd.h linux/audit.h
    linux/capability.h linux/close_range.h linux/filter.h linux/fs.h linux/btrfs.h linux/f2fs.h
    linux/landlock.h linux/mman.h linux/openat2.h linux/prctl.h linux/seccomp.h linux/sockios.h
    linux/tcp.h linux/netlink.h linux/ioprio.h sys/shm.h
"""
KERNEL_MODULES = (
    "sandbox.jail.calls",
    "sandbox.jail.listeners",
    "sandbox.jail.namespaces",
    "sandbox.jail.ownership",
    "sandbox.jail.workroot",
    "sandbox.kernel.huge_pages",
    "sandbox.kernel.landlock",
    "sandbox.kernel.libc",
    "sandbox.kernel.seccomp",
    "sandbox.worker.confine",
    "sandbox.worker.fork_permits",
    "sandbox.worker.passed_files",
)
# The only constants in other modules that reach the kernel.
FURTHER_CONSTANTS = {
    "akshi_mesh.process.late_address": ("_IP_FREEBIND",),
    "akshi_mesh.process.hang_watchdog": ("_SIGEV_THREAD_ID",),
    "akshi_mesh.process.loop_monitor": ("_CLOCK_MONOTONIC", "_TFD_CLOEXEC"),
    "sandbox.kernel.beneath": ("_RESOLVE",),
    "sandbox.microvm.guest": ("_SIOCGSKNS",),
}
# Values of our own choice, and unions of constants that are checked.
NOT_IN_HEADERS = re.compile(
    r"\w+_(MAX|MIN|S|NS|ID|ABI|PORT)|ALL|BACKLOG|BEHIND|HUGE_BYTES|NEWEST"
    r"|OF_FILES|READ|RUN|CONTROL|CHANGE|LIST|WORK|SCRATCH_BYTES_PER_FILE"
)
# The macro prefix for names that match each pattern. The first match wins.
PREFIXES = {
    r"NEW(NS|CGROUP|UTS|IPC|USER|PID|NET)": "CLONE_",
    r"ATTR_\w+": "MOUNT_",
    r"RDONLY|NOSUID|NODEV|NOEXEC|BIND": "MS_",
    r"EXECUTE|(WRITE|READ|REMOVE|MAKE)_\w+|REFER|TRUNCATE|IOCTL_DEV|RESOLVE_UNIX": (
        "LANDLOCK_ACCESS_FS_"
    ),
    r"CREATE_RULESET_VERSION|RULE_PATH_BENEATH": "LANDLOCK_",
    r"SET_MODE_FILTER|GET_ACTION_AVAIL": "SECCOMP_",
    r"ALLOW|KILL_PROCESS|ERRNO": "SECCOMP_RET_",
    r"EPERM|EINVAL|ENOSYS|ENOTSUP": "SECCOMP_RET_ERRNO | ",
}
EXPRESSIONS = {
    "ADDRESS_BYTES": "sizeof(struct sockaddr_in)",
    "ALL_SEALS": "F_SEAL_SEAL | F_SEAL_SHRINK | F_SEAL_GROW | F_SEAL_WRITE",
    "AND": "BPF_ALU | BPF_AND | BPF_K",
    "ARCHITECTURE_AT": "offsetof(struct seccomp_data, arch)",
    "ARGUMENTS_AT": "offsetof(struct seccomp_data, args)",
    "ASK": "SECCOMP_RET_USER_NOTIF",
    "AT_FDCWD": "(long)AT_FDCWD",
    "CAPABILITY_BYTES": "_LINUX_CAPABILITY_U32S_3 * sizeof(struct __user_cap_data_struct)",
    "CAPABILITY_VERSION_3": "_LINUX_CAPABILITY_VERSION_3",
    "CLONE_FLAGS": "CLONE_PARENT | SIGCHLD",
    "CONTINUE": "SECCOMP_USER_NOTIF_FLAG_CONTINUE",
    "FAULT_ADDRESS_AT": "offsetof(siginfo_t, si_addr)",
    "FSTAT": "__NR_fstat",
    "IF_ANY_BIT": "BPF_JMP | BPF_JSET | BPF_K",
    "IF_AT_LEAST": "BPF_JMP | BPF_JGE | BPF_K",
    "IF_EQUAL": "BPF_JMP | BPF_JEQ | BPF_K",
    "IGNORED": "SECCOMP_RET_ERRNO",
    "IOCTL_KIND": "_IOC_TYPEMASK << _IOC_TYPESHIFT",
    "LOAD": "BPF_LD | BPF_W | BPF_ABS",
    "MEMFD_FLAGS": "MFD_CLOEXEC | MFD_ALLOW_SEALING",
    "NET_BIND_AND_CONNECT_TCP": "LANDLOCK_ACCESS_NET_BIND_TCP | LANDLOCK_ACCESS_NET_CONNECT_TCP",
    "NEW_LISTENER": "SECCOMP_FILTER_FLAG_NEW_LISTENER",
    "NEW_NAMESPACES": "CLONE_NEWNS | CLONE_NEWCGROUP | CLONE_NEWUTS | CLONE_NEWIPC"
    " | CLONE_NEWUSER | CLONE_NEWPID | CLONE_NEWNET",
    "NUMBER_AT": "offsetof(struct seccomp_data, nr)",
    "O_TMPFILE": "O_TMPFILE & ~O_DIRECTORY",
    "RECEIVE": "SECCOMP_IOCTL_NOTIF_RECV",
    "REFUSE": "SECCOMP_RET_ERRNO | EPERM",
    "RESOLVE": "RESOLVE_NO_XDEV | RESOLVE_NO_MAGICLINKS | RESOLVE_NO_SYMLINKS | RESOLVE_BENEATH",
    "RETURN": "BPF_RET | BPF_K",
    "SCOPE_ABSTRACT_SOCKETS_AND_SIGNALS": "LANDLOCK_SCOPE_ABSTRACT_UNIX_SOCKET"
    " | LANDLOCK_SCOPE_SIGNAL",
    "SEND": "SECCOMP_IOCTL_NOTIF_SEND",
    "SET_ID_BITS": "S_ISUID | S_ISGID",
    "SHARED_ANONYMOUS": "MAP_SHARED | MAP_ANONYMOUS",
    "SOL_TCP": "IPPROTO_TCP",
    "STAT_BYTES": "sizeof(struct stat)",
    "SYS_ADD_RULE": "__NR_landlock_add_rule",
    "SYS_CREATE_RULESET": "__NR_landlock_create_ruleset",
    "SYS_RESTRICT_SELF": "__NR_landlock_restrict_self",
    "TYPE_MASK": "0xF",  # SOCK_TYPE_MASK, which the kernel does not export
    "X32_BIT": "__X32_SYSCALL_BIT",
}
# Each native format of `struct` in the product, with the structure and its fields.
LAYOUTS = {
    "=HBBI": ("sock_filter", "code jt jf k"),
    "@HP": ("sock_fprog", "len filter"),
    "=Qi": ("landlock_path_beneath_attr", "allowed_access parent_fd"),
    "=4Q": ("mount_attr", "attr_set attr_clr propagation userns_fd"),
    "16sH22x": ("ifreq", "ifr_name ifr_flags"),
    "=Ii": ("__user_cap_header_struct", "version pid"),
    "@P128siP": ("sigaction", "sa_sigaction sa_mask sa_flags sa_restorer"),
    "@ll": ("timeval", "tv_sec tv_usec"),
    "ii": ("linger", "l_onoff l_linger"),
    "hhqqi4x": ("flock", "l_type l_whence l_start l_len l_pid"),
    "3i": ("ucred", "pid uid gid"),
    "=QqiI": ("seccomp_notif_resp", "id val error flags"),
    "=QIIiIQ6Q": (
        "seccomp_notif",
        "id pid flags data.nr data.arch data.instruction_pointer "
        + " ".join(f"data.args[{at}]" for at in range(6)),
    ),
    "=IIQiIQQQ": (
        "sched_attr",
        "size sched_policy sched_flags sched_nice sched_priority sched_runtime sched_deadline"
        " sched_period",
    ),
}
SIZES = {"sched_attr": "SCHED_ATTR_SIZE_VER0"}  # the kernel knows each version by its size
SCALARS = {"=I"}


def constants(which):
    """Yield a label, a value and a C expression for each constant of an architecture."""
    named = dict.fromkeys(KERNEL_MODULES) | FURTHER_CONSTANTS
    for module_name, names in named.items():
        module = importlib.import_module(module_name)
        for name in names or filter(str.isupper, vars(module)):
            value, bare = getattr(module, name), name.lstrip("_")
            if isinstance(value, dict) and value.keys() == {*MACHINES}:
                value = value[MACHINES[which]]
            if type(value) is int and not NOT_IN_HEADERS.fullmatch(bare):
                yield f"{module_name}.{name}", value, expression(bare)


def expression(name):
    if name in EXPRESSIONS:
        return EXPRESSIONS[name]
    if name.startswith("SYS_"):
        return f"__NR_{name.removeprefix('SYS_').lower()}"
    return next((one for form, one in PREFIXES.items() if re.fullmatch(form, name)), "") + name


def system_calls(which):
    """Yield the name and the number of each call in the filters; None if there is no such call."""
    table = seccomp.TABLES[MACHINES[which]]
    yield from table.numbers.items()
    yield from seccomp.forking_numbers(table)._asdict().items()
    pairs = [*seccomp._FILES.items(), ("fcntl", seccomp._FCNTL)]
    pairs += zip(("open", "openat", "creat"), (entry[0] for entry in calls._CREATING), strict=True)
    for name, value in vars(calls).items():
        if name in ("_MODES", "_TAKING_KIND_AND_ID"):
            pairs += [(call, pair) for call, (pair, _) in value.items()]
        elif name.isupper() and isinstance(value, dict):
            pairs += value.items()
        elif name.isupper() and type(value) is tuple and len(value) == 2:
            pairs.append((name.lstrip("_").lower(), value))
    yield from ((name, pair[which]) for name, pair in pairs)


def layouts():
    for form, (name, fields) in LAYOUTS.items():
        yield name, struct.calcsize(form), SIZES.get(name, f"sizeof(struct {name})")
        order = form[0] if form[0] in "=@" else "@"
        codes = re.sub(r"(\d+)([iIQ])", lambda run: run[2] * int(run[1]), form)
        codes = re.findall(r"\d+s|[a-wA-Z]", codes)
        for at, (code, field) in enumerate(zip(codes, fields.split(), strict=True)):
            size, end = (
                struct.calcsize(order + layout) for layout in (code, "".join(codes[: at + 1]))
            )
            yield f"{name}.{field}", end - size, f"offsetof(struct {name}, {field})"
            yield f"size of {name}.{field}", size, f"sizeof(((struct {name} *)0)->{field})"


def others(which):
    """Yield the values that are not named constants."""
    audit = ("AUDIT_ARCH_X86_64", "AUDIT_ARCH_AARCH64")[which]
    yield "audit", seccomp.TABLES[MACHINES[which]].audit, audit
    yield "newest call", calls.NEWEST, "__NR_file_setattr"
    for value, name in zip(calls._PROTOCOLS, ("IP", "TCP", "UDP"), strict=True):
        yield name, value, f"IPPROTO_{name}"
    ioctls = ("FS_IOC_GETFLAGS", "FITRIM", "BTRFS_IOC_SYNC", "F2FS_IOC_GARBAGE_COLLECT")
    for value, name in zip(calls._OF_FILE_SYSTEMS, ioctls, strict=True):
        yield name, value, f"{name} & 0xFF00"
    yield "open_how", ctypes.sizeof(beneath._OpenHow), "sizeof(struct open_how)"
    for field, _ in beneath._OpenHow._fields_:
        yield field, getattr(beneath._OpenHow, field).offset, f"offsetof(struct open_how, {field})"
    for version, last in ((1, "handled_access_fs"), (4, "handled_access_net"), (6, "scoped")):
        end = f"offsetof(struct landlock_ruleset_attr, {last}) + 8"
        yield f"ruleset {version}", len(landlock.ruleset(version)), end
    rlimit = importlib.import_module("sandbox.worker.forking")._NOTHING
    yield "rlimit", len(rlimit), "sizeof(struct rlimit64)"
    yield "the timer of loop_monitor", 4 * ctypes.sizeof(ctypes.c_long), "sizeof(struct itimerspec)"
    yield "little-endian", 1, "__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__"


def c_source(which):
    lines = ["#define _GNU_SOURCE", *(f"#include <{name}>" for name in HEADERS.split())]
    lines += ["#ifndef __X32_SYSCALL_BIT", "#define __X32_SYSCALL_BIT 0x40000000", "#endif"]
    checks = [*constants(which), *layouts(), *others(which)]
    for name, number in system_calls(which):
        if number is None:
            lines += [f"#ifdef __NR_{name}", f"#error {name} has a number", "#endif"]
        else:
            checks.append((name, number, f"__NR_{name}"))
    assert len(checks) > 350, "the tables of the product were not found"
    lines += [f'static_assert({value}UL == ({c}), "{label}");' for label, value, c in checks]
    return "\n".join([*lines, ""])


@pytest.mark.skipif(not PYTHON_WITH_ZIG.exists(), reason="no zig: make agents")
@pytest.mark.parametrize("machine", MACHINES)
def test_constants_and_layouts_match_the_c_headers(machine, tmp_path):
    (tmp_path / "values.c").write_text(c_source(MACHINES.index(machine)))
    zig = (PYTHON_WITH_ZIG, "-m", "ziglang", "cc", "-target", f"{machine}-linux-gnu.2.41")
    argv = (*zig, "-std=c23", "-w", "-ferror-limit=0", "-c", "values.c")
    done = subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


def test_every_native_struct_format_is_listed_in_layouts():
    call = re.compile(r'\bstruct\.(?:Struct|pack|unpack|unpack_from)\(\s*"([^<>!"][^"]*)"')
    sources = [path for name in ("akshi_mesh", "sandbox") for path in (ROOT / name).rglob("*.py")]
    found = {form for path in sources for form in call.findall(path.read_text(encoding="utf-8"))}
    assert found == LAYOUTS.keys() | SCALARS
