"""Learn and store which files each peer holds, and how it treats each journal's files.

Entries sync before their files, so having an entry does not mean having its file. The fetcher needs
to know whom to ask, and `wait_synced` and backups need to know whether a second copy exists. The
table `journal_file_holders` has this node's belief, which outlives links and restarts.

Sending full lists would be too costly for a journal with many files, and they rarely differ from
the belief. So this node splits a log's files into pages, and sends a digest of the files that it
believes the peer to hold in each page. The peer only answers with a list if the digest is wrong.

A file also leaves a peer's list when the peer removes its entry, and is then never fetched again.
So each answer says how much of the log the peer has removed, and `journal_file_removals` remembers
whether the peer had listed each of those files. Only then does the file count as delivered.

Nothing polls. Each link has two sets of ranges, and `follow` works them off:

- `to_ask` has the ranges to compare. A range is added when this node's files in it change, or when
  the peer announces a change.
- `to_tell` has the ranges in which this node's files have changed. They are sent with `CHANGED` in
  place of a digest, which makes the peer ask in turn.

After a new link, a change of sharing or a failed request, `must_ask_all` has every log compared.
That also corrects the belief about a peer that was restored. `topics.py` chooses the logs, and
`sender.py` answers. Spec: docs/spec/files.md §1.
"""

import time
from collections.abc import Container, Sequence
from typing import Final, NamedTuple, NoReturn

import trio

from akshi_mesh.features.files.transfer import protocol
from akshi_mesh.features.files.transfer.peers import RETRY, FileLink, FilePeers, FileRanges
from akshi_mesh.features.files.transfer.protocol import CHANGED, ITEMS_MAX, NUMBER_MAX, FileMode
from akshi_mesh.features.files.transfer.topics import FileTopics, LogInterest
from akshi_mesh.transport.streams.errors import StreamReset
from sandbox.pacing.signal import Signal
from sync.errors import StorageUnavailable
from sync.journal.tables.file_holders import (
    HELD_BY,
    PAGE_FILES,
    add_holder,
    held_numbers,
    note_removed,
    page_of_files,
    peer_mode,
    peer_modes,
    remove_holder,
    set_peer_mode,
)

PAUSE_S: Final = 0.05  # between comparisons, so that changes share one
REST_FACTOR: Final = 4  # a peer that keeps announcing changes gets a fifth of the CPU time
_Item = tuple[bytes, int, int, bytes]


class _ListRequest(NamedTuple):
    journal: str
    watch: bool


