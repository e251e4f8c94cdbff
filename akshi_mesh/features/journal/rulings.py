"""Look up the rulings of a peer that wait for the owner, and what they would hide."""

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from sync.journal.by_arrival import places_by_arrival
from sync.journal.entry import EntryPlace
from sync.journal.tables.lookups import is_longer_than
from sync.journal.tree.rulings import EntryErasure, NodeCut, Retirement, Ruling
from sync.storage.database import Database

if TYPE_CHECKING:
    from sync.journal.engine import JournalEngine


def waiting_rulings(engine: JournalEngine, journal: str, signer: bytes) -> dict[EntryPlace, Ruling]:
    """Return the rulings of `signer` that are not adopted here, and would change something."""

    def is_done(ruling: Ruling) -> bool:
        if isinstance(ruling, EntryErasure):
            return engine.erasures.is_erased(journal, ruling.target)
        return isinstance(ruling, Retirement) and engine.patches.is_retired(journal, ruling.record)

    waiting = engine.trees.waiting(journal, signer)
    return {place: ruling for place, ruling in waiting if not is_done(ruling)}


def hidden_by(database: Database, journal: str, rulings: Iterable[Ruling]) -> Iterator[EntryPlace]:
    """Yield the places on this node that `rulings` would hide. A place can repeat."""
    kept: dict[bytes, dict[bytes, int]] = {}  # the sizes in each node's latest cut
    for ruling in rulings:
        if isinstance(ruling, EntryErasure) and is_longer_than(database, *ruling.target, journal):
            yield ruling.target
        elif isinstance(ruling, NodeCut):
            earlier_parts = kept.get(ruling.node, {}) if ruling.part > 1 else {}
            kept[ruling.node] = {**earlier_parts, **ruling.sizes}
    for node, sizes in kept.items():
        for place in places_by_arrival(database, journal, node):
            if place.seq >= sizes.get(place.log, 0):
                yield place
