"""Check a query's arguments, and decide which records match it. Spec: docs/spec/queries.md.

`Query.matches` is the only definition of a match. An index merely proposes candidates for it.
"""

import base64
import hashlib
import json
from collections.abc import Callable, Hashable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import lru_cache
from operator import ge, gt, le, lt
from typing import Any, Final, NamedTuple, Self

from sync.errors import JournalError
from sync.journal.content import canonical_json
from sync.records.order import (
    DATE_CHARS,
    INSTANT,
    KEY_CHARS,
    NULL,
    RANGES,
    fold,
    is_bare_date,
    order_key,
    range_bounds,
)
from sync.records.patch import FieldValue, is_field_name
from sync.records.search import SHOWS, TypedSearch

CONDITIONS_MAX: Final = 32  # each is tested on every candidate
OPERANDS_MAX: Final = 1_000  # values in all `in` conditions of a query; each is an index lookup
QUERY_CHARS_MAX: Final = 256 << 10  # of a query's JSON, which is folded on the event loop
DEFAULT_BYTES_MAX: Final = 512  # of JSON; it is folded and indexed for each record that lacks it
CACHED_KEYS: Final = 1_024  # at most 2 MB for each query
_NUMBERS: Final = (int, float)
_COMPARISONS: Final = {"<": lt, "<=": le, ">": gt, ">=": ge}
OPERATORS: Final = ("==", *RANGES, "in", "prefix", "has")


class FieldCondition(NamedTuple):
    """A checked condition. `holds` takes the field's value, which is None if it is missing."""

    field: str
    operator: str
    operand: Any
    holds: Callable[[Any], bool]


class SortPlace(NamedTuple):
    """Where a record sorts. `id` is its ID as it is shown, made unique if that is redacted."""

    key: bytes
    id: str


class FindCursor(NamedTuple):
    """The position at which the first page was read, and the last place that has been passed."""

    position: str
    place: SortPlace


@dataclass(frozen=True, slots=True)
class Query:
    """Conditions that must all hold, and an order.

    Attributes:
        order_by: A field, or empty to sort by ID.
        defaults: The values that stand for missing or null fields.
        nullable: The fields in which null stays null, although they have a default.
        digest: Identifies the query in its cursors.
        key_of: `order_key`, with a cache that lasts as long as the query.
        conflicts: Selects only the records with a conflict.
        ranges: The JSON {LOG: [[START, STOP]]}, to select only records with a patch in these.
    """

    journal: str
    conditions: tuple[FieldCondition, ...]
    order_by: str
    is_descending: bool
    defaults: Mapping[str, Any]
    nullable: frozenset[str]
    digest: str
    key_of: Callable[[Any], bytes]
    conflicts: bool = False
    ranges: str | None = None

    @classmethod
    def of(
        cls,
        journal: str,
        conditions: Sequence[object] = (),
        *,
        order_by: str = "",
        defaults: Mapping[str, object] | None = None,
        nullable: Sequence[str] = (),
    ) -> Self:
        """Check a caller's arguments, which are JSON data. Raises JournalError."""
        if len(conditions) > CONDITIONS_MAX:
            raise JournalError(
                f"could not run a query with {len(conditions):,} conditions",
                hint=f"use at most {CONDITIONS_MAX}",
            )
        triples = [_checked_triple(condition) for condition in conditions]
        if sum(len(operand) for _, name, operand in triples if name == "in") > OPERANDS_MAX:
            raise JournalError(
                f"could not run a query whose `in` lists have more than {OPERANDS_MAX:,} values",
                hint="split it into several queries",
            )
        field = order_by[1:] if order_by.startswith(("-", "+")) else order_by
        is_descending = order_by.startswith("-")
        used = {name for name, _, _ in triples} | {field and check_field(field)}
        checked = {
            check_field(name): _checked_default(name, value)
            for name, value in (defaults or {}).items()
        }
        keeps_null = frozenset(map(check_field, nullable))
        relevant = {name: [checked[name], name in keeps_null] for name in used & checked.keys()}
        text = canonical_json([journal, triples, field, is_descending, relevant])
        if len(text) > QUERY_CHARS_MAX:
            raise JournalError(
                f"could not run a query of {len(text):,} characters",
                hint=f"keep its values below {QUERY_CHARS_MAX:,} characters in all",
            )
        key_of = _cached_order_key()
        tests = tuple(FieldCondition(*triple, _test_of(*triple[1:], key_of)) for triple in triples)
        digest = hashlib.sha256(text.encode()).hexdigest()[:16]
        return cls(journal, tests, field, is_descending, checked, keeps_null, digest, key_of)

    @classmethod
    def of_search(
        cls, journal: str, field: str, text: str, *, order_by: str = "", has_decimals: bool = False
    ) -> Self:
        """Return the query for a typed search (`search.py`). Without `text`, all records match."""
        if not text:
            return cls.of(journal, order_by=order_by)
        query = cls.of(journal, [(field, "prefix", text)], order_by=order_by)
        search = TypedSearch.of(text, has_decimals=has_decimals)
        condition = FieldCondition(field, SHOWS, search, search.matches)
        return replace(query, conditions=(condition,), digest=f"{SHOWS}:{query.digest}")

    @property
    def fields(self) -> set[str]:
        """The fields of the conditions and of the order."""
        return {self.order_by, *(condition.field for condition in self.conditions)} - {""}

    @property
    def selects_rows(self) -> bool:
        """Whether it has a condition that SQL tests on each row, and that `matches` does not."""
        return self.conflicts or self.ranges is not None

    def value_of(self, fields: Mapping[str, Any], name: str) -> Any:
        value = fields.get(name)
        if value is not None or (name in self.nullable and name in fields):
            return value
        return self.defaults.get(name)

    def matches(self, fields: Mapping[str, Any]) -> bool:
        for condition in self.conditions:
            if not condition.holds(self.value_of(fields, condition.field)):
                return False
        return True

    def place_of(self, fields: Mapping[str, Any], key_id: str) -> SortPlace:
        key = order_key(self.value_of(fields, self.order_by)) if self.order_by else NULL
        return SortPlace(key, key_id)

    def follows(self, place: SortPlace, other: SortPlace) -> bool:
        return place < other if self.is_descending else place > other

    def cursor_text(self, cursor: FindCursor) -> str:
        items = [self.digest, cursor.position, cursor.place.key.hex(), cursor.place.id]
        return base64.urlsafe_b64encode(json.dumps(items).encode()).decode()

    def parse_cursor(self, text: str) -> FindCursor:
        """Parse the `after` of an earlier page of this query. Raises JournalError."""
        why = "it is not the `after` of a page that `find` returned"
        with suppress(ValueError, RecursionError):
            match json.loads(base64.urlsafe_b64decode(text)):
                case [str(digest), str(position), str(key), str(key_id)]:
                    (position + key_id).encode()  # raises ValueError for a lone surrogate
                    if digest == self.digest:
                        return FindCursor(position, SortPlace(bytes.fromhex(key), key_id))
                    why = "it belongs to a query with other conditions, defaults or another order"
        raise JournalError(
            f"could not continue after this cursor: {why}",
            hint="repeat the query unchanged with its own cursor, or start again without `after`",
        )


