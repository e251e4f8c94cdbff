"""Remove a writer from every journal that it shares, and undo what it has sent since a time.

The engine decides what a removal undoes in one journal, and signs the ruling. This module finds the
node and its journals, ends the trust in it, and reports which peers have the ruling.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Final

import structlog
import trio

from akshi_mesh.api.errors import BadRequest, Denied, NotFound
from akshi_mesh.context.trusted_nodes import KnownMember
from akshi_mesh.features.journal.authored import find_writer, place_of
from akshi_mesh.features.journal.erasing import CHECK_S, CONFIRM_S
from akshi_mesh.features.journal.operations import UndoneWrites, WriterRemoval
from akshi_mesh.features.journal.reader import JournalReader
from akshi_mesh.features.journal.tree_names import name_in_trees
from akshi_mesh.process.machine_clock import now
from identity.errors import IdentityError, TrustRefused
from identity.keys import Did
from identity.membership import Membership
from sync.errors import NotBelow
from sync.journal.check import kept_membership
from sync.journal.entry import Entry, EntryPlace, wall_of
from sync.journal.store import JournalStore
from sync.journal.tree.view import TreeView
from sync.support import is_before

if TYPE_CHECKING:
    from akshi_mesh.features.journal.service import JournalService
    from sync.journal.tree.removal import Removal

log = structlog.get_logger()

TIME_EXAMPLES: Final = "2027-01-04T20:30 or 3h"
SUSPENDS_SINCE: Final = "0.13"


@dataclass(eq=False, repr=False)
class WriterRemover:
    """Serves `trust remove --undo-after` on a running node."""

    journals: JournalService

    def __post_init__(self) -> None:
        self._mesh = self.journals.eraser.mesh
        self._trust = self.journals.eraser.trust
        self._engine = self._mesh.journals
        self._trees = self._engine.trees

    async def plan(self, who: str, *, after_ms: int | None, entry: str | None) -> WriterRemoval:
        return (await self._plan(who, after_ms, entry))[0]

    async def remove(self, who: str, *, after_ms: int | None, entry: str | None) -> WriterRemoval:
        report, removals = await self._plan(who, after_ms, entry)
        node = removals[0].node
        is_trusted = self._trust.store.get(node) is not None
        if is_trusted:
            self._trust.check(self._trust.store.remove(node))  # refuse before anything is signed
        rulings = {}
        with self._mesh.transaction(fsync=True):
            for removal in removals:
                rulings[removal.journal], effects = self._engine.remove_writer(removal, now())
                self._mesh.after_commit(effects)
        if is_trusted:
            self._trust.remove(report.did)
        else:
            with suppress(BadRequest, TrustRefused):  # it may only have had grants
                self._trust.remove(report.did)
        self._trust.replace(self._trust.store.with_removal_decided(node))  # a member has no entry
        log.info("journal.writer_removed", did=report.did, journals=" ".join(rulings))
        with trio.move_on_after(CONFIRM_S):
            while self._is_sending(rulings, node):  # noqa: ASYNC110 - progress has no event
                await trio.sleep(CHECK_S)
        return self._with_peers(report, rulings, node)

    async def _plan(
        self, who: str, after_ms: int | None, entry: str | None
    ) -> tuple[WriterRemoval, list[Removal]]:
        """Plan the removal for each journal in which this node may decide about `who`."""
        if (after_ms is None) == (entry is None):
            raise BadRequest("expected either a time or an entry")
        if after_ms is not None and not 0 <= after_ms <= now().wall_ms:
            raise BadRequest(f"the time must be in the past, such as {TIME_EXAMPLES}")
        node = await self._find(who)
        names = self._trees.journals_of(node)
        if not names:
            why = f"nothing to undo: {who[:80]} has not written to any journal here"
            raise NotFound(why, hint=f"akshi-node trust remove {Did(node)}")
        after: int | EntryPlace = after_ms or 0
        if entry is not None:
            after = await self.journals.ask(partial(_find_entry, names, node, entry))
        # If the owner passes the time that `status` prints, skip the journals in which a node above
        # has already removed the key at that time. A new cut there would drop entries that the
        # request keeps, and would stay in force even if the requester turns out to be stolen.
        done = {
            found.journal
            for found in self._trees.from_above()
            if found.node == node and after_ms is not None and found.after_ms == after_ms
        }
        names = [journal for journal in names if journal not in done] or names
        if after_ms is not None:
            after = self._last_kept(done, node, after_ms) or after
        removals = []
        for journal in names:
            with suppress(NotBelow):
                removals.append(self._trees.plan_removal(journal, node, after, now().wall_ms))
        if not removals:
            raise self._not_below(node)
        return self._describe(removals), removals

    def _last_kept(self, journals: set[str], node: bytes, dated_ms: int) -> EntryPlace | None:
        """Return the entry that a node above has given as the last honest one, if it gave any.

        That node's request only carries the entry's date. Treating the date as an arrival time
        would also undo honest work that was written offline earlier, but arrived later.
        """
        store = self._engine.store
        for journal in sorted(journals):
            for adopted in self._trees.state(journal).standing.by_node.get(node, ()):
                for log_id, size in adopted.cut.sizes.items():
                    log = store.log(log_id)
                    data = log and store.tombstones.stored(log, size - 1)
                    if data and wall_of(Entry.time_of(data)) == dated_ms:
                        return EntryPlace(log_id, size - 1)
        return None

    async def _find(self, who: str) -> bytes:
        names = sorted(self._engine.store.journals())
        node = self._mesh.me if who == "self" else await find_writer(self.journals, names, who)
        if node == self._mesh.me:
            raise Denied("a node cannot remove itself; run this on the node that invited it")
        return node

    def _name_of(self, node: bytes) -> str:
        return name_in_trees(self.journals.database, self._trust.name_of(node), node)

    def _not_below(self, node: bytes) -> Denied:
        name = self._name_of(node)
        above: list[bytes] = []
        for journal in self._trees.journals_of(node)[:1]:
            inviter = self._trees.view.inviter_of(journal, node)
            while inviter is not None and inviter not in above:
                above.insert(0, inviter)
                inviter = self._trees.view.inviter_of(journal, inviter)
        places = " or ".join(map(self._name_of, above)) or "the node that invited it"
        return Denied(f"{name} is not below this node; run this on {places}")

    def _describe(self, removals: Sequence[Removal]) -> WriterRemoval:
        node = removals[0].node
        undone = tuple(
            UndoneWrites(
                removal.journal,
                removal.entries,
                removal.erasures,
                tuple(map(self._name_of, removal.new_authors)),
                is_request=removal.is_request,
                is_everything=removal.is_before_first_arrival,
                uses_dates=removal.uses_dates,
                spares_earlier=removal.spares_earlier,
            )
            for removal in removals
        )
        signer = str(Did(self._mesh.me))
        name = self.journals.reader().writer_of(node)
        return WriterRemoval(
            *(str(Did(node)), name, removals[0].after_ms, undone, signer),
            device_name=self.journals.device_name(node),
            member_name=self._member_name(node),
        )

    def _member_name(self, node: bytes) -> str | None:
        """Return the name of a fleet's member that is not revoked, even if it never linked here."""
        members = self._trust.members
        member: KnownMember | Membership | None = members.last_of(node)
        if member is None:
            with suppress(IdentityError):  # `journal verify` reports it
                database = self.journals.database
                member = kept_membership(database, node, network=self.journals.network)
        return member.name if member and not members.is_revoked(node) else None

    def _peers_of(self, journal: str, removed: bytes) -> set[bytes]:
        return self.journals.eraser.holders(journal) - {removed} - self._trees.removed(journal)

    def _holders(self, rulings: dict[str, EntryPlace], node: bytes) -> dict[bytes, bool]:
        """Return whether each other direct peer has the rulings of all the journals it shares."""
        found: dict[bytes, bool] = {}
        for journal, place in rulings.items():
            stored = self._trees.holders(journal, place)
            for peer in self._peers_of(journal, node):
                found[peer] = found.get(peer, True) and stored.get(peer, False)
        return found

    def _is_sending(self, rulings: dict[str, EntryPlace], node: bytes) -> bool:
        holders = self._holders(rulings, node)
        return any(not holders.get(peer, True) for peer in self._engine.sharing.links)

    def _cannot_suspend(self, peer: bytes) -> bool:
        release = self._mesh.support.release_of(peer)
        return release is not None and is_before(release, SUSPENDS_SINCE)

    def _with_peers(
        self, report: WriterRemoval, rulings: dict[str, EntryPlace], node: bytes
    ) -> WriterRemoval:
        def names(peers: set[bytes]) -> tuple[str, ...]:
            return tuple(sorted(map(self._trust.name_of, peers)))

        holders = self._holders(rulings, node)
        informed = {peer for peer, has_all in holders.items() if has_all}
        equals = {
            peer
            for journal in rulings
            for peer in self._peers_of(journal, node)
            if not self._trees.is_tree_link(journal, peer)
        }
        return replace(
            report,
            informed=names(informed),
            waiting=names(set(holders) - informed),
            equals=names(equals),
            outdated=names(set(filter(self._cannot_suspend, holders))),
        )


def _find_entry(
    journals: Sequence[str], node: bytes, entry: str, reader: JournalReader
) -> EntryPlace:
    """Return the place of the entry of `node` with this ID or LOG:INDEX, even if it is hidden."""
    found = []
    for journal in journals:
        with suppress(NotFound):
            found.append(place_of(reader, journal, node, entry))
    if not found:  # an earlier removal may have undone it
        view = TreeView(reader.database)
        hidden = [EntryPlace.parse(entry)] if ":" in entry else []
        for journal in () if hidden else journals:
            hidden += view.hidden_with_id(journal, entry)
        store = JournalStore(reader.database, network=reader.network)
        for place in filter(view.is_hidden, hidden):
            log = store.log(place.log)
            if log and store.authors.node_of(log.name.author) == node:
                found.append(place)
    hint = f"akshi-node journal read JOURNAL --author {Did(node)} --by-arrival"
    if not found:
        raise NotFound(f"that node has no entry {entry[:80]} here", hint=hint)
    if len(found) > 1:
        why = "several entries have this ID, so a thief may have copied it"
        raise BadRequest(f"{why}; pass its place instead", hint=f"{hint} --json")
    return found[0]
