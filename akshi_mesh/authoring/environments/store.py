"""Store the versions of agents that use the runner, and the environments of their locks.

The home's `kept-sources/` has a `CID.json` for each version, and its files by SHA-256. No jail may
see the home, so the rest is in `Home.environments_path`, and can be rebuilt from the home:

    files/SHA256      a hard link to the home's file, or a copy on another file system
    sources/CID/      the source that a jail sees, as hard links, so an edit copies no weights
    libraries/KEY/    the virtual environment of a lock
    digests.json      the hashes of large files, so that a start does not read them

Commands and the node use the store at the same time. They hold a shared `flock` on the folder while
they add to it, and on a version's `CID.json` for as long as its `RunnerCode` is referenced.
"""

import fcntl
import hashlib
import json
import os
import shlex
import shutil
import stat
import tempfile
import time
import weakref
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import trio

from akshi_mesh.authoring.environments.companions import WHEELS_SUFFIX, wheel_files
from akshi_mesh.authoring.environments.install import environment_key, install, is_installed
from akshi_mesh.authoring.environments.lock import Lock
from akshi_mesh.authoring.environments.source import (
    SourceVersion,
    granted_folders,
    known_digests,
    open_regular,
    source_files,
)
from akshi_mesh.authoring.environments.space import LibraryQuota
from akshi_mesh.authoring.sources import LibrarySource
from akshi_mesh.process.home import Home
from identity.files import flush_path, make_private_directory, replace_file, replacing
from sandbox.agent_spec import AgentSpec
from sandbox.errors import InvalidAgent
from sandbox.runtimes.native.runner.code import RunnerCode

# An unused version stays this long, so that the next `dev`, `test` or `add` installs nothing.
UNUSED_S: Final = 86_400.0
_CHUNK_BYTES: Final = 1 << 20
_EXECUTABLE_MAGIC: Final = (b"#!", b"\x7fELF")


class CodeStore:
    """The code of one home's agents. All methods block, and raise InvalidAgent or OSError.

    The home need not exist, and is never created.
    """

    def __init__(self, home: Home) -> None:
        self._home = home
        self._folder = Path(os.path.realpath(home.environments_path))
        self._kept = home.sources_path if home.exists else self._folder / "files"

    def current(self, spec: AgentSpec) -> SourceVersion:
        """Identify the agent's current files, without reading large ones that are unchanged."""
        path = self._folder / "digests.json"
        with self._locked():
            stored = {}
            with suppress(OSError, ValueError, TypeError):  # it is only a cache
                rows = json.loads(path.read_bytes())
                stored = {name: (stamp, digest) for name, (stamp, digest) in rows}
            known_digests.update(stored | known_digests)
            version = SourceVersion.read(spec)
            with suppress(OSError):
                rows = [row for row in known_digests.copy().items() if Path(row[0]).exists()]
                if dict(rows) != stored:
                    replace_file(path, json.dumps(rows).encode(), is_durable=False)
        return version

    def copy(self, spec: AgentSpec, others: Collection[AgentSpec] = ()) -> RunnerCode:
        """Store the agent's current source and lock. The environment may not exist yet.

        A source that includes a folder granted to one of the `others` is refused.
        """
        files = source_files(spec)
        source = Path(os.path.realpath(spec.source))
        for folder in granted_folders(others):
            is_around = source.is_relative_to(folder)
            if not is_around and any(folder in file.parents for file in files.values()):
                why = f"it includes {folder}, which is granted to another agent; move that folder"
                raise InvalidAgent(spec.source, why=why)
        with self._locked():
            version = self.current(spec)
            self._kept.mkdir(mode=0o700, exist_ok=True)
            for name, path in files.items():
                digest = version.files.get(name)
                if digest and not (self._kept / digest).exists():
                    _copy_checked(path, self._kept / digest, digest)
            try:
                self._read(version.cid)
            except FileNotFoundError, InvalidAgent:
                replace_file(self._manifest(version.cid), version.encode())
            code = self.kept(version.cid)
            for name in version.files:  # in a copy from 0.10, no file is executable
                with suppress(FileNotFoundError):
                    _set_mode(code.source / name)
            return code

    def kept(self, cid: str) -> RunnerCode:
        """Return a stored version, after restoring its copy if that is missing."""
        with self._locked():
            version = self._read(cid)
            environment = self._folder / "libraries" / environment_key(version.lock)
            code = RunnerCode(cid, self._folder / "sources" / cid, version.main, environment)
            if not code.source.exists():
                self._link_source(version, code.source)
            descriptor = os.open(self._manifest(cid), os.O_RDONLY)
            weakref.finalize(code, os.close, descriptor)
            fcntl.flock(descriptor, fcntl.LOCK_SH)
            os.utime(descriptor)
            return code

    def is_installed(self, code: RunnerCode) -> bool:
        return code.source.exists() and is_installed(code.environment)

    def install(
        self,
        code: RunnerCode,
        on_progress: Callable[[str], object] = lambda _: None,
        check_cancelled: Callable[[], object] = lambda: None,
        *,
        sources: Sequence[LibrarySource] = (),
    ) -> None:
        """Build the missing folders. This also raises the errors of `install.install`."""
        with self._locked():
            self.kept(code.cid)
            lock = self._read(code.cid).lock
            wheels = wheel_files(code.source / f"{code.main}{WHEELS_SUFFIX}")
            install(
                lock, code.environment, on_progress, check_cancelled, sources=sources, wheels=wheels
            )

    def install_lock(
        self,
        lock: Lock,
        on_progress: Callable[[str], object],
        check_cancelled: Callable[[], object] = lambda: None,
        quota: LibraryQuota | None = None,
    ) -> None:
        """Like `install`, for a package whose source is not stored yet."""
        with self._locked():
            environment = self._folder / "libraries" / environment_key(lock)
            self._kept.mkdir(mode=0o700, exist_ok=True)
            install(lock, environment, on_progress, check_cancelled, quota)
            placeholder = SourceVersion("", {}, lock)  # keeps the environment for `UNUSED_S`
            replace_file(self._manifest(placeholder.cid), placeholder.encode())

    def remove_unused(self, cids: Collection[str]) -> None:
        """Delete what neither `cids` nor any process needs, unless the store is being added to."""
        with suppress(BlockingIOError), self._locked(fcntl.LOCK_EX | fcntl.LOCK_NB):
            needed: set[str] = set()
            for manifest in self._kept.glob("[!.]*.json"):
                if manifest.stem in cids or _is_in_use(manifest):
                    version = self._read(manifest.stem)
                    needed |= {manifest.name, manifest.stem, environment_key(version.lock)}
                    needed.update(version.files.values())
            for path in (*self._kept.glob("*"), *self._folder.glob("files/*")):
                if path.name not in needed:
                    path.unlink(missing_ok=True)
            for path in (*self._folder.glob("sources/*"), *self._folder.glob("libraries/*")):
                if path.name not in needed:
                    # Move it first, so that a crash cannot leave half of it under its name.
                    trash = tempfile.mkdtemp(dir=path.parent)
                    path.rename(Path(trash, "old"))
                    shutil.rmtree(trash)

    def _manifest(self, cid: str) -> Path:
        return self._kept / f"{cid}.json"

    def _read(self, cid: str) -> SourceVersion:
        path = self._manifest(cid)
        version = SourceVersion.parse(path.read_bytes(), str(path))
        if version.cid != cid:
            raise InvalidAgent(str(path), why="the list of files does not match its content ID")
        return version

    def _link_source(self, version: SourceVersion, target: Path) -> None:
        with tempfile.TemporaryDirectory(dir=target.parent) as work:
            new = Path(work, "new")
            for name, digest in version.files.items():
                file = self._folder / "files" / digest
                _link(self._kept / digest, file)
                (new / name).parent.mkdir(parents=True, exist_ok=True)
                _link(file, new / name)
            for directory, _, _ in os.walk(new):
                Path(directory).chmod(0o755)  # a node run by root jails agents as another user
                flush_path(Path(directory))
            try:
                new.rename(target)
            except OSError:
                if not target.exists():  # otherwise, another process was faster
                    raise

    @contextmanager
    def _locked(self, operation: int = fcntl.LOCK_SH) -> Iterator[None]:
        self._create()
        descriptor = os.open(self._folder, os.O_RDONLY)
        try:
            fcntl.flock(descriptor, operation)
            yield
        finally:
            os.close(descriptor)

    def _create(self) -> None:
        path = self._home.environments_path
        user = os.geteuid()
        try:
            make_private_directory(self._folder)
        except OSError as failure:
            why = (
                f"could not create the folder for agents' libraries ({failure.strerror}); "
                f"run: sudo install -d -m 700 -o {user} {shlex.quote(str(self._folder))}"
            )
            raise InvalidAgent(str(path), why=why) from failure
        # In a shared parent such as /tmp, another user could have planted the folder or a link.
        if self._folder.stat().st_uid != user or path.lstat().st_uid not in (0, user):
            why = "the folder for agents' libraries belongs to another user; remove it"
            raise InvalidAgent(str(path), why=why)
        if not (self._folder / ".gitignore").exists():
            self._folder.chmod(0o700)
            replace_file(self._folder / ".gitignore", b"*\n", is_durable=False)
        for name in ("files", "sources", "libraries"):
            (self._folder / name).mkdir(exist_ok=True)


