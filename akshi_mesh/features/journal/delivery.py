"""Tell a caller whether this node's entries are on a peer's disk, and wait until they are.

This is the node's side of `wait_synced`. The client (`client/delivery.py`) turns a write, an entry
or a record into one request, and repeats that request until its own timeout.

An entry has reached a peer if all of these hold:

1. The peer has confirmed its index, and the confirmation is not in doubt. Confirmations are stored
   (`sync/journal/delivered.py`), so an offline peer can count too.
2. The peer has not discarded the entry because of an erasure (`discarded_writes.py`). An entry that
   the peer stored first and erased later did arrive.
3. The peer has the entry's files, or had them when it removed the entry. A caller can waive this
   with ``files=False``.

`wait` checks this again whenever a confirmation, a refusal or the trust changes. Each round ends in
the first of these results that applies:

- Denied, if the journal is not shared with the peer.
- True, if every entry has arrived. A peer that refuses new entries can still have the old ones.
  A record of which this node stores no patch of its own has nothing left to deliver.
- Denied, if waiting cannot help: the peer has discarded one of the entries, has not accepted the
  journal, refuses this node's entries or has no quota left for them, will never fetch the files, or
  keeps rejecting this node's connections.
- False, if the time is up. That only means "not yet", and says nothing about the peer's disk.

Otherwise, it asks the peer what it has, requests a link to it, and sleeps. A question or an entry
may be lost, so the question is repeated after a pause that doubles.

``@TAG`` stands for all keepers with that tag. Each entry must reach one of them, but not all
entries the same one. A refusal then only counts if every keeper refuses, whereas one discard is
enough, unless another keeper has stored that entry.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio

from akshi_mesh.api.errors import BadRequest, Denied, NotFound
from akshi_mesh.context.link_limit import too_many_journals
from akshi_mesh.context.trusted_nodes import TrustedNodes
from akshi_mesh.features.journal.discarded_writes import DiscardedWrites
from akshi_mesh.process.machine_clock import now
from akshi_mesh.transport.errors import DialFailed
from sandbox.formats.hints import run_on
from sandbox.pacing.signal import Signal
from sync.errors import StorageUnavailable
from sync.journal.entry import EntryPlace, check_name
from sync.journal.quota import RAISE_QUOTA
from sync.journal.spans import Span

if TYPE_CHECKING:
    from akshi_mesh.context.providers.mesh import FilesProvider
    from akshi_mesh.transport.links import Links
    from sync.engine import SyncEngine

AGAIN_S: Final = 1.0  # until a question counts as lost; it doubles
AGAIN_MAX_S: Final = 60.0
REJECTED_S: Final = 10.0  # without a link; a peer that stops or starts may drop one handshake


class JournalDelivery:
    """Answers for one peer, or as ``@TAG`` for any keeper that `keeper_tags` allows."""

    def __init__(
        self,
        mesh: SyncEngine,
        trust: TrustedNodes,
        links: Links,
        keeper_tags: Callable[[str], Collection[str]],
        files: FilesProvider,
    ) -> None:
        self._files = files
        self._mesh = mesh
        self._logs = mesh.journals.delivered
        self._discarded = DiscardedWrites(mesh)
        self._trust = trust
        self._links = links
        self._keeper_tags = keeper_tags
        self.changed = Signal()  # makes the waiters check again
        self._logs.on_change.fill(self.changed.notify)

    def own_places(self, journal: str, texts: Sequence[str]) -> list[EntryPlace]:
        """Parse places, each of which must name an entry that this node wrote in `journal`."""
        places = list(map(EntryPlace.parse, texts))
        for log_id, seq in dict(sorted(places)).items():
            place = EntryPlace(log_id, seq)
            log = self._mesh.journals.store.shared_log(log_id, frozenset([journal]))
            if log is None or seq >= log.size:
                raise NotFound(f"journal {journal[:64]!r} has no entry {place}")
            if self._logs.own_log(log_id) is None:
                raise BadRequest(f"another node wrote {place}; ask that node about its delivery")
        return places

    def erased_patches(self, journal: str, record_id: str, peer: str) -> list[EntryPlace]:
        """Return the own patches of a record that `peer` has erased, which may be gone here too."""
        return sorted(self._discarded.erased_by(self._peers(journal, peer), journal, record_id))

    def obstacle(self, journal: str, peer: str, *, with_hint: bool) -> str | None:
        """Return why waiting for `peer` may be in vain, if it ends the handshake without an answer.

        That is how a node treats a caller that it does not trust. The hint names every journal
        that the peer has synced, so only the owner may see it.
        """
        links = [self._links.info(key) for key in self._peers(journal, peer)]
        if not links or any(link.state == "up" or link.cause != "unanswered" for link in links):
            return None
        name = self._trust.name_of(links[0].peer)
        why = f"{name} is reachable, but gave {links[0].last_failure}"
        hint = links[0].hint if with_hint else "for the remedy, run on this node: akshi-node peers"
        return "; ".join(filter(None, (why, hint)))

    def undelivered(self, journal: str, peer: str) -> list[tuple[bytes, int, int]]:
        """Return (log ID, start, stop) for own entries that have not fully reached `peer`."""
        keys = self._peers(journal, peer)
        first, *others = [self._logs.lacking(key, journal) for key in keys or [b""]]
        for other in others:
            first = {log: _common(first[log], other[log]) for log in first if log in other}
        for key in keys:
            self._ask(key, first, is_waiting=False)
        entries = [(log, *span) for log, spans in first.items() for span in spans]
        awaiting = [self._files.awaiting_files(journal, key) for key in keys] or [set()]
        discarded = [self._discarded.in_journal(key, journal) for key in keys]
        unstored = sorted(set[EntryPlace]().union(*discarded))
        for key in keys:
            unstored = self._missing(key, unstored)
        singles = {*set.intersection(*awaiting), *unstored}
        return entries + [(log, seq, seq + 1) for log, seq in singles]

    async def wait(
        self,
        journal: str,
        places: Sequence[EntryPlace],
        peer: str,
        *,
        wait_s: float,
        files: bool = True,
    ) -> bool:
        """Return whether `peer` has the own entries among `places`, or gets them in `wait_s`.

        Raises Denied if `journal` is not shared with `peer`, `peer` refuses the entries, or it has
        discarded one because of an erasure. An entry that it erased after storing it did arrive.
        """
        if not wait_s >= 0:
            raise BadRequest("expected a `wait_s` of 0 or more")
        own = set(filter(self._logs.own_log, {place.log for place in places}))
        places = [place for place in places if place.log in own]
        end_s = trio.current_time() + wait_s
        pause_s = AGAIN_S
        again_s = trio.current_time() + pause_s
        while True:
            changed = self.changed.watch()  # before the checks, so that no change is missed
            keys = self._peers(journal, peer)
            missing = places
            refused = {key: self._refusal(journal, key) for key in keys}
            for key in keys:  # each peer removes the entries that it has from `missing`
                unconfirmed = set(self._missing(key, missing))
                awaited = self._files.missing_files(missing, key) if files else set()
                # Even if this peer will never fetch them, another keeper may.
                if awaited and not refused[key]:
                    refused[key] = self._files.refusal_of_files(journal, awaited, key)
                missing = [place for place in missing if place in unconfirmed or place in awaited]
            if not missing:
                return True
            self._check_discards(journal, missing, keys)
            refusals = list(filter(None, refused.values()))
            if refusals and len(refusals) == len(keys):
                raise refusals[0]
            is_overdue = trio.current_time() >= again_s
            if is_overdue:
                pause_s = min(2 * pause_s, AGAIN_MAX_S)
                again_s = trio.current_time() + pause_s
            for key in keys:
                logs = {place.log for place in self._missing(key, missing)}
                self._ask(key, logs, is_waiting=wait_s > 0, again=is_overdue and bool(logs))
            if trio.current_time() >= end_s:
                return False
            if not peer.startswith("@"):  # `keepers.py` chooses among several
                self._links.need(keys[0])
            with trio.move_on_at(end_s):
                await self._check_rejection(journal, peer, keys)
            with trio.move_on_at(min(end_s, again_s)):
                await changed.wait()

    async def _check_rejection(self, journal: str, peer: str, keys: Sequence[bytes]) -> None:
        """Raise Denied if `peer` has been rejecting this node, and does so again now."""
        if not self.obstacle(journal, peer, with_hint=False):
            return
        if any(self._links.info(key).since_s < REJECTED_S for key in keys):
            return
        for key in keys:  # the last attempt may be minutes old, and the trust may have returned
            with suppress(DialFailed):
                await self._links.reach(key)
                return
        if why := self.obstacle(journal, peer, with_hint=False):
            raise Denied(why)

    def _check_discards(
        self, journal: str, places: Sequence[EntryPlace], keys: Sequence[bytes]
    ) -> None:
        """Raise Denied if one of the peers has discarded an entry that none of them has stored.

        Waiting for another keeper would never end, because a member hands its entries to only one.
        """
        for key in keys:
            places = self._missing(key, places)  # the others only wait for their files
        for key in keys:
            if discarded := self._discarded.among(key, places):
                raise self._discarded.refusal(self._trust.name_of(key), journal, min(discarded))

    def _missing(self, key: bytes, places: Sequence[EntryPlace]) -> list[EntryPlace]:
        """Return the `places` that the peer `key` has discarded, or has not confirmed."""
        discarded = self._discarded.among(key, places)
        copies = {log: self._logs.copy_of(key, log) for log in {place.log for place in places}}
        return [
            place for place in places if place in discarded or not copies[place.log].has(place.seq)
        ]

    def _ask(
        self, key: bytes, logs: Iterable[bytes], *, is_waiting: bool, again: bool = False
    ) -> None:
        """Ask the peer `key` about `logs`. On a quiet link, only do so for a caller that waits."""
        engine = self._mesh.journals
        if engine.metering.is_quiet(key) and not is_waiting:
            return
        effects = self._logs.ask(key, logs, again=again)
        if again:  # the entries themselves may have been lost
            effects += engine.ask_progress(key, now())
        if effects:
            with suppress(StorageUnavailable), self._mesh.transaction():
                self._mesh.after_commit(effects)

    def _peers(self, journal: str, peer: str) -> Sequence[bytes]:
        """Return the keys that `peer` stands for. Raises Denied unless it shares `journal`."""
        check_name(journal)
        if peer.startswith("@"):
            if peer[1:] in self._keeper_tags(journal):
                return self._trust.tagged(peer[1:])
        elif self._mesh.journals.peers.may_sync(key := self._trust.find(peer), journal):
            return [key]
        why = f"journal {journal!r} is not shared with {peer[:80]}"
        raise Denied(why, hint=f"akshi-node journal share {journal} --with {peer[:80]}")

    def _refusal(self, journal: str, key: bytes) -> Denied | None:
        """Return the error for a peer that will not take this node's entries, or else None."""
        peers = self._mesh.journals.peers
        name = self._trust.name_of(key)
        if journal in peers.crowded_out(key):
            return too_many_journals([journal], name)
        if peers.declines(key, journal) and journal in peers.ended(key):
            return Denied(f"{name} no longer shares {journal!r}", hint="akshi-node status")
        if peers.declines(key, journal):
            hint = f"{run_on(name)} akshi-node journal accept {journal}"
            return Denied(f"{name} has not accepted the journal {journal!r}", hint=hint)
        if key in peers.refusing(journal):
            why = f"{name} refuses this node's entries in {journal!r}"
            return Denied(why, hint="akshi-node peers")
        if journal in peers.full_at(key):
            why = f"this node has used up its quota on {name}, so {journal!r} does not sync"
            return Denied(why, hint=f"on {name}, {RAISE_QUOTA}")
        return None


def _common(first: list[Span], second: list[Span]) -> list[Span]:
    overlaps = ((max(a[0], b[0]), min(a[1], b[1])) for a in first for b in second)
    return [(start, stop) for start, stop in overlaps if start < stop]
