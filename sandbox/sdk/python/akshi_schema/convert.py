"""Convert between JSON and annotated Python types, for typed agents and their callers.

`shape_of` builds a type's JSON schema together with the function that validates it, so that the two
agree. The Python clients use this module too, so it imports only the standard library.
"""

import json
import math
import re
import sys
import types
import typing
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import MISSING, InitVar, fields, is_dataclass
from datetime import date, datetime, time
from decimal import Decimal
from enum import Enum
from typing import Annotated, Any, Literal, get_args, get_origin, get_type_hints
from uuid import UUID

Json = dict[str, Any]

_PROBLEMS_MAX = 8  # per message
_QUOTED_CHARS_MAX = 60
_DATE = "[0-9]{4}-[0-9]{2}-[0-9]{2}"
_HOUR_MINUTE = "([01][0-9]|2[0-3]):[0-5][0-9]"
_TIME = rf"{_HOUR_MINUTE}(:[0-5][0-9](\.[0-9]+)?)?(Z|[+-]{_HOUR_MINUTE})?"
_UUID = "[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}"
_DECIMAL = r"-?[0-9]+(\.[0-9]+)?([eE][+-]?[0-9]{1,3})?"


class Mode:
    """How to read a value: whether to skip unknown keys, and whether to build Python objects."""

    def __init__(self, *, skips_unknown: bool, builds: bool) -> None:
        self.skips_unknown = skips_unknown
        self.builds = builds


INPUT = Mode(skips_unknown=False, builds=True)
OUTPUT = Mode(skips_unknown=True, builds=False)  # an agent sends only the declared fields
RESULT = Mode(skips_unknown=True, builds=True)  # a newer agent may return more fields


class Mismatch(ValueError):
    """A value does not have the expected type. Each argument is a path and the problem there."""

    def under(self, step: str) -> "Mismatch":
        """Return the same problems as seen from the value's container."""
        return Mismatch(*((step + path, why) for path, why in self.args))

    def __str__(self) -> str:
        lines = [f"{path.removeprefix('.')}: {why}" if path else why for path, why in self.args]
        if len(lines) > _PROBLEMS_MAX:
            lines[_PROBLEMS_MAX:] = [f"and {len(lines) - _PROBLEMS_MAX} more"]
        return "; ".join(lines)


class Shape:
    """A type's JSON schema and validator.

    `expected` names the type in errors. `convert` returns MISSING for a value of another type, and
    raises `Mismatch` for a problem inside a value of the right type.
    """

    def __init__(self, schema: Json, expected: str, convert: Callable[[Any, Mode], Any]) -> None:
        self.schema = schema
        self.expected = expected
        self.convert = convert

    def read(self, value: Any, mode: Mode, step: str = "") -> Any:
        """Validate and convert `value`, or raise `Mismatch` with paths that start with `step`."""
        try:
            converted = self.convert(value, mode)
        except Mismatch as mismatch:
            raise mismatch.under(step) from None
        if converted is MISSING:
            # A wrong result may contain what its agent never meant to send, so it is not quoted.
            got = _quoted(value) if mode.builds else type(value).__name__
            raise Mismatch((step, f"expected {self.expected}, but got {got}"))
        return converted


def shape_of(kind: Any, *, is_output: bool = False) -> Shape:
    """Return the shape of the type `kind`. An output includes fields with `init=False`.

    Raises:
        TypeError: The type is not supported.
    """
    builder = _ShapeBuilder(is_output)
    shape = builder.shape(kind)
    definitions = {name: builder.records[record].schema for record, name in builder.cyclic.items()}
    return _with_keywords(shape, {"$defs": definitions} if definitions else {})


def from_json(kind: Any, value: Any) -> Any:
    """Convert a JSON result to the type `kind`, ignoring unknown keys. Raises `Mismatch`."""
    return shape_of(kind).read(value, RESULT)


def to_json(value: Any) -> Any:
    """Convert `value` to plain JSON values, or raise TypeError. Dates and decimals become text."""
    if isinstance(value, Enum):
        return to_json(value.value)
    if value is None or isinstance(value, str | int):
        return value
    if isinstance(value, float) and math.isfinite(value):
        return float(value)
    if isinstance(value, Mapping):
        return {_key(key): to_json(item) for key, item in value.items()}
    if isinstance(value, list | tuple | set | frozenset):
        items = [to_json(item) for item in value]
        return sorted(items, key=str) if isinstance(value, set | frozenset) else items
    return _object_to_json(value)


