"""A number that loses digits as a float is found."""

import random
from decimal import Decimal

import pytest

from sandbox.formats.guest_json import rounding_problem


@pytest.mark.parametrize("digits", ["1.123456789012345678", "1.000000000000000001", "1e-400"])
def test_problem_names_the_number_and_advises_a_string(digits):
    problem = rounding_problem(f'{{"price": [0.1, {digits}]}}')
    assert problem.startswith(digits)
    assert "in quotes" in problem


def test_problem_appears_exactly_if_a_decimal_would_change():
    rng = random.Random(1)
    for _ in range(500):
        fraction = "".join(rng.choices("0123456789", k=rng.randint(1, 20)))
        digits = f"{rng.randrange(99)}.{fraction}{rng.choice(['', '', 'e3', 'E-320'])}"
        is_changed = Decimal(repr(float(digits))) != Decimal(digits)
        assert bool(rounding_problem(digits)) == is_changed, digits
