"""Turn the rows of a table into the message parts of a batch.

An agent gets one row, but `1.200` and `04/03/2027` can only be read with their whole column in
view. So the rows are first copied to a temporary file while their columns are observed. A part then
has the cells as they are written, and the `readings` of those that depend on their column.
"""

import json
import re
import tempfile
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final

from akshi_mesh.client.batch.tables import RECALCULATE_HINT, TableRow, decimal_comma_in
from akshi_mesh.errors import UsageError

if TYPE_CHECKING:  # mypy knows the SDK's modules by their top-level names
    from akshi_schema.cell_columns import Conventions
    from akshi_schema.cell_readings import amount_readings, date_readings
else:
    from sandbox.sdk.python.akshi_schema.cell_columns import Conventions
    from sandbox.sdk.python.akshi_schema.cell_readings import amount_readings, date_readings

_DIGIT: Final = re.compile(r"\d|-")  # an accounting zero has only a dash
_UNUSABLE: Final = {
    **dict.fromkeys("fu", ("the formula has no stored result", RECALCULATE_HINT)),
    "e": ("the formula has failed", "correct it"),
    "m": ("a merged number may be an amount that counts only once", "unmerge the cell"),
}


def check_cells(name: str, names: list[str], row: TableRow) -> None:
    """Raise UsageError if a workbook's row has a cell without a certain value."""
    for column, kind in zip(names, row.kinds, strict=False):
        if kind in _UNUSABLE:
            why, hint = _UNUSABLE[kind]
            place = f"{name}, row {row.line}: column {column[:40]!r}"
            raise UsageError(f"{place}: {why}; nothing was sent", hint=hint)


def row_parts(
    names: list[str], rows: Iterator[TableRow], delimiter: str
) -> Iterator[tuple[int, dict[str, Any]]]:
    """Yield the line and the part of each row, after reading all. Each row has every cell."""
    # pandas and R leave the first column without a name.
    columns = {at: Conventions(delimiter) for at, name in enumerate(names) if name or not at}
    comma_cell = ""
    with tempfile.TemporaryFile() as spool:
        for row in rows:
            comma_cell = comma_cell or decimal_comma_in(row.cells)
            for at, column in columns.items():
                _observe(column, row, at)
            spool.write(f"{json.dumps([*row[:3], dict(row.details)])}\n".encode())
        for column in columns.values():
            column.comma_elsewhere = comma_cell
        spool.seek(0)
        for line in spool:
            row = TableRow(*json.loads(line))
            yield row.line, _part(names, columns, row, delimiter)


def _is_number(row: TableRow, at: int) -> bool:
    return row.kinds[at : at + 1] in {"n", "s"}


def _observe(column: Conventions, row: TableRow, at: int) -> None:
    text = row.cells[at].strip()
    if _is_number(row, at):
        column.add_amount(text, {}, row.details.get(str(at), ""))
    elif not text.isdigit() and _DIGIT.search(text):
        column.add_amount(text, *amount_readings(text))
        column.add_date(date_readings(text)[0])


def _part(
    names: list[str], columns: dict[int, Conventions], row: TableRow, delimiter: str
) -> dict[str, Any]:
    cells = {}
    readings: dict[str, object] = {}
    for at, column in columns.items():
        cell = row.cells[at]
        if not _is_number(row, at):
            for reading in _reading(column, cell.strip()):
                readings[names[at]] = reading
        elif column.has_several_currencies:
            cell = f"{cell} {row.details.get(str(at), '')}".strip()
        cells[names[at]] = cell
    metadata = {"csv": delimiter, **({"readings": readings} if readings else {})}
    return {"data": cells, "metadata": {"akshi": metadata}}


def _reading(column: Conventions, text: str) -> Iterator[str | list[str] | None]:
    """Yield what the column makes of a cell, if the cell alone does not tell. None is "nothing"."""
    if text.isdigit() or not _DIGIT.search(text):
        return
    amounts, currency = amount_readings(text)
    if currency and column.has_several_currencies:
        yield None
    elif len(set(amounts.values())) > 1 and not column.examples:
        whole = min(amounts.values(), key=len)  # alone, it leaves the cell to a field of integers
        yield [whole] if column.comma_elsewhere else list(amounts.values())
    elif currency or len(set(amounts.values())) > 1:
        yield column.amount(text, amounts)
    elif len(days := date_readings(text)[0]) > 1 and len(possible := column.days(days)) == 1:
        yield possible[0].isoformat()
