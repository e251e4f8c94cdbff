"""Select the files of an agent that uses the runner, and identify them together with its lock."""

import hashlib
import json
import os
import stat
import time
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from io import BufferedReader
from itertools import chain
from pathlib import Path
from typing import Final, Self

from akshi_mesh.authoring.environments.companions import (
    model_files,
    models_path,
    wheel_files,
    wheels_path,
)
from akshi_mesh.authoring.environments.lock import InvalidLock, Lock, lock_path, read_lock
from akshi_mesh.authoring.requirements import PYPROJECT
from akshi_mesh.process.home import Home
from identity.cid import wasm_cid
from identity.errors import NewerFormat
from identity.file_format import check_format
from sandbox.agent_spec import AgentSpec
from sandbox.errors import InvalidAgent
from sandbox.runtimes.python.project import uses_project
from sandbox.runtimes.python.source import (
    FILES_MAX,
    HOME_MARK,
    MAIN_NAMES,
    loaded_files,
    project_files,
)

FORMAT: Final = 1  # of a stored `SourceVersion`
LARGE_BYTES: Final = 1 << 20  # a smaller file is hashed within a few milliseconds
SETTLED_NS: Final = 2 * 10**9  # within this time, another write can leave the timestamps unchanged
# The metadata and the SHA-256 of each large file that has been hashed, by path.
known_digests: Final[dict[str, tuple[str, str]]] = {}


@dataclass(frozen=True, slots=True)
class SourceVersion:
    """What the owner approves: the main module, each file's SHA-256 by name, and the lock."""

    main: str
    files: Mapping[str, str]
    lock: Lock

    @classmethod
    def read(cls, spec: AgentSpec) -> Self:
        """Hash an agent's current files. Raises InvalidAgent, OSError."""
        source = Path(spec.source)
        files = source_files(spec)
        candidates = MAIN_NAMES if source.is_dir() else (source.name,)
        main = next((name for name in candidates if name in files), None)
        if main is None:
            why = f"the directory has no regular file {' or '.join(MAIN_NAMES)}"
            raise InvalidAgent(spec.source, why=why)
        try:
            lock = read_lock(source)
        except InvalidLock as failure:
            raise InvalidAgent(spec.source, why=f"{failure}; {failure.hint}") from failure
        digests = {name: _digest(path) for name, path in files.items()}
        return cls(main.removesuffix(".py"), digests, lock)

    @classmethod
    def parse(cls, data: bytes, path: str) -> Self:
        """Parse the file `path`, which may come from a forged backup. Raises InvalidAgent."""
        try:
            fields = json.loads(data)
            check_format(path, fields["format"], newest=FORMAT)
            files = {name: bytes.fromhex(digest).hex() for name, digest in fields["files"].items()}
            version = cls(str(fields["main"]), files, Lock.parse(fields["lock"]))
        except (InvalidLock, NewerFormat) as failure:
            raise InvalidAgent(path, why=str(failure)) from failure
        except (ValueError, LookupError, TypeError, AttributeError, RecursionError) as failure:
            raise InvalidAgent(path, why="the list of files is damaged") from failure
        if any("\0" in name or {"", ".", ".."} & set(name.split("/")) for name in files):
            raise InvalidAgent(path, why="a listed file is outside the agent's directory")
        return version

    def encode(self) -> bytes:
        fields = {"format": FORMAT, "main": self.main, "files": self.files, "lock": str(self.lock)}
        return json.dumps(fields).encode()

    @property
    def cid(self) -> str:
        parts = ["akshi runner 1", self.main, sorted(self.files.items()), self.lock.digest]
        return wasm_cid(hashlib.sha256(json.dumps(parts).encode()).digest())


def granted_folders(specs: Iterable[AgentSpec]) -> set[Path]:
    """Return the real paths that are granted to these agents, or to their MCP servers."""
    paths: list[str] = []
    for spec in specs:
        paths += spec.filesystem_allowed
        paths += (path for server in spec.mcp_servers for path in (*server.read, *server.write))
    return {Path(os.path.realpath(path)) for path in paths}


def source_files(spec: AgentSpec) -> dict[str, Path]:
    """Return the real path of each file that the agent's jail sees, by its name in the jail.

    These are the files that tier 1 would load, without bundled libraries, nodes' homes and granted
    folders. A directory that is itself within a granted folder contributes only its modules and
    wheels. Even a single file brings the folders of `companions.py`, and its `project_files`.

    Raises:
        InvalidAgent: The directory is a node's home, is nested too deeply or has too many files.
    """
    source = Path(os.path.realpath(spec.source))
    private = granted_folders([spec])
    if _is_home(source):
        why = "this directory is a node's home; move the agent to a directory of its own"
        raise InvalidAgent(spec.source, why=why)
    if _is_home(source.parent):  # owners also keep code in the directory of agents' databases
        private.add(Home(source.parent).databases_path)
    files: dict[str, Path] = {}
    for name, path in _named_files(Path(spec.source), private):
        files[name] = path
        if len(files) > FILES_MAX:
            why = f"the source exceeds {FILES_MAX} files; move its data out of the directory"
            raise InvalidAgent(spec.source, why=why)
    return files


def _named_files(given: Path, private: set[Path]) -> Iterator[tuple[str, Path]]:
    def skips(folder: Path) -> bool:
        return folder in private or _is_home(folder)

    source = Path(os.path.realpath(given))
    root = source if source.is_dir() else source.parent
    is_private = any(root.is_relative_to(folder) for folder in private)
    excluded = {*private, lock_path(source)}  # only the lock's pins count
    if source.is_dir():
        files = loaded_files(source, skips)
    else:
        yield given.name, source
        files = project_files(source, skips)
        about = root / PYPROJECT  # for `importlib.metadata`
        if uses_project(source) and about.is_file() and not about.is_symlink():
            files = chain(files, [(about, False)])
    for path, is_module in files:
        if path not in excluded and (is_module or not is_private):
            yield path.relative_to(root).as_posix(), path
    wheels = wheels_path(given)
    if not skips(wheels):
        yield from ((f"{wheels.name}/{path.name}", path) for path in wheel_files(wheels))
    models = models_path(given)
    if private.isdisjoint(models.parents):
        for path, real in model_files(models, skips):
            yield path.relative_to(models.parent).as_posix(), real


def open_regular(path: Path) -> BufferedReader:
    """Open a file, unless it is a link or a special file. Raises InvalidAgent, OSError."""
    descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    if not stat.S_ISREG(os.fstat(descriptor).st_mode):
        os.close(descriptor)
        raise InvalidAgent(str(path), why="not a regular file")
    return os.fdopen(descriptor, "rb")


def _is_home(folder: Path) -> bool:
    return os.path.lexists(folder / HOME_MARK)


def _digest(path: Path) -> str:
    with open_regular(path) as file:
        state = os.fstat(file.fileno())
        stamp = f"{state.st_ino} {state.st_size} {state.st_mtime_ns} {state.st_ctime_ns}"
        known_stamp, digest = known_digests.get(str(path), ("", ""))
        if known_stamp != stamp:
            is_settled = abs(time.time_ns() - state.st_ctime_ns) >= SETTLED_NS
            digest = hashlib.file_digest(file, "sha256").hexdigest()
            if is_settled and state.st_size >= LARGE_BYTES:
                known_digests[str(path)] = stamp, digest
        return digest
