"""Choose the folders that a backup saves and the files in each, and notice when they change.

Everything here blocks. The running node imports this module, so it has no heavy imports.
"""

import hashlib
import os
import stat
import time
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from akshi_mesh.features.backups.inventory import accepted_path

if TYPE_CHECKING:
    from akshi_mesh.config.model import Config
    from akshi_mesh.process.home import Home

# Per folder. A large collection of notes has 10,000 files, and 50 MB without its attachments.
FOLDER_BYTES_MAX: Final = 256 << 20
FOLDER_FILES_MAX: Final = 20_000
NAMES_MAX: Final = 100_000  # listed per folder; this bounds the time and memory of a scan
MTIME_RESOLUTION_MS: Final = 2_000  # some file systems round an mtime down by this much
_LEVELS_MAX: Final = 100  # `shutil.rmtree` recurses
_PATH_BYTES_MAX: Final = 2_048  # half of PATH_MAX, so that the path also fits in a new parent
_SKIPPED_NAMES: Final = frozenset({"__pycache__", "node_modules"})  # these can be regenerated
_NOTE_SUFFIXES: Final = (".md", ".markdown", ".txt", ".org")
_SIDECARS: Final = ("._", ".#")  # macOS and Emacs put these before the name of a note
_EXAMPLES_MAX: Final = 3


class ListedFile(NamedTuple):
    """A regular file or a directory, with the `parts` of its path relative to a folder."""

    parts: tuple[str, ...]
    size_bytes: int
    modified_ns: int
    is_directory: bool
    changed_ns: int
    inode: int

    @classmethod
    def of(cls, parts: tuple[str, ...], status: os.stat_result) -> ListedFile:
        is_directory = stat.S_ISDIR(status.st_mode)
        identity = (status.st_ctime_ns, status.st_ino)
        return cls(parts, status.st_size, status.st_mtime_ns, is_directory, *identity)

    @property
    def path(self) -> str:
        return "/".join(self.parts)


@dataclass(slots=True)
class FolderListing:
    """The result of scanning a folder.

    Attributes:
        unreadable: The relative paths that could not be listed or read.
        too_long: The relative paths that are too long, or nested too deeply, to be restored.
        skipped: The relative paths of hidden files, links and caches.
        skipped_notes: Those of them that may hide notes: linked folders, and files named as notes.
        is_truncated: Whether the scan stopped at `NAMES_MAX`.
    """

    files: list[ListedFile] = field(default_factory=list)
    unreadable: list[str] = field(default_factory=list)
    too_long: list[str] = field(default_factory=list)
    skipped: list[str] = field(default_factory=list)
    skipped_notes: list[str] = field(default_factory=list)
    is_truncated: bool = False

    def add(self, entry: os.DirEntry[str], parts: tuple[str, ...]) -> ListedFile | None:
        """Record `entry`, whose relative path is `parts`. Return it if it can be backed up."""
        relative_path = "/".join(parts)
        try:
            status = entry.stat(follow_symlinks=False)
        except FileNotFoundError:
            return None
        except OSError:
            self.unreadable.append(relative_path)
            return None
        is_link = stat.S_ISLNK(status.st_mode)
        if is_link or is_skipped(entry.name):
            self.skipped.append(relative_path)
            is_linked_folder = is_link and os.path.isdir(entry)  # noqa: PTH112 - it never raises
            if is_linked_folder or (is_note(entry.name) and not entry.name.startswith(_SIDECARS)):
                self.skipped_notes.append(relative_path)
            return None
        if not stat.S_ISDIR(status.st_mode) and not stat.S_ISREG(status.st_mode):
            return None
        if len(os.fsencode(relative_path)) > _PATH_BYTES_MAX or len(parts) > _LEVELS_MAX:
            self.too_long.append(relative_path)
            return None
        if not os.access(entry.path, os.R_OK):
            self.unreadable.append(relative_path)
            return None
        self.files.append(ListedFile.of(parts, status))
        return self.files[-1]


def writable_folders(config: Config) -> list[Path]:
    """Return the folders that agents and their MCP servers may write. Parents come first."""
    paths = {path for spec in config.agents for path in spec.filesystem_writable}
    paths |= {path for spec in config.agents for mcp in spec.mcp_servers for path in mcp.write}
    return sorted(map(Path, paths))


def is_skipped(name: str) -> bool:
    """Return whether backups ignore this file name, because it is hidden or a cache."""
    return name.startswith(".") or name in _SKIPPED_NAMES


def is_note(name: str) -> bool:
    return name.lower().endswith(_NOTE_SUFFIXES)


def list_folder(folder: Path, home: Path | None = None) -> FolderListing:
    """List `folder` breadth first, without hidden files, links, caches and the node's `home`."""
    listing = FolderListing()
    root = os.path.realpath(folder)
    skipped_home = os.path.realpath(home) if home else None
    pending: deque[tuple[str, ...]] = deque([()])
    names_left = NAMES_MAX
    while pending and not listing.is_truncated:
        parent = pending.popleft()
        try:
            with os.scandir(Path(root, *parent)) as scan:
                children = sorted(islice(scan, names_left + 1), key=lambda child: child.name)
        except OSError:
            listing.unreadable.append("/".join(parent) or ".")
            continue
        names_left -= len(children)
        listing.is_truncated = names_left < 0
        for child in children:
            if child.path == skipped_home:
                continue
            file = listing.add(child, (*parent, child.name))
            if file and file.is_directory:
                pending.append(file.parts)
    if listing.skipped_notes:  # a link hides nothing if its target is listed
        listed = {f"{root}/{file.path}" for file in listing.files}
        paths = listing.skipped_notes
        listing.skipped_notes = [path for path in paths if _target(root, path) not in listed]
    return listing


