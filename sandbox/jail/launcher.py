"""The launcher: builds the jail, starts the program, and kills it with all its children.

    node ── exec ──▶ launcher ── fork ──▶ init (PID 1 in the ── fork, confine ──▶ the program
          ◀─ status ──┘                   new PID namespace)

The node holds the other end of a pipe, the lifeline. When the node closes it or exits, the launcher
kills init, and the kernel kills everything else in the namespace. Without namespaces, the launcher
acts as a subreaper and kills its descendants itself.
"""

import contextlib
import errno
import os
import resource
import select
import signal
import time
from collections.abc import Callable
from typing import Final, Literal, NoReturn

from sandbox.jail import calls, namespaces, workroot
from sandbox.jail.disk import DiskWatch
from sandbox.jail.group import ControlGroup
from sandbox.jail.memory import TreeMemory
from sandbox.jail.policy import CannotJail, JailPolicy, PathGrant, grants
from sandbox.kernel import landlock, libc, seccomp
from sandbox.worker import confine
from sandbox.worker.confine import lower_priority

Level = Literal["full", "no-namespaces"]

POLICY_BYTES_MAX: Final = 1 << 20
WHY_BYTES_MAX: Final = 4_096
EXIT_DISK: Final = 123  # a workspace disk limit was hit; the last line of stderr has details
DISK_LIMIT_PREFIX: Final = "disk-limit: "  # marks that line, since a program may also exit with 123
EXIT_MEMORY: Final = 124  # its processes used more than `JailPolicy.memory_bytes` together
EXIT_NOT_STARTED: Final = 125
SIGNALLED: Final = 128  # plus the signal, as in shells
_RESERVED_BYTES_MAX: Final = 1 << 45  # per process in the workspace jail; ASan reserves 16 TiB
_ROUNDS_MAX: Final = 1_000  # rounds of killing; each kills all processes that existed at its start


def main(argv: list[str]) -> int:
    """Run a program in a sandbox, and return the exit code.

    `argv` is the isolation level followed by three file descriptors: for reading the policy, for
    detecting the node's exit, and for reporting status. Alternatively, `probe [WORKSPACE]` only
    tests which isolation this host supports.
    """
    if argv[0] == "probe":
        return _probe(JailPolicy(argv=(), workspace="".join(argv[1:]), is_agent=len(argv) > 1))
    level: Level = "full" if argv[0] == "full" else "no-namespaces"
    policy_from, lifeline, status = (int(word) for word in argv[1:])
    policy = JailPolicy.from_json(_read_whole(policy_from))
    ours = {policy.loopback} if policy.loopback >= 0 else set()
    libc.close_all_but({0, 1, 2, lifeline, status, *ours, *policy.channels})
    for descriptor in (lifeline, status):
        os.set_inheritable(descriptor, False)
    os.setsid()
    lower_priority()
    try:
        return _launch(policy, level, lifeline, status)
    except (CannotJail, OSError) as failure:
        _write_status(status, f"failed {failure}")
        return EXIT_NOT_STARTED
    except Exception as bug:  # without a status, the node would assume that the program started
        _write_status(status, f"failed {bug!r}")
        raise


def _launch(policy: JailPolicy, level: Level, lifeline: int, status: int) -> int:
    of = confine.find()
    if of is None or not landlock.abi():
        raise CannotJail("this kernel does not support both seccomp and landlock")
    if policy.is_agent and policy.write:
        raise CannotJail("an agent cannot be given write access to host paths")
    if policy.is_agent and policy.network:
        raise CannotJail("an agent cannot be given access to the host network")
    granted = grants(policy)
    dev_null = os.open("/dev/null", os.O_RDWR | os.O_CLOEXEC)
    memory = None
    if policy.workspace:
        if level != "full" or not policy.is_agent:
            raise CannotJail("a workspace is only available to an agent jailed with namespaces")
        return _launch_workspace(
            of, policy, granted, lifeline=lifeline, status=status, dev_null=dev_null
        )
    if level == "full":
        # The new root has no /proc, but a descriptor of the old one stays valid.
        memory = TreeMemory(policy.descriptors) if policy.is_agent else None
        # RLIMIT_NPROC is per user. If the program must share `nobody` with other processes, their
        # threads are added to its limit.
        others = 0 if policy.is_agent or os.geteuid() else _threads_of(confine.UNPRIVILEGED_ID)
        if not namespaces.enter(of, granted, policy, prepare=_network(policy, memory)):
            policy = policy._replace(processes=policy.processes + others)
        heartbeat, ours = os.pipe()
        first = os.fork()
        if first == 0:
            os.close(ours)
            os.close(lifeline)
            if memory is not None:
                memory.close()
            _run_init(of, policy, granted, status, heartbeat)
        os.close(heartbeat)
    else:
        if policy.is_agent or policy.files:
            raise CannotJail("jailing an agent requires namespaces")
        _require_scopes()
        confine.drop_root()
        libc.prctl(libc.PR_SET_CHILD_SUBREAPER, 1)
        # The launcher must survive these signals, or nothing would clean up the orphans.
        for ignored in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(ignored, signal.SIG_IGN)
        parent = os.getpid()
        first = os.fork()
        if first == 0:
            confine.die_with(parent)
            _exec_program(of, policy, granted, status, level)
    _close_pipes(dev_null, status, policy)
    return _supervise(first, lifeline, memory, policy, kill_orphans=level != "full")


