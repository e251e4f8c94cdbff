"""The workspace jail: a more permissive jail in which coding agents can run toolchains.

Each conversation has a directory with three subdirectories: `project` and `home`, which the caller
creates, and `tmp`, which is recreated on every start. Treat their contents as hostile: any entry
may be a symlink or a FIFO, and directories may have any mode and depth.
"""

import contextlib
import os
import re
import stat
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from sandbox.errors import InvalidAgent
from sandbox.jail.disk import Tally, Uncountable, files_in
from sandbox.jail.policy import SYSTEM, WORK_DIRECTORIES, JailPolicy
from sandbox.jail.public_files import public_files
from sandbox.kernel import libc
from sandbox.kernel.spellings import is_within
from sandbox.runtimes import obstacles
from sandbox.runtimes.native.program import COMMAND, USE_LINUX, probe_lines
from sandbox.runtimes.obstacles import Obstacle
from sandbox.worker.confine import UNPRIVILEGED_ID

PROJECT: Final = WORK_DIRECTORIES["project"]
HOME: Final = WORK_DIRECTORIES["home"]
FILES_MAX: Final = 500_000  # a large node_modules has 100,000, and npm's cache as many again
# `tmp` limit when read-only; fits uncommitted files and a git pack
SCRATCH_BYTES: Final = 512 << 20
PROCESSES_MAX: Final = 512  # including threads
_DESCRIPTORS_MAX: Final = 4_096  # per process; installers open many files at once
_ENVIRONMENT: Final = {
    "HOME": HOME,
    "SHELL": "/bin/bash" if Path("/bin/bash").exists() else "/bin/sh",
    "UV_LINK_MODE": "copy",  # the cache and the project are two mounts
    "NPM_CONFIG_UPDATE_NOTIFIER": "false",
    "NPM_CONFIG_AUDIT": "false",  # auditing needs a POST, but package indexes are read-only
    "PIP_DISABLE_PIP_VERSION_CHECK": "1",
    "ASAN_OPTIONS": "detect_leaks=0",  # that check needs ptrace
    **dict.fromkeys(("GIT_AUTHOR_NAME", "GIT_COMMITTER_NAME"), "agent"),
    **dict.fromkeys(("GIT_AUTHOR_EMAIL", "GIT_COMMITTER_EMAIL"), "agent@akshi.internal"),
}
# Each overrides the CA bundle that a system-wide configuration file of its tool may name.
_CERTIFICATE_VARIABLES: Final = (
    "GIT_SSL_CAINFO",
    "PIP_CERT",
    "CARGO_HTTP_CAINFO",
    "NPM_CONFIG_CAFILE",
)
_OF_THE_JAIL: Final = ("/proc", "/sys", "/dev", "/run", PROJECT, HOME)
# Path suffixes of common credential stores.
_KEYS: Final = re.compile(
    r"/(\.ssh|\.gnupg|\.aws|\.azure|\.kube|\.docker|\.password-store|\.netrc|\.git-credentials"
    r"|\.pypirc|\.config/gcloud|\.config/gh|\.cargo/credentials\.toml|\.cargo/credentials)\Z"
)


def widen(
    policy: JailPolicy,
    directory: Path,
    *,
    disk_bytes: int,
    readable: Sequence[str] = (),
    files_max: int = FILES_MAX,
) -> JailPolicy:
    """Prepare `directory`, and extend the jail `policy` so that an agent can work in it.

    Does blocking I/O.

    Args:
        policy: The policy of a tier 2 agent.
        directory: The workspace, containing `project` and `home`. No program may be using it.
        disk_bytes: The size limit for everything that the agent can write.
        readable: Additional paths that the agent may read and execute.
        files_max: The limit on files, directories and links in the workspace.

    Raises:
        InvalidAgent: A path must not be exposed to the agent.
        OSError: `directory` cannot be prepared.
    """
    for path in readable:
        if why := why_not_readable(path, policy.hidden):
            raise InvalidAgent(path, why=why)
    for path in policy.run:
        if why := _why_unsafe(Path(path), refuses_keys=False):
            raise InvalidAgent(path, why=why)
    remove(directory / "tmp")
    (directory / "tmp").mkdir()
    if os.geteuid() == 0:
        _chown_to_jail_user(directory)
    environment = dict(policy.env) | _ENVIRONMENT
    if certificate := environment.get("SSL_CERT_FILE"):
        environment |= dict.fromkeys(_CERTIFICATE_VARIABLES, certificate)
    return policy._replace(
        workspace=str(directory.resolve()),
        cwd=PROJECT,
        env=tuple(environment.items()),
        run=(*policy.run, *readable),
        read=(*policy.read, *public_files()),
        processes=PROCESSES_MAX,
        processes_max=0,
        descriptors=_DESCRIPTORS_MAX,
        file_bytes=2 * disk_bytes,  # so the launcher's message comes before a bare SIGXFSZ
        disk_bytes=disk_bytes,
        files_max=files_max,
    )


def read_only(policy: JailPolicy) -> JailPolicy:
    """Return a copy of the jail `policy` in which only `tmp` is writable.

    Only `tmp` then counts toward the disk limit, so a program can run even if the workspace is
    full.
    """
    return policy._replace(is_read_only=True, disk_bytes=SCRATCH_BYTES, file_bytes=SCRATCH_BYTES)


