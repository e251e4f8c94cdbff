"""Convert between JSON and annotated Python types, for typed agents and their callers.

`shape_of` builds a type's JSON schema together with the function that validates it, so that the two
agree. The Python clients use this module too, under another package name, so it imports only the
standard library and, by relative names, its siblings.
"""

import json
import math
import re
import types
import typing
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import MISSING, InitVar, fields, is_dataclass
from datetime import date, datetime, time
from decimal import Decimal
from enum import Enum
from itertools import combinations
from typing import Any, Final, Literal, get_args, get_origin
from uuid import UUID

from .hints import aliased, field_hints, has_aliases, is_model, is_qualified, is_record, is_tag
from .plain import (
    DECIMAL,
    PROBLEMS_MAX,
    Json,
    Literals,
    Mismatch,
    Row,
    data_in,
    is_vector,
    quoted,
    to_json,
)
from .unions import Fit, Title, confusions, fit_of, is_container, is_dict

__all__ = [
    "INPUT",
    "OUTPUT",
    "RESULT",
    "Json",
    "Mismatch",
    "Mode",
    "Shape",
    "data_in",
    "folded",
    "from_json",
    "shape_of",
    "to_json",
]

_EXACT_FLOAT_MAX = 2**53 - 1  # the next float also stands for 2**53 + 1
_ALIAS_DEPTH_MAX = 32  # JSON may have as many levels
_DATE = "[0-9]{4}-[0-9]{2}-[0-9]{2}"
_HOUR_MINUTE = "([01][0-9]|2[0-3]):[0-5][0-9]"
_TIME = rf"{_HOUR_MINUTE}(:[0-5][0-9](\.[0-9]+)?)?(Z|[+-]{_HOUR_MINUTE})?"
_UUID = "[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}"
_DATETIME = f"{_DATE}[T ]{_TIME}"
TEXT_PATTERNS = {date: _DATE, datetime: _DATETIME, time: _TIME, UUID: _UUID, Decimal: DECIMAL}


class Mode:
    """How to read a value: whether to skip unknown keys, and whether to build Python objects."""

    def __init__(self, *, skips_unknown: bool, builds: bool) -> None:
        self.skips_unknown = skips_unknown
        self.builds = builds
        self.literals: Literals = {}

    def fresh(self) -> Mode:
        """Return a copy that can collect the `literals` of one message."""
        return Mode(skips_unknown=self.skips_unknown, builds=self.builds)


INPUT = Mode(skips_unknown=False, builds=True)
OUTPUT = Mode(skips_unknown=True, builds=False)  # an agent sends only the declared fields
RESULT = Mode(skips_unknown=True, builds=True)  # a newer agent may return more fields


class Shape:
    """A type's JSON schema and validator.

    `expected` names the type in errors. `convert` returns MISSING for a value of another type, and
    raises `Mismatch` for a problem inside a value of the right type.
    """

    def __init__(self, schema: Json, expected: str, convert: Callable[[Any, Mode], Any]) -> None:
        self.schema = schema
        self.expected = expected
        self.convert = convert
        self.classes: set[type] = set()  # `shape_of` lists the declared records and models

    def read_parts(self, parts: Sequence[Json], mode: Mode) -> Any:
        """Read a message's data, or else its text as JSON, whose numbers keep every digit."""
        mode = mode.fresh()
        return self.read(data_in(parts, mode.literals), mode)

    def read(self, value: Any, mode: Mode, step: str = "") -> Any:
        """Validate and convert `value`, or raise `Mismatch` with paths that start with `step`."""
        try:
            converted = self.convert(value, mode)
        except Mismatch as mismatch:
            raise mismatch.under(step) from None
        if converted is MISSING:
            # A wrong result may contain what its agent never meant to send, so it is not quoted.
            got = quoted(value) if mode.builds else type(value).__name__
            raise Mismatch((step, f"expected {self.expected}, but got {got}"))
        return converted


