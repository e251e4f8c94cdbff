"""Convert the text cells of a CSV row to the JSON values that a schema expects.

A cell that cannot be converted stays text, so that validation reports it.
"""

import re
from contextlib import suppress
from datetime import date, datetime
from typing import Any

from .cell_columns import Conventions
from .cell_readings import BOOLEANS, SERIAL, amount_readings, date_readings, is_whole_amount
from .convert import RESULT, TEXT_PATTERNS, Shape, folded
from .hints import model_in
from .plain import DECIMAL, Json, Literals, Mismatch, Row, data_in

# pandas writes 2026 as 2026.0. An exponent is refused, because a spreadsheet rounds such a number.
_INTEGER = re.compile(r"(-?[0-9]{1,300})(?:\.00?)?")
_NUMBER_CHARS_MAX = 200  # with any exponent, such a number is a finite float
_BARE_CHARS = "0123456789.,eE+-"
_DATE_PATTERN = f"^{TEXT_PATTERNS[date]}$"
_TIME_PATTERN = f"^{TEXT_PATTERNS[datetime]}$"


class _Settled(str):
    """A cell with the `reading` that its column supports, which is None if it supports none.

    A list means that the column says nothing, so that the field's type may decide. If it has only
    the whole number, another column forbids assuming a decimal point.
    """

    __slots__ = ("reading",)
    reading: str | list[str] | None


def read_row(cells: Json, shape: Shape, delimiter: str, readings: object = None) -> Any:
    """Return a row as a value of `shape`, or raise `Mismatch`.

    Only the sender sees whole columns, so it gives `readings` for the cells that depend on theirs.
    """
    cells = dict(cells)
    for name, reading in readings.items() if isinstance(readings, dict) else ():
        if isinstance(cells.get(name), str) and isinstance(reading, str | list | None):
            cells[name] = _Settled(cells[name])
            cells[name].reading = reading
    mode = RESULT.fresh()

    def filled(schema: Json) -> Json:
        return row_to_json(cells, schema, delimiter, mode.literals)

    row = Row(filled(shape.schema))
    if "anyOf" in shape.schema:  # prefer an alternative that needs none of the empty cells
        row.converted_for = filled
        with suppress(Mismatch):
            return shape.read(row, mode)
    row.converted_for = lambda schema: _nulls(cells, schema) | filled(schema)
    return shape.read(row, mode)


def _nulls(row: Json, schema: Json) -> Json:
    """Return None for each field that allows it, and has a column but no default."""
    return {
        name: None
        for record in _options(schema)
        if "required" in record
        for name in _renamed(row, set(record["properties"])).keys() & record["required"]
        for option in _options(record["properties"][name])
        if option.get("type") == "null" or None in option.get("enum", ())
    }


def row_to_json(row: Json, schema: Json, delimiter: str, literals: Literals | None = None) -> Json:
    """Return the cells that are not empty, converted. Raises `Mismatch` for an ambiguous number."""
    objects = [option for option in _options(schema) if option.get("type") == "object"]
    names = {name for option in objects for name in option.get("properties", ())}
    converted = {}
    for column, cell in _renamed(row, names).items():
        if not isinstance(cell, str):
            converted[column] = cell
        elif cell.strip():
            members = [
                option.get("properties", {}).get(column, option.get("additionalProperties"))
                for option in objects
            ]
            options = _options(
                {"anyOf": [member for member in members if isinstance(member, dict)]}
            )
            try:
                converted[column] = _value(cell, options, delimiter, literals)
            except Mismatch as mismatch:
                raise mismatch.under(column) from None
    return converted


def cell_to_json(cell: str, schema: Json) -> Any:
    """Convert one cell, or the text of a form's field. A checked checkbox sends "on"."""
    options = _options(schema)
    if not options[0].keys() & {"type", "enum", "$ref"}:  # any value
        return cell
    kinds = [option.get("type") for option in options]
    if cell == "on" and "boolean" in kinds and "string" not in kinds:
        return True
    return _value(cell, options, "", None)


def _renamed(row: Json, names: set[str]) -> Json:
    """Give each field that has no column of its exact name a similar one, such as "User Count"."""
    renamed = dict(row)
    for name in sorted(names - row.keys()):
        similar = [key for key in row if key not in names and folded(key) == folded(name)]
        if len(similar) > 1:
            raise Mismatch((name, "several columns have this name; rename all but one"))
        if similar:
            renamed[name] = row[similar[0]]
    return renamed


