"""Read a column of numbers, with thousands separators, currencies and either decimal mark.

Each cell is read once with a decimal point and once with a decimal comma. Usually only one reading
is valid, or both agree. If they differ, as for `1.500`, the other cells of the column decide:

- If they use this separator as their decimal mark, so does this cell.
- If they use the other mark, this separator groups thousands. That needs a second sign, because a
  column can also be pasted together from two sources: another cell groups its digits in this way,
  or the file's delimiter is the usual one for that decimal mark.
"""

import re
from decimal import Decimal
from typing import Final, NamedTuple

from akshi_mesh.features.records.importing.findings import BadCell, Noting, quoted
from sandbox.reader.cell_types import currency_around

EMPTY_HINT: Final = "if a text stands for an empty cell, name it, as in --empty n/a"
_MARK_HINT: Final = "add --decimal-mark point or --decimal-mark comma"
_CHARS_MAX: Final = 2_000  # `int` refuses much more
_SPACES: Final = " \xa0\u202f\u2009'\u2019"  # these only ever separate thousands
_AS_SPACE: Final = str.maketrans(_SPACES, " " * len(_SPACES))
_FROM_FULLWIDTH: Final = {0xFEE0 + ord(char): char for char in "0123456789.,+-"}
_WHOLE: Final = re.compile(r"[+-]?[0-9]+")
_PLAIN: Final = re.compile(r"[+-]?(?:[0-9]+(?:\.[0-9]+)?|\.[0-9]+)(?:[eE][+-]?[0-9]{1,2})?")
_GROUPED: Final = re.compile(r"[1-9][0-9]{0,2}(?: [0-9]{3})+|[1-9][0-9]?(?: [0-9]{2})+ [0-9]{3}")
_BARE_CHARS: Final = "0123456789.,eE+-"
_SIGNS: Final = {"": "", "+": "", "-": "-", "()": "-"}


class _Readings(NamedTuple):
    by_mark: dict[str, str]  # the number as `Decimal` reads it, for each possible decimal mark
    currency: str = ""
    is_bare: bool = True  # it has only a sign, digits and a decimal mark

    @property
    def is_ambiguous(self) -> bool:
        return len(set(self.by_mark.values())) > 1