def shape_of(kind: Any, *, is_output: bool = False) -> Shape:
    """Return the shape of the type `kind`. An output includes fields with `init=False`.

    Raises:
        TypeError: The type is not supported.
        NameError: It refers to a name that is not defined.
    """
    shape = _ShapeBuilder(is_output).build(kind)
    shape.schema = json.loads(json.dumps(shape.schema))  # each `Title` becomes a plain string
    return shape


def agent_shape(kind: Any, *, is_output: bool = False) -> tuple[Shape, Json]:
    """Return the shape of an agent's input or result, and the schema to publish."""
    builder = _ShapeBuilder(is_output, is_agent=True)
    shape = builder.build(kind)
    schema = shape.schema
    if builder.models:
        from .models import published

        schema = published(schema, is_output=is_output)
    return shape, json.loads(json.dumps(schema))


def model_shape(kind: Any) -> Shape:
    """Return the shape of what a language model writes. Its schema's titles keep their classes."""
    return _ShapeBuilder(is_output=False, has_all_titles=True, is_agent=True).build(kind)


def from_json(kind: Any, value: Any) -> Any:
    """Convert a JSON result to the type `kind`, ignoring unknown keys. Raises `Mismatch`."""
    return shape_of(kind).read(value, RESULT)


def unreachable_in(kind: Any) -> list[str]:
    """Describe each class in a union within `kind` that an earlier alternative can hide."""
    builder = _ShapeBuilder(is_output=False, has_all_titles=True, is_agent=True)
    builder.build(kind)
    found = []
    for options in builder.unions:
        for first, later in combinations(options, 2):
            for reader, sent in confusions(first.schema, later.schema, builder.definitions):
                hidden = getattr(sent.get("title"), "kind", None)
                taker = getattr(reader.get("title"), "kind", dict)
                is_plain = hidden is None or (issubclass(hidden, dict) and issubclass(taker, dict))
                has_model = hasattr(taker, "model_dump") or is_model(taker) or is_model(hidden)
                if not is_plain and hidden is not taker and not has_model:
                    name = reader.get("title") or f"a plain {reader.get('type', 'value')}"
                    found.append(f"{sent['title']} can arrive as {name}")
    return list(dict.fromkeys(found))


