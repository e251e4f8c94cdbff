"""Find the tables in a sheet, their headers and their columns."""

from itertools import pairwise

from akshi_assistant.files.cells import amount_readings, is_value
from akshi_assistant.files.names import folded
from akshi_assistant.files.tables.sheets import Row

TOP_ROWS = 50  # enough to see the layout of a table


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
