"""Parse the amounts, dates and booleans in table cells, in the formats of many countries.

This is the only parser of cells. It serves record imports, typed agents and the assistant.

A cell such as "1,234" or "03/04/2026" is ambiguous. The parser does not guess, but returns every
*reading*, keyed by the convention that it assumes. The cell's column then decides: see
`cell_columns.py`.
"""

import re
from contextlib import suppress
from datetime import date, datetime, timedelta
from functools import lru_cache

_AMOUNT_CHARS_MAX = 400  # a float has up to 309 digits
_DATE_CHARS_MAX = 80
_SYMBOL = r"[A-Z]{0,2}[$¢-¥֏৳฿\u20a0-\u20c0]|kr\.?|zł|Kč|Fr\.?|Ft|円|元"
_UNIT = rf"{_SYMBOL}|[A-Z]{{3}}"
# Codes from ISO 4217, without the rare ones and those that are also words, such as ALL and BOB.
_CODES = frozenset(
    re.findall(
        r"\w+",
        "AED ARS AUD BDT BGN BRL CAD CHF CLP CNY COP CZK DKK DZD EGP EUR GBP GHS HKD HUF IDR ILS "
        "INR ISK JPY KES KRW KWD KZT LKR MXN MYR NGN NOK NPR NZD PHP PKR PLN QAR RON RSD RUB SAR "
        "SEK SGD THB TND TRY TWD TZS UAH UGX USD UYU VND XAF XOF ZAR",
    )
)
# Digits with an optional currency and sign on either side: "-$5", "$(5.00)", "5,- €", "5.00 DR".
_AMOUNT = re.compile(
    rf"(?P<before>[-+(]?) ?(?P<unit>{_UNIT})? ?(?P<inner>[-+(]?) ?"
    r"(?P<digits>[.,]?\d(?:[\d.,' ]*\d)?)(?P<power>[eE][-+]?\d\d?)?(?:[.,]--?)?"
    rf"(?P<close>\)?) ?(?P<late_unit>{_UNIT})? ?(?P<after>[-+)]|DR|CR|S|H)?"
)
# The accounting format shows zero as a dash. Without a currency, a dash may also mean "unknown".
_ZERO = re.compile(rf"(?P<unit>{_UNIT}) ?-|-(?:,--)? ?(?P<late_unit>{_UNIT})")
_PLAIN_AMOUNT = re.compile(r"-?[0-9]{1,20}(?:(?P<mark>[.,])[0-9]{1,2})?")
_SIGNS = {"": "", "+": "", "-": "-", "()": "-"}
# Banks also mark credits and debits with CR and DR, or in German with H (Haben) and S (Soll).
_BANK_SIGNS = _SIGNS | {"CR": "", "H": "", "DR": "-", "S": "-"}
_CODE_OF_SYMBOL = {"€": "EUR", "£": "GBP"}
_FULL_WIDTH = {code + 0xFEE0: code for code in range(0x21, 0x7F)}
# Maps typographic minus signs, apostrophes and full-width characters to their plain forms.
_PLAIN = str.maketrans("\u2212\u2013\u2019\uffe5", "--'¥") | _FULL_WIDTH
# A pattern for each decimal mark.
_NUMBERS = {
    mark: re.compile(
        r"(?P<whole>\d*"
        rf"|[1-9]\d?\d?({separator}\d\d\d)+"  # 1,234,567
        rf"|[1-9]\d?\d?({separator}\d\d)+{separator}\d\d\d)"  # 12,34,567, as in India
        rf"([{mark}](?P<fraction>\d+))?"
    )
    for mark, separator in ((".", "[,' ]"), (",", "[.' ]"))
}
_MONTH_NAMES = (
    ("january", "januar"),
    ("february", "februar"),
    ("march", "marz", "märz", "mrz"),
    ("april",),
    ("may", "mai"),
    ("june", "juni"),
    ("july", "juli"),
    ("august",),
    ("september",),
    ("october", "oktober"),
    ("november",),
    ("december", "dezember"),
)
# Month numbers by English and German name, and by each prefix of three or more letters.
MONTHS = {
    name[:length]: number
    for number, spellings in enumerate(_MONTH_NAMES, 1)
    for name in spellings
    for length in range(3, len(name) + 1)
}
_WEEKDAYS = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
_CENTURY_START = 1969  # of two-digit years, as in POSIX
_SERIAL_START = datetime(1899, 12, 30)
# Five digits cover 1927 to 2173. Fewer are more likely a year or a count.
SERIAL = re.compile(r"[1-9][0-9]{4}(?:[.,][0-9]{1,20})?")
_CLOCK = re.compile(
    r"[T ]([0-9]{1,2}):([0-9]{2})(?::([0-9]{2})([.,][0-9]{1,9})?)?"
    r"(?: ?([ap])\.?m\.?)?(?: ?(Z|UTC|GMT|[+-][0-9]{2}(?::?[0-9]{2})?))?\Z",
    re.IGNORECASE,
)
_ORDINAL = re.compile(r"(?<=[0-9])(?:st|nd|rd|th)\b")
_DATE_PART = re.compile(r"[0-9]+|[^-/.,0-9 年月日]+")
# A spreadsheet saves booleans in the language of its menus.
_TRUE = "true yes 1 wahr vrai verdadero verdadeiro vero waar sant sann sand tosi prawda истина"
_FALSE = "false no 0 falsch faux falso onwaar falskt usann falsk epätosi fałsz ложь"
BOOLEANS = dict.fromkeys(_TRUE.split(), True) | dict.fromkeys(_FALSE.split(), False)


