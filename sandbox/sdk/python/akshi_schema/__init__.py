"""Derive JSON schemas from Python types, and validate and convert values against them.

`schema_of` describes a type, for validation. `portable` writes the same constraint for a model.
This module serves a model's tools. Typed agents support more types: start with `typed_agent.py`.
"""

import json
import types
from collections.abc import Callable
from contextlib import suppress
from dataclasses import MISSING, fields, is_dataclass
from typing import Annotated, Any, Literal, Union, get_args, get_origin, get_type_hints

from .hints import is_model, is_tag, model_in

Json = dict[str, Any]

_UNIONS = (Union, types.UnionType)
_PLAIN: dict[object, str] = {
    str: "string",
    int: "integer",
    float: "number",
    bool: "boolean",
    list: "array",
    dict: "object",
    None: "null",
    type(None): "null",
}
# For each JSON type: a check, and its name in feedback to a model. Note that bool subclasses int.
_TYPES: dict[str, tuple[Callable[[Any], bool], str]] = {
    "string": (lambda value: isinstance(value, str), "text"),
    "integer": (lambda value: type(value) is int, "a whole number"),
    "number": (lambda value: type(value) in (int, float), "a number"),
    "boolean": (lambda value: isinstance(value, bool), "true or false"),
    "array": (lambda value: isinstance(value, list), "an array"),
    "object": (lambda value: isinstance(value, dict), "an object"),
    "null": (lambda value: value is None, "null"),
}
_ANY_ARRAY_DEPTH = 2  # levels of arrays whose items have types; enough for a table


def schema_of(kind: Any) -> Json:
    """Return the JSON schema for a primitive, date, list, dict, Literal, union, dataclass or model.

    `Annotated[int, "in euros"]` adds a description.

    Raises:
        TypeError: The type cannot be represented in JSON.
    """
    origin = get_origin(kind)
    parts = get_args(kind)
    if kind is Any:
        return {}
    if origin is Annotated:
        return schema_of(parts[0]) | {"description": " ".join(map(str, parts[1:]))}
    if is_model(kind):
        from .models import inlined
        from .unions import Title

        return inlined(kind) | {"title": Title.of(kind)}
    if origin is Literal:
        is_text = all(isinstance(part, str) for part in parts)
        return {"type": "string", "enum": list(parts)} if is_text else {"enum": list(parts)}
    if origin in _UNIONS:
        return {"anyOf": [schema_of(part) for part in parts]}
    if origin is list:
        return {"type": "array", "items": schema_of(parts[0])}
    if origin is dict:
        return {"type": "object", "additionalProperties": schema_of(parts[1])}
    if is_dataclass(kind) and isinstance(kind, type):
        hints = get_type_hints(kind, include_extras=True)
        needed = [
            field.name
            for field in fields(kind)
            if field.default is MISSING and field.default_factory is MISSING
        ]
        return object_schema({field.name: hints[field.name] for field in fields(kind)}, needed)
    is_plain = isinstance(kind, type | None) and kind in _PLAIN
    return {"type": _PLAIN[kind]} if is_plain else _text_schema(kind)


def _text_schema(kind: Any) -> Json:
    """Return the schema of a type that is written as text, such as a date."""
    from .convert import TEXT_PATTERNS, shape_of  # most tools do not need this import

    if not isinstance(kind, type) or kind not in TEXT_PATTERNS:
        raise TypeError(f"{kind!r} has no JSON schema: use str, int, list[str], a dataclass, …")
    pattern = f"^{TEXT_PATTERNS[kind]}$"
    return {"type": "string", "pattern": pattern, "description": shape_of(kind).expected}


def _text_problem(text: str, pattern: object, name: str) -> str | None:
    """Validate `text` if `pattern` comes from `_text_schema`."""
    from .convert import INPUT, TEXT_PATTERNS, shape_of

    for kind, own in TEXT_PATTERNS.items():
        if pattern == f"^{own}$" and shape_of(kind).convert(text, INPUT) is MISSING:
            return f"{name} is {shape_of(kind).expected}, not {_short(text)}"
    return None


def object_schema(kinds: dict[str, Any], needed: list[str]) -> Json:
    """Return the schema of an object with these properties and no others."""
    return {
        "type": "object",
        "properties": {name: schema_of(kind) for name, kind in kinds.items()},
        "required": needed,
        "additionalProperties": False,
    }


def portable(schema: Json) -> Json:
    """Rewrite a result of `schema_of` or `object_schema` with explicit types.

    The result allows exactly the same values. Many providers reject a whole request if a subschema
    has no `type`, if an array has no `items`, or if `anyOf` has a sibling. Any rewriting that would
    lose a constraint is left to the node, which knows the provider.
    """
    options = _typed_options(schema)
    return options[0] if len(options) == 1 else {"anyOf": options}


