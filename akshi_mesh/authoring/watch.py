"""Detect when an agent's source files are saved."""

import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from sandbox.runtimes.files import walk_folder
from sandbox.runtimes.python.project import uses_project

TASK_POLL_S: Final = 0.1  # polling interval for a running task and its files
PAUSE_S: Final = 0.01  # one poll of a file takes 10 µs
EMPTY_NS: Final = 1_000_000_000  # how long a file may be empty in the middle of a save
SHARE: Final = 0.02  # fraction of a CPU core spent polling large directories
_GENERATED: Final = frozenset({"__pycache__", "node_modules", "venv"})


class FileWatch:
    """Watches `paths` for changes. It polls, because editors replace files in many ways.

    In a directory, or in the project that a file uses, it watches the Python modules. With
    `every_file`, it watches all files except hidden ones, backups of editors, bytecode and
    installed libraries.
    """

    def __init__(self, paths: Sequence[Path], *, every_file: bool = False) -> None:
        self._every_file = every_file
        self._paths = paths
        self._seen = self._snapshot()

    def has_changed(self) -> bool:
        """Return whether any file has changed since this method last returned True.

        A file that was just truncated is ignored, because an editor is about to write it.
        """
        now = self._snapshot()
        cutoff_ns = time.time_ns() - EMPTY_NS
        if now == self._seen:
            return False
        if any(size == 0 and saved_ns > cutoff_ns for _, saved_ns, size, _ in now - self._seen):
            return False
        self._seen = now
        return True

    def wait_changed(self) -> None:
        """Block until a file changes."""
        while True:
            began = time.perf_counter()
            if self.has_changed():
                return
            time.sleep(max(PAUSE_S, (time.perf_counter() - began) / SHARE))

    def _snapshot(self) -> frozenset[tuple[str, int, int, int]]:
        states = _project_states if self._every_file else _states
        return frozenset(state for path in self._paths for state in states(path))


def _states(path: Path) -> Iterator[tuple[str, int, int, int]]:
    if uses_project(path):
        path = path.parent
    if not path.is_dir():
        yield from _state(path)
        return
    for directory, folders, files in walk_folder(path):
        folders[:] = [name for name in folders if name.isidentifier() and name != "__pycache__"]
        for name in files:
            if name.endswith(".py"):
                yield from _state(Path(directory, name))


def _project_states(path: Path) -> Iterator[tuple[str, int, int, int]]:
    if not path.is_dir():
        yield from _state(path)
        return
    for directory, folders, files in walk_folder(path):
        folders[:] = [name for name in folders if name[0] != "." and name not in _GENERATED]
        for name in files:
            if name[0] not in ".#" and not name.endswith(("~", ".pyc")):
                yield from _state(Path(directory, name))


def _state(path: Path) -> Iterator[tuple[str, int, int, int]]:
    try:
        state = path.stat()
    except OSError:  # it is being replaced
        return
    yield str(path), state.st_mtime_ns, state.st_size, state.st_ino
