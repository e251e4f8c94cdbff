"""Find the tables in a sheet, their headers and their columns."""

from itertools import pairwise
from typing import NamedTuple

from akshi_assistant.files.cells import amount_readings, date_readings, is_value
from akshi_assistant.files.names import folded

TOP_ROWS = 50  # enough to see the layout of a table


class Row(NamedTuple):
    """A row of a file.

    Attributes:
        cells: The text of each cell, up to the last non-empty cell.
        types: The types of the cells, as in docs/spec/reader.md.
        field_count: The number of fields in the whole line of delimited text, including empty
            ones. It is None in a workbook.
    """

    cells: list[str]
    types: list[str]
    field_count: int | None = None


def tables_in(sheets: dict[str, list[Row]]) -> dict[str, list[Row]]:
    """Return the rows of each table, keyed by a name that says where the table is."""
    tables = {}
    for sheet, rows in sheets.items():
        name = f"Sheet {sheet}".rstrip()  # delimited text has no sheet name
        parts = _side_by_side(rows)
        for number, part in enumerate(parts, 1):
            tables[f"{name}, table {number} from the left" if len(parts) > 1 else name] = part
    return tables


def _side_by_side(rows: list[Row]) -> list[list[Row]]:
    """Split a sheet into the tables that are next to each other.

    Empty columns divide the sheet into runs of used columns. Each run with names and amounts starts
    a block, and each block starts a table unless it continues the block on its left.
    """
    top = [row.cells for row in rows[:TOP_ROWS]]
    used = {at for cells in top for at, cell in enumerate(cells) if cell}
    runs = _slices_from(sorted(at for at in used if at - 1 not in used))
    starts = [run.start for run in runs if any(_has_name_and_amount(cells[run]) for cells in top)]
    blocks = _slices_from([0, *starts[1:]])
    cuts = [right.start for left, right in pairwise(blocks) if not _is_one_table(rows, left, right)]
    if not cuts:
        return [rows]
    return [_cropped(rows, columns) for columns in _slices_from([0, *cuts])]


def _slices_from(starts: list[int]) -> list[slice]:
    """Return a slice from each of `starts` to the next. The last slice has no end."""
    return [slice(start, end) for start, end in pairwise([*starts, None])]


def _is_one_table(rows: list[Row], left: slice, right: slice) -> bool:
    """Return whether the empty column between two blocks of columns is only a spacer.

    The blocks of one table share a header row, end together, and do not repeat each other's names.
    """
    start = header_in(rows)
    if start is None:
        return False

    def spans_both(row: Row) -> bool:
        return any(row.cells[left]) and any(row.cells[right])

    header = rows[start]
    # A last row without a date may be a total, which is often below only one of the blocks.
    last_rows = rows[-1:] if any(map(date_readings, rows[-1].cells)) else rows[-2:]
    if not (spans_both(header) and any(map(spans_both, last_rows))):
        return False
    # A second table repeats names of columns, and a summary repeats names from other rows. A name
    # that occurs twice in one row, such as a payee and its category, is no evidence.
    left_cells = set(header.cells[left])
    right_cells = set(header.cells[right])
    for row in rows[start + 1 : TOP_ROWS]:
        left_cells |= set(row.cells[left]) - set(row.cells[right])
        right_cells |= set(row.cells[right]) - set(row.cells[left])
    return not any(cell and not is_value(cell) for cell in left_cells & right_cells)


def _cropped(rows: list[Row], columns: slice) -> list[Row]:
    """Return the rows that have text in `columns`, with only those columns."""
    cropped = []
    for row in rows:
        cells = row.cells[columns]
        while cells and not cells[-1]:
            cells.pop()
        if cells:
            cropped.append(Row(cells, row.types[columns], row.field_count))
    return cropped


def _has_name_and_amount(cells: list[str]) -> bool:
    has_amount = any(amount_readings(cell)[0] for cell in cells)
    return has_amount and any(cell and not is_value(cell) for cell in cells)


def header_in(rows: list[Row], column: str | None = None) -> int | None:
    """Return the index of the header row, which must have `column` if that is given.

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
