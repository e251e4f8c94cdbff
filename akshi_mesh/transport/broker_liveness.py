"""Tell a frozen broker from one behind a slow link. No I/O, no clock.

A broker only answers a ping after it has read everything that was written before it. So each ping
gets extra time for those bytes, unless this connection has shown that it moves them quickly.

In the other direction, one lost packet holds back all later ones until TCP has resent it, which
takes several round trips through a full queue. So the timeout also grows with recent delays.
"""

from collections import deque
from dataclasses import dataclass
from typing import Final

from akshi_mesh.transport.metered import KEEPALIVE_S
from akshi_mesh.transport.pace import BYTES_PER_S_MIN

LOGIN_S: Final = 30  # a certificate chain and credentials take about 10 s at 8 kbit/s
WRITE_DEADLINE: Final = 'write_deadline: "120s"'  # lets nats-server write 64 KiB at 8 kbit/s
SILENT_S: Final = 6.0  # for the answer to a ping that has nothing ahead of it
# How far the rate may fall. A steeper fall costs one reconnection, which forgets the rate.
SLOWDOWN_MAX: Final = 4
EXTRA_S_MAX: Final = 300.0  # four mail messages of the largest size at 8 kbit/s
SILENT_DELAYS: Final = 16  # TCP's timeout is about four round trips, and doubles with each loss
DELAY_KEPT_S: Final = 300.0
REPEAT_S: Final = 20.0  # between unanswered pings; one every 2 s would take 8% of 8 kbit/s
PINGS_MAX: Final = 1_024  # unanswered pings; a broker could send other bytes forever
_KEEPALIVE_BYTES: Final = len(b"PING\r\nPONG\r\n")  # our last ping, and an answer to the broker's


@dataclass(frozen=True, slots=True)
class _Ping:
    sent_at: float
    written_bytes: int  # the connection's total at that time


class BrokerLiveness:
    """Tracks the pings of one broker connection."""

    def __init__(self, now: float) -> None:
        self._pings: deque[_Ping] = deque()
        self._answered = _Ping(now, 0)
        self._idle_at = now
        self._bytes_per_s = 0.0  # the highest rate that the connection has proven
        self.delay_s = 0.0  # the longest that a recent ping waited while the broker was sending
        self._delayed_at = now

    @property
    def confirmed_at(self) -> float:
        """The broker has read everything that was written before this time."""
        return max(self._answered.sent_at, self._idle_at)

    def skip_if_idle(self, now: float, *, written_bytes: int) -> bool:
        """Return whether a metered node skips this ping, because there is nothing to confirm."""
        has_written = written_bytes - self._answered.written_bytes > _KEEPALIVE_BYTES
        if self._pings or has_written or now - self._answered.sent_at >= KEEPALIVE_S:
            return False
        self._idle_at = now
        return True

    def may_ping(self, now: float) -> bool:
        return not self._pings or now - self._pings[-1].sent_at >= REPEAT_S

    def pinged(self, now: float, *, written_bytes: int) -> None:
        self._pings.append(_Ping(now, written_bytes))

    def ponged(self, now: float) -> None:
        if not self._pings:
            return
        previous = self._answered
        self._answered = ping = self._pings.popleft()
        self._note_delay(ping, now)
        crossed_bytes = ping.written_bytes - previous.written_bytes
        self._bytes_per_s = max(self._bytes_per_s, crossed_bytes / (now - previous.sent_at))

    def is_stale(self, now: float, *, read_at: float) -> bool:
        """Return whether to give up. `read_at` is when any bytes last arrived from the broker."""
        if not self._pings:
            return False
        ping = self._pings[0]
        ahead_bytes = ping.written_bytes - self._answered.written_bytes
        extra_s = ahead_bytes / max(self._bytes_per_s / SLOWDOWN_MAX, BYTES_PER_S_MIN)
        self._note_delay(ping, read_at)
        extra_s = max(extra_s, SILENT_DELAYS * self.delay_s)
        silent_s = now - max(ping.sent_at, read_at)
        return silent_s >= max(SILENT_S, min(extra_s, EXTRA_S_MAX)) or len(self._pings) > PINGS_MAX

    def _note_delay(self, ping: _Ping, read_at: float) -> None:
        delay_s = read_at - ping.sent_at
        if delay_s > self.delay_s or read_at - self._delayed_at > DELAY_KEPT_S:
            self.delay_s = delay_s
            self._delayed_at = read_at