def _target(root: str, path: str) -> str | None:
    with suppress(OSError):
        Path(root, path).stat()  # this rejects a long chain of links, on which `realpath` recurses
        return os.path.realpath(Path(root, path))
    return None


def choose_files(folder: Path, listing: FolderListing) -> tuple[list[ListedFile], list[str]]:
    """Return the files within the size and count limits, and warnings about the others."""

    def rank(file: ListedFile) -> tuple[bool, bool, int]:
        """Put notes first, then other files, then directories; each from the smallest up."""
        return file.is_directory, not is_note(file.parts[-1]), file.size_bytes

    chosen: list[ListedFile] = []
    omitted: list[ListedFile] = []
    bytes_left = FOLDER_BYTES_MAX
    for file in sorted(listing.files, key=rank):
        size_bytes = 0 if file.is_directory else file.size_bytes
        if size_bytes <= bytes_left and len(chosen) < FOLDER_FILES_MAX:
            chosen.append(file)
            bytes_left -= size_bytes
        elif not file.is_directory:  # a restore creates each file's parents anyway
            omitted.append(file)
    warnings = []
    if omitted:
        omitted.sort(key=lambda file: -file.size_bytes)
        warnings.append(
            f"{folder} exceeds {FOLDER_BYTES_MAX >> 20} MiB or {FOLDER_FILES_MAX:,} files, so the "
            f"backup leaves out {examples([file.path for file in omitted])}"
        )
    if listing.unreadable:
        warnings.append(f"{folder}: the backup could not read {examples(listing.unreadable)}")
    if listing.too_long:
        paths = examples(listing.too_long)
        warnings.append(f"{folder}: the backup leaves out paths that are too long: {paths}")
    if listing.is_truncated:
        warnings.append(f"{folder}: the backup considers only the first {NAMES_MAX:,} names")
    return sorted(chosen), warnings


def examples(paths: list[str]) -> str:
    named = ", ".join(repr(path[-100:]) for path in paths[:_EXAMPLES_MAX])
    more = len(paths) - _EXAMPLES_MAX
    return f"{named} and {more:,} more" if more > 0 else named


def may_be_newer(modified_ns: int, than_ms: int) -> bool:
    """Return whether a write at `than_ms` or later could have left the mtime `modified_ns`."""
    return modified_ns // 1_000_000 >= than_ms - MTIME_RESOLUTION_MS


def fingerprint(home: Home, config: Config) -> bytes:
    """Return a hash that changes with the files of a backup, apart from the node's database."""
    digest = hashlib.blake2b(digest_size=16)
    for path, listing in _agent_files(home, config):
        digest.update(ascii((str(path), listing.skipped_notes)).encode())
        for file in listing.files:
            state = (file.size_bytes, _change_stamp(file.modified_ns), file.changed_ns, file.inode)
            # A directory's size and times also change with its hidden files.
            digest.update(ascii((file.parts, None if file.is_directory else state)).encode())
    node_files = [*home.security.iterdir(), *home.databases_path.glob("*.db"), home.skills_path]
    node_files.append(accepted_path(home))
    if config.source:
        node_files.append(Path(config.source))
    for path in sorted(node_files):
        with suppress(FileNotFoundError):
            status = path.stat()
            digest.update(b"%d,%d," % (_change_stamp(status.st_mtime_ns), status.st_ino))
    return digest.digest()


def _agent_files(home: Home, config: Config) -> Iterator[tuple[Path, FolderListing]]:
    """Yield the agents' folders and sources, and the files in them, each with its root."""
    from sandbox.errors import InvalidAgent
    from sandbox.runtimes.python.source import project_files

    sources = [Path(spec.path) for spec in config.agents if not spec.ships_with_node]
    for main in list(sources):
        with suppress(InvalidAgent, OSError):
            sources += [file for file, _ in project_files(main)]
    for root in dict.fromkeys((*writable_folders(config), *sources)):
        with suppress(OSError):  # a missing path differs from an empty folder by yielding nothing
            status = root.stat()
            is_directory = stat.S_ISDIR(status.st_mode)
            yield root, FolderListing([ListedFile.of((), status)])
            if is_directory and not root.samefile(home.path):  # the node keeps writing to its home
                yield root, list_folder(root, home.path)


def _change_stamp(modified_ns: int) -> int:
    """Return the mtime, or a value that never recurs while a write could leave the mtime unchanged.

    Only a file system that stores whole seconds needs this. A finer timestamp tick is over before
    the process that makes the backup has started.
    """
    now_ns = time.time_ns()
    is_coarse = modified_ns % 10**9 == 0
    is_recent = abs(now_ns - modified_ns) <= MTIME_RESOLUTION_MS * 1_000_000
    return now_ns if is_coarse and is_recent else modified_ns
