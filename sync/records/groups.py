"""Split the records of a total into groups, by the values of up to three fields.

Grouping should cost little more than the total. So a record is usually found by its plain values
in one dict, and its amount is added only there. The overall total is the sum of the groups. A list
puts a record into several groups, of which all but the first keep its amount apart.
"""

import json
import math
from collections import Counter
from collections.abc import Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from itertools import product
from typing import Any, Final

from sync.errors import JournalError
from sync.journal.content import canonical_json
from sync.records.amounts import Total
from sync.records.conditions import Query, check_field
from sync.records.order import order_key

FIELDS_MAX: Final = 3
GROUPS_MAX: Final = 250_000  # all are in memory for each page, at about 700 bytes each
GROUPS_BYTES_MAX: Final = 32 << 20  # of their values in JSON
# The groups of all records beyond their first. Writers choose the lists, and this takes about 10 s.
OVERLAPS_MAX: Final = 5_000_000
_NARROW: Final = "add a condition, or group by a field with fewer values"
GroupPlace = list[tuple[bytes, str]]


@dataclass(slots=True)
class Group:
    """`shared` has the amounts that the `own` of another group has too."""

    values: list[Any]
    count: int = 0
    own: Total = field(default_factory=Total)
    shared: Total = field(default_factory=Total)


class Grouping:
    """The groups of one query. Without fields, there is one. The methods raise JournalError."""

    def __init__(self, query: Query, by: Sequence[object]) -> None:
        if len(by) > FIELDS_MAX:
            why = f"could not group by {len(by):,} fields"
            raise JournalError(why, hint=f"use at most {FIELDS_MAX}")
        self.names = tuple(map(check_field, by))
        self.groups: dict[tuple[Hashable, ...], Group] = {}
        self.missing = Counter[str]()  # the records without each field
        self.overlaps = 0
        self._query = query
        self._by_plain: dict[object, tuple[Group, ...]] = {}
        self._kinds: dict[str, set[type]] = {name: set() for name in self.names}
        self._key_bytes = 0

    def groups_of(self, fields: Mapping[str, Any]) -> tuple[Group, ...]:
        """Return the groups of a record, of which there is at least one."""
        # In a dict, True and 1.0 would equal 1, so only text and integers take the short way.
        plain: object
        if len(self.names) == 1:
            plain = fields.get(self.names[0])
            is_plain = type(plain) is str or type(plain) is int
        else:
            plain = tuple(map(fields.get, self.names))
            is_plain = {str, int}.issuperset(map(type, plain))
        if not is_plain:
            return self._find(fields)
        if (found := self._by_plain.get(plain)) is None:
            found = self._by_plain[plain] = self._find(fields)
        return found

    def _find(self, fields: Mapping[str, Any]) -> tuple[Group, ...]:
        choices = [self._values_of(fields, name) for name in self.names]
        self.overlaps += math.prod(map(len, choices)) - 1
        groups = tuple(map(self._group, product(*choices)))
        if self.overlaps > OVERLAPS_MAX:
            raise JournalError(f"{self._failure}: the lists have too many members", hint=_NARROW)
        return groups

    def _values_of(self, fields: Mapping[str, Any], name: str) -> Sequence[Any]:
        if name not in fields:
            self.missing[name] += 1
        value = self._query.value_of(fields, name)
        if isinstance(value, list):
            if not all(isinstance(member, str) for member in value):
                raise self._refusal(name, "a list that has other items than text")
            return list(set(value)) or [None]
        if isinstance(value, dict):
            raise self._refusal(name, "an object or a file")
        kinds = self._kinds[name]
        kinds.add(type(value))
        if bool in kinds and not kinds.isdisjoint((int, float)):  # a caller's dict would mix them
            raise self._refusal(name, "both booleans and numbers")
        return [value]

    def _group(self, values: tuple[Any, ...]) -> Group:
        key = tuple(Decimal(repr(value)) if type(value) is float else value for value in values)
        if (group := self.groups.get(key)) is None:
            group = self.groups[key] = Group(list(values))
            self._key_bytes += len(canonical_json(values).encode())
            if len(self.groups) > GROUPS_MAX:
                why = f"{self._failure}: there are more than {GROUPS_MAX:,} groups"
                raise JournalError(why, hint=_NARROW)
            if self._key_bytes > GROUPS_BYTES_MAX:
                why = f"{self._failure}: the groups exceed {GROUPS_BYTES_MAX >> 20} MiB"
                raise JournalError(why, hint=_NARROW)
        # Equal numbers have one spelling, whatever the order of the records.
        for index, value in enumerate(values):
            if type(value) is int:
                group.values[index] = value
            elif type(group.values[index]) is float:
                group.values[index] += 0.0  # -0.0 becomes 0.0
        return group

    def in_order(self, min_count: int) -> list[Group]:
        """Return the groups that have at least `min_count` records."""
        large = (group for group in self.groups.values() if group.count >= min_count)
        return sorted(large, key=lambda group: place_of(group.values))

    @property
    def _failure(self) -> str:
        return f"could not group by {', '.join(map(repr, self.names))}"

    def _refusal(self, name: str, what: str) -> JournalError:
        return JournalError(
            f"could not group by {name!r}: the matching records have {what} in it",
            hint="group by a field with text, numbers, booleans or lists of text",
        )


def place_of(values: Sequence[Any]) -> GroupPlace:
    """Return a group's sort key: the order of `order_by`, with ties broken by the JSON text."""
    return [(order_key(value), json.dumps(value)) for value in values]
