"""Let a pydantic model read the JSON that it wrote.

Pydantic writes a field under its serialization alias, or else its name, but reads it only from its
validation alias. If the two differ, the field silently gets its default. Pydantic also writes
computed fields, which `extra="forbid"` then refuses.

The written keys cannot change, because other programs and stored records rely on them. So before
a model validates JSON, `Renamer` walks that JSON along the model's core schema, and puts each value
where the model looks for it. A key that the model reads by itself always keeps its meaning.

The alternative is a second validator, from a core schema with more aliases. That does not work,
because pydantic reuses the validators of nested classes, and a custom `__init__` calls its own.
"""

import math
from typing import Any

from .core_schemas import FIELD_TABLES, CoreSchema, fields_in
from .plain import ByName, Json, is_vector

Path = list[str | int]
# A renamed value, and how many of its keys belong to fields. The count chooses within a union.
Reading = tuple[Any, float]
_UNFIT = -math.inf
_INNER_SCHEMAS = ("schema", "json_schema", "lax_schema")


class Renamer:
    """Renames the keys of one value, without changing the original.

    With `accepts_names`, a model's field is also found under its name, as `model_dump()` writes it.
    That always holds for a dataclass, because `to_json` writes its names.
    """

    def __init__(self, core: CoreSchema, *, accepts_names: bool) -> None:
        self._core = core
        self._accepts_names = accepts_names
        self._known: dict[tuple[int, str], Reading] = {}  # or a recursive union is exponential
        # A field with only an `AliasPath` is put under its name, which needs pydantic's `by_name`.
        # Building the path instead would have to invent the earlier items of a list.
        self.needs_by_name = False

    def renamed(self, value: Any) -> Any:
        return self._read(value, self._core.whole, {})[0]

    def _read(self, value: Any, schema: Json, config: Json) -> Reading:
        kind = schema["type"]
        if kind == "literal":
            choices = [getattr(choice, "value", choice) for choice in schema["expected"]]
            return value, 0 if value in choices else _UNFIT
        if kind == "definition-ref":
            key = id(value), schema["schema_ref"]
            if key not in self._known:
                self._known[key] = self._read(value, self._core.definitions[key[1]], config)
            return self._known[key]
        config = schema.get("config", config)
        for inner in _INNER_SCHEMAS:
            if inner in schema:
                return self._read(value, schema[inner], config)
        if not isinstance(value, dict | list) or is_vector(value):
            return value, 0
        if "choices" in schema:
            return self._union(value, schema["choices"], config)
        if kind == "chain":
            return self._read(value, schema["steps"][0], config)
        if isinstance(value, list):
            members = _item_schemas(schema, len(value))
            items = [self._read(*pair, config) for pair in zip(value, members, strict=False)]
            rest = value[len(items) :]
            return [item for item, _ in items] + rest, sum(count for _, count in items)
        if kind in FIELD_TABLES:
            return self._object(value, schema, config)
        if "values_schema" in schema:
            found = {key: self._read(value[key], schema["values_schema"], config) for key in value}
            return {key: found[key][0] for key in found}, sum(found[key][1] for key in found)
        return value, 0

    def _union(self, value: Any, choices: Any, config: Json) -> Reading:
        """Return the reading that uses the most keys. On a tie, prefer to rename nothing."""
        readings = [(value, _UNFIT)]
        for choice in choices.values() if isinstance(choices, dict) else choices:
            schema = choice[0] if isinstance(choice, tuple) else choice  # it may have a label
            readings.append(self._read(value, schema, config))
        return max(readings, key=lambda reading: (reading[1], reading[0] == value))

    def _object(self, value: Json, table: Json, config: Json) -> Reading:
        fields = fields_in(table)
        paths = {name: _paths(name, field, config) for name, field in fields.items()}
        found = {
            name: path
            for name in ([] if isinstance(value, ByName) else fields)
            for path in reversed(paths[name])  # the first choice wins
            if _has_path(value, path)
        }
        if isinstance(value, ByName):
            _require_separate_keys(paths)
        spare = value.keys() - {path[0] for path in found.values()}
        unwanted = {
            key
            for computed in table.get("computed_fields", ())
            for key in (computed["property_name"], computed.get("alias"))
        }
        placed = {}
        count = 0.0
        for name, field in fields.items():
            if len(found.get(name, ())) > 1:
                count += 1
                continue
            if name in found:
                source = target = found[name][0]
            else:
                written = self._written_keys(name, field, table, value)
                source = next((key for key in written if key in spare), "")
                if not source:
                    count += _UNFIT if _is_required(field) else 0
                    continue
                target = next((path[0] for path in paths[name] if len(path) == 1), name)
                self.needs_by_name |= [target] not in paths[name]
                unwanted.add(source)
            placed[target], inner = self._read(value[str(source)], field["schema"], config)
            count += 1 + inner
        # If the model ignores unknown keys, they stay, because its `before` validator may use them.
        extra = table.get("extra_behavior") or config.get("extra_fields_behavior", "ignore")
        dropped = unwanted & spare if extra != "ignore" or isinstance(value, ByName) else set()
        return {key: value[key] for key in value if key not in dropped} | placed, count

    def _written_keys(self, name: str, field: Json, table: Json, value: Json) -> list[str]:
        if isinstance(value, ByName):
            return [name]
        accepts_name = self._accepts_names or table["type"] == "dataclass-args"
        return [field.get("serialization_alias", name), *([name] if accepts_name else [])]


def _paths(name: str, field: Json, config: Json) -> list[Path]:
    """Return where pydantic looks for a field, in order."""
    alias = field.get("validation_alias")
    if alias is None or not config.get("validate_by_alias", True):
        return [[name]]
    if isinstance(alias, str):
        alias = [alias]
    paths = alias if isinstance(alias[0], list) else [alias]
    return [*paths, [name]] if config.get("validate_by_name") else paths


def _require_separate_keys(paths: dict[str, list[Path]]) -> None:
    """Raise ValueError if two fields can read one key, so that no JSON can keep them apart."""
    keys = [
        key
        for name, own in paths.items()
        for key in {path[0] for path in own if len(path) == 1} or {name}
    ]
    if len(set(keys)) < len(keys):
        raise ValueError("two fields are read from the same key")


def _has_path(value: Any, path: Path) -> bool:
    for step in path:
        if not isinstance(value, dict | list):
            return False
        try:
            value = value[step]  # type: ignore[index]
        except LookupError, TypeError:
            return False
    return True


def _is_required(field: Json) -> bool:
    return bool(field.get("required", True)) and field["schema"]["type"] != "default"


def _item_schemas(schema: Json, length: int) -> list[Json]:
    """Return the schemas of an array's first items. There are none if `schema` is not an array."""
    if schema["type"] in ("named-tuple", "call"):
        members = schema.get("fields") or schema.get("arguments_schema", {}).get("arguments_schema")
        return [member["schema"] for member in members or ()]
    items = schema.get("items_schema", [])
    if isinstance(items, dict):
        return [items] * length
    return items * length if schema.get("variadic_item_index") == 0 else items  # type: ignore[no-any-return]
