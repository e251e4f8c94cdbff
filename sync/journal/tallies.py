"""Find out whether a peer shows the same entries as this node, once their digests match.

A digest compares only the authors that both sides accept, and ignores what is erased or hidden. A
*tally* covers the rest, with one row for each author that it concerns (`shown.py`). Each digest
carries the hash of its sender's tally, so both sides learn *that* they differ without a message of
their own. They learn *how* by asking for the rows:

    Digest matches ─┬─ equal hashes ──────────────────────────────▶ SAME
                    └─ different hashes ─▶ DIFFERENT ─▶ AskTally ─▶ TallyReply ─▶ differences

A tally is a peer's claim. It changes what this node reports, and it can end a permit early, but it
never changes an entry. Spec: docs/spec/tallies.md.
"""

from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from sync.clock import Moment
from sync.hook import Hook
from sync.journal.differences import OTHERS, Difference, OwnTally, compare_tallies
from sync.journal.entry import SIZE_MAX, is_erasures
from sync.journal.link import JournalLink, TallyVerdict
from sync.journal.messages import (
    COUNTING,
    FINGERPRINT_BYTES,
    AskTally,
    Cause,
    Effect,
    TallyReply,
    TallyRow,
)
from sync.journal.peers import BACKLOG_LOGS_MAX, JournalPeers
from sync.journal.sharing import Comparison, Sharing
from sync.journal.shown import WHOLLY_SHOWN, Measure, Shown, ShownEntries
from sync.journal.store import JournalStore
from sync.journal.terms import JournalNode
from sync.journal.wants import Wants

ASK_S: Final = 60.0  # between requests for a tally, which can have 35 KB
# The pause doubles up to this while only the numbers change. Otherwise each station of a star would
# fetch the counts of all others every minute, which costs five times its other traffic.
ASK_MAX_S: Final = 3_600.0
ASK_FOR_CALLER_S: Final = 1.0  # the pause while a command waits, so that it shows what it just did
IN_JOURNAL_MAX: Final = 1_024  # stored differences that a read of one journal examines
TALLY_LOOK_ROWS: Final = 1_024  # the cost of sending or reading a tally, in the peer's work budget
_REPEATS_MAX: Final = 6  # enough to reach ASK_MAX_S
_EMPTY: Final = TallyReply()


