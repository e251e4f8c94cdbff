"""Accept the files of local writers, and attach them to entries.

    receive ─▶ on disk ──attach──▶ tied to a nonce ──the entry is signed──▶ held

An upload is flushed before it gets a row, and becomes its entry's file in the transaction that
signs the entry. So a crash never leaves an entry without its file.
"""

import secrets
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable, Iterable, Sequence
from contextlib import aclosing, suppress
from typing import Final, NamedTuple

import trio

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.api.operation import Caller
from akshi_mesh.features.files.errors import FilesFull
from akshi_mesh.features.files.folder import FileAppender, SecretScan
from akshi_mesh.features.files.reading import OpenedFile
from akshi_mesh.features.files.state import owner_of
from akshi_mesh.features.files.store import FileStore, disk_errors
from akshi_mesh.features.journal.operations import FileSource
from akshi_mesh.features.journal.writes import JournalWrites, NewEntry, Written
from identity.files import flush_path
from sync.journal.content import FILE_BYTES_MAX, FILES_MARK, EntryFile, text_with_files
from sync.journal.entry import NONCE_BYTES, EntryPlace, check_name
from sync.journal.tables.file_uploads import (
    add_upload,
    attach_upload,
    attached_upload,
    count_uploads,
    find_upload,
    is_unattached,
)
from sync.journal.tables.files import LOCAL

UPLOADS_MAX: Final = 4_096  # unsigned ones per owner; more than one request can attach
COPY_WAIT_S: Final = 5.0  # for a file that must be fetched first; half of an operation's timeout


class StoredUpload(NamedTuple):
    id: str
    size_bytes: int
    sha256: str


