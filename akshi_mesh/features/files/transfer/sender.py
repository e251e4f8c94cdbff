"""Answer the requests of peers for lists and for files."""

import time
from collections import Counter
from contextlib import suppress
from typing import Final

from akshi_mesh.features.files.reading import FileReader
from akshi_mesh.features.files.transfer import protocol
from akshi_mesh.features.files.transfer.holders import FileHolders
from akshi_mesh.features.files.transfer.peers import (
    FAILURES,
    READS_MAX,
    FileInTransit,
    FileLink,
    FilePeers,
    FileRanges,
)
from akshi_mesh.features.files.transfer.reads import FileReads
from akshi_mesh.features.files.transfer.topics import FileTopics
from akshi_mesh.transport.streams.errors import StreamRefused, StreamReset
from akshi_mesh.transport.streams.stream import LinkStream
from sync.journal.content import FILES_MAX
from sync.journal.entry import EntryPlace
from sync.journal.tables.files import IS_SHOWN, FileRow

STREAMS_MAX: Final = 2 * READS_MAX  # per peer; each holds one chunk in memory


class FileSender:
    """Serves the verified files of the entries that this node shows, if the link carries them."""

    def __init__(
        self,
        peers: FilePeers,
        topics: FileTopics,
        holders: FileHolders,
        reads: FileReads,
        reader: FileReader,
    ) -> None:
        self.sending: dict[LinkStream, FileInTransit] = {}
        self._peers = peers
        self._topics = topics
        self._holders = holders
        self._reads = reads
        self._reader = reader
        self._streams = Counter[bytes]()

    def check(self, stream: LinkStream) -> None:
        journal = stream.request.get("journal")
        if not (isinstance(journal, str) and self._peers.shares(stream.peer, journal)):
            raise StreamRefused("the journal is not shared with this node")
        progress = self.sending.get(stream)
        if progress and not self._find(stream, progress.row.log, protocol.number_of(progress.row)):
            raise StreamReset("the file was erased, or is no longer shared")

    async def serve(self, stream: LinkStream) -> None:
        if self._streams[stream.peer] >= STREAMS_MAX:
            raise StreamRefused("too many requests for files are open")
        self._streams[stream.peer] += 1
        try:
            if stream.request["service"] == "file-list":
                await self._send_lists(stream)
            else:
                for item in await protocol.receive_items(stream, protocol.GET_ITEM):
                    await self._send_file(stream, *item)
        except StreamReset:
            raise
        except FAILURES:  # its message is for the owner
            raise StreamReset("the peer could not read its files") from None
        finally:
            self._streams -= Counter([stream.peer])
            self.sending.pop(stream, None)

    async def _send_lists(self, stream: LinkStream) -> None:
        peers = self._peers
        journal = stream.request["journal"]
        items = await protocol.receive_items(stream, protocol.LIST_ITEM)
        is_valid = all(first <= last <= protocol.NUMBER_MAX for _, first, last, _ in items)
        if not (is_valid and isinstance(stream.request.get("mode"), int)):
            raise StreamReset("the request for files is malformed")
        self._holders.note_mode(stream.peer, journal, stream.request["mode"])
        if stream.request.get("watch") is True:
            for log, *_ in items:
                self._topics.note_watch(stream.peer, log)
        mode = peers.mode(journal)
        if link := peers.links.get(stream.peer):
            link.told_modes[journal] = mode
            self._note_changes(link, [item[:3] for item in items if item[3] == protocol.CHANGED])
        tells_removed = stream.request.get("removed") is True
        await stream.send_all(bytes([mode | protocol.TELLS_REMOVED if tells_removed else mode]))
        for log, first, last, digest in items:
            if digest != protocol.CHANGED:
                started_s = time.thread_time()
                is_shared = peers.journal_of(stream.peer, log) == journal
                numbers = self._holders.held_here(log, first, last) if is_shared else []
                answer = protocol.pack_answer(numbers, digest)
                if tells_removed:
                    stored = peers.node.mesh.journals.store.log(log) if is_shared else None
                    answer = protocol.REMOVED.pack(stored.removed if stored else 0) + answer
                peers.node.links.charge(stream.peer, 1000 * (time.thread_time() - started_s))
                await peers.node.flusher.wait()  # the peer may now delete its copy
                await stream.send_all(answer)

    def _note_changes(self, link: FileLink, ranges: list[tuple[bytes, int, int]]) -> None:
        changed = FileRanges()
        for log, first, last in ranges:
            changed.include(log, first, last)
            if self._peers.journal_of(link.peer, log):
                link.to_ask.include(log, first, last)
                link.list_due.notify()
        self._reads.ask_again(link, changed)

    def _find(self, stream: LinkStream, log: bytes, number: int) -> FileRow | None:
        journal = stream.request["journal"]
        if self._peers.journal_of(stream.peer, log) != journal:
            return None
        seq, index = divmod(number, FILES_MAX)
        row = self._peers.table.find(journal, EntryPlace(log, seq), index)
        is_shown = row and self._peers.table.select(f"id = ? AND {IS_SHOWN}", (row.id,))
        return row if is_shown else None

    async def _send_file(self, stream: LinkStream, log: bytes, number: int, offset: int) -> None:
        row = self._find(stream, log, number)
        opened = None
        if row and row.is_held and offset <= row.size_bytes:
            with suppress(*FAILURES):  # one unreadable file must not hold up the others
                opened = await self._reader.open(row, offset=offset, scan_secrets=False)
        elif row and not row.is_held and stream.request.get("forward") is True:
            self._reads.want(row, stream.peer)
            self._topics.note_watch(stream.peer, log)  # the peer waits to hear that it has arrived
        if row is None or opened is None:
            await stream.send_all(protocol.MISSING)
            return
        progress = self.sending[stream] = FileInTransit(row, offset)
        async with opened:
            await stream.send_all(protocol.PRESENT)
            while progress.offset < row.size_bytes:
                data = await opened.read(protocol.CHUNK_BYTES)
                await stream.send_all(data)
                progress.offset += len(data)
