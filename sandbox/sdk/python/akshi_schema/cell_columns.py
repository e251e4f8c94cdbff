"""Choose among the readings of a cell, by the other cells of its column.

Usually an amount has one reading, or both agree. If they differ, as for `1.500`:

- If the other cells use this separator as their decimal mark, so does this cell.
- If they use the other mark, this separator groups thousands. That needs a second sign, because a
  column can also be pasted together from two sources: another cell groups its digits in this way,
  or the file's delimiter is the usual one for that decimal mark.
- If no cell of the whole table has a decimal comma, a point is a decimal point, except in a file
  with semicolons. So another column can make a cell ambiguous. It never settles one, because it may
  be from another source.

The order of day and month is never guessed from the separators or the locale. A cell in which only
one order is valid settles it for the column, unless another cell proves the opposite.
"""

from datetime import date


def other_mark(mark: str) -> str:
    return "," if mark == "." else "."


class Conventions:
    """What the cells of a column prove. Add all cells before the first question."""

    def __init__(self, delimiter: str) -> None:
        self.examples: dict[str, str] = {}  # a cell that proves it, for each decimal mark
        self.comma_elsewhere = ""  # a cell of any column that proves a decimal comma
        self.currency = ""  # the first
        self.has_several_currencies = False
        self._usual_mark = "," if delimiter == ";" else "."
        self._grouping_marks: set[str] = set()  # the marks that a cell proves by its grouping
        self._orders: set[str] = set()

    def add_amount(self, cell: str, readings: dict[str, str], currency: str) -> None:
        self.currency = self.currency or currency
        self.has_several_currencies |= currency not in {"", self.currency}
        if len(readings) == 1:
            (mark,) = readings
            self.examples.setdefault(mark, cell)
            if other_mark(mark) in _digits_of(cell):
                self._grouping_marks.add(mark)

    def add_date(self, days: dict[str, date]) -> None:
        if len(days) == 1:
            self._orders.update(days.keys() - {""})

    def amount(self, cell: str, readings: dict[str, str], *, may_assume: bool = True) -> str | None:
        """Return the reading that the column supports, or None. `may_assume` is the third rule."""
        if len(set(readings.values())) < 2:
            return next(iter(readings.values()), None)
        separator = "." if "." in _digits_of(cell) else ","
        other = other_mark(separator)
        if self.examples.keys() == {separator}:
            return readings[separator]
        if self.examples.keys() == {other} and other in {self._usual_mark, *self._grouping_marks}:
            return readings[other]
        has_doubt = bool(self.examples or self.comma_elsewhere)
        is_assumed = may_assume and separator == self._usual_mark == "." and not has_doubt
        return readings["."] if is_assumed else None

    def days(self, days: dict[str, date]) -> list[date]:
        """Return the distinct readings of a date that the column leaves possible."""
        return sorted({days[order] for order in days.keys() & self._orders or days})


def _digits_of(cell: str) -> str:
    """Return a cell without the punctuation around its digits, as in "Fr. 5" and "5,-"."""
    places = [at for at, char in enumerate(cell) if char.isdigit()]
    return cell[places[0] : places[-1]].replace("\uff0e", ".") if places else ""