class NumberColumn:
    """Pass all cells to `observe`, and then each one to `read`.

    `kind` is "integer", "number" for floats, "amount" for an integer wherever the value is whole,
    or "numeric" for an integer wherever the cell has no decimal mark. `is_strict` also refuses the
    mixed decimal marks that release 0.10 accepted.
    """

    def __init__(
        self, kind: str, delimiter: str, mark: str = "", *, is_strict: bool = False
    ) -> None:
        self._kind = kind
        self._usual_mark = "," if delimiter == ";" else "."
        self._given_mark = mark
        self._is_strict = is_strict
        self._examples: dict[str, str] = {}  # a cell that proves it, for each decimal mark
        self._grouping_marks: set[str] = set()  # the marks that a cell proves by its grouping
        self._currency = ""

    def observe(self, cell: str) -> None:
        text = cell.strip()
        if _WHOLE.fullmatch(text):
            return
        readings = self._readings(text)
        self._currency = self._currency or readings.currency
        self._is_strict |= not readings.is_bare
        if len(readings.by_mark) == 1:
            (mark,) = readings.by_mark
            self._examples.setdefault(mark, text)
            if _other(mark) in text:
                self._grouping_marks.add(mark)

    def read(self, cell: str, note: Noting, *, is_native: bool = False) -> int | float:
        """Return a cell's number, or raise BadCell. `is_native` is for a workbook's number."""
        text = cell.strip()
        is_simple = _PLAIN.fullmatch(text) if is_native else _WHOLE.fullmatch(text)
        plain = text if is_simple and len(text) <= _CHARS_MAX else self._plain(text, note)
        exact = Decimal(plain)
        is_whole = exact == exact.to_integral_value() and "e" not in plain.lower()
        if self._kind == "integer" and not is_whole:
            raise BadCell(f"{quoted(text)} is not a valid integer", hint="use the type number")
        if text[0] == "0" and text[1:2].isdigit():
            note("zero", f"{quoted(text)} loses its leading zero; a code needs the type text")
        if is_whole and self._kind != "number" and not (self._kind == "numeric" and "." in plain):
            return int(exact)
        value = float(plain)
        if abs(value) == float("inf"):
            raise BadCell(f"{quoted(text)} is too large")
        if Decimal(repr(value)) != exact and not is_native:  # a workbook's number is a float
            why = f"{quoted(text)} would be rounded to the float {value}"
            raise BadCell(why, hint="give the column the type text, which keeps every digit")
        return value

    def _plain(self, text: str, note: Noting) -> str:
        readings = self._readings(text)
        if readings.currency not in {"", self._currency}:
            why = f"{quoted(text)} is not in {quoted(self._currency)}, like the cells above it"
            raise BadCell(why, hint="put the currency in a column of its own")
        mark = self._given_mark or next(iter(readings.by_mark), "")
        if readings.is_ambiguous and not self._given_mark:
            mark = self._settled_mark(text, readings, note)
        if mark not in readings.by_mark:
            noun = "integer" if self._kind == "integer" else "number"
            because = f" with the decimal mark {mark!r}" if readings.by_mark else ""
            hint = "" if any(map(str.isdigit, text)) else EMPTY_HINT
            raise BadCell(f"{quoted(text)} is not a valid {noun}{because}", hint=hint)
        plain = readings.by_mark[mark]
        if readings.currency or _other(mark) in text:
            note("formatted", f"{quoted(text)} is read as {plain}")
        return plain

    def _settled_mark(self, text: str, readings: _Readings, note: Noting) -> str:
        """Return the decimal mark of a cell that has two readings."""
        separator = "." if "." in text else ","
        other = _other(separator)
        if self._examples.keys() == {separator}:
            return separator
        if self._examples.keys() == {other} and other in {self._usual_mark, *self._grouping_marks}:
            return other
        why = f"{quoted(text)} is ambiguous: it is {' or '.join(readings.by_mark.values())}"
        if other in self._examples:
            why += f", and the column also has {quoted(self._examples[other])}"
        if separator == self._usual_mark == "." and self._kind != "integer":
            if other not in self._examples:
                return "."
            if not self._is_strict:
                note("mixed", f"{why}; it is stored as the first, unless you {_MARK_HINT}")
                return "."
        raise BadCell(why, hint=_MARK_HINT)

    def _readings(self, text: str) -> _Readings:
        if len(text) > _CHARS_MAX:
            return _Readings({})
        sign, digits, currency = _parts(text.translate(_FROM_FULLWIDTH))
        by_mark = {mark: sign + plain for mark in ".," if (plain := _with_point(digits, mark))}
        if self._kind == "integer" and len(by_mark) > 1:
            by_mark = {mark: plain for mark, plain in by_mark.items() if _is_whole(plain)}
        is_bare = not text.strip(_BARE_CHARS) and text.count(".") + text.count(",") <= 1
        return _Readings(by_mark, currency, is_bare)


def _other(mark: str) -> str:
    return "," if mark == "." else "."


def _is_whole(plain: str) -> bool:
    return not plain.partition(".")[2].strip("0")


def _parts(text: str) -> tuple[str, str, str]:
    """Split a cell into its sign, its digits and its currency. Bad text has no digits.

    >>> _parts("($1,200.50)"), _parts("3 €"), _parts("3 kg")
    (('-', '1,200.50', '$'), ('', '3', '€'), ('', '', ''))
    """
    places = [at for at, char in enumerate(text) if char in "0123456789"]
    if not places:
        return "", "", ""
    start = places[0]
    if text[start - 1 : start] in {".", ","} and not text[: start - 1][-1:].isalpha():
        start -= 1
    end = places[-1] + 1
    around = (text[:start] + text[end:]).replace("\u2212", "-")
    sign = "".join(char for char in around if char in "+-()")
    currency = "".join(char for char in around if char not in "+-()").strip()
    if sign not in _SIGNS or currency != currency_around(currency):
        return "", "", ""
    return _SIGNS[sign], text[start:end], currency


def _with_point(digits: str, mark: str) -> str:
    """Return `digits` with a decimal point and without grouping, or "" if `mark` does not fit."""
    whole, has_mark, fraction = digits.partition(mark)
    spaced = whole.translate(_AS_SPACE)
    if " " not in spaced:
        spaced = spaced.replace(_other(mark), " ")
    if _GROUPED.fullmatch(spaced):
        whole = spaced.replace(" ", "")
    elif _other(mark) in whole:
        return ""
    plain = f"{whole}.{fraction}" if has_mark else whole
    return plain if _PLAIN.fullmatch(plain) else ""
