"""Read a column of dates or times as ISO 8601 text.

The order of day and month is never guessed from the separators or the locale. A cell in which only
one order is valid settles it for the column, unless another cell proves the opposite.
"""

import re
from contextlib import suppress
from datetime import date, datetime, timedelta
from typing import Final

from akshi_mesh.features.records.importing.findings import BadCell, Noting, quoted
from akshi_mesh.features.records.importing.numbers import EMPTY_HINT

_CHARS_MAX: Final = 80
_MONTHS: Final = (
    *("january", "february", "march", "april", "may", "june", "july", "august"),
    *("september", "october", "november", "december"),
)
_WEEKDAYS: Final = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
_CENTURY_START: Final = 1969  # of two-digit years, as in POSIX
_SERIAL_START: Final = datetime(1899, 12, 30)
# Five digits cover 1927 to 2173. Fewer are more likely a year or a count.
_SERIAL: Final = re.compile(r"[1-9][0-9]{4}(?:[.,][0-9]{1,20})?")
_CLOCK: Final = re.compile(
    r"[T ]([0-9]{1,2}):([0-9]{2})(?::([0-9]{2})([.,][0-9]{1,9})?)?"
    r"(?: ?([ap])\.?m\.?)?(?: ?(Z|UTC|GMT|[+-][0-9]{2}(?::?[0-9]{2})?))?\Z",
    re.IGNORECASE,
)
_ORDINAL: Final = re.compile(r"(?<=[0-9])(?:st|nd|rd|th)\b")
_DATE_GAP: Final = re.compile(r"[-/., ]")


class DateColumn:
    """Pass all cells to `observe`, and then each one to `read`. `kind` is date or datetime."""

    def __init__(self, kind: str, order: str = "") -> None:
        self._kind = kind
        self._given_order = order
        self._proven_orders: set[str] = set()

    def observe(self, cell: str) -> None:
        days, _ = _readings(cell)
        if len(days) == 1:
            self._proven_orders.update(days.keys() - {""})

    def read(self, cell: str, note: Noting) -> str:
        """Return a cell as ISO text, or raise BadCell."""
        text = cell.strip()
        days, clock = _readings(text)
        day = days.get("") or self._chosen(text, days)
        if _SERIAL.fullmatch(text):
            note("serial", f"{quoted(text)} is read as a spreadsheet's serial number, {day}")
        elif f"{day.year:04}" not in text:
            note("century", f"{quoted(text)} has no century, and is read as {day}")
        if self._kind == "datetime":
            return f"{day}T{clock or '00:00:00'}"
        if clock.strip("0:.Z+"):
            raise BadCell(f"{quoted(text)} has a time of day", hint="use the type datetime")
        return day.isoformat()

    def _chosen(self, text: str, days: dict[str, date]) -> date:
        if not days or (self._given_order and self._given_order not in days):
            order = f" in the order {self._given_order}" if days else ""
            hint = "" if any(map(str.isdigit, text)) else EMPTY_HINT
            raise BadCell(f"{quoted(text)} is not a valid {self._kind}{order}", hint=hint)
        orders = {self._given_order} if self._given_order else self._proven_orders
        possible = {days[order] for order in days.keys() & orders or days}
        if len(possible) > 1:
            choices = " or ".join(map(str, sorted(possible)))
            hint = f"add {' or '.join(f'--date-order {order}' for order in days)}"
            raise BadCell(f"{quoted(text)} is ambiguous: it is {choices}", hint=hint)
        return possible.pop()


def is_written_date(cell: str) -> bool:
    """Return whether a cell is a date with its century, and could not be a number instead."""
    days, _ = _readings(cell)
    is_number = _SERIAL.fullmatch(cell.strip()) or cell.strip().isdigit()
    return not is_number and any(str(day.year) in cell for day in days.values())


def _readings(cell: str) -> tuple[dict[str, date], str]:
    """Return a cell's day for each valid order, or for "" if its order is plain, and its time."""
    text = " ".join(cell.split())
    if len(text) > _CHARS_MAX:
        return {}, ""
    if _SERIAL.fullmatch(text):
        seconds = round(float(text.replace(",", ".")) * 86_400)
        time = _SERIAL_START + timedelta(seconds=seconds)
        return {"": time.date()}, time.time().isoformat()
    found = _CLOCK.search(text)
    if found is None:
        return _days(text), ""
    clock = _clock(found)
    return _days(text[: found.start()]) if clock else {}, clock


def _clock(found: re.Match[str]) -> str:
    """Return a time as ISO text that keeps its precision and its offset, or "" if it is invalid."""
    hours, minutes, seconds, fraction, half, zone = found.groups("")
    hour = int(hours)
    if half:
        if not 1 <= hour <= 12:
            return ""
        hour = hour % 12 + (12 if half.lower() == "p" else 0)
    if zone.isalpha():
        zone = "Z"
    elif zone:
        zone = f"{zone[:3]}:{zone[3:].lstrip(':') or '00'}"
    clock = f"{hour:02}:{minutes}:{seconds or '00'}{fraction.replace(',', '.')}{zone}"
    with suppress(ValueError):
        datetime.fromisoformat(f"2000-01-01T{clock}")
        return clock if hour < 24 else ""
    return ""


def _days(text: str) -> dict[str, date]:
    parts = list(filter(None, _DATE_GAP.split(_ORDINAL.sub("", text.lower()))))
    if len(parts) == 4 and parts[0].isalpha() and parts[0][:3] in _WEEKDAYS:
        del parts[0]
    if len(parts) == 1 and len(parts[0]) == 8:
        parts = [parts[0][:4], parts[0][4:6], parts[0][6:]]
    if len(parts) != 3:
        return {}
    if len(parts[0]) == 4 and parts[0].isdigit():
        orders = {"": "ymd"}
    elif parts[0].isalpha() or parts[1].isalpha():
        orders = {"": "mdy" if parts[0].isalpha() else "dmy"}
    else:
        orders = {"dmy": "dmy", "mdy": "mdy"}
        if "-" in text:  # 27-03-04 is often an ISO date without its century
            orders["ymd"] = "ymd"
    days = {name: _day(dict(zip(order, parts, strict=True))) for name, order in orders.items()}
    return {name: day for name, day in days.items() if day}


def _day(parts: dict[str, str]) -> date | None:
    named = (number for number, name in enumerate(_MONTHS, 1) if name.startswith(parts["m"]))
    month = str(next(named, "")) if len(parts["m"]) >= 3 else parts["m"]
    if not (parts["y"] + month + parts["d"]).isdecimal():
        return None
    if len(parts["y"]) not in {2, 4} or len(parts["d"]) > 2:
        return None
    with suppress(ValueError):
        year = int(parts["y"])
        if len(parts["y"]) == 2:
            year = _CENTURY_START + (year - _CENTURY_START) % 100
        return date(year, int(month), int(parts["d"]))
    return None