class _ShapeBuilder:
    """Builds the shape of one type, and tracks the records that contain themselves."""

    def __init__(
        self, is_output: bool, *, has_all_titles: bool = False, is_agent: bool = False
    ) -> None:
        self._is_agent = is_agent
        self._is_output = is_output
        self._has_all_titles = has_all_titles  # including enums, dates and the like
        self._started: set[type] = set()
        self._alias_depth = 0
        self.records: dict[type, Shape] = {}
        self.models: set[type] = set()
        self.cyclic: dict[type, str] = {}  # with their names in `$defs`
        self.definitions: Json = {}
        self.unions: list[list[Shape]] = []

    def build(self, kind: Any) -> Shape:
        shape = self.shape(kind)
        self.definitions |= {name: self.records[key].schema for key, name in self.cyclic.items()}
        shape = _with_keywords(shape, {"$defs": self.definitions} if self.definitions else {})
        shape.classes = {get_origin(record) or record for record in self.records}
        return shape

    def _titled(self, shape: Shape, kind: Any) -> Shape:
        if self._has_all_titles and (kind in TEXT_PATTERNS or isinstance(kind, type(Enum))):
            return _with_keywords(shape, {"title": Title.of(kind)})
        return shape

    def shape(self, kind: Any) -> Shape:
        kind = types.NoneType if kind is None else kind
        origin = get_origin(kind) or kind
        arguments = get_args(kind)
        if is_qualified(kind):
            notes = arguments[1:]
            if not all(isinstance(note, str) for note in notes):  # nothing would enforce it
                raise TypeError(
                    f"{kind!r} may only add descriptions; check it in __post_init__, "
                    "or move it into a pydantic model or RootModel"
                )
            keywords = {"description": " ".join(notes)} if notes else {}
            return _with_keywords(self.shape(arguments[0]), keywords)
        if origin in (typing.Union, types.UnionType):
            options = [self.shape(argument) for argument in arguments]
            self.unions.append(options)
            return _union(options, self.definitions, self.models)
        if origin is Literal or isinstance(kind, type(Enum)):
            return self._titled(_choice(list(arguments or kind)), kind)
        if origin in (list, Sequence) or (origin is tuple and arguments[1:] == (...,)):
            item = self.shape(arguments[0] if arguments else Any)
            return _array(item, tuple if origin is tuple else list)
        if origin in (dict, Mapping):
            return _mapping(*map(self.shape, arguments or (str, Any)))
        return self._named(kind)

    def _named(self, kind: Any) -> Shape:
        if kind is Any and self._is_output:  # `to_json` may have left models in the value
            return Shape({}, "any value", lambda value, _: to_json(value) if self.models else value)
        if is_model(kind):
            return self._pydantic(kind)
        if kind in _SCALARS:
            _SCALARS[kind].convert("", INPUT)  # compiles any pattern now, and not in each task
            return self._titled(_SCALARS[kind], kind)
        if is_record(get_origin(kind) or kind):
            return self._record(kind)
        if hasattr(kind, "__akshi_file__") and not self._is_agent:  # only records hold files
            from .files import is_file

            return _scalar({"type": "object"}, "a File", is_file, lambda file: file)
        if hasattr(kind, "model_validate_json"):
            return _model(kind)
        if hasattr(kind, "__supertype__"):  # a NewType
            return self.shape(kind.__supertype__)
        if hasattr(kind, "__value__"):  # from the `type` statement
            return self._alias(kind)
        if isinstance(kind, typing.ForwardRef):
            return self.shape(kind.evaluate())
        if hasattr(kind, "parse_obj"):  # pydantic 1, which is the version that tier 1 installs
            raise TypeError(
                f"{kind.__name__} is a pydantic model, which needs pydantic 2 and --tier 2"
            )
        raise TypeError(
            f"{kind!r} is not supported; use str, int, float, bool, Decimal, date, datetime, an "
            "enum, a Literal, a list, a dict, a dataclass or a union"
        )

    def _alias(self, kind: Any) -> Shape:
        # The depth is counted, because `Many[Many[int]]` also meets the same alias twice.
        if self._alias_depth > _ALIAS_DEPTH_MAX:
            raise TypeError(
                f"the type alias {kind.__name__} contains itself, which is not supported; "
                "use a dataclass or a TypedDict"
            )
        self._alias_depth += 1
        try:
            return self.shape(aliased(kind))
        finally:
            self._alias_depth -= 1

    def _pydantic(self, kind: Any) -> Shape:
        from .models import read, write

        if is_record(get_origin(kind) or kind) and not (
            self._is_agent or kind in self.models or has_aliases(kind)
        ):
            with suppress(TypeError):  # callers read it like any other dataclass, if they can
                return self._record(kind)

        def convert(value: Any, mode: Mode) -> Any:
            return read(kind, value) if mode.builds else write(kind, value)

        self.models.add(kind)
        self.records[kind] = Shape({"title": Title.of(kind)}, kind.__name__, convert)
        return self.records[kind]

    def _record(self, kind: type) -> Shape:
        if kind not in self._started:
            self._started.add(kind)
            self.records[kind] = _record(get_origin(kind) or kind, *self._members(kind))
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
        hints = field_hints(kind)
        kind = get_origin(kind) or kind
        declared = {field.name: field for field in fields(kind)} if is_dataclass(kind) else {}
        for name, final in declared.items():
            if hints[name] is Final:  # the default determines the type
                hints[name] = Any if final.default is MISSING else type(final.default)
        for name, hint in hints.items():
            keywords = {}
            field = declared.get(name)
            if not is_dataclass(kind):
                # `__required_keys__` misses these markers if annotations are postponed.
                markers = {typing.Required: True, typing.NotRequired: False}
                is_required = markers.get(get_origin(hint), name in kind.__required_keys__)
            elif field is not None and (field.init or self._is_output):
                is_required = field.default is MISSING and field.default_factory is MISSING
                with suppress(TypeError):  # also if the default is MISSING
                    keywords["default"] = to_json(field.default)
            elif field is not None and is_tag(hint):
                is_required = False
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
    fixed = [field.name for field in fields(kind) if not field.init] if is_dataclass(kind) else []

    def convert(value: Any, mode: Mode) -> Any:
        if not isinstance(value, dict):
            return MISSING
        if isinstance(value, Row):
            value = value.converted_for(schema)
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
            problems.append(("", f"unknown field {quoted(unknown[0])} (expected {names})"))
        if problems:
            raise Mismatch(*problems)
        for name in fixed if mode.builds else ():
            found.pop(name, None)
        try:
            return kind(**found) if mode.builds else found
        except ValueError as error:  # from a check in `__post_init__`
            raise Mismatch(("", str(error))) from None

    schema = {
        "title": Title.of(kind),
        "type": "object",
        "properties": {name: member.schema for name, member in members.items()},
        "required": required,
        "additionalProperties": False,
    }
    return Shape(schema, f"an object with {names}", convert)


