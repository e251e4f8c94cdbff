"""Compare the staged updates with the journal's records, and then write them in batches.

The same comparison runs twice. The first time, it only looks for rows that the node would refuse,
so that they cannot stop an import halfway. The second time, it precedes each batch, so that a
counter that came into use in the meantime is still left alone.

A cell that differs from its field is compared with what the last import wrote there, as in a
three-way merge. If only the field has changed since, the edit stays. If both have, it is refused.
"""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from decimal import Decimal, InvalidOperation
from itertools import islice
from typing import Any, Final, cast

from akshi_mesh.api.errors import BadRequest, RecordConflict
from akshi_mesh.cli.note_printer import NotePrinter
from akshi_mesh.client import Client
from akshi_mesh.client.errors import PartlyWritten
from akshi_mesh.client.record_batches import batch_key, batches_of
from akshi_mesh.commands.records.importing.checking import CheckedFile, counting
from akshi_mesh.commands.records.importing.columns import find_name
from akshi_mesh.commands.records.importing.findings import ImportFindings, quoted
from akshi_mesh.commands.records.importing.options import ImportOptions
from akshi_mesh.commands.records.importing.staging import Staging
from akshi_mesh.commands.records.importing.stored import is_same_value, stored_records
from akshi_mesh.errors import Error
from akshi_mesh.features.records import operations
from akshi_mesh.features.records.operations import UPDATES_MAX, ImportObstacle, RecordUpdate
from sync.records.patch import FieldValue

_OVERWRITE_HINT: Final = "give the cell the record's value, or add --overwrite to write the cell"
HINTS: Final = {
    "deleted": "to leave deleted records alone, add --skip-deleted; --force restores them",
    "erased": "remove its row from the file, or add --skip-deleted",
    "conflict": "remove its row, or add --force",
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
                    operations.update_many, self.journal, batch, idempotency_key=key, is_import=True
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
                record_ids = [record_id for _, record_id, _ in chunk]
                obstacles = stored_records(self.node, self.journal, record_ids, with_imports=True)
                for line, record_id, fields in chunk:
                    update = RecordUpdate(id=record_id, fields=fields)
                    if self.options.force:
                        update["force"] = True
                    if self.options.by is not None:
                        update["by"] = self.options.by
                    obstacle = obstacles.get(record_id)
                    if obstacle is None or self._adapt(line, update, obstacle, findings):
                        yield update
                done += len(chunk)
                count(done)

    def _adapt(
        self, line: int, update: RecordUpdate, obstacle: ImportObstacle, findings: ImportFindings
    ) -> bool:
        """Change `update` to suit its record, and return whether to send it."""
        self._has_adapted |= bool(obstacle["state"] or obstacle["totals"])
        name = quoted(update["id"])
        state = obstacle["state"]
        if state in {"deleted", "erased"} and self.options.skip_deleted:
            findings.add_note(line, "deleted", f"skipped the record {name}, which was {state}")
            return False
        if kept := self._kept_edits(line, update["fields"], obstacle, findings):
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

    def _kept_edits(
        self, line: int, fields: dict[str, Any], obstacle: ImportObstacle, findings: ImportFindings
    ) -> list[str]:
        """Return the fields that were edited since an import wrote them, and must stay."""
        kept = []
        for field in sorted(
            fields.keys() & obstacle["imported"].keys() - obstacle["totals"].keys()
        ):
            cell = fields[field]
            stored = obstacle["value"].get(field)
            if is_same_value(cell, stored):
                continue
            imported = obstacle["imported"][field]
            # An edit can change the field's type, and with it the type that the cell is read as.
            is_retyped = type(cell) is not type(imported) and _is_same(cell, imported)
            is_changed = not (is_same_value(cell, imported) or is_retyped)
            edit = (
                f"{quoted(field)} of {quoted(obstacle['id'])} was edited to {quoted(str(stored))}"
            )
            if self.options.force or (is_changed and self.options.overwrite):
                findings.add_note(line, "overwritten", f"{edit}, which is now overwritten")
                continue
            kept.append(field)
            findings.add_note(line, "kept edit", f"{edit} after the last import, and stays so")
            if is_changed:
                why = f"{edit} after the last import, and its cell has changed too"
                findings.add_problem(line, why, _OVERWRITE_HINT)
                self._refusal = self._refusal or ("stale", obstacle["id"], (field,))
        return kept

    def _adapt_totals(
        self, line: int, update: RecordUpdate, obstacle: ImportObstacle, findings: ImportFindings
    ) -> None:
        fields = update["fields"]
        for field in sorted(fields.keys() & obstacle["totals"]):
            is_counted = find_name(field, self.options.stock_takes) is not None
            is_same = _is_same(fields[field], obstacle["totals"][field])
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


def _is_same(value: object, total: object) -> bool:
    """Return whether a cell shows a total, even if it is text or has another order."""
    if isinstance(total, list) and isinstance(value, list):
        return set(map(repr, value)) == set(map(repr, total))
    with suppress(InvalidOperation):
        return Decimal(str(value)) == Decimal(str(total))
    return value == total
