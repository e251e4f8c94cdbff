"""Read and check a whole file, and stage its updates, before anything is written.

This takes two passes, because a cell's meaning can depend on a later row: `04/03/2027` is settled
by a `13/03/2027` anywhere in its column. The first pass copies the rows into a temporary database
while each column observes its cells. The second converts them, each beside the record that it
updates. Neither stops at a bad cell.

A row of an export is read beside the version that it names, and only its edited cells are staged.
"""

import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final, NamedTuple

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.client import Client
from akshi_mesh.client.batch.tables import TableSource
from akshi_mesh.commands.records.importing.findings import ImportFindings, quoted
from akshi_mesh.commands.records.importing.ids import IdReader
from akshi_mesh.commands.records.importing.objects import ObjectReader
from akshi_mesh.commands.records.importing.options import ImportOptions
from akshi_mesh.commands.records.importing.sources import open_source
from akshi_mesh.commands.records.importing.staging import StagedUpdate, Staging
from akshi_mesh.commands.records.importing.stored import (
    exported_state,
    is_same_value,
    stored_records,
)
from akshi_mesh.commands.records.importing.tables import TOTAL_HINT, TableReader
from akshi_mesh.errors import UsageError
from akshi_mesh.features.records import operations
from akshi_mesh.features.records.clean_ids import clean_id
from akshi_mesh.features.records.operations import (
    UPDATES_MAX,
    ImportObstacle,
    JournalSurvey,
    RecordState,
)
from sync.errors import JournalError
from sync.records.changes import checked_values, is_id, make_patches
from sync.records.merge import MergedRecord
from sync.records.patch import PATCH_BYTES_MAX

STEP_ROWS: Final = 1_000  # between two reports of progress


@dataclass(frozen=True, slots=True)
class CheckedFile:
    """A file whose updates are staged. The `unchanged` rows equal their records, and have none."""

    findings: ImportFindings
    type_notes: list[str]
    unchanged: int = 0


@contextmanager
def counting(what: str, total: int = 0) -> Iterator[Callable[[int], None]]:
    """Show progress. Yields a function that takes the number of rows so far."""
    shown = 0

    def count(done: int) -> None:
        nonlocal shown
        if done >= shown + STEP_ROWS:
            shown = done
            advance(f"{done:,} of {total:,} rows" if total else f"{done:,} rows")

    with output.progress(what) as advance:
        yield count


def check_file(
    session: Session, journal: str, options: ImportOptions, staging: Staging
) -> CheckedFile:
    """Stage the updates of a file. Raises UsageError, which lists the first problems."""
    with ExitStack() as stack:
        with counting("opening") as count:
            source = open_source(stack, options, session.home.path, count)
        node = session.node()
        survey = _survey(node, journal, staging)
        stored = survey["fields"]
        reader: TableReader | ObjectReader
        if isinstance(source, TableSource):
            options = options.for_table()
            findings = ImportFindings(source.name, "line" if source.delimiter else "row")
            reader = TableReader(source, stored, options, findings)
        else:
            findings = ImportFindings(source.name)
            reader = ObjectReader(source, journal, stored, options, findings)
        ids = IdReader(staging, options, findings, survey["padded_widths"])
        with counting("reading") as count:
            for line, id_parts, data in reader.observed_rows():
                ids.observe(id_parts)
                staging.add_row(line, data)
                count(staging.row_count)
    conversion = _Conversion(node, journal, options, staging, findings, reader, ids)
    conversion.run()
    findings.check()
    if not staging.update_count + conversion.unchanged:  # usually a failed export
        raise UsageError(f"{source.name} has no records; nothing was written")
    return CheckedFile(findings, list(reader.type_notes()), conversion.unchanged)


def _survey(node: Client, journal: str, staging: Staging) -> JournalSurvey:
    """Stage the journal's unclean IDs, and return the survey's first page."""
    first = page = node.call(operations.survey, journal)
    while True:
        for record_id, has_twin in page["unclean_ids"]:
            staging.add_unclean(clean_id(record_id), record_id, has_twin=has_twin)
        if page["after"] is None:
            return first
        page = node.call(operations.survey, journal, after=page["after"])


class _NamedRow(NamedTuple):
    """A staged row with its ID. `doubt` says why it may be a total."""

    number: int
    line: int
    data: Any
    id: str
    bare_id: str
    written_id: str
    doubt: str
    version: str


