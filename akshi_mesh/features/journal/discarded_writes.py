"""Find this node's writes that a peer has discarded, because it had erased them or their record.

A peer lists them in its confirmation (`sync/journal/tables/discards.py`), so the answer does not
depend on when its erasure arrives.
"""

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING

from akshi_mesh.api.errors import Denied
from sync.journal.content import erasable_record
from sync.journal.entry import EntryPlace
from sync.journal.tables.erased_records import (
    erased_record_at,
    places_erased_by,
)

if TYPE_CHECKING:
    from sync.engine import SyncEngine


class DiscardedWrites:
    """Answers for the entries that this node and its agents wrote."""

    def __init__(self, mesh: SyncEngine) -> None:
        self._store = mesh.journals.store
        self._db = self._store.database
        self._logs = mesh.journals.delivered

    def among(self, peer: bytes, places: Sequence[EntryPlace]) -> set[EntryPlace]:
        """Return the `places` that `peer` has discarded."""
        logs = {place.log for place in places}
        indexes = {log_id: self._logs.discards.by_peer(peer, log_id) for log_id in logs}
        return {place for place in places if place.seq in indexes[place.log]}

    def in_journal(self, peer: bytes, journal: str) -> set[EntryPlace]:
        """Return all that `peer` has discarded in `journal`."""
        logs = self._logs.discards.in_journal(peer, journal)
        return {EntryPlace(log_id, seq) for log_id, indexes in logs.items() for seq in indexes}

    def erased_by(self, peers: Collection[bytes], journal: str, record_id: str) -> set[EntryPlace]:
        """Return the patches of a record whose erasure one of `peers` signed.

        This node may have applied the erasure, so that the record no longer lists them.
        """
        found = (places_erased_by(self._db, journal, record_id, key) for key in peers)
        return set[EntryPlace]().union(*(self._own(journal, rows) for rows in found))

    def refusal(self, name: str, journal: str, place: EntryPlace) -> Denied:
        """Explain that the peer called `name` has discarded `place`."""
        record_id = self._record_of(journal, place)
        if record_id is None:
            why = f"{name} has erased the entry {place} of {journal!r}, and did not store it"
            return Denied(why, hint="if it is still needed, write it again")
        why = f"{name} has erased record {record_id!r} of {journal!r}, and does not keep this write"
        return Denied(why, hint="if its values are still needed, write them to a new record")

    def _own(self, journal: str, rows: list[tuple[bytes, int]]) -> set[EntryPlace]:
        """Return the places in `rows`, if this node wrote them. A peer can name any."""
        places = set(map(EntryPlace._make, rows))
        logs = map(self._logs.own_log, {place.log for place in places})
        sizes = {log.id: log.size for log in logs if log and log.name.journal == journal}
        return {place for place in places if place.seq < sizes.get(place.log, 0)}

    def _record_of(self, journal: str, place: EntryPlace) -> str | None:
        """Return the ID of the record whose values `place` has or had, if it is a patch."""
        log = self._store.log(place.log)
        if log and (data := self._store.tombstones.stored(log, place.seq)):
            return erasable_record(data)
        return erased_record_at(self._db, *place, journal)
