"""Store the large HTTP bodies of running tasks as temporary blobs.

A body stays on disk until its task finishes, so that a replay gets the same response without
sending the request again. Bodies have their own quota, and cannot be attached to messages.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from akshi_mesh.features.blob.store import TEMPORARY, BlobStore, Upload
from akshi_mesh.storage.audit_log import refuse_without_storage
from identity.blobs import PIECE_BYTES
from sandbox.errors import FaultCode, PortRefused
from sandbox.formats.stored_body import BYTES_MAX, BodyWriter, StoredBody, too_large
from sandbox.pacing.signal import Signal
from sandbox.ports import TaskRun

RESERVED_BYTES: Final = 2 << 20  # quota is reserved in steps, because checking it takes up to 3 ms


class BlobBodyWriter:
    """Writes one HTTP body to the blob store. Implements `BodyWriter`."""

    def __init__(self, store: BlobStore, upload: Upload, bytes_max: int) -> None:
        self.upload = upload
        self.size_bytes = 0
        self._store = store
        self._bytes_max = bytes_max
        self._followable_bytes = 0
        self._is_closed = False
        self._changed = Signal()
        # The store completes a blob when it reaches its declared size. At least one byte stays in
        # this buffer, so that this cannot happen before `finish` has declared the real size.
        self._buffer = b""

    async def write(self, data: bytes) -> None:
        upload = self.upload
        self.size_bytes += len(data)
        if self.size_bytes > self._bytes_max:
            raise PortRefused(FaultCode.INVALID, f"the body is {too_large(self._bytes_max)}")
        self._buffer += data
        with refuse_without_storage():
            if not upload.number:
                await self._store.begin(upload)
            if self.size_bytes > upload.size:
                reserved_bytes = min(self.size_bytes + RESERVED_BYTES, self._bytes_max)
                await self._store.resize(upload, reserved_bytes)
            while len(self._buffer) > PIECE_BYTES:
                await self._store.append(upload, self._buffer[:PIECE_BYTES])
                self._buffer = self._buffer[PIECE_BYTES:]
                self._followable_bytes += PIECE_BYTES
                self._changed.notify()

    async def follow(self, offset: int) -> bytes:
        while offset >= self._followable_bytes and not self._is_closed:
            await self._changed.watch().wait()
        if self._is_closed:
            return b""
        with refuse_without_storage():
            return self._store.read(self.upload.number, offset=offset)

    async def finish(self) -> StoredBody:
        with refuse_without_storage():
            await self._store.resize(self.upload, self.size_bytes)
            blob = await self._store.append(self.upload, self._buffer)
        assert blob is not None, "the upload has reached its size"
        self.upload.cid = blob.cid
        return StoredBody(blob.cid, blob.size)

    def close(self) -> None:
        self._is_closed = True
        self._changed.notify()
        self._store.release(self.upload.number)


@dataclass(frozen=True, slots=True)
class TaskBodies:
    """Stores one task's HTTP request and response bodies as blobs. Implements `BodyStore`.

    Attributes:
        account_of: returns the name of the storage quota that a task's blobs count against.
        unfinished: the partly written body of each task, by task ID. All instances share this dict.
    """

    store: BlobStore
    task: TaskRun
    account_of: Callable[[TaskRun], str]
    unfinished: dict[bytes, BlobBodyWriter]

    @refuse_without_storage()
    def writer(self, *, is_redacted: bool = False, bytes_max: int = BYTES_MAX) -> BlobBodyWriter:
        task = self.task
        account = TEMPORARY + self.account_of(task)
        upload = Upload(task.id, account, RESERVED_BYTES, task.agent, is_redacted=is_redacted)
        return BlobBodyWriter(self.store, upload, bytes_max)

    async def append(self, data: bytes, *, offset: int, is_last: bool) -> StoredBody | None:
        # Take the writer out of the table, so that no concurrent call can continue it.
        writer = self.unfinished.pop(self.task.id, None)
        if writer is None or writer.size_bytes != offset:
            if writer is not None:
                writer.close()
            if offset:
                why = "upload chunk is out of order: start again at offset 0"
                raise PortRefused(FaultCode.INVALID, why)
            writer = self.writer()
        try:
            await writer.write(data)
            if is_last:
                return await writer.finish()
            self.unfinished[self.task.id] = writer
            return None
        finally:
            if self.unfinished.get(self.task.id) is not writer:
                writer.close()

    @refuse_without_storage()
    def read(self, body: StoredBody, *, offset: int, count: int) -> bytes:
        number = self.store.find(self.task.id, TEMPORARY + body.cid)
        if number is None or self.store.size_of(number) != body.size_bytes:
            raise PortRefused(FaultCode.INVALID, f"this task has no stored body {body}")
        return self.store.read(number, offset=offset, count=count)

    @refuse_without_storage()
    def adopt(self, writer: BodyWriter) -> None:
        assert isinstance(writer, BlobBodyWriter), "a node has one blob store"
        self.store.hold(self.task.id, TEMPORARY + writer.upload.cid, writer.upload.number)
