"""The journal engine, which exchanges and verifies entries and detects forks.

    link up ─▶ Names both ways ─▶ Digest ──equal──▶ idle until the next, ~10 s later
                                    └──differs──▶ Have ─▶ Want ─▶ Entries ─▶ … ─▶ equal
    append … flush ─▶ one checkpoint ─▶ Entries to a few connected peers, who forward them

`writer.py` writes local entries, `receiver.py` verifies peers' entries, `sharing.py` holds per-link
state, and `push_tree.py` maps the Plumtree protocol to this code.

Pushing a new entry costs about 330 bytes of overhead, one signature, one verification, and one
transaction on each side. Reconciliation costs a 38-byte digest, 1 KB to find a log, and 30 bytes
per request. Only links, requests and searches are not persisted, and all are bounded.
"""

import math
from collections.abc import Callable, Iterable
from dataclasses import replace
from itertools import islice
from typing import Final, assert_never

from identity.envelope import Author
from identity.errors import IdentityError
from sync.clock import Moment
from sync.errors import JournalError
from sync.hook import Hook
from sync.journal import messages
from sync.journal.entry import SIZE_MAX, LogName
from sync.journal.fork_search import ForkLocated, ForkSearch, Outcome, UnsignedEntries, leaf_at
from sync.journal.members import EntrySource, MemberPolicy, NoFleets
from sync.journal.messages import (
    Effect,
    EntriesAppended,
    EntryNotKept,
    Event,
    LevelAsked,
    Misbehaved,
    PeerSupports,
    Policy,
    PolicyChanged,
    Received,
    Row,
)
from sync.journal.old_peers import nears_old_limits
from sync.journal.progress import Backlog, PeerProgress
from sync.journal.quota import QUOTA_MB_DEFAULT, Full, NodeQuotas
from sync.journal.ranges import RangeSearch
from sync.journal.receiver import (
    Diverges,
    EntryReceiver,
    Gap,
    NotAdmitted,
    NothingNew,
    ProtocolViolation,
    Stored,
)
from sync.journal.retention import JournalRetention
from sync.journal.sharing import (
    CHANGED_MAX,
    KNOWN_MAX,
    JournalLink,
    LinkBudget,
    Sharing,
    parts,
    remember,
    rows_to_send,
)
from sync.journal.store import JournalStore, Log
from sync.journal.summaries import FIRST_LOG, LAST_LOG, tag
from sync.journal.wants import Wants
from sync.journal.writer import JournalWriter
from sync.messages import InTransit, LinkDown, LinkRoom, LinkUp, Randomness

RECONCILE_S: Final = 10.0
JITTER: Final = 0.2  # so that nodes do not all reconcile at the same moment
SOON_S: Final = 0.2  # delay before reconciling after a full link drains
# With many logs, wait this long per row instead. Reading a row takes about 1% of that.
SOON_ROW_S: Final = 0.001
HOLES_ASKED_MAX: Final = 32  # gaps requested per reconciliation
LEFT_OUT_MAX: Final = 64  # refused authors that `left_out` looks up for each peer
ASK_AGAIN_S: Final = 1.0  # a comparison on request uses up the peer's work budget
FORMER_LINKS_MAX: Final = 256  # disconnected peers whose progress is kept
# The most logs that `backlog` scans, which takes about 1 ms. It runs on the event loop for every
# peer, and a single peer can create thousands of authors.
BACKLOG_LOGS_MAX: Final = 2_048


