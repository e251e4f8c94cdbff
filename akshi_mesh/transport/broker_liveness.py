"""Tell a frozen broker from one behind a slow link. No I/O, no clock.

A broker only answers a ping after it has read everything that was written before it. So each ping
gets extra time for those bytes, unless this connection has shown that it moves them quickly.
"""

from collections import deque
from dataclasses import dataclass
from typing import Final

from akshi_mesh.transport.pace import BYTES_PER_S_MIN

SILENT_S: Final = 6.0  # for the answer to a ping that has nothing ahead of it
# How far the rate may fall. A steeper fall costs one reconnection, which forgets the rate.
SLOWDOWN_MAX: Final = 4
EXTRA_S_MAX: Final = 300.0  # four mail messages of the largest size at 8 kbit/s
PINGS_MAX: Final = 1_024  # unanswered pings; a broker could send other bytes forever


@dataclass(frozen=True, slots=True)
class _Ping:
    sent_at: float
    written_bytes: int  # the connection's total at that time


class BrokerLiveness:
    """Tracks the pings of one broker connection."""

    def __init__(self, now: float) -> None:
        self._pings: deque[_Ping] = deque()
        self._answered = _Ping(now, 0)
        self._bytes_per_s = 0.0  # the highest rate that the connection has proven

    @property
    def confirmed_at(self) -> float:
        """The broker has read everything that was written before this time."""
        return self._answered.sent_at

    def pinged(self, now: float, *, written_bytes: int) -> None:
        self._pings.append(_Ping(now, written_bytes))

    def ponged(self, now: float) -> None:
        if not self._pings:
            return
        previous = self._answered
        self._answered = ping = self._pings.popleft()
        crossed_bytes = ping.written_bytes - previous.written_bytes
        self._bytes_per_s = max(self._bytes_per_s, crossed_bytes / (now - previous.sent_at))

    def is_stale(self, now: float, *, read_at: float) -> bool:
        """Return whether to give up. `read_at` is when any bytes last arrived from the broker."""
        if not self._pings:
            return False
        ping = self._pings[0]
        ahead_bytes = ping.written_bytes - self._answered.written_bytes
        extra_s = ahead_bytes / max(self._bytes_per_s / SLOWDOWN_MAX, BYTES_PER_S_MIN)
        silent_s = now - max(ping.sent_at, read_at)
        return silent_s >= max(SILENT_S, min(extra_s, EXTRA_S_MAX)) or len(self._pings) > PINGS_MAX
