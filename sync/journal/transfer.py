"""Request missing entries, answer peers' requests, and act on the entries that arrive."""

from dataclasses import dataclass, replace
from typing import Final, assert_never

from sync.clock import Moment
from sync.journal import messages
from sync.journal.confirmations import ErasureConfirmations
from sync.journal.entry import (
    SIZE_MAX,
    HybridClock,
    LogName,
    base_journal,
    is_erasures,
)
from sync.journal.fork_search import ForkSearch
from sync.journal.link import JournalLink, remember
from sync.journal.messages import Effect, EntriesAppended, EntryNotKept, Misbehaved
from sync.journal.quota import Full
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
from sync.journal.sharing import Sharing
from sync.journal.store import JournalStore
from sync.journal.tables.rows import Log
from sync.journal.wants import Wants

HOLES_ASKED_MAX: Final = 32  # gaps requested per reconciliation
WITHHELD_ASKED_MAX: Final = 8  # the same for withheld entries, which may all be in one batch
NOTED_MAX: Final = 256  # logs over quota that are counted for `peers`


@dataclass(eq=False, repr=False)
class EntryTransfer:
    """Handles `Want` and `Entries`. `receiver` verifies and stores what arrives."""

    store: JournalStore
    sharing: Sharing
    receiver: EntryReceiver
    wants: Wants
    ranges: RangeSearch
    search: ForkSearch
    clock: HybridClock
    confirmations: ErasureConfirmations

    def on_want(self, link: JournalLink, want: messages.Want) -> list[Effect]:
        log = self.store.log(want.log)
        if log is None or not self.sharing.is_shared(link, log.name):
            return [] if log is None or want.fills_hole else self.sharing.decline(link, log.name)
        start = want.start
        if want.is_withheld and not self.store.entries.has(log, start):
            return []
        if want.until is not None:
            start = max(start, link.answered.get(log.id, 0))
            if start >= want.until:
                return []
        if not link.budget.may_serve(want.log, start):
            return []
        if want.log in link.announced:
            link.announced.remove(want.log)
            self.sharing.set_eager(link, log, is_eager=True)  # GRAFT: no other peer sent them
        link.note_size(want.log, want.start)
        stretch = self.store.stretch(log, start)
        if stretch is None:
            # For a forked log, this node may have only the proof.
            return [] if log.frozen_at is None else [self.sharing.send_proof(link, log)]
        if want.fills_hole and not stretch.entries:
            return []
        bare = messages.Entries(log.id, start, stretch.entries, stretch.checkpoint, stretch.proof)
        entries = self.sharing.vouched(link, log.name.author, bare, again=want.needs_attestation)
        if stretch.base is not None:
            entries = replace(entries, start=stretch.base.size, peaks=bytes(stretch.base))
        return [link.answer_effect(entries, has_more=entries.end < log.size)]

    def on_entries(self, link: JournalLink, message: messages.Entries, now: Moment) -> list[Effect]:
        known = self.store.shared_log(message.log, link.shared)
        self.wants.answered(message.log, link.peer, message.start, now.mono_s)
        if known is not None:
            # Known entries are not verified again, so strip them rather than forward them
            # unchecked.
            message = message.beyond(known.size)
        link.note_size(message.log, message.end)
        is_new = known is None or not self.store.forks.is_open(known)
        source = link.source(message.membership)
        outcome = self.receiver.take(message, source, shared=link.shared, now=now)
        match outcome:
            case Stored(log, times, _):
                # Any later message may confirm these entries, and their writer may then trim them.
                self.store.database.require_flush()
                self.sharing.over_quota.pop(log.id, None)
                self.clock.saw(*times, wall_ms=now.wall_ms)
                more = self._ask_ahead(link, log, len(times), now)
                self.wants.arrived(log.id, _held(log))
                stored = self._stored(link, message, outcome, now, is_new=is_new)
                if known is None:
                    stored += self.sharing.withdraw_refusals(log.name)
                return more + stored + self.ask(now)
            case NothingNew():
                if known is not None:
                    was_asked = self.wants.is_asked(known.id, link.peer)
                    self.wants.arrived(known.id, _held(known))
                    if was_asked:
                        self.wants.doubt(known.id, link.peer)
                    elif message.end <= known.size:
                        return self.sharing.report_duplicate_push(link, known) + self.ask(now)
            case Gap(size):
                self.wants.note(message.log, link.peer, size)
            case Full(why):
                self.wants.skip(message.log)
                over_quota = self.sharing.over_quota
                over_quota[message.log] = outcome
                if len(over_quota) > NOTED_MAX:
                    del over_quota[next(iter(over_quota))]
                return [EntryNotKept(link.peer, why), *self.ask(now)]
            case NotAdmitted(name):
                return self._not_admitted(link, message, name) + self.ask(now)
            case Diverges(log):
                self.wants.failed(log.id, link.peer)
                probe = self.search.begin(
                    link.peer, log, size=log.size, accuses=True, now_s=now.mono_s
                )
                return [] if probe is None else [link.send_effect(probe)]
            case ProtocolViolation(why):
                return [Misbehaved(link.peer, why)]
            case _:
                assert_never(outcome)
        return self.ask(now)

    def _not_admitted(
        self, link: JournalLink, message: messages.Entries, name: LogName
    ) -> list[Effect]:
        self.wants.failed(message.log, link.peer)
        key = (name.journal, name.author)
        if name.journal not in link.shared:
            return []
        if message.attestation is None and remember(link.asked, key):
            # A node that we trust may vouch for this key. Ask even if we have an attestation,
            # because the node that signed it may have lost our trust.
            log = self.store.log(message.log)
            start = 0 if log is None else log.size
            return [link.send_effect(messages.Want(message.log, start, needs_attestation=True))]
        is_new = remember(link.refusals_sent, key)
        # If the entries come again in a later period, the refusal was lost.
        is_due = remember(link.budget.refusals, key)
        return [self.sharing.refusal(link, name)] if is_new or is_due else []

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
        journal = log.name.journal
        effects: list[Effect] = [EntriesAppended(base_journal(journal))] if stored.times else []
        if is_erasures(journal) and (signer := self.sharing.links.get(log.name.author)):
            effects += self.confirmations.answer(signer, log.id)
        if stored.proof is not None:
            return effects + self.sharing.fork_found(log, stored.proof.raw, is_new=is_new)
        if message.peaks is not None:
            return effects  # do not push across a gap; peers will request what they need
        # The message may have the text of an erased entry.
        is_complete = not self.wants.expects_more(log.id) and not stored.has_tombstones
        return effects + self.sharing.spread(
            log, message, now.mono_s, but=link.peer, is_complete=is_complete
        )

    def is_closed_to(self, link: JournalLink, log: Log) -> bool:
        """Return whether the peer on `link` is offered `log`, but may not add to it.

        This applies to the logs of former writers and of former fleet members.
        """
        writer = (log.name.journal, log.name.author)
        is_taken = self.sharing.admission.takes(*writer, link.source())
        return not is_taken and self.sharing.offers(link, *writer)

    # --- holes --------------------------------------------------------------------------------

    def ask_for_holes(self, link: JournalLink) -> list[Effect]:
        """Ask the peer on `link` for the next ranges of entries that are missing from our logs.

        Each gap is requested once per link. If the peer has filled any, the rest are requested once
        more, because a busy link drops responses.
        """
        if not link.shared or not link.may_look(HOLES_ASKED_MAX):
            return []
        if link.filling_at is not None and self.wants.is_in_transit(link.peer, link.filling_at):
            return []  # the rest of that gap has a new ID, and would be requested twice
        if link.has_filled and not self.store.holes.to_fill(link.asked_holes, 1):
            link.has_filled = False
            link.asked_holes = 0
        return self._next_holes(link, HOLES_ASKED_MAX)

    def _next_holes(self, link: JournalLink, count: int) -> list[Effect]:
        effects: list[Effect] = []
        holes = self.store.holes.to_fill(link.asked_holes, count)
        # Also pass the gaps that retention has made, of which there can be one in every log.
        link.asked_holes = holes[-1][0] if len(holes) == count else self.store.holes.last_id()
        for _, key, start in holes:
            log = self.store.log(key)
            if log is not None and self.sharing.is_shared(link, log.name):
                want = messages.Want(key, start, fills_hole=True)
                effects.append(link.send_effect(want))
        return effects

    def fill_hole(self, link: JournalLink, message: messages.Entries, now: Moment) -> list[Effect]:
        """Store the entries in `message` that were withheld or fill a gap, and request more."""
        log = self.store.shared_log(message.log, link.shared)
        if log is None:
            return []
        return self._supply(link, message, log) + self._fill(link, message, log, now)

    def _fill(
        self, link: JournalLink, message: messages.Entries, log: Log, now: Moment
    ) -> list[Effect]:
        if max(message.start, log.removed) >= log.whole_from:
            return []
        if log.frozen_at is not None or not self.sharing.is_shared(link, log.name):
            return []
        if self.is_closed_to(link, log):
            return []
        match self.receiver.fill(message, log, link.source()):
            case Stored(filled):
                self.store.database.require_flush()  # `HeldEntries` may confirm them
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

    def _supply(self, link: JournalLink, message: messages.Entries, log: Log) -> list[Effect]:
        outcome = self.receiver.supply(message, log, link.source())
        if isinstance(outcome, Stored):
            self.store.database.require_flush()
            return [EntriesAppended(log.name.journal), *self._next_withheld(link, 1)]
        return [] if outcome is None else [EntryNotKept(link.peer, outcome.why)]

    def follow_up_erasures(self, link: JournalLink) -> list[Effect]:
        """Ask for withheld entries and for confirmations, at most once per budget period."""
        if link.budget.erasures_checked or not link.shared:
            return []
        link.budget.erasures_checked = True
        return self._next_withheld(link, WITHHELD_ASKED_MAX) + self.confirmations.ask(link)

    def _next_withheld(self, link: JournalLink, count: int) -> list[Effect]:
        effects: list[Effect] = []
        for _ in range(count):
            place = self.store.tombstones.next_withheld(link.asked_withheld)
            if place is None:
                link.asked_withheld = (0, 0)
                break
            log = self.store.log(place.log)
            assert log is not None, "a log with tombstones exists"
            if self.sharing.is_shared(link, log.name) and not self.is_closed_to(link, log):
                link.asked_withheld = (log.row, place.seq)
                want = messages.Want(*place, is_withheld=True)
                effects.append(link.send_effect(want))
            else:
                link.asked_withheld = (log.row, SIZE_MAX)
        return effects

    # --- requests -----------------------------------------------------------------------------

    def _ask_ahead(self, link: JournalLink, log: Log, count: int, now: Moment) -> list[Effect]:
        """Pipeline requests for a log's next batches, after receiving `count` new entries."""
        requests, until = self.wants.ahead(log.id, link.peer, _held(log), count, now.mono_s)
        if not requests:
            return []
        return [link.send_effect(messages.Want(log.id, log.size, until=until))] * requests

    def ask(self, now: Moment) -> list[Effect]:
        """Return the requests for entries and for ranges of logs that can be sent now."""
        effects: list[Effect] = []
        links = self.sharing.links
        for peer, log_id in self.wants.asks(now.mono_s, lambda peer, _: peer in links):
            log = self.store.shared_log(log_id, links[peer].shared)
            start = 0 if log is None else log.size
            want = messages.Want(log_id, start, needs_attestation=log is None)
            effects.append(links[peer].send_effect(want))
        return effects + self.ranges.requests(self.wants.held_by, now)


def _held(log: Log) -> int:
    """Return the size of `log` to compare with a peer's, when deciding whether to request more.

    This is normally the number of entries. If the author signed two conflicting histories and all
    entries before the conflict are stored, it is SIZE_MAX, so that no more are requested. The
    minimum is 1: an empty log is requested as if it had one entry, and storing a proof of such a
    conflict must satisfy that request.
    """
    is_whole = log.frozen_at is not None and log.size >= log.frozen_at
    return SIZE_MAX if is_whole else max(log.size, 1)
