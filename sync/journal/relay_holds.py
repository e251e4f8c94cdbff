"""Find the entries that `keep` must hold for the peers that take all writers from this node.

A writer may delete an entry once one peer has it. If that peer is a relay, its copy is then the
only one that the nodes behind it can still get.

A hub has thousands of logs, so it does not store what each peer has of each log. It stores one
position in its own feed for each peer and journal: the peer has, or does not want, everything that
arrived here up to that position. Every later arrival is held. That holds too much only while the
peer really lacks an entry.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from sync.errors import UnknownPosition
from sync.journal.feed import JournalFeed
from sync.journal.link import JournalLink
from sync.journal.peers import JournalPeers
from sync.journal.sharing import Sharing
from sync.journal.store import JournalStore
from sync.journal.tables.file_holders import files_to_relay
from sync.journal.tables.rows import Log

RANGES_MAX: Final = 256  # of the feed, per step


class Taker(NamedTuple):
    """A peer that takes all writers, and has confirmed the arrivals up to `number`."""

    number: int
    peer: bytes


class RelayHolds:
    """Follows the peers that take all writers from this node, across links and restarts."""

    def __init__(self, store: JournalStore, sharing: Sharing, peers: JournalPeers) -> None:
        self._store = store
        self._db = store.database
        self._sharing = sharing
        self._peers = peers
        self._reached: dict[tuple[str, bytes], int] = {}  # by the last `advance`

    def note_request(self, link: JournalLink) -> None:
        """Store the journals in which a peer asks for all writers. This needs a transaction."""
        wanted = link.sends_all - link.only_theirs
        rows = self._db.rows("SELECT journal FROM relay_positions WHERE peer = ?", (link.peer,))
        stored = {journal for (journal,) in rows}
        for journal in stored - wanted:
            sql = "DELETE FROM relay_positions WHERE journal = ? AND peer = ?"
            self._db.execute(sql, (journal, link.peer))
            self._reached.pop((journal, link.peer), None)
        for journal in sorted(wanted - stored):
            self._db.execute("INSERT INTO relay_positions VALUES (?, ?, '')", (journal, link.peer))

    def takers(self, journal: str) -> list[Taker]:
        """Return the peers to hold entries for. The one that is furthest behind comes first."""
        feed = JournalFeed(self._db, journal)
        takers = []
        sql = "SELECT peer, position FROM relay_positions WHERE journal = ?"
        for peer, position in self._db.rows(sql, (journal,)):
            number = 0
            with suppress(UnknownPosition):  # a repair has numbered the arrivals again
                number = feed.position(position).number
            if self._peers.may_sync(peer, journal):
                takers.append(Taker(number, peer))
        return sorted(takers)

    def advance(self, journal: str) -> Iterator[None]:
        """Store what the peers have confirmed. Other work may run whenever this yields.

        A confirmation only counts once two consecutive calls have seen it. A peer with a hole in a
        log reports the log's full size, and asks for the hole a moment later. Each such request
        lowers its confirmed size again.
        """
        for stored, peer in self.takers(journal):
            number = stored
            has_more = True
            while has_more and (link := self._link(peer, journal)):
                number, has_more = self._confirmed_after(link, journal, number)
                if has_more:
                    yield
            settled = min(number, self._reached.get((journal, peer), 0))
            self._reached[journal, peer] = number
            if settled > stored:
                position = JournalFeed(self._db, journal).position_of(settled)
                sql = "UPDATE relay_positions SET position = ? WHERE journal = ? AND peer = ?"
                with self._db.transaction():
                    self._db.execute(sql, (str(position), journal, peer))
                yield

    def _confirmed_after(self, link: JournalLink, journal: str, number: int) -> tuple[int, bool]:
        """Move `number` past the next confirmed arrivals, and return whether more may follow."""
        ranges = self._store.arrivals.after(journal, number, RANGES_MAX)
        for last, log_id, start, stop in ranges:
            lacking = stop - max(start, link.progress.size_of(log_id))
            if lacking > 0 and self._wants(link, log_id):
                return max(number, last - lacking), False
            number = last
        return number, len(ranges) == RANGES_MAX

    def first_held(self, log: Log, end: int, takers: Sequence[Taker]) -> tuple[int, bytes] | None:
        """Return the first entry before `end` that a peer still needs, and that peer."""
        author = self._store.authors.node_of(log.name.author)
        others = [taker for taker in takers if taker.peer != author]
        if not others:
            return None
        held = []
        first = self._store.arrivals.first_after(log.row, others[0].number, end)
        if first is not None:
            held.append((first, others[0].peer))
        # A peer fetches an entry's files after it has confirmed the entry.
        peers = {taker.peer for taker in others}
        for seq, peer in files_to_relay(self._db, log.id, end):
            link = self._link(peer, log.name.journal)
            if peer in peers and (link is None or self._wants(link, log.id)):
                held.append((seq, peer))
        return min(held, default=None)

    def _link(self, peer: bytes, journal: str) -> JournalLink | None:
        """Return the peer's latest link in this run, if it has carried all writers of `journal`."""
        link = self._sharing.links.get(peer) or self._peers.former.get(peer)
        return link if link and journal in link.sends_all and journal in link.journals else None

    def _wants(self, link: JournalLink, log_id: bytes) -> bool:
        """Return False for a log that the peer refuses, or that has forked and may never match."""
        log = self._store.log(log_id)
        return log is not None and log.frozen_at is None and self._sharing.is_shared(link, log.name)
