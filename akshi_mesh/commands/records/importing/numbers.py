"""Read a column of numbers. `akshi_schema` parses each cell, and settles the decimal mark."""

import re
from decimal import Decimal
from typing import TYPE_CHECKING, Final

from akshi_mesh.commands.records.importing.findings import BadCell, Noting, quoted

if TYPE_CHECKING:  # mypy knows the SDK's modules by their top-level names
    from akshi_schema import cell_readings
    from akshi_schema.cell_columns import Conventions
else:
    from sandbox.sdk.python.akshi_schema import cell_readings
    from sandbox.sdk.python.akshi_schema.cell_columns import Conventions

EMPTY_HINT: Final = "if a text stands for an empty cell, name it, as in --empty n/a"
_MARK_HINT: Final = "add --decimal-mark point or --decimal-mark comma"
_EXACT_HINT: Final = "give the column the type decimal or text, which keep every digit"
_WHOLE: Final = re.compile(r"-?[1-9][0-9]{0,14}|0")
_NATIVE: Final = re.compile(r"-?[0-9]{1,400}(?:\.[0-9]{1,400})?(?:[eE][+-]?[0-9]{1,3})?")


class NumberColumn:
    """Pass all cells to `observe`, and then each one to `read`.

    `kind` is "integer", "number" for floats, "decimal" for exact text, "amount" for an integer
    wherever the value is whole, or "numeric" for an integer wherever the cell has no decimal mark.
    A workbook's number has a `native` currency, which is "" if its format shows none.
    """

    def __init__(self, kind: str, delimiter: str, mark: str = "") -> None:
        self._kind = kind
        self._given_mark = mark
        self._column = Conventions(delimiter)

    def observe(self, cell: str, *, native: str | None = None) -> None:
        text = cell.strip()
        if native is not None:
            self._column.add_amount(text, {}, cell_readings.currency(native))
        elif not _WHOLE.fullmatch(text):
            self._column.add_amount(text, *self._readings(text))

    def doubt(self, comma_cell: str) -> None:
        """Take note of a cell with a decimal comma, in any column."""
        self._column.comma_elsewhere = comma_cell

    def read(self, cell: str, note: Noting, *, native: str | None = None) -> int | float | str:
        """Return a cell's number, or raise BadCell."""
        text = cell.strip()
        if native:
            self._check_currency(f"{text} {native}", cell_readings.currency(native))
        if self._kind not in {"number", "decimal"} and _WHOLE.fullmatch(text):
            return int(text)
        is_native = native is not None and _NATIVE.fullmatch(text)
        plain = text if is_native else self._plain(text, note)
        exact = Decimal(plain)
        is_whole = exact == exact.to_integral_value() and "e" not in plain.lower()
        if self._kind == "integer" and not is_whole:
            raise BadCell(f"{quoted(text)} is not a valid integer", hint="use the type number")
        if text[0] == "0" and text[1:2].isdigit():
            if self._kind == "amount":  # only the journal's other records make it a number
                why = f"{quoted(text)} would lose its leading zero in a field of integers"
                raise BadCell(why, hint="give the column the type text or integer with --type")
            note("zero", f"{quoted(text)} loses its leading zero; a code needs the type text")
        if self._kind == "decimal":
            return f"{exact:f}"
        if is_whole and self._kind != "number" and not (self._kind == "numeric" and "." in plain):
            return int(exact)
        value = float(plain)
        if abs(value) == float("inf"):
            raise BadCell(f"{quoted(text)} is too large")
        if Decimal(repr(value)) != exact and not is_native:  # a workbook's number is a float
            raise BadCell(f"{quoted(text)} would be rounded to the float {value}", hint=_EXACT_HINT)
        return value

    def _check_currency(self, text: str, currency: str) -> None:
        if currency and self._column.currency not in {"", currency}:
            first = quoted(self._column.currency)
            why = f"{quoted(text)} is not in {first}, like the cells above it"
            raise BadCell(why, hint="put the currency in a column of its own")

    def _plain(self, text: str, note: Noting) -> str:
        readings, currency = self._readings(text)
        self._check_currency(text, currency)
        if not readings or self._given_mark not in {"", *readings}:
            noun = "integer" if self._kind == "integer" else "number"
            because = f" with the decimal mark {self._given_mark!r}" if readings else ""
            hint = "" if any(map(str.isdigit, text)) else EMPTY_HINT
            raise BadCell(f"{quoted(text)} is not a valid {noun}{because}", hint=hint)
        may_assume = self._kind != "integer"
        plain = readings.get(self._given_mark)
        plain = plain or self._column.amount(text, readings, may_assume=may_assume)
        if plain is None:
            why = f"{quoted(text)} is ambiguous: it is {' or '.join(readings.values())}"
            if examples := " and ".join(map(quoted, self._column.examples.values())):
                why += f", and the column also has {examples}"
            elif self._column.comma_elsewhere:
                why += f", and another column has {quoted(self._column.comma_elsewhere)}"
            raise BadCell(why, hint=_MARK_HINT)
        if plain != text.replace(",", ".").removeprefix("+"):
            note("formatted", f"{quoted(text)} is read as {plain}")
        return plain

    def _readings(self, text: str) -> tuple[dict[str, str], str]:
        readings, currency = cell_readings.amount_readings(text)
        if self._kind == "integer" and len(readings) > 1:
            readings = {
                mark: plain
                for mark, plain in readings.items()
                if cell_readings.is_whole_amount(plain)
            }
        return readings, currency