@dataclass(eq=False)
class _Conversion:
    """The second pass, which turns the staged rows into updates."""

    node: Client
    journal: str
    options: ImportOptions
    staging: Staging
    findings: ImportFindings
    reader: TableReader | ObjectReader
    ids: IdReader
    unchanged: int = 0

    def run(self) -> None:
        if isinstance(self.reader, TableReader):
            self.reader.find_totals(self.staging.rows)
        staged = self.staging.rows()
        with counting("checking", self.staging.row_count) as count:
            while chunk := list(islice(staged, UPDATES_MAX)):
                rows = [row for numbered in chunk if (row := self._named(*numbered))]
                versions = {key: row.version for row in rows for key in self._possible_ids(row)}
                versions |= {row.id: row.version for row in rows}
                records = stored_records(self.node, self.journal, list(versions), versions)
                for row in rows:
                    try:
                        self._stage(row, records)
                    except (UsageError, JournalError) as failure:
                        self._refuse(row.line, failure)
                count(chunk[-1][0])

    def _possible_ids(self, row: _NamedRow) -> list[str]:
        others = [row.bare_id, row.written_id, *self.ids.with_zeros(row.id)]
        return [row.id, *(other for other in others if other and is_id(other))]

    def _refuse(self, line: int, failure: UsageError | JournalError) -> None:
        self.findings.add_problem(line, str(failure), getattr(failure, "hint", ""))

    def _named(self, number: int, line: int, data: Any) -> _NamedRow | None:
        doubt = ""
        if isinstance(self.reader, TableReader):
            if self.reader.is_skipped(line, data):
                return None
            doubt = self.reader.doubt(line, data)
        parts, bare_id = self.reader.read_id(line, data)
        version = "" if self.options.force else self.reader.read_version(data)
        try:
            record_id = self.ids.read(parts)
            written_id = self.ids.as_written(parts)
            return _NamedRow(number, line, data, record_id, bare_id, written_id, doubt, version)
        except (UsageError, JournalError) as failure:
            self._refuse(line, UsageError(doubt, hint="add --skip-totals") if doubt else failure)
            return None

    def _stage(self, row: _NamedRow, records: Mapping[str, ImportObstacle]) -> None:
        # Cleaning depends on the file's other IDs, and must not turn a row to another record.
        named = row.written_id if row.written_id in records else row.id
        record_id = self.ids.choose(row.line, named, row.bare_id, records)
        record = records.get(record_id)
        if row.doubt and not record:
            raise UsageError(row.doubt, hint=TOTAL_HINT)
        padded = [] if record else [key for key in self.ids.with_zeros(row.id) if key in records]
        if padded:
            record_id = padded[0]
            record = records[record_id]
        if not self.ids.claim(row.number, row.line, record_id):
            return
        exported = self._exported_state(row, record)
        fields = self.reader.read(row.line, row.data, exported or record)
        if exported:
            fields = _changed(fields, exported)
        is_unedited = bool(exported) and not fields
        is_same = record is not None and not (record["state"] or _changed(fields, record))
        is_unchanged = is_unedited or is_same
        if row.doubt and not is_unchanged:
            raise UsageError(row.doubt, hint=TOTAL_HINT)
        if padded:
            why = f"the ID {quoted(row.id)} may be {quoted(record_id)} without its leading zeros"
            if not is_unchanged:
                raise UsageError(why, hint="restore the zeros; for a new record, add --exact")
            self.findings.list_cell(row.line, f"{why}, and its row changes nothing")
        # A repeat with an idempotency key must send the same updates, and only a version is fixed.
        if is_unedited or (
            is_same and not self.options.force and self.options.idempotency_key is None
        ):
            self.unchanged += 1
        else:
            self._add_update(row, record_id, fields, record)

    def _exported_state(self, row: _NamedRow, record: ImportObstacle | None) -> RecordState | None:
        if record is None or not row.version:
            return None
        exported = exported_state(record, row.version)
        if exported is None:
            text = (
                f"the row's version of {quoted(record['id'])} is not in this journal on this node"
            )
            self.findings.add_note(row.line, "version", f"{text}, so any cell may count as edited")
        elif exported is not record:
            text = f"the record {quoted(record['id'])} has changed since the export"
            self.findings.add_note(row.line, "changed", f"{text}; only edited cells are written")
        return exported

    def _add_update(
        self, row: _NamedRow, record_id: str, fields: dict[str, Any], record: ImportObstacle | None
    ) -> None:
        text = json.dumps(fields)
        # A table's names are checked already, and only a long row can be too large for a patch.
        is_plain = isinstance(self.reader, TableReader) and text.count("[") + text.count("{") == 1
        if not is_plain or 2 * len(text) > PATCH_BYTES_MAX:
            _check_fields(record_id, fields)
        texts = {}
        if record and isinstance(self.reader, TableReader):
            texts = self.reader.texts(row.data, _changed(fields, record))
        update = StagedUpdate(row.line, record_id, fields, row.version, texts)
        self.staging.add_update(update, is_stored=record is not None)


def _changed(fields: Mapping[str, Any], record: RecordState) -> dict[str, Any]:
    stored = record["value"]
    return {
        name: value for name, value in fields.items() if not is_same_value(value, stored.get(name))
    }


def _check_fields(record_id: str, fields: Mapping[str, Any]) -> None:
    """Raise UsageError or JournalError if the node would refuse a name, a value or their size."""
    try:
        values = checked_values(fields)
    except JournalError as failure:
        raise UsageError(str(failure), hint="add --rename KEY=NAME or --skip-column KEY") from None
    make_patches(record_id, MergedRecord(), values, own_log="", floor=0)
