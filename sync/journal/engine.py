"""The journal engine: exchanges entries with peers, stores the verified ones, and proves forks.

    link up ─▶ Names both ways ─▶ Digest ──equal──▶ quiet until the next, ~10 s later
                                    └──differs──▶ Have ─▶ Want ─▶ Entries ─▶ … ─▶ equal
    append … flush ─▶ one checkpoint ─▶ Entries to a few connected peers, who pass them on

This file handles the events and messages. `writer.py` writes own entries, `receiver.py` checks
those of peers, and `sharing.py` has the state of each link. `push_tree.py` says where each step of
Plumtree is.

Cost of one new entry for each node: about 330 bytes and the entry, one signature to make and one to
check, one transaction on either side. Without the push: a digest of 38 bytes, 32 bytes for
each log, a request of 30. Only links, requests and searches are kept in memory alone, and each of
them is bounded.
"""

import math
from collections.abc import Callable
from typing import Final, assert_never

from identity.envelope import Author
from identity.errors import IdentityError
from sync.clock import Moment
from sync.errors import JournalError
from sync.journal import messages
from sync.journal.entry import (
    SIZE_MAX,
    LogName,
)
from sync.journal.fork_search import ForkLocated, ForkSearch, Outcome, UnsignedEntries, leaf_at
from sync.journal.messages import (
    Effect,
    EntryNotKept,
    Event,
    Grew,
    Misbehaved,
    OlderPeer,
    Policy,
    PolicyChanged,
    Received,
    Row,
)
from sync.journal.receiver import (
    Diverges,
    EntryReceiver,
    Full,
    Gap,
    NotAdmitted,
    NothingNew,
    ProtocolViolation,
    Stored,
)
from sync.journal.sharing import (
    CHANGED_MAX,
    KNOWN_MAX,
    JournalLink,
    LinkBudget,
    Sharing,
    digest,
    parts,
    remember,
    rows_to_send,
    tag,
)
from sync.journal.store import JournalStore, Log
from sync.journal.wants import Wants
from sync.journal.writer import JournalWriter
from sync.messages import LinkDown, LinkRoom, LinkUp, Randomness

RECONCILE_S: Final = 10.0
JITTER: Final = 0.2  # random part of the pause, so that nodes do not reconcile in step
SOON_S: Final = 0.2  # pause after a full link has room again
# Or this long for each row, if that is more; reading a row takes a hundredth of it.
SOON_ROW_S: Final = 0.001


