"""The intervals that keep a metered node's idle traffic low. Spec: docs/spec/handshake.md §7.1."""

from typing import Final

KEEPALIVE_S: Final = 110.0  # keeps the mapping of a NAT that drops idle connections after 2 minutes
RETRY_S: Final = 300.0  # the longest backoff, if incoming work may be waiting for the connection
RARELY_S: Final = 900.0  # for checks that normally find nothing
HASTEN_EVERY_S: Final = 60.0  # a busy journal must not undo the backoff
_CARRIED_KEEPALIVE_S: Final = 4 * KEEPALIVE_S  # the connection to a broker or relay has its own
_LISTENER_DELAY_S: Final = 5.0  # so that the two ends do not both ping


def keepalive_s(*, is_direct: bool, dialled_by_us: bool) -> float:
    """Return the idle time after which a quiet link is pinged."""
    interval_s = KEEPALIVE_S if is_direct else _CARRIED_KEEPALIVE_S
    return interval_s if dialled_by_us else interval_s + _LISTENER_DELAY_S
