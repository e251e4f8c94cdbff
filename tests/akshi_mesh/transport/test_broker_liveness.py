"""A ping's timeout follows the data that is ahead of it."""

import pytest

from akshi_mesh.transport.broker_liveness import PINGS_MAX, BrokerLiveness


@pytest.mark.parametrize(
    ("proven_bytes", "ahead_bytes", "timeout_s"),
    [(0, 100, 6), (0, 60_000, 120), (1_000_000, 60_000, 6), (0, 30_000_000, 300)],
    ids=["idle", "slow", "fast", "bounded"],
)
def test_silent_broker_becomes_stale(proven_bytes, ahead_bytes, timeout_s):
    liveness = BrokerLiveness(0)
    liveness.pinged(2, written_bytes=proven_bytes)
    liveness.ponged(2)
    liveness.pinged(4, written_bytes=proven_bytes + ahead_bytes)
    assert not liveness.is_stale(3 + timeout_s, read_at=2)
    assert liveness.is_stale(4 + timeout_s, read_at=2)


def test_arriving_data_excuses_missing_pongs_for_a_bounded_time():
    liveness = BrokerLiveness(0)
    for now in range(PINGS_MAX + 1):
        assert not liveness.is_stale(now, read_at=now)
        liveness.pinged(now, written_bytes=0)
    assert liveness.is_stale(now, read_at=now)