class JournalEngine(JournalWriter):
    """The journals of one node. Call it in a transaction; perform the effects afterwards."""

    def __init__(
        self,
        store: JournalStore,
        *,
        me: bytes,
        network: str,
        run: bytes,
        policy: Policy,
        authors: Callable[[bytes], Author | None],
        random: Randomness,
        now: Moment,
    ) -> None:
        """Create an engine for one run of one process.

        `me` is the public key of this node; its logs and those of its agents are always kept. `run`
        is 16 random bytes that were never used before: the epoch of all logs that this run writes.
        `authors` returns the `Author` for a key of this node or its agents, and None for any other
        key.
        """
        super().__init__(store, run=run, authors=authors, random=random, now=now)
        self._me = me
        self._sharing = Sharing(store, policy, me=me, network=network)
        self._receiver = EntryReceiver(store, self._sharing.admission, network=network)
        self._wants = Wants()
        self._search = ForkSearch(store, network=network)
        self._deadline: float | None = None  # each commit asks, and few are about journals

    @property
    def deadline(self) -> float:
        """The time on the monotonic clock when `wake` is next due; ``inf`` if never."""
        if self._deadline is None:
            times = (min(one.reconcile_at, one.announce_at) for one in self._sharing.links.values())
            self._deadline = min(self._wants.deadline, self._search.deadline, *times)
        return self._deadline

    def handle(self, event: Event, now: Moment) -> list[Effect]:
        self._deadline = None
        match event:
            case LinkUp(peer):
                self._drop(peer)
                link = JournalLink(
                    peer,
                    self._sharing.names(peer),
                    self._next_reconcile(now),
                    LinkBudget(now.mono_s),
                )
                self._sharing.links[peer] = link
                return [link.send_effect(messages.Names(link.mine))]
            case LinkDown(peer):
                self._drop(peer)
                return self._ask(now)
            case LinkRoom(peer):
                self._reconcile_soon(peer, now)
                return []
            case Received(peer, body):
                self._sharing.refresh(beyond=CHANGED_MAX)
                return self._received(peer, body, now)
            case OlderPeer(peer):
                if peer in self._sharing.links:
                    self._sharing.links[peer].reads_mutual = False
                return []
            case PolicyChanged():
                return self._policy_changed()

    def wake(self, now: Moment) -> list[Effect]:
        self._deadline = None
        self._wants.wake(now.mono_s)
        self._search.wake(now.mono_s)
        effects: list[Effect] = []
        for link in self._sharing.links.values():
            if link.announce_at <= now.mono_s:
                effects += self._sharing.announcement(link)
            if link.reconcile_at <= now.mono_s:
                link.reconcile_at = self._next_reconcile(now)
                link.renew_budget(now.mono_s)
                if link.names_owed and link.theirs is not None:
                    effects += self._on_names(link, tuple(link.theirs))
                elif link.theirs is None:
                    effects.append(link.send_effect(messages.Names(link.mine)))
                else:
                    effects.append(self._digest_for(link))
        return effects + self._ask(now)

    def flush(self, now: Moment) -> list[Effect]:
        """Sign the new entries, one checkpoint for each stretch, and send them to peers."""
        effects: list[Effect] = []
        for log, entries in self.seal(now):
            if any(log.name.journal in link.mine for link in self._sharing.links.values()):
                self._deadline = None
                effects += self._sharing.spread(log, entries, now.mono_s)
            if Grew(log.name.journal) not in effects:
                effects.append(Grew(log.name.journal))
        return effects

    def turned_away(self, journal: str) -> dict[bytes, bytes]:
        """Return the authors that peers have entries of, but this node does not admit.

        Each author is mapped to the node that vouches for it, or to itself.
        """
        admission = self._sharing.admission
        authors = {
            author
            for link in self._sharing.links.values()
            for name, author in link.refusals_sent
            if name == journal and not admission.admits(journal, author)
        }
        return {author: admission.claims.get(author, author) for author in authors}

    def offered(self, journal: str) -> dict[bytes, bool]:
        """Return the connected peers, and whether each one shares `journal` with this node."""
        return {
            peer: link.theirs is not None and journal in link.theirs
            for peer, link in self._sharing.links.items()
        }

    def announced(self) -> dict[bytes, tuple[frozenset[str], frozenset[str]]]:
        """Return for each connected peer the journals that this node offers it, and its own."""
        return {
            peer: (frozenset(link.mine), link.theirs or frozenset())
            for peer, link in self._sharing.links.items()
        }

    def offers_of(self, peer: bytes) -> list[str]:
        """Return the journals that `peer` offers, and this node does not share with it."""
        mine, theirs = self.announced().get(peer, (frozenset(), frozenset()))
        return sorted(theirs - mine)

    def counts(self) -> dict[str, int]:
        """Return the number of links, requests and searches, for `status`; each is bounded."""
        return {
            "links": len(self._sharing.links),
            "wants": len(self._wants),
            "known": sum(len(link.known) for link in self._sharing.links.values()),
        }

    # --- links --------------------------------------------------------------------------------

    def _drop(self, peer: bytes) -> None:
        self._sharing.links.pop(peer, None)
        self._sharing.tree.forget()
        self._wants.lost(peer)
        self._search.lost(peer)

    def _policy_changed(self) -> list[Effect]:
        effects: list[Effect] = []
        for link in self._sharing.links.values():
            link.mine = self._sharing.names(link.peer, link.theirs or ())
            # Authors that were refused may be admitted now, so forget the refusals.
            link.refusals_sent.clear()
            link.asked.clear()
            effects.append(link.send_effect(messages.Names(link.mine)))
        return effects

    def _next_reconcile(self, now: Moment) -> float:
        spread = (2 * self._random.random() - 1) * JITTER
        return now.mono_s + RECONCILE_S * (1 + spread)

    def _reconcile_soon(self, peer: bytes, now: Moment) -> None:
        link = self._sharing.links.get(peer)
        if link is not None:
            pause_s = max(SOON_S, link.rows * SOON_ROW_S)
            soon = now.mono_s + pause_s * (1 + self._random.random())
            link.reconcile_at = min(link.reconcile_at, soon)

    # --- messages of a peer -------------------------------------------------------------------

    def _received(self, peer: bytes, body: bytes, now: Moment) -> list[Effect]:
        link = self._sharing.links.get(peer)
        if link is None:
            return []  # the message arrived while its link was being closed
        link.renew_budget(now.mono_s)
        try:
            message = messages.parse(body)
        except JournalError as failure:
            return [Misbehaved(peer, str(failure))]
        match message:
            case messages.Names(names):
                return self._on_names(link, names)
            case messages.Digest(theirs):
                return self._on_digest(link, theirs, now)
            case messages.Have():
                return self._on_have(link, message, now)
            case messages.Want():
                return self._on_want(link, message)
            case messages.Entries():
                return self._on_entries(link, message, now)
            case messages.Probe(log_id, index):
                return self._on_probe(link, log_id, index)
            case messages.Leaf():
                return self._on_leaf(link, message, now)
            case messages.Refuse(journal, author):
                remember(link.refused, (journal, author))
                return []

    def _on_names(self, link: JournalLink, names: tuple[str, ...]) -> list[Effect]:
        first = link.theirs is None
        link.theirs = frozenset(names)
        link.names_owed = not link.may_look(link.rows + len(names))
        if link.names_owed:
            return []
        # The peer may have a new policy: offer again the authors that it refused, with their
        # attestations.
        link.refused.clear()
        link.attested.clear()
        mine = self._sharing.names(link.peer, names)
        effects: list[Effect] = []
        if mine != link.mine or (not first and not link.budget.names_answered):
            # The second condition answers a peer that repeats its message: it may not have got our
            # answer.
            link.budget.names_answered = True
            link.mine = mine
            effects.append(link.send_effect(messages.Names(mine)))
        return [*effects, self._digest_for(link)]

    def _digest_for(self, link: JournalLink) -> Effect:
        return link.send_effect(messages.Digest(digest(self._sharing.rows(link))))

    def _on_digest(self, link: JournalLink, theirs: bytes, now: Moment) -> list[Effect]:
        if not link.may_look(link.rows):
            return []
        rows = self._sharing.rows(link)
        mine = digest(rows)
        if mine == theirs:
            if len(rows) <= KNOWN_MAX:  # more would be forgotten at once
                for row in rows:
                    link.note_size(row.log, row.size)
            # The peer's digest makes ours unnecessary: idle links cost one message per period.
            link.reconcile_at = self._next_reconcile(now)
            return []
        # One side starts; otherwise both would send all their rows.
        if self._me > link.peer:
            return [link.send_effect(messages.Digest(mine))]
        return [link.send_effect(have) for have in parts(rows)]

    def _on_have(self, link: JournalLink, have: messages.Have, now: Moment) -> list[Effect]:
        if not link.shared or not link.may_look(len(have.rows)):
            return []
        effects: list[Effect] = []
        same: set[Row] = set()
        if have.bounds is not None:
            mine = self._sharing.rows_within(link, *have.bounds)
            link.budget.looked += len(mine)
            same = set(have.rows).intersection(mine)
            ahead = tuple(rows_to_send(mine, have))
            if ahead:
                effects.append(link.send_effect(messages.Have(ahead, None)))
        for row in have.rows:
            link.note_size(row.log, row.size)
            if row in same:
                continue
            log = self._store.log(row.log)
            if log is None:
                # Request even an empty log: a fork at its first entry has a proof.
                self._wants.note(row.log, link.peer, max(row.size, 1))
            elif log.name.journal in link.shared:
                pushed = link.pushed.get(log.id, math.inf)
                if have.bounds is None and pushed <= row.size <= log.size:
                    self._sharing.set_eager(link, log, is_eager=False)  # PRUNE: another was faster
                effects += self._compare(link, log, row, now)
        return effects + self._ask(now)

    def _compare(self, link: JournalLink, log: Log, row: Row, now: Moment) -> list[Effect]:
        if row.size == log.size and row.tag == tag(log):
            return []
        effects: list[Effect] = []
        if log.frozen_at is not None:
            effects.append(self._sharing.send_proof(link, log))
        common = min(row.size, log.size)
        if common and (log.disputed or (row.size == log.size and log.frozen_at is None)):
            probe = self._search.begin(link.peer, log, size=common, accuses=False, now_s=now.mono_s)
            if probe is not None:
                effects.append(link.send_effect(probe))
        elif row.size > log.size and (log.frozen_at is None or log.size < log.frozen_at):
            self._wants.note(row.log, link.peer, row.size)
        return effects

    def _on_want(self, link: JournalLink, want: messages.Want) -> list[Effect]:
        log = self._store.log(want.log)
        if log is None or not self._sharing.is_shared(link, log.name):
            return []
        if not link.budget.may_serve(want.log, want.start):
            return []
        if want.log in link.announced:
            link.announced.remove(want.log)
            self._sharing.set_eager(link, log, is_eager=True)  # GRAFT: no other peer has sent them
        link.note_size(want.log, want.start)
        stretch = self._store.stretch(log, want.start)
        if stretch is None:  # of a forked log, this node may have nothing but the proof
            return [] if log.frozen_at is None else [self._sharing.send_proof(link, log)]
        vouched = self._sharing.vouch(link, log.name.author, again=want.needs_attestation)
        entries = messages.Entries(
            log.id, want.start, stretch.entries, stretch.checkpoint, stretch.proof, vouched
        )
        return [link.send_effect(entries)]

    def _on_entries(
        self, link: JournalLink, message: messages.Entries, now: Moment
    ) -> list[Effect]:
        known = self._store.log(message.log)
        if known is not None and known.name.journal not in link.shared:
            return []
        if known is not None:
            # Only new entries are verified, and this node answers for what it passes on.
            message = message.beyond(known.size)
        link.note_size(message.log, message.end)
        is_news = known is None or not self._store.has_open_fork(known)
        outcome = self._receiver.take(message, shared=link.shared, now=now)
        match outcome:
            case Stored(log, times, _):
                self._clock.saw(*times, wall_ms=now.wall_ms)
                self._wants.arrived(log.id, _held(log))
                stored = self._stored(link, message, outcome, now, is_news=is_news)
                return stored + self._ask(now)
            case NothingNew():
                if known is not None:
                    was_asked = self._wants.is_asked(known.id, link.peer)
                    self._wants.arrived(known.id, _held(known))
                    if was_asked:
                        self._wants.doubt(known.id, link.peer)
                    elif message.end <= known.size:
                        return self._sharing.had_already(link, known) + self._ask(now)
            case Gap(size):
                self._wants.note(message.log, link.peer, size)
            case Full(why):
                self._wants.failed(message.log, link.peer)
                return [EntryNotKept(link.peer, why), *self._ask(now)]
            case NotAdmitted(name):
                return self._not_admitted(link, message, name)
            case Diverges(log, _):
                self._wants.failed(log.id, link.peer)
                probe = self._search.begin(
                    link.peer, log, size=log.size, accuses=True, now_s=now.mono_s
                )
                return [] if probe is None else [link.send_effect(probe)]
            case ProtocolViolation(why):
                return [Misbehaved(link.peer, why)]
            case _:
                assert_never(outcome)
        return self._ask(now)

    def _not_admitted(
        self, link: JournalLink, message: messages.Entries, name: LogName
    ) -> list[Effect]:
        self._wants.failed(message.log, link.peer)
        key = (name.journal, name.author)
        if name.journal not in link.shared:
            return []
        if message.attestation is None and remember(link.asked, key):
            # A node that we trust may vouch for this key. Ask even if we have an attestation,
            # because the node that signed it may have lost our trust.
            log = self._store.log(message.log)
            start = 0 if log is None else log.size
            return [link.send_effect(messages.Want(message.log, start, needs_attestation=True))]
        if not remember(link.refusals_sent, key):
            return []
        return [link.send_effect(messages.Refuse(*key))]

    def _stored(
        self,
        link: JournalLink,
        message: messages.Entries,
        stored: Stored,
        now: Moment,
        *,
        is_news: bool,
    ) -> list[Effect]:
        log = stored.log
        effects: list[Effect] = [Grew(log.name.journal)] if stored.times else []
        if stored.proof is not None:
            return effects + self._sharing.fork_found(log, stored.proof.raw, is_news=is_news)
        is_complete = not self._wants.expects_more(log.id)
        return effects + self._sharing.spread(
            log, message, now.mono_s, but=link.peer, is_complete=is_complete
        )

    # --- forks --------------------------------------------------------------------------------

    def _on_probe(self, link: JournalLink, log_id: bytes, index: int) -> list[Effect]:
        log = self._store.log(log_id)
        if (
            log is None
            or not self._sharing.is_shared(link, log.name)
            or not link.budget.may_answer_probe()
        ):
            return []
        leaf = leaf_at(self._store, log, index)
        return [] if leaf is None else [link.send_effect(leaf)]

    def _on_leaf(self, link: JournalLink, leaf: messages.Leaf, now: Moment) -> list[Effect]:
        try:
            outcome: Outcome = self._search.answer(link.peer, leaf, now.mono_s)
        except (JournalError, IdentityError) as failure:
            return [Misbehaved(link.peer, str(failure))]
        match outcome:
            case messages.Probe():
                return [link.send_effect(outcome)]
            case UnsignedEntries():
                return [Misbehaved(link.peer, "its entries do not have the signed root")]
            case ForkLocated(proof):
                log = self._store.log(proof.log.id)
                assert log is not None
                if not self._store.lacks(log, proof):
                    return []
                is_news = not self._store.has_open_fork(log)
                frozen = self._store.freeze(log, proof)
                return self._sharing.fork_found(frozen, proof.raw, is_news=is_news)
            case None:
                return []

    # --- requests -----------------------------------------------------------------------------

    def _ask(self, now: Moment) -> list[Effect]:
        effects: list[Effect] = []
        links = self._sharing.links
        for peer, log_id in self._wants.asks(now.mono_s, lambda peer, _: peer in links):
            log = self._store.log(log_id)
            start = 0 if log is None else log.size
            want = messages.Want(log_id, start, needs_attestation=log is None)
            effects.append(links[peer].send_effect(want))
        return effects


def _held(log: Log) -> int:
    """Return the size of our log for requests; a frozen log requests nothing more.

    An empty log is requested as if it had an entry, and a proof alone answers that.
    """
    is_whole = log.frozen_at is not None and log.size >= log.frozen_at
    return SIZE_MAX if is_whole else max(log.size, 1)
