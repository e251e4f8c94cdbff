"""Parse the amounts, dates and periods in spreadsheet cells, in the formats of many countries.

A cell such as "1,234" or "03/04/2026" is ambiguous. The parsers do not guess, but return every
*reading*, keyed by the convention that it assumes. The cell's column then decides.
"""

import re
from collections.abc import Iterable
from contextlib import suppress
from datetime import date
from decimal import Decimal
from functools import lru_cache

from akshi_assistant.files.names import folded

NO_YEAR = "????"  # replaces the year in a period that names only months
_CELL_CHARS_MAX = 40  # a longer cell is neither a number nor a date
_SYMBOL = r"[A-Z]{0,2}[$€£¥₹₽₩₺₪₴฿]|kr\.?|zł|Kč|Fr\.?|Ft|円|元"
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
_PLAIN_AMOUNT = re.compile(r"-?[0-9]{1,20}(?:(?P<mark>[.,])[0-9]{1,2})?")
# Banks also mark credits and debits with CR and DR, or in German with H (Haben) and S (Soll).
_SIGNS = {"": 1, "+": 1, "CR": 1, "H": 1, "-": -1, "()": -1, "DR": -1, "S": -1}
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
    ("march", "marz", "mrz"),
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
_MONTHS = {
    name[:length]: number
    for number, spellings in enumerate(_MONTH_NAMES, 1)
    for name in spellings
    for length in range(3, len(name) + 1)
}
_AROUND_DATE = re.compile(
    r"(?:t|,? )\d\d?:\d\d.*"  # a time of day
    r"|^(?:mon|tue|wed|thu|fri|sat|sun)[a-z]*"  # a weekday
    r"|(?<=\d)(?:st|nd|rd|th)\b"  # an ordinal suffix
)
_QUARTER = re.compile(r"q([1-4])\b")
_BARE_NUMBER = re.compile(r"\W*\d\d?\W*")
_YEAR_OR_MONTH = re.compile(r"\d{4}|[\d?]{4}-(0[1-9]|1[0-2])")  # "2026", "2026-03" or "????-03"


def amount_readings(cell: str) -> tuple[dict[str, Decimal], str]:
    """Return a cell's possible values, keyed by decimal mark, and its currency.

    For example, "1,234" is 1234 for the mark ".", and 1.234 for the mark ",". A cell that is not
    an amount has no values. The currency is "" if the cell names none.
    """
    if plain := _PLAIN_AMOUNT.fullmatch(cell):  # most cells, at a fraction of the cost
        value = Decimal(cell.replace(",", "."))
        marks = [plain["mark"]] if plain["mark"] else list(_NUMBERS)  # an integer fits either mark
        return dict.fromkeys(marks, value), ""
    found = _AMOUNT.fullmatch(cell.translate(_PLAIN)) if len(cell) <= _CELL_CHARS_MAX else None
    if found is None or _is_label(found):
        return {}, ""
    signs = "".join(found[key] or "" for key in ("before", "inner", "close", "after"))
    if signs not in _SIGNS:  # several signs, or an unmatched parenthesis
        return {}, ""
    readings = {}
    for mark, pattern in _NUMBERS.items():
        if number := pattern.fullmatch(found["digits"]):
            whole = re.sub(r"\D", "", number["whole"]) or "0"
            value = Decimal(f"{whole}.{number['fraction'] or ''}{found['power'] or ''}")
            readings[mark] = value.copy_negate() if _SIGNS[signs] < 0 else value
    return readings, currency(found["unit"] or found["late_unit"] or "")


def _is_label(amount: re.Match[str]) -> bool:
    """Return whether a match of `_AMOUNT` is really a label, such as "INV-1001" or "2026 JAN".

    An unknown code may be a rare currency, as in "BTC 0.5" and "100 XPF". It is a label if it comes
    before a plain integer, or names a month.
    """
    unit = amount["unit"] or amount["late_unit"]
    if not unit or is_currency(unit):
        return False
    is_prefix = amount["unit"] is not None
    return (is_prefix and amount["digits"].isdigit()) or unit.lower() in _MONTHS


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
    return not is_year and bool(amount_readings(cell)[0] or date_readings(cell))


