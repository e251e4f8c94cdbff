"""Define what an index holds for a record, and which of its keys a condition selects. No I/O.

An index holds one *view* of one field. A selection may include records that do not match, because
keys lose information, but it never omits a match.
"""

import dataclasses
import hashlib
import unicodedata
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Final, NamedTuple

from sync.journal.content import canonical_json
from sync.records.conditions import FieldCondition, Query
from sync.records.order import (
    BOOLEAN,
    KEY_CHARS,
    NULL,
    ORDER_VERSION,
    RANGES,
    class_bounds,
    order_key,
    range_bounds,
    text_key,
)
from sync.records.search import SHOWS, search_keys

ITEMS_MAX: Final = 100  # keys of one list; this bounds a record's rows, and the time to write them
# Three keys do not stand for a value. A trigger in `schema.py` writes the first.
OUTDATED: Final = b""  # the record needs new keys, although its `change` is the same
MANY_ITEMS: Final = b"\xfe"  # stands for all items of a longer list
PRESENT: Final = b"\xff"  # the record has the field, and no other key shows that


class FieldView(StrEnum):
    VALUE = "value"  # exactly one key for each record, so that it also serves as an order
    TEXT = "text"  # for `prefix`
    ITEMS = "items"  # for `has`
    SHOWN = "shown"  # for a typed search; a record may have several keys in one selection


class KeySpan(NamedTuple):
    """The keys from `low`, up to but excluding `high`."""

    low: bytes
    high: bytes

    @classmethod
    def only(cls, key: bytes) -> KeySpan:
        return cls(key, key + b"\0")


ALL_VALUES: Final = KeySpan(NULL, MANY_ITEMS)


@dataclass(frozen=True, slots=True)
class FieldIndex:
    """An index, as `query` needs it. The field "" gives all records one key, to sort them by ID.

    The database has only the `digest`, because a field's name or default may have to be erased.
    """

    field: str
    view: FieldView
    digest: bytes
    query: Query = dataclasses.field(compare=False)

    @classmethod
    def of(cls, query: Query, name: str, view: FieldView) -> FieldIndex:
        default = query.defaults.get(name)
        keeps_null = default is not None and name in query.nullable
        # A newer Python may fold a character that this one does not know.
        versions = [ORDER_VERSION, unicodedata.unidata_version]
        text = canonical_json([name, view, default, keeps_null, *versions])
        return cls(name, view, hashlib.sha256(text.encode()).digest()[:16], query)

    def keys_of(self, fields: Mapping[str, Any]) -> set[bytes]:
        value = self.query.value_of(fields, self.field)
        keys = set()
        if self.view is FieldView.VALUE:
            keys = {order_key(value)}
        elif self.view is FieldView.TEXT and isinstance(value, str):
            keys = {text_key(value)}
        elif self.view is FieldView.ITEMS and isinstance(value, list):
            # A reader chooses the default, whose items would be stored for every record.
            items_max = 1 if fields.get(self.field) is None else ITEMS_MAX
            keys = set(map(order_key, value)) if len(value) <= items_max else {MANY_ITEMS}
        elif self.view is FieldView.SHOWN:
            is_long = isinstance(value, list) and len(value) > ITEMS_MAX
            keys = {MANY_ITEMS} if is_long else {key[:KEY_CHARS] for key in search_keys(value)}
        if self.field in fields and keys <= {NULL}:
            keys.add(PRESENT)
        return keys


class Selection(NamedTuple):
    """The records with a key of `source` in `spans`: either one range, or single keys in order.

    Only the view SHOWN mixes a range and single keys.
    """

    source: FieldIndex
    spans: list[KeySpan]


def order_index(query: Query) -> FieldIndex:
    return FieldIndex.of(query, query.order_by, FieldView.VALUE)


def selections_of(query: Query) -> list[Selection]:
    """Return selections that all contain every match. Two bounds of a field make one range."""
    by_index: dict[FieldIndex, list[KeySpan]] = {}
    of_items = []
    for condition in query.conditions:
        view, spans = _spans_of(condition)
        index = FieldIndex.of(query, condition.field, view)
        if view in {FieldView.ITEMS, FieldView.SHOWN}:  # different items may meet two conditions
            of_items.append(Selection(index, spans))
        else:
            by_index[index] = _intersection(by_index.get(index, [ALL_VALUES]), spans)
    return [*map(Selection._make, by_index.items()), *of_items]


def indexes_of(query: Query, *, is_ordered: bool) -> list[FieldIndex]:
    indexes = [selection.source for selection in selections_of(query)]
    return list(dict.fromkeys([*indexes, order_index(query)] if is_ordered else indexes))


def incomparable_spans(classes: Collection[bytes]) -> list[KeySpan]:
    """Return the keys, other than null, that ranges with operands of `classes` cannot compare."""
    if len(classes) > 1:
        return [KeySpan(BOOLEAN, MANY_ITEMS)]
    start, end = class_bounds(*classes)
    return [KeySpan(BOOLEAN, start), KeySpan(end, MANY_ITEMS)]


def _spans_of(condition: FieldCondition) -> tuple[FieldView, list[KeySpan]]:
    operand = condition.operand
    if condition.operator == SHOWS:
        start = operand.start[:KEY_CHARS]
        wholes = sorted({MANY_ITEMS, *(key[:KEY_CHARS] for key in operand.wholes)})
        return FieldView.SHOWN, [KeySpan(start, start + b"\xff"), *map(KeySpan.only, wholes)]
    if condition.operator == "prefix":
        start = text_key(operand)
        return FieldView.TEXT, [KeySpan(start, start + b"\xff")]  # UTF-8 never has this byte
    if condition.operator == "in":
        return FieldView.VALUE, [KeySpan.only(key) for key in sorted(set(map(order_key, operand)))]
    if condition.operator in RANGES:
        return FieldView.VALUE, [KeySpan(*range_bounds(condition.operator, operand))]
    only = KeySpan.only(order_key(operand))
    if condition.operator == "has":
        return FieldView.ITEMS, [only, KeySpan.only(MANY_ITEMS)]
    return FieldView.VALUE, [only]


def _intersection(first: list[KeySpan], second: list[KeySpan]) -> list[KeySpan]:
    if len(first) > 1 and len(second) > 1:  # both have single keys
        return sorted(set(first) & set(second))
    overlaps = (KeySpan(max(a.low, b.low), min(a.high, b.high)) for a in first for b in second)
    return [span for span in overlaps if span.low < span.high]