class JournalTallies:
    """Handles tallies, and answers questions about them. Handlers need a transaction.

    Attributes:
        is_quiet: Returns whether the link to a peer is metered.
        on_change: Called with a journal in which the entries that this node lacks have changed,
            before the commit. It must not use the engine.
    """

    def __init__(
        self, store: JournalStore, sharing: Sharing, peers: JournalPeers, wants: Wants, me: bytes
    ) -> None:
        self._store = store
        self._sharing = sharing
        self._peers = peers
        self._wants = wants
        self._me = me
        self._shown = ShownEntries(store, sharing.logs)
        self.counting: set[bytes] = set()  # peers for which this node's tally needs another step
        self.is_quiet: Hook[[bytes], bool] = Hook(lambda _peer: False)
        self.on_change: Hook[[str], None] = Hook(lambda _journal: None)

    # --- this node's tally --------------------------------------------------------------------

    def own_tally(self, link: JournalLink, comparison: Comparison) -> OwnTally | None:
        """Return this node's tally for `link`, or None if it needs another step."""
        self._shown.begin_step()
        logs = self._sharing.logs
        trimmed = link.my_terms.trimmed | link.their_terms.trimmed
        sums: dict[JournalNode, Shown] = {}
        left_out: dict[JournalNode, int] = {}
        for source in (*comparison.left_out, *(logs.irregular.keys() & comparison.compared)):
            author = JournalNode(source.journal, source.node)
            is_compared = source in comparison.compared
            if is_erasures(source.journal) or (not is_compared and self._is_stranger(link, author)):
                continue
            shown = self._shown.of(source, Measure(is_compared, source.journal in trimmed))
            if shown is None:
                return None
            sums[author] = sums.get(author, WHOLLY_SHOWN).plus(shown)
            if not is_compared:
                left_out[author] = left_out.get(author, 0) + logs.sizes[source]
        return OwnTally(
            {author: _row(author, shown, left_out.get(author, 0)) for author, shown in sums.items()}
        )

    def _is_stranger(self, link: JournalLink, author: JournalNode) -> bool:
        if author.node in (self._me, link.peer):
            return False
        return link.my_terms.is_stranger(author) or link.their_terms.is_stranger(author)

    def hash_for(self, link: JournalLink, comparison: Comparison) -> bytes | None:
        """Return the value for `Digest.tally`."""
        mine = self.own_tally(link, comparison)
        if mine is None:
            self.counting.add(link.peer)
            return COUNTING
        return mine.hash

    def step(self, now: Moment) -> None:
        """Continue one unfinished tally, and compare it as soon as it is complete."""
        link = self._sharing.links.get(self.counting.pop())
        if link and self.hash_for(link, self._sharing.comparison(link)) != COUNTING:
            link.quiet_digests.reset()
            link.reconcile_at = min(link.reconcile_at, now.mono_s)

    def keep_marks(self, link: JournalLink) -> None:
        """Store the peer's marks when a digest arrives.

        Its first `Names` has none, because it did not yet know this node's features. Any correction
        precedes its first digest.
        """
        if link.theirs is not None and not link.are_marks_stored:
            link.are_marks_stored = True
            marks = {name: link.their_terms.marks_of(name) for name in link.theirs}
            marked = {name: bits for name, bits in marks.items() if bits}
            self._store.differences.keep_marks(link.peer, marked)
            self._store.differences.end_read_only(link.peer, marks)

    # --- messages -----------------------------------------------------------------------------

    def on_match(
        self, link: JournalLink, comparison: Comparison, peer_hash: bytes | None, now: Moment
    ) -> list[Effect]:
        """Compare the tallies, after a digest that matches `comparison` and has `peer_hash`."""
        state = link.tally
        state.peer_hash = peer_hash
        mine = self.own_tally(link, comparison)
        if mine is None:
            self.counting.add(link.peer)
        if mine is None or peer_hash == COUNTING:
            state.verdict = TallyVerdict.PENDING
            return []
        state.verdict = TallyVerdict.SAME if mine.hash == peer_hash else TallyVerdict.DIFFERENT
        state.own_hash = mine.hash
        state.is_explained = False
        if state.verdict is TallyVerdict.SAME:
            return self._settle(link, [], now)
        theirs = _EMPTY if peer_hash is None else state.answer
        if theirs is not None and theirs.hash == peer_hash:
            link.budget.looked += len(theirs.rows)
            return self._settle(link, self._compare(link, mine, theirs), now)
        return self._ask(link, now)

    def ask_for_caller(self, link: JournalLink, now: Moment) -> list[Effect]:
        """Request the rows that explain a known difference, or the next one that is found."""
        state = link.tally
        state.is_awaited = True
        is_needed = state.verdict is TallyVerdict.DIFFERENT and not state.is_explained
        return self._ask(link, now) if is_needed else []

    def _ask(self, link: JournalLink, now: Moment) -> list[Effect]:
        state = link.tally
        # Only the rows can start or end a permit, which is worth their bytes on any link.
        has_permit = bool(self._store.permits.of(link.peer))
        if self.is_quiet(link.peer) and not (state.is_awaited or has_permit):
            return []
        pause_s = ASK_S if has_permit else min(ASK_S * 2**state.repeats, ASK_MAX_S)
        if now.mono_s - state.asked_at < (ASK_FOR_CALLER_S if state.is_awaited else pause_s):
            return []
        state.asked_at = now.mono_s
        state.is_asking = True
        state.is_awaited = False
        return [link.send_effect(AskTally())]

    def answer(self, link: JournalLink) -> list[Effect]:
        if not link.may_look(link.rows + TALLY_LOOK_ROWS):
            return []
        mine = self.own_tally(link, self._sharing.comparison(link))
        return [] if mine is None else [link.send_effect(mine.message())]

    def on_tally(self, link: JournalLink, theirs: TallyReply, now: Moment) -> list[Effect]:
        state = link.tally
        if not state.is_asking:
            return []
        state.is_asking = False
        is_repeat = state.answer is not None and _outline(state.answer) == _outline(theirs)
        state.repeats = min(state.repeats + 1, _REPEATS_MAX) if is_repeat else 0
        state.answer = theirs
        if state.verdict is not TallyVerdict.DIFFERENT or theirs.hash != state.peer_hash:
            return []  # something has changed since the digest, so wait for the next one
        mine = self.own_tally(link, self._sharing.comparison(link))
        return [] if mine is None else self._settle(link, self._compare(link, mine, theirs), now)

    def _compare(self, link: JournalLink, mine: OwnTally, theirs: TallyReply) -> list[Difference]:
        differences = []
        for found in compare_tallies(link.peer, mine, theirs, self._stored_by):
            # A row for another journal is a lie, and must not reveal or affect that journal.
            author = found.author
            is_shared = author.journal in link.journals and self._sharing.carries(link, *author)
            if is_shared or author == OTHERS:
                batch = self._store.permits.exceeded.get((link.peer, author), 0)
                is_too_low = 0 < found.lacking < batch
                differences.append(replace(found, lacking=batch) if is_too_low else found)
        return differences

    def _stored_by(self, author: JournalNode) -> int:
        logs = self._sharing.logs
        return sum(logs.sizes[source] for source in logs.written_on(author.node, [author.journal]))

    def _settle(
        self, link: JournalLink, differences: list[Difference], now: Moment
    ) -> list[Effect]:
        """Record the current `differences`, and end the permits that are no longer needed."""
        state = link.tally
        state.is_explained = True
        state.is_awaited = False
        table = self._store.differences
        before = table.with_peer(link.peer) if state.differences is None else state.differences
        state.differences = differences
        if before != differences:
            table.replace(link.peer, differences)
            for author in {old.author for old in before} - {new.author for new in differences}:
                table.forget_acknowledgment(author)
                self._store.permits.exceeded.pop((link.peer, author), None)
            changed = set(before).symmetric_difference(differences)
            for journal in sorted({old.author.journal for old in changed if old.is_short_here}):
                self.on_change(journal)
        if not self._store.permits.of(link.peer):
            return []
        self._confirm_permits(link, differences)
        return self._review_permits(link, differences, now)

    def _confirm_permits(self, link: JournalLink, differences: Iterable[Difference]) -> None:
        """Put the owner's permits into effect, unless the peer has gained entries since the report.

        Logs only grow, so the peer then still has exactly the entries that the owner has checked.
        """
        permits = self._store.permits
        lacking = {found.author: found for found in differences if found.lacking}
        for author, _, stored_there in permits.of(link.peer):
            if stored_there is None or author in link.tally.confirmed_permits:
                continue
            if author.journal not in link.journals:
                continue  # the tally says nothing about this permit
            if author not in lacking:
                permits.end(link.peer, author)
            elif lacking[author].there.stored > stored_there:
                permits.end(link.peer, author)
                permits.exceeded.setdefault((link.peer, author), 0)
            else:
                link.tally.confirmed_permits.add(author)
                link.asked_holes = 0

    def _review_permits(
        self, link: JournalLink, differences: Iterable[Difference], now: Moment
    ) -> list[Effect]:
        if self._wants.is_asking(link.peer):
            return []  # the permitted entries may be on their way
        lacking = {found.author for found in differences if found.lacking or found.author == OTHERS}
        # A digest does not say which journals it covers. One that the peer sent before it shared a
        # journal matches ours if we compare nothing in that journal, and so proves nothing.
        compared = {source.journal for source in self._sharing.comparison(link).compared}
        is_stalled = False
        for author, remaining, _ in self._store.permits.of(link.peer):
            if author not in link.my_terms.permits or author.journal not in link.journals:
                continue  # the tally says nothing about this permit
            if remaining == 0 or lacking.isdisjoint({author, OTHERS}):
                if remaining == 0 or author.journal in compared:
                    self._store.permits.end(link.peer, author)
            else:
                is_stalled = True
        # The peer has entries that it does not offer, so our `Names` may have been lost.
        if is_stalled and now.mono_s - link.tally.reminded_at >= ASK_S:
            link.tally.reminded_at = now.mono_s
            return [self._sharing.send_names(link)]
        return self._sharing.update_terms(link)

    # --- questions ----------------------------------------------------------------------------

    def verdict(self, peer: bytes) -> TallyVerdict:
        """Return whether `peer` shows the same entries, or did so when its link closed."""
        link = self._sharing.links.get(peer) or self._peers.former.get(peer)
        if link is None or link.theirs is None:
            return TallyVerdict.PENDING
        state = link.tally
        is_cheap = self._sharing.log_count <= BACKLOG_LOGS_MAX
        if state.verdict is not TallyVerdict.PENDING and is_cheap:
            mine = self.own_tally(link, self._sharing.comparison(link))
            was_same = state.verdict is TallyVerdict.SAME
            if mine is None or (mine.hash == state.peer_hash) != was_same:
                return TallyVerdict.PENDING  # this node has changed, and the peer may have too
        return state.verdict

    def doubt_all(self) -> None:
        """Let no earlier comparison with a connected peer count as the current one."""
        for link in self._sharing.links.values():
            link.tally.verdict = TallyVerdict.PENDING

    def is_settled(self, peer: bytes) -> bool:
        """Return False if comparing with the connected `peer` again may change the report."""
        link = self._sharing.links.get(peer)
        if link is None or not link.journals:
            return True
        verdict = self.verdict(peer)
        if verdict is not TallyVerdict.DIFFERENT:
            return verdict is not TallyVerdict.PENDING
        if link.tally.is_explained and self._sharing.log_count <= BACKLOG_LOGS_MAX:
            mine = self.own_tally(link, self._sharing.comparison(link))
            return mine is not None and mine.hash == link.tally.own_hash
        return link.tally.is_explained

    def with_peer(self, peer: bytes) -> list[Difference]:
        """Return the last known differences with `peer`, sorted by journal and author.

        After a restart, and until the next comparison, only those that are `is_short_here` remain.
        """
        link = self._sharing.links.get(peer) or self._peers.former.get(peer)
        known = link.tally.differences if link else None
        return self._current(self._store.differences.with_peer(peer) if known is None else known)

    def in_journal(self, journal: str) -> list[Difference]:
        """Return the differences in which some peer shows entries that this node does not."""
        return self._current(self._store.differences.in_journal(journal, IN_JOURNAL_MAX))

    def _current(self, differences: Iterable[Difference]) -> list[Difference]:
        """Drop what has ended since the comparison: a share, or a gap that another peer filled."""
        self._sharing.logs.refresh()
        current = []
        for found in differences:
            if found.author != OTHERS:
                was_behind = found.here.stored < found.there.stored
                if was_behind and self._stored_by(found.author) >= found.there.stored:
                    continue
                had_holes = found.here.hidden > 0 and found.here.stored == found.there.stored
                if had_holes and not found.there.hidden and not self._hides_any(found.author):
                    continue
                if not self._peers.may_sync(found.peer, found.author.journal):
                    continue
            current.append(found)
        return current

    def _hides_any(self, author: JournalNode) -> bool:
        logs = self._sharing.logs
        return not logs.irregular.keys().isdisjoint(logs.written_on(author.node, [author.journal]))

    def acknowledge(self, journal: str) -> set[bytes]:
        """Acknowledge the known differences in `journal`, and return the nodes of their authors."""
        peers = {*self._sharing.links, *self._peers.former}
        differences = self.in_journal(journal)
        for peer in peers:
            differences += [
                found for found in self.with_peer(peer) if found.author.journal == journal
            ]
        for difference in differences:
            self._store.differences.acknowledge(difference)
        return {difference.author.node for difference in differences}


def _outline(tally: TallyReply) -> list[tuple[str, bytes, Cause]]:
    return [(row.journal, row.node, row.cause) for row in tally.rows]


def _row(author: JournalNode, shown: Shown, left_out: int) -> TallyRow:
    cause = Cause.NOT_ACCEPTED
    if shown.logs_with_forks:
        cause = Cause.FORKED
    elif shown.logs_with_erasures:
        cause = Cause.ERASED
    fingerprint = shown.fingerprint.to_bytes(FINGERPRINT_BYTES)
    # An author can sign a log of any size, as long as it is one hole.
    return TallyRow(
        *author, min(left_out, SIZE_MAX), min(shown.hidden, SIZE_MAX), fingerprint, cause
    )
