"""Find the column that says whether an amount came in or went out.

Some bank exports have only unsigned amounts. Another column then gives each amount's *direction*
with one of two *marks*, such as "CR" and "DR". An unknown pair of marks may be directions too, or
just names such as "Ann" and "Bob", so its separate totals are only reported as an alternative.
"""

from itertools import product
from typing import NamedTuple

from akshi_assistant.files import cells
from akshi_assistant.files.names import folded
from akshi_assistant.files.tables.table import Entry, Table

_DISTINCT_MAX = 60  # a column with more distinct values does not hold marks
_MARK_CHARS_MAX = 15  # a longer text is a description
_KNOWN_PAIRS: list[set[str]] = [
    *map(set, product(("", "c", "cr", "credit", "crdt"), ("d", "dr", "debit", "dbit"))),
    {"", "cr"},
    {"+", "-"},
    {"haben", "soll"},  # German
    {"h", "s"},
    {"af", "bij"},  # Dutch
]


class Marks(NamedTuple):
    """A column with two marks."""

    column: int
    is_direction: bool  # the marks are a known pair of directions


def direction_column(table: Table, entries: list[Entry]) -> int | None:
    """Return the column that most likely says whether each amount came in or went out, or None."""
    columns = (marks.column for marks in mark_columns(table, entries) if marks.is_direction)
    return next(columns, None)


def mark_columns(table: Table, entries: list[Entry]) -> list[Marks]:
    """Return the columns with two marks, likeliest first, or none if any amount is negative."""
    if any(entry.value and entry.value < 0 for entry in entries):
        return []
    found = []
    for column in range(len(table.header)):
        texts = {entry.cells[column] for entry in entries}
        if len(texts) > _DISTINCT_MAX or column == table.amount_column:
            continue
        marks = {folded(text).rstrip(".") for text in texts}
        # An empty cell is a mark too if there is only one other, as in a column of "CR".
        if len(marks) > 2:
            marks.discard("")
        if marks in _KNOWN_PAIRS or {"debit", "credit"} <= marks:
            found.append(Marks(column, is_direction=True))
        elif len(marks) == 2 and len(entries) > 2 and all(map(_is_mark, marks)):
            found.append(Marks(column, is_direction=False))
    return sorted(
        found, key=lambda marks: (not marks.is_direction, abs(marks.column - table.amount_column))
    )


def _is_mark(text: str) -> bool:
    is_short = 0 < len(text) <= _MARK_CHARS_MAX
    return is_short and not (cells.is_value(text) or cells.is_currency(text))
