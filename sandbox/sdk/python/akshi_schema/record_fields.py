"""Convert a single field of a record's class, because an update need not give the others."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from datetime import date, time
from decimal import Decimal
from enum import Enum
from functools import cached_property, partial
from typing import Any, get_origin
from uuid import UUID

from .cells import cell_to_json
from .checks import only_checks
from .convert import RESULT, shape_of
from .core_schemas import fields_in, takes_raw_input, transforms
from .hints import field_hints, is_model, is_record
from .plain import Json, Mismatch, to_json
from .round_trip import CHANGED, MASKED, Comparison, is_same, masked_in
from .unions import alternatives

_SCALAR_TYPES = ("string", "integer", "number", "boolean", "null")
_WITH_SPELLINGS = (int, float, Decimal, date, time, UUID)


@dataclass
class RecordField:
    """A field that is stored as `name`, which is its alias if it has one.

    Attributes:
        read: Converts JSON to the field's type, or raises `Mismatch`.
        dump: Converts a value of that type to JSON.
        validate: Runs a model's validators on some of its fields. See `PartialModel.validate`.
        is_transformed: A validator may show another value than the stored one.
        has_serializer: An instance may store another value than the one that it shows.
        takes_raw_input: A validator may accept input that does not have the field's type.
    """

    name: str
    attribute: str
    schema: Json
    is_required: bool
    read: Callable[[Any], Any]
    dump: Callable[..., Any] = to_json
    validate: Callable[..., Json] | None = None
    is_transformed: bool = False
    has_serializer: bool = False
    takes_raw_input: bool = False

    def accepts(self, value: Any) -> bool:
        try:
            self.read(value)
        except Mismatch:
            return False
        return True

    @cached_property
    def is_nullable(self) -> bool:
        try:
            return self.accepts(None)
        except AttributeError, TypeError:  # from a `before` validator that expects text
            return False

    def may_be_default(self, encoded: Any) -> bool:
        """Return whether a record without this field may show the JSON value `encoded`."""
        return not self.is_required and bool(self.schema.get("default", encoded) == encoded)

    def typed(self, value: Any) -> Any:
        """Return stored JSON as the field's type, or unchanged if it does not fit."""
        try:
            return self.read(value)
        except Mismatch:
            return value

    def validate_json(self, value: Any) -> Any:
        """Like `read`, but also run the validators that a model has for this field."""
        if self.validate is None or not has_one_form(self.read(value)):
            return self.read(value)
        return self.validate({self.name: value}, is_json=True)[self.attribute]

    def parsed(self, given: Any) -> Any:
        """Return a value or a form's text as JSON, which no validator has seen."""
        try:
            value = to_json(given)
            is_cell = isinstance(given, str) and given.strip()
            return cell_to_json(value, self.schema) if is_cell else value
        except Mismatch, TypeError:  # only a `before` validator can accept it
            return given

    def encode(self, given: Any) -> Any:
        """Return the JSON to store for a value or a form's text. Raises `Mismatch`."""
        value = to_json(given)
        if isinstance(given, str) and given.strip():
            value = cell_to_json(value, self.schema)
        elif isinstance(given, str):
            is_text = self.accepts(given)
            if self.is_nullable and not (given and is_text):
                return None
            if not is_text and not self.is_required:
                return None  # as for an empty cell, the default applies
        typed = self.read(value)
        # One spelling for each value, so that equal values do not conflict.
        return to_json(typed) if isinstance(typed, _WITH_SPELLINGS) else value

    def encode_raw(self, given: Any, others: Json) -> Any:
        """Return validated JSON for input that only a `before` validator accepts.

        The validator can use `others`, the JSON of the update's other fields.
        """
        assert self.validate is not None
        try:
            value = self.validate(others | {self.name: given}, is_json=False).get(self.attribute)
        except Mismatch as mismatch:
            raise Mismatch(
                *((path or self.attribute, why) for path, why in mismatch.args)
            ) from None
        encoded = self.dump(value)
        back = self.check_readable(encoded, others)
        if any(Comparison().losses(value, back)):
            raise Mismatch((self.attribute, MASKED if masked_in(value, encoded) else CHANGED))
        return encoded

    def check_readable(self, encoded: Any, others: Json | None = None) -> Any:
        """Return what the validators make of their own result, or raise `Mismatch`."""
        assert self.validate is not None
        try:
            values = self.validate((others or {}) | {self.name: encoded}, is_json=True)
        except Mismatch as mismatch:
            why = f"its validator must accept its own result, which is what is stored ({mismatch})"
            raise Mismatch((self.attribute, why)) from None
        return values.get(self.attribute)

    def check_spelling(self, given: Any, encoded: Any) -> None:
        """Raise `Mismatch` if `encode` stored a validator's result, which a read changes again."""
        if not (self.is_transformed and has_one_form(encoded)):
            return
        try:
            once = self.read(self.parsed(given))
        except Mismatch, TypeError:  # `encode_raw` has accepted it
            return
        if isinstance(once, _WITH_SPELLINGS) and not is_same(once, self.typed(encoded)):
            raise Mismatch(("", CHANGED))


