"""Find the patches whose values a record shows, without the cost of loading its merged state."""

import json
from collections.abc import Sequence
from typing import Final, NamedTuple, Self

from sync.records.accumulator import Accumulator
from sync.records.index import RecordIndex
from sync.records.merge import MergedRecord

STATE_BYTES_MAX: Final = 16 << 10  # a whole page of states is decoded without yielding
# A record without a stored state has exactly one well-formed patch. If it has no malformed ones,
# that is the patch that was merged last, whose place is the last column.
_CURRENT: Final = """
SELECT r.id, version, state, lower(hex(l.key)) || ':' || seq
FROM json_each(?) wanted CROSS JOIN journal_records r ON r.journal = ? AND r.id = wanted.value
CROSS JOIN journal_patches p ON (record, arrival) = (number, merged)
CROSS JOIN journal_logs l ON l.id = p.log
WHERE r.value NOT NULL AND NOT (stale OR malformed) AND ifnull(octet_length(state), 0) <= ?"""


class RecordSources(NamedTuple):
    """The `version`, `places` and `has_counter` of a `MergedRecord`."""

    version: str
    places: set[str]
    has_counter: bool = False

    @classmethod
    def of(cls, record: MergedRecord) -> Self:
        return cls(record.version, record.places(), record.has_counter)


def current_sources(index: RecordIndex, record_ids: Sequence[str]) -> dict[str, RecordSources]:
    """Return the sources of the visible records that are merged, by ID.

    A record with a large state or a malformed patch is left out too, so the caller must load it.
    """
    params = (json.dumps(record_ids), index.journal, STATE_BYTES_MAX)
    return {
        record_id: _in_state(version, state) if state else RecordSources(version, {last_place})
        for record_id, version, state, last_place in index.database.rows(_CURRENT, params)
    }


def _in_state(version: str, state: str) -> RecordSources:
    """Decode only the places in the result of `MergedRecord.dump`."""
    _, fields, accumulators, _ = json.loads(state)
    places = {f"{write[1]}:{write[2]}" for writes, _ in fields.values() for write in writes}
    if not accumulators:
        return RecordSources(version, places)
    totals = MergedRecord(
        accumulators={name: Accumulator.from_json(known) for name, known in accumulators.items()}
    )
    return RecordSources(version, places | totals.places(), totals.has_counter)
