"""Map a JSON value to bytes that sort as a user expects. Spec: docs/spec/queries.md.

JSON has no decimals or dates, so programs store them as text. If such text sorted as text, "9.50"
would follow "25.00", and each query would have to name the types of its fields. So a value's class
follows from the value alone, and is the first byte of its key.

A key loses information: "Émile" and "emile" have the same one, and so do "9.50" and 9.5. Keys
decide ranges and the order, but not equality.
"""

import re
import unicodedata
from datetime import date
from decimal import Decimal
from typing import Final

from sync.journal.content import canonical_json

ORDER_VERSION: Final = 2  # raise it when any value gets another key, so that indexes are rebuilt
RANGES: Final = ("<", "<=", ">", ">=")
KEY_CHARS: Final = 200  # an index and a cursor hold the key, so only the start of a text counts

NULL: Final = b"\x01"
BOOLEAN: Final = b"\x02"
NUMBER: Final = b"\x03"
INSTANT: Final = b"\x04"
TEXT: Final = b"\x05"
CONTAINER: Final = b"\x06"

# An exponent needs its sign, as Python's `Decimal` writes it, so that "12e45" stays an identifier.
_DECIMAL: Final = re.compile(r"-?[0-9]+(?:\.[0-9]+)?(?:[eE][+-][0-9]{1,4})?")
_INSTANT: Final = re.compile(
    r"[0-9]{4}-[0-9]{2}-[0-9]{2}"
    r"(?:[T ]([01][0-9]|2[0-3]):([0-5][0-9])(?::([0-5][0-9])(?:\.([0-9]{1,9}))?)?"
    # PostgreSQL writes "+00", BigQuery " UTC", and Go " +0000 UTC". Java names the zone after the
    # offset, as in RFC 9557.
    r"(?:(?: \+0000)? UTC"
    r"|(?:Z| ?([+-])([01][0-9]|2[0-3])(?::?([0-5][0-9])(?::([0-5][0-9]))?)?)"
    r"(?:\[[!A-Za-z0-9_/+:=.-]{1,64}\]){0,2})?)?"
)
DATE_CHARS: Final = len("2030-01-31")
_DAY: Final = 86_400 << 32  # in an instant's key, whose last 4 bytes are nanoseconds
_EXPONENT_BIAS: Final = 1 << 15
_INVERTED: Final = bytes(range(255, -1, -1))
# Other combining marks are vowels or change a consonant, as in Hindi and Japanese, so they stay.
# Unicode does not decompose a letter with a stroke, or these ligatures.
_UNACCENTED: Final = (
    dict.fromkeys(range(0x300, 0x370))
    | str.maketrans("øłđðħ\u0131", "olddhi")
    | {ord("æ"): "ae", ord("œ"): "oe", ord("þ"): "th"}
)
# Unicode decomposes these, but they are letters of their own in every alphabet that has them.
_OWN_LETTERS: Final = {unicodedata.normalize("NFD", letter): letter for letter in "йї"}


def order_key(value: object) -> bytes:
    """Return the key of a JSON value.

    >>> sorted(["Zed", 25, "Émile", "9.50", None, "2030-01-31"], key=order_key)
    [None, '9.50', 25, '2030-01-31', 'Émile', 'Zed']
    """
    if isinstance(value, str) and (instant := _instant_key(value)):
        return instant
    if value is None:
        return NULL
    if isinstance(value, bool):
        return BOOLEAN + bytes([value])
    if (number := number_of(value)) is not None:
        return NUMBER + _number_bytes(number)
    if isinstance(value, str):
        return text_key(value)
    return CONTAINER + canonical_json(value)[:KEY_CHARS].encode()


def class_bounds(key: bytes) -> tuple[bytes, bytes]:
    """Return the first key of the class of `key`, and the first key beyond that class."""
    return key[:1], bytes([key[0] + 1])


def is_bare_date(value: object) -> bool:
    """Return whether `value` is a date without a time."""
    return isinstance(value, str) and len(value) == DATE_CHARS and bool(_instant_key(value))


def range_bounds(operator: str, operand: object) -> tuple[bytes, bytes]:
    """Return the first key for which a range may hold, and the first key beyond those.

    The bounds are exact, except for a bare date. That is compared with the date that a value
    spells, which its key does not show. An offset is less than a day, so a day's margin suffices.
    """
    key = order_key(operand)
    start, end = class_bounds(key)
    if is_bare_date(operand):
        days = {"<": 1, "<=": 2, ">": 0, ">=": -1}[operator]
        edge = (int.from_bytes(key) + days * _DAY).to_bytes(len(key))
    else:
        edge = key + b"\0" if operator in ("<=", ">") else key
    return (start, edge) if operator.startswith("<") else (edge, end)


def text_key(text: str) -> bytes:
    """Return the key that `text` has as text, even if it spells a number or a date."""
    return TEXT + fold(text)[:KEY_CHARS].encode()


def fold(text: str) -> str:
    """Return `text` without case and accents."""
    if text.isascii():
        return text.lower()
    caseless = unicodedata.normalize("NFKD", text).casefold()
    decomposed = unicodedata.normalize("NFKD", caseless)
    for parts, letter in _OWN_LETTERS.items():
        decomposed = decomposed.replace(parts, letter)
    return decomposed.translate(_UNACCENTED)


def number_of(value: object) -> Decimal | None:
    """Return the value of a number or of decimal text. A float counts as its digits in JSON."""
    if isinstance(value, str):
        return Decimal(value) if len(value) <= KEY_CHARS and _DECIMAL.fullmatch(value) else None
    if isinstance(value, int | float) and not isinstance(value, bool):
        return Decimal(repr(value))
    return None


def _number_bytes(number: Decimal) -> bytes:
    """Encode the sign, the exponent of the first digit, and the digits without trailing zeros."""
    if not number:
        return b"\x02"
    digits = f"{number:e}".partition("e")[0].lstrip("-").replace(".", "").rstrip("0").encode()
    magnitude = (number.adjusted() + _EXPONENT_BIAS).to_bytes(2) + digits
    if not number.is_signed():
        return b"\x03" + magnitude
    # The last byte puts -1.2 after -1.25 and -1.205, because it exceeds every inverted digit.
    return b"\x01" + magnitude.translate(_INVERTED) + b"\xff"


def _instant_key(text: str) -> bytes | None:
    """Encode the seconds in UTC and the nanoseconds. A scan calls this for every record."""
    match = _INSTANT.fullmatch(text)
    if match is None:
        return None
    try:
        utc_s = 86_400 * date.fromisoformat(text[:DATE_CHARS]).toordinal()
    except ValueError:
        return None
    if len(text) == DATE_CHARS:
        return INSTANT + (utc_s << 32).to_bytes(9)
    hour, minute, second, fraction, sign, offset_hour, offset_minute, offset_second = match.groups(
        "0"
    )
    utc_s += 3_600 * int(hour) + 60 * int(minute) + int(second)
    offset_s = 3_600 * int(offset_hour) + 60 * int(offset_minute) + int(offset_second)
    utc_s += offset_s if sign == "-" else -offset_s
    return INSTANT + utc_s.to_bytes(5) + int(fraction.ljust(9, "0")).to_bytes(4)
