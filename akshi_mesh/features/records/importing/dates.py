"""Read a column of dates or times as ISO 8601 text. `akshi_schema` parses each cell."""

import re
from datetime import date, datetime, timedelta
from typing import TYPE_CHECKING, Final

from akshi_mesh.features.records.importing.findings import BadCell, Noting, quoted
from akshi_mesh.features.records.importing.numbers import EMPTY_HINT

if TYPE_CHECKING:  # mypy knows the SDK's modules by their top-level names
    from akshi_schema.cell_columns import Conventions
    from akshi_schema.cell_readings import date_readings
else:
    from sandbox.sdk.python.akshi_schema.cell_columns import Conventions
    from sandbox.sdk.python.akshi_schema.cell_readings import date_readings

_SERIAL_START: Final = datetime(1899, 12, 30)
# Five digits cover 1927 to 2173. Fewer are more likely a year or a count.
_SERIAL: Final = re.compile(r"[1-9][0-9]{4}(?:[.,][0-9]{1,20})?")


class DateColumn:
    """Pass all cells to `observe`, and then each one to `read`. `kind` is date or datetime."""

    def __init__(self, kind: str, order: str = "") -> None:
        self._kind = kind
        self._given_order = order
        self._column = Conventions("")

    def observe(self, cell: str) -> None:
        self._column.add_date(_readings(cell)[0])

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
        possible = [days[self._given_order]] if self._given_order else self._column.days(days)
        if len(possible) > 1:
            choices = " or ".join(map(str, possible))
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
    text = cell.strip()
    if not _SERIAL.fullmatch(text):
        return date_readings(text)
    seconds = round(float(text.replace(",", ".")) * 86_400)
    time = _SERIAL_START + timedelta(seconds=seconds)
    return {"": time.date()}, time.time().isoformat()
