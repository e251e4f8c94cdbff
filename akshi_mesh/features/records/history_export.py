"""Turn the changes of records into the rows of `records export --history`.

The columns that describe a change start with an underscore, which no field's name does. An
operation has a column of its own, so that a spreadsheet cannot take an addition for a new value.
"""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from akshi_mesh.features.records.operations import HistoryPage, PatchInfo
from sync.records.operations import OperationKind, PatchOperation
from sync.records.patch import FieldValue

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


def history_rows(page: HistoryPage) -> Iterator[dict[str, Any]]:
    """Yield the columns of each change, without the record's ID."""
    for patch in page["patches"]:
        written = _EPOCH + timedelta(milliseconds=patch["at_ms"])
        yield {
            "_time": written.isoformat(timespec="milliseconds"),
            "_writer": patch["writer"],
            "_by": patch.get("by"),
            "_change": "delete" if patch["is_delete"] else "update",
            "_fields": ", ".join(patch["values"]),  # an empty cell may also be a cleared field
            "_place": patch["place"],
            **_value_columns(patch),
        }


def _value_columns(patch: PatchInfo) -> dict[str, Any]:
    columns = {}
    for name, value in patch["values"].items():
        if name not in patch.get("applied", ()):
            columns[name] = value
            continue
        kind, operand = PatchOperation.parse(FieldValue.of(value))
        if kind is OperationKind.ADD:
            columns[f"_add {name}"] = operand
        elif kind is OperationKind.MEMBERS:
            for member, is_included in operand.items():
                verb = "include" if is_included else "exclude"
                columns.setdefault(f"_{verb} {name}", []).append(member)
        else:
            columns[f"_apply {name}"] = value
    return columns