def _object_to_json(value: Any) -> Any:
    if is_dataclass(type(value)):
        return {field.name: to_json(getattr(value, field.name)) for field in fields(value)}
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, UUID) or (isinstance(value, Decimal) and value.is_finite()):
        return str(value)
    if hasattr(type(value), "model_dump"):
        return to_json(value.model_dump(mode="json", by_alias=True))
    numpy = sys.modules.get("numpy")
    if numpy and isinstance(value, numpy.generic | numpy.ndarray):
        return to_json(_from_numpy(value))
    name = value if isinstance(value, float | Decimal) else f"a {type(value).__name__} object"
    raise TypeError(f"{name} cannot be converted to JSON")


def _from_numpy(value: Any) -> Any:
    """Return a NumPy scalar or array as Python values, or raise TypeError if it would change."""
    dtype = value.dtype
    if value.ndim and (dtype.names or dtype.kind == "M"):
        return list(value)
    if dtype.names:
        return {name: value[name] for name in dtype.names}
    plain = value.tolist()
    if dtype.kind == "M" and isinstance(plain, int):  # `tolist` makes nanoseconds a bare number
        rounded = value.astype("datetime64[us]")
        if rounded == value and isinstance(rounded.tolist(), date):
            return rounded.tolist()
    elif dtype.char not in "mgG":  # a duration would lose its unit, and a long double its digits
        return plain
    raise TypeError(f"this {dtype} value cannot be converted to JSON exactly; use astype() first")


def _key(key: Any) -> str:
    plain = to_json(key)
    if not isinstance(plain, str | int):
        raise TypeError(f"a {type(key).__name__} object cannot be a key in JSON")
    return str(plain)


def data_in(parts: Sequence[Json]) -> Any:
    """Return the first data part's value, or else the text as JSON. Raises `Mismatch`."""
    for part in parts:
        if "data" in part:
            return part["data"]
    text = "\n".join(part["text"] for part in parts if "text" in part)
    try:
        value = json.loads(text.removeprefix("\ufeff"))
        # Python's parser also accepts NaN, infinite numbers and unpaired surrogates.
        json.dumps(value, allow_nan=False, ensure_ascii=False).encode()
    except (ValueError, RecursionError) as error:
        raise Mismatch(("", f"the text {_quoted(text)} is not JSON ({error})")) from None
    return value


class _ShapeBuilder:
    """Builds the shape of one type, and tracks the records that contain themselves."""

    def __init__(self, is_output: bool) -> None:
        self._is_output = is_output
        self._started: set[type] = set()
        self.records: dict[type, Shape] = {}
        self.cyclic: dict[type, str] = {}  # with their names in `$defs`

    def shape(self, kind: Any) -> Shape:
        kind = types.NoneType if kind is None else kind
        origin = get_origin(kind) or kind
        arguments = get_args(kind)
        if origin in (Annotated, typing.Required, typing.NotRequired):
            notes = arguments[1:]
            if not all(isinstance(note, str) for note in notes):  # nothing would enforce it
                raise TypeError(f"{kind!r} may only add descriptions; check it in __post_init__")
            keywords = {"description": " ".join(notes)} if notes else {}
            return _with_keywords(self.shape(arguments[0]), keywords)
        if origin in (typing.Union, types.UnionType):
            return _union([self.shape(argument) for argument in arguments])
        if origin is Literal or isinstance(kind, type(Enum)):
            return _choice(list(arguments or kind))
        if origin in (list, Sequence) or (origin is tuple and arguments[1:] == (...,)):
            item = self.shape(arguments[0] if arguments else Any)
            return _array(item, tuple if origin is tuple else list)
        if origin in (dict, Mapping):
            return _mapping(*map(self.shape, arguments or (str, Any)))
        return self._named(kind)

    def _named(self, kind: Any) -> Shape:
        if kind in _SCALARS:
            _SCALARS[kind].convert("", INPUT)  # compiles any pattern now, and not in each task
            return _SCALARS[kind]
        if isinstance(kind, type) and (is_dataclass(kind) or typing.is_typeddict(kind)):
            return self._record(kind)
        if hasattr(kind, "model_validate_json"):
            return _model(kind)
        for attribute in ("__supertype__", "__value__"):  # NewType, and the `type` statement
            if hasattr(kind, attribute):
                return self.shape(getattr(kind, attribute))
        raise TypeError(
            f"{kind!r} is not supported; use str, int, float, bool, Decimal, date, datetime, an "
            "enum, a Literal, a list, a dict, a dataclass or a union"
        )

    def _record(self, kind: type) -> Shape:
        if kind not in self._started:
            self._started.add(kind)
            self.records[kind] = _record(kind, *self._members(kind))
        if kind in self.records:
            return self.records[kind]
        name = self.cyclic.setdefault(kind, f"record{len(self.cyclic) + 1}")

        def convert(value: Any, mode: Mode) -> Any:
            return self.records[kind].convert(value, mode)  # the record is complete by now

        return Shape({"$ref": f"#/$defs/{name}"}, "an object", convert)

    def _members(self, kind: Any) -> tuple[dict[str, Shape], list[str]]:
        """Return the fields of a dataclass or TypedDict, and the names of the required ones."""
        members = {}
        required = []
        declared = {field.name: field for field in fields(kind)} if is_dataclass(kind) else {}
        for name, hint in get_type_hints(kind, include_extras=True).items():
            keywords = {}
            field = declared.get(name)
            if typing.is_typeddict(kind):
                # `__required_keys__` misses these markers if annotations are postponed.
                markers = {typing.Required: True, typing.NotRequired: False}
                is_required = markers.get(get_origin(hint), name in kind.__required_keys__)
            elif field is not None and (field.init or self._is_output):
                is_required = field.default is MISSING and field.default_factory is MISSING
                with suppress(TypeError):  # also if the default is MISSING
                    keywords["default"] = to_json(field.default)
            elif isinstance(hint, InitVar) and not self._is_output:
                raise TypeError(f"{kind.__name__}.{name}: InitVar is not supported; use a field")
            else:
                continue
            try:
                members[name] = _with_keywords(self.shape(hint), keywords)
            except TypeError as error:
                raise TypeError(f"{kind.__name__}.{name}: {error}") from None
            if is_required:
                required.append(name)
        return members, required


