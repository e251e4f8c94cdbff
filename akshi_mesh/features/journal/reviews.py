"""Erase many entries in two steps: the owner reviews a fixed list, and then confirms that list.

    entries named by the owner ──┐
    a peer's erasures of others ─┼─▶ a list of places, kept under an ID ─▶ erase, in batches
    hidden copies with no timer ─┤
    this node's refused entries ─┘

Entries and erasures keep arriving while the owner reads, so the selection is never repeated. The
node keeps the list in memory, and erases nothing that is not on it. Spec: erasures.md §7 and §8.
"""

import secrets
from array import array
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from itertools import chain
from types import MappingProxyType
from typing import TYPE_CHECKING, Final

import structlog
import trio

from akshi_mesh.api.errors import BadRequest, Denied, NotFound
from akshi_mesh.features.journal.authored import (
    described,
    find_node,
    require_journal,
)
from akshi_mesh.features.journal.operations import (
    REVIEWED_MAX,
    ErasureReview,
    ReviewedAuthor,
    ReviewedEntry,
)
from akshi_mesh.features.journal.reader import JournalReader
from akshi_mesh.features.journal.rulings import hidden_by, waiting_rulings
from akshi_mesh.process.machine_clock import now
from identity.keys import Did
from sync.journal.engine import STEP_PAUSE_S
from sync.journal.entry import EntryPlace
from sync.journal.rejections import void_places
from sync.journal.tables.lookups import node_of_log, stored_places
from sync.journal.tree.rulings import NodeCut, Ruling
from sync.journal.tree.view import TreeView
from sync.journal.unsynced import CHECKED_MAX

if TYPE_CHECKING:
    from akshi_mesh.features.journal.service import JournalService

log = structlog.get_logger()

KEPT_MAX: Final = 8  # reviews that wait for a confirmation; a new one replaces the oldest
STEP_ENTRIES: Final = 64  # per transaction, which then takes about 25 ms
ANSWER_S: Final = 30.0  # how long a peer may take to say which entries it has
CHECK_S: Final = 0.02
_PEERS: Final = "akshi-node peers"


class ReviewKind(Enum):
    REJECTED = auto()  # erase here, and sign whoever wrote them
    OF_OTHERS = auto()  # apply a peer's void erasures
    REFUSED = auto()  # erase own entries that no peer has
    HIDDEN = auto()  # destroy hidden copies here, and sign nothing


class PlaceList:
    """A list of places at 16 bytes each, because a thief can write millions of entries."""

    def __init__(self, places: Iterable[EntryPlace]) -> None:
        shared: dict[bytes, bytes] = {}
        self.logs: list[bytes] = []
        self._indexes = array("q")
        for log_id, seq in places:
            self.logs.append(shared.setdefault(log_id, log_id))
            self._indexes.append(seq)

    def __len__(self) -> int:
        return len(self.logs)

    def part(self, start: int, count: int) -> list[EntryPlace]:
        span = slice(start, start + count)
        return list(map(EntryPlace, self.logs[span], self._indexes[span], strict=False))


@dataclass(frozen=True, slots=True)
class KeptReview:
    kind: ReviewKind
    journal: str
    places: PlaceList
    signer: bytes
    rulings: Mapping[EntryPlace, Ruling]  # to adopt


