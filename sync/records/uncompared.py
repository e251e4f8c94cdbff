"""Account for the records that a range cannot judge, without I/O. Spec: docs/spec/queries.md.

A range compares only values of its operand's class, and a value's spelling decides its class. So
`code < "M"` has no answer for the code "10115", which is a number. Such a record is not a match,
but the answer says how many there are, unless another condition rules them out anyway.
"""

import re
from collections import Counter
from collections.abc import Mapping
from typing import Any, Final

from sync.errors import JournalError
from sync.records.conditions import Query
from sync.records.order import BOOLEAN, INSTANT, NULL, NUMBER, RANGES, TEXT, order_key

_CLASS_NAMES: Final = {BOOLEAN: "a boolean", NUMBER: "a number", INSTANT: "a date", TEXT: "text"}
# A year, a month, or a day with only an hour.
_PARTIAL_DATE: Final = re.compile(r"[0-9]{4}(?:-(?:0[1-9]|1[0-2])(?:-[0-9]{2}[T ][0-9]{2})?)?")


class Uncompared:
    """Counts, for each field with a range, the records whose value it could not compare.

    Attributes:
        classes: For each field with a range, the classes of its operands.
        partial_dates: For each field, the operands that look like the start of a date.
    """

    def __init__(self, query: Query) -> None:
        self.classes: dict[str, set[bytes]] = {}
        self.partial_dates: dict[str, list[Any]] = {}
        self._query = query
        self._operand_classes: list[bytes | None] = []  # for each condition, if it is a range
        for name, operator, operand, _ in query.conditions:
            if operator not in RANGES:
                self._operand_classes.append(None)
                continue
            operand_class = order_key(operand)[:1]
            self._operand_classes.append(operand_class)
            self.classes.setdefault(name, set()).add(operand_class)
            if _PARTIAL_DATE.fullmatch(str(operand)):
                self.partial_dates.setdefault(name, []).append(operand)
        self._counts = Counter[str]()
        self._seen: dict[str, set[bytes]] = {name: set() for name in self.classes}

    def add(self, fields: Mapping[str, Any]) -> None:
        """Account for all fields of a record."""
        for name in self.classes:
            self.add_field(fields, name)

    def add_field(self, fields: Mapping[str, Any], name: str) -> None:
        value_class = self.note_class(fields, name)
        operand_classes = self.classes[name]
        is_comparable = value_class in operand_classes and len(operand_classes) == 1
        if not is_comparable and value_class != NULL and self._may_match(fields):
            self._counts[name] += 1

    def note_class(self, fields: Mapping[str, Any], name: str) -> bytes:
        """Remember that the field `name` has a value of this class, and return the class."""
        value_class = self._query.key_of(self._query.value_of(fields, name))[:1]
        self._seen[name].add(value_class)
        return value_class

    def _may_match(self, fields: Mapping[str, Any]) -> bool:
        """Return whether each condition either holds or cannot compare its value."""
        query = self._query
        for condition, operand_class in zip(query.conditions, self._operand_classes, strict=True):
            value = query.value_of(fields, condition.field)
            if condition.holds(value):
                continue
            if operand_class is None or query.key_of(value)[:1] in (NULL, operand_class):
                return False
        return True

    def check(self) -> None:
        """Raise JournalError if a range compares dates with a partial date."""
        for name, operands in self.partial_dates.items():
            seen = self._seen[name]
            for operand in operands:
                # One stray date among quantities must not turn the bound 2000 into a year.
                is_quantity = NUMBER in seen and order_key(operand).startswith(NUMBER)
                if INSTANT in seen and not is_quantity:
                    raise JournalError(
                        f"could not compare the dates in {name!r} with {operand!r}: "
                        "it is not a full date or time",
                        hint="write it like 2027-03-01 or 2027-03-01T09:00",
                    )

    def notes(self) -> list[dict[str, Any]]:
        notes = []
        for name, count in sorted(self._counts.items()):
            records = "1 record" if count == 1 else f"{count:,} records"
            operands = " and ".join(_CLASS_NAMES[key] for key in sorted(self.classes[name]))
            text = f"the range omits {records} whose {name!r} could not be compared with {operands}"
            hint = "sort by that field to see its numbers, dates and text apart"
            notes.append({"text": text, "hint": hint})
        return notes