def _with_keywords(shape: Shape, keywords: Json) -> Shape:
    return Shape(shape.schema | keywords, shape.expected, shape.convert)


def _record(kind: type, members: dict[str, Shape], required: list[str]) -> Shape:
    names = ", ".join(members) or "no fields"

    def convert(value: Any, mode: Mode) -> Any:
        if not isinstance(value, dict):
            return MISSING
        found = {}
        problems: list[tuple[str, str]] = []
        for name, member in members.items():
            if name in value:
                try:
                    found[name] = member.read(value[name], mode, f".{name}")
                except Mismatch as mismatch:
                    problems += mismatch.args
            elif name in required:
                problems.append((f".{name}", f"is missing, expected {member.expected}"))
        unknown = [] if mode.skips_unknown else [key for key in value if key not in members]
        if unknown:
            problems.append(("", f"unknown field {_quoted(unknown[0])} (expected {names})"))
        if problems:
            raise Mismatch(*problems)
        try:
            return kind(**found) if mode.builds else found
        except ValueError as error:  # from a check in `__post_init__`
            raise Mismatch(("", str(error))) from None

    schema = {
        "title": kind.__name__,
        "type": "object",
        "properties": {name: member.schema for name, member in members.items()},
        "required": required,
        "additionalProperties": False,
    }
    return Shape(schema, f"an object with {names}", convert)


def _model(kind: Any) -> Shape:
    """Return the shape of a caller's pydantic model. Pydantic cannot run in a WebAssembly agent."""

    def convert(value: Any, mode: Mode) -> Any:
        try:
            return kind.model_validate_json(json.dumps(value)) if mode.builds else value
        except ValueError as error:
            raise Mismatch(("", str(error))) from error

    return Shape({"title": kind.__name__}, kind.__name__, convert)


def _union(options: list[Shape]) -> Shape:
    def convert(value: Any, mode: Mode) -> Any:
        # Prefer an exact match, so that a smaller record does not drop the fields of a larger one.
        exact = Mode(skips_unknown=False, builds=mode.builds)
        for attempt in (exact, mode) if mode.skips_unknown else (mode,):
            mismatches = []
            for option in options:
                try:
                    converted = option.convert(value, attempt)
                except Mismatch as mismatch:
                    mismatches.append(mismatch)
                else:
                    if converted is not MISSING:
                        return converted
        if mismatches:
            raise min(mismatches, key=lambda mismatch: len(mismatch.args))
        return MISSING

    expected = " or ".join(dict.fromkeys(option.expected for option in options))
    return Shape({"anyOf": [option.schema for option in options]}, expected, convert)


def _array(item: Shape, container: type) -> Shape:
    def convert(value: Any, mode: Mode) -> Any:
        if not isinstance(value, list):
            return MISSING
        items = [item.read(member, mode, f"[{index}]") for index, member in enumerate(value)]
        return container(items) if mode.builds else items

    return Shape({"type": "array", "items": item.schema}, "an array", convert)


