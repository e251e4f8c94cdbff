"""Start and stop native programs in their jail.

start() ── launcher ── reports ──▶ running ── stop() / node ends ──▶ all its processes end

Callers describe the permissions of the program with a `JailPolicy`.
"""

import contextlib
import os
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, replace
from itertools import islice
from pathlib import Path
from typing import Final, Literal

import trio

from sandbox import jail as _jail
from sandbox.errors import JailMissing, ProgramNotStarted
from sandbox.jail.policy import SYSTEM, JailPolicy
from sandbox.kernel import landlock, libc, machine_cpus
from sandbox.runtimes import obstacles
from sandbox.runtimes.memfile import Memfile
from sandbox.runtimes.native.elf import loader_of

Level = Literal["full", "no-namespaces"]

LAUNCHER: Final = Path(_jail.__file__).with_name("launch.py")
START_S_MAX: Final = 60.0  # usually 30 ms; 10 s was not enough on a busy machine
STOP_S_MAX: Final = 2.0  # the launcher's grace period for killing all processes
USE_LINUX: Final = "run the node in a Linux container, or use another node and send it tasks"
_STATUS_BYTES_MAX: Final = 8_192
# -I: ignore the environment and the user's packages; -S: without site, which takes most of the
# start time.
COMMAND: Final = (sys.executable, "-I", "-S", str(LAUNCHER))
_LIBRARIES: Final = ("lib", "lib64")
_LINKS_MAX: Final = 40  # the kernel's symlink limit
_SHEBANG_BYTES_MAX: Final = 256  # the part that the kernel reads
_SETTINGS_BYTES_MAX: Final = 8_192  # read from pyvenv.cfg, which starts with `home`
_PROGRAMS_MAX: Final = 8  # typically three: a script, its venv's Python, and the base Python
# OpenBLAS, MKL, BLIS, PyTorch and Arrow fall back on the first variable. Setting their own
# variables too would override an owner or a program that only sets that one.
_THREAD_VARIABLES: Final = ("OMP_NUM_THREADS", "RAYON_NUM_THREADS", "POLARS_MAX_THREADS")
_MEMORY_BYTES_PER_THREAD: Final = 256 << 20  # NumPy and SciPy each reserve 40 MiB of it
_POOL_THREADS_MAX: Final = 8  # several pools must fit into a jail's 64 threads
_V8_CODE_RANGE_BYTES: Final = 512 << 20  # measured with Node.js 26 on x86-64


@dataclass(frozen=True, slots=True)
class NativeJail:
    """How strongly this host can sandbox native programs, with an explanation."""

    level: Level | None
    why: str
    is_known: bool = True  # False if the probe itself failed, for example from lack of memory
    remedy: str = ""  # how to get a better level
    has_user_namespaces: bool = False

    @property
    def hint(self) -> str:
        """What the owner of a host without tier 2 can do."""
        return f"{self.remedy or 'akshi-node doctor'}; or, {obstacles.DEVELOP_WITHOUT_JAIL}"


def probe(command: Sequence[str] = COMMAND) -> NativeJail:
    """Run the jail launcher `command` to find out how well this host can sandbox programs.

    This blocks for about 30 ms. A success is valid until the host restarts.
    """
    if sys.platform != "linux":
        return NativeJail(None, f"no jail on {sys.platform}", remedy=USE_LINUX)
    try:
        level, spaces = probe_lines(command)
    except OSError as failure:
        return NativeJail(
            None, f"could not start the jail launcher: {failure}"[:300], is_known=False
        )
    return replace(_explained(level, spaces), has_user_namespaces=spaces == "users")


def probe_lines(command: Sequence[str], *arguments: str) -> tuple[str, str]:
    """Run the jail launcher `command` in probe mode. Blocks, and may raise `OSError`.

    Return the two lines that it prints: the isolation level, and the result of testing namespaces.
    """
    try:
        done = subprocess.run(
            [*command, "probe", *arguments],
            env={},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=START_S_MAX,
            check=True,
            text=True,
        )
    except subprocess.SubprocessError as failure:
        raise OSError(str(failure)) from failure
    level, _, spaces = done.stdout.strip().partition("\n")
    return level, spaces


