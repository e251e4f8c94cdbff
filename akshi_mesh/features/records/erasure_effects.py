"""Work out what the erasure of single entries would do to the records that they changed."""

import json
from collections.abc import Collection, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from akshi_mesh.api.errors import BadRequest, Denied
from akshi_mesh.api.operation import OWNER
from akshi_mesh.features.records.operations import ErasureEffect, FieldChange
from sync.journal.entry import EntryPlace
from sync.journal.erasures import ERASED_MAX
from sync.records.index import RecordIndex, Steps, merge_until
from sync.records.merge import MergedRecord, PlacedPatch

if TYPE_CHECKING:
    from akshi_mesh.features.records.service import RecordService


async def effects_of(
    records: RecordService, journal: str, places: Sequence[str]
) -> list[ErasureEffect]:
    if len(places) > ERASED_MAX:
        raise BadRequest(f"expected at most {ERASED_MAX} entries, but got {len(places):,}")
    reader = records.journals.reader()
    parsed = list(map(EntryPlace.parse, places))
    entries = filter(None, (reader.stored(journal, place) for place in parsed))
    record_ids = {entry["record"] for entry in entries if entry["record"] is not None}
    erased = {(place.log.hex(), place.seq) for place in parsed}
    try:
        index = records.index(journal)
    except Denied:  # `keep` trims the journal, so this node shows no records
        return []
    effects = [
        await records.drive(journal, _effect(index, record_id, erased), is_use=False)
        for record_id in sorted(record_ids)
    ]
    shown: list[ErasureEffect] = records.journals.redaction_for(OWNER).data(effects)
    return shown


def _effect(
    index: RecordIndex, record_id: str, erased: Collection[tuple[str, int]]
) -> Steps[ErasureEffect]:
    def remaining() -> Iterator[list[PlacedPatch]]:
        for page in index.pages(record_id):
            yield [placed for placed in page if (placed.log, placed.seq) not in erased]

    yield from index.follow()
    before = yield from merge_until(partial(index.pages, record_id), None)
    after = yield from merge_until(remaining, None)
    old = _values(before)
    new = _values(after)
    changes = [
        FieldChange(field=name, before=old.get(name), after=new.get(name))
        for name in sorted(old.keys() | new.keys())
        if json.dumps(old.get(name)) != json.dumps(new.get(name))  # in Python, 1 equals True
    ]
    if before.is_visible and not after.is_visible:
        outcome = "will be gone, and cannot be restored"
    elif after.is_visible and not before.is_visible:
        outcome = "was deleted, and will come back"
    elif changes:
        outcome = "will change"
    else:
        outcome = "will stay as it is, but lose a part of its history"
    return ErasureEffect(id=record_id, outcome=outcome, changes=changes)


def _values(record: MergedRecord) -> dict[str, Any]:
    winners = record.winners() if record.is_visible else {}
    return {name: json.loads(write.value.text) for name, write in winners.items()}
