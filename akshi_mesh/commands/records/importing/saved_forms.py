"""Recognize what a spreadsheet makes of a value when it opens a CSV file and saves it again.

It takes any text for a number, a date or a boolean if it can, and saves what it displays. Each such
form has less information than the value, or the same. A cell with more, such as a new leading zero,
is an edit.
"""

import json
import re
import unicodedata
from decimal import Decimal
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:  # mypy knows the SDK's modules by their top-level names
    from akshi_schema.cell_readings import BOOLEANS, MONTHS, date_readings
else:
    from sandbox.sdk.python.akshi_schema.cell_readings import BOOLEANS, MONTHS, date_readings

_CHARS_MAX: Final = 80  # a spreadsheet leaves longer text alone
_DIGITS_KEPT: Final = 15
_DIGITS_SHOWN_MIN: Final = 9  # Excel's default format shows 11 characters of a fraction
_EXPONENT_DIGITS_SHOWN: Final = 6  # by the default format, which drops trailing zeros
_NUMBER: Final = re.compile(r"[+-]?[0-9]+(?:[.,][0-9]+)?(?:[eE][+-]?[0-9]{1,3})?")
_SAVED_NUMBER: Final = re.compile(r"-?(?:0|[1-9][0-9]*)(?:[.,][0-9]*[1-9])?")
SCIENTIFIC: Final = re.compile(r"-?[0-9](?:[.,][0-9]+)?[eE][+-][0-9]{2,3}")
_ISO_DAY: Final = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}")
_CLOCK: Final = re.compile(r"([0-9]{1,2}):([0-9]{2})(?::([0-9]{2}))?")
_ZONE: Final = re.compile(r"[Z+-]")
_TWO_PARTS: Final = re.compile(r"([0-9]{1,4}|[a-z]{3,9})[-/. ]{0,2}([0-9]{1,4}|[a-z]{3,9})")


def is_exported_form(text: str, stored: object) -> bool:
    """Return whether `text` is what an export writes for a value, in a column of any type."""
    if isinstance(stored, str) and text.strip() == stored.strip():
        return True
    return text == ("" if stored is None else json.dumps(stored, ensure_ascii=False))


def is_saved_form(cell: str, stored: object) -> bool:
    """Return whether a spreadsheet could have saved `stored` as `cell`.

    >>> is_saved_form("7.31235E+12", "7312345678901"), is_saved_form("01234", "1234")
    (True, False)
    """
    original = stored if isinstance(stored, str) else json.dumps(stored)
    if "\r" in original or "\r" in cell or "\0" in original:  # an export replaces NUL
        return original.replace("\0", "\ufffd").strip().splitlines() == cell.strip().splitlines()
    if not cell.isascii() and cell != original == unicodedata.normalize("NFC", cell):
        return True
    text = cell.strip().lower()
    original = original.strip().lower()
    if max(len(text), len(original)) > _CHARS_MAX:
        return False
    if original in {"true", "false"}:
        is_translated = text not in {"yes", "no", "1", "0"}
        return cell.isupper() and is_translated and BOOLEANS.get(text) == (original == "true")
    if _NUMBER.fullmatch(original) and _NUMBER.fullmatch(text):
        return "e" not in cell and _is_same_number(text, Decimal(original.replace(",", ".")))
    if _ISO_DAY.match(original):
        return _is_same_time(text, original)
    return _is_same_clock(text, original) or _is_made_a_date(text, original)


def _is_same_number(text: str, original: Decimal) -> bool:
    is_scientific = bool(SCIENTIFIC.fullmatch(text))
    if not (is_scientific or _SAVED_NUMBER.fullmatch(text)):
        return False
    saved = Decimal(text.replace(",", "."))
    _, digits, exponent = saved.as_tuple()
    error = abs(saved - original)
    shown = sum(map(str.isdigit, text))
    if is_scientific and len(digits) != 3:  # three digits are the scientific format, 0.00E+00
        exponent = min(int(exponent), saved.adjusted() + 1 - _EXPONENT_DIGITS_SHOWN)
    if is_scientific or (int(exponent) < 0 and shown >= _DIGITS_SHOWN_MIN):
        return 2 * error <= Decimal(1).scaleb(int(exponent))
    # Excel replaces the further digits of a long integer by zeros, and LibreOffice rounds them.
    is_cut = len(digits) > _DIGITS_KEPT and not any(digits[_DIGITS_KEPT:])
    return not error or (is_cut and error < 10 ** (len(digits) - _DIGITS_KEPT))


def _is_same_time(text: str, original: str) -> bool:
    days, clock = date_readings(text)
    original_days, original_clock = date_readings(original)
    if original_days.get("") not in days.values():
        return False
    if _ZONE.search(clock) or _ZONE.search(original_clock):  # a spreadsheet leaves it as text
        return clock == original_clock
    if clock and text.count(":") == 1:  # the default format has no seconds
        return clock[:5] == (original_clock or "00:00")[:5]
    return (clock or "00:00:00") == (original_clock or "00:00:00")


def _is_same_clock(text: str, original: str) -> bool:
    saved = _CLOCK.fullmatch(text)
    given = _CLOCK.fullmatch(original)
    if not (saved and given):
        return False
    return list(map(int, saved.groups("0"))) == list(map(int, given.groups("0")))


def _is_made_a_date(text: str, original: str) -> bool:
    """Return whether a code such as 1-2, 2027-03 or SEPT2 has become 2-Jan, Mar-27 or 2-Sep."""
    saved = _TWO_PARTS.fullmatch(text)
    given = _TWO_PARTS.fullmatch(original)
    if not (saved and given) or original.isdigit() or MONTHS.keys().isdisjoint(saved.groups()):
        return False
    numbers = [
        sorted(int(part) % 100 if part.isdigit() else MONTHS.get(part, -1) for part in parts)
        for parts in (saved.groups(), given.groups())
    ]
    return text != original and "-" in text and numbers[0] == numbers[1]
