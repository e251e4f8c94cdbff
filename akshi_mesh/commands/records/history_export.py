"""Turn the changes of records into the rows of `records export --history`.

The columns that describe a change start with an underscore, which no field's name does. An
operation has a column of its own, so that a spreadsheet cannot take an addition for a new value.
Likewise, all values of an undone change share one column, so that no total includes them.
"""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from akshi_mesh.features.records.operations import HistoryPage, PatchInfo, UndoneInfo
from sync.records.operations import OperationKind, PatchOperation
from sync.records.patch import FieldValue

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


def history_rows(page: HistoryPage) -> Iterator[dict[str, Any]]:
    """Yield the columns of each change, without the record's ID."""
    for patch in page["patches"]:
        yield {
            **_origin_columns(patch),
            "_change": "delete" if patch["is_delete"] else "update",
            "_fields": ", ".join(patch["values"]),  # an empty cell may also be a cleared field
            "_place": patch["place"],
            **_value_columns(patch),
        }
    for line in page.get("undone", ()):
        yield {
            **_origin_columns(line),
            "_change": line["outcome"],
            "_place": line["place"],
            "_decider": line["decider"],
            "_undone": _value_columns(line) or None,
        }


def _origin_columns(line: PatchInfo | UndoneInfo) -> dict[str, Any]:
    written = _EPOCH + timedelta(milliseconds=line["at_ms"])
    return {
        "_time": written.isoformat(timespec="milliseconds"),
        "_writer": line["writer"],
        "_by": line.get("by"),
    }


def _value_columns(patch: PatchInfo | UndoneInfo) -> dict[str, Any]:
    columns = {}
    for name, value in patch.get("values", {}).items():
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
