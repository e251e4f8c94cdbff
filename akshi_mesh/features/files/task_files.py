"""Open files for agents' tasks, and receive the files that they send in pieces.

The SDK's side is `akshi/_entry_files.py`. An agent's file passes in many separate host calls,
whereas the node stores an upload from one stream. So the first piece starts a background task that
runs an ordinary upload, and each call hands its piece to that task through a channel without a
buffer, which gives backpressure. If the upload fails, the remaining pieces are dropped, and the
error is kept for the call that attaches the file.

Reading keeps no file open between calls. Only the running hash is kept for each task, so that a
damaged file is noticed by the time its end is read.
"""

import re
import secrets
from collections.abc import AsyncIterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Final

import trio

from akshi_mesh.api.errors import Damaged, NotFound
from akshi_mesh.api.running_hash import RunningHash
from akshi_mesh.features.files.errors import FileNotAvailable, FilesFull
from akshi_mesh.features.files.reading import OpenedFile
from akshi_mesh.features.files.service import FileService
from akshi_mesh.features.journal.operations import FileSource
from sandbox.call_report import CallReport
from sandbox.capabilities.base import CallContext
from sandbox.capabilities.blobs import CALL_BYTES_MAX
from sandbox.capabilities.records import ReadFilePiece, WriteFilePiece
from sync.journal.content import EntryFile, content_of
from sync.journal.entry import EntryPlace
from sync.journal.tables.agent_records import staged_entry

FETCH_WAIT_S: Final = 30.0  # long enough to dial a peer
CONSUMER_WAIT_S: Final = 3.0  # other writers' entries wait meanwhile
HASHES_MAX: Final = 64  # per task; an evicted file is hashed again when its end is read
_STAGED: Final = re.compile(r"staged:([0-9]{1,39})")


@dataclass(eq=False)
class _IncomingUpload:
    name: str
    pieces: trio.MemorySendChannel[bytes]
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    ended: trio.Event = field(default_factory=trio.Event)


