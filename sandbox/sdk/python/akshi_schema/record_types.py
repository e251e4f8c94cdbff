"""Find what a field of a record's class can hold, and what it shows while it is not stored.

Queries and operations cannot use the field's validator for this. An amount or the end of a range
need not be a valid value: -2 can be added to a quantity that must be positive.
"""

import types
import typing
from collections.abc import Callable, Collection, Mapping
from dataclasses import MISSING, dataclass, fields, is_dataclass
from datetime import date, time
from decimal import Decimal
from functools import lru_cache
from typing import Any, get_args, get_origin

from .hints import field_hints, is_model, is_qualified
from .record_fields import RecordField

# Pydantic's names for constrained dates, which are not subclasses of `date`.
_DATE_NAMES = {
    "AwareDatetime",
    "FutureDate",
    "FutureDatetime",
    "NaiveDatetime",
    "PastDate",
    "PastDatetime",
}


@dataclass(frozen=True)
class FieldTypes:
    """The classes that a field allows besides None. `object` stands for any value."""

    classes: tuple[type, ...] = (object,)
    default: Callable[[], Any] | None = None
    has_factory: bool = False

    def allows(self, *wanted: type) -> bool:
        """Return whether the field can hold one of the classes `wanted`. A bool is not an int."""
        own = [kind for kind in self.classes if kind is not bool]
        return object in own or any(issubclass(kind, wanted) for kind in own)

    def is_only(self, *wanted: type) -> bool:
        return all(kind is not bool and issubclass(kind, wanted) for kind in self.classes)

    @property
    def allows_numbers(self) -> bool:
        return self.allows(int, float, Decimal)

    @property
    def allows_members(self) -> bool:
        return any(
            kind is object
            or (issubclass(kind, Collection) and not issubclass(kind, str | bytes | Mapping))
            for kind in self.classes
        )

    def is_generated(self) -> bool:
        """Return whether reads may differ in the default, as with `uuid4` or `date.today`."""
        if self.default is None or not self.has_factory:
            return False
        try:
            value = self.default()
            again = self.default()
            return bool(value != again or (isinstance(value, date | time) and value is not again))
        except TypeError, ValueError:  # the factory needs other fields
            return True

    def default_json(self, field: RecordField) -> Any:
        """Return the JSON of the default, None without one, or MISSING if reads differ in it."""
        if self.default is None:
            return None
        if self.is_generated():
            return MISSING
        try:
            value = self.default()
            return None if value is None else field.dump(value)
        except TypeError, ValueError:  # it has no JSON form
            return MISSING


@lru_cache(256)
def types_of(kind: Any) -> dict[str, FieldTypes]:
    """Return the types of the fields of a record's class, by attribute."""
    if kind is None:
        return {}
    if is_model(kind):
        return {
            name: FieldTypes(
                _classes(field.annotation), _model_default(field), bool(field.default_factory)
            )
            for name, field in kind.__pydantic_fields__.items()
        }
    origin = get_origin(kind) or kind
    own = fields(origin) if is_dataclass(origin) else ()
    defaults = {field.name: _dataclass_default(field) for field in own}
    hints = field_hints(kind)
    factories = {field.name for field in own if field.default_factory is not MISSING}
    return {
        name: FieldTypes(_classes(hints[name]), defaults.get(name), name in factories)
        for name in hints
    }


def _model_default(field: Any) -> Callable[[], Any] | None:
    return None if field.is_required() else field.default_factory or (lambda: field.default)


def _dataclass_default(field: Any) -> Callable[[], Any] | None:
    if field.default is not MISSING:
        return lambda: field.default
    return None if field.default_factory is MISSING else field.default_factory


def _classes(hint: Any) -> tuple[type, ...]:
    origin = get_origin(hint)
    if hint is None or hint is type(None):
        return ()
    if is_qualified(hint):
        return _classes(get_args(hint)[0])
    if origin in (typing.Union, types.UnionType):
        return tuple(kind for option in get_args(hint) for kind in _classes(option))
    if origin is typing.Literal:
        return tuple(type(choice) for choice in get_args(hint) if choice is not None)
    for wrapped in ("__supertype__", "__value__"):  # of a `NewType` or a `type` statement
        if hasattr(hint, wrapped):
            return _classes(getattr(hint, wrapped))
    kind = origin or hint
    if kind is Any or not isinstance(kind, type):
        return (object,)
    return (date,) if kind.__name__ in _DATE_NAMES else (kind,)
