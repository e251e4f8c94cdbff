"""Compare logs with a peer, to find missing entries and forks."""

import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final

from identity.errors import IdentityError
from sync.clock import Moment
from sync.errors import JournalError
from sync.journal import messages
from sync.journal.fork_search import ForkLocated, ForkSearch, Outcome, UnsignedEntries, leaf_at
from sync.journal.link import KNOWN_MAX, JournalLink, TallyVerdict
from sync.journal.messages import Effect, Misbehaved, Row
from sync.journal.ranges import RangeSearch
from sync.journal.sharing import Comparison, Sharing, parts, rows_to_send
from sync.journal.store import JournalStore
from sync.journal.summaries import tag
from sync.journal.tables.discards import DiscardTable
from sync.journal.tables.rows import Log
from sync.journal.tallies import JournalTallies
from sync.journal.transfer import EntryTransfer
from sync.journal.wants import Wants

RECONCILE_S: Final = 10.0
JITTER: Final = 0.2  # so that nodes do not all reconcile at the same moment
SOON_S: Final = 0.2  # delay before reconciling after a full link drains
# With many logs, wait this long per row instead. Reading a row takes about 1% of that.
SOON_ROW_S: Final = 0.001


@dataclass(eq=False, repr=False)
class JournalReconciler:
    """Handles the messages that compare logs, and lets `transfer` request what is missing."""

    store: JournalStore
    sharing: Sharing
    transfer: EntryTransfer
    wants: Wants
    ranges: RangeSearch
    search: ForkSearch
    tallies: JournalTallies
    me: bytes
    jitter: Callable[[], float]

    def next_reconcile(self, now: Moment) -> float:
        spread = (2 * self.jitter() - 1) * JITTER
        return now.mono_s + RECONCILE_S * (1 + spread)

    def reconcile_soon(self, peer: bytes, now: Moment) -> None:
        link = self.sharing.links.get(peer)
        if link is not None:
            link.quiet_digests.reset()
            pause_s = max(SOON_S, link.rows * SOON_ROW_S)
            soon = now.mono_s + pause_s * (1 + self.jitter())
            link.reconcile_at = min(link.reconcile_at, soon)

    def ask_level(self, peer: bytes) -> list[Effect]:
        link = self.sharing.links.get(peer)
        if link is None:
            return []
        link.is_level = False
        if link.theirs is None or self.wants.is_asking(peer):
            return []  # a digest will be sent anyway, or is certain to differ
        return [link.send_effect(self._digest(link, self.sharing.comparison(link), asks=True))]

    def _digest(
        self, link: JournalLink, comparison: Comparison, *, asks: bool = False
    ) -> messages.Digest:
        tally = self.tallies.hash_for(link, comparison)
        discards = DiscardTable(self.store.database)
        has_discarded = discards.has_any_of(link.peer)
        digest = comparison.rows.digest(link.digest_prefix)
        return messages.Digest(digest, asks, tally, has_discarded)

    def is_quiet_turn(self, link: JournalLink, now: Moment) -> bool:
        """Return whether a metered link sends its periodic digest now."""
        digest = self._digest(link, self.sharing.comparison(link))
        state = _quiet_state(digest.digest, is_same=digest.tally == link.tally.peer_hash)
        return link.quiet_digests.take_turn(state, now.mono_s)

    def on_names(self, link: JournalLink, names: tuple[str, ...]) -> list[Effect]:
        self.sharing.on_change(link.peer)
        first = link.theirs is None
        link.theirs = frozenset(names)
        link.reset_delivery()
        link.tally.note_new_terms()
        link.names_owed = not link.may_look(link.rows + len(names))
        if link.names_owed:
            return []
        # The peer's policy may have changed, so offer the authors that it refused again, with their
        # attestations.
        link.refused.clear()
        link.attested.clear()
        mine = self.sharing.names(link.peer, names)
        effects: list[Effect] = []
        if mine != link.mine or (not first and not link.budget.names_answered):
            # If the peer repeats its message, our reply may have been lost. Reply only once per
            # budget period, so that two nodes cannot loop.
            link.budget.names_answered = True
            link.mine = mine
            effects.append(self.sharing.send_names(link))
        return [*effects, link.send_effect(self._digest(link, self.sharing.comparison(link)))]

    def periodic_digest(self, link: JournalLink, now: Moment, *, must_ask: bool = False) -> Effect:
        """Build a digest, which requests a response if `must_ask` or anything is unconfirmed.

        A peer does not otherwise respond to a digest that matches its own.
        """
        comparison = self.sharing.comparison(link)
        link.progress.last_unconfirmed = link.progress.unconfirmed(comparison.rows)
        is_pending = link.tally.verdict is TallyVerdict.PENDING
        is_unsure = must_ask or link.progress.last_unconfirmed > 0 or is_pending
        digest = self._digest(link, comparison, asks=is_unsure)
        if digest.wants_answer:
            link.progress.ask(digest.digest, comparison.rows, now.mono_s)
        return link.send_effect(digest)

    def on_digest(self, link: JournalLink, theirs: messages.Digest, now: Moment) -> list[Effect]:
        if not link.may_look(link.rows):
            return []
        comparison = self.sharing.comparison(link)
        rows = comparison.rows
        mine = self._digest(link, comparison)
        if link.stall.is_due(_disagreement(link, mine, theirs), now.mono_s):
            return [self.sharing.send_names(link)]
        if mine.digest == theirs.digest:
            answer: list[Effect] = [link.send_effect(mine)] if theirs.wants_answer else []
            return answer + self._on_match(link, comparison, theirs, now)
        link.tally.verdict = TallyVerdict.PENDING
        link.progress.answered(theirs.digest, now.wall_ms)
        if self.ranges.begin(link, rows):
            return self.transfer.ask(now)
        # Only the side with the lower key sends its rows, to avoid exchanging them twice.
        if self.me > link.peer:
            return [link.send_effect(mine)]
        return [link.send_effect(have) for have in parts(list(rows))]

    def _on_match(
        self, link: JournalLink, comparison: Comparison, theirs: messages.Digest, now: Moment
    ) -> list[Effect]:
        rows = comparison.rows
        link.is_level = True
        self.ranges.end(link.peer)
        link.progress.confirm_all(rows, now.wall_ms)
        if len(rows) <= KNOWN_MAX:  # additional rows would be evicted immediately
            for row in rows:
                link.note_size(row.log, row.size)
        before = link.tally.verdict
        effects = self.tallies.on_match(link, comparison, theirs.tally, now)
        is_same = link.tally.verdict is TallyVerdict.SAME
        link.quiet_digests.note_match(_quiet_state(theirs.digest, is_same=is_same), now.mono_s)
        # The peer's digest makes ours unnecessary: idle links cost one message per period. Thanks
        # to the jitter, the two sides take turns, so each sees the other's tally now and then.
        link.reconcile_at = self.next_reconcile(now)
        if before not in (TallyVerdict.PENDING, link.tally.verdict) and not theirs.wants_answer:
            self.reconcile_soon(link.peer, now)  # the peer may not know of the change yet
        return effects

    def on_have(self, link: JournalLink, have: messages.Have, now: Moment) -> list[Effect]:
        if have.bounds is not None and have.bounds[0] == have.bounds[1] and not have.rows:
            if self.wants.is_asked(have.bounds[0], link.peer):  # see `Sharing.decline`
                self.wants.failed(have.bounds[0], link.peer)
            return self.transfer.ask(now)
        if not link.shared or not link.may_look(len(have.rows)):
            return []
        for row in have.rows:
            link.note_size(row.log, row.size)
        if have.bounds is None:
            for row in have.rows:
                link.progress.confirm(row.log, row.size, now.wall_ms)
            return self.on_rows(link, have.rows, now, prunes=True)
        mine = self.sharing.rows_within(link, *have.bounds)
        link.budget.looked += len(mine)
        link.progress.confirm_listed(have.bounds, have.rows, mine, now.wall_ms)
        effects: list[Effect] = []
        if not self.ranges.begin(link, mine) and (ahead := rows_to_send(mine, have)):
            effects.append(link.send_effect(messages.Have(tuple(ahead), None)))
        return effects + self.on_rows(link, mine.differing(have.rows), now)

    def on_rows(
        self, link: JournalLink, rows: Iterable[Row], now: Moment, *, prunes: bool = False
    ) -> list[Effect]:
        """Compare a peer's `rows` with the stored logs, and request what is missing."""
        effects: list[Effect] = []
        stored = []
        for row in rows if link.shared else ():
            log = self.store.shared_log(row.log, link.shared)
            if log is None:
                # Request even an empty log: a fork at its first entry has a proof.
                self.wants.note(row.log, link.peer, max(row.size, 1))
                continue
            if prunes and link.pushed.get(log.id, math.inf) <= row.size <= log.size:
                # PRUNE: the peer got these entries from another node first.
                self.sharing.set_eager(link, log, is_eager=False)
            effects += self._compare(link, log, row, now)
            stored.append(log.name)
        former_writers = len(link.former_writers)
        effects += self.sharing.note_listed(link, stored)
        if len(link.former_writers) > former_writers:
            self.reconcile_soon(link.peer, now)
        return effects + self.transfer.ask(now)

    def _compare(self, link: JournalLink, log: Log, row: Row, now: Moment) -> list[Effect]:
        if row.size == log.size and row.tag == tag(log):
            return []
        effects: list[Effect] = []
        if log.frozen_at is not None:
            effects.append(self.sharing.send_proof(link, log))
        common = min(row.size, log.size)
        if common and (log.disputed or (row.size == log.size and log.frozen_at is None)):
            # The histories differ, so search for the entry at which they forked.
            if self.transfer.is_closed_to(link, log):
                return effects
            probe = self.search.begin(link.peer, log, size=common, accuses=False, now_s=now.mono_s)
            if probe is not None:
                effects.append(link.send_effect(probe))
        elif row.size > log.size and (log.frozen_at is None or log.size < log.frozen_at):
            self.wants.note(row.log, link.peer, row.size)
        return effects

    # --- forks --------------------------------------------------------------------------------

    def on_probe(self, link: JournalLink, log_id: bytes, index: int) -> list[Effect]:
        log = self.store.log(log_id)
        if (
            log is None
            or not self.sharing.is_shared(link, log.name)
            or not link.budget.may_answer_probe()
        ):
            return []
        leaf = leaf_at(self.store, log, index)
        return [] if leaf is None else [link.send_effect(leaf)]

    def on_leaf(self, link: JournalLink, leaf: messages.Leaf, now: Moment) -> list[Effect]:
        try:
            outcome: Outcome = self.search.answer(link.peer, leaf, now.mono_s)
        except (JournalError, IdentityError) as failure:
            return [Misbehaved(link.peer, str(failure))]
        match outcome:
            case messages.Probe():
                return [link.send_effect(outcome)]
            case UnsignedEntries():
                return [Misbehaved(link.peer, "the peer's entries do not match the signed root")]
            case ForkLocated(proof):
                log = self.store.log(proof.log.id)
                assert log is not None
                if not self.store.forks.lacks(log, proof):
                    return []
                is_new = not self.store.forks.is_open(log)
                frozen = self.store.freeze(log, proof)
                return self.sharing.fork_found(frozen, proof.raw, is_new=is_new)
            case None:
                return []


def _disagreement(link: JournalLink, mine: messages.Digest, theirs: messages.Digest) -> object:
    """Return the part of two digests that differs, if a lost `Names` could be the cause."""
    if mine.digest != theirs.digest:
        return mine.digest, theirs.digest
    has_marks = link.my_terms.trimmed or link.my_terms.own_writers_only
    return (mine.tally, theirs.tally) if has_marks and mine.tally != theirs.tally else None


def _quiet_state(digest: bytes, *, is_same: bool) -> bytes:
    """Return what must change for a metered link to send a digest early.

    This omits the tally's hash, which on a hub changes with every entry that a station leaves out.
    """
    return digest + bytes([is_same])