def why_not_readable(path: str, hidden: Sequence[str], wanted: str = "the tool's directory") -> str:
    """Return why `path` must not be exposed to an agent, or "". Blocks while scanning it."""
    real = Path(os.path.realpath(path))
    if not Path(path).is_absolute() or not os.path.exists(path):  # noqa: PTH110 - never raises
        return "there is nothing at this path; use the absolute path of a file or directory"
    if any(_overlap(real, Path(os.path.realpath(secret))) for secret in hidden):
        return f"this would expose the node's private files; list only {wanted}"
    home = Path(os.path.realpath(os.path.expanduser("~")))  # noqa: PTH111 - never raises
    if home.is_relative_to(real):
        return f"this would expose the whole home directory; list only {wanted}"
    if real == Path(WORK_DIRECTORIES["tmp"]) or any(_overlap(real, Path(p)) for p in _OF_THE_JAIL):
        return f"this path is reserved by the jail; list only {wanted}"
    if any(_KEYS.search(str(ancestor)) for ancestor in (real, *real.parents)):
        return "this path stores credentials, which agents must not read"
    return _why_unsafe(real, refuses_keys=True)


def probe(command: Sequence[str] = COMMAND) -> Obstacle | None:
    """Return why the workspace jail fails on this host, or None. Blocks for about 50 ms."""
    if not libc.LINUX:
        return Obstacle("the jail needs Linux", USE_LINUX)
    try:
        with tempfile.TemporaryDirectory() as directory:
            Path(directory).chmod(0o755)  # it is empty; `command` may change the user
            for name in WORK_DIRECTORIES:
                Path(directory, name).mkdir()
            level, spaces = probe_lines(command, directory)
    except OSError as failure:
        return Obstacle(f"could not test the jail: {failure}"[:300], "akshi-node doctor")
    if level == "full":
        return None
    step, _, number = spaces.partition(" ")
    if not number.isdigit():
        return obstacles.of_landlock()
    return obstacles.of_namespaces(step, int(number))


def size_of(directory: Path) -> tuple[int, int]:
    """Return a workspace's (bytes on disk, file count), stopping at anything unreadable."""
    tally = Tally()
    with contextlib.suppress(OSError, Uncountable):
        opened = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
        try:
            for state in files_in(opened):
                tally.add(state)
        finally:
            os.close(opened)
    return tally.bytes, tally.files


def remove(top: Path) -> None:
    """Recursively delete an agent's directory, without following symlinks. Raises `OSError`.

    Each subdirectory is first moved up into `top`, so deep nesting cannot exhaust our descriptors.
    """
    if not os.path.lexists(top):
        return
    with _opened(str(top), None) as first:
        waiting = ["."]
        for name in waiting:  # the list grows during iteration
            with _opened(name, first) as directory:
                with os.scandir(directory) as listing:
                    entries = [(item.name, item.is_dir(follow_symlinks=False)) for item in listing]
                for entry, is_directory in entries:
                    if not is_directory:
                        os.unlink(entry, dir_fd=directory)
                        continue
                    waiting.append(os.urandom(16).hex())
                    with _opened(entry, directory):  # only a writable directory can move
                        os.rename(entry, waiting[-1], src_dir_fd=directory, dst_dir_fd=first)
            if name != ".":
                os.rmdir(name, dir_fd=first)
    top.rmdir()


@contextlib.contextmanager
def _opened(name: str, above: int | None) -> Iterator[int]:
    """Open a directory regardless of its mode, after setting the mode to 0700."""
    with contextlib.ExitStack() as stack:
        flags = os.O_DIRECTORY | os.O_CLOEXEC
        directory = os.open(name, flags | os.O_PATH | os.O_NOFOLLOW, dir_fd=above)
        stack.callback(os.close, directory)
        Path(f"/proc/self/fd/{directory}").chmod(0o700)
        opened = os.open(".", flags | os.O_RDONLY, dir_fd=directory)
        stack.callback(os.close, opened)
        yield opened


def _chown_to_jail_user(directory: Path) -> None:
    """Chown the workspace to the jail's unprivileged user, unless that was already done."""
    os.chown(directory / "tmp", UNPRIVILEGED_ID, UNPRIVILEGED_ID)
    for name in ("project", "home"):
        if (directory / name).lstat().st_uid != UNPRIVILEGED_ID:
            for _, directories, files, above in os.fwalk(directory / name):
                for entry in (*directories, *files):
                    os.chown(
                        entry, UNPRIVILEGED_ID, UNPRIVILEGED_ID, dir_fd=above, follow_symlinks=False
                    )
            os.lchown(directory / name, UNPRIVILEGED_ID, UNPRIVILEGED_ID)  # last, to mark it done


def _why_unsafe(top: Path, *, refuses_keys: bool) -> str:
    """Return why the directory tree `top` is unsafe to expose to an agent, or "".

    It is unsafe if it contains a socket or FIFO, which works even on a read-only mount, or (with
    `refuses_keys`) a path that is known to store credentials. System directories are not checked.
    """
    if any(map(top.is_relative_to, SYSTEM)):
        return ""
    waiting = [str(top)]
    while waiting:
        path = waiting.pop()
        if refuses_keys and _KEYS.search(path):
            return f"{path} stores credentials; list only directories that do not contain it"
        with contextlib.suppress(OSError):  # what the node cannot read, the agent cannot either
            mode = os.lstat(path).st_mode
            if stat.S_ISSOCK(mode) or stat.S_ISFIFO(mode):
                return (
                    f"{path} leads to a program outside the jail; list only directories that do "
                    "not contain it"
                )
            if stat.S_ISDIR(mode):
                with os.scandir(path) as entries:
                    waiting += [entry.path for entry in entries if _needs_look(entry)]
    return ""


def _needs_look(entry: os.DirEntry[str]) -> bool:
    return not entry.is_file(follow_symlinks=False) or _KEYS.search(entry.path) is not None


def _overlap(path: Path, other: Path) -> bool:
    return is_within(str(path), str(other)) or is_within(str(other), str(path))
