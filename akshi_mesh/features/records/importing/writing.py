"""Compare the staged updates with the journal's records, and then write them in batches.

The same comparison runs twice. The first time, it only looks for rows that the node would refuse,
so that they cannot stop an import halfway. The second time, it precedes each batch, so that a
counter that came into use in the meantime is still left alone.
"""

import json
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from decimal import Decimal, InvalidOperation
from itertools import islice
from typing import Any, Final, cast

from akshi_mesh.api.errors import BadRequest, RecordConflict
from akshi_mesh.client import Client
from akshi_mesh.client.errors import PartlyWritten
from akshi_mesh.client.record_batches import REQUEST_BYTES_MAX, batch_key, batches_of
from akshi_mesh.errors import Error
from akshi_mesh.features.records import operations
from akshi_mesh.features.records.importing.checking import CheckedFile, counting
from akshi_mesh.features.records.importing.columns import find_name
from akshi_mesh.features.records.importing.findings import ImportFindings, quoted
from akshi_mesh.features.records.importing.options import ImportOptions
from akshi_mesh.features.records.importing.staging import Staging
from akshi_mesh.features.records.operations import UPDATES_MAX, ImportObstacle, RecordUpdate
from sync.records.patch import FieldValue

_LONG_IDS_MAX: Final = 50  # per request, which then fits whatever their length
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
        # A repeat of an import with a key succeeds although its records have been deleted since.
        if self.options.idempotency_key is not None:
            return
        findings = ImportFindings(self.file.findings.name, self.file.findings.unit)
        for _ in self._updates("comparing", findings):
            pass
        if (report := findings.report()) and self._refusal:
            reason, record_id, fields = self._refusal
            message, hint = report
            raise RecordConflict(
                message, hint=hint, reason=reason, record_id=record_id, fields=fields
            )

    def write(self) -> None:
        """Write all rows, and add notes on what was skipped to the file's findings."""
        records = self.node.records(self.journal)
        for number, batch in enumerate(batches_of(self._updates("writing", self.file.findings))):
            versions = {update["id"]: update["version"] for update in batch}
            try:
                writes = records.update_many(
                    {update["id"]: update["fields"] for update in batch},
                    versions={key: version for key, version in versions.items() if version},
                    force=self.options.force,
                    by=self.options.by,
                    idempotency_key=batch_key(self.options.idempotency_key, number),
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
            written = sum(1 for write in writes if write.places and not write.is_repeat)
            self.written += written
            self.unchanged += len(writes) - written

    def _updates(self, activity: str, findings: ImportFindings) -> Iterator[RecordUpdate]:
        rows = self.staging.updates()
        done = 0
        with counting(activity, self.staging.update_count) as count:
            while chunk := list(islice(rows, UPDATES_MAX)):
                obstacles = self._obstacles([record_id for _, record_id, _ in chunk])
                for line, record_id, fields in chunk:
                    force = self.options.force
                    update = RecordUpdate(id=record_id, fields=fields, version=None, force=force)
                    obstacle = obstacles.get(record_id)
                    if obstacle is None or self._adapt(line, update, obstacle, findings):
                        yield update
                done += len(chunk)
                count(done)

    def _obstacles(self, record_ids: list[str]) -> dict[str, ImportObstacle]:
        found: list[ImportObstacle] = []
        is_long = len(json.dumps(record_ids)) > REQUEST_BYTES_MAX
        step = _LONG_IDS_MAX if is_long else UPDATES_MAX
        for start in range(0, len(record_ids), step):
            found += self.node.call(operations.obstacles, self.journal, record_ids[start:][:step])
        return {obstacle["id"]: obstacle for obstacle in found}

    def _adapt(
        self, line: int, update: RecordUpdate, obstacle: ImportObstacle, findings: ImportFindings
    ) -> bool:
        """Change `update` to suit its record, and return whether to send it."""
        self._has_adapted = True
        name = quoted(update["id"])
        state = obstacle["state"]
        if state in {"deleted", "erased"} and self.options.skip_deleted:
            findings.add_note(line, "deleted", f"skipped the record {name}, which was {state}")
            return False
        edited = _contested_edits(update["fields"], obstacle)
        if state == "erased" or (state == "deleted" and not self.options.force):
            findings.add_problem(line, f"the record {name} was {state}", HINTS[state])
            self._refusal = self._refusal or (state, update["id"], ())
        elif edited and not self.options.force:
            why = f"the record {name} has a conflict, and the row changes {quoted(edited[0])}"
            findings.add_problem(line, why, HINTS["conflict"])
            self._refusal = self._refusal or ("conflict", update["id"], tuple(edited))
        self._adapt_totals(line, update, obstacle, findings)
        return True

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
