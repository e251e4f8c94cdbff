"""Tell a writer which of its entries this node has. `delivered.py` is the writer's side.

A writer's `AskHeld` names a log and the size that it waits for. This node answers immediately. If
the log is still shorter or has gaps, the question stays open, and this node answers again when the
log reaches that size or its gaps change. The writer therefore does not have to poll, and a long
transfer does not cause an answer for each batch. A question that is dropped because of a limit is
treated like a lost message: the writer repeats it.

An answer may list too many gaps, but never too few.
"""

from itertools import chain
from typing import Final

from sync.journal.link import AwaitedLog, JournalLink
from sync.journal.messages import DISCARDED_MAX, GAPS_MAX, AskHeld, Effect, HeldEntries
from sync.journal.sharing import Sharing
from sync.journal.spans import merged
from sync.journal.store import JournalStore
from sync.journal.tables.discards import DiscardTable

AWAITED_MAX: Final = 256  # logs per peer whose changes are reported
ANSWERS_MAX: Final = 8_192  # per peer and budget period; more than a disk confirms in that time
DISCARDED_AN_ANSWER: Final = 8  # reading this many indexes costs as much as one more answer


class HeldAnswers:
    """Handles `AskHeld`."""

    def __init__(self, store: JournalStore, sharing: Sharing) -> None:
        self._store = store
        self._db = store.database
        self._sharing = sharing
        self._discards = DiscardTable(store.database)

    def answer(self, link: JournalLink, question: AskHeld) -> list[Effect]:
        link.budget.held_answers += 1
        if link.budget.held_answers > ANSWERS_MAX:
            return []
        link.awaited[question.log] = AwaitedLog(question.size)
        effects = self._report(link, question.log)
        if len(link.awaited) > AWAITED_MAX:
            del link.awaited[next(iter(link.awaited))]
        return effects

    def report_arrival(self, log_id: bytes) -> list[Effect]:
        """Answer again if the log now has the size that a peer asked for, or different gaps."""
        links = (link for link in self._sharing.links.values() if log_id in link.awaited)
        return [effect for link in links for effect in self._report(link, log_id)]

    def _report(self, link: JournalLink, log_id: bytes) -> list[Effect]:
        awaited = link.awaited.pop(log_id)
        held = self._held(link, log_id)
        link.budget.held_answers += len(held.discarded) // DISCARDED_AN_ANSWER
        reported = AwaitedLog(awaited.size, held.size >= awaited.size, held.gaps)
        if not reported.is_reached or held.gaps:
            link.awaited[log_id] = reported
        return [] if reported == awaited else [link.send_effect(held)]

    def _held(self, link: JournalLink, log_id: bytes) -> HeldEntries:
        log = self._store.shared_log(log_id, link.journals)
        if log is None or log.disputed or self._store.authors.node_of(log.name.author) != link.peer:
            return HeldEntries(log_id, 0, 0, ())
        # A tombstone that no erasure accounts for stands for a withheld entry, which is a gap too.
        gaps = self._db.rows(
            "SELECT max(start, ?2), stop FROM journal_holes WHERE log = ?1 AND stop > ?2"
            " UNION ALL SELECT seq, seq + 1 FROM journal_tombstones INDEXED BY journal_withheld"
            " WHERE log = ?1 AND NOT is_erased ORDER BY 1 LIMIT ?3",
            (log.row, log.removed, GAPS_MAX),
        )
        if len(gaps) == GAPS_MAX:  # there may be more, so leave the rest of the log unconfirmed
            gaps.append((gaps[-1][0], log.size))
        discarded = self._discards.latest(link.peer, log_id, DISCARDED_MAX + 1)
        if len(discarded) > DISCARDED_MAX:  # leave unconfirmed what the list cannot cover
            gaps.append((0, discarded.pop(0) + 1))
        bounds = tuple(chain.from_iterable(merged(gaps)))
        return HeldEntries(log_id, log.size, log.removed, bounds, tuple(discarded))
