"""Decide whether a cell may replace another value in its field, as in a three-way merge.

A cell can differ from its field because the file was edited, or because the record was. The third
value that tells them apart is, in this order:

1. What an import last wrote, if that is still in the cell. The same file is being imported again.
2. The field at the version that the row was exported from.
3. Without a known version, what an import last wrote.

Where none of them applies, a cell with an earlier value of its field may be from an outdated file,
or may be meant to restore that value. Only the user knows.
"""

from contextlib import suppress
from decimal import Decimal, InvalidOperation
from enum import Enum, auto

from akshi_mesh.commands.records.importing.saved_forms import is_exported_form, is_saved_form
from akshi_mesh.commands.records.importing.staging import StagedUpdate
from akshi_mesh.commands.records.importing.stored import exported_state, is_same_value
from akshi_mesh.features.records.operations import ImportObstacle


class Edited(Enum):
    """Which side has changed."""

    CELL = auto()
    RECORD = auto()
    BOTH = auto()
    UNKNOWN = auto()


def edited_side(row: StagedUpdate, field: str, record: ImportObstacle) -> Edited:
    """Return why the cell of `field` differs from the record."""
    cell = row.fields[field]
    text = row.texts.get(field)

    def is_still(old: object) -> bool:
        # An edit can change the field's type, and with it the type that the cell is read as.
        is_retyped = type(cell) is not type(old) and is_same_total(cell, old)
        is_shown = text is not None and is_exported_form(text, old)
        return is_same_value(cell, old) or is_retyped or is_shown

    imported = record["imported"]
    if field in imported and is_still(imported[field]):
        return Edited.RECORD
    if exported := exported_state(record, row.version):
        old = exported["value"].get(field)
        if is_same_value(record["value"].get(field), old):
            return Edited.CELL
        return Edited.RECORD if is_still(old) else Edited.BOTH
    if field in imported:
        return Edited.BOTH
    earlier = record["earlier"].get(field, ())
    if earlier is None or any(is_still(old) or is_saved_form(text or "", old) for old in earlier):
        return Edited.UNKNOWN
    return Edited.CELL


def is_same_total(value: object, total: object) -> bool:
    """Return whether a cell shows a total, even if it is text or has another order."""
    if isinstance(total, list) and isinstance(value, list):
        return set(map(repr, value)) == set(map(repr, total))
    with suppress(InvalidOperation):
        return Decimal(str(value)) == Decimal(str(total))
    return value == total