def _launch_workspace(
    of: seccomp.Table,
    policy: JailPolicy,
    granted: list[PathGrant],
    *,
    lifeline: int,
    status: int,
    dev_null: int,
) -> int:
    memory = TreeMemory(policy.descriptors)
    disk = DiskWatch(policy, lambda: memory.open_files(first))
    others = 0 if os.geteuid() else _threads_of(confine.UNPRIVILEGED_ID)
    heartbeat, ours = os.pipe()
    group = None

    def prepare() -> None:
        nonlocal group
        disk.require_room()  # at this point, directory permissions cannot block the scan
        _network(policy, memory)()
        group = ControlGroup.make(memory_bytes=policy.memory_bytes, processes=policy.processes)

    def in_child() -> None:
        if group is not None:
            group.join()
        memory.close()
        disk.close()
        os.close(ours)
        os.close(lifeline)
        os.close(dev_null)

    first, is_apart = namespaces.fork_workspace_jail(
        of, granted, policy, prepare=prepare, in_child=in_child
    )
    if first == 0:
        processes = policy.processes + (0 if is_apart else others)
        policy = policy._replace(processes=processes, has_group=group is not None)
        _run_init(of, policy, granted, status, heartbeat)
    os.close(heartbeat)
    errors = os.dup(2)
    _close_pipes(dev_null, status, policy)
    try:
        code, why = _watch_workspace(first, lifeline, memory, disk, policy)
    finally:
        os.kill(first, signal.SIGKILL)
        _, how = os.waitpid(first, 0)
    if group is not None:
        code = code or (EXIT_MEMORY if group.has_run_out() else 0)
        group.remove()
    if why:
        _write_status(errors, f"\n{DISK_LIMIT_PREFIX}{why}\n")
    return code or exit_code(how)


def _watch_workspace(
    child: int, lifeline: int, memory: TreeMemory, disk: DiskWatch, policy: JailPolicy
) -> tuple[int, str]:
    """Wait until `child` or the node exits, or the jail exceeds its disk or memory limit.

    Return (EXIT_DISK, an explanation), (EXIT_MEMORY, ""), or (0, "") if no limit was exceeded.
    """
    waiting = select.poll()
    waiting.register(libc.pidfd_open(child), select.POLLIN)
    waiting.register(lifeline, select.POLLIN)
    looked = time.monotonic()
    while not waiting.poll(min(policy.look_ms, disk.pause_s * 1_000)):
        if why := disk.why_over():
            return EXIT_DISK, why
        if time.monotonic() >= looked + policy.look_ms / 1_000:
            if memory.may_have_grown() and memory.is_over(child, policy.memory_bytes):
                return EXIT_MEMORY, ""
            looked = time.monotonic()
    return 0, ""


def _network(policy: JailPolicy, memory: TreeMemory | None) -> Callable[[], None]:
    """Return the function that sets up the program's network in its namespace."""
    if policy.loopback < 0:
        return lambda: None
    from sandbox.jail.listeners import send_sockets  # slow to import; only agents need it

    def prepare() -> None:
        if memory is not None:
            memory.limit_network()
        send_sockets(policy.loopback, policy.ports)

    return prepare


def _probe(policy: JailPolicy) -> int:
    """Test whether this host can build the jail for `policy`, and print two lines.

    The first line is the isolation level: `full`, `no-namespaces` or `no`. The second is `users` if
    namespaces work including a user namespace, `root` if they only work without one, or else the
    step that failed and its errno.
    """
    of = confine.find()
    spaces = "" if of is None else _try_namespaces(of, policy)
    if of is None or not landlock.abi():
        level = "no"
    elif spaces in {"users", "root"}:
        level = "full"
    else:
        level = "no-namespaces" if landlock.abi() >= landlock.SCOPES_ABI else "no"
    print(level, spaces, sep="\n")
    return 0


