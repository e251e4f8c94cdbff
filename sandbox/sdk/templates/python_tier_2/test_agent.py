"""Run these tests with: akshi-node agents test --tier 2"""

import akshi_testing


def test_returns_the_median() -> None:
    assert akshi_testing.request(".", {"values": [1, 2, 9]}) == 2
