"""Tell an import what it must know about a journal, without sending it every record."""

import json
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.api.operation import OWNER
from akshi_mesh.features.records.clean_ids import clean_id
from akshi_mesh.features.records.operations import PAGE_MAX, ImportObstacle, JournalSurvey
from akshi_mesh.features.records.writing import KEEPER_S
from sync.records.index import RecordIndex, Steps
from sync.records.patch import DELETED
from sync.sql import SqlConnection

if TYPE_CHECKING:
    from akshi_mesh.features.records.service import RecordService

SAMPLE_RECORDS: Final = 2_000  # a small import into a large journal must stay quick
FIELD_TYPES_MAX: Final = 5_000  # pairs of a field and a type; a peer chooses the fields
_FIELD_TYPES: Final = """
    SELECT DISTINCT key, CASE
        WHEN type IN ('true', 'false') THEN 'boolean'
        WHEN type = 'real' THEN 'number'
        WHEN type = 'text' AND atom GLOB ?3 THEN 'date'
        WHEN type = 'text' AND atom GLOB ?3 || 'T[0-9][0-9]:*' THEN 'datetime'
        ELSE type END
    FROM (SELECT value AS fields FROM journal_records WHERE journal = ?1 AND value IS NOT NULL
        ORDER BY change DESC LIMIT ?2), json_each(fields) LIMIT ?4"""
_DATE: Final = "[0-9][0-9][0-9][0-9]-[0-9][0-9]-[0-9][0-9]"
# This selects every ID that `clean_id` would change, and some others.
_ODD_IDS: Final = """
    SELECT id FROM journal_records WHERE journal = ? AND id > ?
    AND (id GLOB '*[^ -~]*' OR id != trim(id) OR id GLOB '*.0') AND value IS NOT NULL
    ORDER BY id LIMIT ?"""
_IS_STORED: Final = (
    "SELECT 1 FROM journal_records WHERE journal = ? AND id = ? AND value IS NOT NULL"
)


async def survey_page(records: "RecordService", journal: str, after: str) -> JournalSurvey:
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
    for name, kind in sorted(database.rows(_FIELD_TYPES, sample)):
        fields.setdefault(name, []).extend({kind} - {"null"})
    odd = [record_id for (record_id,) in database.rows(_ODD_IDS, (journal, after, PAGE_MAX))]
    unclean_ids = [
        (record_id, bool(database.value(_IS_STORED, (journal, clean_id(record_id)))))
        for record_id in odd
        if clean_id(record_id) != record_id
    ]
    cursor = odd[-1] if len(odd) == PAGE_MAX else None
    return JournalSurvey(fields=fields, unclean_ids=unclean_ids, after=cursor)


async def find_obstacles(
    records: "RecordService", journal: str, record_ids: Sequence[str]
) -> list[ImportObstacle]:
    if len(record_ids) > PAGE_MAX:
        raise BadRequest(f"at most {PAGE_MAX:,} IDs are allowed")
    found = await records.drive(journal, _obstacles(records, records.index(journal), record_ids))
    shown: list[ImportObstacle] = records.journals.redaction_for(OWNER).data(found)
    return shown


def _obstacles(
    records: "RecordService", index: RecordIndex, record_ids: Sequence[str]
) -> Steps[list[ImportObstacle]]:
    mesh = records.journals.mesh
    assert mesh is not None, "the node runs"
    yield from index.refresh(record_ids)
    # A visible record with a single plain patch has no state, and is never in the way.
    merged = index.database.rows(
        "SELECT r.id FROM json_each(?) wanted CROSS JOIN journal_records r"
        " ON journal = ? AND r.id = wanted.value WHERE r.value IS NULL OR state IS NOT NULL",
        (json.dumps(record_ids), index.journal),
    )
    candidates = {record_id for (record_id,) in merged}
    found = []
    for record_id in record_ids:
        yield
        obstacle = ImportObstacle(id=record_id, state="", version="", totals={}, contested={})
        if mesh.journals.patches.is_retired(index.journal, record_id):
            obstacle["state"] = "erased"
        elif record_id in candidates:
            yield from index.refresh([record_id])
            _describe(index, obstacle)
        if obstacle["state"] or obstacle["totals"] or obstacle["contested"]:
            found.append(obstacle)
    return found


def _describe(index: RecordIndex, obstacle: ImportObstacle) -> None:
    record = index.merged(obstacle["id"])
    conflicts = record.conflicts()
    obstacle["version"] = record.version
    if record.fields and not record.is_visible:
        obstacle["state"] = "deleted"
    elif DELETED in conflicts:
        obstacle["state"] = "conflict"
    for name, winner in record.winners().items():
        if record.operations(name):
            obstacle["totals"][name] = json.loads(winner.value.text)
        elif conflicts.keys() & {name, DELETED}:
            obstacle["contested"][name] = json.loads(winner.value.text)
