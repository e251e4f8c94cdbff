"""The policy of one native program: its permissions, its limits, and the files that it sees.

The launcher reads the policy as JSON from a descriptor: the environment would be inherited, and
other users can read the command line.
"""

import json
import os
from typing import Final, NamedTuple, Self

from sandbox.kernel import landlock

SCRATCH_BYTES: Final = 64 << 20
_LISTS: Final = ("argv", "run", "read", "write", "hidden", "trusted", "channels", "ports")


class JailPolicy(NamedTuple):
    """The permissions of one native program. Paths are absolute, and lists are allowlists.

    This is a NamedTuple, because a dataclass would add 5 ms to every program start.

    Attributes:
        env: The complete environment.
        cwd: The working directory, which the program must be allowed to read.
        run: Readable and executable paths, such as libraries and the program.
        write: Writable paths, which are never executable. With namespaces, modes and timestamps may
            also be changed.
        hidden: Paths that must stay hidden. A policy that exposes one is refused.
        trusted: Paths from which the node loads permissions or code. A policy that lets the program
            replace one is refused.
        network: Whether TCP and UDP over IP are allowed. Other protocols never are.
        sees_routes: With `network`, allows read-only netlink access to addresses and routes.
        memory_bytes: The limit on private writable memory per process.
        file_bytes: The maximum size of a written file.
        processes: The limit on concurrent processes and threads.
        processes_max: The hard limit up to which the program may raise `processes`, or 0.
        descriptors: The limit on open descriptors per process.
        channels: Descriptors to inherit, besides stdin, stdout and stderr.
        files: (path, content) pairs to create in the jail, shadowing any host file. Binary content
            uses `surrogateescape`.
        is_agent: Restricts writes to a private `/tmp` and `/dev/shm`, applies `memory_bytes` to the
            whole process tree, and forbids unaccounted memory. Requires namespaces.
        loopback: A Unix socket over which the launcher sends the sockets of the program's private
            network (see `sandbox.jail.listeners`), or -1 for none.
        ports: The TCP ports on which the node listens in that network.
        look_ms: The interval between polls of an agent's memory.
        accelerator: "tcg" or "kvm" if the program runs a microVM. It may then list every directory
            in the jail and, with "kvm", use /dev/kvm.
        workspace: A directory containing `WORK_DIRECTORIES`, which are writable and executable.
            This selects the workspace jail, which adds /proc, terminals, sessions, Unix sockets and
            inotify, and does not count memory that is only reserved.
        is_read_only: If true, only the workspace's `tmp` directory is writable and counts toward
            its limits.
        disk_bytes: The workspace's size limit.
        files_max: The workspace's file count limit.
        reserve_bytes: The program is killed if free space on the workspace's disk falls below this.
        has_group: Whether a cgroup accounts for its memory. Only the launcher sets this.
        mounts: (host folder, top-level path in the jail) pairs of an agent's read-only data.
        scratch_bytes: The size of each private tmpfs. It does not count toward `memory_bytes`.
        blanks: Files in `mounts` that appear empty, by their paths in the jail.
        has_local_zone: If false, the jail lacks the machine's time zone.
        jit_bytes: What each process may map beyond `memory_bytes`, for a JIT compiler that reserves
            its code range as writable memory. The limit on an agent's process tree is unchanged.
    """

    argv: tuple[str, ...]
    env: tuple[tuple[str, str], ...] = ()
    cwd: str = "/"
    run: tuple[str, ...] = ()
    read: tuple[str, ...] = ()
    write: tuple[str, ...] = ()
    hidden: tuple[str, ...] = ()
    trusted: tuple[str, ...] = ()
    network: bool = False
    memory_bytes: int = 512 << 20
    file_bytes: int = 64 << 20
    processes: int = 64
    descriptors: int = 256
    channels: tuple[int, ...] = ()
    files: tuple[tuple[str, str], ...] = ()
    is_agent: bool = False
    loopback: int = -1
    ports: tuple[int, ...] = ()
    look_ms: int = 200
    accelerator: str = ""
    processes_max: int = 0
    workspace: str = ""
    disk_bytes: int = 0
    files_max: int = 0
    reserve_bytes: int = 1 << 30
    sees_routes: bool = False
    has_group: bool = False
    is_read_only: bool = False
    mounts: tuple[tuple[str, str], ...] = ()
    blanks: tuple[str, ...] = ()
    scratch_bytes: int = SCRATCH_BYTES
    has_local_zone: bool = True
    jit_bytes: int = 0

    def to_json(self) -> bytes:
        return json.dumps(self._asdict()).encode()

    @classmethod
    def from_json(cls, data: bytes) -> Self:
        """Parse a policy without validating it, since it only ever comes from the node."""
        values = json.loads(data)
        for key in (*_LISTS, "blanks"):
            values[key] = tuple(values[key])
        for key in ("env", "files", "mounts"):
            values[key] = tuple((name, value) for name, value in values[key])
        return cls(**values)


class CannotJail(Exception):
    """The launcher could not create the jail, and exits without starting the program."""


