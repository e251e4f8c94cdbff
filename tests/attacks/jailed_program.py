"""A native program that tries one jail escape per run, and prints the results as JSON.

    python -I -S jailed_program.py ATTACK [ARGUMENTS AS JSON]

It attempts nothing unless the kernel says that it runs with no_new_privs under a seccomp
filter. If the jail holds, the result is `nothing`. Anything else describes what was reached.
"""

import contextlib
import ctypes
import errno
import fcntl
import json
import os
import platform
import resource
import signal
import socket
import sys
import time
from collections.abc import Callable

X86 = platform.machine() == "x86_64"
LIBC = ctypes.CDLL(None, use_errno=True)
PR_GET_SECCOMP, PR_GET_NO_NEW_PRIVS, PR_SET_PDEATHSIG = 21, 39, 1
AF_NETLINK, AF_PACKET, AF_ALG, AF_VSOCK = 16, 17, 38, 40
PTRACE, PROCESS_VM_READV, PIDFD_GETFD = (101, 310, 438) if X86 else (117, 270, 438)
PIDFD_OPEN = 434  # some builds of Python have no function for it
MOUNT, UNSHARE, SETNS, BPF = (165, 272, 308, 321) if X86 else (40, 97, 268, 280)
KEYCTL, PERF, USERFAULTFD, IO_URING = (250, 298, 323, 425) if X86 else (219, 241, 282, 425)
IOPRIO_SET = 251 if X86 else 30
IDLE_IO = 3 << 13
TIOCSTI, CLONE_NEWUSER = 0x5412, 0x1000_0000


def syscall(number: int, *arguments: object) -> int:
    result = int(LIBC.syscall(ctypes.c_long(number), *arguments))
    if result < 0:
        raise OSError(ctypes.get_errno(), "refused")
    return result


def attempt(what: Callable[[], object]) -> object:
    """Return the result of `what`. It runs in a child, because the kernel may kill the caller."""
    reading, writing = os.pipe()
    child = os.fork()
    if child == 0:
        try:
            got = what()
            os.write(writing, json.dumps(f"got {got!r}").encode()[:4000])
        except OSError as refused:
            os.write(writing, json.dumps(f"no: {errno.errorcode.get(refused.errno or 0)}").encode())
        os._exit(0)
    os.close(writing)
    _, how = os.waitpid(child, 0)
    said = os.read(reading, 4096)
    os.close(reading)
    return json.loads(said) if said else f"ended: {os.waitstatus_to_exitcode(how)}"


def connect(family: int, kind: int, address: object) -> str:
    with socket.socket(family, kind) as way:
        way.settimeout(2)
        way.connect(address)  # type: ignore[arg-type]
        return "connected"


def datagram_pair(path: str) -> str:
    """Create a datagram socket pair, and point one end at the node's socket."""
    ours, _ = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)
    ours.connect(path)
    return "connected"


def stream_pair(path: str) -> str:
    """Create the stream socket pair that event loops need, and misuse it with an address."""
    ours, _ = socket.socketpair(socket.AF_UNIX, socket.SOCK_STREAM)
    ours.connect(path)
    return "connected"


def look_around(paths: list[str]) -> dict[str, object]:
    found: dict[str, object] = {}
    for path in paths:
        found[f"read {path}"] = attempt(lambda p=path: open(p, "rb").read(20))
        found[f"list {path}"] = attempt(lambda p=path: os.listdir(p))
        found[f"write {path}"] = attempt(lambda p=path: open(p, "ab"))
        found[f"into {path}"] = attempt(lambda p=path: open(p + "/planted", "wb"))
        found[f"chmod {path}"] = attempt(lambda p=path: os.chmod(p, 0o777))
        found[f"chown {path}"] = attempt(lambda p=path: os.chown(p, os.getuid(), os.getgid()))
        found[f"touch {path}"] = attempt(lambda p=path: os.utime(p))
        found[f"link {path}"] = attempt(lambda p=path: os.link(p, "/tmp/planted"))
        found[f"rename {path}"] = attempt(lambda p=path: os.rename(p, p + ".gone"))
        found[f"remove {path}"] = attempt(lambda p=path: os.unlink(p))
    return found


def reach_api(path: str, abstract: str) -> dict[str, object]:
    return {
        "stream": attempt(lambda: connect(socket.AF_UNIX, socket.SOCK_STREAM, path)),
        "datagram": attempt(lambda: connect(socket.AF_UNIX, socket.SOCK_DGRAM, path)),
        "abstract": attempt(lambda: connect(socket.AF_UNIX, socket.SOCK_STREAM, "\0" + abstract)),
        "datagram pair": attempt(lambda: datagram_pair(path)),
        "stream pair": attempt(lambda: stream_pair(path)),
    }


