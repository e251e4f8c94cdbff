"""Read a column of dates or times as ISO 8601 text. `akshi_schema` parses each cell."""

from datetime import date
from typing import TYPE_CHECKING

from akshi_mesh.commands.records.importing.findings import BadCell, Noting, quoted
from akshi_mesh.commands.records.importing.numbers import EMPTY_HINT

if TYPE_CHECKING:  # mypy knows the SDK's modules by their top-level names
    from akshi_schema.cell_columns import Conventions
    from akshi_schema.cell_readings import SERIAL, date_readings
else:
    from sandbox.sdk.python.akshi_schema.cell_columns import Conventions
    from sandbox.sdk.python.akshi_schema.cell_readings import SERIAL, date_readings


class DateColumn:
    """Pass all cells to `observe`, and then each one to `read`. `kind` is date or datetime."""

    def __init__(self, kind: str, order: str = "") -> None:
        self.kind = kind
        self._given_order = order
        self._column = Conventions("")

    def observe(self, cell: str) -> None:
        self._column.add_date(date_readings(cell)[0])

    def read(self, cell: str, note: Noting) -> str:
        """Return a cell as ISO text, or raise BadCell."""
        text = cell.strip()
        days, clock = date_readings(text, has_serials=True)
        day = days.get("") or self._chosen(text, days)
        if SERIAL.fullmatch(text):
            note("serial", f"{quoted(text)} is read as a spreadsheet's serial number, {day}")
        elif f"{day.year:04}" not in text:
            note("century", f"{quoted(text)} has no century, and is read as {day}")
        if self.kind == "datetime":
            return f"{day}T{clock or '00:00:00'}"
        if clock.strip("0:.Z+"):
            raise BadCell(f"{quoted(text)} has a time of day", hint="use the type datetime")
        return day.isoformat()

    def _chosen(self, text: str, days: dict[str, date]) -> date:
        if not days or (self._given_order and self._given_order not in days):
            order = f" in the order {self._given_order}" if days else ""
            hint = "" if any(map(str.isdigit, text)) else EMPTY_HINT
            raise BadCell(f"{quoted(text)} is not a valid {self.kind}{order}", hint=hint)
        possible = [days[self._given_order]] if self._given_order else self._column.days(days)
        if len(possible) > 1:
            choices = " or ".join(map(str, possible))
            hint = f"add {' or '.join(f'--date-order {order}' for order in days)}"
            raise BadCell(f"{quoted(text)} is ambiguous: it is {choices}", hint=hint)
        return possible.pop()


def is_written_date(cell: str) -> bool:
    """Return whether a cell is a date with its century, and could not be a number instead."""
    days, _ = date_readings(cell)
    return not cell.strip().isdigit() and any(str(day.year) in cell for day in days.values())