def _model(kind: Any) -> Shape:
    """Return the shape of a class that only imitates a pydantic model."""

    def convert(value: Any, mode: Mode) -> Any:
        try:
            return kind.model_validate_json(json.dumps(value)) if mode.builds else value
        except ValueError as error:
            raise Mismatch(("", str(error))) from error

    return Shape({"title": Title.of(kind)}, kind.__name__, convert)


def _union(options: list[Shape], definitions: Json, models: set[type]) -> Shape:
    unranked = [(option, Fit()) for option in options]
    containers = sum(option.schema.get("type") in ("object", "array", None) for option in options)

    def ranked(value: Any, mode: Mode) -> list[tuple[Shape, Fit]]:
        if type(value) is int and abs(value) > _EXACT_FLOAT_MAX:  # a float would round it
            return sorted(unranked, key=lambda pair: pair[0].schema.get("type") == "number")
        # If unknown keys are refused, every alternative that fits uses all the keys.
        if containers < 2 or not (mode.skips_unknown or models) or not is_container(value):
            return unranked
        known: dict[object, Fit] = {}
        pairs: list[tuple[Shape, Fit]] = []
        fallbacks: list[tuple[Shape, Fit]] = []
        follows_model = False
        for option in options:
            fit = fit_of(value, option.schema, definitions, known)
            # A pydantic model has its own rule for unknown keys, so a later dict cannot outrank it.
            (fallbacks if follows_model and not fit.kinds else pairs).append((option, fit))
            follows_model |= not all(map(is_record, fit.kinds))
        return sorted(pairs, key=lambda pair: pair[1].rank, reverse=True) + fallbacks

    def convert(value: Any, mode: Mode) -> Any:
        failures: list[tuple[Shape, Fit, Mismatch]] = []
        for option, fit in ranked(value, mode):
            # An invalid record must not pass as a smaller one that drops the invalid field. A dict
            # uses any key, so its failure says nothing against a record.
            if failures and any(
                better.rules_out(fit) and (is_dict(option.schema) or not is_dict(failed.schema))
                for failed, better, _ in failures
            ):
                continue
            try:
                converted = option.convert(value, mode)
            except Mismatch as mismatch:
                failures.append((option, fit, mismatch))
            else:
                if converted is not MISSING:
                    return converted
        if failures:
            raise max(failures, key=lambda failure: relevance(value, failure[0], failure[2]))[2]
        return MISSING

    def relevance(value: Any, option: Shape, mismatch: Mismatch) -> tuple[object, int]:
        """Rank a failure, so that the error is about the alternative that the sender meant."""
        has_rivals = containers > 1 and isinstance(value, dict | list)
        fit = fit_of(value, option.schema, definitions, {}) if has_rivals else Fit()
        return (fit.rank, not fit.wrong_choices), -len(mismatch.args)

    expected = " or ".join(dict.fromkeys(option.expected for option in options))
    return Shape({"anyOf": [option.schema for option in options]}, expected, convert)


