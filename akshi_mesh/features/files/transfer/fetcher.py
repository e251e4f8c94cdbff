"""Download files, and choose those that each peer supplies in the background.

Each link runs `follow`, which requests the missing files that its peer is known to hold. Several
peers may hold the same file, so a request *claims* its files, and other links pass over them. A
file therefore has one writer at a time, and several peers supply different files in parallel.

A claim must not let a slow peer block a fast one. After `TURN_S`, a request has a measured rate,
and a waiting link takes over if it may be more than twice as fast. A link that has not been
measured counts as infinitely fast, so that it gets a turn. A file that someone has opened
(`reads.py`) interrupts any claim, and pauses the background request on its link.

Interrupting is cheap, because the partial file stays and any peer can continue it. The entry signs
the file's hash, which is checked at the end. If the hash is wrong, the partial file is discarded.
A peer is only blamed if it supplied every byte, and is then not asked for that file for a while.

If a file does not fit the quota or the disk, its log's files of that size or more are passed over
until `recheck_room` finds space. Spec: docs/spec/files.md §2.
"""

import math
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final, NoReturn

import trio

from akshi_mesh.api.errors import NotFound
from akshi_mesh.features.files.errors import FilesFull, WrongBytes
from akshi_mesh.features.files.transfer import protocol
from akshi_mesh.features.files.transfer.holders import FileHolders
from akshi_mesh.features.files.transfer.peers import (
    FAILURES,
    RETRY,
    FileInTransit,
    FileLink,
    FilePeers,
)
from akshi_mesh.features.files.transfer.protocol import ITEMS_MAX, NUMBER_MAX, number_of
from akshi_mesh.transport.streams.errors import StreamReset
from akshi_mesh.transport.streams.stream import LinkStream
from sync.journal.tables.file_holders import HELD_BY
from sync.journal.tables.files import IS_VISIBLE, FileRow

BATCH_BYTES: Final = 64 << 20  # outlasts a stream's slow start, and leaves files for other peers
TURN_S: Final = 10.0  # after this, a faster peer may take over
# Waking up for each frame would cost more than hashing it, so let small reads accumulate.
GATHERED_BYTES: Final = 512 << 10
GATHER_S: Final = 0.01
_MISSING: Final = (
    f"sponsor IS NULL AND journal = ? AND id > ? AND {HELD_BY} AND {IS_VISIBLE}"
    f" AND seq <= {NUMBER_MAX // 16} ORDER BY id LIMIT {ITEMS_MAX}"
)


class FetchKind(Enum):
    BACKGROUND = auto()  # the journal fetches all of its files
    READ = auto()  # someone waits for the file
    FORWARDED_READ = auto()  # likewise, and a peer that lacks the file should fetch it first


@dataclass(eq=False)
class FileFetch:
    """One request for files of one journal. No other request has any of its rows."""

    link: FileLink
    rows: Sequence[FileRow]
    kind: FetchKind = FetchKind.BACKGROUND
    is_overtaken: bool = False
    received_bytes: int = 0
    progress: FileInTransit | None = None
    started_at: float = field(default_factory=trio.current_time)
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    ended: trio.Event = field(default_factory=trio.Event)

    @property
    def is_read(self) -> bool:
        return self.kind is not FetchKind.BACKGROUND

    @property
    def bytes_per_s(self) -> float:
        """The rate so far, which is infinite until the request has had its turn."""
        elapsed_s = trio.current_time() - self.started_at
        return self.received_bytes / elapsed_s if elapsed_s >= TURN_S else math.inf

    async def interrupt(self) -> None:
        self.scope.cancel()
        await self.ended.wait()


