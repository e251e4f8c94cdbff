"""Check a data folder's contents before a jail mounts it. Everything here blocks.

Libraries open a mounted folder's files directly, so no host call can refuse a single file. The scan
therefore decides beforehand. It refuses a folder that would expose the node's own files or another
mount, and lists the *blanks*: likely credentials, which the jail covers with empty files.

A name alone does not identify a secret, because a hard link gives the same file another name. So
files are compared by device and inode, and every link to a credential or to a file of the node's
home becomes a blank too. The home is only walked if the folder has an unexplained hard link.

The result describes one moment. `warm/process.py` repeats the scan while the process runs, and
retires the process when the result changes.
"""

import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from sandbox.errors import InvalidAgent
from sandbox.jail.policy import SYSTEM
from sandbox.rules.data_folders import jail_path
from sandbox.runtimes.credential_files import is_credential, why_exposed
from sandbox.runtimes.native.folder import CREDENTIALS_MAX
from sandbox.runtimes.native.workspace_jail import why_not_readable

_FileId = tuple[int, int]  # device and inode


@dataclass(frozen=True, slots=True)
class DataFolder:
    """A folder that may be mounted. A jail is outdated once a new scan has another result."""

    source: str  # the real path on the host
    target: str  # the path in the jail
    file_id: _FileId
    blanks: dict[str, _FileId]  # the files that must appear empty, by their paths in the jail

    def is_at(self, folder: str) -> bool:
        """Return whether the path `folder` still leads to this folder."""
        with suppress(OSError):
            return _id(Path(folder).stat()) == self.file_id
        return False


def scan(folders: Sequence[str], hidden: Sequence[str]) -> tuple[DataFolder, ...]:
    """Scan `folders`, which must not expose the paths `hidden`. Raises InvalidAgent."""
    found = []
    for folder in folders:
        real = Path(os.path.realpath(folder))
        target = jail_path(folder)
        try:
            why = _why_unsafe(real, target, hidden)
            blanks = {} if why else _blanks(real, target, hidden)
            if len(blanks) > CREDENTIALS_MAX:
                why = f"it has more than {CREDENTIALS_MAX:,} files such as .env; move them out"
            blanked = (str(real) + path.removeprefix(target) for path in blanks)
            why = why or why_exposed(blanked, real)
            found.append(DataFolder(str(real), target, _id(real.stat()), blanks))
        except OSError as failure:
            why = str(failure)
        if why:
            raise InvalidAgent(folder, why=f"could not mount {folder}: {why}")
    return tuple(found)


def _why_unsafe(real: Path, target: str, hidden: Sequence[str]) -> str:
    if not real.is_dir():
        return "it is not a directory"
    if any(map(real.is_relative_to, SYSTEM)):
        return "every jail can read this system directory; move the data elsewhere"
    if why := why_not_readable(str(real), hidden, wanted="the data's directory"):
        return why
    # The agent's code is next to the node's home, and keeps its path in the jail.
    if any(Path(path).is_relative_to(target) for path in (sys.base_prefix, *hidden)):
        return f"the jail needs {target} for the agent's code; rename the folder"
    for line in Path("/proc/self/mountinfo").read_bytes().split(b"\n")[:-1]:
        unescaped = line.split(b" ")[4].decode("unicode_escape").encode("latin-1")
        if (point := os.fsdecode(unescaped)).startswith(f"{real}/"):
            return f"{point} is another mount; move it, and grant it separately"
    return ""


def _blanks(real: Path, target: str, hidden: Sequence[str]) -> dict[str, _FileId]:
    """Find likely credentials, and hard links to the node's own files."""
    private: set[_FileId] = set()
    linked: dict[str, _FileId] = {}
    for path, state in _files(str(real), is_strict=True):
        if is_credential(path, real):
            file = Path(os.path.realpath(path))
            if file.is_relative_to(real) and file.is_file():
                linked[str(file)] = _id(file.stat())
                private.add(linked[str(file)])
        elif state.st_nlink > 1:
            linked[path] = _id(state)
    if not private.issuperset(linked.values()):
        private.update(_id(state) for home in hidden for _, state in _files(home, is_strict=False))
    return {
        target + path.removeprefix(str(real)): file_id
        for path, file_id in linked.items()
        if file_id in private
    }


def _files(top: str, *, is_strict: bool) -> Iterator[tuple[str, os.stat_result]]:
    waiting = [top]
    while waiting:
        folder = waiting.pop()
        try:
            with os.scandir(folder) as entries:
                for entry in entries:
                    if entry.is_dir(follow_symlinks=False):
                        waiting.append(entry.path)
                        continue
                    with suppress(FileNotFoundError):
                        yield entry.path, entry.stat(follow_symlinks=False)
        except OSError:
            if is_strict and os.access(folder, os.X_OK):  # the agent could guess the names in it
                raise


def _id(state: os.stat_result) -> _FileId:
    return state.st_dev, state.st_ino
