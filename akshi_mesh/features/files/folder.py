"""Read and write the home's `entry-files` folder. Everything here blocks, so call it in a thread.

A file in the folder itself is complete and verified, and is named after its entry's place.
`incoming/` has uploads under random IDs, and partly fetched files under their later names.
"""

import errno
import hashlib
import os
import shutil
from collections.abc import Iterable, Sequence
from contextlib import suppress
from io import BufferedReader
from pathlib import Path
from typing import Final

from akshi_mesh.features.files.errors import FileHasSecret
from identity.files import flush_path, make_private_directory
from sandbox.rules.secrets import Search

CHUNK_BYTES: Final = 1 << 20  # per thread switch, which then costs a tenth of hashing them
FREE_BYTES_MIN: Final = 256 << 20  # left for node.db, or a tenth of a small disk
DAMAGED: Final = ".damaged"  # ends the name of a file whose hash was wrong


class FileFolder:
    def __init__(self, path: Path) -> None:
        self.path = path
        self.incoming = path / "incoming"

    def open(self, stored: str, upload: str | None) -> BufferedReader:
        """Open a complete file, even while `publish` moves it."""
        if upload is not None:
            with suppress(FileNotFoundError):
                return (self.incoming / upload).open("rb")
        return (self.path / stored).open("rb")

    def publish(self, moves: Sequence[tuple[str, str]]) -> None:
        """Move flushed files out of `incoming`. It is safe to repeat this after a crash."""
        for name, stored in moves:
            with suppress(FileNotFoundError):
                (self.incoming / name).rename(self.path / stored)
                (self.path / f"{stored}{DAMAGED}").unlink()
        self._flush(self.path)

    def quarantine(self, stored: str, upload: str | None, hashed: os.stat_result) -> bool:
        """Rename a damaged file, unless it is no longer the one that was `hashed`."""
        paths = [self.path / stored, *([self.incoming / upload] if upload else [])]
        for path in paths:
            with suppress(FileNotFoundError):
                if os.path.samestat(path.stat(), hashed):
                    path.rename(self.path / f"{stored}{DAMAGED}")  # it may be the only copy
                    return True
        return False

    def unlink(self, names: Iterable[str]) -> None:
        for name in names:
            (self.incoming / name).unlink(missing_ok=True)
            (self.path / name).unlink(missing_ok=True)
            (self.path / f"{name}{DAMAGED}").unlink(missing_ok=True)
        self._flush(self.incoming, self.path)

    def check_space(self, size_bytes: int) -> None:
        """Raise OSError unless the node can still work after `size_bytes` more are written."""
        usage = shutil.disk_usage(self.path if self.path.exists() else self.path.parent)
        if usage.total and usage.free - size_bytes < min(FREE_BYTES_MIN, usage.total // 10):
            raise OSError(errno.ENOSPC, "the disk is nearly full")

    def _flush(self, *folders: Path) -> None:
        for folder in filter(Path.exists, folders):
            flush_path(folder)


class SecretScan:
    """Looks for secrets in consecutive chunks, and across their borders."""

    def __init__(self, search: Search) -> None:
        self._search = search
        self._tail = b""

    def feed(self, chunk: bytes) -> None:
        """Raise FileHasSecret if a secret ends in `chunk`."""
        data = self._tail + chunk
        if self._search.found(data):
            raise FileHasSecret(
                "the file was refused, because it contains one of this node's secrets",
                hint="remove the secret from the file, and attach it again",
            )
        self._tail = data[-3 * self._search.longest :]  # percent-encoding triples a length


class FileAppender:
    """Appends to a file in `incoming`, and hashes it in the same pass."""

    def __init__(self, folder: FileFolder, name: str, scan: SecretScan | None = None) -> None:
        self.size_bytes = 0  # including the buffer
        self.hash = hashlib.sha256()
        self._folder = folder
        self._path = folder.incoming / name
        self._scan = scan
        self._buffer: list[bytes] = []
        self._written_bytes = 0

    def resume(self) -> None:
        """Continue after the bytes that an earlier attempt has left."""
        with suppress(FileNotFoundError), self._path.open("rb") as file:
            while chunk := file.read(CHUNK_BYTES):
                self.hash.update(chunk)
            self.size_bytes = self._written_bytes = file.tell()

    def add(self, chunk: bytes) -> bool:
        """Buffer `chunk` without blocking, and return whether it is time to call `write`."""
        self._buffer.append(chunk)
        self.size_bytes += len(chunk)
        return self.size_bytes - self._written_bytes >= CHUNK_BYTES

    def write(self) -> None:
        data = b"".join(self._buffer)
        self._buffer.clear()
        if self._scan is not None:
            self._scan.feed(data)
        if not self._written_bytes and not self._folder.incoming.exists():
            for made in make_private_directory(self._folder.incoming):
                flush_path(made.parent)
        self._folder.check_space(len(data))
        with open(self._path, "ab", opener=lambda path, flags: os.open(path, flags, 0o600)) as file:
            file.write(data)
        self.hash.update(data)
        self._written_bytes += len(data)

    def finish(self) -> None:
        self.write()
        flush_path(self._path)


def sizes_in(folder: Path) -> dict[str, int]:
    """Return the size of each file in `folder`, which need not exist."""
    if not folder.exists():
        return {}
    with os.scandir(folder) as entries:
        return {entry.name: entry.stat().st_size for entry in entries if entry.is_file()}
