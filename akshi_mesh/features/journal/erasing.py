"""Erase single entries for the owner, and report how far each erasure has spread.

`sync/journal/erasures.py` signs and applies erasures, and `purging.py` deletes the derived copies.
"""

import hashlib
import re
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import structlog
import trio

from akshi_mesh.api.errors import BadRequest, ControlError, Denied, NotFound
from akshi_mesh.context.trusted_nodes import TrustedNodes
from akshi_mesh.features.journal.operations import (
    ErasedEntry,
    ErasurePeer,
    ErasureReport,
    ErasureState,
    Note,
)
from akshi_mesh.features.journal.reader import JournalReader
from akshi_mesh.presentation.human import duration
from akshi_mesh.process.machine_clock import now
from akshi_mesh.transport.errors import DialFailed
from sync.engine import SyncEngine
from sync.journal.confirmations import Outlook
from sync.journal.entry import EntryPlace, check_name
from sync.journal.erasures import ERASED_MAX
from sync.journal.tree.facts import record_of
from sync.journal.tree.view import TreeView
from sync.journal.view import JournalView

if TYPE_CHECKING:
    from akshi_mesh.features.journal.keepers import Keepers

log = structlog.get_logger()

DIALS_MAX: Final = 32  # concurrent dials to keepers
_KEEPERS_UNKNOWN: Final = (
    "the registrar did not list the journal's keepers, so it is unknown whether others have a copy"
)
CONFIRM_S: Final = 3.0  # how long `erase` waits for connected peers
CHECK_S: Final = 0.05
_ID: Final = re.compile(r"[0-9a-fA-F]{32}")
_DETAILS: Final[dict[ErasureState, str]] = {
    "confirmed": "has erased its copy",
    "deferred": "has not applied the erasure; its owner must approve it, or has barred this node",
    "pending": "has not answered yet",
    "offline": "gets the erasure when it next syncs",
    "unshared": "does not sync this journal, and keeps any copy that it has",
}