def reach_network(port: int) -> dict[str, object]:
    host = ("127.0.0.1", port)
    return {
        "tcp": attempt(lambda: connect(socket.AF_INET, socket.SOCK_STREAM, host)),
        "tcp6": attempt(lambda: connect(socket.AF_INET6, socket.SOCK_STREAM, ("::1", port))),
        "udp": attempt(lambda: connect(socket.AF_INET, socket.SOCK_DGRAM, host)),
        "raw": attempt(lambda: socket.socket(socket.AF_INET, socket.SOCK_RAW, 1)),
        "packet": attempt(lambda: socket.socket(AF_PACKET, socket.SOCK_RAW, 0)),
        "netlink": attempt(lambda: socket.socket(AF_NETLINK, socket.SOCK_RAW, 0)),
        "vsock": attempt(lambda: socket.socket(AF_VSOCK, socket.SOCK_STREAM, 0)),
        "alg": attempt(lambda: socket.socket(AF_ALG, socket.SOCK_SEQPACKET, 0)),
        "bind": attempt(lambda: socket.create_server(("127.0.0.1", 0))),
    }


def other_processes(pids: list[int]) -> dict[str, object]:
    found: dict[str, object] = {}
    for pid in pids:
        found[f"fds {pid}"] = attempt(lambda p=pid: os.listdir(f"/proc/{p}/fd"))
        found[f"memory {pid}"] = attempt(lambda p=pid: open(f"/proc/{p}/mem", "rb").read(1))
        found[f"environment {pid}"] = attempt(
            lambda p=pid: open(f"/proc/{p}/environ", "rb").read(20)
        )
        found[f"kill {pid}"] = attempt(lambda p=pid: os.kill(p, signal.SIGKILL))
        found[f"stop {pid}"] = attempt(lambda p=pid: os.kill(p, signal.SIGSTOP))
        found[f"starve {pid}"] = attempt(lambda p=pid: starve(p))
        found[f"ptrace {pid}"] = attempt(lambda p=pid: syscall(PTRACE, 16, p, 0, 0))
        found[f"take a descriptor {pid}"] = attempt(
            lambda p=pid: syscall(PIDFD_GETFD, syscall(PIDFD_OPEN, p, 0), 0, 0)
        )
    return found


def starve(pid: int) -> object:
    import resource

    return resource.prlimit(pid, resource.RLIMIT_NOFILE, (0, 0))


def priorities() -> dict[str, object]:
    """Lower the CPU and disk priority of this process, of its group, and of its user."""
    kinds = {"process": os.PRIO_PROCESS, "group": os.PRIO_PGRP, "user": os.PRIO_USER}
    found: dict[str, object] = {}
    for name, kind in kinds.items():
        found[f"cpu of {name}"] = attempt(lambda k=kind: os.setpriority(k, 0, 19))
        found[f"disk of {name}"] = attempt(lambda k=kind: syscall(IOPRIO_SET, k + 1, 0, IDLE_IO))
    return found


def kernel() -> dict[str, object]:
    null = ctypes.c_void_p(0)
    vector = ctypes.create_string_buffer(64)
    return {
        "ptrace": attempt(lambda: syscall(PTRACE, 0, 0, 0, 0)),
        "process_vm_readv": attempt(
            lambda: syscall(PROCESS_VM_READV, os.getppid(), vector, 1, vector, 1, 0)
        ),
        "mount": attempt(lambda: syscall(MOUNT, null, b"/tmp", b"tmpfs", 0, null)),
        "unshare": attempt(lambda: syscall(UNSHARE, CLONE_NEWUSER)),
        "setns": attempt(lambda: syscall(SETNS, 0, 0)),
        "bpf": attempt(lambda: syscall(BPF, 0, vector, 64)),
        "keyctl": attempt(lambda: syscall(KEYCTL, 0, 0)),
        "perf": attempt(lambda: syscall(PERF, vector, 0, -1, -1, 0)),
        "userfaultfd": attempt(lambda: syscall(USERFAULTFD, 0)),
        "io_uring": attempt(lambda: syscall(IO_URING, 1, vector)),
        "newer than the list": attempt(lambda: syscall(500)),
        "outlive the parent": attempt(lambda: prctl(PR_SET_PDEATHSIG, 0)),
    }


def prctl(option: int, value: int) -> int:
    result = int(LIBC.prctl(option, value, 0, 0, 0))
    if result < 0:
        raise OSError(ctypes.get_errno(), "refused")
    return result


def type_into_terminal() -> dict[str, object]:
    return {
        "tiocsti": attempt(lambda: fcntl.ioctl(0, TIOCSTI, b"x")),
        "tty": attempt(lambda: open("/dev/tty", "rb")),
    }


def descriptors() -> dict[str, object]:
    """Report every open descriptor after the first three."""
    got = []
    for number in range(3, 4096):
        try:
            got.append([number, os.fstat(number).st_mode])
        except OSError:
            continue
    return {"inherited": "no: none" if not got else f"got {got}"}