def check_field(name: object) -> str:
    if not (isinstance(name, str) and is_field_name(name)):
        why = "expected 1 to 64 printable characters that do not start with _"
        raise JournalError(f"invalid field name {name!r:.80}: {why}")
    return name


def _checked_value(field: str, value: object) -> Any:
    try:
        return json.loads(FieldValue.of(value).text)
    except (ValueError, TypeError, RecursionError) as failure:
        raise JournalError(f"invalid value for the field {field!r}: {failure}") from failure


def _checked_default(field: str, value: object) -> Any:
    default = _checked_value(field, value)
    if len(canonical_json(default).encode()) > DEFAULT_BYTES_MAX:
        raise JournalError(
            f"could not run a query: the default of {field!r} exceeds {DEFAULT_BYTES_MAX} bytes",
            hint="shorten it, or query without a class or `defaults`",
        )
    return default


def _checked_triple(condition: object) -> tuple[str, str, Any]:
    if not (isinstance(condition, list | tuple) and len(condition) == 3):
        raise JournalError(
            f"invalid condition {condition!r:.80}: expected a field, an operator and a value",
            hint='write it like ["qty", "<", 5]',
        )
    field, name, given = condition
    check_field(field)
    if name not in OPERATORS:
        raise JournalError(
            f"unknown operator {name!r:.80} in the condition on {field!r}",
            hint=f"use one of: {' '.join(OPERATORS)}",
        )
    operand = _checked_value(field, given)
    expected = None
    if name == "in" and not isinstance(operand, list):
        expected = "a list of values"
    elif name == "prefix" and not isinstance(operand, str):
        expected = "text"
    elif name in RANGES and (operand is None or isinstance(operand, list | dict)):
        expected = "a number, a date, text or a boolean"
    if expected:
        shown = canonical_json(operand)
        raise JournalError(
            f"invalid condition on {field!r}: `{name}` needs {expected}, not {shown:.80}"
        )
    return field, name, operand


def _cached_order_key() -> Callable[[Any], bytes]:
    """Return `order_key` with a cache for one query, so that it keeps no value for longer.

    Both bounds of a range need the key of the same value, and dates and amounts often repeat.
    """
    cached = lru_cache(CACHED_KEYS, typed=True)(order_key)

    def key_of(value: Any) -> bytes:
        is_small = len(value) <= KEY_CHARS if isinstance(value, str) else type(value) in _NUMBERS
        return cached(value) if is_small else order_key(value)

    return key_of


def _test_of(name: str, operand: Any, key_of: Callable[[Any], bytes]) -> Callable[[Any], bool]:
    if name in RANGES and is_bare_date(operand):
        # 08:00+09:00 on the 31st is on the 31st for whoever wrote it, although not in UTC.
        compare = _COMPARISONS[name]
        return lambda value: (
            key_of(value).startswith(INSTANT) and compare(value[:DATE_CHARS], operand)
        )
    if name in RANGES:
        low, high = range_bounds(name, operand)
        return lambda value: low <= key_of(value) < high
    if name == "prefix":
        start = fold(operand)
        return lambda value: isinstance(value, str) and fold(value).startswith(start)
    wanted = set(map(_identity, operand if name == "in" else [operand]))
    if name == "has":
        return lambda value: (
            isinstance(value, list) and not wanted.isdisjoint(map(_identity, value))
        )
    return lambda value: _identity(value) in wanted


def _identity(value: Any) -> Hashable:
    """Return what exact equality compares. 1 equals 1.0, but neither True nor "1"."""
    if isinstance(value, str):
        return value
    if isinstance(value, list | dict):
        return (canonical_json(value),)
    return order_key(value)