def _explained(level: str, spaces: str) -> NativeJail:
    """Convert the two lines that the jail launcher's probe printed to a `NativeJail`.

    `level` is the isolation level, and `spaces` reports whether namespaces work.
    """
    if level == "full":
        return NativeJail("full", "namespaces, landlock, seccomp, resource limits")
    if not spaces:
        return NativeJail(
            None, "no seccomp here" if level else "the jail launcher produced no output"
        )
    abi = landlock.abi()
    step, _, number = spaces.partition(" ")
    if not abi or not number.isdigit():
        why, remedy = obstacles.of_landlock()
        return NativeJail(None, why, remedy=remedy)
    why, remedy = obstacles.of_namespaces(step, int(number))
    if level == "no-namespaces":
        why = f"landlock, seccomp, resource limits; no namespaces here: {why}"
        return NativeJail("no-namespaces", why, remedy=remedy)
    why += f", and landlock ABI {abi} cannot replace them (that needs ABI 6, from Linux 6.12)"
    return NativeJail(None, f"no namespaces here: {why}", remedy=remedy)


class _Child:
    """A child process with the pipes `stdin`, `stdout` and `stderr`."""

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        assert process.stderr is not None
        self.stdin = trio.lowlevel.FdStream(os.dup(process.stdin.fileno()))
        self.stdout = trio.lowlevel.FdStream(os.dup(process.stdout.fileno()))
        self.stderr = trio.lowlevel.FdStream(os.dup(process.stderr.fileno()))
        for pipe in (process.stdin, process.stdout, process.stderr):
            pipe.close()
        self.pid = process.pid
        self._process = process

    async def wait(self) -> int:
        """Wait until the process has exited, and return its exit code.

        As in a shell, a program that was killed by signal N has the code 128 + N.
        """
        if self._process.returncode is None:
            await self._reap()
        code = self._process.returncode
        return code if code >= 0 else 128 - code

    async def _reap(self) -> None:
        await trio.to_thread.run_sync(self._process.wait, abandon_on_cancel=True)

    async def close_pipes(self) -> None:
        for pipe in (self.stdin, self.stdout, self.stderr):
            with contextlib.suppress(trio.ClosedResourceError):
                await pipe.aclose()


class Program(_Child):
    """A running program in its jail.

    `pid` and `wait` refer to the launcher, which exits after the program and all its children.
    """

    def __init__(self, process: subprocess.Popen[bytes], lifeline: int) -> None:
        super().__init__(process)
        self._lifeline = lifeline
        self._closing = threading.Lock()
        self._pidfd = libc.pidfd_open(process.pid)

    async def _reap(self) -> None:
        await trio.lowlevel.wait_readable(self._pidfd)
        self._process.wait()

    def kill(self) -> None:
        """Kill the program and its children, without waiting. May be called from any thread."""
        with self._closing:
            if self._lifeline >= 0:
                # The launcher sees EOF on the lifeline, and kills everything in the jail.
                os.close(self._lifeline)
                self._lifeline = -1

    async def stop(self) -> None:
        """Kill the program and its children, and return when they have ended."""
        self.kill()
        with trio.CancelScope(shield=True):
            with trio.move_on_after(STOP_S_MAX):
                await self.wait()
            if self._process.returncode is None:
                self._process.kill()
                await self.wait()
            await self.close_pipes()
        if self._pidfd >= 0:
            os.close(self._pidfd)
            self._pidfd = -1


@contextlib.asynccontextmanager
async def running(
    policy: JailPolicy, level: Level, *, command: Sequence[str] = COMMAND
) -> AsyncIterator[Program]:
    """Run the program in `policy` for the duration of the block, then kill all its processes.

    `level` comes from `probe`, and `command` starts the launcher.

    Raises:
        ProgramNotStarted: The launcher or the kernel refused to start it.
    """
    program, status = _execute(policy, level, command)
    try:
        try:
            why = await _read_status(status)
        finally:
            os.close(status)
        if why is not None:
            if cause := await trio.to_thread.run_sync(_loader_problem, policy):
                why = f"{cause} ({why})"
            raise ProgramNotStarted(policy.argv[0], why=why)
        yield program
    finally:
        await program.stop()