class FileFetcher:
    """Runs the requests for files.

    Attributes:
        claims: The request for each file, by row ID.
        reserved: The files for which a read is trying peers.
    """

    def __init__(self, peers: FilePeers, holders: FileHolders) -> None:
        self.running: set[FileFetch] = set()
        self.claims: dict[int, FileFetch] = {}
        self.reserved: set[int] = set()
        self._peers = peers
        self._holders = holders
        self._store = peers.store
        self._waiting: set[FileLink] = set()  # for files that others have claimed

    def stop_unwanted(self) -> None:
        for fetch in self.running:
            journal = fetch.rows[0].journal
            is_wanted = fetch.is_read or self._peers.fetches_all(journal)
            if not (is_wanted and self._peers.shares(fetch.link.peer, journal)):
                fetch.scope.cancel()

    async def follow(self, link: FileLink) -> NoReturn:
        """Fetch the files that one peer is known to hold. Journals take turns."""
        failures = 0
        while True:
            with trio.move_on_after(TURN_S / 2 if link in self._waiting else math.inf):
                await link.fetch_due.wait()
            self._waiting.discard(link)
            for journal in filter(self._peers.fetches_all, sorted(link.sync.journals)):
                try:
                    if rows := await self._choose(link, journal):
                        await self.download(FileFetch(link, rows))
                        failures = 0
                    link.error = ""
                except FAILURES as failure:
                    failures += 1
                    link.error = str(failure)
                    await trio.sleep(RETRY.pause_s(failures))
                    link.fetch_due.notify()

    async def _choose(self, link: FileLink, journal: str) -> list[FileRow]:
        """Return the next files to request. The caller claims them without a checkpoint."""
        after = 0
        while page := self._peers.table.select(_MISSING, (journal, after, link.peer)):
            if any(read.link is link and read.progress for read in self.running):
                break
            rows: list[FileRow] = []
            size_bytes = 0
            for row in page:
                if row.id in self.claims or row.id in self.reserved:
                    self._waiting.add(link)
                    self._challenge(self.claims.get(row.id), link)
                elif size_bytes < BATCH_BYTES and self._fits(row):
                    rows.append(row)
                    size_bytes += row.size_bytes
            if rows:
                return rows
            after = page[-1].id
            await trio.lowlevel.checkpoint()
        return []

    @staticmethod
    def _challenge(fetch: FileFetch | None, link: FileLink) -> None:
        if fetch and not fetch.is_read and link.bytes_per_s > 2 * fetch.bytes_per_s:
            fetch.is_overtaken = True
            fetch.scope.cancel()

    def _fits(self, row: FileRow) -> bool:
        unfit = self._peers.unfit.get(row.log)
        if unfit and row.size_bytes >= unfit[0].size_bytes:
            return False
        try:
            self._store.check_room(row)
        except FilesFull as failure:
            self._peers.unfit[row.log] = (row, f"{failure}; {failure.hint}")
            self._peers.wake()
            return False
        return True

    def recheck_room(self) -> None:
        for log, (row, _) in list(self._peers.unfit.items()):
            with suppress(FilesFull):
                if self._peers.is_missing(row) and self._peers.fetches_all(row.journal):
                    self._store.check_room(row)
                del self._peers.unfit[log]
                self._peers.wake()

    async def download(self, fetch: FileFetch) -> bool:
        """Run a request, and return whether it need not be repeated. Raises FAILURES."""
        self.running.add(fetch)
        self.claims.update((row.id, fetch) for row in fetch.rows)
        try:
            with fetch.scope, suppress(NotFound):  # an entry was erased
                return await self._request(fetch)
        finally:
            self.running.remove(fetch)
            for row in fetch.rows:
                del self.claims[row.id]
            fetch.link.bytes_per_s = fetch.bytes_per_s
            fetch.ended.set()
            for link in (*self._waiting, fetch.link):
                link.fetch_due.notify()
            self._waiting.clear()
        if fetch.is_overtaken:
            await trio.sleep(TURN_S / 2)  # or this peer would claim the same files again
        return False

    async def _request(self, fetch: FileFetch) -> bool:
        peer = fetch.link.peer
        offsets = [await self._offset_of(row) for row in fetch.rows]
        wanted = list(zip(fetch.rows, offsets, strict=True))
        items = (protocol.GET_ITEM.pack(row.log, number_of(row), offset) for row, offset in wanted)
        forward = fetch.kind is FetchKind.FORWARDED_READ
        request = {"journal": fetch.rows[0].journal, "forward": forward}
        async with await self._peers.node.links.streams.open(peer, "file-get", request) as stream:
            await stream.send_all(b"".join(items))
            await stream.send_eof()
            for row, offset in wanted:
                if await protocol.receive_part(stream, 1) == protocol.MISSING:
                    self._holders.forget(peer, row.id)
                    continue
                try:
                    await self._receive(stream, fetch, row, offset)
                except WrongBytes:
                    if offset:  # the first bytes may have come from another peer
                        return False
                    self._peers.wrong.add((peer, row.id))
                    self._holders.forget(peer, row.id)
                    return True
        return True

    async def _offset_of(self, row: FileRow) -> int:
        if row.stored not in self._store.claims:
            return 0
        async with self._store.partial(row) as part:
            return min(part.offset, row.size_bytes)

    async def _receive(
        self, stream: LinkStream, fetch: FileFetch, row: FileRow, offset: int
    ) -> None:
        progress = fetch.progress = FileInTransit(row, offset)
        for other in self.running if fetch.is_read else ():
            if other.link is fetch.link and not other.is_read:
                other.scope.cancel()
        async with self._store.partial(row) as part:
            if part.offset < offset:
                raise StreamReset("the partial file was deleted")
            while part.offset < row.size_bytes:
                data = await protocol.receive_part(stream, row.size_bytes - part.offset)
                await part.write(data)
                progress.offset = part.offset
                fetch.received_bytes += len(data)
                if len(data) < GATHERED_BYTES < row.size_bytes - part.offset:
                    await trio.sleep(GATHER_S)
            await part.publish()