# Paths that every program on this system needs, if they exist.
SYSTEM: Final = (
    "/usr",
    "/bin",
    "/sbin",
    "/lib",
    "/lib32",
    "/lib64",
    "/etc/alternatives",
    "/etc/ld.so.cache",
    "/etc/localtime",
    "/etc/nsswitch.conf",
    "/etc/ssl/certs",
    "/etc/ssl/openssl.cnf",
    "/etc/ssl/cert.pem",
    "/etc/pki/tls/certs",
    "/etc/pki/tls/cert.pem",
    "/etc/pki/tls/openssl.cnf",
    "/etc/pki/ca-trust",  # symlink target on Fedora
    "/etc/crypto-policies",  # included by Fedora's openssl.cnf
    "/etc/ca-certificates",  # symlink target on Arch
    "/usr/share/ca-certificates",
)
_FOR_NETWORK: Final = ("/etc/resolv.conf", "/etc/hosts", "/etc/services", "/etc/gai.conf")
# The directories of a workspace, with their paths in the jail.
WORK_DIRECTORIES: Final = {"project": "/akshi/project", "home": "/akshi/home", "tmp": "/tmp"}  # noqa: S108
KVM: Final = "/dev/kvm"
_ZERO: Final = "/dev/zero"  # mapping it shared creates memory that no process is charged for
_DEVICES: Final = ("/dev/null", _ZERO, "/dev/full", "/dev/random", "/dev/urandom")


class PathGrant(NamedTuple):
    """A host path that a jailed program may access."""

    path: str  # with symlinks resolved
    rights: int  # a bit mask of Landlock rights
    links: tuple[tuple[str, str], ...]  # (name, target) of the symlinks that lead to it in the jail

    @property
    def may_write(self) -> bool:
        return self.rights == landlock.CHANGE

    @property
    def is_device(self) -> bool:
        return self.path in _DEVICES or self.rights == landlock.CONTROL


def grants(policy: JailPolicy) -> list[PathGrant]:
    """Resolve the policy's allowed paths, parents first.

    Paths that are inside a writable path, or lead through a symlink there, are skipped, because the
    program could have planted that symlink in an earlier run.

    Raises:
        CannotJail: A path does not exist, would expose one of `policy.hidden`, or would let the
            program replace one of `policy.trusted`.
    """
    system = (path for path in SYSTEM if policy.has_local_zone or path != "/etc/localtime")
    requested = [(path, landlock.RUN) for path in system if os.path.exists(path)]
    if policy.network:
        requested += [(path, landlock.READ) for path in _FOR_NETWORK if os.path.exists(path)]
    devices = [path for path in _DEVICES if not (policy.is_agent and path == _ZERO)]
    requested += [(path, landlock.CHANGE) for path in devices if os.path.exists(path)]
    if policy.workspace and os.path.exists("/dev/tty"):
        requested.append(("/dev/tty", landlock.CONTROL))  # the terminal of the caller's own session
    if policy.accelerator == "kvm":
        requested.append((KVM, landlock.CONTROL))
    requested += [(path, landlock.RUN) for path in policy.run]
    requested += [(path, landlock.READ) for path in policy.read]
    requested += [(path, landlock.CHANGE) for path in policy.write]
    hidden = [os.path.realpath(path) for path in policy.hidden]
    writable = [os.path.realpath(path) for path in policy.write]
    for path in policy.trusted:
        real = os.path.realpath(path)
        if any(_is_below(real, above) for above in writable) or _passes_through(path, writable):
            raise CannotJail(f"the program could replace {path}, and so change its own permissions")
    found: dict[str, PathGrant] = {}
    for path, rights in requested:
        if _passes_through(path, writable):
            continue
        real, links = _resolve(path)
        if any(_passes_through(name, writable) for name, _ in links):
            continue
        if any(_is_below(real, secret) or _is_below(secret, real) for secret in hidden):
            raise CannotJail(f"{path} would expose the node's private files")
        before = found.get(real, PathGrant(real, 0, ()))
        if path != real:  # for when the jail has its own directory in a link's place, as with /tmp
            links.append((path, real))
        # A writable path is never executable, even if it is also listed as such.
        both = landlock.CHANGE if landlock.CHANGE in (before.rights, rights) else rights
        found[real] = PathGrant(
            real, both | (before.rights if both != landlock.CHANGE else 0), (*before.links, *links)
        )
    return sorted(found.values(), key=lambda grant: (grant.path.count("/"), grant.path))


def _resolve(path: str) -> tuple[str, list[tuple[str, str]]]:
    """Return the real path of `path`, and the name and target of each symlink on the way.

    The jail needs all of those symlinks, because a mounted directory can refer to any of them. For
    example, a virtual environment's `bin/python` names the linked folder that pyenv or uv made.

    Unlike `os.path.realpath`, this raises `CannotJail` if the path does not exist (`missing/..`),
    or if it goes through a symlink in /proc (`/proc/self/cwd`), whose target can depend on the
    process that reads it.
    """
    if not os.path.exists(path):
        raise CannotJail(f"{path} does not exist")
    real = "/"
    links = []
    names = path.split("/")
    while names:
        real = os.path.normpath(os.path.join(real, names.pop(0)))
        if os.path.islink(real):
            if _is_below(real, "/proc"):
                raise CannotJail(f"{path} leads through the symlink {real}; use the real path")
            target = os.readlink(real)
            links.append((real, target))
            real = "/" if os.path.isabs(target) else os.path.dirname(real)
            names[:0] = target.split("/")
    return real, links


def _passes_through(path: str, writable: list[str]) -> bool:
    """Return whether `path` or any of its ancestors is strictly inside a `writable` path."""
    name = os.path.abspath(path)
    while name != "/":
        parent, last = os.path.split(name)
        target_path = os.path.join(os.path.realpath(parent), last)
        if any(target_path != above and _is_below(target_path, above) for above in writable):
            return True
        name = parent
    return False


def is_covered(grant: PathGrant, earlier: list[PathGrant]) -> bool:
    """Return whether the path `grant` is inside one of the already mounted paths `earlier`.

    A read-only mount does not count if `grant` must be writable.
    """
    return any(
        _is_below(grant.path, other.path) and not (grant.may_write and not other.may_write)
        for other in earlier
    )


def _is_below(path: str, above: str) -> bool:
    return path == above or path.startswith(above.rstrip("/") + "/")
