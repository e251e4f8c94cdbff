"""The values that change a counter or a set of a record, so that offline changes add up."""

import math
import re
from collections.abc import Mapping
from contextlib import suppress
from decimal import Context, Decimal
from typing import Any

from .plain import DECIMAL, Json, to_json

_EXACT = Context(prec=100)  # amounts have at most 38 digits, and the default context rounds at 28
DIGITS_MAX = 200  # the node compares longer decimal text as text


class FieldOperation:
    """The base class of `Add`, `Include` and `Exclude`. Histories and conflicts contain these."""

    # It is not a dataclass, which would be stored as JSON where it is nested.
    # The client and the SDK import this module under different names, so `isinstance` can fail.
    __akshi_operation__ = True

    def to_wire(self) -> Json:
        raise NotImplementedError

    def __eq__(self, other: object) -> bool:
        return isinstance(other, FieldOperation) and self.to_wire() == other.to_wire()

    def __hash__(self) -> int:
        return hash(tuple(self.to_wire()))


class Add(FieldOperation):
    """In an update, add `amount` to a number, as in ``{"qty": Add(-2)}``.

    Additions that are made offline on several nodes all count. A missing field counts as 0.

    Args:
        amount: A number, or decimal text. Amounts are summed as decimals, so 0.1 + 0.2 is 0.3.
    """

    def __init__(self, amount: int | float | Decimal | str) -> None:
        if type(amount).__module__ == "numpy":
            amount = to_json(amount)
        if isinstance(amount, bool) or not isinstance(amount, int | float | Decimal | str):
            raise TypeError(f"Add takes a number, not {type(amount).__name__}")
        number = as_decimal(amount)
        if number is None:
            raise ValueError(f"Add takes a finite number, not {amount!r}")
        if not isinstance(amount, float) and written_out(number) is None:
            raise ValueError(f"Add takes at most 20 digits and 18 decimals, not {number:.3e}")
        self.amount = amount

    def to_wire(self) -> Json:
        is_text = isinstance(self.amount, Decimal | str)
        return {"add": f"{Decimal(self.amount):f}" if is_text else self.amount}

    def __repr__(self) -> str:
        return f"Add({self.amount!r})"


class MemberChange(FieldOperation):
    """Includes and excludes members of a set. `members` says for each whether it is included."""

    def __init__(self, members: Mapping[Any, bool]) -> None:
        self.members = {_member_text(member): is_in for member, is_in in members.items()}

    def to_wire(self) -> Json:
        return {"members": dict(sorted(self.members.items()))}

    def __or__(self, other: MemberChange) -> MemberChange:
        if not hasattr(other, "members"):
            return NotImplemented
        return MemberChange(self.members | other.members)

    def __repr__(self) -> str:
        calls = [
            f"{'Include' if is_in else 'Exclude'}({member!r})"
            for member, is_in in self.members.items()
        ]
        return " | ".join(calls) or "Include()"


class Include(MemberChange):
    """In an update, put strings into a set, as in ``{"tags": Include("cold")}``.

    Offline changes merge by member. ``Include("a") | Exclude("b")`` does both in one write.
    """

    def __init__(self, *members: object) -> None:
        super().__init__({_member_text(member): True for member in members})


class Exclude(MemberChange):
    """In an update, take strings out of a set. See `Include`."""

    def __init__(self, *members: object) -> None:
        super().__init__({_member_text(member): False for member in members})


def _member_text(member: object) -> str:
    text = to_json(member)  # an enum, a UUID or a date stands for its text
    if not isinstance(text, str):
        remedy = "; unpack it with *" if isinstance(text, list) else ""
        raise TypeError(f"a set's members must be strings, not {type(member).__name__}{remedy}")
    return text


def is_operation(value: object) -> bool:
    return hasattr(type(value), "__akshi_operation__")


def operation_of(stored: Any) -> Any:
    """Return the value for an operation's JSON, or that JSON if this release does not know it."""
    with suppress(LookupError, TypeError, ValueError):
        return Add(stored["add"]) if "add" in stored else MemberChange(dict(stored["members"]))
    return stored


def as_decimal(value: object) -> Decimal | None:
    """Return a finite number or decimal text as a `Decimal`, and anything else as None."""
    if isinstance(value, Decimal):
        return value if value.is_finite() else None
    if isinstance(value, float):
        return Decimal(str(value)) if math.isfinite(value) else None
    if isinstance(value, str):
        return Decimal(value) if re.fullmatch(DECIMAL, value) else None
    return Decimal(value) if isinstance(value, int) and not isinstance(value, bool) else None


def written_out(number: Decimal) -> str | None:
    """Return a finite number without an exponent, or None if that would be too long.

    The exponent is tested first, because the digits of 1e999999999 take gigabytes.
    """
    if abs(number.adjusted()) > DIGITS_MAX:
        return None
    text = f"{number:f}"
    return text if len(text) <= DIGITS_MAX else None


def applied(stored: Any, operation: Json) -> Any:
    """Predict a field's JSON after an operation, or return None if the operation does not fit."""
    if "members" in operation:
        old = [] if stored is None else stored
        if not (isinstance(old, list) and all(isinstance(member, str) for member in old)):
            return None
        members = dict.fromkeys(old, True) | operation["members"]
        return sorted(member for member, is_in in members.items() if is_in)
    terms = [0 if stored is None else stored, operation["add"]]
    base, amount = map(as_decimal, terms)
    if base is None or amount is None:
        return None
    total = _EXACT.add(base, amount)
    if any(isinstance(term, str) for term in terms):
        return f"{total:f}"
    return float(total) if any(isinstance(term, float) for term in terms) else int(total)
