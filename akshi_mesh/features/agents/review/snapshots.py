"""Read the code of a package, and the stored copy of the code that an agent runs."""

import hashlib
import json
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from akshi_mesh.authoring.environments.lock import LOCK_SUFFIX, Lock
from akshi_mesh.authoring.environments.source import SourceVersion
from akshi_mesh.features.agents.packages.format import HEAD_BYTES_MAX, packed_lock, read_head
from sandbox.runtimes.python.source import LIBRARIES, MAIN_NAMES, TIME_ZONES
from sandbox.runtimes.wasm.kept import Code

LibraryHashes = dict[str, dict[str, set[str]]]  # by name, then by version
# What the node adds to an agent's own files. Only code that 0.11 or older stored has the last one.
_GENERATED: Final = (TIME_ZONES, "akshi_main.py", "akshi_kept_defaults.py")


@dataclass(frozen=True, slots=True)
class SnapshotFile:
    """A file that may be too large for memory. `read` takes an offset and a number of bytes."""

    size_bytes: int
    digest: bytes
    read: Callable[[int, int], bytes]


@dataclass(frozen=True, slots=True)
class CodeSnapshot:
    """One version of an agent's code. `CodeSnapshot()` stands for none."""

    tier: int = 1
    main: str = ""
    files: Mapping[str, SnapshotFile] = field(default_factory=dict)
    libraries: LibraryHashes = field(default_factory=dict)
    lock: Lock = field(default_factory=Lock)
    lock_name: str = ""


def of_package(path: Path) -> CodeSnapshot:
    """Read a package whose files have been verified. Raises Malformed, OSError."""
    manifest, start = read_head(_read(path, 0, HEAD_BYTES_MAX, 0, HEAD_BYTES_MAX))
    files = {}
    for file in manifest.files:
        read = partial(_read, path, start, file.size_bytes)
        files[file.path] = SnapshotFile(file.size_bytes, file.digest, read)
        start += file.size_bytes
    main = manifest.main or next((name for name in MAIN_NAMES if name in files), "")
    if packed := files.get(manifest.lock_name):
        return _with_lock(main, files, Lock.parse(packed.read(0, packed.size_bytes).decode()))
    return CodeSnapshot(1, main, files, _bundled(files))


def of_runner(folder: Path, cid: str) -> CodeSnapshot:
    """Read a version from a home's stored tier 2 sources. Raises InvalidAgent, OSError."""
    version = SourceVersion.parse((folder / f"{cid}.json").read_bytes(), cid)
    files = {}
    for name, digest in version.files.items():
        size_bytes = (folder / digest).stat().st_size
        read = partial(_read, folder / digest, 0, size_bytes)
        files[name] = SnapshotFile(size_bytes, bytes.fromhex(digest), read)
    return _with_lock(f"{version.main}.py", files, version.lock)


def of_wasm(code: Code, source: Path) -> CodeSnapshot:
    """Read stored tier 1 code, which was loaded from `source`. Raises InvalidAgent, OSError."""
    if "wasm" in code.parts:
        return CodeSnapshot(1, source.name, {source.name: _in_memory(code.parts["wasm"].read())})
    order = json.loads(code.parts["own"].read())
    folder = source if source.is_dir() else source.parent
    files = {}
    # The stored modules do not say which are libraries, and which the node has generated.
    for name, (_, path, text) in order["modules"].items():
        is_data = name == f"file:{path}"
        file = _in_memory(text[1:].encode("latin-1") if is_data else text.encode())
        if (folder / path).exists() and source in (folder, folder / path):
            files[path] = file
        elif (folder / LIBRARIES / path).exists():
            files[f"{LIBRARIES}/{path}"] = file
        elif text and path not in _GENERATED:
            files[path] = file
    return CodeSnapshot(1, f"{order['main']}.py", files, _bundled(files))


def _read(path: Path, start: int, size_bytes: int, offset: int, count: int) -> bytes:
    with path.open("rb") as file:
        file.seek(start + offset)
        return file.read(min(count, size_bytes - offset))


def _in_memory(data: bytes) -> SnapshotFile:
    digest = hashlib.sha256(data).digest()
    return SnapshotFile(len(data), digest, lambda offset, count: data[offset : offset + count])


def _bundled(paths: Iterable[str]) -> LibraryHashes:
    found: LibraryHashes = {}
    for path in paths:
        if path.startswith(f"{LIBRARIES}/") and path.endswith(".dist-info/METADATA"):
            name, _, version = Path(path).parent.stem.rpartition("-")
            found.setdefault(name, {})[version] = set()
    return found


def _with_lock(main: str, files: dict[str, SnapshotFile], lock: Lock) -> CodeSnapshot:
    found: LibraryHashes = {}
    for library in lock.libraries:
        found.setdefault(library.name, {}).setdefault(library.version, set()).update(library.hashes)
    name = main.removesuffix(".py") + LOCK_SUFFIX
    return CodeSnapshot(2, main, files | {name: _in_memory(packed_lock(lock))}, found, lock, name)
