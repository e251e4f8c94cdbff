"""Choose the folders that a backup saves and the files in each, and notice when they change.

Everything here blocks. The running node imports this module, so it has no heavy imports.
"""

import hashlib
import os
import stat
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from akshi_mesh.config.model import Config
    from akshi_mesh.process.home import Home

# Per folder. A large collection of notes has 10,000 files, and 50 MB without its attachments.
FOLDER_BYTES_MAX: Final = 256 << 20
FOLDER_FILES_MAX: Final = 20_000
NAMES_MAX: Final = 100_000  # listed per folder; this bounds the time and memory of a scan
_LEVELS_MAX: Final = 100  # `shutil.rmtree` recurses
_PATH_BYTES_MAX: Final = 2_048  # half of PATH_MAX, so that the path also fits in a new parent
_SKIPPED_NAMES: Final = frozenset({"__pycache__", "node_modules"})  # these can be regenerated
_NOTE_SUFFIXES: Final = (".md", ".markdown", ".txt", ".org")
_EXAMPLES_MAX: Final = 3


class ListedFile(NamedTuple):
    """A regular file or a directory, with the `parts` of its path relative to a folder."""

    parts: tuple[str, ...]
    size_bytes: int
    modified_ns: int
    is_directory: bool


@dataclass(slots=True)
class FolderListing:
    """The result of scanning a folder.

    Attributes:
        unreadable: The relative paths that could not be listed or read.
        too_long: The relative paths that are too long, or nested too deeply, to be restored.
        is_truncated: Whether the scan stopped at `NAMES_MAX`.
    """

    files: list[ListedFile] = field(default_factory=list)
    unreadable: list[str] = field(default_factory=list)
    too_long: list[str] = field(default_factory=list)
    is_truncated: bool = False


def writable_folders(config: "Config") -> list[Path]:
    """Return the folders that agents and their MCP servers may write. Parents come first."""
    paths = {path for spec in config.agents for path in spec.filesystem_writable}
    paths |= {path for spec in config.agents for mcp in spec.mcp_servers for path in mcp.write}
    return sorted(map(Path, paths))


def is_skipped(name: str) -> bool:
    """Return whether backups ignore this file name, because it is hidden or a cache."""
    return name.startswith(".") or name in _SKIPPED_NAMES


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
            if is_skipped(child.name) or child.path == skipped_home:
                continue
            parts = (*parent, child.name)
            relative_path = "/".join(parts)
            try:
                status = child.stat(follow_symlinks=False)
            except FileNotFoundError:
                continue
            except OSError:
                listing.unreadable.append(relative_path)
                continue
            is_directory = stat.S_ISDIR(status.st_mode)
            if not is_directory and not stat.S_ISREG(status.st_mode):
                continue
            if len(os.fsencode(relative_path)) > _PATH_BYTES_MAX or len(parts) > _LEVELS_MAX:
                listing.too_long.append(relative_path)
            elif not os.access(child.path, os.R_OK):
                listing.unreadable.append(relative_path)
            else:
                file = ListedFile(parts, status.st_size, status.st_mtime_ns, is_directory)
                listing.files.append(file)
                if is_directory:
                    pending.append(parts)
    return listing


def choose_files(folder: Path, listing: FolderListing) -> tuple[list[ListedFile], list[str]]:
    """Return the files within the size and count limits, and warnings about the others."""

    def rank(file: ListedFile) -> tuple[bool, bool, int]:
        """Put notes first, then other files, then directories; each from the smallest up."""
        is_note = file.parts[-1].lower().endswith(_NOTE_SUFFIXES)
        return file.is_directory, not is_note, file.size_bytes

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
            f"backup leaves out {_examples(['/'.join(file.parts) for file in omitted])}"
        )
    if listing.unreadable:
        warnings.append(f"{folder}: the backup could not read {_examples(listing.unreadable)}")
    if listing.too_long:
        paths = _examples(listing.too_long)
        warnings.append(f"{folder}: the backup leaves out paths that are too long: {paths}")
    if listing.is_truncated:
        warnings.append(f"{folder}: the backup considers only the first {NAMES_MAX:,} names")
    return sorted(chosen), warnings


def _examples(paths: list[str]) -> str:
    named = ", ".join(repr(path[-100:]) for path in paths[:_EXAMPLES_MAX])
    more = len(paths) - _EXAMPLES_MAX
    return f"{named} and {more:,} more" if more > 0 else named


def fingerprint(home: "Home", config: "Config") -> bytes:
    """Hash the names, sizes and times of the files in writable folders, and of agents' sources."""
    digest = hashlib.blake2b(digest_size=16)
    sources = [Path(spec.path) for spec in config.agents if not spec.ships_with_node]
    for path in dict.fromkeys((*writable_folders(config), *sources)):
        for state in _file_states(path, home.path):
            digest.update(ascii(state).encode())
    return digest.digest()


def _file_states(path: Path, home: Path) -> Iterator[tuple[object, ...]]:
    with suppress(OSError):  # a missing path differs from an empty folder by yielding nothing
        status = path.stat()
        yield (str(path),)
        if not stat.S_ISDIR(status.st_mode):
            yield status.st_size, status.st_mtime_ns
        elif not path.samefile(home):  # the node keeps writing to its home
            for file in list_folder(path, home).files:
                # A directory's time also changes with its hidden files.
                yield (file.parts,) if file.is_directory else file
