"""Read the amounts, dates and periods of a table's cells, as an account statement means them."""

import re
from collections.abc import Iterable
from datetime import date
from decimal import Decimal

from akshi_assistant.files.names import folded
from akshi_schema import cell_readings
from akshi_schema.cell_readings import MONTHS, currency, is_currency, is_value

__all__ = [
    "NO_YEAR",
    "amount_readings",
    "conventions",
    "currency",
    "date_readings",
    "is_currency",
    "is_value",
    "period_of",
]

NO_YEAR = "????"  # replaces the year in a period that names only months
_CELL_CHARS_MAX = 40  # a longer cell is not an amount, and could not be added exactly
_TIME_OF_DAY = re.compile(r"(?:t|,? )\d\d?:\d\d.*")  # in any zone, because only days count
_QUARTER = re.compile(r"q([1-4])\b")
_BARE_NUMBER = re.compile(r"\W*\d\d?\W*")
_YEAR_OR_MONTH = re.compile(r"\d{4}|[\d?]{4}-(0[1-9]|1[0-2])")  # "2026", "2026-03" or "????-03"


def amount_readings(cell: str) -> tuple[dict[str, Decimal], str]:
    """Return a cell's possible values, keyed by decimal mark, and its currency or ""."""
    if len(cell) > _CELL_CHARS_MAX:
        return {}, ""
    readings, unit = cell_readings.amount_readings(cell, has_bank_signs=True)
    return {mark: Decimal(plain) for mark, plain in readings.items()}, unit


def date_readings(cell: str) -> dict[str, date]:
    """Return a cell's possible dates, keyed by field order: "dmy" or "mdy".

    The result is empty if the cell is not a date. If the order is evident, as in "2026-03-04", both
    keys have the same date.
    """
    if len(cell) > _CELL_CHARS_MAX:
        return {}
    days, _ = cell_readings.date_readings(_TIME_OF_DAY.sub("", folded(cell)))
    return {order: day for order in ("dmy", "mdy") if (day := days.get("") or days.get(order))}


def conventions(readings: Iterable[dict[str, Decimal] | dict[str, date]]) -> set[str]:
    """Return the decimal marks or date orders that a column's unambiguous cells use."""
    return {key for reading in readings if len(reading) == 1 for key in reading}


def period_of(text: str) -> tuple[str, str] | None:
    """Return the first and the last day, month or year of a period, in ISO form.

    `text` is a day, month, quarter or year, or two of these joined by " to ", " - " or "..".
    A hyphen without spaces does not join them, because it also separates the fields of a date.
    A month without a year has the year `NO_YEAR`. Return None if `text` is not understood, or if an
    end of a range is a bare number that could be a day or a month, as in "1 to 15 March 2026".
    """
    parts = re.split(r" to | - |\.\.", re.sub(r"^(in|from) ", "", folded(text)))
    if len(parts) > 2 or (len(parts) == 2 and any(map(_BARE_NUMBER.fullmatch, parts))):
        return None
    first = _period_end(parts[0], quarter_month=1)
    last = _period_end(parts[-1], quarter_month=3)
    if first is None or last is None:
        return None
    # An end without a year takes the year of the other end, as in "March to May 2026".
    first = first.replace(NO_YEAR, last[:4])
    last = last.replace(NO_YEAR, first[:4])
    # The ends may differ in precision, as in "2026-03 to 2026".
    return (first, last) if first[: len(last)] <= last else None


def _period_end(text: str, quarter_month: int) -> str | None:
    """Return one end of a period as an ISO day, month or year, or None if it is not understood.

    A quarter is replaced by its month number `quarter_month`, from 1 to 3.
    """
    if days := set(date_readings(text).values()):
        return str(days.pop()) if len(days) == 1 else None
    text = _QUARTER.sub(lambda found: f" {3 * (int(found[1]) - 1) + quarter_month}", text)
    fields = re.findall(r"[0-9]+|[^\W\d]+", text)
    years = [field for field in fields if re.fullmatch("[0-9]{4}", field)]
    months = [str(MONTHS.get(field, field)).zfill(2) for field in fields if field not in years]
    end = "-".join([*(years or [NO_YEAR]), *months])
    return end if _YEAR_OR_MONTH.fullmatch(end) else None
