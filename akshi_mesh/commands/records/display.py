"""Format records and patches as the lines that commands print."""

import json
from collections.abc import Collection, Mapping, Sequence
from typing import Any, cast

from akshi_mesh.features.records.operations import FieldInfo, PatchInfo, RecordInfo, UndoneInfo
from akshi_mesh.presentation import human
from sandbox.formats.record_updates import describe_operation


def record_row(record: RecordInfo) -> Sequence[str]:
    contested = ", ".join(map(shown_name, record["conflicts"]))
    mark = f"(conflict: {contested}) " if contested else ""
    return shown_name(record["id"]), mark + _pairs(record["value"])


def group_row(group: Mapping[str, Any]) -> Sequence[str]:
    totals = [f"{name}: {group[name]}" for name in ("count", "sum") if name in group]
    return _pairs(group["by"]), *totals


def patch_row(patch: PatchInfo) -> Sequence[str]:
    pairs = _pairs(patch["values"], patch.get("applied", ()))
    change = "(deleted)" if patch["is_delete"] else pairs
    return human.when(patch["at_ms"]), _writer(patch), change


def _writer(line: PatchInfo | UndoneInfo) -> str:
    return line["writer"] + (f" ({shown_name(line['by'])})" if "by" in line else "")


def history_row(line: PatchInfo | UndoneInfo) -> Sequence[str]:
    if "outcome" not in line:
        return patch_row(line)
    undone = cast("UndoneInfo", line)
    pairs = _pairs(undone.get("values", {}), undone.get("applied", ()))
    change = f"({undone['outcome']} by {undone['decider']}) {pairs}"
    return human.when(undone["at_ms"]), _writer(undone), change.rstrip()


def field_cells(record: RecordInfo) -> list[tuple[str, str]]:
    """Return each field's name, with its value or its conflict."""
    cells = {name: _json(value) for name, value in record["value"].items()}
    for name, rivals in record["conflicts"].items():
        cells[name] = f"conflict: {', '.join(map(_rival, rivals))}"
    return [(shown_name(name), cell) for name, cell in cells.items()]


def shown_name(name: str) -> str:
    """Quote an ID or a field's name if a peer could make it look like another part of the line."""
    return name if all(char.isalnum() or char in "_-./@" for char in name) else _json(name)


def _rival(write: FieldInfo) -> str:
    value = _value(write["value"], is_operation=write.get("is_operation", False))
    return f"{value} by {write['writer']}"


def _pairs(values: Mapping[str, Any], applied: Collection[str] = ()) -> str:
    return " ".join(
        f"{shown_name(name)}={_value(value, is_operation=name in applied)}"
        for name, value in values.items()
    )


def _value(value: object, *, is_operation: bool) -> str:
    """No JSON starts with a parenthesis, so a value cannot be mistaken for an operation."""
    return f"({describe_operation(value)})" if is_operation else _json(value)


def _json(value: object) -> str:
    return json.dumps(value, ensure_ascii=False)
