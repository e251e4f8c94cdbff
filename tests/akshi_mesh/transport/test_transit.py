"""A request counts as lost once its link has been seen empty, and a peer cannot prevent that."""

import pytest

from akshi_mesh.transport.transit import Transit


def pending_s(*, bytes_per_s, busy_s=0, ping_s=0):
    """Return how long a request stays pending, if pings are unanswered for the first `ping_s`."""
    transit = Transit()
    for now in range(10_000):
        moved = now * bytes_per_s
        transit.tick(now, moved_bytes=moved, is_busy=now < busy_s, is_pinging=1 < now < ping_s)
        if not transit.is_pending(-1, now, moved_bytes=moved):
            assert transit.is_pending(1, now, moved_bytes=moved), "it is later than the check"
            return now
    return None


@pytest.mark.parametrize(
    ("link", "expected_s"),
    [
        ({"bytes_per_s": 0}, 3),
        ({"bytes_per_s": 1_000, "busy_s": 300}, 302),
        ({"bytes_per_s": 0, "ping_s": 20}, 21),
        ({"bytes_per_s": 1 << 20, "busy_s": 10_000}, 2),
        ({"bytes_per_s": 10, "busy_s": 10_000}, 31),
        ({"bytes_per_s": 0, "ping_s": 10_000}, 30),
    ],
    ids=["idle", "slow", "queued in the network", "fast and busy", "trickling", "no pong"],
)
def test_request_is_pending_while_link_makes_progress(link, expected_s):
    assert pending_s(**link) == expected_s
