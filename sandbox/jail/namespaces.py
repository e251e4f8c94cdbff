"""Create the jail's namespaces, and a root directory that contains only the granted paths.

If the kernel allows it, the program gets its own user, mount, PID, IPC, UTS, cgroup and network
namespaces. The mounts are invisible outside the jail.
"""

import contextlib
import os
import stat
import struct
from collections.abc import Callable, Iterator
from typing import Final

from sandbox.jail import calls, ownership, workroot
from sandbox.jail.policy import KVM, WORK_DIRECTORIES, JailPolicy, PathGrant, is_covered
from sandbox.kernel import libc
from sandbox.kernel.seccomp import Table
from sandbox.worker import confine

_NEWNS = 0x2_0000
_NEWCGROUP = 0x0200_0000
_NEWUTS = 0x0400_0000
_NEWIPC = 0x0800_0000
_NEWUSER = 0x1000_0000
_NEWPID = 0x2000_0000
_NEWNET = 0x4000_0000
_MS_RDONLY = 1
_MS_NOSUID = 2
_MS_NODEV = 4
_MS_NOEXEC = 8
_MS_REMOUNT = 32
_MS_BIND = 4_096
_MS_REC = 16_384
_MS_PRIVATE = 1 << 18
_MNT_DETACH = 2
_ATTR_RDONLY = 1
_ATTR_NOSUID = 2
_ATTR_NODEV = 4
_ATTR_NOEXEC = 8
_AT_FDCWD = -100 & 0xFFFF_FFFF_FFFF_FFFF
_AT_RECURSIVE = 0x8000

# The directory where the new root is built: it exists on every Linux and is never granted.
_STAGE: Final = "/proc"
_KVM_COPY: Final = f"{_STAGE}/.kvm"
_ROOT_BYTES: Final = "size=4m,mode=755"  # for directories, links and the files of a policy
_SCRATCH_BYTES_PER_FILE: Final = 4 << 10  # even an empty file costs the kernel 1 KiB


def enter(
    of: Table,
    granted: list[PathGrant],
    policy: JailPolicy,
    *,
    prepare: Callable[[], None] = lambda: None,
) -> bool:
    """Move this process into new namespaces with a new root file system, and drop root.

    Its next child becomes PID 1 of the new PID namespace. `prepare` is called inside the
    namespaces, before privileges are dropped. Unless the process runs as root, the host must allow
    user namespaces.

    Returns:
        Whether RLIMIT_NPROC counts this program's processes separately from all others.

    Raises:
        OSError: The host does not allow a step, which the exception's first note names. The
            process must then exit.
    """
    os.umask(0o022)
    flags = _NEWNS | _NEWPID | _NEWIPC | _NEWUTS | _NEWCGROUP | (0 if policy.network else _NEWNET)
    with _own_directory() as own:
        if os.geteuid() == 0:
            has_users = _has_user_namespaces(of)
            owners = ownership.mappings(of, granted, policy)
            _unshare(of, flags)
            _make_root(of, granted, policy, owners)
            prepare()
            if not has_users:
                # Programs other than agents write to host directories, so they need a stable UID.
                confine.drop_root(_own_uid() if policy.is_agent else confine.UNPRIVILEGED_ID)
                libc.prctl(libc.PR_SET_DUMPABLE, int(policy.is_agent))  # to count its memory
                return policy.is_agent
            confine.drop_root()
            # The kernel counts the processes of each user namespace separately.
            _enter_users(of, own)
        else:
            _enter_users(of, own, flags)
            _make_root(of, granted, policy, {})
            prepare()
    return True


def fork_workspace_jail(
    of: Table,
    granted: list[PathGrant],
    policy: JailPolicy,
    *,
    prepare: Callable[[], None] = lambda: None,
    in_child: Callable[[], None] = lambda: None,
) -> tuple[int, bool]:
    """Enter the namespaces for a program that has a workspace, and fork.

    Return the child's PID (0 in the child), and whether the jail has a user namespace. The child
    calls `in_child` and then builds the root file system, because only it can mount its own /proc.
    The parent keeps its privileges, so that it can scan directories with any mode. Both processes
    may raise `OSError`.
    """
    os.umask(0o022)
    is_root = os.geteuid() == 0
    has_users = not is_root or _has_user_namespaces(of)
    if is_root:
        _unshare(of, _NEWPID | _NEWNET)
    else:
        with _own_directory() as own:
            _enter_users(of, own, _NEWPID | _NEWNET)
    prepare()
    if child := os.fork():
        return child, has_users
    in_child()
    with _own_directory() as own:
        _unshare(of, _NEWNS | _NEWIPC | _NEWUTS | _NEWCGROUP)
        _make_root(of, granted, policy, {})
        if is_root:
            for pipe in (0, 1, 2):  # so that the program can open /dev/stderr
                if stat.S_ISFIFO(os.fstat(pipe).st_mode) and policy.argv:
                    os.fchown(pipe, confine.UNPRIVILEGED_ID, confine.UNPRIVILEGED_ID)
            confine.drop_root()
            if has_users:
                _enter_users(of, own)
    return 0, has_users