class FileHolders:
    """Asks peers for their lists. `changed` is notified when an answer has news."""

    def __init__(self, peers: FilePeers, topics: FileTopics, changed: Signal) -> None:
        self.changed = changed
        self._peers = peers
        self._topics = topics
        self._db = peers.node.database

    def held_here(self, log: bytes, first: int, last: int) -> list[int]:
        return held_numbers(self._db, log, first, last, protocol.LISTED_MAX)

    def holds(self, peer: bytes, row_id: int) -> bool:
        return bool(self._peers.table.select(f"id = ? AND {HELD_BY}", (row_id, peer)))

    def forget(self, peer: bytes, row_id: int) -> None:
        with self._db.transaction():
            remove_holder(self._db, row_id, peer)

    def mode_of(self, peer: bytes, journal: str) -> FileMode:
        """Return a peer's last mode. Until it sends one, expect it to fetch files."""
        mode = peer_mode(self._db, peer, journal)
        return FileMode.FETCHES_ALL if mode is None else FileMode(mode)

    def note_mode(self, peer: bytes, journal: str, mode: int) -> None:
        mode &= sum(FileMode)
        if mode != self.mode_of(peer, journal):
            with self._db.transaction():
                set_peer_mode(self._db, peer, journal, mode)
            self.changed.notify()

    def note_journals(self, peer: bytes, shared: Container[str]) -> None:
        """Stop counting a peer as a second copy of the journals that it no longer shares."""
        for journal, mode in peer_modes(self._db, peer):
            if journal not in shared:
                self.note_mode(peer, journal, mode & ~FileMode.KEEPS_ALL)

    async def follow(self, link: FileLink) -> NoReturn:
        """Compare lists with one peer whenever either side has changed."""
        failures = 0
        while True:
            await link.list_due.wait()
            spread_id = self._peers.spread_id
            told = link.to_tell
            link.to_tell = FileRanges()
            try:
                for request, items in (await self._items(link, told)).items():
                    for start in range(0, len(items) or 1, ITEMS_MAX):
                        await self._ask(link, request, items[start : start + ITEMS_MAX])
                failures = 0
            except StreamReset, StorageUnavailable:
                failures += 1
                for log, (first, last) in told.items():
                    link.to_tell.include(log, first, last)
                link.must_ask_all = True
                link.list_due.notify()
            # A peer that keeps failing is asked rarely, and must not hide gaps meanwhile.
            link.answered_id = NUMBER_MAX if failures else spread_id
            self._peers.rounds += 1
            await trio.sleep(RETRY.pause_s(failures) if failures else PAUSE_S)

    async def _items(self, link: FileLink, told: FileRanges) -> dict[_ListRequest, list[_Item]]:
        """Return the items of each request. A new mode needs no items."""
        peers = self._peers
        asked = link.to_ask
        link.to_ask = FileRanges()
        is_review = link.must_ask_all
        if is_review:
            link.must_ask_all = False
            link.probed.clear()
            asked.update(dict.fromkeys(self._topics.candidates(link.sync), (0, NUMBER_MAX)))
        items: dict[_ListRequest, list[_Item]] = {}
        for log in {*asked, *told}:
            await trio.lowlevel.checkpoint()
            topic = self._topics.topic(link, log, is_review=is_review)
            if topic is None:
                continue
            journal, interest = topic
            if interest is LogInterest.PROBE:
                found = await self._pages(link, journal, log, 0, NUMBER_MAX)
                if found:
                    link.probed.add(log)
            else:
                found = await self._pages(link, journal, log, *asked[log]) if log in asked else []
                found += [(log, *told[log], CHANGED)] if log in told else []
            if found:
                request = _ListRequest(journal, watch=interest is not LogInterest.SYNCED)
                items.setdefault(request, []).extend(found)
        for journal, mode in link.told_modes.items():
            if mode != peers.mode(journal) and peers.shares(link.peer, journal):
                items.setdefault(_ListRequest(journal, watch=False), [])
        return items

    async def _pages(
        self, link: FileLink, journal: str, log: bytes, first: int, last: int
    ) -> list[_Item]:
        """Return a digest for each page of a range, unless the answer could not matter here."""
        items = []
        while first <= last:
            started_s = time.thread_time()
            page = page_of_files(self._db, log, first, last, link.peer)
            if page and (self._peers.fetches_all(journal) or any(row[2] for row in page)):
                believed = [number for number, _, _, is_there in page if is_there]
                items.append((log, page[0][0], page[-1][0], protocol.digest_of(believed)))
            if len(page) < PAGE_FILES:
                break
            first = page[-1][0] + 1
            await trio.sleep(REST_FACTOR * (time.thread_time() - started_s))
        return items

    async def _ask(self, link: FileLink, asked: _ListRequest, items: Sequence[_Item]) -> None:
        journal = asked.journal
        mode = self._peers.mode(journal)
        request = {"journal": journal, "mode": mode, "removed": True}
        if asked.watch:
            request["watch"] = True
        streams = self._peers.node.links.streams
        async with await streams.open(link.peer, "file-list", request) as stream:
            await stream.send_all(b"".join(protocol.LIST_ITEM.pack(*item) for item in items))
            await stream.send_eof()
            flags = ord(await protocol.receive_part(stream, 1))
            self.note_mode(link.peer, journal, flags)
            link.told_modes[journal] = mode
            for log, first, last, digest in items:
                if digest != CHANGED:
                    if flags & protocol.TELLS_REMOVED:
                        removed = await protocol.receive_removed(stream)
                        self._note_removed(link.peer, log, first, last, removed)
                    numbers = await protocol.receive_answer(stream, first, last)
                    if numbers is not None:
                        self._store(link, log, first, last, numbers)

    def _note_removed(self, peer: bytes, log: bytes, first: int, last: int, removed: int) -> None:
        """Record the files that `peer` has removed, before `_store` forgets that it had them."""
        with self._db.transaction():
            has_news = note_removed(self._db, peer, log, (first, last), removed)
        if has_news:
            self.changed.notify()

    def _store(
        self, link: FileLink, log: bytes, first: int, last: int, numbers: Sequence[int]
    ) -> None:
        """Replace the belief about a range with the peer's list, which may have been cut off."""
        if len(numbers) == protocol.LISTED_MAX and numbers[-1] < last:
            link.to_ask.include(log, numbers[-1] + 1, last)
            link.list_due.notify()
            last = numbers[-1]
        listed = set(numbers)
        with self._db.transaction():
            for number, row_id, _, was_there in page_of_files(
                self._db, log, first, last, link.peer
            ):
                is_there = number in listed and (link.peer, row_id) not in self._peers.wrong
                if is_there and not was_there:
                    add_holder(self._db, row_id, link.peer)
                    link.fetch_due.notify()
                elif was_there and not is_there:
                    self.forget(link.peer, row_id)
        self.changed.notify()
