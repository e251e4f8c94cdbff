"""Decide whether the node or the client tests a condition of `where` on a typed record.

The node compares stored JSON. It knows neither the class's defaults, nor that "2.50" and "2.5" are
one Decimal, nor what a validator makes of the stored value. The client tests all such conditions.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from .record_fields import RecordField, has_one_form
from .round_trip import is_same


@dataclass(frozen=True)
class Condition:
    """A field must show one of the values `wanted`, or have one of the JSON values `stored`."""

    wanted: list[Any]
    stored: list[Any]
    is_for_node: bool  # then `stored` has one value, and that decides

    def is_met(self, shown: Any, stored: Any) -> bool:
        if any(is_same(shown, value) for value in self.wanted):
            return True
        return stored is not None and any(is_same(stored, value) for value in self.stored)


def condition_for(field: RecordField, given: Any, encoded: Any, *, is_validated: bool) -> Condition:
    """Return the condition that `field` equals `given`, for which a write would store `encoded`.

    `is_validated` says that the records were stored with `store_validated`.
    """
    typed = field.typed(encoded)
    # The node may decide only if every record that matches has the same JSON in this field.
    is_for_node = has_one_form(typed) and not field.has_serializer
    is_converted_text = isinstance(given, str) and given != encoded
    if is_converted_text and field.accepts(given) and is_same(field.read(given), given):
        is_for_node = False  # in an `int | str` field, a form stores "7" as 7, but an instance not

    wanted = [given, typed]
    if field.is_transformed:
        # A validator changes the value, as `str.lower` does. Unless writes stored its results,
        # records that show the same value can differ in their JSON.
        is_for_node &= is_validated
        # The caller may mean the value that `get` shows, or the input of a write. For `str.lower`,
        # both can match. But if validating twice changes a value twice, as doubling it does, the
        # two are different records, and only the first is right. Then no stored value may match.
        parsed = field.parsed(given)
        if has_one_form(typed) and not _is_stable(field, field.read, parsed):
            return Condition([given, parsed], [], is_for_node=False)
        if _is_stable(field, field.validate_json, encoded):
            validated = field.validate_json(encoded)
            wanted.append(validated)
            if is_for_node:
                encoded = field.dump(validated)
        elif has_one_form(typed):
            return Condition(wanted, [], is_for_node=False)

    # A record without the field shows the default, which the node does not know.
    return Condition(wanted, [encoded], is_for_node and not field.may_be_default(encoded))


def _is_stable(field: RecordField, validate: Callable[[Any], Any], value: Any) -> bool:
    """Return whether `validate` accepts `value`, and leaves its own result as it is."""
    try:
        once = validate(value)
        return is_same(validate(field.dump(once)), once)
    except Exception:  # a validator can raise anything, such as for a missing field
        return False
