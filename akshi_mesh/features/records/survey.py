"""Tell an import what it must know about a journal, without sending it every record."""

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.api.operation import OWNER
from akshi_mesh.features.records.clean_ids import clean_id
from akshi_mesh.features.records.import_history import ImportHistory
from akshi_mesh.features.records.operations import (
    PAGE_MAX,
    ImportObstacle,
    JournalSurvey,
    RecordState,
)
from akshi_mesh.features.records.writing import KEEPER_S
from sync.errors import RecordRefused
from sync.records.index import RecordIndex, Steps
from sync.records.merge import MergedRecord
from sync.records.patch import DELETED
from sync.records.survey import (
    has_record,
    known_among,
    odd_ids_after,
    padded_id_widths,
    sample_field_types,
    unedited_record,
)
from sync.sql import SqlConnection

if TYPE_CHECKING:
    from akshi_mesh.features.records.service import RecordService

SAMPLE_RECORDS: Final = 2_000  # a small import into a large journal must stay quick
FIELD_TYPES_MAX: Final = 5_000  # pairs of a field and a type; a peer chooses the fields
ANSWER_BYTES_MAX: Final = 1 << 20  # plus one record; an answer is serialized on the event loop
_DATE: Final = "[0-9][0-9][0-9][0-9]-[0-9][0-9]-[0-9][0-9]"


async def survey_page(records: RecordService, journal: str, after: str) -> JournalSurvey:
    index = records.index(journal)
    if not after:
        with trio.move_on_after(KEEPER_S):
            await records.journals.fetch_from_keepers(journal)
    await records.reader.refresh(index)
    question = partial(_survey_page, journal, after)
    page = await records.journals.ask(lambda reader: question(reader.database))
    shown: JournalSurvey = records.journals.redaction_for(OWNER).data(page)
    return shown | {"after": page["after"]}


def _survey_page(journal: str, after: str, database: SqlConnection) -> JournalSurvey:
    fields: dict[str, list[str]] = {}
    sample = (journal, 0 if after else SAMPLE_RECORDS, _DATE, FIELD_TYPES_MAX)
    for name, kind in sorted(sample_field_types(database, *sample)):
        fields.setdefault(name, []).extend({kind} - {"null"})
    for name, kinds in fields.items():  # "20" is a price beside "19.50", and otherwise any text
        whole = "decimal" if "decimal" in kinds else "text"
        fields[name] = sorted({whole if kind == "digits" else kind for kind in kinds})
    widths = [] if after else [width for (width,) in padded_id_widths(database, journal)]
    odd = [record_id for (record_id,) in odd_ids_after(database, journal, after, PAGE_MAX)]
    unclean_ids = [
        (record_id, has_record(database, journal, clean_id(record_id)))
        for record_id in odd
        if clean_id(record_id) != record_id
    ]
    cursor = odd[-1] if len(odd) == PAGE_MAX else None
    return JournalSurvey(fields=fields, unclean_ids=unclean_ids, padded_widths=widths, after=cursor)


async def find_obstacles(
    records: RecordService,
    journal: str,
    record_ids: Sequence[str],
    versions: Mapping[str, str],
    *,
    with_imports: bool,
) -> list[ImportObstacle]:
    if len(record_ids) > PAGE_MAX:
        raise BadRequest(f"at most {PAGE_MAX:,} IDs are allowed")
    index = records.index(journal)
    steps = _obstacles(records, index, record_ids, versions, with_imports=with_imports)
    found = await records.drive(journal, steps)
    shown: list[ImportObstacle] = records.journals.redaction_for(OWNER).data(found)
    for obstacle, original in zip(shown, found, strict=True):
        obstacle["id"] = original["id"]  # the caller has named it, and continues after it
    return shown


def _obstacles(
    records: RecordService,
    index: RecordIndex,
    record_ids: Sequence[str],
    versions: Mapping[str, str],
    *,
    with_imports: bool,
) -> Steps[list[ImportObstacle]]:
    mesh = records.journals.mesh
    assert mesh is not None, "the node runs"
    yield from index.refresh(record_ids)
    candidates = known_among(index.database, json.dumps(record_ids), index.journal)
    found = []
    size_bytes = 0
    for (record_id,) in candidates:
        yield
        obstacle = ImportObstacle(
            id=record_id,
            state="",
            version="",
            totals={},
            contested={},
            value={},
            files=[],
            base=None,
            imported={},
            earlier={},
        )
        if mesh.journals.patches.is_retired(index.journal, record_id):
            obstacle["state"] = "erased"
        else:
            version = versions.get(record_id, "")
            yield from _fill(index, obstacle, version, with_imports=with_imports)
        if obstacle["state"] or obstacle["version"]:
            found.append(obstacle)
            size_bytes += len(json.dumps(obstacle))
        if size_bytes >= ANSWER_BYTES_MAX:
            break
    return found


def _fill(
    index: RecordIndex, obstacle: ImportObstacle, version: str, *, with_imports: bool
) -> Steps[None]:
    record_id = obstacle["id"]
    plain = unedited_record(index.database, index.journal, record_id)
    if plain:
        obstacle["value"] = json.loads(plain[0])
        obstacle["version"] = plain[1]
        return
    base = None
    if version:
        with suppress(RecordRefused):  # it is from another journal, or its patches are not here
            shown = yield from index.shown(record_id, version)
            base = shown if shown.is_visible else None
    history = ImportHistory(is_for_export=bool(version))
    for page in index.pages(record_id) if with_imports else ():
        for placed in page:
            history.add(placed)
        if history.field_count > FIELD_TYPES_MAX:  # more than any record can have
            break
        yield
    yield from index.refresh([record_id])
    record = index.merged(record_id)
    _describe(record, obstacle)
    if base and version != record.version:
        obstacle["base"] = _state_of(base)
    if with_imports and record.is_visible:
        obstacle["imported"] = history.imported(record, base)
        obstacle["earlier"] = {} if base else history.earlier(record)


def _state_of(record: MergedRecord) -> RecordState:
    winners = record.winners().items()
    return RecordState(
        value={name: json.loads(write.value.text) for name, write in winners},
        files=[name for name, write in winners if write.value.is_file],
    )


def _describe(record: MergedRecord, obstacle: ImportObstacle) -> None:
    conflicts = record.conflicts()
    obstacle["version"] = record.version
    if record.fields and not record.is_visible:
        obstacle["state"] = "deleted"
    elif DELETED in conflicts:
        obstacle["state"] = "conflict"
    if record.is_visible:
        state = _state_of(record)
        obstacle["value"] = state["value"]
        obstacle["files"] = state["files"]
    for name, winner in record.winners().items():
        if record.operations(name):
            obstacle["totals"][name] = json.loads(winner.value.text)
        elif conflicts.keys() & {name, DELETED}:
            obstacle["contested"][name] = json.loads(winner.value.text)
