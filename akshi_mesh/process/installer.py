"""Run pip, npm or uv non-interactively, with a timeout."""

import os
import select
import shutil
import stat
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final

from akshi_mesh.errors import CommandFailed

INSTALL_S_MAX: Final = 900.0
POLL_S: Final = 0.1  # how soon an installation notices that it was cancelled
_OUTPUT_BYTES_MAX: Final = 1 << 16  # the error is at the end
SHOWN_LINES_MAX: Final = 8
SYSTEM_PATH: Final = ("/usr/bin", "/bin")  # the default search path if PATH is unset


def run_installer(
    name: str,
    argv: Sequence[str],
    *,
    folder: Path,
    settings: Mapping[str, str] | None = None,
    timeout_s: float = INSTALL_S_MAX,
) -> subprocess.CompletedProcess[str]:
    """Run the package installer command `argv` in `folder`, and return its exit code and output.

    `name` identifies the installer in error messages. `settings` are extra environment variables. A
    lowercase name also removes inherited variables that differ only in case, because npm reads both
    forms.

    Raises:
        CommandFailed: The installer could not be started, or timed out.
    """
    settings = settings or {}
    inherited = {key: value for key, value in os.environ.items() if key.lower() not in settings}
    try:
        return subprocess.run(
            argv,
            cwd=folder,
            env=inherited | dict(settings),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=timeout_s,
            check=False,
        )
    except OSError as failure:
        raise CommandFailed(f"could not start {name}: {failure}") from failure
    except subprocess.TimeoutExpired as late:
        raise _timed_out(name, timeout_s) from late


def follow_installer(
    name: str,
    argv: Sequence[str],
    *,
    folder: Path,
    environment: Mapping[str, str],
    on_line: Callable[[str], object] = lambda _: None,
    check_cancelled: Callable[[], object] = lambda: None,
    timeout_s: float = INSTALL_S_MAX,
) -> str | None:
    """Run an installer, and return the end of its output if it fails, or None if it succeeds.

    If a callback raises, the installer is killed. Raises OSError, or CommandFailed on a timeout.
    """
    deadline = time.monotonic() + timeout_s
    output = b""
    with subprocess.Popen(
        argv,
        cwd=folder,
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    ) as process:
        assert process.stdout is not None
        readable = select.poll()
        readable.register(process.stdout, select.POLLIN)
        try:
            while time.monotonic() < deadline:
                check_cancelled()
                if not readable.poll(POLL_S * 1000):
                    continue
                chunk = os.read(process.stdout.fileno(), _OUTPUT_BYTES_MAX)
                if not chunk:
                    return output.decode(errors="replace") if process.wait() else None
                for line in (output.rpartition(b"\n")[2] + chunk).split(b"\n")[:-1]:
                    on_line(line.decode(errors="replace"))
                output = (output + chunk)[-_OUTPUT_BYTES_MAX:]
        finally:
            process.kill()
    raise _timed_out(name, timeout_s)


def _timed_out(name: str, timeout_s: float) -> CommandFailed:
    hint = "check the connection to the package registry, and try again"
    return CommandFailed(f"{name} timed out after {timeout_s:g} s", hint=hint)


def output_of(argv: Sequence[str], folder: Path, settings: Mapping[str, str]) -> str:
    """Run an installer and return its stdout. On failure, raise CommandFailed with its stderr."""
    name = Path(argv[0]).name
    done = run_installer(name, argv, folder=folder, settings=settings)
    if done.returncode:
        errors = [line for line in done.stderr.splitlines() if line.strip()][:SHOWN_LINES_MAX]
        raise CommandFailed("\n".join((f"{name} could not install the package", *errors)))
    return done.stdout


def find_program(name: str, environ: Mapping[str, str]) -> str | None:
    """Find an executable on PATH or in the system directories, ignoring relative PATH entries."""
    folders = [
        entry for entry in environ.get("PATH", "").split(os.pathsep) if entry.startswith("/")
    ]
    return shutil.which(name, path=os.pathsep.join((*folders, "/usr/local/bin", *SYSTEM_PATH)))


def data_folder(name: str) -> Path:
    """Return the directory `name` in the user's XDG data directory, for installed programs.

    It is outside the node's home, because sandboxed programs must not see the home.
    """
    data = os.environ.get("XDG_DATA_HOME", "")
    base = Path(data) if data.startswith("/") else Path.home() / ".local/share"
    return Path(os.path.realpath(base / name))


def make_world_readable(folder: Path) -> None:
    """Make `folder` world-readable, because a node run by root jails programs as another user."""
    for path in (folder, *folder.rglob("*")):
        mode = path.lstat().st_mode
        if not stat.S_ISLNK(mode):
            path.chmod(0o755 if mode & stat.S_IXUSR else 0o644)