@contextlib.asynccontextmanager
async def without_jail(jail: JailPolicy) -> AsyncIterator[_Child]:
    """Run the program described by `jail` without any sandbox, and kill it after the block.

    The program must exit at EOF on stdin, so that it does not outlive a crashed node.
    """
    pipe = subprocess.PIPE
    # Start it from this thread. The kernel sends a parent-death signal when the starting thread
    # ends, and trio's `open_process` uses a worker thread that ends after ten idle seconds.
    process = subprocess.Popen(  # noqa: ASYNC220 - it blocks for the 1 to 2 ms of an exec
        jail.argv,
        env=dict(jail.env),
        cwd=jail.cwd,
        stdin=pipe,
        stdout=pipe,
        stderr=pipe,
        pass_fds=jail.channels,
        start_new_session=True,  # so that Ctrl-C only reaches the node
    )
    child = _Child(process)
    try:
        yield child
    finally:
        process.kill()
        with trio.CancelScope(shield=True):
            await child.wait()
            await child.close_pipes()


def require(found: NativeJail) -> Level:
    """Return the isolation level of this host.

    Raises:
        JailMissing: the host cannot jail programs, so none may start.
    """
    if found.level is None:
        if libc.LINUX:
            raise JailMissing(why=found.why)
        missing = JailMissing(why=f"programs need Linux: {found.why}; {found.remedy}")
        missing.hint = found.remedy  # no setting helps
        raise missing
    return found.level


def _execute(policy: JailPolicy, level: Level, command: Sequence[str]) -> tuple[Program, int]:
    with Memfile(policy.to_json()) as policy_file, contextlib.ExitStack() as ours:
        life_theirs, life_ours = os.pipe()
        status_ours, status_theirs = os.pipe()
        for descriptor in (life_theirs, status_theirs):
            ours.callback(os.close, descriptor)
        argv = [level, str(policy_file.descriptor), str(life_theirs), str(status_theirs)]
        try:
            process = subprocess.Popen(
                [*command, *argv],
                env={},
                cwd="/",
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                pass_fds=(
                    *(policy_file.descriptor, life_theirs, status_theirs, *policy.channels),
                    *([policy.loopback] if policy.loopback >= 0 else []),
                ),
            )
        except OSError as refused:
            os.close(life_ours)
            os.close(status_ours)
            raise ProgramNotStarted(policy.argv[0], why=str(refused)) from refused
        return Program(process, life_ours), status_ours


async def _read_status(descriptor: int) -> str | None:
    """Read the launcher's status pipe. Return the error, or None if the program started."""
    received = b""
    with trio.move_on_after(START_S_MAX):
        while len(received) < _STATUS_BYTES_MAX:
            await trio.lowlevel.wait_readable(descriptor)
            piece = os.read(descriptor, _STATUS_BYTES_MAX)
            if not piece:
                text = received.decode(errors="replace").removeprefix("failed ")
                return text[:300] or None
            received += piece
    return f"the launcher did not finish within {START_S_MAX:g} s"


def _loader_problem(policy: JailPolicy) -> str | None:
    """Return why the jail cannot run the dynamic loader of the policy's program, or None.

    The kernel reports this as if the program itself were missing. The loader is not granted
    automatically: the program's author chooses its path, and it needs the libraries around it.
    """
    program = Path(policy.argv[0])
    binary = next(filter(_is_binary, (program, *_interpreter(program))), None)
    loader = loader_of(str(binary)) if binary else None
    if loader is None:
        return None
    real = Path(os.path.realpath(Path(policy.cwd, loader)))
    executable = (os.path.realpath(path) for path in (*SYSTEM, *policy.run))
    if any(map(real.is_relative_to, executable)) and os.access(real, os.X_OK):
        return None
    return (
        f"its dynamic loader {loader[:200]!r} is not available in the jail; use a static build, "
        "or one that is linked against this system's /lib"
    )


