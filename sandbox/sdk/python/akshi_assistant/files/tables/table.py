"""Parse the amount and the date of each row, using the conventions of their columns.

A column's unambiguous cells determine the decimal mark or date order for its other cells. If they
do not, the ambiguity is an error only once such a cell is needed for the answer.
"""

import re
from dataclasses import dataclass
from datetime import date
from decimal import Decimal

from akshi_assistant.errors import NotCalled
from akshi_assistant.files import cells
from akshi_assistant.files.tables.layout import TOP_ROWS, Row, column_in
from akshi_assistant.files.tables.quotes import problem, shown

_SAMPLE_ROWS = 3  # quoted below the header in a refusal
_DATE_WITHOUT_DOTS = re.compile(r"\d\d?[-/ ]\d")  # the start of "03/04/2026" or "3-4-26"


@dataclass(eq=False, slots=True)
class Entry:
    """A row with its amount. Entries compare by identity, so equal rows stay distinct in a set.

    Attributes:
        cells: The text of each cell, padded to at least the table's width.
        value: The amount, or None if there is none or it cannot be read.
        currency: The amount's currency, or "".
        is_formula: The amount is a formula that adds up other cells of its column.
        has_date: The row has a date in the table's column of dates.
    """

    cells: list[str]
    value: Decimal | None = None
    currency: str = ""
    is_formula: bool = False
    has_date: bool = False


class Table:
    """The entries below a header, with the amounts of the column named `column`.

    Attributes:
        header: The name of each column, which may be empty.
        entries: One entry for each row, except for repetitions of the header.
        amount_column: The index of the column named `column`.
        shifted: The entries whose cells may be in the wrong columns. They have no amount.
        date_column: The first column that mostly contains dates, or None.

    Raises:
        NotCalled: `column` does not name exactly one column.
    """

    def __init__(self, header: Row, rows: list[Row], column: str) -> None:
        rows = [row for row in rows if row.cells != header.cells]  # exports may repeat the header
        width = _width(header, rows)
        self.header = _padded(header.cells, width)
        self.entries = [Entry(_padded(row.cells, width)) for row in rows]
        self.shifted = {
            entry for entry, row in zip(self.entries, rows, strict=True) if _is_shifted(row, header)
        }
        self.amount_column = self.column(column, "column")
        self.date_column = next(filter(self._has_dates, range(width)), None)
        self._dates: dict[str, dict[str, date]] = {}  # the readings of each date cell
        self._orders: set[str] = set()  # the date orders that the column uses: "dmy", "mdy"
        self._ambiguous: dict[Entry, dict[str, Decimal]] = {}
        self._read_amounts(rows)
        if self.date_column is not None:
            self._read_dates(self.date_column)

    def column(self, typed: str, argument: str) -> int:
        """Return the column named `typed`. Raises NotCalled, citing the tool's `argument`."""
        if (column := column_in(self.header, typed)) is None:
            raise problem(f"{argument} must name exactly one of these columns", self._first_rows())
        return column

    def check_amounts(self, entries: list[Entry]) -> None:
        """Raise NotCalled if the amount of one of the entries is ambiguous."""
        for entry in entries:
            if entry in self._ambiguous:
                raise _ambiguity(entry.cells[self.amount_column], self._ambiguous[entry])

    def date_of(self, entry: Entry) -> date | None:
        """Return the entry's date, or None if it has none.

        Raises NotCalled if the table has no column of dates, or the entry's date is ambiguous.
        """
        if self.date_column is None:
            raise problem("the table has no column of dates", self._first_rows())
        cell = entry.cells[self.date_column]
        days = _possible_values(self._dates[cell], self._orders)
        if len(days) > 1:
            raise _ambiguity(cell, self._dates[cell])
        return days[0] if days else None

    def _read_amounts(self, rows: list[Row]) -> None:
        column = self.amount_column
        texts = {entry.cells[column] for entry in self.entries}
        amounts = {text: cells.amount_readings(text) for text in texts}
        types = [row.types[column] if column < len(row.types) else "" for row in rows]
        typed = list(zip(self.entries, types, strict=True))
        # The reader formats numeric cells with ".", so only text cells reveal the decimal mark.
        text_cells = {entry.cells[column] for entry, cell_type in typed if not cell_type}
        marks = cells.conventions(amounts[text][0] for text in text_cells)
        for entry, cell_type in typed:
            kind, _, format_currency = cell_type.partition(" ")  # such as "sum €", or "" for text
            readings, currency = amounts[entry.cells[column]]
            cell_marks = {"."} if kind else marks
            values = [] if entry in self.shifted else _possible_values(readings, cell_marks)
            entry.value = values[0] if values else None
            entry.currency = cells.currency(format_currency) if kind else currency
            entry.is_formula = kind == "sum"
            if len(values) > 1:
                self._ambiguous[entry] = readings

    def _read_dates(self, column: int) -> None:
        texts = {entry.cells[column] for entry in self.entries}
        self._dates = {text: cells.date_readings(text) for text in texts}
        self._orders = cells.conventions(self._dates.values())
        if not self._orders and not any(map(_DATE_WITHOUT_DOTS.match, texts)):
            self._orders = {"dmy"}  # wherever dates have dots, the day comes first
        for entry in self.entries:
            entry.has_date = bool(self._dates[entry.cells[column]])

    def _has_dates(self, column: int) -> bool:
        filled = [entry.cells[column] for entry in self.entries[:TOP_ROWS] if entry.cells[column]]
        dates = [cell for cell in filled if cells.date_readings(cell)]
        return bool(filled) and len(dates) >= len(filled) / 2

    def _first_rows(self) -> str:
        return shown([self.header, *(entry.cells for entry in self.entries[:_SAMPLE_ROWS])])


def _width(header: Row, rows: list[Row]) -> int:
    """Return the number of columns. Some banks give their last columns no name."""
    lengths = sorted(len(row.cells) for row in rows[:TOP_ROWS]) or [0]
    median_length = lengths[len(lengths) // 2]
    used_fields = min(header.field_count or 0, max(lengths))
    return max(len(header.cells), median_length, used_fields)


def _is_shifted(row: Row, header: Row) -> bool:
    """Return whether a line has too many fields, which is the sign of an unquoted delimiter."""
    if row.field_count is None or header.field_count is None:
        return False
    return row.field_count > header.field_count and len(row.cells) > len(header.cells)


def _padded(texts: list[str], width: int) -> list[str]:
    return texts if len(texts) >= width else texts + [""] * (width - len(texts))


def _possible_values[ValueT: (Decimal, date)](
    readings: dict[str, ValueT], conventions: set[str]
) -> list[ValueT]:
    """Return a cell's distinct values, or just one if its column uses a single convention."""
    values = list(readings.values())
    if len(values) < 2 or values[0] == values[1]:
        return values[:1]
    if len(conventions) != 1:
        return values
    (convention,) = conventions
    return [readings[convention]]


def _ambiguity[ValueT: (Decimal, date)](cell: str, readings: dict[str, ValueT]) -> NotCalled:
    why = "a cell is ambiguous; the user must save dates as YYYY-MM-DD, and amounts with cents"
    return problem(why, f"{cell} can mean {' or '.join(map(str, readings.values()))}")