def has_one_form(value: Any) -> bool:
    """Return whether all values that equal this typed one have the same JSON."""
    return isinstance(value, str | int | float | Enum) or type(value) is date


def fields_of(kind: Any) -> list[RecordField]:
    """Return the fields of a dataclass, a TypedDict or a pydantic model, or raise TypeError."""
    if is_model(kind) and not getattr(kind, "__pydantic_root_model__", False):
        return _model_fields(kind)
    if not is_record(getattr(kind, "__origin__", kind)):
        raise TypeError(f"expected a dataclass, a TypedDict or a pydantic 2 model, not {kind!r}")
    whole = shape_of(kind).schema
    hints = field_hints(kind)
    readers = {
        name: partial(shape_of(hints[name]).read, mode=RESULT) for name in whole["properties"]
    }
    post_init = getattr(get_origin(kind) or kind, "__post_init__", None)

    def may_change(name: str, schema: Json) -> bool:
        harmless = _harmless_to_read(readers, name, schema)
        return post_init is not None and not only_checks(post_init, harmless)

    return [
        RecordField(
            name,
            name,
            schema,
            name in whole["required"],
            readers[name],
            is_transformed=may_change(name, schema),
        )
        for name, schema in whole["properties"].items()
    ]


def _harmless_to_read(attributes: Iterable[str], attribute: str, schema: Json) -> set[str]:
    """Return the fields that a class's check can read without changing the field `attribute`."""
    is_immutable = all(
        option.get("type") in _SCALAR_TYPES or "enum" in option or "const" in option
        for option in alternatives(schema, {})
    )
    return set(attributes) if is_immutable else set(attributes) - {attribute}


def _model_fields(kind: Any) -> list[RecordField]:
    from .models import FieldType, PartialModel, core_of, inlined, input_name

    schemas = inlined(kind)["properties"]
    core = core_of(kind)
    layers = core.layers()
    validate = PartialModel(kind).validate
    found = []
    for attribute, field in kind.__pydantic_fields__.items():
        name = input_name(kind, attribute)
        own = fields_in(layers[-1]).get(attribute)
        nodes = list(core.nodes(own)) if own else []
        field_type = FieldType(kind, attribute)
        harmless = _harmless_to_read(kind.__pydantic_fields__, attribute, schemas.get(name, {}))
        class_may_change = any(transforms(layer, harmless) for layer in layers)
        found.append(
            RecordField(
                name,
                attribute,
                schemas.get(name, {}),
                field.is_required(),
                field_type.read,
                field_type.dump,
                validate,
                is_transformed=class_may_change or any(map(transforms, nodes)),
                has_serializer=any("serialization" in node for node in layers + nodes),
                takes_raw_input=any(map(takes_raw_input, layers + nodes)),
            )
        )
    return found


def computed_keys(kind: Any) -> set[str]:
    """Return the names and aliases of a model's computed fields, which a dump of it contains."""
    computed = kind.__pydantic_decorators__.computed_fields if is_model(kind) else {}
    return {key for name in computed for key in (name, computed[name].info.alias or name)}


def as_posted(value: Any) -> str:
    """Return what a form posts for an untouched `value`, with uniform line breaks."""
    return "" if value is None else str(value).replace("\r\n", "\n").replace("\r", "\n")
