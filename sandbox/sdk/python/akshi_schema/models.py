"""Validate, serialize and describe the models and dataclasses of pydantic 2.

Inside a shape's schema, a model is only its `Title`. `published` and `inlined` fill in the rest.
This module imports pydantic, so import it only after `is_model` has found a model.
"""

import json
from collections.abc import Callable
from functools import lru_cache, partial
from typing import Annotated, Any

import pydantic_core
from pydantic import TypeAdapter, ValidationError
from pydantic.json_schema import GenerateJsonSchema

from .hints import distance_to, has_aliases, model_in
from .plain import DECIMAL, Json, Mismatch, Row, dumped, quoted
from .unions import alternatives, is_container

_INLINED_DEPTH_MAX = 5  # models that all refer to each other grow exponentially with the depth
_adapter: Any = lru_cache(256)(TypeAdapter)


class DataPart(Json):
    """A part with plain data. Pydantic encodes floats over ten times as fast as `json` does."""

    @property
    def encoded(self) -> bytes:
        return pydantic_core.to_json(self["data"])


def read(kind: Any, value: Any) -> Any:
    """Return the JSON `value` as an instance of `kind`, or raise `Mismatch`."""
    if isinstance(value, Row):
        value = value.converted_for(inlined(kind))
        records = alternatives(inlined(kind), {})
        if any(record.get("additionalProperties") is False for record in records):
            names = {name for record in records for name in record.get("properties", ())}
            value = {name: value[name] for name in value.keys() & names}
    try:
        # A strict model accepts a date as text only from JSON.
        text = pydantic_core.to_json(value).decode()
        if hasattr(kind, "model_validate_json"):
            return kind.model_validate_json(text)
        # Callers send every dataclass with the names of its fields.
        options = {"by_name": True} if has_aliases(kind) else {}
        return _adapter(kind).validate_json(text, **options)
    except ValidationError as error:
        raise _mismatch(error, may_quote=True) from error
    except ValueError as error:
        raise Mismatch(("", str(error))) from error


def write(kind: Any, value: Any) -> Any:
    """Return an agent's result as JSON, with only the fields of `kind`."""
    # Validating an instance again would apply its validators to their own results.
    if distance_to(kind, value) is None:
        try:
            value = _adapter(kind).validate_python(value, strict=False)
        except ValidationError as error:
            raise _mismatch(error, may_quote=False) from None
    return dumped(partial(_adapter(kind).dump_python, value))


def input_name(kind: Any, attribute: str) -> str:
    """Return the key from which a model reads a field."""
    alias = kind.__pydantic_fields__[attribute].validation_alias
    names = [name for name in getattr(alias, "choices", [alias]) if isinstance(name, str)]
    return names[0] if names and _config(kind).get("validate_by_alias", True) else attribute


def field_reader(kind: Any, attribute: str) -> Callable[[Any], Any]:
    """Return a function like `read` for one field. It skips the model's own validators."""
    field = kind.__pydantic_fields__[attribute]
    hint = Annotated[field.annotation, attribute, *field.metadata]  # type: ignore[name-defined]
    adapter = TypeAdapter(list[hint], config=_config(kind))  # a bare model would refuse `config`

    def read_field(value: Any) -> Any:
        try:
            if hasattr(type(value), "__akshi_file__"):
                return adapter.validate_python([value])[0]
            return adapter.validate_json(json.dumps([value]))[0]
        except ValidationError as error:
            problems = _mismatch(error, may_quote=True).args
            raise Mismatch(*((path.removeprefix("[0]"), why) for path, why in problems)) from None

    return read_field


