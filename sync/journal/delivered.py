"""Store which entries of this node and its agents each direct peer has.

Normally this only saves the sizes that `progress.py` has learned, and costs no message. But a size
says nothing about gaps, and waits for the next digest. So the peer is asked about a log if it may
have a gap there, if it has ever discarded an entry of this node, or if a caller waits.
Spec: docs/spec/journal.md.
"""
# ruff: noqa: S608 - only constants are interpolated into SQL

import json
from collections.abc import Callable, Iterable
from itertools import chain, islice
from typing import Final, NamedTuple

from sync.hook import Hook
from sync.journal.entry import SIZE_MAX, is_erasures
from sync.journal.link import JournalLink
from sync.journal.messages import (
    DISCARDED_MAX,
    GAPS_MAX,
    AskHeld,
    Digest,
    Effect,
    HeldEntries,
    Probe,
    Want,
)
from sync.journal.sharing import Sharing
from sync.journal.store import JournalStore
from sync.journal.tables.discards import DiscardTable
from sync.journal.tables.rows import Log
from sync.journal.tables.schema import JOURNAL_ID
from sync.journal.unsynced import CHECKED_MAX

Span = tuple[int, int]  # the first index, and the index after the last
AWAITED_MAX: Final = 256  # logs per peer whose changes are reported
ANSWERS_MAX: Final = 8_192  # per peer and budget period; more than a disk confirms in that time
DISCARDED_AN_ANSWER: Final = 8  # reading this many indexes costs as much as one more answer
_OWN_AUTHORS: Final = "(SELECT ?1 UNION SELECT author FROM journal_attestations WHERE node = ?1)"


class PeerCopy(NamedTuple):
    """A peer's copy of a log. Nothing counts from `doubted_from` on, until the peer answers."""

    size: int
    gaps: list[Span]
    doubted_from: int | None = None

    @property
    def end(self) -> int:
        return self.size if self.doubted_from is None else min(self.size, self.doubted_from)

    def has(self, seq: int) -> bool:
        return seq < self.end and not any(start <= seq < stop for start, stop in self.gaps)

    def lacking(self, size: int) -> list[Span]:
        if not self.gaps:  # the usual case, once for each of thousands of logs
            return [(self.end, size)] if self.end < size else []
        return _merged([*self.gaps, (self.end, size)])