@dataclass(frozen=True, slots=True)
class StoredCode:
    """The `RunnerCodePort` of a command, which installs in the foreground and does not retry."""

    store: CodeStore

    async def cid(self, agent: AgentSpec) -> str:
        return (await trio.to_thread.run_sync(self.store.current, agent)).cid

    async def copy(self, agent: AgentSpec) -> RunnerCode:
        return await trio.to_thread.run_sync(self.store.copy, agent)

    async def wait_installed(self, code: RunnerCode) -> None:
        check_cancelled = trio.from_thread.check_cancelled
        await trio.to_thread.run_sync(self.store.install, code, lambda _: None, check_cancelled)


def _copy_checked(source: Path, target: Path, digest: str) -> None:
    """Copy a file of any size, unless its SHA-256 differs from `digest`."""
    found = hashlib.sha256()
    with open_regular(source) as file, replacing(target) as copy:
        while chunk := file.read(_CHUNK_BYTES):
            found.update(chunk)
            copy.write(chunk)
        if found.hexdigest() != digest:
            raise InvalidAgent(str(source), why="the file changed while it was read; try again")


def _link(stored: Path, target: Path) -> None:
    """Give a file that is named by its SHA-256 a second, read-only name."""
    if not target.exists():
        try:
            target.hardlink_to(stored)
        except OSError:  # another file system, or one without hard links
            _copy_checked(stored, target, stored.name)
    _set_mode(target)


def _set_mode(path: Path) -> None:
    """Make a file read-only. Its content decides if it is executable, as a CID covers no modes."""
    with path.open("rb") as file:
        mode = 0o555 if file.read(4).startswith(_EXECUTABLE_MAGIC) else 0o444
        if stat.S_IMODE(os.fstat(file.fileno()).st_mode) != mode:
            path.chmod(mode)


def _is_in_use(manifest: Path) -> bool:
    with manifest.open("r+b") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return abs(time.time() - manifest.stat().st_mtime) < UNUSED_S
