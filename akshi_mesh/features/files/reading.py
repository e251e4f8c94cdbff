"""Read the files that this node holds, and check their hashes on the way."""

import hashlib
import os
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from typing import BinaryIO, Final

import trio

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.api.running_hash import RunningHash
from akshi_mesh.features.files.errors import FileNotAvailable, WrongBytes, file_damaged
from akshi_mesh.features.files.folder import CHUNK_BYTES, SecretScan
from akshi_mesh.features.files.store import FileStore, disk_errors
from sandbox.rules.secrets import Search
from sync.journal.content import EntryFile
from sync.journal.tables.files import FileRow

SCANS_CACHED_MAX: Final = 1_024  # an agent reopens a file for each piece that it reads


@dataclass(eq=False, repr=False)
class OpenedFile(trio.abc.AsyncResource):
    """An open file. If it is read from its start, its last bytes come only if its hash is right.

    Attributes:
        hashed: What has been read so far. A reader that reopens the file can carry it over.
        hashes_skipped: Whether to check the hash even after a seek, by reading the skipped bytes.
    """

    file: EntryFile
    offset: int
    _stream: BinaryIO
    _require: Callable[[], None]
    _on_mismatch: Callable[[], Awaitable[object]] = trio.lowlevel.checkpoint
    hashed: RunningHash = field(default_factory=RunningHash)
    hashes_skipped: bool = False

    async def read(self, size_bytes: int = CHUNK_BYTES) -> bytes:
        """Return the next bytes, or none at the end. Raises Damaged, or NotFound if erased."""
        wanted = min(size_bytes, self.file.size_bytes - self.offset)
        if wanted <= 0:
            return b""
        with disk_errors():
            if self.hashes_skipped and self.offset + wanted == self.file.size_bytes:
                await self._hash_skipped()
            data = await trio.to_thread.run_sync(self._read_at, self.offset, wanted)
        self._require()
        if not data or self.hashed.refutes(self.file.size_bytes, self.file.sha256):
            await self._on_mismatch()
            raise file_damaged(self.file.name)
        self.offset += len(data)
        return data

    async def _hash_skipped(self) -> None:
        while (left := self.offset - self.hashed.offset) > 0:
            wanted = min(left, CHUNK_BYTES)
            if not await trio.to_thread.run_sync(self._read_at, self.hashed.offset, wanted):
                break  # the file was truncated, so the caller's read finds nothing either

    def _read_at(self, offset: int, size_bytes: int) -> bytes:
        data = os.pread(self._stream.fileno(), size_bytes, offset)
        self.hashed.add(offset, data)
        return data

    async def aclose(self) -> None:
        if not self._stream.closed and not os.fstat(self._stream.fileno()).st_nlink:
            with trio.CancelScope(shield=True):  # this frees its blocks, which can take a second
                await trio.to_thread.run_sync(self._stream.close)
        self._stream.close()


class FileReader:
    def __init__(self, store: FileStore) -> None:
        self._store = store
        self._scanned: dict[str, Search] = {}  # the secrets that each file was searched for

    async def open(self, row: FileRow, *, offset: int, scan_secrets: bool) -> OpenedFile:
        store = self._store
        if not 0 <= offset <= row.size_bytes:
            raise BadRequest(f"invalid offset {offset}: the file has {row.size_bytes} bytes")
        file = store.table.description(row)
        if file is None:
            raise NotFound(f"entry {row.place} was lost in a repair")
        try:
            with disk_errors():
                stream = (
                    await trio.to_thread.run_sync(self._open_whole, row) if row.is_held else None
                )
        except WrongBytes:
            await self.verify(row)
            raise file_damaged(file.name) from None
        if stream is None:
            store.require(row)
            if row.is_held:
                with store.database.transaction():
                    store.table.set_sponsor(row.stored, None)
            missing = f"the file {file.name!r} is not available on this node yet"
            if row.stored in store.damaged.names:
                raise FileNotAvailable(
                    f"{missing}: its stored copy is damaged, and no peer has sent a sound one",
                    hint="connect a peer that has it, or restore a backup; see: akshi-node status",
                )
            raise FileNotAvailable(
                missing, hint="try again when a peer that has it is connected: akshi-node peers"
            )
        opened = OpenedFile(file, 0, stream, partial(store.require, row), partial(self.verify, row))
        try:
            if scan_secrets:
                await self._scan(row.stored, opened)
        except BaseException:
            await opened.aclose()
            raise
        opened.offset = offset
        return opened

    async def verify(self, row: FileRow) -> bool:
        """Return whether a file is here and sound, and quarantine it if its hash is wrong."""
        with disk_errors():
            return await self._store.damaged.verify(row)

    def _open_whole(self, row: FileRow) -> BinaryIO | None:
        """Open a file, or return None if it is missing or has the wrong size.

        A file of one chunk is hashed here, and raises WrongBytes, because its first bytes are also
        its last. Its reader can then get an error instead of a response that ends early.
        """
        try:
            stream = self._store.folder.open(row.stored, row.upload)
        except FileNotFoundError:
            return None
        with ExitStack() as on_failure:
            on_failure.enter_context(stream)
            if os.fstat(stream.fileno()).st_size != row.size_bytes:
                return None
            is_small = row.size_bytes <= CHUNK_BYTES
            if is_small and hashlib.sha256(stream.read()).hexdigest() != row.sha256:
                raise WrongBytes(f"the stored file does not match entry {row.place}")
            on_failure.pop_all()
        return stream

    async def _scan(self, stored: str, opened: OpenedFile) -> None:
        search = self._store.state.strong_secrets()
        if not search.watches or self._scanned.get(stored) is search:
            return
        scan = SecretScan(search)
        while chunk := await opened.read():
            await trio.to_thread.run_sync(scan.feed, chunk)
        if len(self._scanned) >= SCANS_CACHED_MAX:
            self._scanned.clear()
        self._scanned[stored] = search
