"""Read and check a whole file, and stage its updates, before anything is written.

This takes two passes, because a cell's meaning can depend on a later row: `04/03/2027` is settled
by a `13/03/2027` anywhere in its column. The first pass copies the rows into a temporary database
while each column observes its cells. The second converts them. Neither stops at a bad cell.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Final

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import UsageError
from akshi_mesh.features.records import operations
from akshi_mesh.features.records.clean_ids import clean_id
from akshi_mesh.features.records.importing.findings import ImportFindings
from akshi_mesh.features.records.importing.ids import IdReader
from akshi_mesh.features.records.importing.objects import ObjectReader
from akshi_mesh.features.records.importing.options import ImportOptions
from akshi_mesh.features.records.importing.sources import TableSource, open_source
from akshi_mesh.features.records.importing.staging import Staging
from akshi_mesh.features.records.importing.tables import TableReader
from sync.errors import JournalError
from sync.records.changes import checked_values, make_patches
from sync.records.merge import MergedRecord
from sync.records.patch import is_field_name

STEP_ROWS: Final = 1_000  # between two reports of progress


@dataclass(frozen=True, slots=True)
class CheckedFile:
    """A file whose updates are staged."""

    findings: ImportFindings
    type_notes: list[str]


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
        stored = _survey(session, journal, staging)
        reader: TableReader | ObjectReader
        if isinstance(source, TableSource):
            findings = ImportFindings(source.name, "line" if source.delimiter else "row")
            reader = TableReader(source, stored, options, findings)
        else:
            findings = ImportFindings(source.name)
            reader = ObjectReader(source, journal, stored, options, findings)
        ids = IdReader(staging, options, findings)
        with counting("reading") as count:
            for line, record_id, data in reader.observed_rows():
                ids.observe(record_id)
                staging.add_row(line, data)
                count(staging.row_count)
    _convert(reader, ids, staging, findings)
    findings.check()
    if not staging.update_count:  # usually a failed export
        raise UsageError(f"{source.name} has no records; nothing was written")
    return CheckedFile(findings, list(reader.type_notes()))


def _survey(session: Session, journal: str, staging: Staging) -> dict[str, list[str]]:
    """Stage the journal's unclean IDs, and return its fields."""
    node = session.node()
    page = node.call(operations.survey, journal)
    fields = page["fields"]
    while True:
        for record_id, has_twin in page["unclean_ids"]:
            staging.add_unclean(clean_id(record_id), record_id, has_twin=has_twin)
        if page["after"] is None:
            return fields
        page = node.call(operations.survey, journal, after=page["after"])


def _convert(
    reader: TableReader | ObjectReader, ids: IdReader, staging: Staging, findings: ImportFindings
) -> None:
    with counting("checking", staging.row_count) as count:
        for done, (line, data) in enumerate(staging.rows(), 1):
            count(done)
            given_id, fields = reader.read(line, data)
            try:
                record_id = ids.read(line, given_id)
                # This finds a record that is too large.
                make_patches(record_id, MergedRecord(), checked_values(fields), own_log="", floor=0)
            except (UsageError, JournalError) as failure:
                hint = getattr(failure, "hint", "")
                if not all(map(is_field_name, fields)):
                    hint = "add --rename KEY=NAME or --skip-column KEY"
                findings.add_problem(line, str(failure), hint)
            else:
                staging.add_update(line, record_id, fields)
