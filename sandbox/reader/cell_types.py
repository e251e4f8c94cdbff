"""Describe a spreadsheet cell beyond its text: its type, currency and merged range."""

import re
import unicodedata
from typing import Any, Final, Self

_CURRENCY_CHARS_MAX: Final = 9  # the file controls this text, which is repeated in every row
_FORMULA_CHARS_MAX: Final = 1_000  # bounds the regex work; real sums are much shorter
# One token of an Excel number format. The groups capture what it displays.
_FORMAT_PART: Final = re.compile(
    r"\[\$([^-\]]{0,9})[^\]]{0,40}\]"  # a currency with its locale: [$€-407]
    r"|\[[^\]]{0,40}\]"  # a color or a condition: [Red]
    r"|[_*]."  # padding
    r'|"([^"]{0,255})"'  # quoted text
    r"|\\?(.)"  # any other character, which may be escaped
)
# Currency codes, and the abbreviations that Unicode does not classify as currency symbols.
_CODE: Final = re.compile(r"[A-Z]{3}|kr\.?|zł|Kč|Fr\.?|Ft|円|元")
_AMOUNT_SIGNS: Final = frozenset("#?.,%Ee[")  # in a number format, outside its literals
_REFERENCE_SYNTAX: Final = re.compile(r"^of:=|\$|\[\.|(?<=:)\.")  # `$`, and OpenDocument's notation
_NOT_A_SUM: Final = re.compile(r"[*/!]|^-|\.[A-Z]{1,3}\d")  # other arithmetic, or another sheet
_RANGE_COLUMNS: Final = re.compile(r"\b([A-Z]{1,3})\d{0,7}:([A-Z]{1,3})\d{0,7}\b")  # C2:C9 or C:C
_CELL_REFERENCE: Final = re.compile(r"\b([A-Z]{1,3})(\d{1,7})\b")
# The formula in the total row of an Excel table, such as SUBTOTAL(109,Costs[Amount]).
_TABLE_TOTAL: Final = re.compile(r"SUBTOTAL\(\d{1,3},\w{0,255}\[[^@#]{1,255}\]\)")


class Number(str):
    """The text of a numeric cell, with a `type` such as "sum €" (docs/spec/reader.md).

    It is a `str`, so that code which ignores types handles it like any other cell.
    """

    __slots__ = ("type",)
    type: str

    def __new__(cls, text: str, currency: str = "", *, is_sum: bool = False) -> Self:
        number = super().__new__(cls, text)
        number.type = f"{'sum' if is_sum else 'number'} {currency[:_CURRENCY_CHARS_MAX]}"
        return number


class Merges:
    """Repeats the text of a merged cell in each row that the cell covers."""

    def __init__(self) -> None:
        self._starts: dict[int, list[tuple[int, int]]] = {}  # (column, last row), by first row
        self._open: dict[int, tuple[Any, int]] = {}  # (cell, last row), by column

    def add(self, column: int, first_row: int, last_row: int) -> None:
        """Record a merged range by its top left cell and its last row."""
        if last_row > first_row:
            self._starts.setdefault(first_row, []).append((column, last_row))

    def covering[CellT](self, row: int, cells: dict[int, CellT]) -> dict[int, CellT]:
        """Return the merged cells from above that cover a row of `cells`. Pass rows in order."""
        self._open = {
            column: (cell, last_row)
            for column, (cell, last_row) in self._open.items()
            if last_row >= row
        }
        covering = {column: cell for column, (cell, _) in self._open.items()}
        for column, last_row in self._starts.pop(row, ()):
            if column in cells:
                self._open[column] = (cells[column], last_row)
        return covering

    def filled(self, row: int, cells: dict[int, str]) -> dict[int, str]:
        """Return `cells` with the texts that cover them. A repeated amount would count twice."""
        covering = self.covering(row, cells).items()
        return cells | {column: text for column, text in covering if not isinstance(text, Number)}


def padded(number: str, number_format: str) -> str:
    """Return a whole number as a format of zeros and literals shows it, or else "".

    Such a format makes a code of a number. One with a single zero only adds a unit.

    >>> padded("21341234", "00000-0000"), padded("42", '"INV-"0000'), padded("5", '0 "kg"')
    ('02134-1234', 'INV-0042', '')
    >>> padded("612345678", '0#" "##" "##" "##" "##')  # Excel's French telephone number
    '06 12 34 56 78'
    >>> padded("1200", "# #00"), padded("5", "00.##"), padded("5", "00;-#")
    ('', '', '')
    """
    parts = _FORMAT_PART.findall(number_format.partition(";")[0])
    places = [char for _, _, char in parts if char in ("0", "#")]
    signs = _AMOUNT_SIGNS - {"#"} if places[:2] == ["0", "#"] else _AMOUNT_SIGNS
    is_amount = not signs.isdisjoint(re.sub(r'\\.|"[^"]{0,255}"', "", number_format))
    if len(places) < 2 or is_amount or not number.isdigit() or _has_symbol(number_format):
        return ""
    # A place without a digit shows its zero, or nothing if it is a `#`.
    digits = [place.strip("#") for place in places[: -len(number)]] + list(number)
    extra = len(digits) - len(places)  # the first zero shows all digits that are left over
    shown = iter(["".join(digits[: extra + 1]), *digits[extra + 1 :]])
    return "".join(
        next(shown) if char in ("0", "#") else quoted + char for _, quoted, char in parts
    )


def currency_in(number_format: str) -> str:
    """Return the currency that an Excel number format shows, or "".

    >>> [currency_in(code) for code in ("0 [$€-407]", '"CHF" 0', "_($* 0_)", '[$-409]0 "days"')]
    ['€', 'CHF', '$', '']
    """
    positive_format = number_format.partition(";")[0]
    parts = _FORMAT_PART.findall(positive_format)
    displayed = "".join(currency + quoted + char for currency, quoted, char in parts)
    return currency_around(displayed)


def currency_around(number: str) -> str:
    """Return the currency before or after a formatted number, or ""."""
    shown = number.strip("0123456789#?,.'()+-\u2212 \xa0\u202f")
    return shown if _has_symbol(shown) or _CODE.fullmatch(shown) else ""


def _has_symbol(text: str) -> bool:
    return any(unicodedata.category(char) == "Sc" for char in text)


def is_column_sum(formula: str, column: str) -> bool:
    """Return whether `formula` summarizes other cells of its own `column`, such as "C".

    Besides a sum, that is an average, or any formula that combines several of those cells without
    multiplying or dividing, such as a difference. Adding it would count those cells twice. A tax on
    a sum, or a copy of one cell, does not count, because it is a separate amount.

    >>> [is_column_sum(text, "C") for text in ("SUM(C2:C9)", "C5+$C$9", "of:=SUM([.C2:.C9])")]
    [True, True, True]
    >>> [is_column_sum(text, "C") for text in ("SUM(C2:C9)*0.2", "C5", "SUM(A2:B2)", "-C2-C3")]
    [False, False, False, False]
    """
    text = _REFERENCE_SYNTAX.sub("", formula[:_FORMULA_CHARS_MAX])
    if _NOT_A_SUM.search(text):
        return False
    if _TABLE_TOTAL.fullmatch(text):
        return True
    if (column, column) in _RANGE_COLUMNS.findall(text):
        return bool(re.search("SUM|SUBTOTAL|AGGREGATE|AVERAGE", text))
    return len({row for letters, row in _CELL_REFERENCE.findall(text) if letters == column}) > 1
