"""Read the rows of a file, and find its tables, their headers and their columns.

`shown` and `problem` quote those rows in results and refusals for the other modules.
"""

from collections.abc import Iterable
from itertools import pairwise
from typing import NamedTuple

import akshi
from akshi_assistant.files.cells import amount_readings, is_value
from akshi_assistant.files.names import folded
from akshi_assistant.tools.base import NotCalled
from akshi_attachments import marked
from akshi_values import Json, Note

# A larger table is refused. These fit into the 64 MiB that a Python agent has by default.
ROWS_MAX = 20_000
CHARS_MAX = 4_000_000
TOP_ROWS = 50  # enough to see the layout of a table
_CELL_CHARS = 40  # so that a long description does not hide the amount after it
_ROW_CHARS = 300
# The reader's warnings have no codes (docs/spec/reader.md), so only their remedies tell them apart.
# With these, the total is given along with the warning. Any other warning, such as for a damaged
# sheet, refuses the file. A test compares these prefixes with the reader's text.
_TOLERATED_REMEDIES = (
    "save it as UTF-8",  # the encoding is uncertain
    "save it as PDF",  # pictures and embedded files were skipped
    "save it as xlsx",  # formats, comments or very many repetitions of a cell were skipped
    "open it in a spreadsheet",  # formulas have no stored results
)


class Row(NamedTuple):
    """A row of a file.

    Attributes:
        cells: The text of each cell, up to the last non-empty cell.
        types: The types of the cells, as in docs/spec/reader.md.
        fields: The number of fields in a line of delimited text, or 0 in a workbook.
    """

    cells: list[str]
    types: list[str]
    fields: int = 0


def read(file: str | Json) -> tuple[dict[str, list[Row]], list[str]]:
    """Return the rows of each table by its name, and the reader's warnings.

    Raises:
        NotCalled: The file is over `ROWS_MAX` or `CHARS_MAX`, or could not be read completely.
        Fault: The node refused to read the file.
    """
    sheets: dict[str, list[Row]] = {}
    warnings: dict[str, None] = {}  # an ordered set
    type_lists: dict[str, list[str]] = {}  # rows with the same types share a list, to save memory
    after: str | None = ""
    chars = 0
    while after is not None:
        batch = akshi._ask_reader(file, {"after": after, "as": "cells"})
        for note in (Note(**fields) for fields in batch["notes"]):
            if not note.remedy.startswith(_TOLERATED_REMEDIES):
                raise problem("the table could not be read completely", str(note))
            warnings[f"Warning: {note}"] = None
        for section in batch["sections"]:
            text = section.get("text", "")
            types = section.get("types", "")
            if types not in type_lists:
                type_lists[types] = types.split("\t")
                chars += len(types)
            fields = len(type_lists[types]) if batch["kind"] in ("csv", "text") else 0
            row = Row(text.split("\t"), type_lists[types], fields)
            sheets.setdefault(section.get("heading", ""), []).append(row)
            chars += len(text)
        if chars > CHARS_MAX or sum(map(len, sheets.values())) > ROWS_MAX:
            raise NotCalled(
                f"the table exceeds {ROWS_MAX} rows or {CHARS_MAX} characters; split it"
            )
        after = batch["next"]
    return _named_tables(sheets), list(warnings)


def _named_tables(sheets: dict[str, list[Row]]) -> dict[str, list[Row]]:
    tables = {}
    for sheet, rows in sheets.items():
        name = f"Sheet {sheet}".rstrip()  # delimited text has no sheet name
        parts = _side_by_side(rows)
        for number, part in enumerate(parts, 1):
            tables[f"{name}, table {number} from the left" if len(parts) > 1 else name] = part
    return tables


def _side_by_side(rows: list[Row]) -> list[list[Row]]:
    """Split a sheet at each empty column that has both names and amounts on either side."""
    top = [row.cells for row in rows[:TOP_ROWS]]
    used = {at for cells in top for at, cell in enumerate(cells) if cell}
    # The first column of each run of used columns.
    edges = [*sorted(at for at in used if at - 1 not in used), None]
    starts = [
        start
        for start, end in pairwise(edges)
        if any(_has_name_and_amount(cells[start:end]) for cells in top)
    ]
    if len(starts) < 2:
        return [rows]
    parts = [
        [
            Row(row.cells[start:end], row.types[start:end])
            for row in rows
            if any(row.cells[start:end])
        ]
        for start, end in pairwise([0, *starts[1:], None])
    ]
    # An empty column may just be a spacer within one table, and then both sides have equally many
    # rows. A separate summary can be equally long too, but it repeats names from the data.
    left, right = ({cell for row in part[:TOP_ROWS] for cell in row.cells} for part in parts[:2])
    shares_names = any(cell and not is_value(cell) for cell in left & right)
    lengths_differ = len(set(map(len, parts))) > 1
    return parts if shares_names or lengths_differ else [rows]


def _has_name_and_amount(cells: list[str]) -> bool:
    has_amount = any(amount_readings(cell)[0] for cell in cells)
    return has_amount and any(cell and not is_value(cell) for cell in cells)


def header_in(rows: list[Row], column: str) -> int | None:
    """Return the index of the header row that has `column`, or of any header if `column` is empty.

    A header has no numbers or dates. Unlike a title, it is not much shorter than the other rows.
    The fullest such row is chosen. Return None if there is none in the first `TOP_ROWS` rows.
    """
    top = [row.cells for row in rows[:TOP_ROWS]]
    filled = [sum(map(bool, row)) for row in top]
    headers = []
    for at, row in enumerate(top):
        is_wide = 2 * filled[at] > max(filled)
        spans_next_row = at + 1 < len(top) and len(row) > 1 and len(row) >= len(top[at + 1])
        if (is_wide or spans_next_row) and not any(map(is_value, row)):
            headers.append(at)
    named = [at for at in headers if not column or column_in(top[at], column) is not None]
    return max(named, key=lambda at: filled[at], default=None)


def column_in(header: list[str], typed: str) -> int | None:
    """Return the only column named `typed`, or else the only column whose name contains it.

    Letter case, accents and quotes are ignored. Return None if no column or several columns fit.
    """
    wanted = folded(typed).strip(" \"'`")
    same = [at for at, name in enumerate(header) if folded(name) == wanted]
    found = same or [at for at, name in enumerate(header) if wanted in folded(name)]
    return found[0] if len(found) == 1 else None


def shown(rows: Iterable[list[str]]) -> str:
    """Format rows for the model, one per line, truncating long cells and rows."""
    lines = (" | ".join(cell[:_CELL_CHARS] for cell in row) for row in rows)
    return "\n".join(line.rstrip(" |")[:_ROW_CHARS] for line in lines)


def problem(why: str, data: str) -> NotCalled:
    """Return a refusal that quotes `data` from the file as untrusted."""
    return NotCalled(f"{why}:\n{marked('files', data)}")
