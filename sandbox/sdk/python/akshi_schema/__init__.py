"""Describe Python types to a language model, and validate what it writes.

`convert.py` knows the types. `schema_of` restates its schemas with the keywords that models are
given, and `portable` spells those out for strict providers. For typed agents, start with
`typed_agent.py`.
"""

import json
from collections.abc import Callable
from dataclasses import MISSING
from typing import Any

from .hints import model_in
from .plain import Mismatch

Json = dict[str, Any]

_JSON_TYPES: dict[type, str] = {
    str: "string",
    int: "integer",
    float: "number",
    bool: "boolean",
    list: "array",
    dict: "object",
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
    """Return the JSON schema of any type that a typed agent can take. Raises TypeError."""
    from .convert import model_shape  # an agent without tools or types does not need this import

    return _restated(model_shape(kind).schema)


def _restated(schema: Json) -> Json:
    """Return a shape's schema without references, and without keywords that providers refuse."""
    from .convert import TEXT_PATTERNS, shape_of

    described = {"description": schema["description"]} if "description" in schema else {}
    kind = getattr(schema.get("title"), "kind", None)
    if model_in(schema):
        from .models import inlined

        return inlined(kind) | {"title": schema["title"]} | described
    if kind in TEXT_PATTERNS:
        text = {"type": "string", "pattern": f"^{TEXT_PATTERNS[kind]}$"}
        return text | {"description": shape_of(kind).expected} | described
    if "$ref" in schema:  # a record inside itself, which only `value_of` checks
        return {"type": "object"} | described
    restated = {}
    for keyword, value in schema.items():
        if keyword == "properties":
            restated[keyword] = {name: _restated(member) for name, member in value.items()}
        elif keyword == "anyOf":
            restated[keyword] = list(map(_restated, value))
        elif keyword in ("items", "additionalProperties"):
            restated[keyword] = value and _restated(value)
        elif keyword in ("type", "enum", "required", "description"):
            restated[keyword] = value
    return restated


def _text_problem(text: str, pattern: object, name: str) -> str | None:
    """Validate `text` if `pattern` comes from `schema_of`."""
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
        by_type.setdefault(_JSON_TYPES[type(value)], []).append(value)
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
    """Convert a JSON value to the type `kind`.

    Raises:
        Mismatch: The value breaks a rule that its schema cannot state, such as a class's own check.
    """
    from .convert import INPUT, model_shape

    return model_shape(kind).read(value, INPUT)


def _short(value: object) -> str:
    text = repr(value)
    return text if len(text) <= 60 else f"{text[:60]}…"
