"""Simulate macOS: a process that runs this file loses the features that macOS does not have.

`machines.py` injects it into processes. It models only documented behavior: the kernel and the
library builds are still Linux's.
"""

import ctypes
import errno
import fcntl
import os
import platform
import resource
import select
import signal
import socket
import subprocess
import sys
import sysconfig
import tempfile
import time
import types
from importlib import _bootstrap

LACKING = {
    os: "fdatasync posix_fallocate posix_fadvise O_PATH O_TMPFILE memfd_create pidfd_open pipe2"
    " eventfd sched_getaffinity sched_setaffinity sched_setscheduler SCHED_BATCH getxattr waitid"
    " P_PIDFD setresuid setresgid getresuid splice copy_file_range getrandom unshare setns",
    socket: "SO_PEERCRED MSG_CMSG_CLOEXEC AF_NETLINK TCP_KEEPIDLE TCP_USER_TIMEOUT SOCK_CLOEXEC",
    time: "CLOCK_BOOTTIME pthread_getcpuclockid",
    resource: "prlimit RUSAGE_THREAD",
    signal: "pidfd_send_signal sigtimedwait sigwaitinfo SIGRTMIN",
    fcntl: "F_ADD_SEALS F_SETPIPE_SZ F_GETPIPE_SZ",
    select: "POLLRDHUP",
}
# macOS has `syscall`, but with different numbers than Linux.
LACKING_IN_C = {"syscall", "prctl", "memfd_create", "timerfd_create", "malloc_trim", "unshare"}
# These choose their calls or their build when they are imported, and cannot pretend.
BUILT_FOR_LINUX = {"trio", "apsw", "nacl", "cryptography", "wasmtime", "pypdfium2", "pypdfium2_raw"}
REMOVED = [
    (module, name, vars(module)[name])
    for module, names in LACKING.items()
    for name in names.split()
    if name in vars(module)
]


def become(system):
    sys.platform, platform.system = system, system.title
    for module, name, value in REMOVED:
        vars(module).pop(name, None) if system == "darwin" else setattr(module, name, value)


def on_linux(function, *arguments):
    before = sys.platform
    become("linux")
    try:
        return function(*arguments)
    finally:
        become(before)


def load_builds_for_linux():
    sysconfig.get_config_vars()
    sys.modules["_scproxy"] = types.SimpleNamespace(_get_proxy_settings=dict, _get_proxies=dict)
    load = _bootstrap._find_and_load

    def as_on_linux(name, *rest):
        if name in sys.modules:
            return load(name, *rest)
        module = on_linux(load, name, *rest) if name in BUILT_FOR_LINUX else load(name, *rest)
        if name == "wasmtime":
            refuse_mach_ports_in_forks(module)
        elif name == "sandbox.runtimes.wasm.code_cache":
            same = on_linux(module.engine_id)  # so the Python runtime is not compiled twice
            module.engine_id = lambda: same
        return module

    _bootstrap._find_and_load = as_on_linux


def refuse_mach_ports_in_forks(wasmtime):
    """Mach ports are wasmtime's default, and a fork of a process that uses them cannot
    run a guest.
    """
    make = wasmtime.Engine.__init__
    wasmtime.Config.macos_use_mach_ports = True

    def with_ports(engine, config=None):
        if config is None or config.macos_use_mach_ports:
            os.register_at_fork(after_in_child=os.abort)
        make(engine, config)

    wasmtime.Engine.__init__ = with_ports


def refuse_calls():
    tempfile._O_TMPFILE_WORKS = False
    fcntl.F_FULLFSYNC = 51  # Linux refuses it, as some file systems of macOS do
    find = ctypes.CDLL.__getitem__

    def without_linux(library, name):
        if sys.platform == "darwin" and name in LACKING_IN_C:
            raise AttributeError(name)
        return find(library, name)

    ctypes.CDLL.__getitem__ = without_linux


def refuse_proc():
    def refuse(path):
        if sys.platform == "darwin" and f"{path}/".startswith(("/proc/", "/sys/")):
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)

    def audit(event, arguments):
        if event in {"open", "os.listdir", "os.scandir"}:
            refuse(arguments[0])

    readlink = os.readlink
    os.readlink = lambda path, **more: refuse(path) or readlink(path, **more)
    sys.addaudithook(audit)


def count_memory_as_macos():
    limit, usage = resource.setrlimit, resource.getrusage

    def without_memory(which, limits):
        if which in {resource.RLIMIT_AS, resource.RLIMIT_DATA}:
            raise ValueError("current limit exceeds maximum limit")
        limit(which, limits)

    def in_bytes(who):
        user, system, kibibytes, *rest = usage(who)
        return resource.struct_rusage((user, system, kibibytes << 10, *rest))

    resource.setrlimit, resource.getrusage = without_memory, in_bytes


def follow_into_pythons_without_site():
    """A Python with -S reads no .pth file, so its program begins with this one."""
    start = subprocess.Popen.__init__

    def with_stand_in(process, args, *rest, **more):
        if args[0] == sys.executable and "-S" in args and "-c" in args:
            args = list(args)
            at = args.index("-c") + 1
            args[at] = f"import runpy; kept = runpy.run_path({__file__!r})\n{args[at]}"
        start(process, args, *rest, **more)

    subprocess.Popen.__init__ = with_stand_in


load_builds_for_linux()
refuse_calls()
refuse_proc()
count_memory_as_macos()
if "__file__" in globals():
    follow_into_pythons_without_site()
become("darwin")