class DeliveredLogs:
    """Handles `AskHeld` and `HeldEntries`. Methods that take a link need a transaction."""

    def __init__(self, store: JournalStore, sharing: Sharing, me: bytes) -> None:
        self._store = store
        self._db = store.database
        self._sharing = sharing
        self._me = me
        self.discards = DiscardTable(store.database)
        self.on_change: Hook[[], None] = Hook(lambda: None)  # it must not use the engine

    def own_log(self, log_id: bytes) -> Log | None:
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
        effects: list[Effect] = []
        link = self._sharing.links.get(peer)
        for log in map(self._store.log, islice(log_ids, CHECKED_MAX if link else 0)):
            if not (link and log and self._sharing.is_shared(link, log.name)):
                continue
            # An older peer answers a probe only if it has no gap from that index on.
            first = 0 if link.reads_held else max(self.copy_of(peer, log.id).end, log.whole_from)
            if first < log.size and (again or link.asked_held.get(log.id) != (first, log.size)):
                link.asked_held[log.id] = (first, log.size)
                question = AskHeld(log.id, log.size) if link.reads_held else Probe(log.id, first)
                effects.append(link.send_effect(question))
        return effects

    def ask_refusing(self, link: JournalLink, log: Log) -> Effect:
        """Ask a peer about a log whose author it refuses. Its copy is doubted until it answers."""
        copy = self.copy_of(link.peer, log.id)
        self._keep(link, log, copy._replace(doubted_from=copy.end))
        link.asked_held[log.id] = (0, log.size)
        return link.send_effect(AskHeld(log.id, log.size))

    def note_growth(self, log: Log) -> None:
        for link in self._sharing.links.values():
            if link.undelivered is not None and log.name.journal in link.mine:
                link.undelivered.setdefault(log.id, 0)

    def save_progress(self, link: JournalLink, digest: Digest) -> list[Effect]:
        """Store the sizes that the peer has confirmed, and ask about those that may hide a gap."""
        if link.undelivered is None:
            logs = (self.lacking(link.peer, journal) for journal in sorted(link.journals))
            link.undelivered = dict.fromkeys(chain.from_iterable(logs), 0)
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
            if link.reads_held and not is_whole:
                unsure.append(log_id)
                link.undelivered[log_id] = 0  # ask again if the answer is lost
                continue
            if size > copy.size:
                gaps = [*copy.gaps, (copy.size, log.whole_from)]
                self._keep(link, log, PeerCopy(size, gaps, copy.doubted_from))
            if copy.doubted_from is not None:
                unsure.append(log_id)
        return self.ask(link.peer, unsure, again=link.reads_held)

    def note_want(self, link: JournalLink, want: Want) -> list[Effect]:
        """Doubt the entries that the peer requests because of a gap or a restore."""
        log = self._shared_log(link, want.log) if want.until is None else None
        if log is None:
            return []
        copy = self.copy_of(link.peer, log.id)
        if want.start >= (log.size if want.fills_hole or want.is_withheld else copy.size):
            return []
        is_known = any(start <= want.start < stop for start, stop in copy.gaps)
        if is_known and (want.fills_hole or want.is_withheld):
            return self.ask(link.peer, [log.id])
        self._keep(link, log, copy._replace(doubted_from=min(want.start, copy.end)))
        return self.ask(link.peer, [log.id], again=True)

    def note_held(self, link: JournalLink, held: HeldEntries, now_ms: int) -> None:
        log = self._shared_log(link, held.log)
        if log is None or log.id not in link.asked_held:
            return
        copy = self.copy_of(link.peer, log.id)
        # The peer no longer knows which of the entries that it has trimmed it once had.
        earlier = _merged([*copy.gaps, (copy.end, log.whole_from)], held.removed)
        size = min(held.size, log.size)
        link.progress.confirm(log.id, size, now_ms)
        gaps = zip(held.gaps[::2], held.gaps[1::2], strict=True)
        self.discards.keep(link.peer, log.id, [seq for seq in held.discarded if seq < size])
        self._keep(link, log, PeerCopy(size, [*earlier, *gaps]))

    def note_leaf(self, link: JournalLink, log_id: bytes, span: Span) -> None:
        """Record an older peer's answer to a probe, which shows that it has `span`."""
        log = self._shared_log(link, log_id)
        if log is None or link.reads_held or link.asked_held.get(log_id, (-1,))[0] != span[0]:
            return
        copy = self.copy_of(link.peer, log_id)
        size = min(max(span[1], link.progress.size_of(log_id)), log.size)
        self._keep(link, log, PeerCopy(size, copy.lacking(span[0])))

    def _shared_log(self, link: JournalLink, log_id: bytes) -> Log | None:
        log = self.own_log(log_id)
        return log if log and log.name.journal in link.journals else None

    def _keep(self, link: JournalLink, log: Log, copy: PeerCopy) -> None:
        gaps = json.dumps(_merged(copy.gaps, copy.size))
        row = (link.peer, log.id, copy.size, gaps, copy.doubted_from)
        self._db.execute("REPLACE INTO delivered_logs VALUES (?, ?, ?, ?, ?)", row)
        if link.undelivered is not None:
            link.undelivered[log.id] = copy.end
            if copy.end >= log.size:
                del link.undelivered[log.id]
        self.on_change()

    # --- the receiving side -------------------------------------------------------------------

    def answer(self, link: JournalLink, question: AskHeld) -> list[Effect]:
        link.budget.held_answers += 1
        if link.budget.held_answers > ANSWERS_MAX:
            return []
        link.awaited[question.log] = (question.size, None)
        effects = self._report(link, question.log)
        if len(link.awaited) > AWAITED_MAX:
            del link.awaited[next(iter(link.awaited))]
        return effects

    def report_arrival(self, log_id: bytes) -> list[Effect]:
        """Answer again if the log now has the size that a peer asked for, or different gaps."""
        links = (link for link in self._sharing.links.values() if log_id in link.awaited)
        return [effect for link in links for effect in self._report(link, log_id)]

    def _report(self, link: JournalLink, log_id: bytes) -> list[Effect]:
        size, reported = link.awaited.pop(log_id)
        held = self._held(link, log_id)
        state = (held.size >= size, held.gaps)
        link.budget.held_answers += len(held.discarded) // DISCARDED_AN_ANSWER
        if held.size < size or held.gaps:
            link.awaited[log_id] = (size, state)
        return [] if state == reported else [link.send_effect(held)]

    def _held(self, link: JournalLink, log_id: bytes) -> HeldEntries:
        log = self._store.shared_log(log_id, link.journals)
        if log is None or log.disputed or self._store.authors.node_of(log.name.author) != link.peer:
            return HeldEntries(log_id, 0, 0, ())
        gaps = self._db.rows(
            "SELECT max(start, ?2), stop FROM journal_holes WHERE log = ?1 AND stop > ?2"
            " UNION ALL SELECT seq, seq + 1 FROM journal_tombstones INDEXED BY journal_withheld"
            " WHERE log = ?1 AND NOT is_erased ORDER BY 1 LIMIT ?3",
            (log.row, log.removed, GAPS_MAX),
        )
        if len(gaps) == GAPS_MAX:
            gaps.append((gaps[-1][0], log.size))
        discarded = []
        if link.reads_tallies:
            discarded = self.discards.latest(link.peer, log_id, DISCARDED_MAX + 1)
        if len(discarded) > DISCARDED_MAX:  # leave unconfirmed what the list cannot cover
            gaps.append((0, discarded.pop(0) + 1))
        bounds = tuple(chain.from_iterable(_merged(gaps)))
        return HeldEntries(log_id, log.size, log.removed, bounds, tuple(discarded))


def _copy(size: int | None = 0, gaps: str | None = "", doubted_from: int | None = None) -> PeerCopy:
    return PeerCopy(size or 0, list(map(tuple, json.loads(gaps))) if gaps else [], doubted_from)


def _merged(spans: Iterable[Span], end: int = SIZE_MAX) -> list[Span]:
    """Return at most GAPS_MAX sorted, separate spans that cover `spans` up to `end`."""
    merged: list[Span] = []
    for start, stop in sorted((start, min(stop, end)) for start, stop in spans):
        if start >= stop:
            continue
        if merged and (start <= merged[-1][1] or len(merged) == GAPS_MAX):
            merged[-1] = (merged[-1][0], max(stop, merged[-1][1]))
        else:
            merged.append((start, stop))
    return merged