def _try_namespaces(of: seccomp.Table, policy: JailPolicy) -> str:
    reader, writer = os.pipe()
    child = os.fork()  # a partial failure would leave this process unusable
    if child == 0:
        try:
            if policy.workspace:
                first, has_users = namespaces.fork_workspace_jail(of, grants(policy), policy)
                if first:
                    os.waitpid(first, 0)
                    os._exit(0)
            else:
                has_users = namespaces.enter(of, grants(policy), policy)
            _write_status(writer, "users" if has_users else "root")
        except OSError as failure:
            step = getattr(failure, "__notes__", ["setup"])[0]
            _write_status(writer, f"{step} {failure.errno}")
        finally:
            os._exit(0)
    os.close(writer)
    os.waitpid(child, 0)
    return os.read(reader, WHY_BYTES_MAX).decode() or f"unshare {errno.EPERM}"  # killed by seccomp


def _require_scopes() -> None:
    if landlock.abi() < landlock.SCOPES_ABI:
        raise CannotJail(
            "cannot isolate the program: no namespaces here, and landlock is too old to "
            "scope signals (ABI 6 is required)"
        )


def _run_init(
    of: seccomp.Table, policy: JailPolicy, granted: list[PathGrant], status: int, heartbeat: int
) -> NoReturn:
    """Run as PID 1 of the jail: start the program, and reap orphans until the program exits."""
    libc.prctl(libc.PR_SET_PDEATHSIG, signal.SIGKILL)
    ready, _, _ = select.select([heartbeat], [], [], 0)
    if ready:  # EOF: the launcher died before the death signal was set
        os._exit(EXIT_NOT_STARTED)
    program = os.fork()
    if program == 0:
        libc.prctl(libc.PR_SET_PDEATHSIG, signal.SIGKILL)
        if os.getppid() != 1:
            os._exit(EXIT_NOT_STARTED)
        _exec_program(of, policy, granted, status, "full")
    libc.prctl(libc.PR_SET_NO_NEW_PRIVS, 1)
    confine.drop_capabilities()
    _close_pipes(os.open("/dev/null", os.O_RDWR | os.O_CLOEXEC), status, policy)
    while True:
        pid, how = os.wait()
        if pid == program:
            os._exit(exit_code(how))


def _exec_program(
    of: seccomp.Table, policy: JailPolicy, granted: list[PathGrant], status: int, level: Level
) -> NoReturn:
    """Enter the jail, and execute the program."""
    try:
        if policy.is_agent:
            os.setpgid(0, 0)  # stay in the launcher's low-priority session
            os.nice(confine.BEHIND)  # the program must not starve the launcher's memory checks
        else:
            os.setsid()
        os.umask(0o022 if policy.write or policy.workspace else 0o077)  # the owner shares these
        _limit(policy, level)
        for number in (signal.SIGPIPE, signal.SIGXFSZ, signal.SIGTERM, signal.SIGINT):
            signal.signal(number, signal.SIG_DFL)
        signal.signal(signal.SIGHUP, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())  # the node blocks some signals
        libc.prctl(libc.PR_CAP_AMBIENT, libc.PR_CAP_AMBIENT_CLEAR_ALL)
        confine.drop_capabilities()
        libc.prctl(libc.PR_SET_NO_NEW_PRIVS, 1)
        if not os.access(policy.cwd, os.X_OK) and os.path.isdir(policy.cwd):
            raise PermissionError(
                f"the jail's user cannot read the program's directory; chmod -R o+rX {policy.cwd}"
            )
        os.chdir(policy.cwd)
        rules = [(grant.path, grant.rights) for grant in granted]
        if level == "full":
            rules += [(path, landlock.CHANGE) for path in namespaces.own_directories(policy)]
            # Python also lists the directory of a module.
            folders = {os.path.dirname(path) for path in namespaces.own_files(policy)}
            rules += [(path, landlock.READ) for path in folders]
            rules += [(target, landlock.READ) for _, target in policy.mounts]
            if policy.accelerator:  # QEMU opens each directory on the way to a file
                rules.append(("/", landlock.READ))
        has_workspace = bool(policy.workspace)
        rules += workroot.RULES if has_workspace else ()
        network = policy.network or policy.loopback >= 0 or has_workspace
        landlock.restrict(landlock.abi(), rules, network=network, has_unix=has_workspace)
        for channel in policy.channels:
            os.set_inheritable(channel, True)
        # `status` is close-on-exec, so the node sees EOF on success and a message on failure.
        libc.close_all_but({0, 1, 2, status, *policy.channels})
        seccomp.install(
            of,
            calls.denylist(
                of,
                network=network,
                is_agent=policy.is_agent,
                has_own_mounts=level == "full",
                has_workspace=has_workspace,
                sees_routes=policy.network and policy.sees_routes,
                has_group=policy.has_group,
            ),
        )
        os.execve(policy.argv[0], policy.argv, dict(policy.env))  # noqa: S606 - no shell is wanted
    except (OSError, confine.NodeGone) as failure:
        _write_status(status, f"failed {failure}")
    os._exit(EXIT_NOT_STARTED)


