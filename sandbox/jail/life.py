"""The launcher: enters the jail, starts the program, and ends it with all its children.

    node ── executes ──▶ launcher ── fork ──▶ first process ── fork, shut ──▶ the program
              ◀─ status ──┘    of the new process namespace

The node holds the other end of a pipe, the lifeline. When the node closes it or ends, the launcher
kills the first process, and the kernel kills everything in its namespace. Without namespaces, the
launcher adopts all orphans below it and kills them.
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
from sandbox.worker.confine import go_behind

Level = Literal["full", "no-namespaces"]

POLICY_BYTES_MAX: Final = 1 << 20
WHY_BYTES_MAX: Final = 4_096
EXIT_DISK: Final = 123  # its workspace has too much; the last line of standard error says what
EXIT_MEMORY: Final = 124  # its processes used more than `JailPolicy.memory_bytes` together
EXIT_NOT_STARTED: Final = 125
SIGNALLED: Final = 128  # plus the signal, as in shells
_RESERVED_BYTES_MAX: Final = 1 << 45  # of a process in the wider jail; ASan reserves 16 TiB
_ROUNDS_MAX: Final = 1_000  # rounds of killing; each kills all processes that existed at its start


def main(argv: list[str]) -> int:
    """Run the launcher: `LEVEL POLICY LIFELINE STATUS` (three descriptors), or `probe [PLACE]`."""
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
    go_behind()
    try:
        return _launch(policy, level, lifeline, status)
    except (CannotJail, OSError) as failure:
        _write_status(status, f"failed {failure}")
        return EXIT_NOT_STARTED
    except Exception as bug:  # without a status, the node would take the program for started
        _write_status(status, f"failed {bug!r}")
        raise


def _launch(policy: JailPolicy, level: Level, lifeline: int, status: int) -> int:
    of = confine.find()
    if of is None or not landlock.abi():
        raise CannotJail("this kernel has no seccomp or no landlock")
    if policy.is_agent and policy.write:
        raise CannotJail("an agent writes only to file systems of its own")
    if policy.is_agent and policy.network:
        raise CannotJail("an agent has only a network of its own")
    granted = grants(policy)
    nothing = os.open("/dev/null", os.O_RDWR | os.O_CLOEXEC)
    memory = None
    if policy.workspace:
        if level != "full" or not policy.is_agent:
            raise CannotJail("only an agent with namespaces has a workspace")
        return _launch_wider(of, policy, granted, lifeline=lifeline, status=status, nothing=nothing)
    if level == "full":
        # The new root has no /proc, but a descriptor of the old one stays valid.
        memory = TreeMemory(policy.descriptors) if policy.is_agent else None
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
            _be_first(of, policy, granted, status, heartbeat)
        os.close(heartbeat)
    else:
        if policy.is_agent or policy.files:
            raise CannotJail("an agent needs namespaces")
        _require_scopes()
        confine.leave_privileges()
        libc.prctl(libc.PR_SET_CHILD_SUBREAPER, 1)
        for ignored in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(ignored, signal.SIG_IGN)
        parent = os.getpid()
        first = os.fork()
        if first == 0:
            confine.die_with(parent)
            _be_program(of, policy, granted, status, level)
    _let_go(nothing, status, policy)
    return _outlive(first, lifeline, memory, policy, kill_orphans=level != "full")


def _launch_wider(
    of: seccomp.Table,
    policy: JailPolicy,
    granted: list[PathGrant],
    *,
    lifeline: int,
    status: int,
    nothing: int,
) -> int:
    memory = TreeMemory(policy.descriptors)
    disk = DiskWatch(policy, lambda: memory.open_files(first))
    others = 0 if os.geteuid() else _threads_of(confine.UNPRIVILEGED_ID)
    heartbeat, ours = os.pipe()
    group = None

    def prepare() -> None:
        nonlocal group
        disk.require_room()  # here, no mode of a directory keeps the launcher out
        _network(policy, memory)()
        group = ControlGroup.make(memory_bytes=policy.memory_bytes, processes=policy.processes)

    def in_child() -> None:
        if group is not None:
            group.join()
        memory.close()
        disk.close()
        os.close(ours)
        os.close(lifeline)
        os.close(nothing)

    first, is_apart = namespaces.fork_wider(of, granted, policy, prepare=prepare, in_child=in_child)
    if first == 0:
        processes = policy.processes + (0 if is_apart else others)
        policy = policy._replace(processes=processes, has_group=group is not None)
        _be_first(of, policy, granted, status, heartbeat)
    os.close(heartbeat)
    errors = os.dup(2)
    _let_go(nothing, status, policy)
    try:
        code, why = _watch_wider(first, lifeline, memory, disk, policy)
    finally:
        os.kill(first, signal.SIGKILL)
        _, how = os.waitpid(first, 0)
    if group is not None:
        code = code or (EXIT_MEMORY if group.has_run_out() else 0)
        group.remove()
    if why:
        _write_status(errors, f"\n{why}\n")
    return code or exit_code(how)


def _watch_wider(
    child: int, lifeline: int, memory: TreeMemory, disk: DiskWatch, policy: JailPolicy
) -> tuple[int, str]:
    """Wait for the end of `child` or of the node, and return 0; or the exit code of a limit."""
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
    from sandbox.jail.listeners import hand_out  # only agents need it: it takes time to load

    def prepare() -> None:
        if memory is not None:
            memory.limit_network()
        hand_out(policy.loopback, policy.ports)

    return prepare


def _probe(policy: JailPolicy) -> int:
    """Try the jail of `policy`, and print two lines.

    The first is the level, or `no`. The second is `users` or `root` if namespaces work, with or
    without one for users; else it has the step that failed and the number of its error.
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
    child = os.fork()  # a process that fails halfway cannot be used any more
    if child == 0:
        try:
            if policy.workspace:
                first, has_users = namespaces.fork_wider(of, grants(policy), policy)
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
    return os.read(reader, WHY_BYTES_MAX).decode() or f"unshare {errno.EPERM}"  # a filter killed it


