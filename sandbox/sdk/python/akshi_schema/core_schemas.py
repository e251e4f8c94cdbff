"""Inspect a pydantic core schema, which says how a class is validated and serialized.

Unlike a class's annotations, its core schema has the effects of decorators, alias generators and
inherited settings, also for the plain dataclasses and TypedDicts inside a model.
"""

from collections.abc import Collection, Iterator
from functools import cached_property
from typing import Any

from .checks import only_checks
from .plain import Json

FIELD_TABLES = ("model-fields", "dataclass-args", "typed-dict")
_USERS_DATA = ("metadata", "default", "expected", "custom_error_context")
_TRANSFORMS = (
    *("function", "custom_init", "missing", "coerce_numbers_to_str"),
    *("to_lower", "to_upper", "strip_whitespace"),
    *("str_to_lower", "str_to_upper", "str_strip_whitespace"),
)


class CoreSchema:
    """The core schema of one type."""

    def __init__(self, whole: Json) -> None:
        self.whole = whole
        self.definitions = {
            definition["ref"]: definition
            for node in _nodes(whole)
            for definition in node.get("definitions", ())
        }

    def nodes(self, start: Json | None = None) -> Iterator[Json]:
        """Yield each schema and field that `start`, or else the whole type, can reach."""
        pending = [start or self.whole]
        seen = set()
        while pending:
            for node in _nodes(pending.pop()):
                yield node
                reference = node.get("schema_ref")
                if reference in self.definitions and reference not in seen:
                    seen.add(reference)
                    pending.append(self.definitions[reference])

    def layers(self, start: Json | None = None) -> list[Json]:
        """Return a class's schemas, from its outermost validator to its table of fields."""
        layers = [start or self.whole]
        while layers[-1]["type"] not in FIELD_TABLES:
            last = layers[-1]
            inner = self.definitions.get(last.get("schema_ref")) or last.get("schema")
            if inner is None:  # a RootModel, or a class that replaces its schema
                break
            layers.append(inner)
        return layers

    @cached_property
    def classes(self) -> frozenset[type]:
        """The models and dataclasses that the type declares."""
        kinds = ("model", "dataclass")
        return frozenset(node["cls"] for node in self.nodes() if node["type"] in kinds)

    @cached_property
    def excluded(self) -> frozenset[tuple[type, str]]:
        """The class and name of each field that the serializer may omit. A TypedDict is a dict."""
        return frozenset(
            (dict if node["type"] == "typed-dict" else node["cls"], name)
            for node in self.nodes()
            if node["type"] in ("model", "dataclass", "typed-dict") and not node.get("root_model")
            for name, field in fields_in(self.layers(node)[-1]).items()
            if field.get("serialization_exclude") or field.get("serialization_exclude_if")
        )

    @cached_property
    def may_omit(self) -> bool:
        """Whether a value can have an excluded field or a secret, which has its own serializer."""
        return bool(self.excluded) or any(
            node["type"] == "any"
            or "serialization" in node
            or node.get("config", {}).get("extra_fields_behavior") == "allow"
            for node in self.nodes()
        )

    @cached_property
    def has_other_keys(self) -> bool:
        """Whether any object has a key that is not simply the name of a field."""
        keys = ("validation_alias", "serialization_alias", "computed_fields")
        return any(node.get(key) for node in self.nodes() for key in keys)

    @cached_property
    def reads_own_keys(self) -> bool:
        """Whether each field is read from the key that it is sent under, as with a plain alias."""
        return not any(
            node.get("computed_fields")
            or node.get("validation_alias") != node.get("serialization_alias")
            or (node["type"] == "dataclass-field" and "validation_alias" in node)  # sent by name
            or not node.get("config", {}).get("validate_by_alias", True)
            for node in self.nodes()
        )


def fields_in(table: Json) -> dict[str, Json]:
    """Return the fields of a schema by name. Only those in `FIELD_TABLES` have any."""
    if table["type"] == "dataclass-args":
        return {field["name"]: field for field in table["fields"]}
    return table["fields"] if table["type"] in FIELD_TABLES else {}


def transforms(node: Json, field_names: Collection[str] | None = None) -> bool:
    """Return whether validation with `node` can turn a value into a different one.

    If `node` is one of the `layers` of a class, pass the fields that its checks may read.
    """
    if field_names is not None and node["type"] == "function-after":
        return not only_checks(node["function"]["function"], field_names)
    if node.get("post_init"):
        name = "__post_init__" if node["type"] == "dataclass" else node["post_init"]
        if not only_checks(getattr(node["cls"], name), field_names or ()):
            return True
    return any(node.get(key) or node.get("config", {}).get(key) for key in _TRANSFORMS)


def takes_raw_input(node: Json) -> bool:
    """Return whether `node` is a validator that runs before the type is checked."""
    return node["type"] in ("function-before", "function-wrap", "function-plain")


def _nodes(value: Any) -> Iterator[Json]:
    if isinstance(value, dict):
        is_node = isinstance(value.get("type"), str)  # otherwise, a table of fields or choices
        if is_node:
            yield value
        for key, member in value.items():
            if not (is_node and key in _USERS_DATA):
                yield from _nodes(member)
    elif isinstance(value, list | tuple):
        for item in value:
            yield from _nodes(item)