def _limit(policy: JailPolicy, level: Level) -> None:
    processes = policy.processes
    # With namespaces, the kernel counts the processes of each program separately.
    if level != "full":
        processes += _threads_of(os.getuid())
    data_bytes = _RESERVED_BYTES_MAX if policy.workspace else policy.memory_bytes + policy.jit_bytes
    for kind, limit in (
        (resource.RLIMIT_CORE, 0),
        (resource.RLIMIT_DATA, data_bytes),
        (resource.RLIMIT_FSIZE, policy.file_bytes),
        (resource.RLIMIT_NOFILE, policy.descriptors),
        (resource.RLIMIT_NPROC, processes),
        (resource.RLIMIT_MEMLOCK, 0),
        (resource.RLIMIT_MSGQUEUE, 0),
    ):
        hard_limit = limit
        if kind == resource.RLIMIT_NPROC and policy.processes_max:
            hard_limit += policy.processes_max - policy.processes
            allowed = resource.getrlimit(kind)[1]
            hard_limit = (
                hard_limit if allowed == resource.RLIM_INFINITY else min(hard_limit, allowed)
            )
        if policy.workspace and (allowed := resource.getrlimit(kind)[1]) != resource.RLIM_INFINITY:
            hard_limit = min(hard_limit, allowed)
        resource.setrlimit(kind, (min(limit, hard_limit), hard_limit))


def _close_pipes(dev_null: int, status: int, policy: JailPolicy) -> None:
    """Close our copies of the program's pipes, so that readers see EOF when it exits."""
    for descriptor in (0, 1, 2):
        os.dup2(dev_null, descriptor)
    for descriptor in (dev_null, status, *policy.channels):
        os.close(descriptor)


def _supervise(
    child: int, lifeline: int, memory: TreeMemory | None, policy: JailPolicy, *, kill_orphans: bool
) -> int:
    """Wait until `child` or the node exits, kill the jail's processes, and return the exit code.

    If `memory` is given, also enforce `policy.memory_bytes` on the whole process tree.
    """
    is_over = False
    ended = libc.pidfd_open(child)
    waiting = select.poll()
    waiting.register(ended, select.POLLIN)
    waiting.register(lifeline, select.POLLIN)
    while not waiting.poll(None if memory is None else policy.look_ms) and memory is not None:
        if memory.may_have_grown():
            # The size of the tmpfs already limits its files, whether or not they are mapped.
            is_over = memory.is_over(child, policy.memory_bytes, counts_tmpfs=False)
            if is_over:
                break
    with contextlib.suppress(ProcessLookupError):
        libc.pidfd_send_signal(ended, signal.SIGKILL)
    _, how = os.waitpid(child, 0)
    if kill_orphans:
        _kill_descendants(os.getpid())
    return EXIT_MEMORY if is_over else exit_code(how)


def _kill_descendants(me: int) -> None:
    for _ in range(_ROUNDS_MAX):
        below = _descendants(me)
        if not below:
            return
        for pid in below:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        with contextlib.suppress(ChildProcessError):
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass


def _descendants(of: int) -> list[int]:
    parents: dict[int, list[int]] = {}
    for name in os.listdir("/proc"):
        if name.isdigit():
            with contextlib.suppress(OSError), open(f"/proc/{name}/stat", "rb") as stat:
                # The process name may contain spaces and parentheses, so split at the last one.
                parent = int(stat.read().rpartition(b")")[2].split()[1])
                parents.setdefault(parent, []).append(int(name))
    found: list[int] = []
    waiting = list(parents.get(of, ()))
    while waiting:
        pid = waiting.pop()
        found.append(pid)
        waiting += parents.get(pid, ())
    return found


def _threads_of(uid: int) -> int:
    count = 0
    for name in os.listdir("/proc"):
        if name.isdigit():
            with contextlib.suppress(OSError):
                if os.stat(f"/proc/{name}").st_uid == uid:
                    count += len(os.listdir(f"/proc/{name}/task"))
    return count


def exit_code(how: int) -> int:
    """Return the exit code for the wait status `how`, as shells do."""
    code = os.waitstatus_to_exitcode(how)
    return code if code >= 0 else SIGNALLED - code


def _read_whole(descriptor: int) -> bytes:
    data = b""
    while piece := os.pread(descriptor, 1 << 16, len(data)):
        data += piece
        if len(data) > POLICY_BYTES_MAX:
            raise CannotJail("the jail policy is too large")
    return data


def _write_status(status: int, message: str) -> None:
    with contextlib.suppress(BrokenPipeError):  # the node is no longer waiting
        os.write(status, message.encode(errors="replace")[:WHY_BYTES_MAX])