def date_readings(cell: str) -> dict[str, date]:
    """Return a cell's possible dates, keyed by field order: "dmy" or "mdy".

    The result is empty if the cell is not a date. If the order is evident, as in "2026-03-04", both
    keys have the same date.
    """
    if len(cell) > _CELL_CHARS_MAX:
        return {}
    text = _AROUND_DATE.sub("", folded(cell))
    text = re.sub(r"^((?:19|20)\d\d)(\d\d)(\d\d)$", r"\1-\2-\3", text)  # YYYYMMDD
    fields = re.findall(r"[0-9]+|[a-z]+", text)
    if len(fields) != 3:
        return {}
    first, second, third = fields
    if len(first) == 4 and first.isdigit():
        day_first = month_first = (first, second, third)
    elif first in _MONTHS:
        day_first = month_first = (third, first, second)
    elif second in _MONTHS:
        day_first = month_first = (third, second, first)
    else:
        day_first = (third, second, first)
        month_first = (third, first, second)
    readings = {"dmy": _date_of(*day_first), "mdy": _date_of(*month_first)}
    return {order: day for order, day in readings.items() if day is not None}


def _date_of(year: str, month: str, day: str) -> date | None:
    """Return the date with these fields, or None if they are not numbers or are out of range."""
    if len(year) == 2:
        year = ("19" if year >= "69" else "20") + year  # as in POSIX
    # The length limits keep the fields of an amount such as "1,005.50" from forming a date.
    if len(year) == 4 and len(day) <= 2 and (len(month) <= 2 or month in _MONTHS):
        with suppress(ValueError, OverflowError):
            return date(int(year), int(_MONTHS.get(month, month)), int(day))
    return None


def conventions(readings: Iterable[dict[str, Decimal] | dict[str, date]]) -> set[str]:
    """Return the decimal marks or date orders that a column's unambiguous cells use."""
    return {key for reading in readings if len(reading) == 1 for key in reading}


def period_of(text: str) -> tuple[str, str] | None:
    """Return the first and the last day, month or year of a period, in ISO form.

    `text` is a day, month, quarter or year, or two of these joined by " to ", " - " or "..".
    A hyphen without spaces does not join them, because it also separates the fields of a date.
    A month without a year has the year `NO_YEAR`. Return None if `text` is not understood, or if an
    end of a range is a bare number that could be a day or a month, as in "1 to 15 March 2026".
    """
    parts = re.split(r" to | - |\.\.", re.sub(r"^(in|from) ", "", folded(text)))
    if len(parts) > 2 or (len(parts) == 2 and any(map(_BARE_NUMBER.fullmatch, parts))):
        return None
    first = _period_end(parts[0], quarter_month=1)
    last = _period_end(parts[-1], quarter_month=3)
    if first is None or last is None:
        return None
    # An end without a year takes the year of the other end, as in "March to May 2026".
    first = first.replace(NO_YEAR, last[:4])
    last = last.replace(NO_YEAR, first[:4])
    # The ends may differ in precision, as in "2026-03 to 2026".
    return (first, last) if first[: len(last)] <= last else None


def _period_end(text: str, quarter_month: int) -> str | None:
    """Return one end of a period as an ISO day, month or year, or None if it is not understood.

    A quarter is replaced by its month number `quarter_month`, from 1 to 3.
    """
    if days := set(date_readings(text).values()):
        return str(days.pop()) if len(days) == 1 else None
    text = _QUARTER.sub(lambda found: f" {3 * (int(found[1]) - 1) + quarter_month}", text)
    fields = re.findall(r"[0-9]+|[^\W\d]+", text)
    years = [field for field in fields if re.fullmatch("[0-9]{4}", field)]
    months = [str(_MONTHS.get(field, field)).zfill(2) for field in fields if field not in years]
    end = "-".join([*(years or [NO_YEAR]), *months])
    return end if _YEAR_OR_MONTH.fullmatch(end) else None