def _require_scopes() -> None:
    if landlock.abi() < landlock.SCOPES_ABI:
        raise CannotJail("no namespaces here, nor a landlock that keeps signals in (ABI 6)")


def _be_first(
    of: seccomp.Table, policy: JailPolicy, granted: list[PathGrant], status: int, heartbeat: int
) -> NoReturn:
    """Run as process 1 of the namespace: adopt orphans, and kill everything at the end."""
    libc.prctl(libc.PR_SET_PDEATHSIG, signal.SIGKILL)
    ready, _, _ = select.select([heartbeat], [], [], 0)
    if ready:  # end of file: the launcher ended before the previous line
        os._exit(EXIT_NOT_STARTED)
    program = os.fork()
    if program == 0:
        libc.prctl(libc.PR_SET_PDEATHSIG, signal.SIGKILL)
        if os.getppid() != 1:
            os._exit(EXIT_NOT_STARTED)
        _be_program(of, policy, granted, status, "full")
    libc.prctl(libc.PR_SET_NO_NEW_PRIVS, 1)
    confine.drop_capabilities()
    _let_go(os.open("/dev/null", os.O_RDWR | os.O_CLOEXEC), status, policy)
    while True:
        pid, how = os.wait()
        if pid == program:
            os._exit(exit_code(how))