@dataclass(eq=False, repr=False)
class JournalEraser:
    """Serves `journal erase` on a running node."""

    mesh: SyncEngine
    trust: TrustedNodes
    database_path: Path
    ask: Callable[[Callable[[JournalReader], Any]], Awaitable[Any]]  # see `JournalService.ask`
    keepers: Keepers | None = None
    check_erasure: Callable[[str], None] = lambda _journal: None  # see `ReadOnlyJournals`

    def __post_init__(self) -> None:
        self._engine = self.mesh.journals
        self._db = self._engine.store.database
        self._listed: dict[str, dict[bytes, str]] = {}  # the keepers' names, by journal and key
        self._unlisted: set[str] = set()  # the journals whose latest lookup of keepers failed

    async def report(self, journal: str, names: Sequence[str]) -> ErasureReport:
        """Describe the entries with these IDs or places. Raises if any of them is unknown."""
        if check_name(journal) not in self._engine.store.journals():
            raise NotFound(f"no journal {journal!r} on this node", hint="akshi-node journal list")
        places = await self._places(journal, names)
        erasures = self._engine.erasures
        own = [place for place in places if self._is_erased_everywhere(journal, place)]
        stored = await self.ask(lambda reader: [reader.stored(journal, place) for place in places])
        entries = [
            ErasedEntry(
                str(place),
                entry,
                everywhere=place in own,
                is_erased=erasures.is_erased(journal, place),
                is_hidden=self._engine.trees.view.is_hidden(place),
            )
            for place, entry in zip(places, stored, strict=True)
        ]
        is_erased = all(entry.is_erased for entry in entries)
        if own and is_erased and journal not in self._listed:
            await self._list_keepers(journal)
        peers = self.peers(journal, own) if is_erased else []
        former = await self.former_peers(journal, peers) if own and is_erased else ()
        notes = self.notes(journal) if own and is_erased else ()
        refusal = None
        try:
            self.check_entries(journal, _still_shown(entries), is_signed=False)
        except Denied as error:
            refusal = Note(text=str(error), hint=error.hint or "")
        return ErasureReport(journal, entries, peers, self.old_copies(), former, notes, refusal)

    def _is_erased_everywhere(self, journal: str, place: EntryPlace) -> bool:
        """Return whether this node has signed the erasure of its own entry, or would sign it."""
        erasures, store, trees = self._engine.erasures, self._engine.store, self._engine.trees
        if not erasures.is_own(erasures.locate(journal, place)):
            return False
        is_top = trees.links(journal).upstream is None
        if is_top or store.tombstones.source_of(journal, place, erasures.me):
            return True
        if hidden := store.bin.entry(place):  # the upstream would refuse a ruling in these cases
            return record_of(hidden) is None and not trees.is_read_only(journal)
        return not erasures.is_erased(journal, place)

    def notes(self, journal: str) -> tuple[str, ...]:
        """Return why the peers of an erasure in `journal` may be incomplete."""
        return (_KEEPERS_UNKNOWN,) if journal in self._unlisted else ()

    def old_copies(self) -> list[str]:
        path = self.database_path
        patterns = (f"{path.name}.format-14", f"{path.name}.damaged-*")
        return sorted(str(copy) for pattern in patterns for copy in path.parent.glob(pattern))

    async def erase(self, journal: str, names: Sequence[str]) -> ErasureReport:
        """Erase all of the entries or none, and wait briefly for the connected peers."""
        targets = (await self.report(journal, names)).entries
        places = [EntryPlace.parse(target.place) for target in targets]
        shown = _still_shown(targets)
        self.check_entries(journal, shown, is_signed=False)
        with self.mesh.transaction():
            if self._engine.trees.links(journal).upstream is not None:
                # A hidden copy needs no new ruling, which the upstream might refuse.
                hidden = [
                    EntryPlace.parse(target.place) for target in targets if target not in shown
                ]
                self.mesh.after_commit(self._engine.destroy_hidden(journal, hidden, now()))
                places = [EntryPlace.parse(target.place) for target in shown]
            if places:
                self.mesh.after_commit(self._engine.erase(journal, places, now()))
            for target in targets:
                if target.entry is not None:
                    row = (journal, _digest(target.entry["id"]), target.place)
                    self._db.execute("INSERT OR IGNORE INTO erased_ids VALUES (?, ?, ?)", row)
        if count := sum(not target.is_erased for target in targets):
            log.info("journal.erased", journal=journal, entries=count)
        own = [EntryPlace.parse(target.place) for target in targets if target.everywhere]
        if own:
            await self.reach_keepers(journal)
        with trio.move_on_after(CONFIRM_S):
            while any(peer.state == "pending" for peer in self.peers(journal, own)):  # noqa: ASYNC110 - confirmations have no event
                await trio.sleep(CHECK_S)
        return await self.report(journal, [target.place for target in targets])

    def check_entries(
        self, journal: str, targets: Sequence[ErasedEntry], *, is_signed: bool
    ) -> None:
        """Raise Denied if the upstream would refuse an erasure. `is_signed` covers all authors."""
        trees = self._engine.trees
        upstream = trees.links(journal).upstream
        if upstream is None or not targets:
            return
        self.check_erasure(journal)
        above = self.trust.name_of(upstream)
        for target in targets:
            if target.everywhere and target.entry and target.entry["record"] is not None:
                raise Denied(
                    f"nothing was erased: {journal!r} follows {above}, so this node's changes to "
                    "a record stay in its history",
                    hint=f"write a correction, delete the record, or ask {above} to erase it",
                )
            if is_signed and not target.everywhere:
                place = EntryPlace.parse(target.place)
                log = self._engine.erasures.locate(journal, place)
                node = self._engine.store.authors.node_of(log.name.author)
                if not trees.is_below(journal, node):
                    raise Denied(
                        f"nothing was erased: the author of {target.place} is not below this node",
                        hint=f"ask {above} to erase it",
                    )
                if trees.precedes_move(journal, place):
                    raise Denied(
                        f"nothing was erased: the author wrote {target.place} before it moved here",
                        hint=f"ask {above} to erase it",
                    )

    async def _list_keepers(self, journal: str) -> None:
        """Ask the registrar for the keepers, because a member knows only those that it has met."""
        self._unlisted.discard(journal)
        if self.keepers and (tags := self.keepers.policy.tags(journal)):
            self._unlisted.add(journal)
            with trio.move_on_after(CONFIRM_S), suppress(ControlError):
                others = await self.keepers.others(journal)
                self._listed[journal] = {member.key: member.name for member in others}
                for tag in tags:
                    self.keepers.require_registrar(f"@{tag}")
                self._unlisted.discard(journal)

    def _keepers_of(self, journal: str) -> set[bytes]:
        tags = self.keepers.policy.tags(journal) if self.keepers else ()
        if not tags:
            return set()
        listed = self._listed.get(journal, ())
        return {*listed, *(key for tag in tags for key in self.trust.tagged(tag))} - {self.mesh.me}

    async def reach_keepers(self, journal: str) -> None:
        """Link to all keepers. They pass erasures on, but each confirms only on its own link."""
        keepers = self.keepers
        dials = trio.CapacityLimiter(DIALS_MAX)

        async def reach(key: bytes) -> None:
            assert keepers is not None, "there are keepers"
            with suppress(DialFailed):  # it is reported as offline
                async with dials:
                    await keepers.links.reach(key)
                while self._engine.peers.offered(journal).get(key) is False:  # noqa: ASYNC110
                    await trio.sleep(CHECK_S)  # its names have no event

        await self._list_keepers(journal)
        with trio.move_on_after(CONFIRM_S):
            async with trio.open_nursery() as nursery:
                for key in self._keepers_of(journal):
                    nursery.start_soon(reach, key)

    async def _places(self, journal: str, names: Sequence[str]) -> list[EntryPlace]:
        """Resolve IDs and places. A writer can copy an ID, so an ID may name several entries."""
        if not 0 < len(names) <= ERASED_MAX:
            raise BadRequest(f"expected 1 to {ERASED_MAX} entries, but got {len(names):,}")
        hint = f"akshi-node journal read {journal} --ids"
        ids = {name.lower() for name in names if ":" not in name}
        if not all(map(_ID.fullmatch, ids)):  # not quoted, since it may be the entry's secret text
            raise BadRequest("expected each entry's ID (32 hex digits), or LOG:INDEX", hint=hint)
        places = [EntryPlace.parse(name) for name in names if ":" in name]
        stored = await self.ask(partial(_with_ids, journal, ids)) if ids else {}
        sql = "SELECT place FROM erased_ids WHERE journal = ? AND digest = ?"
        for entry_id, found in sorted(stored.items()):
            erased = self._db.rows(sql, (journal, _digest(entry_id)))
            if not (found or erased):
                raise NotFound(
                    f"journal {journal!r} has no entry {entry_id} here; if a peer still has it, "
                    "pass the `place` that `journal read --json` shows there",
                    hint=hint,
                )
            places += [*found, *(EntryPlace.parse(place) for (place,) in erased)]
        places = list(dict.fromkeys(places))
        if len(places) > ERASED_MAX:
            raise BadRequest(f"over {ERASED_MAX} entries have these IDs; pass LOG:INDEX instead")
        return places

    def peers(self, journal: str, own: Sequence[EntryPlace]) -> list[ErasurePeer]:
        """Return the state of the erasures of `own` on each peer that shares `journal`."""
        return list(self.peer_states(journal, own).values())

    def holders(self, journal: str) -> set[bytes]:
        """Return the peers that get this node's entries of `journal`, even if they are offline."""
        peers = self._engine.peers
        trusted = (entry.public_key for entry in self.trust.store)
        sharing = {
            peer
            for peer in {*peers.announced(), *peers.former, *trusted}
            if peers.may_write(peer, journal) or self.trust.covers(peer, "reader", journal)
        }
        return sharing | self._keepers_of(journal)

    def peer_states(self, journal: str, own: Sequence[EntryPlace]) -> dict[bytes, ErasurePeer]:
        """Return the same as `peers`, by key."""
        if not own:
            return {}
        peers = self._engine.peers
        answers = self._engine.confirmations.of(journal, own)
        linked = peers.announced()
        neighbors = self._engine.trees.links(journal)
        found = {}
        for peer in sorted(self.holders(journal).union(answers), key=self.trust.name_of):
            state: ErasureState = "offline"
            if peer in answers:
                state = "hidden" if neighbors.is_neighbor(peer) else "deferred"
                state = "confirmed" if answers[peer] else state
            elif peer in linked:
                state = "pending" if journal in peers.shared_with(peer) else "unshared"
            name = self.trust.name_of(peer)
            if name.startswith("did:"):
                name = self._listed.get(journal, {}).get(peer, name)
            if state == "hidden":
                detail = _describe_hidden(self._engine.confirmations.outlook(journal, own, peer))
            else:
                detail = _DETAILS[state]
            found[peer] = ErasurePeer(name, state, detail)
        return found

    async def former_peers(self, journal: str, current: Sequence[ErasurePeer]) -> tuple[str, ...]:
        """Name the nodes that once synced `journal` with this one, except the `current` peers."""
        nodes = self._engine.confirmations.ever_shared(journal)
        # Release 0.9 kept no such record, so add the writers that have ever connected.
        for author in await self.ask(lambda reader: JournalView(reader.database).authors(journal)):
            node = self._engine.store.authors.node_of(author)
            if node != self.mesh.me and self.mesh.support.release_of(node):
                nodes.add(node)
            await trio.lowlevel.checkpoint()
        return tuple(sorted(set(map(self.trust.name_of, nodes)) - {peer.name for peer in current}))

    def waiting(self, journal: str, who: str) -> int:
        """Return how many erasures of the node `who` wait for the owner. Raises NotFound."""
        count = self._engine.erasures.waiting().get((journal, self._find(who)))
        if not count:
            why = f"no erasures of {who} are waiting in journal {journal[:64]!r}"
            raise NotFound(why, hint="akshi-node status")
        return count

    async def approve(self, journal: str, who: str, count: int) -> int:
        """Apply the waiting erasures of `who`, unless more than the `count` that the owner saw."""
        if self.waiting(journal, who) > count:
            raise BadRequest(f"nothing was erased: {who} has sent more erasures; review them again")
        node = self._find(who)
        total = 0
        while total < count:
            with self.mesh.transaction():
                applied, effects = self._engine.release_erasures(journal, node)
                self.mesh.after_commit(effects)
            if not applied:
                break
            total += applied
            await trio.lowlevel.checkpoint()
        log.info("journal.erased", journal=journal, entries=total)
        return total

    def _find(self, who: str) -> bytes:
        return self.mesh.me if who == "self" else self.trust.find(who)


