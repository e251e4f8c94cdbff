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


def test_silence_after_slowly_arriving_data_allows_for_retransmissions():
    liveness = BrokerLiveness(0)
    liveness.pinged(2, written_bytes=0)
    # A queue of 9 KB has drained at 8 kbit/s, and the next packet was lost.
    assert not liveness.is_stale(11 + 120, read_at=11)
    assert liveness.is_stale(11 + 300, read_at=11)


@pytest.mark.parametrize(("prompt_s", "is_stale"), [(60, False), (400, True)])
def test_late_pong_extends_timeout_until_link_has_been_prompt_for_minutes(prompt_s, is_stale):
    liveness = BrokerLiveness(0)
    liveness.pinged(2, written_bytes=0)
    liveness.ponged(11)
    for now in range(12, prompt_s, 2):
        liveness.pinged(now, written_bytes=0)
        liveness.ponged(now + 0.1)
    liveness.pinged(prompt_s, written_bytes=0)
    assert liveness.is_stale(prompt_s + 6, read_at=now + 0.1) == is_stale


def test_unanswered_ping_is_rarely_repeated():
    liveness = BrokerLiveness(0)
    liveness.pinged(2, written_bytes=0)
    assert [liveness.may_ping(now) for now in (4, 22)] == [False, True]
    liveness.ponged(5)
    assert liveness.may_ping(6)


@pytest.mark.parametrize(
    ("now", "written_bytes", "is_skipped"), [(100, 12, True), (112, 12, False), (4, 200, False)]
)
def test_metered_node_pings_only_after_writing_or_to_keep_alive(now, written_bytes, is_skipped):
    liveness = BrokerLiveness(0)
    assert liveness.skip_if_idle(now, written_bytes=written_bytes) is is_skipped
    assert liveness.confirmed_at == (now if is_skipped else 0)