def amount_readings(cell: str, *, has_bank_signs: bool = False) -> tuple[dict[str, str], str]:
    """Return a cell's possible values, keyed by decimal mark, and its currency or "".

    A value is text for `Decimal` or `float`, with the cell's own digits. A cell that is not an
    amount has no values. `has_bank_signs` also reads "5.00 DR", which elsewhere may be a unit.

    >>> amount_readings("1,234"), amount_readings("($1,200.50)"), amount_readings("3 kg")
    (({'.': '1234', ',': '1.234'}, ''), ({'.': '-1200.50'}, '$'), ({}, ''))
    """
    if plain := _PLAIN_AMOUNT.fullmatch(cell):  # most cells, at a fraction of the cost
        marks = [plain["mark"]] if plain["mark"] else list(_NUMBERS)  # an integer fits either mark
        return dict.fromkeys(marks, cell.replace(",", ".")), ""
    if len(cell) > _AMOUNT_CHARS_MAX:
        return {}, ""
    text = " ".join(cell.translate(_PLAIN).split())
    if (zero := _ZERO.fullmatch(text)) and is_currency(unit := zero["unit"] or zero["late_unit"]):
        return dict.fromkeys(_NUMBERS, "0"), currency(unit)
    found = _AMOUNT.fullmatch(text)
    if found is None or _is_label(found) or not found["digits"].isascii():
        return {}, ""
    signs = "".join(found[key] or "" for key in ("before", "inner", "close", "after"))
    sign = (_BANK_SIGNS if has_bank_signs else _SIGNS).get(signs)
    if sign is None:  # several signs, or an unmatched parenthesis
        return {}, ""
    readings = {}
    for mark, pattern in _NUMBERS.items():
        number = pattern.fullmatch(found["digits"])
        # Thousands are separated in one way, and not at all before an exponent.
        separators = set(number["whole"]) - set("0123456789") if number else set()
        if number and len(separators) <= (0 if found["power"] else 1):
            whole = re.sub(r"\D", "", number["whole"]) or "0"
            fraction = f".{number['fraction']}" if number["fraction"] else ""
            readings[mark] = f"{sign}{whole}{fraction}{found['power'] or ''}"
    return readings, currency(found["unit"] or found["late_unit"] or "")


def is_whole_amount(reading: str) -> bool:
    return not reading.partition(".")[2].strip("0")


def _is_label(amount: re.Match[str]) -> bool:
    """Return whether a match of `_AMOUNT` is really a label, such as "INV-1001" or "2026 JAN".

    An unknown code may be a rare currency, as in "BTC 0.5" and "100 XPF". It is a label if it comes
    before a plain integer, or names a month.
    """
    unit = amount["unit"] or amount["late_unit"]
    if not unit or is_currency(unit):
        return False
    is_prefix = amount["unit"] is not None
    return (is_prefix and amount["digits"].isdigit()) or unit.lower() in MONTHS