def _array(item: Shape, container: type) -> Shape:
    unchanged = [kind for kind in (float, int, bool) if item.convert is _SCALARS[kind].convert]

    def convert(value: Any, mode: Mode) -> Any:
        if not isinstance(value, list):
            return MISSING
        if is_vector(value, unchanged):
            items = value
        else:
            items = [item.read(member, mode, f"[{index}]") for index, member in enumerate(value)]
        return container(items) if mode.builds else items

    return Shape({"type": "array", "items": item.schema}, "an array", convert)


def _mapping(key: Shape, item: Shape) -> Shape:
    if key.schema.get("type") == "integer":
        key = _formatted("(0|-?[1-9][0-9]*)", "an integer", int)
    elif all(type(choice) is int for choice in key.schema.get("enum", [None])):
        choices = {str(choice): key.read(choice, INPUT) for choice in key.schema["enum"]}
        names = {"type": "string", "enum": list(choices)}
        key = _scalar(names, key.expected, choices.__contains__, choices.get)
    if key.schema.get("type") != "string":
        raise TypeError(f"a dict's key cannot be {key.expected}; use str, int, a date or an enum")

    def convert(value: Any, mode: Mode) -> Any:
        if not isinstance(value, dict):
            return MISSING
        found = {}
        for name, member in value.items():
            step = f"[{quoted(name)}]"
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
    listed = ", ".join(map(quoted, values[:PROBLEMS_MAX]))
    return _scalar(
        schema | {"enum": values},
        f"one of {listed}{', …' if len(values) > PROBLEMS_MAX else ''}",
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


def _integer(value: Any, mode: Mode) -> Any:
    # The official A2A SDK sends every number as a float.
    if not _is_number(value) or value % 1:
        return MISSING
    if type(value) is int or not mode.builds:
        return value
    if id(value) in mode.literals:
        exact = _decimal(value, mode)
        return int(exact) if exact is not MISSING and exact == int(exact) else MISSING
    if abs(value) > _EXACT_FLOAT_MAX:
        raise Mismatch(("", f"the float {value} may have lost digits; send the JSON as text"))
    return int(value)


def _decimal(value: Any, mode: Mode) -> Any:
    _, written = mode.literals.get(id(value), (None, value))
    if not (_is_number(written) or _matches(DECIMAL, written)):
        return MISSING
    if not mode.builds:
        return value
    # A computed float, such as `100 / 3`, cannot be told from a long number that was rounded.
    shortest = Decimal(str(value))
    return shortest if written is value or shortest == Decimal(written) else Decimal(written)


_SCALARS: dict[Any, Shape] = {
    Any: Shape({}, "any value", lambda value, _: dict(value) if type(value) is Row else value),
    types.NoneType: _scalar({"type": "null"}, "null", lambda value: value is None, lambda _: None),
    str: _scalar({"type": "string"}, "a string", lambda value: isinstance(value, str), str),
    bool: _scalar({"type": "boolean"}, "true or false", lambda value: type(value) is bool, bool),
    int: Shape({"type": "integer"}, "an integer", _integer),
    float: _scalar(
        {"type": "number"},
        "a number",
        _is_number,
        lambda value: float(value) if abs(value) < 1e308 else value,  # an integer could overflow
    ),
    Decimal: Shape(
        {"type": ["string", "number"], "pattern": f"^{DECIMAL}$"},
        'a decimal number such as "1234.50"',
        _decimal,
    ),
    date: _formatted(_DATE, 'a date such as "2026-12-31"', date.fromisoformat, "date"),
    # The formats "date-time" and "time" would require a UTC offset.
    datetime: _formatted(
        _DATETIME, 'a time such as "2026-12-31T23:59:00Z"', datetime.fromisoformat
    ),
    time: _formatted(_TIME, 'a time such as "23:59:00"', time.fromisoformat),
    UUID: _formatted(_UUID, "a UUID", UUID, "uuid"),
}


def folded(name: str) -> str:
    """Return the form in which the names of a field and of a CSV column are compared."""
    return "".join(name.casefold().replace("_", " ").replace("-", " ").split())
