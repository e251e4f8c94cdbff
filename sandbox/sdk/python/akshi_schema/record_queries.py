"""Turn the arguments of `find`, `count` and `sum` into a request, for the SDK and the clients.

The node compares stored JSON, and returns no records to test again for a count or a sum. So each
condition must mean the same for the stored values as for those that a read shows:

- A `Decimal` or a `datetime` has several spellings. Its equality becomes a closed range, because
  ranges compare by value.
- A missing field shows its default, so the request has the defaults of its fields.
- Where no request is exact, as for a field that a validator changes, the query is refused.
"""

import re
from collections.abc import Collection, Hashable, Iterable, Mapping, Sequence
from dataclasses import MISSING
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

from .convert import TEXT_PATTERNS
from .plain import Json, Mismatch, quoted, to_json
from .record_conditions import condition_for
from .record_fields import RecordField, has_one_form
from .record_operations import DIGITS_MAX, applied, as_decimal, written_out
from .record_types import FieldTypes, types_of
from .records import RecordCodec

FieldCondition = tuple[str, str, Any]
GroupBy = str | tuple[str, ...]

_RANGES: Final = ("<", "<=", ">", ">=")
_OPERATORS: Final = ("==", *_RANGES, "in", "prefix", "has")
_INSTANT: Final = f"{TEXT_PATTERNS[date]}|{TEXT_PATTERNS[datetime]}"


class TypedQuery:
    """The `conditions` of a query, with stored names and JSON operands. Raises `Mismatch`."""

    def __init__(self, codec: RecordCodec, conditions: Iterable[FieldCondition]) -> None:
        self._codec = codec
        self._used: dict[str, RecordField] = {}
        self.conditions = [wire for given in conditions for wire in self._encoded(given)]

    def sorted_by(self, order_by: str) -> str:
        """Return `order_by` with the stored name of its field."""
        if not isinstance(order_by, str):
            raise Mismatch(("order_by", 'expected the name of one field, such as "-price"'))
        stored = self._codec.stored_name(order_by)
        if stored:
            self._use(stored.removeprefix("-"))
        return stored

    def summed(self, name: str) -> str:
        """Return the stored name of the field to sum."""
        field = self._comparable(name)
        if not (self._types(field).allows_numbers or self._types(field).allows(str)):
            raise Mismatch((field.attribute, "is not a number, so it has no sum"))
        return field.name

    def total(self, name: str, stored: int | float | str) -> int | float | Decimal:
        """Return the node's sum as the field's type, unless misfit records would be rounded."""
        types = self._types(self._codec.field_named(name))
        exact = Decimal(str(stored))
        if types.is_only(int) and exact == exact.to_integral_value():
            return int(exact)
        if types.is_only(float):
            return float(exact)
        return exact if isinstance(stored, str) or types.is_only(Decimal) else stored

    def grouped_by(self, by: GroupBy | None, min_count: int = 1) -> Json:
        """Return the request's keys for `by`. It has none without groups, as in stored requests."""
        if type(min_count) is not int or min_count < 1:
            raise Mismatch(("min_count", "expected a number of records, at least 1"))
        if by is None:
            if min_count > 1:
                raise Mismatch(("min_count", "applies only to groups, so pass `by` too"))
            return {}
        names = [by] if isinstance(by, str) else by
        is_listed = isinstance(names, tuple | list) and len(names) > 0
        if not (is_listed and all(isinstance(name, str) for name in names)):
            raise Mismatch(("by", "expected the name of a field, or a tuple of names"))
        fields = [self._comparable(name) for name in names]
        request: Json = {"by": [field.name for field in fields]}
        # The node would drop 5 and "5" as two groups of one record, although the class may read
        # both as one value. So the node applies the minimum only if the class converts no key.
        if min_count > 1 and all(map(self._has_plain_keys, fields)):
            request["min_count"] = min_count
        return request

    def _has_plain_keys(self, field: RecordField) -> bool:
        return self._codec.kind is None or self._types(field).is_only(str)

    def counts(self, by: GroupBy, groups: Iterable[Any], min_count: int) -> dict[Any, int]:
        """Convert the node's groups, and keep those with at least `min_count` records."""
        return {key: count for key, count in self.groups(by, groups).items() if count >= min_count}

    def groups(self, by: GroupBy, groups: Iterable[Any], summed: str = "") -> dict[Any, Any]:
        """Convert the node's groups. Those with equal keys, like "9.5" and "9.50", are added."""
        fields = [self._codec.field_named(name) for name in ([by] if isinstance(by, str) else by)]
        totals: dict[Any, Any] = {}
        for values, total in groups:
            typed = tuple(map(_group_key, fields, values, strict=False))
            key = typed[0] if isinstance(by, str) else typed
            totals[key] = applied(totals[key], {"add": total}) if key in totals else total
        return {key: self.total(summed, totals[key]) for key in totals} if summed else totals

    def options(self) -> Json:
        """Return the request's keys about defaults. Call this last."""
        defaults = {}
        for name, field in self._used.items():
            default = self._types(field).default_json(field)
            if default is not None and default is not MISSING:
                defaults[name] = default
        nullable = [name for name in defaults if self._used[name].is_nullable]
        return {"defaults": defaults, "nullable": nullable}

    def _types(self, field: RecordField) -> FieldTypes:
        return types_of(self._codec.kind).get(field.attribute, FieldTypes())

    def _use(self, name: str) -> RecordField:
        field = self._codec.field_named(name)
        return self._used.setdefault(field.name, field)

    def _comparable(self, name: str) -> RecordField:
        field = self._use(name)
        if field.is_transformed and not self._codec.is_all_validated:
            why = "may be changed by a validator, and older records may be stored unvalidated"
            raise Mismatch(
                (name, f"{why}; pass store_validated=True if none is, or query without a class")
            )
        if field.has_serializer and self._types(field).is_only(date):
            why = "may be stored in another form by its serializer"
            raise Mismatch((name, f"{why}; query without a class, using that form"))
        return field

    def _encoded(self, given: object) -> list[list[Any]]:
        is_triple = isinstance(given, tuple | list) and len(given) == 3
        if not (is_triple and isinstance(given, Sequence) and isinstance(given[0], str)):
            example = "such as ('qty', '<', 5), as an argument of its own"
            raise Mismatch(("", f"expected each condition as (field, operator, value), {example}"))
        name, operator, value = given
        if operator not in _OPERATORS:
            why = f"unknown operator {operator!r} (expected {', '.join(_OPERATORS)})"
            raise Mismatch(("", why))
        field = self._comparable(name)
        try:
            tests = self._tests(field, name, operator, value)
        except TypeError as error:  # the value has no JSON form
            raise Mismatch((name, str(error))) from None
        return [[field.name, *test] for test in tests]

    def _tests(
        self, field: RecordField, name: str, operator: str, value: Any
    ) -> list[tuple[str, Any]]:
        """Return the operators and operands that together mean the given ones."""
        if operator in _RANGES:
            return [(operator, self._bound(field, value))]
        if operator == "has":
            if not self._types(field).allows_members:
                raise Mismatch((name, "is not a set or a list; to search text, use 'prefix'"))
            if isinstance(value, Decimal | datetime):
                raise Mismatch((name, "'has' cannot compare a Decimal or a datetime by value"))
        if operator in ("has", "prefix"):
            return [(operator, to_json(value))]
        if operator == "in" and (
            isinstance(value, str | Mapping) or not isinstance(value, Iterable)
        ):
            raise Mismatch((name, f"'in' takes a list of values, not {quoted(value)}"))
        values = list(value) if operator == "in" else [value]
        if isinstance(value, set | frozenset) and operator == "in":
            values.sort(key=repr)  # a cursor and a replay need the same request in each process
        operands = [self._operand(field, name, item) for item in values]
        if not any(is_range for _, is_range in operands):
            plain = [operand for operand, _ in operands]
            return [(operator, plain if operator == "in" else plain[0])]
        if len(operands) > 1:
            why = "'in' cannot compare a Decimal or a datetime by value; use '==' or a range"
            raise Mismatch((name, why))
        return [(">=", operands[0][0]), ("<=", operands[0][0])]

    def _operand(self, field: RecordField, name: str, value: Any) -> tuple[Any, bool]:
        """Return the JSON that an equal field has, and whether it has other spellings too."""
        if value is None:
            return None, False
        if self._types(field).is_only(datetime) and re.fullmatch(TEXT_PATTERNS[date], str(value)):
            return str(value), True  # the whole day, and not the midnight that the class would read
        stored = self._codec.encode_value(name, value)
        if field.is_transformed:
            condition = condition_for(field, value, stored, is_validated=True)
            stored = condition.stored[0] if condition.stored else stored
        typed = value if object in self._types(field).classes else field.typed(stored)
        if isinstance(typed, Decimal | datetime):
            return _spelled(typed), True
        if not (_has_one_spelling(typed) or isinstance(stored, str)):
            why = "has no single stored form to compare; use 'has' for a set, or list(where=…)"
            raise Mismatch((name, why))
        return stored, False

    def _bound(self, field: RecordField, value: Any) -> Any:
        """Return the end of a range. One of the wrong class would silently match nothing."""
        types = self._types(field)
        bound = _spelled(value)
        if types.is_only(int, float, Decimal) and as_decimal(bound) is None:
            raise Mismatch((field.attribute, f"expected a number, but got {quoted(bound)}"))
        if types.is_only(date) and not re.fullmatch(_INSTANT, str(bound)):
            raise Mismatch((field.attribute, f"expected a date, but got {quoted(bound)}"))
        return bound