@lru_cache
def currency(unit: str) -> str:
    """Return one spelling for a currency's symbol and its code, where the symbol is unambiguous."""
    code = unit.translate(_PLAIN).rstrip(".").upper()
    return code if code in _CODES else _CODE_OF_SYMBOL.get(unit, unit)


def is_currency(cell: str) -> bool:
    """Return whether a cell is a known currency code or symbol, without an amount."""
    return currency(cell) in _CODES or re.fullmatch(_SYMBOL, cell) is not None


def is_value(cell: str) -> bool:
    """Return whether a cell is an amount or a date, and so not a name. A year is a name."""
    is_year = re.fullmatch(r"(19|20)\d\d", cell)  # a header, as in a budget with a column per year
    is_amount = amount_readings(cell, has_bank_signs=True)[0]
    return not is_year and bool(is_amount or date_readings(cell)[0])


def date_readings(cell: str, *, has_serials: bool = False) -> tuple[dict[str, date], str]:
    """Return a cell's possible days, and its time of day as ISO text or "".

    The days are keyed by their order, such as "dmy", or by "" if that is evident. `has_serials`
    also reads a spreadsheet's count of days, which suits only a cell that must be a date.
    """
    if has_serials and SERIAL.fullmatch(cell.strip()):
        seconds = round(float(cell.replace(",", ".")) * 86_400)
        time = _SERIAL_START + timedelta(seconds=seconds)
        return {"": time.date()}, time.time().isoformat()
    if len(cell) > _DATE_CHARS_MAX:
        return {}, ""
    text = " ".join(cell.translate(_PLAIN).split())
    found = _CLOCK.search(text)
    if found is None:
        return _days(text), ""
    clock = _clock(found)
    return _days(text[: found.start()]) if clock else {}, clock


def _clock(found: re.Match[str]) -> str:
    """Return a time as ISO text that keeps its precision and its offset, or "" if it is invalid."""
    hours, minutes, seconds, fraction, half, zone = found.groups("")
    hour = int(hours)
    if half:
        if not 1 <= hour <= 12:
            return ""
        hour = hour % 12 + (12 if half.lower() == "p" else 0)
    if zone.isalpha():
        zone = "Z"
    elif zone:
        zone = f"{zone[:3]}:{zone[3:].lstrip(':') or '00'}"
    clock = f"{hour:02}:{minutes}:{seconds or '00'}{fraction.replace(',', '.')}{zone}"
    with suppress(ValueError):
        datetime.fromisoformat(f"2000-01-01T{clock}")
        return clock if hour < 24 else ""
    return ""


def _days(text: str) -> dict[str, date]:
    parts = _DATE_PART.findall(_ORDINAL.sub("", text.lower()))
    if len(parts) == 4 and parts[0].isalpha() and parts[0][:3] in _WEEKDAYS:
        del parts[0]
    if len(parts) == 1 and len(parts[0]) == 8 and parts[0][:2] in {"19", "20"}:
        parts = [parts[0][:4], parts[0][4:6], parts[0][6:]]
    if len(parts) != 3:
        return {}
    if len(parts[0]) == 4 and parts[0].isdigit():
        orders = {"": "ymd"}
    elif parts[0].isalpha() or parts[1].isalpha():
        orders = {"": "mdy" if parts[0].isalpha() else "dmy"}
    else:
        orders = {"dmy": "dmy", "mdy": "mdy"}
        if "-" in text:  # 27-03-04 is often an ISO date without its century
            orders["ymd"] = "ymd"
    days = {name: _day(dict(zip(order, parts, strict=True))) for name, order in orders.items()}
    return {name: day for name, day in days.items() if day}


def _day(parts: dict[str, str]) -> date | None:
    month = str(MONTHS.get(parts["m"], parts["m"]))
    if not (parts["y"] + month + parts["d"]).isdecimal():
        return None
    if len(parts["y"]) not in {2, 4} or len(parts["d"]) > 2 or len(month) > 2:
        return None
    with suppress(ValueError):
        year = int(parts["y"])
        if len(parts["y"]) == 2:
            year = _CENTURY_START + (year - _CENTURY_START) % 100
        return date(year, int(month), int(parts["d"]))
    return None
