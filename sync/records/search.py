"""Match values against what a person types into a table's search box, without I/O.

A person sees "10", and not whether it is a number, text or an item of a list. So the typed text is
read in every plausible way, and a column may mix all these types.

Both sides become keys. A value matches if it has a key that starts with `start`, or
that is among the `wholes`. An index holds the same keys, with long ones shortened.

Amounts are stored as decimal text, and look like any other number in a table. So they match only as
a whole: "1" finds "1.00", but not "14.10". A leading zero marks a code, which matches like text.

A record does not store the type that it was imported with, so "69001" may be an amount or a postal
code. The column decides: plain digits are an amount if any text in the column has a fraction.
"""

import json
import re
import unicodedata
from collections.abc import Iterator
from typing import Any, Final, NamedTuple, Self

from sync.records.order import NUMBER, TEXT, fold, number_of, order_key

SHOWS: Final = "shows"  # the operator of such a condition, which `find` does not accept
_BOOLEANS: Final = {"yes": True, "no": False, "true": True, "false": False}
_FILE_KEYS: Final = {"name", "media_type", "size_bytes", "sha256"}
_SELECTORS: Final = re.compile(
    r"[\u034f\u17b4\u17b5\u180b-\u180f\ufe00-\ufe0f\U000e0100-\U000e01ef]"
)
_ITEM: Final = b"\x07"  # starts the key of a list's text item, after all classes of `order.py`
_CODE: Final = re.compile(r"0[0-9]")
# Numbers with a decimal comma and with a decimal point. "1,200" is both.
_COMMA_NUMBER: Final = re.compile(r"-?(?:[0-9]+|[0-9]{1,3}(?:[. '][0-9]{3})+)(?:,[0-9]+)?")
_POINT_NUMBER: Final = re.compile(r"-?[0-9]{1,3}(?:[, '][0-9]{3})+(?:\.[0-9]+)?")


class TypedSearch(NamedTuple):
    """The keys that a typed text selects."""

    start: bytes
    wholes: frozenset[bytes]
    is_shortened: bool
    has_decimals: bool

    @classmethod
    def of(cls, typed: str, *, has_decimals: bool = False) -> Self:
        """Read `typed`. `has_decimals` says that the column has text such as "14.10"."""
        text = _plain(typed)
        wholes = {_ITEM + text.encode()}
        if text in _BOOLEANS:
            wholes.add(order_key(_BOOLEANS[text]))
        wholes.update(key for key in map(order_key, _spellings(text)) if key.startswith(NUMBER))
        start = _plain(typed.removesuffix("…") or typed)  # a table shortens a long cell
        return cls(TEXT + start.encode(), frozenset(wholes), typed.endswith("…"), has_decimals)

    def matches(self, value: Any) -> bool:
        if _spells_number(value) and ("." in value or self.has_decimals) and not self.is_shortened:
            return order_key(value) in self.wholes
        return any(key in self.wholes or key.startswith(self.start) for key in search_keys(value))


def search_keys(value: Any) -> Iterator[bytes]:
    """Yield the keys under which a JSON value is found. Null has none."""
    if isinstance(value, dict) and value.keys() == _FILE_KEYS:
        value = value["name"]
    if isinstance(value, str):
        yield TEXT + _plain(value).encode()
    elif isinstance(value, list | dict):
        yield TEXT + _plain(json.dumps(value, ensure_ascii=False)).encode()
    for item in value if isinstance(value, list) else [value]:
        if isinstance(item, int | float):
            yield order_key(item)
        elif isinstance(item, str):
            if isinstance(value, list):
                yield _ITEM + _plain(item).encode()
            if item[-1:].isdigit() and (key := order_key(item)).startswith(NUMBER):
                yield key  # an import stores amounts as decimal text


def _spells_number(value: Any) -> bool:
    return isinstance(value, str) and number_of(value) is not None and not _CODE.match(value)


def _plain(text: str) -> str:
    """Return `text` as a page shows it, without case and accents.

    A page collapses whitespace, and shows invisible characters as escapes.
    """
    if not text.isprintable():
        text = "".join(char if _is_drawn(char) else _escaped(char) for char in text)
    if not text.isascii():
        text = _SELECTORS.sub(lambda found: _escaped(found[0]), text)
    return " ".join(fold(text).split())


def _is_drawn(char: str) -> bool:
    return char.isprintable() or char in "\n\t" or unicodedata.category(char) == "Zs"


def _escaped(char: str) -> str:
    return char.encode("unicode_escape").decode()


def _spellings(text: str) -> Iterator[str]:
    """Yield the ways to write `text` that may be a number in JSON."""
    yield text
    if number_of(text) is not None:
        return  # a table shows numbers in this form, so 1.125 does not also mean 1125
    if _COMMA_NUMBER.fullmatch(text):
        yield re.sub("[. ']", "", text).replace(",", ".")
    if _POINT_NUMBER.fullmatch(text):
        yield re.sub("[, ']", "", text)