@contextlib.contextmanager
def _own_directory() -> Iterator[int]:
    """Open /proc/self on the host, as a descriptor that survives the change of root."""
    own = os.open("/proc/self", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield own
    finally:
        os.close(own)


def _has_user_namespaces(of: Table) -> bool:
    """Return whether user namespaces still work after dropping root.

    Ubuntu lets anyone create one but then denies the ID mapping, so try it in a child process.
    """
    child = os.fork()
    if child == 0:
        try:
            own = os.open("/proc/self", os.O_RDONLY | os.O_DIRECTORY)
            confine.drop_root()
            _enter_users(of, own)
            os._exit(0)
        finally:
            os._exit(1)
    return os.waitpid(child, 0)[1] == 0


def _own_uid() -> int:
    """Return a UID unique to this launcher, from a range that systemd leaves unused."""
    return 0x7000_0000 + os.getpid()


@contextlib.contextmanager
def _step(name: str) -> Iterator[None]:
    """Tag any `OSError` from the block with the step `name`, for diagnostics."""
    try:
        yield
    except OSError as failure:
        failure.add_note(name)
        raise


@_step("unshare")
def _unshare(of: Table, flags: int) -> None:
    libc.syscall(calls.number_of("unshare", of), flags)


@_step("uid_map")
def _enter_users(of: Table, own: int, flags: int = 0) -> None:
    """Unshare the user namespace and the namespaces in `flags`, keeping the same UID and GID."""
    # Read the IDs first: inside the namespace they are 65534 until mapped.
    uid = os.getuid()
    gid = os.getgid()
    _unshare(of, _NEWUSER | flags)
    # After the change of user, our /proc files belong to root; this makes them ours again.
    libc.prctl(libc.PR_SET_DUMPABLE, 1)
    # The kernel requires that setgroups is disabled before a group is mapped.
    for name, text in (
        ("setgroups", "deny"),
        ("uid_map", f"{uid} {uid} 1"),
        ("gid_map", f"{gid} {gid} 1"),
    ):
        descriptor = os.open(name, os.O_WRONLY | os.O_CLOEXEC, dir_fd=own)
        try:
            os.write(descriptor, text.encode())
        finally:
            os.close(descriptor)


@_step("mount")
def _make_root(
    of: Table, granted: list[PathGrant], policy: JailPolicy, owners: dict[str, int]
) -> None:
    mount = calls.number_of("mount", of)
    # Stop mount propagation first, so that none of the mounts below reach the host.
    libc.syscall(mount, None, b"/", None, _MS_REC | _MS_PRIVATE, None)
    fresh = _MS_NOSUID | _MS_NODEV
    libc.syscall(mount, b"tmpfs", _STAGE.encode(), b"tmpfs", fresh, _ROOT_BYTES.encode())
    files_max = policy.scratch_bytes // _SCRATCH_BYTES_PER_FILE
    scratch = f"size={policy.scratch_bytes},nr_inodes={files_max},mode=1777"
    for path in own_directories(policy):
        place = _STAGE + path
        os.makedirs(place)
        no_exec = fresh | _MS_NOEXEC
        libc.syscall(mount, b"tmpfs", place.encode(), b"tmpfs", no_exec, scratch.encode())
    if policy.workspace:
        workroot.add_directories(of, _STAGE, policy.workspace, "tmp")
    mounted: list[PathGrant] = []
    for grant in granted:
        if not is_covered(grant, mounted):
            _mount_grant(of, grant, as_owner=owners.get(grant.path))
            mounted.append(grant)
    for number, (path, text) in enumerate(own_files(policy).items()):
        _place(of, path, text, kept_as=f"{_STAGE}/.file{number}")
    if policy.workspace:
        workroot.add_directories(
            of, _STAGE, policy.workspace, "project", "home", is_read_only=policy.is_read_only
        )
        with _step("proc"):
            workroot.add_proc(of, _STAGE)
        with _step("devpts"):
            workroot.add_terminals(of, _STAGE)
    for source, target in policy.mounts:
        _mount_data(of, source, target)
    old = f"{_STAGE}/.old"
    os.mkdir(old)
    libc.syscall(calls.number_of("pivot_root", of), _STAGE.encode(), old.encode())
    os.chdir("/")
    libc.syscall(calls.number_of("umount2", of), b"/.old", _MNT_DETACH)
    os.rmdir("/.old")
    # Create links only after pivot_root. The program's author chose their names, so ".." could
    # otherwise escape to the host.
    for grant in granted:
        for name, target in grant.links:
            _link(name, target)
    for path in policy.blanks:  # likewise, as a symlink may have replaced the file since the scan
        os.close(os.open("/.blank", os.O_CREAT | os.O_CLOEXEC, 0o444))
        libc.syscall(mount, b"/.blank", os.fsencode(path), None, _MS_BIND, None)
    read_only = _MS_REMOUNT | _MS_BIND | _MS_RDONLY | fresh
    libc.syscall(mount, None, b"/", None, read_only, None)


def own_directories(policy: JailPolicy) -> tuple[str, ...]:
    """Return the directories where the program gets a private, empty tmpfs."""
    if policy.workspace:
        return ("/dev/shm",)  # noqa: S108 - in the new root
    return ("/tmp", "/dev/shm") if policy.is_agent else ("/tmp",)  # noqa: S108 - in the new root


def own_files(policy: JailPolicy) -> dict[str, str]:
    """Return the files to create in the jail, as {path: content}.

    These are `policy.files`, plus /etc/passwd and /etc/group if the program is an agent.
    """
    if not policy.is_agent:
        return dict(policy.files)
    uid = os.getuid() or confine.UNPRIVILEGED_ID
    gid = os.getgid() or confine.UNPRIVILEGED_ID
    home_and_shell = "/tmp:/bin/sh"  # noqa: S108 - in the new root
    if policy.workspace:
        home_and_shell = f"{WORK_DIRECTORIES['home']}:{dict(policy.env).get('SHELL', '/bin/sh')}"
    accounts = {
        "/etc/passwd": "".join(
            f"agent:x:{user}:{gid}::{home_and_shell}\n" for user in (uid, _own_uid())
        ),
        "/etc/group": f"agent:x:{gid}:\n",
    }
    return accounts | dict(policy.files)


def _place(of: Table, path: str, text: str, *, kept_as: str) -> None:
    """Make a file containing `text` appear at `path` in the jail.

    The text is written to `kept_as` and bind-mounted, because `path` may be inside another mount.
    """
    with open(kept_as, "w", encoding="utf-8", errors="surrogateescape") as file:
        file.write(text)
    os.chmod(kept_as, 0o444)
    target = _STAGE + path
    os.makedirs(os.path.dirname(target), mode=0o755, exist_ok=True)
    if not os.path.lexists(target):
        os.close(os.open(target, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o444))
    where = os.path.realpath(target).encode()
    libc.syscall(calls.number_of("mount", of), kept_as.encode(), where, None, _MS_BIND, None)


def _mount_grant(of: Table, grant: PathGrant, *, as_owner: int | None) -> None:
    """Bind-mount the host path `grant` into the jail's root file system.

    If `as_owner` is a user namespace descriptor, try to map the files' owners through it.
    """
    target = _STAGE + grant.path
    if os.path.isdir(grant.path):
        os.makedirs(target, mode=0o755, exist_ok=True)
    else:
        os.makedirs(os.path.dirname(target), mode=0o755, exist_ok=True)
        if not os.path.lexists(target):
            os.close(os.open(target, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o644))
    where = target.encode()
    bind = _MS_BIND | _MS_REC
    is_copy = grant.path == KVM and grant.is_device and _copy_device(KVM, _KVM_COPY)
    source = _KVM_COPY if is_copy else grant.path
    if as_owner is None or not ownership.mount(of, source, target, users=as_owner):
        libc.syscall(calls.number_of("mount", of), source.encode(), where, None, bind, None)
    attributes = _ATTR_NOSUID | (0 if grant.is_device else _ATTR_NODEV)
    attributes |= 0 if grant.may_write else _ATTR_RDONLY
    packed = struct.pack("=4Q", attributes, _ATTR_NODEV if is_copy else 0, 0, 0)
    set_attributes = calls.number_of("mount_setattr", of)
    libc.syscall(set_attributes, _AT_FDCWD, where, _AT_RECURSIVE, packed, len(packed))


def _mount_data(of: Table, source: str, target: str) -> None:
    """Bind-mount a data folder read-only, and without its submounts."""
    where = os.fsencode(_STAGE + target)
    if os.path.lexists(where):
        raise OSError(f"the jail needs {target} for the agent's code; rename the folder")
    os.mkdir(where)
    libc.syscall(calls.number_of("mount", of), os.fsencode(source), where, None, _MS_BIND, None)
    packed = struct.pack("=4Q", _ATTR_RDONLY | _ATTR_NOSUID | _ATTR_NODEV | _ATTR_NOEXEC, 0, 0, 0)
    libc.syscall(calls.number_of("mount_setattr", of), _AT_FDCWD, where, 0, packed, len(packed))


def _copy_device(path: str, copy: str) -> bool:
    """Create `copy`, a copy of the device node `path` that the user `nobody` owns.

    Return False without root privileges, in which case no copy is needed.
    """
    try:
        os.mknod(copy, stat.S_IFCHR | 0o600, os.stat(path).st_rdev)
    except PermissionError:
        return False
    os.chown(copy, confine.UNPRIVILEGED_ID, confine.UNPRIVILEGED_ID)
    return True


def _link(name: str, target: str) -> None:
    with contextlib.suppress(OSError):  # the name may lie inside a mounted path
        os.makedirs(os.path.dirname(name), mode=0o755, exist_ok=True)
        os.symlink(target, name)
