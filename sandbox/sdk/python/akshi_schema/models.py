"""Validate, serialize and describe the models and dataclasses of pydantic 2.

The rest of `akshi_schema` converts plain types itself, and leaves a model to pydantic, so that the
model's own validators, aliases and serializers apply. This module does that in three parts:

- Whole values: `read` and `write` convert a task's input or result, or a whole record.
- Single fields: a record's update gives only some fields, but pydantic validates whole models.
  `FieldType` converts one field by its type, `PartialModel` runs the model's validators on the
  given fields, and `set_fields` finds the fields of an instance that an update must store.
- Schemas: inside a shape's schema, a model is only its `Title`. `published` fills in the rest for
  callers, and `inlined` for code that needs a field's type without following references.

This module imports pydantic, so import it only after `is_model` has found a model.
"""

import json
import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import is_dataclass
from functools import cached_property, lru_cache, partial
from typing import Annotated, Any

import pydantic_core
from pydantic import TypeAdapter, ValidationError
from pydantic.json_schema import GenerateJsonSchema
from pydantic_core import core_schema

from .core_schemas import CoreSchema, fields_in
from .hints import distance_to, has_aliases, is_model, model_in
from .model_keys import Renamer
from .plain import DECIMAL, Json, Mismatch, Purpose, Row, dumped, purpose, quoted
from .round_trip import MASKED, Part, is_masked, is_secret, parts_of
from .unions import alternatives, is_container

_INLINED_DEPTH_MAX = 5  # models that all refer to each other grow exponentially with the depth
_adapter: Any = lru_cache(256)(TypeAdapter)
# The clients import this module under another package name than the SDK does.
_logger = logging.getLogger("akshi" if __package__ == "akshi_schema" else "akshi_mesh.client")


class DataPart(Json):
    """A part with plain data. Pydantic encodes floats over ten times as fast as `json` does."""

    @property
    def encoded(self) -> bytes:
        return pydantic_core.to_json(self["data"])


@lru_cache(256)
def core_of(kind: Any) -> CoreSchema:
    return CoreSchema(dict(_adapter(kind).core_schema))


def read(kind: Any, value: Any) -> Any:
    """Return the JSON `value` as an instance of `kind`, or raise `Mismatch`.

    It also accepts the keys that `kind` writes, and in a record the names of its fields.
    """
    if isinstance(value, Row):
        value = value.converted_for(inlined(kind))
        records = alternatives(inlined(kind), {})
        if any(record.get("additionalProperties") is False for record in records):
            names = {name for record in records for name in record.get("properties", ())}
            value = {name: value[name] for name in value.keys() & names}

    def validate(plain: Any, **options: Any) -> Any:
        # A strict model accepts a date as text only from JSON.
        text = pydantic_core.to_json(plain).decode()
        if hasattr(kind, "model_validate_json"):
            return kind.model_validate_json(text, **options)
        if has_aliases(kind):  # callers send every dataclass with the names of its fields
            options["by_name"] = True
        return _adapter(kind).validate_json(text, **options)

    try:
        return _with_written_keys(validate, core_of(kind), value)
    except ValidationError as error:
        raise _mismatch(error, may_quote=True) from error
    except ValueError as error:
        raise Mismatch(("", str(error))) from error


def _with_written_keys(validate: Callable[..., Any], core: CoreSchema, value: Any) -> Any:
    """Validate `value` after moving the keys that a model writes to those that it reads."""
    is_record = purpose.get() is not Purpose.MESSAGE
    # Renaming takes several times as long as validating, and a message can be large.
    if not core.has_other_keys or (core.reads_own_keys and not is_record):
        return validate(value)
    renamer = Renamer(core, accepts_names=is_record)
    renamed = renamer.renamed(value)
    try:
        return validate(renamed, **({"by_name": True} if renamer.needs_by_name else {}))
    except Exception:
        # Release 0.10 ignored those keys, so it accepted messages and stored records in which they
        # have invalid values. These stay readable, but no such record is written.
        is_changed = renamer.needs_by_name or renamed != value
        if is_changed and purpose.get() is not Purpose.RECORD_WRITE:
            with suppress(Exception):
                return validate(value)
        raise


def write(kind: Any, value: Any) -> Any:
    """Return an agent's result as JSON, with only the fields of `kind`."""
    # Validating an instance again would apply its validators to their own results.
    if distance_to(kind, value) is None:
        try:
            value = _adapter(kind).validate_python(value, strict=False)
        except ValidationError as error:
            raise _mismatch(error, may_quote=False) from None
    plain = dumped(partial(_adapter(kind).dump_python, value))
    log_omissions(value, plain)
    return plain


def log_omissions(model: Any, written: Any) -> None:
    """Log a warning, once for each field, about the values of `model` that are not in its JSON."""
    kind: Any = type(model)
    if not (is_model(kind) and core_of(kind).may_omit):
        return
    secrets = {}
    for part in parts_of(Part(model)):
        if part.is_excluded:
            warn_once(part.field, "is excluded, so its value is neither sent nor stored")
        elif is_secret(part.value) and purpose.get() is Purpose.MESSAGE:  # a record refuses it
            secrets[part.field] = part
    for field, part in secrets.items():
        if is_masked(part, written):
            warn_once(field, "is a secret, so it is sent as asterisks; use str to send its value")


@lru_cache(1024)
def warn_once(field: str, problem: str) -> None:
    _logger.warning("the field %s %s", field, problem)


def input_name(kind: Any, attribute: str) -> str:
    """Return the key from which a model reads a field."""
    alias = kind.__pydantic_fields__[attribute].validation_alias
    names = [name for name in getattr(alias, "choices", [alias]) if isinstance(name, str)]
    return names[0] if names and _config(kind).get("validate_by_alias", True) else attribute