def set_fields(model: Any) -> Json:
    """Return the JSON of each field that was set, or changed in place, by attribute."""
    kind: Any = type(model)
    names = set(getattr(model, "model_fields_set", kind.__pydantic_fields__))
    for name, field in kind.__pydantic_fields__.items():
        value = getattr(model, name, None)
        if name in names and hasattr(value, "get_secret_value"):
            raise Mismatch((name, "a secret would be stored as asterisks; use str"))
        if name not in names and is_container(list(value) if isinstance(value, set) else value):
            default = field.get_default(call_default_factory=True, validated_data=vars(model))
            if value != default:
                names.add(name)
    dump = partial(_adapter(kind).dump_python, model, round_trip=True)
    return {
        name: value
        for name in sorted(names)
        for value in dumped(partial(dump, include={name})).values()
    }


def _config(kind: Any) -> Any:
    return getattr(kind, "model_config", getattr(kind, "__pydantic_config__", {}))


def _mismatch(error: ValidationError, *, may_quote: bool) -> Mismatch:
    problems = []
    for problem in error.errors():
        steps = (f".{at}" if str(at).isidentifier() else f"[{quoted(at)}]" for at in problem["loc"])
        # Only a message with a context can contain the value.
        why = problem["msg"] if may_quote or "ctx" not in problem else problem["type"]
        problems.append(("".join(steps), " ".join(why.removeprefix("Value error, ").split())))
    return Mismatch(*problems)


class _LenientSchemas(GenerateJsonSchema):
    def handle_invalid_for_json_schema(self, *_: Any, **__: Any) -> Json:
        return {}  # such as a NumPy array


class _ExactDecimals(_LenientSchemas):
    def decimal_schema(self, *_: Any, **__: Any) -> Json:
        return {"type": "string", "pattern": f"^{DECIMAL}$"}  # a number would lose digits


def _schema(kind: Any, prefix: str = "", **options: Any) -> tuple[Json, Json]:
    """Return a model's schema, and its definitions with `prefix` before their names."""
    describe = getattr(kind, "model_json_schema", _adapter(kind).json_schema)
    template = f"#/$defs/{prefix}{{model}}"
    schema = describe(ref_template=template, **{"schema_generator": _LenientSchemas} | options)
    schema = json.loads(json.dumps(schema), parse_constant=str)  # a default may be infinite
    definitions = {prefix + name: member for name, member in schema.pop("$defs", {}).items()}
    name = schema.pop("$ref", "").rpartition("/")[2]  # of a model that contains itself
    return definitions.get(name, {}) | schema, definitions


def published(schema: Json, *, is_output: bool) -> Json:
    """Return a shape's `schema` with the schema of each model, and one table of definitions."""
    mode = "serialization" if is_output else "validation"
    definitions = dict(schema.get("$defs", {}))

    def filled(node: Any) -> Any:
        if not isinstance(node, dict):
            return list(map(filled, node)) if isinstance(node, list) else node
        if kind := model_in(node):
            own, needed = _schema(kind, mode=mode)
            if any(definitions.get(name, member) != member for name, member in needed.items()):
                own, needed = _schema(kind, f"model{len(definitions)}.", mode=mode)
            definitions.update(needed)
            return own | node | {"title": own.get("title", kind.__name__)}
        return {key: filled(member) for key, member in node.items()}

    whole: Json = filled(schema)
    return whole | {"$defs": definitions | whole.get("$defs", {})} if definitions else whole


@lru_cache(256)
def inlined(kind: Any) -> Json:
    """Return a model's input schema without references. A model inside itself is any object."""
    schema, definitions = _schema(kind, schema_generator=_ExactDecimals)

    def filled(node: Any, outer: tuple[str, ...]) -> Any:
        if not isinstance(node, dict):
            return [filled(item, outer) for item in node] if isinstance(node, list) else node
        node = dict(node)
        if isinstance(node.get("$ref"), str):
            name = node.pop("$ref").rpartition("/")[2]
            target = definitions.get(name, {})
            if name in outer or len(outer) > _INLINED_DEPTH_MAX:
                return {"type": target["type"]} if "type" in target else {}
            return filled(target | node, (*outer, name))
        if isinstance(node.get("oneOf"), list):
            node["anyOf"] = node.pop("oneOf")
        return {key: filled(member, outer) for key, member in node.items()}

    return dict(filled(schema, (kind.__name__,)))