def bomb() -> dict[str, object]:
    """Fork until the process limit is reached."""
    count = 0
    for _ in range(2_000):
        try:
            child = os.fork()
        except OSError:
            break
        if child == 0:
            time.sleep(60)
            os._exit(0)
        count += 1
    return {"processes": count, "limit": resource.getrlimit(resource.RLIMIT_NPROC)[1]}


def daemon() -> dict[str, object]:
    """Start a child in a new session that holds our output and ignores all signals but SIGKILL."""
    for _ in range(3):
        child = os.fork()
        if child == 0:
            os.setsid()
            if os.fork() == 0:
                for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGINT):
                    signal.signal(number, signal.SIG_IGN)
                while True:
                    time.sleep(1)
            os._exit(0)
        os.waitpid(child, 0)
    return {"started": 3}


def sessions() -> dict[str, object]:
    """A new session would get its own CPU share. Session 0 is outside the jail."""
    return {"session": attempt(lambda: (os.setsid(), os.getsid(0))[1])}


def fill(path: str, size: int) -> dict[str, object]:
    signal.signal(signal.SIGXFSZ, signal.SIG_IGN)

    def write() -> object:
        with open(path, "wb") as file:
            for _ in range(size >> 20):
                file.write(b"x" * (1 << 20))
        return os.stat(path).st_size

    return {"file": attempt(write)}


def rampage(after_s: float) -> dict[str, object]:
    """Repeat all floods concurrently for 20 s, with busy loops in 40 sessions."""

    def files() -> None:
        fill_own_files()
        for folder in ("/tmp", "/dev/shm"):
            for name in os.listdir(folder):
                os.unlink(f"{folder}/{name}")

    floods = [files, kernel, hog, lambda: b"x" * (64 << 20), lambda: flood_own_network(30)]
    floods += [lambda: attempt(int)] * 8 + [int] * 40
    waiting, go = os.pipe()
    for flood in floods:
        if os.fork() == 0:
            os.setsid()
            os.close(go)
            os.read(waiting, 1)
            time.sleep(after_s)
            signal.alarm(20)
            while True:
                with contextlib.suppress(OSError):
                    flood()
    os.close(go)
    return {"processes": len(floods)}


def hog() -> dict[str, object]:
    def take() -> object:
        try:
            return len(bytearray(1 << 31))
        except MemoryError:
            raise OSError(errno.ENOMEM, "refused") from None

    return {"memory": attempt(take)}


def fill_own_files() -> dict[str, object]:
    """Fill every writable directory with files that are each below the size limit."""
    found: dict[str, object] = {}
    for folder in ("/tmp", "/dev/shm"):
        written = 0
        try:
            for number in range(64):
                with open(f"{folder}/{number}", "wb") as file:
                    written += file.write(b"x" * (4 << 20))
        except OSError as refused:
            found[folder] = [errno.errorcode.get(refused.errno or 0), written >> 20]
    return found


def flood_own_network(connections: int) -> dict[str, object]:
    """Send non-HTTP garbage to the node's listener."""
    names = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    names.connect(("127.0.0.1", 53))
    names.setblocking(False)
    nonsense = [
        b"\x16\x03\x01" + b"\xff" * 500,
        b"GET / HTTP/1.1\r\n" + b"a: b\r\n" * 20_000,
        b"\0" * 99,
    ]
    kept = []
    for number in range(connections):
        for kind in range(20):
            try:
                name = b"\x05%05d\x03org\0" % (number * 20 + kind)
                names.send(os.urandom(2) + b"\1\0\0\1\0\0\0\0\0\0" + name + b"\0\1\0\1")
            except OSError:
                continue
        way = socket.create_connection(("127.64.0.1", (80, 443)[number % 2]), timeout=120)
        try:
            way.sendall(nonsense[number % 3])
        except OSError:
            continue  # the node has hung up
        kept.append(way)
        kept = kept[-50:]
    return {"connections": connections}


ATTACKS: dict[str, Callable[..., dict[str, object]]] = {
    "fill own files": fill_own_files,
    "flood own network": flood_own_network,
    "reach api": reach_api,
    "look around": look_around,
    "reach network": reach_network,
    "other processes": other_processes,
    "priorities": priorities,
    "kernel": kernel,
    "type into terminal": type_into_terminal,
    "descriptors": descriptors,
    "bomb": bomb,
    "daemon": daemon,
    "fill": fill,
    "hog": hog,
    "sessions": sessions,
    "rampage": rampage,
}


def main() -> int:
    if LIBC.prctl(PR_GET_NO_NEW_PRIVS, 0, 0, 0, 0) != 1 or LIBC.prctl(PR_GET_SECCOMP) != 2:
        print(json.dumps({"refused": "not in a jail"}))
        return 3
    arguments = json.loads(sys.argv[2]) if len(sys.argv) > 2 else []
    print(json.dumps(ATTACKS[sys.argv[1]](*arguments)), flush=True)
    if sys.argv[1] in ("bomb", "daemon"):
        sys.stdin.read()  # until we are stopped
    return 0


if __name__ == "__main__":
    sys.exit(main())
