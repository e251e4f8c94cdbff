"""Pauses double up to their bound, and differ between nodes."""

import random

from sandbox.pacing.backoff import Backoff


def test_pauses_spread_below_the_doubled_pause_and_never_pass_the_bound():
    backoff = Backoff(1.0, 60.0, chance=random.Random(1))
    for failures, whole_s in ((0, 1), (1, 1), (3, 4), (7, 60), (10**9, 60)):
        pauses = {backoff.pause_s(failures) for _ in range(100)}
        assert len(pauses) == 100
        assert 0.75 * whole_s <= min(pauses) < max(pauses) <= whole_s
