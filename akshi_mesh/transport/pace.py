"""Say how many bytes a sender may have in flight: as many as the way holds. No I/O, no clock.

More would wait in the buffers of the network, in front of the next task. The way holds the bytes of
one round trip, so the limit follows the credit of the last two.

The way can become longer at any time, as when a laptop changes from a cable to a mobile network.
A ping behind a full window cannot show that, since it waits in those buffers, too. So a sender that
the limit holds back lets the way run empty now and then, and pings there. BBR does the same.

Spec: docs/spec/handshake.md §6.
"""

import math
from collections import deque
from typing import Final

GAIN: Final = 1.25  # so the sender's use of the window nearly doubles with each round trip
CREDITS_MAX: Final = 1_024  # remembered ones; a peer chooses how small they are
# To measure costs one round trip without data, so it waits for the longer of these times.
MEASURE_EVERY_S: Final = 0.25
MEASURE_EVERY_TRIPS: Final = 16
BEHIND_BYTES_MAX: Final = 16_384  # a pong that comes behind more has waited in the peer's flight


class Pace:
    """The limit for the bytes in flight in one lane; it is at least `bytes_min`."""

    def __init__(self, *, bytes_min: int, round_trip_s: float | None) -> None:
        self._bytes_min = bytes_min
        self._round_trip_s = round_trip_s
        self._credits: deque[tuple[float, int]] = deque()
        self._bytes = 0
        self._measured_at = -math.inf
        self._is_measuring = False

    def flight_bytes_max(self, credit: int, now: float) -> int:
        """Count the `credit` that has just arrived, and return the new limit."""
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
        """Note that the next pong answers a ping on an empty way, and return the new limit.

        It is about half of the last one, since all of it leaves at once.
        """
        self._is_measuring = True
        return self._limit(since=now - (self._round_trip_s or 0))

    def pong(self, round_trip_s: float, now: float, *, behind_bytes: int, silence_s: float) -> None:
        """Count the time of a ping.

        Meanwhile `behind_bytes` have come from the peer, and for `silence_s` in a row nothing has.
        """
        known_s = self._round_trip_s
        is_exact = self._is_measuring
        if known_s is None or is_exact:
            self._measured_at = now
            self._is_measuring = False
        is_alone = is_exact and behind_bytes <= BEHIND_BYTES_MAX
        if known_s is None or round_trip_s < known_s or is_alone:
            self._round_trip_s = round_trip_s
        elif is_exact:  # the peer's queue is a part of the time, but not of the silence
            self._round_trip_s = max(known_s, silence_s)
