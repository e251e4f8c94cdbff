"""Follow how far the clock of each linked peer is from ours, to tell the owner. No I/O.

A hello has the time of its sender, and so has each receipt. Nothing decides by these times: a peer
may say any.
"""

from collections.abc import Callable
from typing import Final

from identity.envelope import SKEW_MS
from sync.clock import Moment

CLOCK_HINT: Final = "compare the clocks of both machines: date"


class PeerClocks:
    """The last time that each linked peer has told. `clock` should count during sleep, too."""

    def __init__(self, clock: Callable[[], Moment]) -> None:
        self._clock = clock
        self._heard: dict[bytes, Moment] = {}  # its wall clock, at a time of our monotonic one
        self.greeted: set[bytes] = set()  # peers whose hello had a time; they take further hellos

    def heard(self, peer: bytes, wall_ms: int) -> None:
        """Note the time of `peer`. A message that is read again, since it had to wait, is old."""
        last = self._heard.get(peer)
        if last is None or last.wall_ms != wall_ms:
            self._heard[peer] = Moment(self._clock().mono_s, wall_ms)

    def link_down(self, peer: bytes) -> None:
        self._heard.pop(peer, None)
        self.greeted.discard(peer)

    def ahead_ms(self, peer: bytes) -> int:
        """Return how far the clock of `peer` is ahead, or behind; 0 unless that stops envelopes."""
        heard = self._heard.get(peer)
        now = self._clock()
        if heard is None:
            return 0
        ahead_ms = heard.wall_ms + int(1_000 * (now.mono_s - heard.mono_s)) - now.wall_ms
        return ahead_ms if abs(ahead_ms) > SKEW_MS else 0


def clocks_differ(name: str, ahead_ms: int) -> str:
    """Return the sentence about a peer whose clock is so far ahead.

    >>> clocks_differ("bob", -900_000)
    'the clocks differ: that of bob is 15 min behind that of this machine'
    """
    minutes = round(abs(ahead_ms) / 60_000)
    span = f"{minutes} min"
    for unit, size in (("hours", 60), ("days", 1_440)):
        if minutes >= 2 * size:
            span = f"{round(minutes / size)} {unit}"
    way = "ahead of" if ahead_ms > 0 else "behind"
    return f"the clocks differ: that of {name} is {span} {way} that of this machine"
