"""Store which entries of this node and its agents each direct peer has on its disk.

`wait_synced` rests on these facts (see `features/journal/delivery.py`). A caller may delete its own
data once they say "delivered", so an entry that is in any doubt counts as not delivered.

For each peer and own log, the table `delivered_logs` has a `PeerCopy`: the peer has every entry
below a size, except for a list of gaps. The table outlives links and restarts.

Reconciliation already tells this node the size of each log on the peer (`progress.py`), at no extra
cost. But a size is not enough, for three reasons:

- The peer may have gaps below it, because it got the log from a node that had removed old entries.
- The peer may have discarded an entry and stored a tombstone instead (`tables/discards.py`).
- The size only arrives with the next digest, which is too late for a caller that waits.

A copy is therefore updated in one of two ways:

1. From a size, in `save_progress`. This requires that the first two cannot apply: this node sent
   entries of the log on the current link, it has no gap of its own after the stored copy, and the
   peer has never discarded one of its entries. That is the usual case, and it needs no message.
2. From an answer, in `note_held`. This node sends `AskHeld` in every other case, and whenever a
   caller waits. The peer's `HeldEntries` (see `held_answers.py`) replaces the stored copy.

A confirmation can also become false, because the peer may be restored from a backup. This node
notices that when the peer requests entries that it had confirmed. `note_want` then marks the copy
as doubted from the requested index on, and asks. Only the peer's answer ends the doubt.

Spec: docs/spec/journal.md, "Confirming delivery".
"""
# ruff: noqa: S608 - only constants are interpolated into SQL

import json
from collections.abc import Callable, Iterable
from itertools import chain, islice
from typing import Final, NamedTuple

from sync.hook import Hook
from sync.journal.entry import is_erasures
from sync.journal.link import DeliveryPhase, JournalLink
from sync.journal.messages import AskHeld, Digest, Effect, HeldEntries, Want
from sync.journal.sharing import Sharing
from sync.journal.spans import Span, merged
from sync.journal.store import JournalStore
from sync.journal.tables.discards import DiscardTable
from sync.journal.tables.rows import Log
from sync.journal.tables.schema import JOURNAL_ID
from sync.journal.unsynced import CHECKED_MAX

# The value in `JournalLink.undelivered` that has `save_progress` examine a log at the next digest.
_UNEXAMINED: Final = 0
_OWN_AUTHORS: Final = "(SELECT ?1 UNION SELECT author FROM journal_attestations WHERE node = ?1)"


class PeerCopy(NamedTuple):
    """What a peer has confirmed of one log.

    Attributes:
        size: The peer has the entries below this index, except for those in `gaps`.
        doubted_from: If it is set, this node waits for the peer's answer about the log. Until then,
            no entry from this index on counts as confirmed.
    """

    size: int
    gaps: list[Span]
    doubted_from: int | None = None

    @property
    def is_doubted(self) -> bool:
        return self.doubted_from is not None

    @property
    def end(self) -> int:
        """The index from which no entry counts as confirmed."""
        return self.size if self.doubted_from is None else min(self.size, self.doubted_from)

    def has(self, seq: int) -> bool:
        return seq < self.end and not any(start <= seq < stop for start, stop in self.gaps)

    def lacking(self, size: int) -> list[Span]:
        """Return the unconfirmed entries of a log that has `size` entries on this node."""
        if not self.gaps:  # the usual case, once for each of thousands of logs
            return [(self.end, size)] if self.end < size else []
        return merged([*self.gaps, (self.end, size)])


