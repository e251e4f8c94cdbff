"""A native agent's directory, and the content hash that its owner approves.

The hash covers every file, including virtual environments and bytecode, since any of them could be
executed. It does not cover anything outside the directory, such as the system Python.
"""

import hashlib
import os
import stat
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from identity.cid import wasm_cid
from sandbox.errors import InvalidAgent
from sandbox.runtimes.credential_files import is_credential, why_exposed

FILES_MAX: Final = 200_000  # a large virtual environment has 50,000
# The search path for bare program names: first in the agent's directory, then on the system.
_OWN_PROGRAMS: Final = (".venv/bin", "venv/bin", "node_modules/.bin")
_PROGRAMS: Final = ("/usr/local/bin", "/usr/bin", "/bin")
CREDENTIALS_MAX: Final = 1_000  # each is a mount in the jail


@dataclass(frozen=True, slots=True)
class ProgramFolder:
    """The directory that contains a native agent's files."""

    path: Path

    def cid(self, command: Sequence[str]) -> str:
        """Return the content ID of `command` and the directory. This reads every file.

        Raises:
            InvalidAgent: There are too many files, or a special file such as a socket.
            OSError: A file cannot be read.
        """
        digest = hashlib.sha256(repr(tuple(command)).encode())
        for name, state in self._files():
            if stat.S_ISLNK(state.st_mode):
                content = os.fsencode((self.path / name).readlink())
            elif stat.S_ISREG(state.st_mode):
                content = _digest(self.path / name)
            else:
                content = b""
            kind = stat.S_IFMT(state.st_mode) | (state.st_mode & stat.S_IXUSR)
            digest.update(repr((name, kind, content)).encode(errors="surrogateescape"))
        return wasm_cid(digest.digest())

    def stamp(self) -> bytes:
        """Return a cheap hash of file metadata, which changes whenever any file does.

        It includes the ctime, which cannot be forged. This takes about 3 ms per 1,000 files, and
        raises the same errors as `cid`.
        """
        digest = hashlib.sha256()
        for name, state in self._files():
            metadata = (name, state.st_ino, state.st_mode, state.st_size, state.st_ctime_ns)
            digest.update(repr(metadata).encode(errors="surrogateescape"))
        return digest.digest()

    def credentials(self) -> tuple[str, ...]:
        """Return the real paths of likely credential files, such as `.env`, in the directory.

        Raises the same errors as `cid`, and `InvalidAgent` if there are too many, or if the
        jail cannot hide one.
        """
        root = self.path.resolve()
        named = (root / name for name, _ in self._files() if is_credential(f"{root}/{name}", root))
        real = {path.resolve() for path in named if os.path.isfile(path)}  # noqa: PTH113 - never raises
        if len(real) > CREDENTIALS_MAX:
            why = (
                f"more than {CREDENTIALS_MAX:,} credential files such as .env; move them out of "
                "the folder"
            )
            raise InvalidAgent(str(self.path), why=why)
        files = tuple(sorted(str(path) for path in real if path.is_relative_to(root)))
        if why := why_exposed(files, root):
            raise InvalidAgent(str(self.path), why=why)
        return files

    def program(self, name: str) -> str:
        """Return the absolute path of the program `name`.

        Raises:
            InvalidAgent: there is no such program.
        """
        if "/" in name:
            paths = [Path(os.path.normpath(self.path / name))]
        else:
            paths = [self.path / folder / name for folder in _OWN_PROGRAMS]
            paths += [Path(folder, name) for folder in _PROGRAMS]
        for path in paths:
            if path.is_file() and os.access(path, os.X_OK):
                return str(path)
        known = f"{self.path}/.venv/bin and {' and '.join(_PROGRAMS)}"
        why = "no such program" if "/" in name else f"no program {name!r} in {known}"
        raise InvalidAgent(str(paths[0] if "/" in name else self.path), why=why)

    def _files(self) -> Iterator[tuple[str, os.stat_result]]:
        """Yield the relative path and `lstat` result of every entry, in a deterministic order."""
        if not self.path.is_dir():
            raise InvalidAgent(str(self.path), why="no such folder")
        count = 0
        waiting = [""]
        while waiting:
            folder = waiting.pop()
            with os.scandir(self.path / folder) as found:
                entries = sorted(found, key=lambda entry: entry.name)
            for entry in entries:
                count += 1
                if count > FILES_MAX:
                    raise InvalidAgent(
                        str(self.path),
                        why=f"the agent's directory has more than {FILES_MAX:,} files",
                    )
                name = f"{folder}{entry.name}"
                state = entry.stat(follow_symlinks=False)
                if stat.S_ISDIR(state.st_mode):
                    waiting.append(f"{name}/")
                elif not stat.S_ISREG(state.st_mode) and not stat.S_ISLNK(state.st_mode):
                    raise InvalidAgent(entry.path, why="not a regular file, directory or symlink")
                yield name, state


def _digest(path: Path) -> bytes:
    # The file could have been replaced by a FIFO, which would block without O_NONBLOCK.
    flags = os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK | os.O_NOFOLLOW
    with os.fdopen(os.open(path, flags), "rb") as file:
        return hashlib.file_digest(file, "sha256").digest()
