"""Queries in plain Python, written from docs/spec/queries.md. It shares no code with the node."""

import json
import operator
import re
import unicodedata
from datetime import UTC, datetime
from fractions import Fraction

RANGES = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}


def folded(text):
    kept = {"й": "й", "ї": "ї", "æ": "ae", "œ": "oe"}
    letters = "".join(
        kept.get(letter) or unicodedata.normalize("NFKD", letter)
        for letter in unicodedata.normalize("NFC", text.casefold())
    )
    return "".join(letter for letter in letters if not unicodedata.combining(letter))


def number(value):
    if isinstance(value, bool) or not isinstance(value, int | float | str):
        return None
    try:
        return Fraction(str(value))
    except ValueError:
        return None


def rank(value):
    """Return a value's class, and what it is compared by within that class."""
    if value is None:
        return 0, 0
    if isinstance(value, bool):
        return 1, value
    if number(value) is not None:
        return 2, number(value)
    if not isinstance(value, str):
        return 5, json.dumps(value, sort_keys=True, separators=(",", ":"), ensure_ascii=False)[:200]
    try:
        instant = datetime.fromisoformat(value.removesuffix(" UTC").partition("[")[0])
    except ValueError:
        return 4, folded(value)[:200]
    return 3, instant if instant.tzinfo else instant.replace(tzinfo=UTC)


def is_equal(value, operand):
    if isinstance(value, str) or isinstance(operand, str):
        return value == operand
    if isinstance(value, list | dict):
        return json.dumps(value, sort_keys=True) == json.dumps(operand, sort_keys=True)
    return rank(value) == rank(operand)


def holds(value, name, operand):
    if name == "==":
        return is_equal(value, operand)
    if name == "in":
        return any(is_equal(value, item) for item in operand)
    if name == "has":
        return isinstance(value, list) and any(is_equal(item, operand) for item in value)
    if name == "prefix":
        return isinstance(value, str) and folded(value).startswith(folded(operand))
    if rank(value)[0] != rank(operand)[0]:
        return False
    if rank(operand)[0] == 3 and len(operand) == 10:
        return RANGES[name](rank(value)[1].date(), rank(operand)[1].date())
    return RANGES[name](rank(value), rank(operand))


def is_incomparable(value, name, operand):
    return name in RANGES and rank(value)[0] not in (0, rank(operand)[0])


def uncompared_in(texts):
    """Return the count for each field that the notes or log lines `texts` report."""
    found = re.findall(r"omits ([\d,]+) records? whose '(\w+)' could not be compared", str(texts))
    return {field: int(count.replace(",", "")) for count, field in found}


class Oracle:
    """The answers for some `RecordInfo`s, which are in the order of their IDs."""

    def __init__(self, records, conditions, defaults=None, nullable=()):
        self._defaults = defaults or {}
        self._nullable = nullable
        self._records = records
        self._conditions = conditions
        self.matches = [
            record
            for record in records
            if all(holds(self.value(record, field), *test) for field, *test in conditions)
        ]

    def value(self, record, field):
        if field in self._nullable:
            return record["value"].get(field, self._defaults.get(field))
        value = record["value"].get(field)
        return self._defaults.get(field) if value is None else value

    def uncompared(self):
        """Count, for each field, the records that only incomparable values keep from matching."""
        counts = {}
        for record in self._records:
            tests = [
                (field, (self.value(record, field), *test)) for field, *test in self._conditions
            ]
            if all(holds(*test) or is_incomparable(*test) for _, test in tests):
                for field in {field for field, test in tests if is_incomparable(*test)}:
                    counts[field] = counts.get(field, 0) + 1
        return counts

    def is_refused(self):
        """Return whether a range compares dates with a month or a year."""
        for field, name, operand in self._conditions:
            classes = {rank(self.value(record, field))[0] for record in self._records}
            is_month = re.fullmatch(r"\d{4}-\d\d", str(operand))
            is_year = re.fullmatch(r"\d{4}", str(operand)) and 2 not in classes
            if name in RANGES and 3 in classes and (is_month or is_year):
                return True
        return False

    def sorted(self, order_by):
        field = order_by.lstrip("-")
        ascending = sorted(self.matches, key=lambda record: rank(self.value(record, field)))
        return ascending[::-1] if order_by.startswith("-") else ascending

    def sum(self, field):
        """Return the exact total, and the type that it is given in."""
        values = [self.value(record, field) for record in self.matches]
        terms = [value for value in values if number(value) is not None]
        types = set(map(type, terms))
        kind = str if str in types else float if float in types else int
        return sum(map(number, terms), Fraction()), kind
