"""Compare the staged updates with the journal's records, and then write them in batches.

The same comparison runs twice. The first time, it only looks for rows that the node would refuse,
so that they cannot stop an import halfway. The second time, it precedes each batch, so that a
counter that came into use in the meantime is still left alone.

`edits.py` decides about each cell that differs from its field. If only the field has changed, the
edit stays. If both have, or the node cannot tell, the row is refused.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final, cast

from akshi_mesh.api.errors import BadRequest, RecordConflict
from akshi_mesh.cli.note_printer import NotePrinter
from akshi_mesh.client import Client
from akshi_mesh.client.errors import PartlyWritten
from akshi_mesh.client.record_batches import batch_key, batches_of
from akshi_mesh.commands.records.importing.checking import CheckedFile, counting
from akshi_mesh.commands.records.importing.columns import find_name
from akshi_mesh.commands.records.importing.edits import Edited, edited_side, is_same_total
from akshi_mesh.commands.records.importing.findings import ImportFindings, quoted
from akshi_mesh.commands.records.importing.options import ImportOptions
from akshi_mesh.commands.records.importing.staging import StagedUpdate, Staging
from akshi_mesh.commands.records.importing.stored import (
    exported_state,
    is_same_value,
    stored_records,
)
from akshi_mesh.errors import Error
from akshi_mesh.features.records import operations
from akshi_mesh.features.records.operations import UPDATES_MAX, ImportObstacle, RecordUpdate
from sync.records.patch import FieldValue

_OVERWRITE_HINT: Final = (
    "export again, give the cell the record's value, or add --overwrite to write the cell"
)
HINTS: Final = {
    "deleted": "to leave deleted records alone, add --skip-deleted; --force restores them, and "
    "writes every cell of the file",
    "erased": "remove its row from the file, or add --skip-deleted",
    "conflict": "remove its row, or add --force, which writes every cell of the file",
}
# The node's own hint asks for a new key, with which a stock take would undo all later changes.
_REPEAT_HINT: Final = (
    "if this is the same file, these rows were imported already, and their records have changed "
    "since; for another file, use a new key"
)


@dataclass(eq=False)
class ImportWriter:
    """Call `check` and then `write`."""

    node: Client
    journal: str
    options: ImportOptions
    staging: Staging
    file: CheckedFile
    written: int = 0
    unchanged: int = 0
    _refusal: tuple[str, str, tuple[str, ...]] | None = None  # the first reason, ID and fields
    _has_adapted: bool = False  # then a repeat of the file may send other updates
    _has_versions: bool = False

    def check(self) -> None:
        """Raise RecordConflict if the node would refuse any row."""
        findings = ImportFindings(self.file.findings.name, self.file.findings.unit)
        for _ in self._updates("comparing", findings, only_stored=True):
            pass
        if (problems := findings.report()) and self._refusal:
            reason, record_id, fields = self._refusal
            message, hint = problems
            raise RecordConflict(
                message, hint=hint, reason=reason, record_id=record_id, fields=fields
            )

    def write(self) -> None:
        """Write all rows, and add notes on what was skipped to the file's findings."""
        self.unchanged = self.file.unchanged
        printer = NotePrinter()
        for number, batch in enumerate(batches_of(self._updates("writing", self.file.findings))):
            key = batch_key(self.options.idempotency_key, number)
            try:  # the rows are JSON already, so they do not pass through the client's codec
                writes = self.node.call(
                    operations.update_many,
                    self.journal,
                    batch,
                    idempotency_key=key,
                    is_import=True,
                    is_export=self._has_versions,
                )
            except Error as error:
                error.hint = HINTS.get(getattr(error, "reason", ""), error.hint)
                is_reuse = isinstance(error, BadRequest) and "idempotency key was" in str(error)
                if is_reuse and self._has_adapted:
                    error.hint = _REPEAT_HINT
                if not number:
                    raise
                earlier = range(self.written + self.unchanged)  # only their number is kept
                raise PartlyWritten(cast("Any", earlier), len(batch), error) from error
            printer.print(writes[0])  # the others repeat its notes
            written = sum(1 for write in writes if write["places"] and not write["is_repeat"])
            self.written += written
            self.unchanged += len(writes) - written

    def _updates(
        self, activity: str, findings: ImportFindings, *, only_stored: bool = False
    ) -> Iterator[RecordUpdate]:
        rows = self.staging.updates(only_stored=only_stored)
        done = 0
        with counting(activity, self.staging.update_count) as count:
            while chunk := list(islice(rows, UPDATES_MAX)):
                versions = {row.id: row.version for row in chunk}
                self._has_versions |= any(versions.values())
                obstacles = stored_records(
                    self.node, self.journal, list(versions), versions, with_imports=True
                )
                for row in chunk:
                    update = RecordUpdate(id=row.id, fields=row.fields)
                    if self.options.force:
                        update["force"] = True
                    if self.options.by is not None:
                        update["by"] = self.options.by
                    obstacle = obstacles.get(row.id)
                    if obstacle is None or self._adapt(row, update, obstacle, findings):
                        yield update
                done += len(chunk)
                count(done)

    def _adapt(
        self,
        row: StagedUpdate,
        update: RecordUpdate,
        obstacle: ImportObstacle,
        findings: ImportFindings,
    ) -> bool:
        """Change `update` to suit its record, and return whether to send it."""
        self._has_adapted |= bool(obstacle["state"] or obstacle["totals"])
        line = row.line
        name = quoted(row.id)
        state = obstacle["state"]
        if state in {"deleted", "erased"} and self.options.skip_deleted:
            findings.add_note(line, "deleted", f"skipped the record {name}, which was {state}")
            return False
        if kept := self._kept_fields(row, obstacle, findings):
            update["unchanged"] = kept  # unlike the fields, this may differ in a repeat with a key
        written = {field: value for field, value in update["fields"].items() if field not in kept}
        edited = _contested_edits(written, obstacle)
        if self.options.idempotency_key is not None:
            pass  # a repeat succeeds although its records have been deleted since
        elif state == "erased" or (state == "deleted" and not self.options.force):
            findings.add_problem(line, f"the record {name} was {state}", HINTS[state])
            self._refusal = self._refusal or (state, update["id"], ())
        elif edited and not self.options.force:
            why = f"the record {name} has a conflict, and the row changes {quoted(edited[0])}"
            findings.add_problem(line, why, HINTS["conflict"])
            self._refusal = self._refusal or ("conflict", update["id"], tuple(edited))
        self._adapt_totals(line, update, obstacle, findings)
        return True

    def _kept_fields(
        self, row: StagedUpdate, obstacle: ImportObstacle, findings: ImportFindings
    ) -> list[str]:
        """Return the fields that must not be written."""
        kept = []
        since = "the export" if exported_state(obstacle, row.version) else "the last import"
        for field in sorted(row.fields.keys() - obstacle["totals"].keys()):
            stored = obstacle["value"].get(field)
            if is_same_value(row.fields[field], stored):
                if not self.options.force:  # someone may edit it before the batch is written
                    kept.append(field)
                continue
            side = edited_side(row, field, obstacle)
            if side is Edited.CELL:
                continue
            shown = "an empty value" if stored is None else quoted(str(stored))
            edit = f"{quoted(field)} of {quoted(row.id)} was edited to {shown}"
            if self.options.force or (side is not Edited.RECORD and self.options.overwrite):
                findings.add_note(row.line, "overwritten", f"{edit}, which is now overwritten")
                continue
            kept.append(field)
            findings.add_note(row.line, "kept edit", f"{edit}, and stays so")
            if side is not Edited.RECORD:
                why = f"{edit} after {since}, and its cell has changed too"
                if side is Edited.UNKNOWN:
                    why = f"{edit}, and its cell may put an earlier value back"
                findings.add_problem(row.line, why, _OVERWRITE_HINT)
                self._refusal = self._refusal or ("stale", row.id, (field,))
        return kept

    def _adapt_totals(
        self, line: int, update: RecordUpdate, obstacle: ImportObstacle, findings: ImportFindings
    ) -> None:
        fields = update["fields"]
        for field in sorted(fields.keys() & obstacle["totals"]):
            is_counted = find_name(field, self.options.stock_takes) is not None
            is_same = is_same_total(fields[field], obstacle["totals"][field])
            if is_counted and fields[field] is None:
                del fields[field]
                text = f"skipped {quoted(field)}, because an empty cell means it was not counted"
                findings.add_note(line, f"uncounted {field}", text)
                continue
            if is_counted and not is_same:
                # A version would also resolve a conflict with a delete, unnoticed.
                if not (self.options.force or obstacle["state"]):
                    update["version"] = obstacle["version"]
                continue
            if not (is_counted and self.options.force):
                del fields[field]
            if not is_same:
                text = f"skipped {quoted(field)}, which is a counter or a set in this record"
                text += "; to overwrite it, name it with --stock-take"
                findings.add_note(line, f"total {field}", text)


def _contested_edits(fields: dict[str, Any], obstacle: ImportObstacle) -> list[str]:
    """Return the fields that would change, although they or the record's delete are in conflict."""
    contested = obstacle["contested"]
    names = fields.keys() - obstacle["totals"] if obstacle["state"] == "conflict" else contested
    return [
        name
        for name, value in fields.items()
        if name in names and FieldValue.of(value) != FieldValue.of(contested.get(name))
    ]
