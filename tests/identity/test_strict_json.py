"""`check` accepts exactly what `loads` accepts."""

import itertools

import pytest

from identity import strict_json
from identity.errors import Malformed


def refusal(read, text):
    try:
        read(text)
    except Malformed as malformed:
        return str(malformed)
    return None


def test_check_agrees_with_loads_on_numbers_near_the_largest_float():
    wholes = ["9" * count for count in (1, 20, 21, 199, 200, 210, 308, 309)]
    exponents = ["", "e99", "e308", "E308", "e+308", "E+0308", "e-999"]
    texts = map("".join, itertools.product(("", "-"), wholes, ("", ".5"), exponents))
    expected = {text: refusal(strict_json.loads, text) for text in texts}
    assert {text: refusal(strict_json.check, text) for text in expected} == expected
    assert len(set(expected.values())) == 3


@pytest.mark.parametrize(
    "text", ['{"a":1,"a":2}', "[NaN]", '"\\ud800"', '"\ud800"', "[1.]"], ids=ascii
)
def test_check_refuses_what_parsers_could_disagree_on(text):
    assert refusal(strict_json.check, text) == refusal(strict_json.loads, text) is not None