def misfits_text(misfits: int, matches: int) -> str:
    """Describe how a total differs from what `find` returns."""
    return (
        f"`find` skips {misfits:,} of the {matches:,} records in this total, "
        "which do not fit the class"
    )


def unchecked_text(matches: int) -> str:
    """Say that it is not known whether a total differs from what `find` returns."""
    return (
        f"the {matches:,} matching records are too many to check against the class, "
        "so the total includes any that `find` skips"
    )


def _group_key(field: RecordField, value: Any) -> Any:
    """Return a value of a field, or a member of its list, with its type if it fits."""
    if value is None:
        return None
    typed = field.typed(value)
    if not field.accepts(value) and isinstance(members := field.typed([value]), Collection):
        typed = next(iter(members), value)
    return typed if isinstance(typed, Hashable) else value


def _spelled(value: Any) -> Any:
    if not (isinstance(value, Decimal) and value.is_finite()):
        return to_json(value)
    if (text := written_out(value)) is None:
        raise Mismatch(("", f"{value:.3e} has too many digits; at most {DIGITS_MAX} are compared"))
    return text


def _has_one_spelling(typed: Any) -> bool:
    if isinstance(typed, list | tuple | dict):
        return all(map(_has_one_spelling, typed.values() if isinstance(typed, dict) else typed))
    if isinstance(typed, set | frozenset):
        return not typed
    return typed is None or has_one_form(typed) or isinstance(typed, UUID | time)