@dataclass(eq=False, repr=False)
class ErasureReviews:
    """Serves `journal erase` with `--everywhere`, `--from`, `--hidden` or `--refused`."""

    journals: JournalService
    _kept: dict[str, KeptReview] = field(default_factory=dict, init=False)

    def __post_init__(self) -> None:
        self._mesh = self.journals.eraser.mesh
        self._trust = self.journals.eraser.trust
        self._engine = self._mesh.journals

    # --- selecting ------------------------------------------------------------------------------

    async def of_entries(self, journal: str, names: Sequence[str]) -> ErasureReview:
        found = (await self.journals.eraser.report(journal, names)).entries
        self.journals.eraser.check_entries(journal, found, is_signed=True)
        places = PlaceList(EntryPlace.parse(target.place) for target in found)
        return await self._keep(ReviewKind.REJECTED, journal, places, self._mesh.me)

    async def of_others(self, journal: str, who: str) -> ErasureReview:
        signer = self._mesh.me if who == "self" else await find_node(self.journals, journal, who)
        require_journal(self.journals, journal)
        self._require_writer(journal, signer)
        rulings = {} if who == "self" else waiting_rulings(self._engine, journal, signer)
        is_tree = self._engine.trees.is_tree(journal) and who != "self"
        if not is_tree:  # its erasures are released one by one, and then count as the owner's
            rulings = {at: ruling for at, ruling in rulings.items() if isinstance(ruling, NodeCut)}

        def select(reader: JournalReader) -> PlaceList:
            void = () if is_tree else void_places(reader.database, journal, signer)
            hidden = dict.fromkeys(hidden_by(reader.database, journal, rulings.values()))
            return PlaceList(chain(hidden, (place for place in void if place not in hidden)))

        places = await self.journals.ask(select)
        if not (places or rulings):
            raise NotFound(
                f"no erasures by {who} are waiting in {journal!r}: they were "
                "applied, or this node does not have those erasures or entries yet",
                hint=_PEERS,
            )
        return await self._keep(ReviewKind.OF_OTHERS, journal, places, signer, rulings)

    async def of_upstream(self, journal: str, peer: bytes) -> ErasureReview:
        """List what the earlier rulings of `peer` would hide if it became the upstream."""
        rulings = waiting_rulings(self._engine, journal, peer)
        places = await self.journals.ask(
            lambda reader: PlaceList(
                dict.fromkeys(hidden_by(reader.database, journal, rulings.values()))
            )
        )
        return await self._keep(ReviewKind.OF_OTHERS, journal, places, peer, rulings)

    async def of_hidden(self, journal: str) -> ErasureReview:
        require_journal(self.journals, journal)
        is_forever = self._engine.trees.links(journal).undo_ms is None
        places = await self.journals.ask(
            lambda reader: PlaceList(
                TreeView(reader.database).awaiting_owner(journal, is_forever=is_forever)
            )
        )
        return await self._keep(ReviewKind.HIDDEN, journal, places, self._mesh.me)

    def _require_writer(self, journal: str, signer: bytes) -> None:
        if not self._engine.rejections.may_write(journal, signer):
            name = self._trust.name_of(signer)
            raise Denied(
                f"could not apply the erasures of {name}: it may not write to {journal!r} here",
                hint=f"to keep the entries: akshi-node journal acknowledge {journal}",
            )

    async def of_refused(self, journal: str) -> ErasureReview:
        require_journal(self.journals, journal)
        refused = self._engine.refused
        peers = self._refusing_peers(journal)
        log_ids = refused.unconfirmed_logs(journal)
        spans = []
        for start in range(0, len(log_ids), CHECKED_MAX):
            logs = list(
                filter(None, map(self._engine.store.log, log_ids[start : start + CHECKED_MAX]))
            )
            with self._mesh.transaction():
                for own in logs:
                    self._mesh.after_commit(refused.ask(own, peers))
            with trio.move_on_after(ANSWER_S) as waiting:
                await trio.sleep(STEP_PAUSE_S)
                while not all(refused.is_answered(own, peers) for own in logs):  # noqa: ASYNC110 - answers have no event
                    await trio.sleep(CHECK_S)
            if waiting.cancelled_caught:
                why = "nothing was erased: a peer did not say which entries it has; try again"
                raise Denied(why, hint=_PEERS)
            spans += [(own.row, refused.first_refused(own, peers), own.size) for own in logs]
        places = await self.journals.ask(lambda reader: PlaceList(_stored_in(reader, spans)))
        return await self._keep(ReviewKind.REFUSED, journal, places, self._mesh.me)

    def _refusing_peers(self, journal: str) -> set[bytes]:
        """Return the peers of `journal`. Raises Denied if any may have or want our entries."""
        peers = self._engine.refused.peers_of(journal)
        refusing = self._engine.peers.refusing(journal)
        if not peers:
            why = f"nothing was erased: no peer has synced {journal!r}, so none has refused it"
            raise Denied(why, hint=_PEERS)
        for peer in sorted(peers):
            link = self._engine.sharing.links.get(peer)
            if link is None:
                why = "is not connected, and may have or accept the entries"
            elif peer not in refusing:
                why = f"has not refused any entry of {journal!r} that this node stores"
            else:
                continue
            raise Denied(f"nothing was erased: {self._trust.name_of(peer)} {why}", hint=_PEERS)
        return peers

    async def _keep(
        self,
        kind: ReviewKind,
        journal: str,
        places: PlaceList,
        signer: bytes,
        rulings: Mapping[EntryPlace, Ruling] = MappingProxyType({}),
    ) -> ErasureReview:
        counts = await self.journals.ask(lambda reader: _count_by_node(reader, places))
        review = secrets.token_hex(8)
        self._kept[review] = KeptReview(kind, journal, places, signer, rulings)
        if len(self._kept) > KEPT_MAX:
            del self._kept[next(iter(self._kept))]
        authors: list[ReviewedAuthor] = []
        for node, count in counts.most_common():
            is_other = node != self._mesh.me
            authors.append(
                {
                    "node": str(Did(node)),
                    "name": self._trust.name_of(node) if is_other else "self",
                    "entries": count,
                    "may_write": self._engine.rejections.may_write(journal, node),
                }
            )
            await trio.lowlevel.checkpoint()
        removed = {ruling.node for ruling in rulings.values() if isinstance(ruling, NodeCut)}
        return {
            "review": review,
            "journal": journal,
            "entries": len(places),
            "authors": authors,
            "signer": str(Did(signer)),
            "rulings": len(rulings),
            "removals": sorted(map(self._trust.name_of, removed)),
        }

    # --- showing and erasing --------------------------------------------------------------------

    def _find(self, review: str) -> KeptReview:
        if review not in self._kept:
            raise NotFound(
                "nothing was erased: the node no longer has this review, perhaps after a restart",
                hint="repeat the command",
            )
        return self._kept[review]

    async def entries(self, review: str, skip: int) -> list[ReviewedEntry]:
        kept = self._find(review)
        places = kept.places.part(max(0, skip), REVIEWED_MAX)
        return await self.journals.ask(lambda reader: described(reader, kept.journal, places))

    async def erase(self, review: str, *, is_saved: bool) -> int:
        """Erase what is on the list and still qualifies, and return the number of entries."""
        kept = self._find(review)
        if kept.kind is ReviewKind.REFUSED and not is_saved:
            why = "nothing was erased: no other node has these entries"
            raise BadRequest(why, hint="save them and their files, and then pass is_saved")
        if kept.kind is ReviewKind.OF_OTHERS:
            self._require_writer(kept.journal, kept.signer)
        total = 0
        if kept.rulings:
            with self._mesh.transaction():
                self._mesh.after_commit(
                    self._engine.adopt_rulings(kept.journal, kept.rulings, now())
                )
        for start in range(0, len(kept.places), STEP_ENTRIES):
            with self._mesh.transaction():
                total += self._erase_batch(kept, kept.places.part(start, STEP_ENTRIES))
            await trio.sleep(STEP_PAUSE_S)
        self._kept.pop(review, None)
        log.info("journal.erased", journal=kept.journal, entries=total)
        return total

    def _erase_batch(self, kept: KeptReview, places: list[EntryPlace]) -> int:
        engine = self._engine
        journal = kept.journal
        if kept.kind is ReviewKind.HIDDEN:  # a removal may have brought some back since the review
            places = list(filter(engine.trees.view.is_hidden, places))
            self._mesh.after_commit(engine.destroy_hidden(journal, places, now()))
            return len(places)
        if kept.kind is ReviewKind.OF_OTHERS:
            if kept.rulings and engine.trees.is_tree(journal):
                return len(places)  # the adopted rulings hide them
            count, effects = engine.release_erasures_of_others(journal, kept.signer, only=places)
            self._mesh.after_commit(effects)
            return len(places) if kept.rulings else count
        if kept.kind is ReviewKind.REFUSED:  # a peer may have accepted them since the review
            peers = engine.refused.peers_of(journal)
            logs = filter(None, map(engine.store.log, {place.log for place in places}))
            first = {own.id: engine.refused.first_refused(own, peers) for own in logs}
            places = [at for at in places if at.log in first and at.seq >= first[at.log]]
        self._mesh.after_commit(engine.erase_everywhere(journal, places, now()))
        return len(places)


def _stored_in(
    reader: JournalReader, spans: Iterable[tuple[int, int, int]]
) -> Iterable[EntryPlace]:
    """Yield the places of the stored entries in each (log row ID, start, stop)."""
    for span in spans:
        yield from map(EntryPlace._make, stored_places(reader.database, *span))


def _count_by_node(reader: JournalReader, places: PlaceList) -> Counter[bytes]:
    counts = Counter[bytes]()
    for log_id, count in Counter(places.logs).items():
        counts[node_of_log(reader.database, log_id)] += count
    return counts