def _mapping(key: Shape, item: Shape) -> Shape:
    if key.schema.get("type") == "integer":
        key = _formatted("(0|-?[1-9][0-9]*)", "an integer", int)
    if key.schema.get("type") != "string":
        raise TypeError(f"a dict's key cannot be {key.expected}; use str, int, a date or an enum")

    def convert(value: Any, mode: Mode) -> Any:
        if not isinstance(value, dict):
            return MISSING
        found = {}
        for name, member in value.items():
            step = f"[{_quoted(name)}]"
            found[key.read(name, mode, step)] = item.read(member, mode, step)
        return found

    keys = {} if key is _SCALARS[str] else {"propertyNames": key.schema}
    schema = {"type": "object", "additionalProperties": item.schema, **keys}
    return Shape(schema, "an object", convert)


def _scalar(
    schema: Json, expected: str, accepts: Callable[[Any], object], build: Callable[[Any], Any]
) -> Shape:
    def convert(value: Any, mode: Mode) -> Any:
        if not accepts(value):
            return MISSING
        try:
            built = build(value)
        except ValueError:  # such as February 30
            return MISSING
        return built if mode.builds else value

    return Shape(schema, expected, convert)


def _choice(choices: list[Any]) -> Shape:
    values = to_json(choices)
    keys = [(value, isinstance(value, bool)) for value in values]  # in JSON, true is not 1
    schema = {"type": "string"} if all(isinstance(value, str) for value in values) else {}
    listed = ", ".join(map(_quoted, values[:_PROBLEMS_MAX]))
    return _scalar(
        schema | {"enum": values},
        f"one of {listed}{', …' if len(values) > _PROBLEMS_MAX else ''}",
        lambda _: True,
        lambda value: choices[keys.index((value, isinstance(value, bool)))],
    )


def _formatted(pattern: str, expected: str, build: Callable[[str], Any], name: str = "") -> Shape:
    """Return the shape of text that matches `pattern`, or the JSON Schema format `name`."""
    schema = {"type": "string"} | ({"format": name} if name else {"pattern": f"^{pattern}$"})
    return _scalar(schema, expected, lambda value: _matches(pattern, value), build)


def _matches(pattern: str, value: Any) -> bool:
    return isinstance(value, str) and re.fullmatch(pattern, value) is not None


def _is_number(value: Any) -> bool:
    return type(value) is int or (type(value) is float and math.isfinite(value))


def _quoted(value: Any) -> str:
    if isinstance(value, dict | list):
        return "an object" if isinstance(value, dict) else "an array"
    text = json.dumps(value, ensure_ascii=False)
    return text if len(text) <= _QUOTED_CHARS_MAX else f"{text[:_QUOTED_CHARS_MAX]}…"


_SCALARS: dict[Any, Shape] = {
    Any: Shape({}, "any value", lambda value, _: value),
    types.NoneType: _scalar({"type": "null"}, "null", lambda value: value is None, lambda _: None),
    str: _scalar({"type": "string"}, "a string", lambda value: isinstance(value, str), str),
    bool: _scalar({"type": "boolean"}, "true or false", lambda value: type(value) is bool, bool),
    # The official A2A SDK sends every number as a float.
    int: _scalar(
        {"type": "integer"}, "an integer", lambda value: _is_number(value) and value % 1 == 0, int
    ),
    float: _scalar(
        {"type": "number"},
        "a number",
        _is_number,
        lambda value: float(value) if abs(value) < 1e308 else value,  # an integer could overflow
    ),
    Decimal: _scalar(
        {"type": ["string", "number"], "pattern": f"^{_DECIMAL}$"},
        'a decimal number such as "1234.50"',
        lambda value: _is_number(value) or _matches(_DECIMAL, value),
        lambda value: Decimal(str(value)),
    ),
    date: _formatted(_DATE, 'a date such as "2026-12-31"', date.fromisoformat, "date"),
    # The formats "date-time" and "time" would require a UTC offset.
    datetime: _formatted(
        f"{_DATE}[T ]{_TIME}", 'a time such as "2026-12-31T23:59:00Z"', datetime.fromisoformat
    ),
    time: _formatted(_TIME, 'a time such as "23:59:00"', time.fromisoformat),
    UUID: _formatted(_UUID, "a UUID", UUID, "uuid"),
}


def folded(name: str) -> str:
    """Return the form in which the names of a field and of a CSV column are compared."""
    return "".join(name.casefold().replace("_", " ").replace("-", " ").split())