class JournalEngine(JournalWriter):
    """The state machine that replicates journals between this node and its peers.

    Call its methods in a database transaction. They return side effects, such as messages to send,
    which the caller performs after the commit.

    `quota_mb` limits each remote node as well as each local agent. See also `JournalWriter`.
    """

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
        quota_mb: int = QUOTA_MB_DEFAULT,
        members: MemberPolicy | None = None,
    ) -> None:
        super().__init__(store, run=run, authors=authors, random=random, now=now, quota_mb=quota_mb)
        self._me = me
        self._jitter = random.random
        self._sharing = Sharing(store, policy, members or NoFleets(), me=me, network=network)
        quotas = NodeQuotas(store, policy, me=me, quota_mb=quota_mb)
        self._receiver = EntryReceiver(store, self._sharing.admission, quotas, network=network)
        self.retention = JournalRetention(store, quotas)
        # Returns the journals to announce to a peer as shared with all own devices.
        self.device_journals = self._sharing.device_journals
        # Called when a peer changes its own announcement. It must not use the engine.
        self.on_device_offer: Hook[[], None] = Hook(lambda: None)
        self._wants = Wants()
        self._ranges = RangeSearch(self._sharing, random)
        self._former: dict[bytes, JournalLink] = {}  # for `backlog`; the oldest comes first
        self._search = ForkSearch(store, network=network)
        self._deadline: float | None = None  # cached, since it is read after every commit

    @property
    def deadline(self) -> float:
        """The time on the monotonic clock when `wake` is next due; ``inf`` if never."""
        if self._deadline is None:
            times = (
                min(link.reconcile_at, link.announce_at) for link in self._sharing.links.values()
            )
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
                if former := self._former.pop(peer, None):
                    link.progress = former.progress
                self._sharing.links[peer] = link
                return [self._sharing.send_names(link)]
            case LinkDown(peer):
                self._drop(peer)
                return self._ask(now)
            case LinkRoom(peer):
                self._reconcile_soon(peer, now)
                return []
            case Received(peer, body):
                self._sharing.logs.refresh(beyond=CHANGED_MAX)
                return self._received(peer, body, now)
            case PeerSupports():
                return self._on_supports(event)
            case LevelAsked(peer):
                return self._ask_level(peer)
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
                effects += self._ranges.retry(link, now, self._wants.is_in_transit)
                if link.names_owed and link.theirs is not None:
                    effects += self._on_names(link, tuple(link.theirs))
                elif link.theirs is None:
                    effects.append(self._sharing.send_names(link))
                else:
                    effects += [self._periodic_digest(link, now), *self._ask_for_holes(link)]
        return effects + self._ask(now)

    def flush(self, now: Moment) -> list[Effect]:
        """Sign the new entries and return the effects that send them to peers."""
        effects: list[Effect] = []
        for log, entries in self.seal(now):
            self.retention.unsynced.written(log, entries.start)
            if any(log.name.journal in link.mine for link in self._sharing.links.values()):
                self._deadline = None
                effects += self._sharing.spread(log, entries, now.mono_s)
            if EntriesAppended(log.name.journal) not in effects:
                effects.append(EntriesAppended(log.name.journal))
        return effects

    def watch_transit(self, is_in_transit: InTransit) -> None:
        """Keep waiting for requested entries for as long as `is_in_transit` returns True."""
        self._wants.is_in_transit = is_in_transit

    def note_room(self) -> None:
        """Resume requesting the logs that a full quota blocked. Call this after freeing space."""
        self._wants.clear_skips()

    def rejected_authors(self, journal: str) -> dict[bytes, bytes]:
        """Return the authors whose entries in `journal` were offered by peers but rejected here.

        Each author's key maps to the key of the node that claims to run that author. If no such
        node is known, the key maps to itself.
        """
        admission = self._sharing.admission
        authors = {
            author
            for link in self._sharing.links.values()
            for name, author in link.refusals_sent
            if name == journal and not admission.passes_on(journal, author)
        }
        return {author: admission.claims.get(author, author) for author in authors}

    def is_level(self, peer: bytes, journal: str) -> bool:
        """Return whether this node and `peer` are known to have the same entries in `journal`.

        Only comparisons since the last `LevelAsked` event count. If one of the two nodes is
        write-only for the journal, only the entries written by that node are compared.
        """
        link = self._sharing.links.get(peer)
        return link is not None and self._sharing.is_level(link, journal)

    def backlog(self, peer: bytes) -> Backlog:
        """Return how far behind `peer` is, which is also known after its link has closed.

        With more than BACKLOG_LOGS_MAX stored logs, the count is approximate: other nodes' entries
        are only counted when a digest is sent to `peer`.
        """
        sharing = self._sharing
        link = sharing.links.get(peer) or self._former.get(peer)
        if link is None or link.theirs is None:
            return Backlog()
        unaccepted = tuple(name for name in link.mine if name not in link.theirs)
        refused = tuple(name for name in link.mine if sharing.is_refused(link, name))
        progress = link.progress
        if not link.shared or progress.compared_ms is None:
            return Backlog(unaccepted=unaccepted, refused=refused)
        if sharing.log_count <= BACKLOG_LOGS_MAX:
            entries = progress.unconfirmed(sharing.rows_within(link, FIRST_LOG, LAST_LOG))
        else:
            entries = max(progress.unconfirmed(sharing.own_rows(link)), progress.last_unconfirmed)
        # Digests omit the refused logs, but the peer is still missing their entries.
        entries += sharing.refused_entries(link)
        return Backlog(entries, progress.compared_ms, unaccepted, refused)

    def ask_progress(self, peer: bytes, now: Moment) -> list[Effect]:
        """Ask a connected `peer` to confirm its entries now, unless it was just asked."""
        link = self._sharing.links.get(peer)
        if link is None or not link.reads_members or self._wants.is_asking(peer):
            return []
        asked_at = link.progress.asked_at
        if asked_at is not None and now.mono_s - asked_at < ASK_AGAIN_S:
            return []
        return [self._periodic_digest(link, now)]

    def offered(self, journal: str) -> dict[bytes, bool]:
        """Return the connected peers, and whether each one shares `journal` with this node."""
        return {
            peer: link.theirs is not None and journal in link.theirs
            for peer, link in self._sharing.links.items()
        }

    def announced(self) -> dict[bytes, tuple[frozenset[str], frozenset[str]]]:
        """Map each connected peer to (journals that we offer it, journals that it offers us)."""
        return {
            peer: (frozenset(link.mine), link.theirs or frozenset())
            for peer, link in self._sharing.links.items()
        }

    def offered_to_devices(self) -> dict[bytes, frozenset[str]]:
        """Map each connected peer to the journals that it claims to share with all own devices."""
        return {peer: link.for_devices for peer, link in self._sharing.links.items()}

    def may_write(self, node: bytes, journal: str) -> bool:
        """Return whether a permission lets `node` write to `journal`."""
        return self._sharing.admission.admits_node(journal, node)

    def refusing(self, journal: str) -> list[bytes]:
        """Return the connected peers that refuse `journal` entries of this node or its agents."""
        links = self._sharing.links.values()
        return [link.peer for link in links if self._sharing.is_refused(link, journal)]

    def accepting(self, journal: str) -> list[bytes]:
        """Return the connected peers that sync `journal`, and accept this node's entries."""
        links = (link for link in self._sharing.links.values() if journal in link.shared)
        return [link.peer for link in links if not self._sharing.is_refused(link, journal)]

    def shared_with(self, peer: bytes) -> frozenset[str]:
        """Return the journals that `peer` syncs, or synced until its link closed."""
        link = self._sharing.links.get(peer) or self._former.get(peer)
        return link.shared if link else frozenset()

    def progress_in(self, journal: str) -> list[PeerProgress]:
        """Return what each peer that has synced `journal` in this run has confirmed."""
        links = (*self._sharing.links.values(), *self._former.values())
        return [link.progress for link in links if journal in link.shared]

    def left_out(self, peer: bytes) -> list[tuple[str, bytes]]:
        """Return (journal, node) for the authors that `peer` has, and this node never accepted."""
        link = self._sharing.links.get(peer) or self._former.get(peer)
        admission = self._sharing.admission
        found = {
            (journal, admission.claims.get(author, author))
            for journal, author in islice(link.refusals_sent if link else (), LEFT_OUT_MAX)
            if not self.store.has_log(journal, author)
        }
        return sorted(pair for pair in found if not admission.admits_node(*pair))

    def ask_for_holes(self, journal: str, *, after: int) -> list[Effect]:
        """Ask the peers that sync `journal` for the gaps with an ID above `after`, right now."""
        effects: list[Effect] = []
        for link in self._sharing.links.values():
            if journal in link.shared:
                link.asked_holes = after
                link.filling_at = None
                link.has_filled = True  # so that the skipped gaps get their turn
                effects += self._ask_for_holes(link)
        return effects

    def nears_old_limits(self, peer: bytes) -> bool:
        """Return whether `peer` would soon refuse this node's logs if it ran release 0.8."""
        return nears_old_limits(self.store, self._sharing, peer)

    def offers_of(self, peer: bytes) -> list[str]:
        """Return the journals that `peer` offers but this node does not share with it."""
        mine, theirs = self.announced().get(peer, (frozenset(), frozenset()))
        return sorted(theirs - mine)

    def counts(self) -> dict[str, int]:
        """Return the sizes of the engine's in-memory tables, for status reports.

        They count connected peers ("links"), logs with entries still to fetch ("wants"), and the
        log sizes remembered for peers ("known").
        """
        return {
            "links": len(self._sharing.links),
            "wants": len(self._wants),
            "known": sum(len(link.known) for link in self._sharing.links.values()),
        }

    # --- links --------------------------------------------------------------------------------

    def _drop(self, peer: bytes) -> None:
        link = self._sharing.links.pop(peer, None)
        if link is not None and link.progress.compared_ms is not None:
            self._former[peer] = replace(link, known={}, pushed={}, answered={}, announced=set())
            if len(self._former) > FORMER_LINKS_MAX:
                del self._former[next(iter(self._former))]
        self._sharing.tree.forget()
        self._wants.lost(peer)
        self._search.lost(peer)
        self._ranges.end(peer)

    def _on_supports(self, supports: PeerSupports) -> list[Effect]:
        link = self._sharing.links.get(supports.peer)
        if link is None:
            return []
        link.reads_holes = supports.holes
        link.reads_ranges = supports.ranges
        link.reads_members = supports.members
        link.reads_mutual = supports.mutual
        if supports.windows:
            self._wants.widen(link.peer)
        announced = self._sharing.names_for_devices(link)
        link.reads_devices = supports.devices
        # The first `Names` was sent before the peer's features were known.
        is_outdated = announced != self._sharing.names_for_devices(link)
        return [self._sharing.send_names(link)] if is_outdated else []

    def _policy_changed(self) -> list[Effect]:
        self._wants.clear_skips()  # an author may now fall under a different quota
        effects: list[Effect] = []
        for link in self._sharing.links.values():
            link.mine = self._sharing.names(link.peer, link.theirs or ())
            link.asked_holes = 0
            effects.append(self._sharing.send_names(link))  # refused authors may be admitted now
        for link in self._former.values():
            link.mine = self._sharing.names(link.peer, link.theirs or ())
        return effects

    def _ask_level(self, peer: bytes) -> list[Effect]:
        link = self._sharing.links.get(peer)
        if link is None:
            return []
        link.is_level = False
        if link.theirs is None or not link.reads_members or self._wants.is_asking(peer):
            return []  # a digest will be sent anyway, or is certain to differ
        mine = self._sharing.rows(link).digest()
        return [link.send_effect(messages.Digest(mine, wants_answer=True))]

    def _next_reconcile(self, now: Moment) -> float:
        spread = (2 * self._jitter() - 1) * JITTER
        return now.mono_s + RECONCILE_S * (1 + spread)

    def _reconcile_soon(self, peer: bytes, now: Moment) -> None:
        link = self._sharing.links.get(peer)
        if link is not None:
            pause_s = max(SOON_S, link.rows * SOON_ROW_S)
            soon = now.mono_s + pause_s * (1 + self._jitter())
            link.reconcile_at = min(link.reconcile_at, soon)

    # --- peer messages ------------------------------------------------------------------------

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
            case messages.Names(names, only_own, for_devices):
                if link.for_devices != frozenset(for_devices):
                    link.for_devices = frozenset(for_devices)
                    self.on_device_offer()
                link.only_theirs = frozenset(only_own)
                return self._on_names(link, names)
            case messages.Digest():
                effects = self._on_digest(link, message, now)
                self.retention.unsynced.confirm(link.shared, link.progress.size_of)
                return effects + self._ask_for_holes(link)
            case messages.Have():
                return self._on_have(link, message, now)
            case messages.Want():
                link.progress.confirm(message.log, message.start, now.wall_ms)
                return self._on_want(link, message)
            case messages.Entries():
                link.progress.received(message.log, message.end, now.wall_ms)
                return self._on_entries(link, message, now) + self._fill_hole(link, message, now)
            case messages.Probe(log_id, index):
                return self._on_probe(link, log_id, index)
            case messages.Leaf():
                return self._on_leaf(link, message, now)
            case messages.Refuse():
                link.note_refusal(message)
                return []
            case messages.AskRange():
                return self._ranges.on_request(link, message) + self._ask(now)
            case messages.RangeReply():
                return self._on_rows(link, self._ranges.on_reply(link, message, now), now)

    def _on_names(self, link: JournalLink, names: tuple[str, ...]) -> list[Effect]:
        first = link.theirs is None
        link.theirs = frozenset(names)
        link.names_owed = not link.may_look(link.rows + len(names))
        if link.names_owed:
            return []
        # The peer's policy may have changed, so offer the authors that it refused again, with their
        # attestations.
        link.refused.clear()
        link.attested.clear()
        mine = self._sharing.names(link.peer, names)
        effects: list[Effect] = []
        if mine != link.mine or (not first and not link.budget.names_answered):
            # If the peer repeats its message, our reply may have been lost. Reply only once per
            # budget period, so that two nodes cannot loop.
            link.budget.names_answered = True
            link.mine = mine
            effects.append(self._sharing.send_names(link))
        return [*effects, link.send_effect(messages.Digest(self._sharing.rows(link).digest()))]

    def _periodic_digest(self, link: JournalLink, now: Moment) -> Effect:
        """Build a digest, which requests a response if the peer has unconfirmed entries.

        A peer does not otherwise respond to a digest that matches its own.
        """
        rows = self._sharing.rows(link)
        mine = rows.digest()
        link.progress.last_unconfirmed = link.progress.unconfirmed(rows)
        if not (link.reads_members and link.progress.last_unconfirmed):
            return link.send_effect(messages.Digest(mine))
        link.progress.ask(mine, rows, now.mono_s)
        return link.send_effect(messages.Digest(mine, wants_answer=True))

    def _on_digest(self, link: JournalLink, theirs: messages.Digest, now: Moment) -> list[Effect]:
        if not link.may_look(link.rows):
            return []
        rows = self._sharing.rows(link)
        mine = rows.digest()
        if mine == theirs.digest:
            link.is_level = True
            self._ranges.end(link.peer)
            link.progress.confirm_all(rows, now.wall_ms)
            if len(rows) <= KNOWN_MAX:  # any more would be evicted immediately
                for row in rows:
                    link.note_size(row.log, row.size)
            # The peer's digest makes ours unnecessary: idle links cost one message per period.
            link.reconcile_at = self._next_reconcile(now)
            return [link.send_effect(messages.Digest(mine))] if theirs.wants_answer else []
        link.progress.answered(theirs.digest, now.wall_ms)
        if self._ranges.begin(link, rows):
            return self._ask(now)
        # Only the side with the lower key sends its rows, to avoid exchanging them twice.
        if self._me > link.peer:
            return [link.send_effect(messages.Digest(mine))]
        return [link.send_effect(have) for have in parts(list(rows))]

    def _on_have(self, link: JournalLink, have: messages.Have, now: Moment) -> list[Effect]:
        if have.bounds is not None and have.bounds[0] == have.bounds[1] and not have.rows:
            if self._wants.is_asked(have.bounds[0], link.peer):  # see `Sharing.decline`
                self._wants.failed(have.bounds[0], link.peer)
            return self._ask(now)
        if not link.shared or not link.may_look(len(have.rows)):
            return []
        for row in have.rows:
            link.note_size(row.log, row.size)
        if have.bounds is None:
            for row in have.rows:
                link.progress.confirm(row.log, row.size, now.wall_ms)
            return self._on_rows(link, have.rows, now, prunes=True)
        mine = self._sharing.rows_within(link, *have.bounds)
        link.budget.looked += len(mine)
        link.progress.confirm_listed(have.bounds, have.rows, mine, now.wall_ms)
        effects: list[Effect] = []
        if not self._ranges.begin(link, mine) and (ahead := rows_to_send(mine, have)):
            effects.append(link.send_effect(messages.Have(tuple(ahead), None)))
        return effects + self._on_rows(link, mine.differing(have.rows), now)

    def _on_rows(
        self, link: JournalLink, rows: Iterable[Row], now: Moment, *, prunes: bool = False
    ) -> list[Effect]:
        """Compare a peer's `rows` with the stored logs, and request what is missing."""
        effects: list[Effect] = []
        stored = []
        for row in rows if link.shared else ():
            log = self.store.shared_log(row.log, link.shared)
            if log is None:
                # Request even an empty log: a fork at its first entry has a proof.
                self._wants.note(row.log, link.peer, max(row.size, 1))
                continue
            if prunes and link.pushed.get(log.id, math.inf) <= row.size <= log.size:
                # PRUNE: the peer got these entries from another node first.
                self._sharing.set_eager(link, log, is_eager=False)
            effects += self._compare(link, log, row, now)
            stored.append(log.name)
        former_writers = len(link.former_writers)
        effects += self._sharing.note_listed(link, stored)
        if len(link.former_writers) > former_writers:
            self._reconcile_soon(link.peer, now)
        return effects + self._ask(now)

    def _compare(self, link: JournalLink, log: Log, row: Row, now: Moment) -> list[Effect]:
        if row.size == log.size and row.tag == tag(log):
            return []
        effects: list[Effect] = []
        if log.frozen_at is not None:
            effects.append(self._sharing.send_proof(link, log))
        common = min(row.size, log.size)
        if common and (log.disputed or (row.size == log.size and log.frozen_at is None)):
            # The histories differ, so search for the entry at which they forked.
            if self._is_closed_to(link, log):
                return effects
            probe = self._search.begin(link.peer, log, size=common, accuses=False, now_s=now.mono_s)
            if probe is not None:
                effects.append(link.send_effect(probe))
        elif row.size > log.size and (log.frozen_at is None or log.size < log.frozen_at):
            self._wants.note(row.log, link.peer, row.size)
        return effects

    def _is_closed_to(self, link: JournalLink, log: Log) -> bool:
        """Return whether the peer on `link` is barred from extending a former fleet member's log.

        Return False if `log` was not written by a former fleet member or one of its agents.
        """
        admission = self._sharing.admission
        name = log.name
        is_taken = admission.takes(name.journal, name.author, EntrySource(link.peer))
        return not is_taken and admission.passes_on(name.journal, name.author)

    def _on_want(self, link: JournalLink, want: messages.Want) -> list[Effect]:
        log = self.store.log(want.log)
        if log is None or not self._sharing.is_shared(link, log.name):
            return [] if log is None or want.fills_hole else self._sharing.decline(link, log.name)
        start = want.start
        if want.until is not None:
            start = max(start, link.answered.get(log.id, 0))
            if start >= want.until:
                return []
        if not link.budget.may_serve(want.log, start):
            return []
        if want.log in link.announced:
            link.announced.remove(want.log)
            self._sharing.set_eager(link, log, is_eager=True)  # GRAFT: no other peer sent them
        link.note_size(want.log, want.start)
        stretch = self.store.stretch(log, start)
        if stretch is None or (stretch.base is not None and not link.reads_holes):
            # For a forked log, this node may have only the proof.
            return [] if log.frozen_at is None else [self._sharing.send_proof(link, log)]
        if want.fills_hole and not stretch.entries:
            return []
        bare = messages.Entries(log.id, start, stretch.entries, stretch.checkpoint, stretch.proof)
        entries = self._sharing.vouched(link, log.name.author, bare, again=want.needs_attestation)
        if stretch.base is not None:
            entries = replace(entries, start=stretch.base.size, peaks=bytes(stretch.base))
        return [link.answer_effect(entries, has_more=entries.end < log.size)]

    def _on_entries(
        self, link: JournalLink, message: messages.Entries, now: Moment
    ) -> list[Effect]:
        known = self.store.shared_log(message.log, link.shared)
        self._wants.answered(message.log, link.peer, message.start, now.mono_s)
        if known is not None:
            # Known entries are not verified again, so strip them rather than forward them
            # unchecked.
            message = message.beyond(known.size)
        link.note_size(message.log, message.end)
        is_new = known is None or not self.store.has_open_fork(known)
        outcome = self._receiver.take(message, peer=link.peer, shared=link.shared, now=now)
        match outcome:
            case Stored(log, times, _):
                # Any later message may confirm these entries, and their writer may then trim them.
                self.store.database.require_flush()
                self.clock.saw(*times, wall_ms=now.wall_ms)
                more = self._ask_ahead(link, log, len(times), now)
                self._wants.arrived(log.id, _held(log))
                stored = self._stored(link, message, outcome, now, is_new=is_new)
                if known is None:
                    stored += self._sharing.withdraw_refusals(log.name)
                return more + stored + self._ask(now)
            case NothingNew():
                if known is not None:
                    was_asked = self._wants.is_asked(known.id, link.peer)
                    self._wants.arrived(known.id, _held(known))
                    if was_asked:
                        self._wants.doubt(known.id, link.peer)
                    elif message.end <= known.size:
                        return self._sharing.report_duplicate_push(link, known) + self._ask(now)
            case Gap(size):
                self._wants.note(message.log, link.peer, size)
            case Full(why):
                self._wants.skip(message.log)
                return [EntryNotKept(link.peer, why), *self._ask(now)]
            case NotAdmitted(name):
                return self._not_admitted(link, message, name) + self._ask(now)
            case Diverges(log):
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
            log = self.store.log(message.log)
            start = 0 if log is None else log.size
            return [link.send_effect(messages.Want(message.log, start, needs_attestation=True))]
        if not remember(link.refusals_sent, key):
            return []
        return [self._sharing.refusal(link, name)]

    def _stored(
        self,
        link: JournalLink,
        message: messages.Entries,
        stored: Stored,
        now: Moment,
        *,
        is_new: bool,
    ) -> list[Effect]:
        log = stored.log
        effects: list[Effect] = [EntriesAppended(log.name.journal)] if stored.times else []
        if stored.proof is not None:
            return effects + self._sharing.fork_found(log, stored.proof.raw, is_new=is_new)
        if message.peaks is not None:
            return effects  # do not push across a gap; peers will request what they need
        is_complete = not self._wants.expects_more(log.id)
        return effects + self._sharing.spread(
            log, message, now.mono_s, but=link.peer, is_complete=is_complete
        )

    # --- holes --------------------------------------------------------------------------------

    def _ask_for_holes(self, link: JournalLink) -> list[Effect]:
        """Ask the peer on `link` for the next ranges of entries that are missing from our logs.

        Each gap is requested once per link. If the peer has filled any, the rest are requested once
        more, because a busy link drops responses.
        """
        if not link.shared or not link.may_look(HOLES_ASKED_MAX):
            return []
        if link.filling_at is not None and self._wants.is_in_transit(link.peer, link.filling_at):
            return []  # the rest of that gap has a new ID, and would be requested twice
        if link.has_filled and not self.store.holes_to_fill(link.asked_holes, 1):
            link.has_filled = False
            link.asked_holes = 0
        return self._next_holes(link, HOLES_ASKED_MAX)

    def _next_holes(self, link: JournalLink, count: int) -> list[Effect]:
        effects: list[Effect] = []
        holes = self.store.holes_to_fill(link.asked_holes, count)
        # Also pass the gaps that retention has made, of which there can be one in every log.
        link.asked_holes = holes[-1][0] if len(holes) == count else self.store.last_hole_id()
        for _, key, start in holes:
            log = self.store.log(key)
            if log is not None and self._sharing.is_shared(link, log.name):
                want = messages.Want(key, start, fills_hole=link.reads_ranges)
                effects.append(link.send_effect(want))
        return effects

    def _fill_hole(self, link: JournalLink, message: messages.Entries, now: Moment) -> list[Effect]:
        """Store any entries in `message` that fill a gap, and request the next ones."""
        log = self.store.shared_log(message.log, link.shared)
        if log is None or max(message.start, log.removed) >= log.whole_from:
            return []
        if log.frozen_at is not None or not self._sharing.is_shared(link, log.name):
            return []
        if self._is_closed_to(link, log):
            return []
        match self._receiver.fill(message, log):
            case Stored(filled):
                effects: list[Effect] = [EntriesAppended(log.name.journal)]
                if message.end < filled.whole_from:
                    effects.append(link.send_effect(messages.Want(log.id, message.end)))
                    link.filling_at = now.mono_s
                else:
                    link.filling_at = None
                    effects += self._next_holes(link, 1)
                link.has_filled = True
                return effects
            case Full(why):
                return [EntryNotKept(link.peer, why)]
            case None:
                return []

    # --- forks --------------------------------------------------------------------------------

    def _on_probe(self, link: JournalLink, log_id: bytes, index: int) -> list[Effect]:
        log = self.store.log(log_id)
        if (
            log is None
            or not self._sharing.is_shared(link, log.name)
            or not link.budget.may_answer_probe()
        ):
            return []
        leaf = leaf_at(self.store, log, index)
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
                return [Misbehaved(link.peer, "the peer's entries do not match the signed root")]
            case ForkLocated(proof):
                log = self.store.log(proof.log.id)
                assert log is not None
                if not self.store.lacks(log, proof):
                    return []
                is_new = not self.store.has_open_fork(log)
                frozen = self.store.freeze(log, proof)
                return self._sharing.fork_found(frozen, proof.raw, is_new=is_new)
            case None:
                return []

    # --- requests -----------------------------------------------------------------------------

    def _ask_ahead(self, link: JournalLink, log: Log, count: int, now: Moment) -> list[Effect]:
        """Pipeline requests for a log's next batches, after receiving `count` new entries."""
        requests, until = self._wants.ahead(log.id, link.peer, _held(log), count, now.mono_s)
        if not requests:
            return []
        return [link.send_effect(messages.Want(log.id, log.size, until=until))] * requests

    def _ask(self, now: Moment) -> list[Effect]:
        effects: list[Effect] = []
        links = self._sharing.links
        for peer, log_id in self._wants.asks(now.mono_s, lambda peer, _: peer in links):
            log = self.store.shared_log(log_id, links[peer].shared)
            start = 0 if log is None else log.size
            want = messages.Want(log_id, start, needs_attestation=log is None)
            effects.append(links[peer].send_effect(want))
        return effects + self._ranges.requests(self._wants.held_by, now)


def _held(log: Log) -> int:
    """Return the size of `log` to compare with a peer's, when deciding whether to request more.

    This is normally the number of entries. If the author signed two conflicting histories and all
    entries before the conflict are stored, it is SIZE_MAX, so that no more are requested. The
    minimum is 1: an empty log is requested as if it had one entry, and storing a proof of such a
    conflict must satisfy that request.
    """
    is_whole = log.frozen_at is not None and log.size >= log.frozen_at
    return SIZE_MAX if is_whole else max(log.size, 1)
