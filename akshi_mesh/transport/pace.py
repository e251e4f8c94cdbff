"""Limit a sender's bytes in flight to the path's bandwidth-delay product. No I/O, no clock.

Anything more would sit in network buffers and delay the next task. `SlowStart` sets the limit while
it is below a lane's normal window. `Pace` raises it beyond that window, from the credit received
during the last two round trips.

The round-trip time can grow at any moment, such as when a laptop switches from Ethernet to a mobile
network. A ping behind a full window cannot measure that, because it waits in the same buffers. So a
sender that is at its limit occasionally drains the path and then pings, as BBR does.

Spec: docs/spec/handshake.md §6.
"""

import math
from collections import deque
from typing import Final

from akshi_mesh.transport.wire import CREDIT_THRESHOLD_BYTES

# Nodes support links of 8 kbit/s. Timeouts assume half of that, to allow for headers and loss.
BYTES_PER_S_MIN: Final = 500
SLOW_WINDOW_BYTES_MIN: Final = 5_200  # the credit that a peer may hold back, and one fragment
DELAY_S: Final = 2.0  # above a satellite's round trip, and well below the timeout of a handshake
GAIN: Final = 1.25  # so the sender's use of the window nearly doubles with each round trip
CREDITS_MAX: Final = 1_024  # bounds the history, since a peer can send tiny credits
# A measurement idles the link for one round trip, so wait for the longer of these intervals.
MEASURE_EVERY_S: Final = 0.25
MEASURE_EVERY_TRIPS: Final = 16
BEHIND_BYTES_MAX: Final = 16_384  # a pong behind more data than this includes queueing delay


def crossing_s(size_bytes: int) -> float:
    """Return the time that a timeout must allow for `size_bytes` to cross the slowest link."""
    return size_bytes / BYTES_PER_S_MIN


class SlowStart:
    """Limits a lane's unacknowledged bytes to about what its path delivers in DELAY_S seconds.

    The window starts at its minimum. The lane then times one flight after another, from sending to
    credit. A fast path therefore has its full window after one round trip.
    """

    def __init__(self) -> None:
        self.window_bytes = SLOW_WINDOW_BYTES_MIN
        self._timed_bytes = 0  # the size of the flight that is being timed, or 0
        self._timed_at = 0.0
        self._granted_bytes = 0  # since that time

    def record_bytes(self, in_flight: int) -> int:
        """Return how many bytes of this lane the next record may have."""
        # Credit returns per record, so a window that held only one would idle for a round trip.
        return min(
            self.window_bytes - in_flight, max(self.window_bytes // 2, SLOW_WINDOW_BYTES_MIN)
        )

    def sent(self, in_flight: int, now: float) -> None:
        """Start timing, if `in_flight` bytes oblige the peer to return credit without delay."""
        if not self._timed_bytes and in_flight >= CREDIT_THRESHOLD_BYTES:
            self._timed_bytes = in_flight
            self._timed_at = now
            self._granted_bytes = 0

    def granted(self, amount: int, now: float) -> None:
        """Record credit, and adjust the window once the timed flight has arrived."""
        if not self._timed_bytes:
            return
        self._granted_bytes += amount
        if self._timed_bytes - self._granted_bytes >= CREDIT_THRESHOLD_BYTES:
            return
        self._timed_bytes = 0
        elapsed_s = max(now - self._timed_at, 0.001)
        window_bytes = SLOW_WINDOW_BYTES_MIN + int(DELAY_S * self._granted_bytes / elapsed_s)
        # A small flight that returns quickly says nothing against a larger window.
        if elapsed_s > DELAY_S or window_bytes > self.window_bytes:
            self.window_bytes = window_bytes


class Pace:
    """Adapts the limit on a link's unacknowledged bytes to its recent throughput.

    The limit applies to one flow control lane, and is at least `bytes_min`.
    """

    def __init__(self, *, bytes_min: int, round_trip_s: float | None) -> None:
        self._bytes_min = bytes_min
        self._round_trip_s = round_trip_s
        self._credits: deque[tuple[float, int]] = deque()
        self._bytes = 0
        self._measured_at = -math.inf
        self._is_measuring = False

    def flight_bytes_max(self, credit: int, now: float) -> int:
        """Record that the peer acknowledged `credit` bytes, and return the new in-flight limit."""
        self._credits.append((now, credit))
        self._bytes += credit
        return self._limit(since=now - 2 * (self._round_trip_s or 0))

    def _limit(self, *, since: float) -> int:
        credits = self._credits
        while credits and (credits[0][0] < since or len(credits) > CREDITS_MAX):
            self._bytes -= credits.popleft()[1]
        return self._bytes_min + int(GAIN * self._bytes)

    def is_due(self, now: float) -> bool:
        """Return True if it is time to measure the round trip again."""
        pause_s = max(MEASURE_EVERY_S, MEASURE_EVERY_TRIPS * (self._round_trip_s or 0))
        return now >= self._measured_at + pause_s

    def begin_measuring(self, now: float) -> int:
        """Start a round-trip time measurement, and return the new limit on unacknowledged bytes.

        Call this after pausing until the data already sent has left the network's buffers. The new
        limit is about half the previous one, because sending resumes in one burst after the pause.
        """
        self._is_measuring = True
        return self._limit(since=now - (self._round_trip_s or 0))

    def pong(self, round_trip_s: float, now: float, *, behind_bytes: int, silence_s: float) -> None:
        """Update the estimated round-trip time after a ping was answered in `round_trip_s`.

        `behind_bytes` is how much other data arrived while waiting for the answer, which may have
        delayed it. `silence_s` is the longest time in that wait during which nothing arrived.
        """
        known_s = self._round_trip_s
        is_exact = self._is_measuring
        if known_s is None or is_exact:
            self._measured_at = now
            self._is_measuring = False
        is_alone = is_exact and behind_bytes <= BEHIND_BYTES_MAX
        if known_s is None or round_trip_s < known_s or is_alone:
            self._round_trip_s = round_trip_s
        elif is_exact:  # the sample includes the peer's queue, but the gap does not
            self._round_trip_s = max(known_s, silence_s)
