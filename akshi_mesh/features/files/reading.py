"""Read the files that this node holds."""

import os
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import BinaryIO, Final

import trio

from akshi_mesh.api.errors import BadRequest, Damaged
from akshi_mesh.features.files.errors import FileNotAvailable
from akshi_mesh.features.files.folder import CHUNK_BYTES, SecretScan
from akshi_mesh.features.files.store import FileStore, disk_errors
from sandbox.rules.secrets import Search
from sync.journal.content import EntryFile
from sync.journal.tables.files import FileRow

SCANS_CACHED_MAX: Final = 1_024  # an agent reopens a file for each piece that it reads


@dataclass(eq=False, repr=False)
class OpenedFile(trio.abc.AsyncResource):
    file: EntryFile
    offset: int
    _stream: BinaryIO
    _require: Callable[[], None]

    async def read(self, size_bytes: int = CHUNK_BYTES) -> bytes:
        """Return the next bytes, or none at the end. Raises NotFound after an erasure."""
        wanted = min(size_bytes, self.file.size_bytes - self.offset)
        if wanted <= 0:
            return b""
        with disk_errors():
            data = await trio.to_thread.run_sync(
                os.pread, self._stream.fileno(), wanted, self.offset
            )
        self._require()
        if not data:
            raise Damaged(f"the file {self.file.name!r} is truncated", hint="akshi-node fsck")
        self.offset += len(data)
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
        with disk_errors():
            stream = await trio.to_thread.run_sync(self._open_whole, row) if row.is_held else None
        if stream is None:
            store.require(row)
            if row.is_held:
                with store.database.transaction():
                    store.table.set_sponsor(row.stored, None)
            raise FileNotAvailable(
                f"the file {file.name!r} is not available on this node yet",
                hint="try again when a peer that has it is connected: akshi-node peers",
            )
        opened = OpenedFile(file, 0, stream, partial(store.require, row))
        try:
            if scan_secrets:
                await self._scan(row.stored, opened)
        except BaseException:
            await opened.aclose()
            raise
        opened.offset = offset
        return opened

    def _open_whole(self, row: FileRow) -> BinaryIO | None:
        try:
            stream = self._store.folder.open(row.stored, row.upload)
        except FileNotFoundError:
            return None
        if os.fstat(stream.fileno()).st_size == row.size_bytes:
            return stream
        stream.close()
        return None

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
