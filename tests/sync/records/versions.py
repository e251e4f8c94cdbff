"""Find a version among patches in memory, as `RecordIndex.shown` does among stored ones."""

from collections.abc import Iterable

from sync.errors import RecordRefused
from sync.records.merge import MergedRecord, PlacedPatch


def shown_by(record_id: str, version: str, arrivals: Iterable[PlacedPatch]) -> MergedRecord:
    """Rebuild a record as `version` showed it, from its patches in the order of their arrival."""
    record = MergedRecord()
    patches = iter(arrivals)
    while record.version != version:
        placed = next(patches, None)
        if placed is None:
            raise RecordRefused(record_id, "unknown-version")
        record.add(placed)
    return record
