"""The policy of one native program: its permissions, its limits, and the files that it sees.

The launcher reads the policy as JSON from a descriptor: the environment would be inherited, and
other users can read the command line.
"""

import json
import os
from typing import Final, NamedTuple, Self

from sandbox.kernel import landlock

_LISTS: Final = ("argv", "run", "read", "write", "hidden", "trusted")


class JailPolicy(NamedTuple):
    """The permissions of one native program. Paths are absolute, and lists are allowlists.

    This is a NamedTuple, because a dataclass would add 5 ms to each start of a program.

    Attributes:
        argv: the program and its arguments.
        env: the whole environment.
        cwd: the working directory; the program must be allowed to read it.
        run: paths whose files may be read and executed: libraries, and the program.
        read: paths that may be read.
        write: paths that may be changed; files below them cannot be executed. With namespaces,
            their modes and times may be changed, too.
        hidden: paths that must stay hidden; a policy that reveals one is refused.
        trusted: paths from which the node takes rights or code; a policy that lets the program
            replace one is refused.
        network: whether TCP and UDP over IP are allowed. Other protocols never are.
        sees_routes: with `network`, whether it may ask the kernel for addresses and routes, and
            hear of their changes. Without capabilities, it can change none.
        memory_bytes: private writable memory of each process.
        file_bytes: of one written file.
        processes: at the same time, including threads.
        processes_max: to which the program may raise `processes` itself; 0: it may not.
        descriptors: open at the same time in one process.
        channels: inherited descriptors to keep, besides the first three.
        files: paths with the text that the program reads there, instead of what the host has.
            Bytes that are not UTF-8 are written as with `surrogateescape`.
        is_agent: whether the program can write only to file systems of its own, `/tmp` and
            `/dev/shm`, where it may also change modes and times. Then `memory_bytes` holds for all
            its processes together, and it gets no memory that no process is charged for. Needs
            namespaces.
        loopback: a unix socket to which the launcher sends the sockets of the program's own
            network, as in `sandbox.jail.listeners`; -1: the program has no network.
        ports: the TCP ports on which the node listens there.
        look_ms: between two polls of the memory of an agent, while it runs.
        accelerator: if the program runs a microVM, "tcg" or "kvm". Then it may list all directories
            of its own root, and with "kvm" use that device.
        workspace: a directory with `WORK_DIRECTORIES`, whose files an agent may change and
            execute. Then it has the wider jail, with /proc, terminals, sessions, unix sockets and
            inotify, and memory that it only reserves does not count.
        is_read_only: the program can change only `tmp` of the workspace, and only that counts.
        disk_bytes: of the workspace.
        files_max: of the workspace.
        reserve_bytes: the program ends when the disk of its workspace has less free space.
        has_group: whether a control group counts its memory. Only the launcher sets this.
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

    def to_json(self) -> bytes:
        return json.dumps(self._asdict()).encode()

    @classmethod
    def from_json(cls, data: bytes) -> Self:
        """Return the policy in `data`, which comes only from our own node."""
        values = json.loads(data)
        lists = {name: tuple(values[name]) for name in _LISTS}
        values |= lists
        for key in ("env", "files"):
            values[key] = tuple((name, value) for name, value in values[key])
        for key in ("channels", "ports"):
            values[key] = tuple(values[key])
        return cls(**values)


class CannotJail(Exception):
    """The launcher could not create the jail, and ends without starting the program."""

    def __init__(self, why: str) -> None:
        super().__init__(why)
        self.why = why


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
    "/etc/pki/ca-trust",  # where the links of Fedora lead
    "/etc/crypto-policies",  # which its openssl.cnf includes
    "/etc/ca-certificates",  # where the links of Arch lead
    "/usr/share/ca-certificates",
)
_FOR_NETWORK: Final = ("/etc/resolv.conf", "/etc/hosts", "/etc/services", "/etc/gai.conf")
# The directories of a workspace, with their paths in the jail.
WORK_DIRECTORIES: Final = {"project": "/akshi/project", "home": "/akshi/home", "tmp": "/tmp"}  # noqa: S108
KVM: Final = "/dev/kvm"
_ZERO: Final = "/dev/zero"  # a shared mapping of it is memory that no process is charged for
_DEVICES: Final = ("/dev/null", _ZERO, "/dev/full", "/dev/random", "/dev/urandom")


class PathGrant(NamedTuple):
    """An allowed path: `path` is resolved; `links` are the names under which it was requested."""

    path: str
    rights: int
    links: tuple[str, ...]

    @property
    def may_write(self) -> bool:
        return self.rights == landlock.CHANGE

    @property
    def is_device(self) -> bool:
        return self.path in _DEVICES or self.rights == landlock.CONTROL


def grants(policy: JailPolicy) -> list[PathGrant]:
    """Return the allowed paths, shorter ones first.

    Paths below a writable path are left out: in an earlier run the program could have placed a link
    there.

    Raises:
        CannotJail: a path does not exist, would reveal one of `policy.hidden`, or lets the program
            replace one of `policy.trusted`.
    """
    asked = [(path, landlock.RUN) for path in SYSTEM if os.path.exists(path)]
    if policy.network:
        asked += [(path, landlock.READ) for path in _FOR_NETWORK if os.path.exists(path)]
    devices = [path for path in _DEVICES if not (policy.is_agent and path == _ZERO)]
    asked += [(path, landlock.CHANGE) for path in devices if os.path.exists(path)]
    if policy.workspace and os.path.exists("/dev/tty"):
        asked.append(("/dev/tty", landlock.CONTROL))  # the terminal of the caller's own session
    if policy.accelerator == "kvm":
        asked.append((KVM, landlock.CONTROL))
    asked += [(path, landlock.RUN) for path in policy.run]
    asked += [(path, landlock.READ) for path in policy.read]
    asked += [(path, landlock.CHANGE) for path in policy.write]
    hidden = [os.path.realpath(path) for path in policy.hidden]
    writable = [os.path.realpath(path) for path in policy.write]
    for path in policy.trusted:
        real = os.path.realpath(path)
        if any(_is_below(real, above) for above in writable) or _passes_through(path, writable):
            raise CannotJail(f"it could replace {path}, and so change its own rights")
    found: dict[str, PathGrant] = {}
    for path, rights in asked:
        if _passes_through(path, writable):
            continue
        real = _resolve(path)
        if any(_is_below(real, secret) or _is_below(secret, real) for secret in hidden):
            raise CannotJail(f"{path} would open what belongs to the node")
        before = found.get(real, PathGrant(real, 0, ()))
        links = (*before.links, path) if path != real else before.links
        # A writable path is never executable, even if it is also listed as such.
        both = landlock.CHANGE if landlock.CHANGE in (before.rights, rights) else rights
        found[real] = PathGrant(
            real, both | (before.rights if both != landlock.CHANGE else 0), links
        )
    return sorted(found.values(), key=lambda grant: (grant.path.count("/"), grant.path))


def _resolve(path: str) -> str:
    """Return the real path of what the node, too, finds at `path`. Raises CannotJail.

    `os.path.realpath` also finds something behind `missing/..`, and behind `/proc/self/cwd`.
    """
    if not os.path.exists(path):
        raise CannotJail(f"nothing at {path}")
    real = "/"
    names = path.split("/")
    while names:
        real = os.path.normpath(os.path.join(real, names.pop(0)))
        if os.path.islink(real):
            if _is_below(real, "/proc"):
                raise CannotJail(f"{path} leads through {real}; name the real path")
            target = os.readlink(real)
            real = "/" if os.path.isabs(target) else os.path.dirname(real)
            names[:0] = target.split("/")
    return real


def _passes_through(path: str, writable: list[str]) -> bool:
    """Return whether a directory on the way to `path` lies below one of `writable`."""
    name = os.path.abspath(path)
    while name != "/":
        parent, last = os.path.split(name)
        target_path = os.path.join(os.path.realpath(parent), last)
        if any(target_path != above and _is_below(target_path, above) for above in writable):
            return True
        name = parent
    return False


def is_covered(grant: PathGrant, earlier: list[PathGrant]) -> bool:
    """Return whether one of `earlier` provides the files of `grant` with the same rights."""
    return any(
        _is_below(grant.path, other.path) and not (grant.may_write and not other.may_write)
        for other in earlier
    )


def _is_below(path: str, above: str) -> bool:
    return path == above or path.startswith(above.rstrip("/") + "/")
