"""Compare the alternatives of a union by their schemas: with a value, and with each other.

JSON does not name a value's class, so the class has to be inferred from the keys.
"""

import re
from collections.abc import Iterator
from dataclasses import is_dataclass
from functools import lru_cache
from itertools import product
from typing import Any

from .hints import distance_to, is_model
from .plain import Instance, Json, is_vector


class Title(str):
    """A class's name in a schema, which remembers the class."""

    kind: Any

    @classmethod
    def of(cls, kind: type) -> Title:
        title = cls(kind.__name__)
        title.kind = kind
        return title


def alternatives(schema: Json, definitions: Json) -> list[Json]:
    """Return the schemas that `schema` stands for, without unions and references."""
    if "$ref" in schema:
        return alternatives(definitions.get(schema["$ref"].rpartition("/")[2], {}), definitions)
    members = schema.get("anyOf", schema.get("oneOf"))
    if members is None:
        return [schema]
    return [option for member in members for option in alternatives(member, definitions)]


def is_dict(schema: Json) -> bool:
    return isinstance(schema.get("additionalProperties"), dict)


def is_container(value: Any) -> bool:
    return isinstance(value, dict | list) or is_model(type(value))


class Fit:
    """How much of a value a schema describes, whether or not the value is valid.

    A key is identified by its object's `id` and its name.
    """

    def __init__(self) -> None:
        self.classes: list[tuple[int, int]] = []  # negated depth and MRO index of each instance
        self.kinds: set[type] = set()  # the records and pydantic models that read the value
        self.keys: set[tuple[int, str]] = set()
        self.wrong_choices: set[tuple[int, str]] = set()

    @property
    def rank(self) -> tuple[object, int]:
        return self.classes, len(self.keys)

    def rules_out(self, other: Fit) -> bool:
        """Return whether this is the better fit, and no tag that both read says otherwise."""
        return self.rank > other.rank and not self.wrong_choices & other.keys


def fit_of(value: Any, schema: Json, definitions: Json, known: dict[object, Fit]) -> Fit:
    """Return the best fit among the alternatives of `schema`.

    `known` caches the results, without which a recursive union would take exponential time.
    """
    fits = []
    for option in alternatives(schema, definitions):
        key = id(value), id(option) if option else None
        if key not in known:
            known[key] = _fit(value, option, definitions, known)
        fits.append(known[key])
    return max(fits, key=lambda fit: (not fit.wrong_choices, fit.rank))


def _fit(value: Any, schema: Json, definitions: Json, known: dict[object, Fit]) -> Fit:
    kind: Any = getattr(schema.get("title"), "kind", None)
    fit = Fit()
    if not isinstance(value, dict | list):  # a model that an agent returned
        if (distance := distance_to(kind, value)) is not None:
            fit.classes.append((0, -distance))
        return fit
    if kind and "type" not in schema:
        fits = (fit_of(value, own, own.get("$defs", {}), known) for own in _model_schemas(kind))
        fit = max(fits, key=lambda fit: fit.rank)
        fit.kinds.add(kind)
        return fit
    expected = "object" if isinstance(value, dict) else "array"
    if schema.get("type", expected) != expected or "enum" in schema or is_vector(value):
        return fit
    if kind:
        fit.kinds.add(kind)
    if isinstance(value, Instance) and kind in value.classes:
        fit.classes.append((0, -value.classes.index(kind)))
    for key, item in value.items() if isinstance(value, dict) else enumerate(value):
        member = _member(schema, key)
        if member is None:
            continue
        if isinstance(key, str):
            fit.keys.add((id(value), key))
            if item not in member.get("enum", [member.get("const", item)]):
                fit.wrong_choices.add((id(value), key))
        if is_container(item):
            inner = fit_of(item, member, definitions, known)
            fit.classes += [(depth - 1, index) for depth, index in inner.classes]
            fit.kinds |= inner.kinds
            fit.keys |= inner.keys
            fit.wrong_choices |= inner.wrong_choices
    return fit


def _member(schema: Json, key: object = None) -> Any:
    """Return the schema of a container's item, or None if a record has no such field."""
    if "properties" in schema:
        return schema["properties"].get(key)
    member = schema.get("items", schema.get("additionalProperties"))
    return member if isinstance(member, dict) else {}


@lru_cache(256)
def _model_schemas(model: Any) -> list[Json]:
    """Return the schemas of a pydantic model, whose input may use aliases or names."""
    try:
        return [model.model_json_schema(by_alias=by_alias) for by_alias in (True, False)]
    except AttributeError, TypeError, RuntimeError:  # a dataclass, or a field without a schema
        fields = getattr(model, "model_fields", getattr(model, "__pydantic_fields__", {}))
        aliases = [field.alias for field in fields.values()] if is_dataclass(model) else []
        return [{"properties": {name: {} for name in [*fields, *aliases]}}]


def confusions(first: Json, later: Json, definitions: Json) -> Iterator[tuple[Json, Json]]:
    """Yield each type in `first` with each type in `later` whose values it can take."""
    for reader, sent in product(alternatives(first, definitions), alternatives(later, definitions)):
        if not ("items" in sent or is_dict(sent)):
            if _overlaps(reader, sent, definitions, frozenset()):
                yield reader, sent
        elif reader.get("type") == sent["type"] and "properties" not in reader:
            yield from confusions(_member(reader), _member(sent), definitions)


def _overlaps(reader: Json, sent: Json, definitions: Json, outer: frozenset[object]) -> bool:
    """Return whether `reader` accepts the JSON of some value of `sent`. Neither is a union."""
    if "enum" in sent:
        return any(_allows(reader, choice) for choice in sent["enum"])
    if "enum" in reader:
        return any(_allows(sent, choice) for choice in reader["enum"])
    pair = id(reader), id(sent)
    if pair in outer or not _types(reader) & _types(sent, is_sent=True):
        return False
    if "properties" not in sent or "type" not in reader:
        forms = {schema.get("pattern", schema.get("format")) for schema in (reader, sent)}
        return len(forms - {None}) < 2
    for name, member in sent["properties"].items():
        own = _member(reader, name)
        readers = [] if own is None else alternatives(own, definitions)
        pairs = product(readers, alternatives(member, definitions))
        if not any(_overlaps(*inner, definitions, outer | {pair}) for inner in pairs):
            return False
    return set(reader.get("required", ())) <= set(sent["properties"])


def _types(schema: Json, *, is_sent: bool = False) -> set[str]:
    kind = schema.get("type")
    if isinstance(kind, list):  # a Decimal
        return {"string"} if is_sent else set(kind)
    if kind is None:
        return {"object", "array", "string", "number", "boolean", "null"}
    return {"number" if kind == "integer" else kind}


def _allows(schema: Json, choice: Any) -> bool:
    if "enum" in schema:
        return choice in schema["enum"]
    if isinstance(choice, str):
        fits = "format" not in schema and re.match(schema.get("pattern", ""), choice)
        return bool(fits) and "string" in _types(schema)
    return {bool: "boolean", type(None): "null"}.get(type(choice), "number") in _types(schema)