class FileUploads:
    """The uploads of each `owner`: "client:NAME", "agent:NAME", or "" for the node's owner."""

    def __init__(self, store: FileStore, open_file: Callable[..., Awaitable[OpenedFile]]) -> None:
        self._store = store
        self._state = store.state
        self._db = store.database
        self._open_file = open_file

    async def receive(
        self, owner: str, journal: str, chunks: AsyncIterable[bytes], *, size_bytes: int | None
    ) -> StoredUpload:
        check_name(journal)
        name = secrets.token_hex(16)
        sponsor = LOCAL + owner.encode()
        if count_uploads(self._db, sponsor) >= UPLOADS_MAX:
            why = f"could not store the file: {UPLOADS_MAX:,} uploads are waiting for their entries"
            raise FilesFull(why, hint="attach or discard them first")
        search = self._state.strong_secrets() if owner else self._state.all_secrets()
        folder = self._store.folder
        file = FileAppender(folder, name, SecretScan(search) if search.watches else None)

        async def write(step: Callable[[], None]) -> None:
            self._claim(name, sponsor, max(file.size_bytes, size_bytes or 0))
            with disk_errors():
                await trio.to_thread.run_sync(step)

        def finish() -> None:
            file.finish()
            flush_path(folder.incoming)

        try:
            self._claim(name, sponsor, size_bytes or 0)
            with disk_errors():
                folder.check_space(size_bytes or 0)
            async for chunk in chunks:
                if file.add(chunk):
                    await write(file.write)
            if size_bytes not in {None, file.size_bytes}:
                raise BadRequest(f"the upload had {file.size_bytes} bytes instead of {size_bytes}")
            await write(finish)
            upload = StoredUpload(name, file.size_bytes, file.hash.hexdigest())
            with disk_errors(), self._db.transaction():
                add_upload(
                    self._db, *upload, sponsor=sponsor, journal=journal, at_ms=self._state.now_ms()
                )
        except BaseException:
            with trio.CancelScope(shield=True), suppress(OSError):
                await trio.to_thread.run_sync(folder.unlink, [name])
            raise
        finally:
            self._store.claims.pop(name, None)
        self._state.sweep_due.notify()
        return upload

    def _claim(self, name: str, sponsor: bytes, size_bytes: int) -> None:
        if not 0 <= size_bytes <= FILE_BYTES_MAX:
            raise BadRequest("could not store the file: the limit is 1 GiB", hint="split the file")
        if self._store.claims.get(name) != (sponsor, size_bytes):
            self._store.check_quota(name, sponsor, size_bytes)
            self._store.claims[name] = (sponsor, size_bytes)

    async def copy(self, owner: str, journal: str, place: EntryPlace, index: int) -> StoredUpload:
        """Make an upload from a file of `journal`, so that another entry can have it too."""

        async def chunks() -> AsyncGenerator[bytes]:
            while chunk := await opened.read():
                yield chunk

        opened = await self._open_file(journal, place, index, wait_s=COPY_WAIT_S)
        async with opened, aclosing(chunks()) as stream:
            return await self.receive(owner, journal, stream, size_bytes=opened.file.size_bytes)

    def describe(self, owner: str, journal: str, source: FileSource) -> EntryFile:
        """Return an upload's description. Raises NotFound unless it is `owner`'s."""
        given: object = source  # the API server does not look inside a `FileSource`
        match given:
            case {"upload": str(name), "name": str(), "media_type": str()} if name.isascii():
                pass
            case _:
                raise BadRequest("each file needs the strings 'upload', 'name' and 'media_type'")
        found = find_upload(self._db, source["upload"], LOCAL + owner.encode(), journal)
        if found is None:
            raise _unknown(source["upload"])
        return EntryFile(source["name"], source["media_type"], *found)

    def attach(self, upload_ids: Sequence[str], nonce: bytes) -> None:
        """Give described uploads to an entry, in the transaction that stages it."""
        for number, upload_id in enumerate(upload_ids):
            attach_upload(self._db, nonce, number, upload_id)
            if not self._db.changes():
                raise _unknown(upload_id)

    def nonce_for(self, upload_ids: Sequence[str], prefix: bytes = b"") -> bytes:
        """Attach described uploads to a new nonce. Sign its entry before the next checkpoint."""
        nonce = prefix + secrets.token_bytes(NONCE_BYTES - len(prefix))
        with self._db.transaction():
            self.attach(upload_ids, nonce)
        self._state.sweep_due.notify()  # deletes them if the entry is refused
        return nonce

    def append(
        self,
        writes: JournalWrites,
        caller: Caller,
        journal: str,
        entry: NewEntry,
        *,
        sources: Sequence[FileSource],
        key: str | None,
    ) -> Written:
        """Write a plain entry with files. This uses up the uploads, even if it is refused."""
        caller.check_journal_write(journal)
        files = [self.describe(owner_of(caller), journal, source) for source in sources]
        upload_ids = [source["upload"] for source in sources]
        try:
            text = text_with_files(entry.text, files)
            return writes.append(
                caller,
                journal,
                [NewEntry(entry.tag, text, FILES_MARK)],
                key=key,
                request=[entry.tag, text],
                attach=lambda new: new._replace(nonce=self.nonce_for(upload_ids, new.nonce)),
            )
        finally:
            self.discard(upload_ids)

    def discard(self, upload_ids: Iterable[str]) -> None:
        """Delete the described uploads that no entry has taken."""
        with self._db.transaction():
            for upload_id in upload_ids:
                if is_unattached(self._db, upload_id):
                    self._store.table.discard(upload_id)
                    self._state.sweep_due.notify()

    async def open(self, nonce: bytes, index: int, file: EntryFile) -> OpenedFile:
        """Open a file of a staged entry."""
        name = attached_upload(self._db, nonce, index, file.sha256)
        if name is None:
            raise NotFound(f"the file {file.name!r} is no longer attached")
        with disk_errors():
            stream = await trio.to_thread.run_sync(self._store.folder.open, name, name)
        return OpenedFile(file, 0, stream, lambda: None)


def _unknown(upload_id: str) -> NotFound:
    why = f"upload {upload_id[:40]!r} is unknown, has expired or is already attached"
    return NotFound(why, hint="upload the file again")
