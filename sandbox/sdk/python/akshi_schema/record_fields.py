"""Convert a single field of a record's class, because an update need not give the others."""

from collections.abc import Callable
from dataclasses import dataclass
from datetime import date, time
from decimal import Decimal
from functools import cached_property, partial
from typing import Any
from uuid import UUID

from .cells import cell_to_json
from .convert import RESULT, shape_of
from .hints import field_hints, is_model, is_record
from .plain import Json, Mismatch, to_json


@dataclass
class RecordField:
    """A field that is stored as `name`, which is its alias if it has one."""

    name: str
    attribute: str
    schema: Json
    is_required: bool
    read: Callable[[Any], Any]  # converts JSON to the field's type, or raises `Mismatch`

    def accepts(self, value: Any) -> bool:
        try:
            self.read(value)
        except Mismatch:
            return False
        return True

    @cached_property
    def is_nullable(self) -> bool:
        return self.accepts(None)

    def typed(self, value: Any) -> Any:
        """Return stored JSON as the field's type, or unchanged if it does not fit."""
        try:
            return self.read(value)
        except Mismatch:
            return value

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
        has_spellings = isinstance(typed, int | float | Decimal | date | time | UUID)
        return to_json(typed) if has_spellings else value


def fields_of(kind: Any) -> list[RecordField]:
    """Return the fields of a dataclass, a TypedDict or a pydantic model, or raise TypeError."""
    if is_model(kind) and not getattr(kind, "__pydantic_root_model__", False):
        from .models import field_reader, inlined, input_name

        schemas = inlined(kind)["properties"]
        found = []
        for attribute, field in kind.__pydantic_fields__.items():
            name = input_name(kind, attribute)
            read = field_reader(kind, attribute)
            schema = schemas.get(name, {})
            found.append(RecordField(name, attribute, schema, field.is_required(), read))
        return found
    if not is_record(getattr(kind, "__origin__", kind)):
        raise TypeError(f"expected a dataclass, a TypedDict or a pydantic 2 model, not {kind!r}")
    whole = shape_of(kind).schema
    hints = field_hints(kind)
    readers = {
        name: partial(shape_of(hints[name]).read, mode=RESULT) for name in whole["properties"]
    }
    return [
        RecordField(name, name, schema, name in whole["required"], readers[name])
        for name, schema in whole["properties"].items()
    ]


def is_same(first: Any, second: Any) -> bool:
    """Compare two typed values. Unlike in Python, True is not 1."""
    if isinstance(first, dict) and isinstance(second, dict):
        return first == second and all(is_same(first[key], second[key]) for key in first)
    if isinstance(first, list) and isinstance(second, list):
        return first == second and all(map(is_same, first, second))
    return bool(first == second) and isinstance(first, bool) == isinstance(second, bool)


def as_posted(value: Any) -> str:
    """Return what a form posts for an untouched `value`, with uniform line breaks."""
    return "" if value is None else str(value).replace("\r\n", "\n").replace("\r", "\n")