def _typed_options(schema: Json) -> list[Json]:
    """Return the alternatives that `schema` allows, each as a schema with a `type`."""
    if "anyOf" in schema:
        options = [typed for option in schema["anyOf"] for typed in _typed_options(option)]
    elif "enum" in schema:
        options = _enum_options(schema["enum"])
    elif "type" in schema:
        return [_with_portable_members(schema)]
    else:
        options = _any_options(_ANY_ARRAY_DEPTH)
    if about := schema.get("description"):
        first = options[0]
        detail = f" ({first['description']})" if "description" in first else ""
        options[0] = first | {"description": about + detail}
    return options


def _with_portable_members(schema: Json) -> Json:
    written = dict(schema)
    if schema["type"] == "array":
        written["items"] = portable(schema.get("items", {}))
    if "properties" in schema:
        written["properties"] = {key: portable(kind) for key, kind in schema["properties"].items()}
    others = written.pop("additionalProperties", {})
    if others not in ({}, True):  # an empty schema allows anything, which is also the default
        written["additionalProperties"] = others and portable(others)
    return written


def _enum_options(values: list[Any]) -> list[Json]:
    """Return one schema per type among `values`."""
    by_type: dict[str, list[Any]] = {}
    for value in json.loads(json.dumps(values)):  # turns members of an IntEnum into integers
        by_type.setdefault(_PLAIN[type(value)], []).append(value)
    return [
        {"type": kind} if kind == "null" else {"type": kind, "enum": choices}
        for kind, choices in by_type.items()
    ]


def _any_options(depth: int) -> list[Json]:
    """Return the alternatives for any JSON value. Below `depth` arrays, the items have no type."""
    options: list[Json] = [
        {"type": kind} for kind in ("string", "number", "boolean", "object", "null")
    ]
    items = {"anyOf": _any_options(depth - 1)} if depth else {}
    return [*options, {"type": "array", "items": items}]


def problem_in(value: Any, schema: Json, name: str) -> str | None:
    """Validate `value` against `schema`. Return an error message for the model, or None.

    The message refers to the value as `name`. Keywords that `schema_of` never emits are ignored.
    """
    if model := model_in(schema):
        from .plain import Mismatch

        try:
            value_of(model, value)
        except Mismatch as mismatch:
            return str(mismatch.under(name))
        return None
    if "anyOf" in schema:
        problems = [problem_in(value, option, name) for option in schema["anyOf"]]
        return None if None in problems else " or ".join(filter(None, problems))
    if "enum" in schema and value not in schema["enum"]:
        return f"{name} is one of {', '.join(map(repr, schema['enum']))}, not {_short(value)}"
    kind = schema.get("type")
    if kind in _TYPES and not _TYPES[kind][0](value):
        return f"{name} is {_TYPES[kind][1]}, not {_short(value)}"
    inside: list[str | None] = []
    if isinstance(value, str) and "pattern" in schema:
        inside = [_text_problem(value, schema["pattern"], name)]
    elif isinstance(value, list):
        items = schema.get("items", {})
        inside = [problem_in(item, items, f"{name}[{at}]") for at, item in enumerate(value)]
    elif isinstance(value, dict):
        known = schema.get("properties", {})
        others = schema.get("additionalProperties", {})
        inside = [f"{name} needs {key}" for key in schema.get("required", ()) if key not in value]
        for key, member in value.items():
            if key not in known and others is False:
                inside.append(f"{name} has no {key}, only {', '.join(known) or 'nothing'}")
            elif key in known or isinstance(others, dict):
                inside.append(problem_in(member, known.get(key, others), f"{name}.{key}"))
    return next(filter(None, inside), None)


def value_of(kind: Any, value: Any) -> Any:
    """Convert a validated JSON value to the type `kind`, constructing any dataclasses."""
    origin = get_origin(kind)
    parts = get_args(kind)
    if origin is Annotated:
        return value_of(parts[0], value)
    if is_model(kind):
        from .models import read

        return read(kind, value)
    if origin in _UNIONS and any(map(is_model, parts)):
        from .convert import from_json

        with suppress(TypeError, ValueError):  # prefer the model that uses the most keys
            return from_json(kind, value)
    if origin in _UNIONS:
        fitting = (part for part in parts if problem_in(value, schema_of(part), "") is None)
        return value_of(next(fitting), value)
    if origin is list:
        return [value_of(parts[0], item) for item in value]
    if origin is dict:
        return {key: value_of(parts[1], item) for key, item in value.items()}
    if is_dataclass(kind) and isinstance(kind, type):
        hints = get_type_hints(kind, include_extras=True)
        tags = {
            field.name for field in fields(kind) if not field.init and is_tag(hints[field.name])
        }
        return kind(**{key: value_of(hints[key], value[key]) for key in value if key not in tags})
    if isinstance(value, str) and isinstance(kind, type) and kind not in (Any, *_PLAIN):
        from .convert import from_json

        return from_json(kind, value)
    return value


def _short(value: object) -> str:
    text = repr(value)
    return text if len(text) <= 60 else f"{text[:60]}…"
