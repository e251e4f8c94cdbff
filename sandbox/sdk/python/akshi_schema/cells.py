"""Convert the text cells of a CSV row to the JSON values that a schema expects.

A cell that cannot be converted stays text, so that validation reports it.
"""

import re
from contextlib import suppress
from typing import Any

from .convert import RESULT, Shape, folded
from .hints import model_in
from .plain import DECIMAL, Json, Literals, Mismatch, Row, data_in

_BOOLEANS = {"true": True, "yes": True, "1": True, "false": False, "no": False, "0": False}
# pandas writes 2026 as 2026.0. An exponent is refused, because a spreadsheet rounds such a number.
_INTEGER = re.compile(r"([+-]?[0-9]{1,300})(?:[.,]00?)?")
_NUMBER = re.compile(r"[+-]?(?:[0-9]{1,200}(?:[.,][0-9]+)?|[.,][0-9]+)(?:[eE][+-]?[0-9]{1,2})?")
_MAYBE_THOUSANDS = re.compile(r"[+-]?[1-9][0-9]{0,2}[.,][0-9]{3}")


def read_row(cells: Json, shape: Shape, delimiter: str) -> Any:
    """Return a row as a value of `shape`, or raise `Mismatch`."""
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
    return _value(cell, options, ",", None)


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
    """Return `cell` as the first of the types in `options` that it can stand for."""
    text = cell.strip()
    for option in options:
        match option:
            case {"enum": choices}:
                for choice in choices:
                    if text in (str(choice), f"{choice}.0" if type(choice) is int else None):
                        return choice
            case {"type": "boolean"} if text.lower() in _BOOLEANS:
                return _BOOLEANS[text.lower()]
            case {"type": "integer"} if whole := _INTEGER.fullmatch(text):
                return int(whole[1])
            case {"type": "number"} if _NUMBER.fullmatch(text):
                return float(_with_point(text, delimiter))
            case {"pattern": pattern} if pattern == f"^{DECIMAL}$" and _NUMBER.fullmatch(text):
                return _with_point(text, delimiter)  # as text, a Decimal keeps every digit
            case {"type": "array" | "object"} | {"$ref": _}:
                with suppress(Mismatch):
                    return data_in([{"text": text}], literals)
            case {"type": "string"} if not option.keys() & {"format", "pattern"}:
                return cell
    return text


def _with_point(number: str, delimiter: str) -> str:
    # Files with semicolons come from locales in which a point can separate thousands.
    if _MAYBE_THOUSANDS.fullmatch(number) and ("," in number or delimiter == ";"):
        whole = number[:-4] + number[-3:]
        raise Mismatch(("", f'the number "{number}" is ambiguous; write {whole} or {number}0'))
    plain = number.removeprefix("+").replace(",", ".")
    return plain.replace(".", "0.") if plain.startswith((".", "-.")) else plain