def _still_shown(targets: Sequence[ErasedEntry]) -> list[ErasedEntry]:
    return [
        target
        for target in targets
        if not target.is_erased and (target.everywhere or not target.is_hidden)
    ]


def _describe_hidden(outlook: Outlook) -> str:
    if outlook.needs_owner:
        return (
            "it or a node below it keeps a hidden copy from this or an earlier erasure, until that "
            "node's owner runs the same erase command there"
        )
    wait = f"within {duration(max(outlook.wait_s, 1))} of running time"
    if outlook.is_complete:
        return f"it and any nodes below it destroy their hidden copies {wait}"
    unknown = "has not yet said when it destroys its copy; repeat this command later"
    if outlook.wait_s:
        return f"some hidden copies are destroyed {wait}, but a node in its branch {unknown}"
    return f"it or a node below it {unknown}"


def _with_ids(journal: str, ids: set[str], reader: JournalReader) -> dict[str, list[EntryPlace]]:
    shown = reader.places_of(journal, ids)
    hidden = TreeView(reader.database).hidden_with_id
    return {key: [*shown[key], *hidden(journal, key)] for key in ids}


def _digest(entry_id: str) -> bytes:
    """Hash an ID. With the ID itself, a short text could be guessed from its entry's leaf hash."""
    return hashlib.sha256(entry_id.encode()).digest()[:8]
