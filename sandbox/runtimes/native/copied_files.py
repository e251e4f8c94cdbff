"""Copy the git-ignored files that an agent's `copy_files` names into a new clone.

This happens before the agent has access. The repository may still contain symlinks that an agent
committed earlier, so no link may lead the copy out of the repository or the clone.
"""

import os
import re
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from sandbox.errors import FaultCode, PortRefused
from sandbox.runtimes.native.in_jail.acp.akshi_git import COPIED

FILE_BYTES_MAX: Final = 256 << 20  # enough for a development database


def why_not_copyable(repository: Path, name: str) -> str:
    """Return why the file `name` in `repository` cannot be copied, or an empty string."""
    root = Path(os.path.realpath(repository))
    file = Path(os.path.realpath(root / name))
    if not file.is_relative_to(root) or ".git" in file.relative_to(root).parts:
        return "it leads out of the repository's working tree"
    if not os.access(file, os.R_OK):
        return "it is missing or unreadable"
    if not file.is_file():
        return "it is not a regular file"
    if file.stat().st_size > FILE_BYTES_MAX:
        return f"it exceeds {FILE_BYTES_MAX >> 20} MiB"
    return ""


def copy_files(repository: Path, clone: Path, names: Sequence[str]) -> None:
    """Copy the git-ignored files `names` from the owner's `repository` into the agent's `clone`.

    The copies are excluded from the agent's commits and patches. This does blocking I/O.

    Raises:
        PortRefused: a file is missing or unsafe to copy.
        OSError: writing to the clone failed.
    """
    for name in names:
        target = clone.resolve() / name
        if os.path.realpath(target.parent) != str(target.parent):
            raise _refused(name, "its directory is a symlink")
        if os.path.lexists(target):  # it has been committed since the owner named it
            continue
        if why := why_not_copyable(repository, name):
            raise _refused(name, why)
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(repository / name, target)
        target.chmod((repository / name).stat().st_mode & 0o755 | 0o600)
        # The rule that ignores the file may be in the owner's global git configuration.
        pattern = re.sub(r"([\\*?\[ ])", r"\\\1", name)
        _append_line(clone / ".git/info/exclude", f"/{pattern}")
        _append_line(clone / COPIED, name)


def _append_line(path: Path, line: str) -> None:
    with path.open("a", encoding="utf-8") as file:
        file.write(f"{line}\n")


def _refused(name: str, why: str) -> PortRefused:
    remedy = "fix the file, or remove it from the agent's copy_files in runtime.toml"
    return PortRefused(
        FaultCode.UNAVAILABLE, f"could not copy {name!r} into the clone: {why}; {remedy}"
    )