class TaskFiles:
    """Each task sends one upload at a time. Call `forget` when it has ended."""

    def __init__(self, files: FileService, nursery: trio.Nursery) -> None:
        self._files = files
        self._nursery = nursery
        self._incoming: dict[bytes, _IncomingUpload] = {}
        self._results: dict[bytes, dict[str, str | Exception]] = {}  # upload IDs, by task and name
        self._hashes: dict[bytes, dict[tuple[str, int], RunningHash]] = {}  # by task and file

    async def describe_held(
        self, context: CallContext, journal: str, place: str, index: int
    ) -> EntryFile:
        """Return the description of a file that can be read, after fetching it if necessary."""
        self._hashes.get(context.task.id, {}).pop((place, index), None)
        async with await self._open(context, journal, place, index) as opened:
            return opened.file

    async def read(self, context: CallContext, call: ReadFilePiece) -> bytes:
        async with await self._open(context, call.journal, call.place, call.index) as opened:
            # Each piece reopens the file, so the task keeps the hash. An agent caches pieces,
            # and may read the last one first, so that one always needs the whole file's hash.
            hashes = self._hashes.setdefault(context.task.id, {})
            key = (call.place, call.index)
            opened.hashed = hashes.pop(key, opened.hashed)  # no two threads may share it
            opened.hashes_skipped = True
            opened.offset = call.offset
            try:
                with _noting_missing(context, call.journal, call.place, call.index):
                    return await opened.read(CALL_BYTES_MAX)
            finally:  # after a mismatch too, because the agent still has the damaged pieces
                hashes[key] = opened.hashed
                if len(hashes) > HASHES_MAX:
                    del hashes[next(iter(hashes))]

    async def _open(self, context: CallContext, journal: str, place: str, index: int) -> OpenedFile:
        if staged := _STAGED.fullmatch(place):
            row = staged_entry(
                self._files.state.database, context.task.id, journal, f"{int(staged[1]):032x}"
            )
            if row is None or index not in range(len(files := content_of(*row[1:]).files)):
                raise NotFound("this task has staged no such file")
            return await self._files.uploads.open(row[0], index, files[index])
        wait_s = CONSUMER_WAIT_S if _report_of(context) else FETCH_WAIT_S
        with _noting_missing(context, journal, place, index):
            return await self._files.open(
                journal, EntryPlace.parse(place), index, wait_s=wait_s, scan_secrets=True
            )

    async def write(self, context: CallContext, call: WriteFilePiece, name: str) -> None:
        """Add a piece to the upload `name`. If the upload has failed, `describe` says why."""
        incoming = self._incoming.get(context.task.id)
        if not call.upload:
            if incoming:
                incoming.scope.cancel()
            sender, receiver = trio.open_memory_channel[bytes](0)
            incoming = self._incoming[context.task.id] = _IncomingUpload(name, sender)
            self._nursery.start_soon(self._receive, context, call.journal, incoming, receiver)
        if incoming is None or incoming.name != name:
            raise NotFound(f"upload {name} is not this task's latest; send one file at a time")
        try:
            with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                await incoming.pieces.send(call.data)
        except trio.Cancelled:
            incoming.scope.cancel()  # this piece would be missing
            raise
        if call.is_last:
            incoming.pieces.close()
            await incoming.ended.wait()

    async def _receive(
        self,
        context: CallContext,
        journal: str,
        incoming: _IncomingUpload,
        pieces: trio.MemoryReceiveChannel[bytes],
    ) -> None:
        with incoming.scope, pieces:
            await self._store(context, journal, incoming.name, pieces)
        incoming.ended.set()

    async def _store(
        self, context: CallContext, journal: str, name: str, pieces: AsyncIterable[bytes]
    ) -> None:
        results = self._results.setdefault(context.task.id, {})
        try:
            if isinstance(earlier := results.pop(name, None), str):  # of an earlier attempt
                self._files.uploads.discard([earlier])
            upload = await self._files.receive(_owner(context), journal, pieces, size_bytes=None)
            results[name] = upload.id
        except Exception as failure:  # `describe` raises it
            results[name] = failure.with_traceback(None)  # which would keep the buffered bytes

    async def copy(self, context: CallContext, journal: str, place: str) -> str:
        """Make an upload from the file of a patch, and return its name."""

        async def pieces() -> AsyncIterable[bytes]:
            while piece := await opened.read():
                yield piece

        name = secrets.token_hex(8)
        async with await self._open(context, journal, place, 0) as opened:
            await self._store(context, journal, name, pieces())
        return name

    def describe(self, context: CallContext, journal: str, source: Mapping[str, str]) -> EntryFile:
        upload_id = self._id_of(context, source["upload"])
        found = FileSource(upload=upload_id, name=source["name"], media_type=source["media_type"])
        return self._files.uploads.describe(_owner(context), journal, found)

    def attach(self, context: CallContext, names: Sequence[str], nonce: bytes) -> None:
        self._files.uploads.attach([self._id_of(context, name) for name in names], nonce)

    def _id_of(self, context: CallContext, name: str) -> str:
        result = self._results.get(context.task.id, {}).get(name)
        if not isinstance(result, str):
            raise result or NotFound(f"this task has finished no upload {name[:20]!r}")
        return result

    def forget(self, task_id: bytes) -> None:
        self._hashes.pop(task_id, None)
        if incoming := self._incoming.pop(task_id, None):
            incoming.scope.cancel()
        if results := self._results.pop(task_id, None):
            self._files.uploads.discard(
                found for found in results.values() if isinstance(found, str)
            )


def _report_of(context: CallContext) -> CallReport | None:
    consumers = context.ports.consumers
    return consumers.report_of(context.task.id) if consumers else None


@contextmanager
def _noting_missing(context: CallContext, journal: str, place: str, index: int) -> Iterator[None]:
    """Let a consumer wait for a file that must be fetched, instead of blaming its entry."""
    try:
        yield
    except FileNotAvailable, FilesFull, Damaged:
        if not _STAGED.fullmatch(place) and (report := _report_of(context)):
            report.missing_file = (journal, place, index)
        raise


def _owner(context: CallContext) -> str:
    return f"agent:{context.task.agent}"
