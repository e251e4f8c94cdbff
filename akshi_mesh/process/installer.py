"""Run pip, npm or uv: without input, and within a time limit."""

import os
import shutil
import stat
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from akshi_mesh.errors import CommandFailed

INSTALL_S_MAX: Final = 900.0
SHOWN_LINES_MAX: Final = 8
SYSTEM_PATH: Final = ("/usr/bin", "/bin")  # where programs look without a PATH


def run_installer(
    name: str,
    argv: Sequence[str],
    *,
    folder: Path,
    settings: Mapping[str, str] | None = None,
    timeout_s: float = INSTALL_S_MAX,
) -> "subprocess.CompletedProcess[str]":
    """Run the installer `name` in `folder`, and return its exit code and its output.

    `settings` replace variables of the environment, also those in capitals: npm reads both.

    Raises:
        CommandFailed: it does not start, or is not done in time.
    """
    settings = settings or {}
    inherited = {key: one for key, one in os.environ.items() if key.lower() not in settings}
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
        raise CommandFailed(f"{name} does not start: {failure}") from failure
    except subprocess.TimeoutExpired as late:
        hint = "check the connection to its registry, and try again"
        raise CommandFailed(f"{name} was not done in {timeout_s:g} s", hint=hint) from late


def output_of(argv: Sequence[str], folder: Path, settings: Mapping[str, str]) -> str:
    """Run an installer, and return its output. Raises CommandFailed with its last words."""
    name = Path(argv[0]).name
    done = run_installer(name, argv, folder=folder, settings=settings)
    if done.returncode:
        said = [line for line in done.stderr.splitlines() if line.strip()][:SHOWN_LINES_MAX]
        raise CommandFailed("\n".join((f"{name} could not install the package", *said)))
    return done.stdout


def find_program(name: str, environ: Mapping[str, str]) -> str | None:
    """Return the path of a program by its name. Relative parts of PATH do not count."""
    folders = [one for one in environ.get("PATH", "").split(os.pathsep) if one.startswith("/")]
    return shutil.which(name, path=os.pathsep.join((*folders, "/usr/local/bin", *SYSTEM_PATH)))


def data_folder(name: str) -> Path:
    """Return a folder for installed programs. It is not in the node's home, which none may see."""
    data = os.environ.get("XDG_DATA_HOME", "")
    base = Path(data) if data.startswith("/") else Path.home() / ".local/share"
    return Path(os.path.realpath(base / name))


def open_to_all(folder: Path) -> None:
    """Let every user read what is installed: under root, a jailed program is another user."""
    for path in (folder, *folder.rglob("*")):
        mode = path.lstat().st_mode
        if not stat.S_ISLNK(mode):
            path.chmod(0o755 if mode & stat.S_IXUSR else 0o644)
