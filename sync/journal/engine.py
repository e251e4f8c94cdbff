"""The journal engine, which exchanges and verifies entries and detects forks.

    link up ─▶ Names both ways ─▶ Digest ──equal──▶ idle until the next, ~10 s later
                                    └──differs──▶ Have ─▶ Want ─▶ Entries ─▶ … ─▶ equal
    append … flush ─▶ one checkpoint ─▶ Entries to a few connected peers, who forward them

The engine dispatches events. `reconciler.py` finds out what differs, `transfer.py` exchanges the
entries, and `receiver.py` admits and verifies them. `writer.py` writes local entries, `sharing.py`
decides what each link carries, `peers.py` reports on it, and `push_tree.py` maps Plumtree to this
code. `erasures.py` erases single entries, and `patch_erasures.py` whole records. `tallies.py` finds
the differences that equal digests hide. `tree/` passes erasures and removals through a tree.

Pushing a new entry costs about 330 bytes of overhead, one signature, one verification, and one
transaction on each side. Reconciliation costs a 38-byte digest, 1 KB to find a log, and 30 bytes
per request. Only links, requests and searches are not persisted, and all are bounded.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final

from identity.envelope import Author
from sync.clock import Moment
from sync.errors import JournalError
from sync.hook import Hook
from sync.journal import messages
from sync.journal.confirmations import ErasureConfirmations
from sync.journal.delivered import DeliveredLogs
from sync.journal.entry import (
    ERASURES,
    NONCE_BYTES,
    SIZE_MAX,
    Entry,
    EntryPlace,
    base_journal,
    check_name,
    is_erasures,
)
from sync.journal.erasures import JournalErasures
from sync.journal.file_copies import FileCopies
from sync.journal.fork_search import ForkSearch
from sync.journal.held_answers import HeldAnswers
from sync.journal.link import JournalLink, LinkBudget, TallyVerdict
from sync.journal.members import MemberPolicy, NoFleets
from sync.journal.messages import (
    Effect,
    EntriesAppended,
    Event,
    Informed,
    LevelAsked,
    Misbehaved,
    Policy,
    PolicyChanged,
    Received,
)
from sync.journal.patch_erasures import PatchErasures
from sync.journal.peers import JournalPeers
from sync.journal.quota import QUOTA_MB_DEFAULT, NodeQuotas
from sync.journal.ranges import RangeSearch
from sync.journal.receiver import EntryReceiver
from sync.journal.reconciler import JournalReconciler
from sync.journal.refused import RefusedEntries
from sync.journal.rejections import Rejections
from sync.journal.relay_holds import RelayHolds
from sync.journal.remedies import Remedies
from sync.journal.retention import JournalRetention
from sync.journal.sharing import CHANGED_MAX, Sharing
from sync.journal.store import JournalStore
from sync.journal.tables.writes import note_returned
from sync.journal.tallies import JournalTallies
from sync.journal.terms import JournalNode, LinkTerms
from sync.journal.transfer import EntryTransfer
from sync.journal.tree.cut_off import CutOffBranches
from sync.journal.tree.removal import Removal
from sync.journal.tree.rulings import MoveConsent, Naming
from sync.journal.tree.trees import JournalTrees
from sync.journal.wants import Wants
from sync.journal.writer import JournalWriter
from sync.messages import InTransit, LinkDown, LinkRoom, LinkUp, Randomness
from sync.metering import Metering

STEP_PAUSE_S: Final = 0.001  # lets other work run between the steps of an erasure or a tally
ASK_AGAIN_S: Final = 1.0  # a comparison on request uses up the peer's work budget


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
        members = members or NoFleets()
        self.trees = JournalTrees(store, policy, me, now)
        policy = self.trees.policy
        self._sharing = Sharing(store, policy, members, me=me, network=network)
        quotas = NodeQuotas(store, policy, me=me, quota_mb=quota_mb)
        admission = self._sharing.admission
        may_release = partial(admission.may_erase, if_approved=True)
        self.erasures = JournalErasures(store, quotas, me, admission.may_erase, may_release)
        self.confirmations = ErasureConfirmations(store, me, self.trees)
        self.patches = PatchErasures(self.erasures, self._sign_erasure)
        self._signed: list[Effect] = []  # sends what `trees` has signed; see `_after_trees`
        self._attach_trees()
        self._step_at = now.mono_s
        receiver = EntryReceiver(
            store, admission, quotas, self.patches, self.trees, network=network
        )
        self.delivered = DeliveredLogs(store, self._sharing, me)
        self._held_answers = HeldAnswers(store, self._sharing)
        self.refused = RefusedEntries(store, self._sharing, policy, self.delivered)
        self._network = network
        copies = FileCopies(store.database, policy.may_sync)
        self.peers = JournalPeers(store, self._sharing, policy)
        relay = RelayHolds(store, self._sharing, self.peers)
        self.retention = JournalRetention(store, quotas, copies, relay)
        # Returns the journals to announce to a peer as shared with all own devices.
        self.device_journals = self._sharing.device_journals
        # Called when a peer changes its own announcement. It must not use the engine.
        self.on_device_offer: Hook[[], None] = Hook(lambda: None)
        self.metering = Metering()
        self._wants = Wants()
        self._ranges = RangeSearch(self._sharing, random)
        self._search = ForkSearch(store, network=network)
        requests = (self._wants, self._ranges, self._search)
        self._transfer = EntryTransfer(
            store, self._sharing, receiver, *requests, self.clock, self.confirmations
        )
        self.tallies = JournalTallies(store, self._sharing, self.peers, self._wants, me)
        self.tallies.is_quiet.fill(self.metering.is_quiet)
        self.rejections = Rejections(self.erasures, self._sharing, policy, members)
        self.remedies = Remedies(
            store, self._sharing, policy, me, self.rejections.may_write, self.trees.waiting_cuts
        )
        self._reconciler = JournalReconciler(
            store, self._sharing, self._transfer, *requests, self.tallies, me, random.random
        )
        self._deadline: float | None = None  # cached, since it is read after every commit

    def _attach_trees(self) -> None:
        self.trees.attach(self.erasures, self._sign_rulings)
        self._sharing.admission.is_tree_link.fill(self.trees.is_tree_link)
        self._sharing.tree_marks.fill(self.trees.marks_for)
        self.cut_off = CutOffBranches(self.store.differences, self.trees)
        self._sharing.cut_off_for.fill(self.cut_off.to_tell)
        self.patches.is_retired_in_tree.fill(self.trees.is_retired)

    @property
    def sharing(self) -> Sharing:
        return self._sharing

    @property
    def _now(self) -> Moment:
        """The time of the latest event."""
        return self.trees.now

    @_now.setter
    def _now(self, now: Moment) -> None:
        self.trees.now = now

    @property
    def deadline(self) -> float:
        """The time on the monotonic clock when `wake` is next due; ``inf`` if never."""
        if self._deadline is None:
            times = (
                min(link.reconcile_at, link.announce_at) for link in self._sharing.links.values()
            )
            self._deadline = min(self._wants.deadline, self._search.deadline, *times)
        if self.patches.is_due or self.tallies.counting or self.trees.is_due:
            return min(self._deadline, self._step_at)
        return min(self._deadline, self.trees.expires_at)

    def handle(self, event: Event, now: Moment) -> list[Effect]:
        self._deadline = None
        self._now = now
        match event:
            case LinkUp(peer):
                self._drop(peer)
                self.store.permits.expire(peer, now.wall_ms)
                link = JournalLink(
                    peer,
                    self._sharing.names(peer),
                    self._reconciler.next_reconcile(now),
                    LinkBudget(now.mono_s),
                )
                if former := self.peers.former.pop(peer, None):
                    link.progress = former.progress
                    link.tally = former.tally.for_next_link()
                self._sharing.links[peer] = link
                return [self._sharing.send_names(link)]
            case LinkDown(peer):
                self._drop(peer)
                return self._transfer.ask(now)
            case LinkRoom(peer):
                self._reconciler.reconcile_soon(peer, now)
                return []
            case Received(peer, body):
                self._sharing.logs.refresh(beyond=CHANGED_MAX)
                return self._received(peer, body, now)
            case Informed(peer, node, journals):
                self.store.permits.inform(peer, (JournalNode(name, node) for name in journals))
                return self.update_terms()
            case LevelAsked(peer):
                return self._reconciler.ask_level(peer)
            case PolicyChanged():
                return self._policy_changed()

    def wake(self, now: Moment) -> list[Effect]:
        self._deadline = None
        self._now = now
        self._wants.wake(now.mono_s)
        self._search.wake(now.mono_s)
        effects = self._step_erasures(now) if self.patches.is_due else []
        if self.trees.is_due or self.trees.expires_at <= now.mono_s:
            self._step_at = now.mono_s + STEP_PAUSE_S
            self.trees.step()
            effects += self._after_trees()
            effects += [] if self.trees.is_due else self.update_terms()  # for `Mark.REFUSED`
        if self.tallies.counting:
            self._step_at = now.mono_s + STEP_PAUSE_S
            self.tallies.step(now)
        for link in self._sharing.links.values():
            if link.announce_at <= now.mono_s:
                effects += self._sharing.announcement(link)
            if link.reconcile_at <= now.mono_s:
                link.reconcile_at = self._reconciler.next_reconcile(now)
                link.renew_budget(now.mono_s)
                effects += self._ranges.retry(link, now, self._wants.is_in_transit)
                if link.names_owed and link.theirs is not None:
                    effects += self._reconciler.on_names(link, tuple(link.theirs))
                elif link.theirs is None:
                    effects.append(self._sharing.send_names(link))
                else:
                    effects += self._reconcile(link, now)
        return effects + self._transfer.ask(now)

    def _review_terms(self, link: JournalLink, now: Moment) -> list[Effect]:
        """End the permits whose time is over, and send `Names` if any of the terms has changed."""
        self.store.permits.start_time(link.peer, link.my_terms.permits, now.wall_ms)
        self.store.permits.expire(link.peer, now.wall_ms)
        return self._sharing.update_terms(link)

    def _reconcile(self, link: JournalLink, now: Moment) -> list[Effect]:
        if names := self._review_terms(link, now):
            link.quiet_digests.reset()  # in case the peer's reply is lost
            return names
        is_quiet = self.metering.is_quiet(link.peer)
        if is_quiet and not self._reconciler.is_quiet_turn(link, now):
            return self._transfer.ask_for_holes(link)
        return [
            self._reconciler.periodic_digest(link, now, must_ask=is_quiet),
            *self._transfer.ask_for_holes(link),
            *self._transfer.follow_up_erasures(link),
        ]

    def flush(self, now: Moment) -> list[Effect]:
        """Sign the new entries and return the effects that send them to peers."""
        effects: list[Effect] = []
        for log, entries in self.seal(now):
            journal = base_journal(log.name.journal)
            if is_erasures(log.name.journal):
                self.store.tombstones.index(log, entries.start, entries.entries)
                self.trees.note_signed(log)
            else:
                self.retention.unsynced.written(log, entries.start)
                self.delivered.note_growth(log)
            if any(journal in link.mine for link in self._sharing.links.values()):
                self._deadline = None
                effects += self._sharing.spread(log, entries, now.mono_s)
            if EntriesAppended(journal) not in effects:
                effects.append(EntriesAppended(journal))
        return effects

    def erase(self, journal: str, places: Sequence[EntryPlace], now: Moment) -> list[Effect]:
        """Erase entries here, and everywhere if this node or its agents wrote them.

        This is idempotent. Pass at most ERASED_MAX places at a time. Raises JournalError, before
        any change, if one of them is not in the journal.
        """
        self._now = now
        for place in self.erasures.erase_here(check_name(journal), places):
            self._sign_erasure(journal, "", str(place))
        return self._erased(journal, now)

    def erase_everywhere(
        self, journal: str, places: Sequence[EntryPlace], now: Moment
    ) -> list[Effect]:
        """Like `erase`, but sign the erasures whoever wrote the entries. See `rejections.py`."""
        self._now = now
        self.erasures.erase_here(check_name(journal), places)
        for place in dict.fromkeys(places):
            if not self.store.tombstones.source_of(journal, place, self.erasures.me):
                self._sign_erasure(journal, "", str(place))
        return self._erased(journal, now)

    def erase_record(
        self, journal: str, record_id: str, now: Moment, *, only: Sequence[EntryPlace] | None = None
    ) -> list[Effect]:
        """Erase a record's patches here, and on the peers that let this node erase.

        Unless `only` names the patches, this retires the ID, and `wake` finishes the work.
        """
        self._now = now
        if only is None:
            self.patches.retire(check_name(journal), record_id)
        else:
            self.patches.erase(journal, dict.fromkeys(only, record_id))
        return self._erased(journal, now)

    def remove_writer(self, removal: Removal, now: Moment) -> tuple[EntryPlace, list[Effect]]:
        """Carry out what `trees.plan_removal` has planned. Also return the ruling's place."""
        self._now = now
        place = self.trees.remove(removal)
        return place, self._after_trees()

    def adopt_rulings(
        self, journal: str, places: Iterable[EntryPlace], now: Moment
    ) -> list[Effect]:
        """Adopt for the owner the rulings that `trees.waiting` has listed."""
        self._now = now
        self.trees.adopt(check_name(journal), places)
        return self._after_trees()

    def allow_move(self, journal: str, consent: Sequence[MoveConsent], now: Moment) -> list[Effect]:
        """Sign the records from `MovePlanner.consent` on the owner's behalf."""
        self._now = now
        self.trees.allow_move(journal, consent)
        return self._after_trees()

    def destroy_hidden(
        self, journal: str, places: Iterable[EntryPlace], now: Moment
    ) -> list[Effect]:
        """Destroy the bin's copies of entries for the owner, on this node alone."""
        self._now = now
        self.trees.destroy_hidden(check_name(journal), places)
        return self._after_trees()

    def _sign_rulings(self, journal: str, texts: Sequence[str | Naming]) -> list[EntryPlace]:
        for text in texts:
            terms = text.terms if isinstance(text, Naming) else None
            self._sign_erasure(journal, "", str(text), originator=str(terms or ""))
        self._signed += self.flush(self._now)
        return self.last_places(journal + ERASURES, self.erasures.me, len(texts))

    def _after_trees(self) -> list[Effect]:
        """Return the effects of all that `trees` has done since the last call."""
        self._deadline = None
        effects = self._signed[:]
        self._signed.clear()
        for journal in self.trees.take_changed():
            self._note_erasure(journal)
            effects.append(EntriesAppended(journal))
        return effects + self._tell_policy() if self.trees.is_policy_stale else effects

    def rolled_back(self) -> None:
        super().rolled_back()
        self._signed.clear()

    def _sign_erasure(self, journal: str, record_id: str, text: str, originator: str = "") -> None:
        nonce = self._random.randbytes(NONCE_BYTES)
        record = Entry(self.clock.tick(self._now.wall_ms), nonce, originator, record_id, text)
        self.store.pending.append(journal + ERASURES, self.erasures.me, record)
        self.may_have_unsealed = True
        self.patches.is_due |= bool(record_id)

    def _erased(self, journal: str, now: Moment) -> list[Effect]:
        self._note_erasure(journal)
        return [*self.flush(now), EntriesAppended(journal)]

    def _note_erasure(self, journal: str) -> None:
        """Use the freed space, and let the peers see soon whether they now show other entries."""
        self.note_room()
        self._deadline = None
        for link in self._sharing.links.values():
            if journal in link.mine:
                self._reconciler.reconcile_soon(link.peer, self._now)

    def _step_erasures(self, now: Moment) -> list[Effect]:
        self._now = now
        self._step_at = now.mono_s + STEP_PAUSE_S
        effects = self.flush(now)  # a step finds only sealed patches and erasures
        journal = self.patches.step(now.wall_ms)
        self.patches.is_due = journal is not None
        return effects + self._erased(journal, now) if journal else effects

    def release_erasures(self, journal: str, node: bytes) -> tuple[int, list[Effect]]:
        """Apply some of `node`'s erasures that wait for the owner. Repeat until the count is 0."""
        self._note_erasure(journal)
        return self.erasures.release(journal, node), [EntriesAppended(journal)]

    def release_erasures_of_others(
        self, journal: str, signer: bytes, *, only: Sequence[EntryPlace] | None = None
    ) -> tuple[int, list[Effect]]:
        """Apply some of `signer`'s erasures of other authors' entries, if it may write now.

        Repeat until the count is 0, or pass at most ERASED_MAX reviewed places as `only`.
        """
        self._note_erasure(journal)
        return self.rejections.release(journal, signer, only), [EntriesAppended(journal)]

    def confirm_unlinked(self) -> list[Effect]:
        """Send the confirmations of erasures that waited until their files were unlinked."""
        effects: list[Effect] = []
        for log_id in list(self.confirmations.postponed):
            if link := self._sharing.links.get(self.confirmations.postponed.pop(log_id)):
                effects += self.confirmations.answer(link, log_id)
        return effects

    def confirm_erasures(
        self, signer: bytes, log_ids: Iterable[bytes], kept: Sequence[str]
    ) -> list[Effect]:
        """Send the confirmations that `ErasureConfirmations.check_records` has taken over."""
        link = self._sharing.links.get(signer)
        return self.confirmations.complete(link, log_ids, kept) if link else []

    def ask_applied(self, journal: str) -> list[Effect]:
        """Ask the connected peers which erased records of `journal` they keep edits of."""
        return self.confirmations.ask_again(self._sharing.links.values(), journal)

    def watch_transit(self, is_in_transit: InTransit) -> None:
        """Keep waiting for requested entries for as long as `is_in_transit` returns True."""
        self._wants.is_in_transit = is_in_transit

    def note_room(self) -> None:
        """Resume requesting the logs that a full quota blocked. Call this after freeing space."""
        self._wants.clear_skips()
        for link in self._sharing.links.values():
            link.quiet_digests.reset()

    def ask_progress(self, peer: bytes, now: Moment, *, must_ask: bool = False) -> list[Effect]:
        """Ask a connected `peer` to confirm its entries now, unless it was just asked."""
        link = self._sharing.links.get(peer)
        if link is None or self._wants.is_asking(peer):
            return []
        asked_at = link.progress.asked_at
        if asked_at is not None and now.mono_s - asked_at < ASK_AGAIN_S:
            return []
        return [self._reconciler.periodic_digest(link, now, must_ask=must_ask)]

    def ask_tally(self, peer: bytes, now: Moment) -> list[Effect]:
        """Compare with a connected `peer` now for a caller, and ask for its tally if it differs."""
        link = self._sharing.links.get(peer)
        if link is None:
            return []
        return self.ask_progress(peer, now, must_ask=True) + self.tallies.ask_for_caller(link, now)

    def permit(self, peer: bytes, author: JournalNode, count: int, now: Moment) -> list[Effect]:
        """Let `peer` supply `count` entries of an `author` that is not admitted, for the owner."""
        known = (found for found in self.tallies.with_peer(peer) if found.author == author)
        stored_there = next((found.there.stored for found in known), SIZE_MAX)
        self.store.permits.grant(peer, author, count, stored_there=stored_there, now_ms=now.wall_ms)
        link = self._sharing.links.get(peer)
        if link is None:
            return []
        link.tally.confirmed_permits.discard(author)
        link.tally.is_awaited = True
        # The permit takes effect after the next comparison, so withdraw any earlier one until then.
        names = self._sharing.update_terms(link)
        return names or [self._reconciler.periodic_digest(link, now, must_ask=True)]

    def update_terms(self) -> list[Effect]:
        """Tell the peers at once about a change of permits, `keep` or `own_writers_only`."""
        links = self._sharing.links.values()
        return [effect for link in links for effect in self._sharing.update_terms(link)]

    def ask_for_holes(self, journal: str, *, after: int) -> list[Effect]:
        """Ask the peers that sync `journal` for the gaps with an ID above `after`, right now."""
        effects: list[Effect] = []
        for link in self._sharing.links.values():
            if journal in link.shared:
                link.asked_holes = after
                link.filling_at = None
                link.has_filled = True  # so that the skipped gaps get their turn
                effects += self._transfer.ask_for_holes(link)
        return effects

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
        if link := self._sharing.links.pop(peer, None):
            self.peers.keep_progress(link)
            self._sharing.on_change(peer)
        self._sharing.tree.forget()
        self._wants.lost(peer)
        self._search.lost(peer)
        self._ranges.end(peer)

    def _policy_changed(self) -> list[Effect]:
        self.trees.review()
        # In a handover, the peer says that it follows this node before the owner has accepted.
        # Its terms were ignored then, so read them again.
        for link in self._sharing.links.values():
            self.trees.note_terms(link.peer, link.their_terms)
        return self._tell_policy()

    def _tell_policy(self) -> list[Effect]:
        self.trees.is_policy_stale = False
        self._wants.clear_skips()  # an author may now fall under a different quota
        self.patches.is_due |= self.patches.has_work()
        self.delivered.on_change()
        effects: list[Effect] = []
        for link in self._sharing.links.values():
            link.mine = self._sharing.names(link.peer, link.theirs or ())
            link.asked_holes = 0
            link.stall.note_change()
            effects.append(self._sharing.send_names(link))  # refused authors may be admitted now
        for link in self.peers.former.values():
            link.mine = self._sharing.names(link.peer, link.theirs or ())
        return effects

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
        return self._dispatch(link, message, now)

    def _on_names(self, link: JournalLink, message: messages.Names) -> list[Effect]:
        if link.for_devices != frozenset(message.for_devices):
            link.for_devices = frozenset(message.for_devices)
            self.on_device_offer()
        terms = LinkTerms.of(message)
        all_writers = frozenset(message.all_writers)
        if (link.sends_all, link.their_terms.permits) != (all_writers, terms.permits):
            link.budget.names_answered = False  # a reply withdraws our refusals
        link.sends_all = all_writers
        link.their_terms = terms
        if terms.full:
            self.delivered.on_change()
        link.are_marks_stored = False
        link.only_theirs = frozenset(message.only_own)
        self.retention.relay.note_request(link)
        self.trees.note_terms(link.peer, terms)
        effects = self._after_trees() if self.trees.is_policy_stale else []
        changed = self.cut_off.note_names(link, message)
        effects += self._reconciler.on_names(link, message.names)
        for journal in changed:
            self.tallies.on_change(journal)  # wakes the streams, which report notices
        # The first `Names` on a link may have been sent before the peer's features were known.
        if changed or link.my_terms.cut_off != self.cut_off.to_tell(link):
            effects += self.update_terms()
        return effects

    def _on_ask_applied(self, link: JournalLink, log_id: bytes) -> list[Effect]:
        below = self.confirmations.pass_down(link, log_id, self._sharing.links)
        return self.confirmations.answer(link, log_id) + below

    def _store_marks(self, link: JournalLink) -> None:
        if not link.are_marks_stored:
            self.tallies.keep_marks(link)
            self.trees.note_marks(link.peer)

    def _note_progress(self, link: JournalLink) -> None:
        """Act on what a digest has confirmed."""
        unsynced = self.retention.unsynced
        unsynced.confirm(link.shared, link.progress.size_of)
        for journal in sorted(link.journals):
            if self.trees.links(journal).upstream == link.peer:
                unsynced.confirm([journal], link.progress.size_of, is_relayed=True)
                if link.is_level:
                    self.trees.note_level(journal)

    def _on_entries(
        self, link: JournalLink, message: messages.Entries, now: Moment
    ) -> list[Effect]:
        link.progress.received(message.log, message.end, now.wall_ms)
        was_full = message.log in self._sharing.over_quota
        effects = self._transfer.on_entries(link, message, now)
        if was_full != (message.log in self._sharing.over_quota):
            effects += self._sharing.update_terms(link)  # the writer may be waiting
        effects += self._transfer.fill_hole(link, message, now)
        if not any(isinstance(effect, EntriesAppended) for effect in effects):
            return effects
        effects += self._after_trees() if self.trees.is_due else []
        stored = self.store.log(message.log)
        if stored and is_erasures(stored.name.journal):
            link.tally.verdict = TallyVerdict.PENDING  # only one side may apply these erasures
            self._reconciler.reconcile_soon(link.peer, now)
        if log := self.delivered.own_log(message.log):  # it returns after a restore
            self.delivered.note_growth(log)
            me = self.erasures.me
            note_returned(self.store.database, log.name, message.start, message.entries, me=me)
        return effects + self._held_answers.report_arrival(message.log)

    def _dispatch(self, link: JournalLink, message: messages.Message, now: Moment) -> list[Effect]:
        match message:
            case messages.Names():
                return self._on_names(link, message)
            case messages.Digest():
                effects = self._reconciler.on_digest(link, message, now)
                self._note_progress(link)
                self.confirmations.note_sharing(link)
                self._store_marks(link)
                if link.my_terms.permits and link.may_look(len(link.my_terms.permits)):
                    effects += self._review_terms(link, now)  # a digest postpones `_reconcile`
                effects += self.delivered.save_progress(link, message)
                effects += self._transfer.follow_up_erasures(link)
                return effects + self._transfer.ask_for_holes(link)
            case messages.Have():
                return self._reconciler.on_have(link, message, now)
            case messages.Want():
                if not message.is_withheld:
                    link.progress.confirm(message.log, message.start, now.wall_ms)
                return self._transfer.on_want(link, message) + self.delivered.note_want(
                    link, message
                )
            case messages.Entries():
                return self._on_entries(link, message, now)
            case messages.Probe(log_id, index):
                return self._reconciler.on_probe(link, log_id, index)
            case messages.Leaf():
                return self._reconciler.on_leaf(link, message, now)
            case messages.Refuse():
                link.note_refusal(message)
                self.delivered.on_change()
                return []
            case messages.AskHeld():
                return self._held_answers.answer(link, message)
            case messages.HeldEntries():
                self.delivered.note_held(link, message, now.wall_ms)
                self.retention.unsynced.confirm(link.shared, link.progress.size_of)
                return []
            case messages.AskApplied(log_id):
                return self._on_ask_applied(link, log_id) if link.may_look(1) else []
            case messages.ErasuresApplied():
                if link.may_look(1):
                    self.confirmations.note(link, message)
                return []
            case messages.AskTally():
                return self.tallies.answer(link)
            case messages.TallyReply():
                return self.tallies.on_tally(link, message, now)
            case messages.AskRange():
                return self._ranges.on_request(link, message) + self._transfer.ask(now)
            case messages.RangeReply():
                return self._reconciler.on_rows(
                    link, self._ranges.on_reply(link, message, now), now
                )
