"""Hand journals over to another node, which becomes their top. Spec: docs/spec/trees.md §1.

A handover creates an ordinary tree link, except that the lower node offers it:

1. On the old top, `offer` makes the peer the upstream of each journal, and shares the journal.
2. The peer's owner runs `journal accept`. The peer recognizes the offer (`is_handed_over` in
   `accepting.py`), and makes the old top its downstream (`_take_over` in `sharing.py`).
3. The journals sync by the usual rules of a tree. The new top receives the entries of all writers,
   and adopts the old top's removals and erasures. It gives the old top `eraser:NAME`, because it
   would otherwise refuse the erasures of whole records.
4. `journal hand-over` polls `state` until the new top has everything.

The owner may then switch the old top off, so whatever the new top has not confirmed counts as
missing.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import trio

from akshi_mesh.api.errors import BadRequest, Denied, NotFound
from akshi_mesh.features.journal.accepting import give_right
from akshi_mesh.features.journal.operations import HandoverState
from akshi_mesh.features.journal.unshown import removal_notices
from akshi_mesh.presentation.human import plural
from akshi_mesh.process.machine_clock import now
from identity.keys import Did
from identity.trust import Right
from sync.journal.differences import OTHERS
from sync.journal.entry import check_name
from sync.journal.link import TallyVerdict
from sync.journal.messages import LevelAsked
from sync.journal.tables.file_holders import files_not_held_by, peer_mode
from sync.journal.terms import Mark
from sync.support import is_before

if TYPE_CHECKING:
    from akshi_mesh.features.journal.sharing import JournalSharing

ANSWER_S: Final = 2.0  # how long one call waits for the peers
CHECK_S: Final = 0.1
TAKES_OVER_SINCE: Final = "0.13"  # in older releases, `accept` only makes the two nodes equals
_FETCHES_ALL: Final = 1  # a bit of a peer's mode in docs/spec/files.md


@dataclass(eq=False, repr=False)
class JournalHandover:
    """The old top's side of a handover."""

    sharing: JournalSharing

    def __post_init__(self) -> None:
        self._trust = self.sharing.trust
        self._mesh = self.sharing.mesh
        self._engine = self._mesh.journals

    def offer(self, journals: Sequence[str], who: str) -> None:
        """Offer `journals` to the peer `who`. All are checked before the first is offered."""
        peer = self._find(journals, who)
        release = self._mesh.support.release_of(peer)
        if release is not None and is_before(release, TAKES_OVER_SINCE):
            why = f"could not hand over to {self._name(peer)}: it runs release {release}"
            raise Denied(why, hint=f"upgrade that node to {TAKES_OVER_SINCE} or newer")
        for journal in journals:
            if journal not in self._engine.store.journals():
                raise NotFound(f"journal {journal!r} not found", hint="akshi-node journal list")
            upstream = self._trust.store.upstream_of(journal)
            if upstream and upstream != peer:
                raise Denied(f"could not hand over {journal!r}: it follows {self._name(upstream)}")
            is_invited = peer in self._trust.store.downstreams_of(journal)
            if is_invited or self._engine.trees.is_below(journal, peer):
                raise Denied(f"could not hand over {journal!r}: {who} is below this node in it")
            # A writer was removed from other journals, and the owner has yet to decide about its
            # edits in this one. The new top would show those edits without any warning.
            for notice in removal_notices(self.sharing.database, self._trust.store, journal):
                raise Denied(f"could not hand over: {notice['text']}", hint=notice["hint"])
            self.sharing.check_sharing(journal, who)
        for journal in journals:
            if self._trust.store.upstream_of(journal) != peer:
                # This must precede `share`, or a quick `accept` would see an offer between equals.
                give_right(self._trust, peer, Right("upstream", journal))
            self.sharing.share(journal, str(Did(peer)), leads=False)

    def _find(self, journals: Sequence[str], who: str) -> bytes:
        if not journals:
            raise BadRequest("expected the name of at least one journal")
        for journal in journals:
            check_name(journal)
        return self._trust.find(who)

    async def state(self, journals: Sequence[str], who: str) -> HandoverState:
        """Compare `journals` with the new top and the writers, waiting up to `ANSWER_S`."""
        peer = self._find(journals, who)
        writers = {
            node
            for journal in journals
            for node in self._engine.trees.links(journal).peers - {peer}
            if self._engine.peers.may_write(node, journal)
            and not self._engine.trees.is_removed(journal, node)
        }
        untaken = [journal for journal in journals if not self._is_taken(journal, peer)]
        if peer not in self._engine.sharing.links:
            missing = [f"{self._name(peer)} is not connected"]
        elif untaken:
            missing = [f"{self._name(peer)} has not accepted {', '.join(map(repr, untaken))}"]
        else:
            for node in (*writers, peer):
                self._mesh.handle_journal_event(LevelAsked(node))
            with self._mesh.transaction():
                self._mesh.after_commit(self._engine.ask_tally(peer, now()))
            end_s = trio.current_time() + ANSWER_S
            while (missing := [*self._missing(journals, peer, writers)]) and (  # noqa: ASYNC110
                trio.current_time() < end_s
            ):
                await trio.sleep(CHECK_S)
        offline = sorted(map(self._name, writers.difference(self._engine.sharing.links)))
        followers = sorted(map(self._name, self._followers(journals) - {peer}))
        return HandoverState(
            is_taken=not untaken, missing=missing, offline=offline, followers=followers
        )

    def _followers(self, journals: Sequence[str]) -> set[bytes]:
        trees = self._engine.trees
        return {
            node
            for journal in journals
            for node in trees.links(journal).downstreams - trees.state(journal).departed
            if not trees.is_removed(journal, node)
        }

    def _is_taken(self, journal: str, peer: bytes) -> bool:
        """Return whether `peer` is connected, and has accepted the handover of `journal`."""
        link = self._engine.sharing.links.get(peer)
        if link is None or self._engine.trees.links(journal).upstream != peer:
            return False
        return journal in link.sends_all and Mark.DOWNSTREAM in link.their_terms.marks_of(journal)

    def _missing(self, journals: Sequence[str], peer: bytes, writers: set[bytes]) -> Iterator[str]:
        """Yield each reason to doubt that `peer` has all that this node and its writers have."""
        engine = self._engine
        name = self._name(peer)
        link = engine.sharing.links.get(peer)
        if link is None or not all(self._is_taken(journal, peer) for journal in journals):
            yield f"{name} is not connected, or no longer shares the journals"
            return
        for writer in sorted(writers & engine.sharing.links.keys()):
            shared = engine.peers.shared_with(writer).intersection(journals)
            if not all(engine.peers.is_level(writer, journal) for journal in shared):
                yield f"this node is still syncing with {self._name(writer)}"
        # Equal digests are not enough, because they omit refused authors and withheld entries.
        # The tally (docs/spec/tallies.md) includes those.
        verdict = engine.tallies.verdict(peer)
        is_compared = verdict is TallyVerdict.SAME or (
            verdict is TallyVerdict.DIFFERENT and link.tally.is_explained
        )
        if entries := engine.peers.backlog(peer).entries:
            yield f"{name} has not confirmed {plural(entries, 'entry')}"
        elif not (is_compared and all(engine.peers.is_level(peer, name) for name in journals)):
            yield f"{name} has not confirmed that it shows the same entries"
        differing = {found.author.journal for found in engine.tallies.with_peer(peer)}
        for journal in journals:
            if not differing.isdisjoint([journal, OTHERS.journal]):
                yield f"{name} shows different entries of {journal!r}"
            if journal in link.their_terms.full:
                yield f"{name} has no quota left for {journal!r}"
            if journal in link.their_terms.trimmed:
                yield f"{name} trims {journal!r}, because of `keep` in its runtime.toml"
            if engine.trees.refused_by(journal):
                yield f"{name} has refused an erasure or a removal in {journal!r}"
            yield from self._missing_files(journal, peer)

    def _missing_files(self, journal: str, peer: bytes) -> Iterator[str]:
        database = self.sharing.database
        here, elsewhere = files_not_held_by(database, journal, peer)
        if here:
            text = f"{self._name(peer)} lacks {plural(here, 'file')} of {journal!r}"
            mode = peer_mode(database, peer, journal)
            is_lazy = mode is not None and not mode & _FETCHES_ALL
            yield f'{text}, and needs files = "all" in its runtime.toml' if is_lazy else text
        if elsewhere:
            yield f"both nodes lack {plural(elsewhere, 'file')} of {journal!r}"

    def _name(self, node: bytes) -> str:
        return self._trust.name_of(node)