def _be_program(
    of: seccomp.Table, policy: JailPolicy, granted: list[PathGrant], status: int, level: Level
) -> NoReturn:
    """Enter the jail, and execute the program."""
    try:
        if policy.is_agent:
            os.setpgid(0, 0)  # it stays in the launcher's session, which has a low priority
            os.nice(confine.BEHIND)  # the launcher must get its turn to look at the memory
        else:
            os.setsid()
        os.umask(0o022 if policy.write or policy.workspace else 0o077)  # as the owner's files
        _limit(policy, level)
        for number in (signal.SIGPIPE, signal.SIGXFSZ, signal.SIGTERM, signal.SIGINT):
            signal.signal(number, signal.SIG_DFL)
        signal.signal(signal.SIGHUP, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())  # the node blocks some signals
        libc.prctl(libc.PR_CAP_AMBIENT, libc.PR_CAP_AMBIENT_CLEAR_ALL)
        confine.drop_capabilities()
        libc.prctl(libc.PR_SET_NO_NEW_PRIVS, 1)
        if not os.access(policy.cwd, os.X_OK) and os.path.isdir(policy.cwd):
            raise PermissionError(f"its user may not read its folder; chmod -R o+rX {policy.cwd}")
        os.chdir(policy.cwd)
        rules = [(grant.path, grant.rights) for grant in granted]
        if level == "full":
            rules += [(path, landlock.CHANGE) for path in namespaces.own_directories(policy)]
            # Python also lists the directory of a module.
            folders = {os.path.dirname(path) for path in namespaces.own_files(policy)}
            rules += [(path, landlock.READ) for path in folders]
            if policy.accelerator:  # QEMU opens each directory on the way to a file
                rules.append(("/", landlock.READ))
        is_wider = bool(policy.workspace)
        rules += workroot.RULES if is_wider else ()
        network = policy.network or policy.loopback >= 0 or is_wider
        landlock.restrict(landlock.abi(), rules, network=network, has_unix=is_wider)
        for channel in policy.channels:
            os.set_inheritable(channel, True)
        libc.close_all_but({0, 1, 2, status, *policy.channels})
        seccomp.install(
            of,
            calls.denylist(
                of,
                network=network,
                is_agent=policy.is_agent,
                has_own_mounts=level == "full",
                has_workspace=is_wider,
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
    for kind, limit in (
        (resource.RLIMIT_CORE, 0),
        (resource.RLIMIT_DATA, _RESERVED_BYTES_MAX if policy.workspace else policy.memory_bytes),
        (resource.RLIMIT_FSIZE, policy.file_bytes),
        (resource.RLIMIT_NOFILE, policy.descriptors),
        (resource.RLIMIT_NPROC, processes),
        (resource.RLIMIT_MEMLOCK, 0),
        (resource.RLIMIT_MSGQUEUE, 0),
    ):
        most = limit
        if kind == resource.RLIMIT_NPROC and policy.processes_max:
            most += policy.processes_max - policy.processes
            allowed = resource.getrlimit(kind)[1]
            most = most if allowed == resource.RLIM_INFINITY else min(most, allowed)
        if policy.workspace and (allowed := resource.getrlimit(kind)[1]) != resource.RLIM_INFINITY:
            most = min(most, allowed)
        resource.setrlimit(kind, (min(limit, most), most))


def _let_go(nothing: int, status: int, policy: JailPolicy) -> None:
    """Close the program's pipes, so that their readers see when the program ends."""
    for descriptor in (0, 1, 2):
        os.dup2(nothing, descriptor)
    for descriptor in (nothing, status, *policy.channels):
        os.close(descriptor)


def _outlive(
    child: int, lifeline: int, memory: TreeMemory | None, policy: JailPolicy, *, kill_orphans: bool
) -> int:
    """Wait for the end of `child` or of the node, then kill all remaining processes.

    With `memory`, `child` and all below it may use `policy.memory_bytes` together.
    """
    is_over = False
    ended = libc.pidfd_open(child)
    waiting = select.poll()
    waiting.register(ended, select.POLLIN)
    waiting.register(lifeline, select.POLLIN)
    while not waiting.poll(None if memory is None else policy.look_ms) and memory is not None:
        if memory.may_have_grown() and (is_over := memory.is_over(child, policy.memory_bytes)):
            break
    with contextlib.suppress(ProcessLookupError):
        libc.pidfd_send_signal(ended, signal.SIGKILL)
    _, how = os.waitpid(child, 0)
    if kill_orphans:
        _kill_below(os.getpid())
    return EXIT_MEMORY if is_over else exit_code(how)


def _kill_below(me: int) -> None:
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
                # The name of a program may contain spaces and brackets; the last bracket ends it.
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
            raise CannotJail("a policy that is too long")
    return data


def _write_status(status: int, words: str) -> None:
    with contextlib.suppress(BrokenPipeError):  # the node is not waiting any more
        os.write(status, words.encode(errors="replace")[:WHY_BYTES_MAX])
