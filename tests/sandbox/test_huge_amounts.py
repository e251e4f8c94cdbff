"""A number with a huge exponent is refused before it is written out in digits."""

from decimal import Decimal

import pytest

from sandbox.sdk.python.akshi_schema.plain import Mismatch
from sandbox.sdk.python.akshi_schema.record_operations import Add, applied
from sandbox.sdk.python.akshi_schema.record_queries import TypedQuery
from sandbox.sdk.python.akshi_schema.records import codec_of

# Large enough to be refused, and small enough that a regression does not exhaust the memory.
HUGE = [Decimal("1e9999999"), Decimal("-1e-9999999"), Decimal("0e-9999999"), Decimal("1e300")]


@pytest.mark.parametrize("amount", [*HUGE, "1e999"])
def test_huge_addition_is_refused(amount):
    with pytest.raises(ValueError, match="digits"):
        Add(amount)


@pytest.mark.parametrize("operator", ["==", "<", "in"])
@pytest.mark.parametrize("number", HUGE)
def test_huge_operand_is_refused(number, operator):
    with pytest.raises(Mismatch, match="digits"):
        TypedQuery(codec_of(None), [("price", operator, [number] if operator == "in" else number)])


def test_ordinary_exponents_are_written_out():
    assert Add(Decimal("1E+3")).to_wire() == {"add": "1000"}
    assert applied("1E+3", {"add": "0.5"}) == "1000.5"