class DeliveredLogs:
    """Maintains each peer's copies of own logs. Methods that take a link need a transaction."""

    def __init__(self, store: JournalStore, sharing: Sharing, me: bytes) -> None:
        self._store = store
        self._db = store.database
        self._sharing = sharing
        self._me = me
        self.discards = DiscardTable(store.database)
        self.on_change: Hook[[], None] = Hook(lambda: None)  # it must not use the engine

    def own_log(self, log_id: bytes) -> Log | None:
        """Return a log that this node or one of its agents wrote, unless it holds erasures."""
        sql = (
            "SELECT 1 FROM journal_logs WHERE key = ?2"
            f" AND (run IS NOT NULL OR author IN {_OWN_AUTHORS})"
        )
        log = self._store.log(log_id) if self._db.value(sql, (self._me, log_id)) else None
        return None if log is None or is_erasures(log.name.journal) else log

    def copy_of(self, peer: bytes, log_id: bytes) -> PeerCopy:
        sql = "SELECT size, gaps, doubted_from FROM delivered_logs WHERE peer = ? AND log = ?"
        return _copy(*self._db.row(sql, (peer, log_id)) or ())

    def lacking(self, peer: bytes, journal: str) -> dict[bytes, list[Span]]:
        """Return the own entries that `peer` has not confirmed, by log, the newest log first."""
        rows = self._db.rows(
            "SELECT key, l.size, d.size, gaps, doubted_from"
            " FROM journal_logs l INDEXED BY journal_logs_author"
            " LEFT JOIN delivered_logs d ON peer = ?2 AND log = key"
            f" WHERE author IN {_OWN_AUTHORS} AND journal = {JOURNAL_ID}"
            " AND (coalesce(d.size, 0) < l.size OR gaps <> '[]' OR doubted_from IS NOT NULL)"
            " ORDER BY l.id DESC",
            (self._me, peer, journal),
        )
        return {key: _copy(*copy).lacking(size) for key, size, *copy in rows}

    def backlogs(self, peer: bytes, is_tracked: Callable[[str], bool]) -> dict[str, int]:
        """Count the stored own entries after the last that `peer` confirmed, by journal.

        Release 0.9 stored no confirmations, so a journal without one counts only if `is_tracked`.
        """
        rows = self._db.rows(
            "SELECT (SELECT name FROM journal_names WHERE id = l.journal), count(d.size),"
            " sum(max(0, l.size - max(coalesce(d.size, 0), whole_from)))"
            " FROM journal_logs l INDEXED BY journal_logs_author"
            " LEFT JOIN delivered_logs d ON peer = ?2 AND log = key"
            f" WHERE author IN {_OWN_AUTHORS} GROUP BY l.journal",
            (self._me, peer),
        )
        return {name: count for name, confirmed, count in rows if confirmed or is_tracked(name)}

    def ask(self, peer: bytes, log_ids: Iterable[bytes], *, again: bool = False) -> list[Effect]:
        """Ask a connected peer about own logs. A question is only repeated with `again`."""
        link = self._sharing.links.get(peer)
        if link is None:
            return []
        effects: list[Effect] = []
        for log in map(self._store.log, islice(log_ids, CHECKED_MAX)):
            if not (log and self._sharing.is_shared(link, log.name)):
                continue
            if log.size and (again or link.asked_held.get(log.id) != log.size):
                link.asked_held[log.id] = log.size
                effects.append(link.send_effect(AskHeld(log.id, log.size)))
        return effects

    def ask_refusing(self, link: JournalLink, log: Log) -> Effect:
        """Ask a peer about a log whose author it refuses. Its copy is doubted until it answers."""
        copy = self.copy_of(link.peer, log.id)
        self._keep(link, log, copy._replace(doubted_from=copy.end))
        link.asked_held[log.id] = log.size
        return link.send_effect(AskHeld(log.id, log.size))

    def note_growth(self, log: Log) -> None:
        """Record that an own log has new entries, which each connected peer has yet to confirm."""
        for link in self._sharing.links.values():
            if link.delivery is DeliveryPhase.TRACKING and log.name.journal in link.mine:
                link.undelivered.setdefault(log.id, _UNEXAMINED)

    def save_progress(self, link: JournalLink, digest: Digest) -> list[Effect]:
        """Store the sizes that the peer has confirmed, and ask about those that may hide a gap."""
        if link.delivery is DeliveryPhase.AWAITING_DIGEST:
            logs = (self.lacking(link.peer, journal) for journal in sorted(link.journals))
            link.undelivered = dict.fromkeys(chain.from_iterable(logs), _UNEXAMINED)
            link.delivery = DeliveryPhase.TRACKING
            self.on_change()
        size_of = link.progress.size_of
        grown = (log_id for log_id, size in link.undelivered.items() if size_of(log_id) > size)
        unsure = []
        for log_id in list(islice(grown, CHECKED_MAX)):
            link.undelivered[log_id] = size_of(log_id)
            if (log := self._store.log(log_id)) is None:
                continue
            copy = self.copy_of(link.peer, log_id)
            size = min(size_of(log_id), log.size)
            was_sent = log_id in link.pushed or log_id in link.answered
            is_whole = was_sent and copy.size >= log.whole_from and not digest.has_discarded
            if not is_whole:
                unsure.append(log_id)
                link.undelivered[log_id] = _UNEXAMINED  # ask again if the answer is lost
                continue
            if size > copy.size:
                self._keep(link, log, copy._replace(size=size))
            if copy.is_doubted:
                unsure.append(log_id)
        return self.ask(link.peer, unsure, again=True)

    def note_want(self, link: JournalLink, want: Want) -> list[Effect]:
        """Doubt the entries that the peer requests because of a gap or a restore."""
        log = self._shared_log(link, want.log) if want.until is None else None
        if log is None:
            return []
        copy = self.copy_of(link.peer, log.id)
        is_for_gap = want.fills_hole or want.is_withheld
        if want.start >= (log.size if is_for_gap else copy.size):
            return []  # for example, an ordinary request for entries that were never confirmed
        if is_for_gap and any(start <= want.start < stop for start, stop in copy.gaps):
            return self.ask(link.peer, [log.id])  # the peer will report when it has filled the gap
        self._keep(link, log, copy._replace(doubted_from=min(want.start, copy.end)))
        return self.ask(link.peer, [log.id], again=True)

    def note_held(self, link: JournalLink, held: HeldEntries, now_ms: int) -> None:
        """Replace the stored copy with the peer's answer, which also ends any doubt."""
        log = self._shared_log(link, held.log)
        if log is None or log.id not in link.asked_held:
            return
        copy = self.copy_of(link.peer, log.id)
        # The answer does not cover the entries that the peer's retention has removed, because the
        # peer no longer knows which of them it once had. Their known gaps therefore stay.
        earlier = merged([*copy.gaps, (copy.end, log.whole_from)], held.removed)
        size = min(held.size, log.size)
        link.progress.confirm(log.id, size, now_ms)
        gaps = zip(held.gaps[::2], held.gaps[1::2], strict=True)
        self.discards.keep(link.peer, log.id, [seq for seq in held.discarded if seq < size])
        self._keep(link, log, PeerCopy(size, [*earlier, *gaps]))

    def _shared_log(self, link: JournalLink, log_id: bytes) -> Log | None:
        log = self.own_log(log_id)
        return log if log and log.name.journal in link.journals else None

    def _keep(self, link: JournalLink, log: Log, copy: PeerCopy) -> None:
        """Store `copy`, and wake the callers that wait."""
        gaps = json.dumps(merged(copy.gaps, copy.size))
        row = (link.peer, log.id, copy.size, gaps, copy.doubted_from)
        self._db.execute("REPLACE INTO delivered_logs VALUES (?, ?, ?, ?, ?)", row)
        if link.delivery is DeliveryPhase.TRACKING:
            link.undelivered[log.id] = copy.end
            if copy.end >= log.size:
                del link.undelivered[log.id]
        self.on_change()


def _copy(size: int | None = 0, gaps: str | None = "", doubted_from: int | None = None) -> PeerCopy:
    return PeerCopy(size or 0, list(map(tuple, json.loads(gaps))) if gaps else [], doubted_from)
