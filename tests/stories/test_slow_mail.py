"""Real nodes exchange mail at 8 kbit/s, over real TCP through a router that drops packets."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from bench.slow_mail import measure
from tests.brokers import needs_broker

pytestmark = [
    pytest.mark.slow("night"),
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can set up a router"),
    needs_broker,
    pytest.mark.timeout(1_200),
]
EQUAL = [50_000] * 6
VARIED = [20, 57_000, 300, 9_000, 41_000, 57_000, 1_500, 23_000, 57_000, 50_000]


def test_mail_crosses_slow_link_in_either_direction_with_little_overhead() -> None:
    cases = [(EQUAL,), (VARIED,), (VARIED, "--posting")]
    with ThreadPoolExecutor(len(cases)) as pool:  # the runs mostly wait
        ratios = list(pool.map(lambda case: measure(*case).ratio, cases))
    assert all(1 < ratio <= 1.6 for ratio in ratios), ratios