class FieldType:
    """Converts the values of one field. It skips the model's own validators and serializers."""

    def __init__(self, kind: Any, attribute: str) -> None:
        field = kind.__pydantic_fields__[attribute]
        hint = Annotated[field.annotation, attribute, *field.metadata]  # type: ignore[name-defined]
        # A bare model would refuse `config`.
        self._adapter = TypeAdapter(list[hint], config=_config(kind))
        self._core = CoreSchema(dict(self._adapter.core_schema))

    def read(self, value: Any) -> Any:
        def validate(plain: Any, **options: Any) -> Any:
            return self._adapter.validate_json(json.dumps(plain), **options)

        try:
            if hasattr(type(value), "__akshi_file__"):
                return self._adapter.validate_python([value])[0]
            return _with_written_keys(validate, self._core, [value])[0]
        except ValidationError as error:
            problems = _mismatch(error, may_quote=True).args
            raise Mismatch(*((path.removeprefix("[0]"), why) for path, why in problems)) from None

    def dump(self, value: Any, *, exclude_unset: bool = True) -> Any:
        """Return JSON, normally without defaults, which may be random and differ in a retry."""
        options: Json = {"round_trip": True, "exclude_unset": exclude_unset, "warnings": False}
        return dumped(partial(self._adapter.dump_python, [value], **options))[0]


class PartialModel:
    """Runs a model's validators on some of its fields, because an update need not give the others.

    A model validator runs only if its mode is "before", since the others need an instance.
    """

    def __init__(self, kind: Any) -> None:
        # Pydantic compiles a model to nested schemas, with a layer for each model validator around
        # the fields. This rebuilds the fields as a TypedDict in which all are optional (`_bare`),
        # and wraps that in the "before" validators again (`_prepared`).
        core = core_of(kind)
        layers = core.layers()
        fields = {}
        for name, field in fields_in(layers[-1]).items():
            schema = field["schema"]
            # Without its default, a missing field is also missing from a validator's `info.data`.
            # The stored record may have another value than the default.
            fields[name] = core_schema.typed_dict_field(
                schema["schema"] if schema["type"] == "default" else schema,
                required=False,
                validation_alias=input_name(kind, name)
                if name in kind.__pydantic_fields__
                else name,
            )
        config: Any = next((layer["config"] for layer in layers if "config" in layer), {})
        self._config = config | {"validate_by_alias": True, "validate_by_name": False}
        self._definitions = list(core.definitions.values())
        self._bare: Any = core_schema.typed_dict_schema(
            fields, extra_behavior="ignore", config=self._config
        )
        self._prepared: Any = self._bare
        for layer in reversed(layers):
            if layer["type"] == "function-before":
                self._prepared = {"type": layer["type"], "function": layer["function"]} | {
                    "schema": self._prepared
                }

    @cached_property
    def _validators(self) -> list[pydantic_core.SchemaValidator]:
        schemas = [self._bare] if self._prepared is self._bare else [self._prepared, self._bare]
        return [
            pydantic_core.SchemaValidator(
                core_schema.definitions_schema(schema, self._definitions), self._config
            )
            for schema in schemas
        ]

    def validate(self, given: Json, *, is_json: bool) -> Json:
        """Return the values by attribute, for fields that are `given` under their stored names."""
        failures = []
        for validator in self._validators:  # a model validator may need a field that is missing
            try:
                if is_json:
                    return dict(validator.validate_json(json.dumps(given)))
                return dict(validator.validate_python(dict(given)))
            except ValidationError as error:
                failures.append(_mismatch(error, may_quote=True))
            except Exception as error:  # the model's validators can raise anything
                failures.append(Mismatch(("", f"a validator raised {error!r}")))
        raise failures[0]


def set_fields(model: Any) -> Json:
    """Return the JSON of each field that was set, or changed in place, by attribute."""
    kind: Any = type(model)
    names = set(getattr(model, "model_fields_set", kind.__pydantic_fields__))
    for name, field in kind.__pydantic_fields__.items():
        value = getattr(model, name, None)
        if name in names and is_secret(value):
            raise Mismatch((name, MASKED))
        # Pydantic does not notice `order.tags.append(…)`, so compare with a new default.
        if name not in names and _is_mutable(value):
            default = field.get_default(call_default_factory=True, validated_data=vars(model))
            if _is_edited(value, default):
                names.add(name)
    dump = partial(_adapter(kind).dump_python, model, round_trip=True)
    written = {
        name: value
        for name in sorted(names)
        for value in dumped(partial(dump, include={name})).values()
    }
    log_omissions(model, written)
    return written


def _is_mutable(value: Any) -> bool:
    return is_container(value) or isinstance(value, set) or is_dataclass(type(value))


def _is_edited(value: Any, default: Any) -> bool:
    """Return whether `value` differs from a new `default` in more than what factories generate."""
    if type(value) is not type(default) or not hasattr(value, "model_fields_set"):
        return bool(value != default)
    return any(
        _is_edited(member, getattr(default, name, None))
        for name, member in value
        if name in value.model_fields_set or _is_mutable(member)
    )


def dump_field(model: Any, attribute: str) -> Any:
    """Return the JSON of one field of an instance. Raises LookupError if it is excluded."""
    dump = partial(_adapter(type(model)).dump_python, model, round_trip=True, warnings=False)
    return dumped(partial(dump, include={attribute})).popitem()[1]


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
            # Two models can have different definitions with one name, which then needs a prefix.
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