def thread_counts(memory_bytes: int, workers: int = 1) -> dict[str, str]:
    """Return the environment variables that fit numerical libraries' thread pools into a jail.

    By default, they start a thread for each CPU, whose reserved buffers count toward RLIMIT_DATA.
    """
    cpus = machine_cpus.usable()
    threads = min(cpus // workers, memory_bytes // _MEMORY_BYTES_PER_THREAD, _POOL_THREADS_MAX)
    return dict.fromkeys(_THREAD_VARIABLES, str(max(threads, 1)))


def jit_bytes_of(program: str) -> int:
    """Return the `JailPolicy.jit_bytes` that `program` needs in order to start.

    Node.js maps its whole code range as writable, which counts toward RLIMIT_DATA although few of
    the pages are ever used. No option of Node.js makes that range smaller.
    """
    words = [program]
    start = _start_of(Path(program), _SHEBANG_BYTES_MAX)
    if start.startswith(b"#!"):
        words += start[2:].split(b"\n", 1)[0].decode(errors="replace").split()
    is_nodejs = any(Path(word).name in {"node", "nodejs"} for word in words)
    return _V8_CODE_RANGE_BYTES if is_nodejs else 0


def files_of(program: str) -> tuple[str, ...]:
    """Return the non-system paths that `program` needs in order to run.

    These are the program, its interpreter, and the interpreter's installation. A broader guess
    could expose the surrounding home directory, so a policy must list any other paths explicitly.

    Shebangs, pyvenv.cfg and symlinks are controlled by the program's author. We only follow them to
    binaries, and to libraries inside the same installation.
    """
    found: list[Path] = []
    waiting = [Path(program)]
    for executable in islice(waiting, _PROGRAMS_MAX):  # the list grows during iteration
        if executable in found:
            continue
        found += _names(executable)
        named = [*_interpreter(executable), *_home_of(executable)]
        waiting += [path for path in named if _is_binary(path)]
        for path in {executable, executable.resolve()}:
            found += _libraries(path)
    return tuple(dict.fromkeys(str(path) for path in found))


def files_outside(program: str, folder: Path) -> list[str]:
    """Return the real paths that `program` needs outside `folder` and the system directories."""
    covered = [Path(os.path.realpath(path)) for path in (folder, *SYSTEM)]
    outside = []
    for path in sorted({Path(os.path.realpath(path)) for path in files_of(program)}):
        if not any(map(path.is_relative_to, covered)):
            covered.append(path)
            outside.append(str(path))
    return outside


def _is_binary(path: Path) -> bool:
    """Return whether `path` is an ELF executable.

    Scripts do not count: they may contain passwords, and so are not safe to expose in a jail.
    """
    return path.is_absolute() and _start_of(path, 4) == b"\x7fELF" and os.access(path, os.X_OK)


def _start_of(path: Path, count: int) -> bytes:
    """Return the first `count` bytes of a regular file, or b"" if it cannot be read."""
    with contextlib.suppress(OSError):
        if path.is_file() and path.stat().st_size:  # /proc/kmsg has size 0, and blocks forever
            with path.open("rb") as file:
                return file.read(count)
    return b""


def _names(executable: Path) -> list[Path]:
    """Return `executable` and every symlink on the way to its target."""
    names = [executable]
    while len(names) < _LINKS_MAX and names[-1].is_symlink():
        target = names[-1].parent / names[-1].readlink()
        names.append(target.parent.resolve() / target.name)
    return names


def _libraries(executable: Path) -> list[Path]:
    """Return the library paths that the interpreter `executable` needs from its own installation.

    This recognizes a Python virtual environment, and a Python or Node.js installation with `bin`
    and `lib` directories. For anything else, the result is empty.
    """
    if executable.parent.name != "bin":
        return []
    prefix = executable.parent.parent
    settings = prefix / "pyvenv.cfg"
    libraries = prefix / "lib"
    if settings.is_file():
        found = [
            settings,
            executable.parent,
            *(p for n in _LIBRARIES if (p := prefix / n).is_dir()),
        ]
    elif (libraries / "node_modules").is_dir() or any(libraries.glob("python3.*")):
        zones = prefix / "share/zoneinfo"  # conda's Python looks only there
        found = [libraries, zones] if zones.is_dir() else [libraries]
    else:
        return []
    return [path for path in found if path.resolve().is_relative_to(prefix.resolve())]


def _home_of(executable: Path) -> list[Path]:
    """Return the base Python of the virtual environment that contains `executable`, if any."""
    settings = executable.parent.parent / "pyvenv.cfg"
    if executable.parent.name != "bin":
        return []
    for line in _start_of(settings, _SETTINGS_BYTES_MAX).decode(errors="replace").splitlines():
        key, _, value = line.partition("=")
        if key.strip() == "home":
            return [Path(value.strip()) / executable.resolve().name]
    return []


def _interpreter(executable: Path) -> list[Path]:
    """Return the interpreter from a script's shebang line, if any."""
    start = _start_of(executable, _SHEBANG_BYTES_MAX)
    if not start.startswith(b"#!"):
        return []
    words = start[2:].split(b"\n", 1)[0].split()
    return [Path(words[0].decode(errors="replace"))] if words else []