def _options(schema: Json) -> list[Json]:
    if kind := model_in(schema):
        from .models import inlined

        schema = inlined(kind)
    if "anyOf" not in schema:
        return [schema]
    return [option for member in schema["anyOf"] for option in _options(member)]


def _value(cell: str, options: list[Json], delimiter: str, literals: Literals | None) -> Any:
    """Return `cell` as the first of the types in `options` that it can stand for.

    A form's field has no `delimiter`, and takes only plain numbers and ISO dates.
    """
    text = cell.strip()
    is_only_type = sum(option.get("type") != "null" for option in options) == 1
    for option in options:
        match option:
            case {"enum": choices}:
                for choice in choices:
                    if text in (str(choice), f"{choice}.0" if type(choice) is int else None):
                        return choice
            case {"type": "boolean"} if text.lower() in BOOLEANS:
                return BOOLEANS[text.lower()]
            case {"type": "integer"}:
                with suppress(Mismatch):
                    if whole := _INTEGER.fullmatch(_number(cell, delimiter, is_whole=is_only_type)):
                        return int(whole[1])
            case {"type": "number"} if number := _number(cell, delimiter):
                return float(number)
            case {"pattern": pattern} if pattern == f"^{DECIMAL}$":
                if number := _number(cell, delimiter):
                    return number  # as text, a Decimal keeps every digit
            case {"format": "date"} | {"pattern": _} if delimiter:
                if iso := _iso(cell, option, has_serials=is_only_type):
                    return iso
            case {"type": "array" | "object"} | {"$ref": _}:
                with suppress(Mismatch):
                    return data_in([{"text": text}], literals)
            case {"type": "string"} if not option.keys() & {"format", "pattern"}:
                return str(cell)
    return text


def _number(cell: str, delimiter: str, *, is_whole: bool = False) -> str:
    """Return a cell's number in plain form, or "". Raises `Mismatch` if it has two readings."""
    text = cell.strip()
    is_bare = not text.strip(_BARE_CHARS) and text.count(".") + text.count(",") <= 1
    if not (delimiter or (is_bare and text[-1:].isdigit())):
        return ""
    readings, currency = amount_readings(text)
    if not readings or len(next(iter(readings.values())).partition(".")[0]) > _NUMBER_CHARS_MAX:
        return ""
    if isinstance(cell, _Settled) and isinstance(cell.reading, list):
        wholes = [plain for plain in readings.values() if is_whole_amount(plain)]
        is_certain = is_whole and len(wholes) == 1
        assumed = Conventions(delimiter).amount(text, readings, may_assume=len(cell.reading) > 1)
        number = wholes[0] if is_certain else assumed
    elif isinstance(cell, _Settled):
        number = next((plain for plain in readings.values() if plain == cell.reading), None)
    else:  # the cells of other rows may have another currency
        number = None if currency else Conventions(delimiter).amount(text, readings)
    if number is None and len(set(readings.values())) > 1:
        whole, fraction = sorted(readings.values(), key=len)
        raise Mismatch(("", f'the number "{text}" is ambiguous; write {whole} or {fraction}0'))
    if number is None:
        raise Mismatch(("", f'"{text}" would lose its currency; give that a column of its own'))
    return number


def _iso(cell: str, schema: Json, *, has_serials: bool) -> str:
    """Return a date or a time that is not in ISO form yet in that form, or else ""."""
    text = cell.strip()
    pattern = _DATE_PATTERN if schema.get("format") == "date" else schema["pattern"]
    if pattern not in (_DATE_PATTERN, _TIME_PATTERN) or re.match(pattern, text):
        return ""
    days, clock = date_readings(text, has_serials=has_serials)
    has_century = SERIAL.fullmatch(text) or all(str(day.year) in text for day in days.values())
    possible = {day.isoformat() for day in days.values() if has_century}
    if isinstance(cell, _Settled):
        possible = {day for day in possible if day == cell.reading} or possible
    if len(possible) > 1:
        choices = " or ".join(sorted(possible))
        raise Mismatch(("", f'the date "{text}" is ambiguous; write {choices}'))
    if not possible or (pattern == _DATE_PATTERN and clock.strip("0:")):
        return ""
    day = possible.pop()
    return day if pattern == _DATE_PATTERN else f"{day}T{clock or '00:00:00'}"
