"""Add JSON numbers and decimal text exactly, so that the order of the terms does not matter.

A float counts as its shortest decimal spelling, so 0.1 + 0.2 is 0.3.
"""

import math
import re
from collections.abc import Callable
from dataclasses import dataclass
from decimal import MAX_PREC, Context, Decimal
from enum import IntEnum
from typing import Final

WHOLE_DIGITS_MAX: Final = 20  # enough for every 64-bit integer
FRACTION_DIGITS_MAX: Final = 18  # of decimal text
# Python writes some decimals with an exponent, such as 0E-8 and 1E+3.
_DECIMAL_TEXT: Final = re.compile(r"-?[0-9]{1,20}(\.[0-9]{1,18})?(E[+-][0-9]{1,2})?")
_EXACT: Final = Context(prec=MAX_PREC)  # the default context rounds to 28 digits

Amount = int | float | str


class NumberForm(IntEnum):
    """How a number is written in JSON. A total has the greatest form among its terms."""

    INTEGER = 0
    FLOAT = 1
    TEXT = 2


_FORMS: Final[dict[type, NumberForm]] = {
    int: NumberForm.INTEGER,
    float: NumberForm.FLOAT,
    str: NumberForm.TEXT,
}


def decimal_of(value: object) -> Decimal | None:
    """Return the exact value of a finite number or of decimal text, or else None."""
    if type(value) is int:
        return Decimal(value)
    if type(value) is float:
        return Decimal(repr(value)) if math.isfinite(value) else None
    if type(value) is not str or not _DECIMAL_TEXT.fullmatch(value):
        return None
    number = Decimal(value)
    is_too_fine = int(number.as_tuple().exponent) < -FRACTION_DIGITS_MAX
    return None if is_too_fine or number.adjusted() >= WHOLE_DIGITS_MAX else number


def is_amount(value: object) -> bool:
    """Return whether `value` can be a term of a counter."""
    number = decimal_of(value)
    return number is not None and number.adjusted() < WHOLE_DIGITS_MAX


@dataclass(slots=True)
class Total:
    """An exact running sum."""

    exact: Decimal = Decimal(0)
    form: NumberForm = NumberForm.INTEGER

    def add(self, value: object, parse: Callable[[object], Decimal | None] = decimal_of) -> bool:
        """Add `value` if it is a number or decimal text, and return whether it is."""
        number = parse(value)
        if number is None:
            return False
        self.exact = _EXACT.add(self.exact, number)
        self.form = max(self.form, _FORMS[type(value)])
        return True

    def __add__(self, other: Total) -> Total:
        return Total(_EXACT.add(self.exact, other.exact), max(self.form, other.form))

    @property
    def value(self) -> Amount:
        """The sum as JSON. It is text if a float cannot hold it, which no counter can reach."""
        if self.form is NumberForm.INTEGER:
            return int(self.exact)
        if self.form is NumberForm.FLOAT and math.isfinite(self.exact):
            return float(self.exact)
        return format(self.exact, "f")
