"""Track each connected peer's clock offset, for diagnostics.

Hellos and receipts carry the sender's time. A peer can claim any time, so these values affect only
tasks that the peer could refuse anyway.
"""

from collections.abc import Callable
from typing import Final

from identity.envelope import SKEW_MS
from sync.clock import Moment

CLOCK_HINT: Final = "compare the clocks of both machines: date"


class PeerClocks:
    """The last time reported by each connected peer.

    `clock` should keep counting during suspend.
    """

    def __init__(self, clock: Callable[[], Moment]) -> None:
        self._clock = clock
        self._heard: dict[bytes, Moment] = {}  # our monotonic time, and the peer's wall time
        self.greeted: set[bytes] = set()  # peers that sent a time, and so accept repeated hellos

    def heard(self, peer: bytes, wall_ms: int) -> None:
        """Record a peer's time.

        A repeated value comes from a reprocessed message, and is ignored.
        """
        last = self._heard.get(peer)
        if last is None or last.wall_ms != wall_ms:
            self._heard[peer] = Moment(self._clock().mono_s, wall_ms)

    def link_down(self, peer: bytes) -> None:
        self._heard.pop(peer, None)
        self.greeted.discard(peer)

    def agrees(self, peer: bytes) -> bool:
        return peer in self._heard and not self.ahead_ms(peer)

    def ahead_ms(self, peer: bytes) -> int:
        """Return how far the peer's clock is ahead of ours, or a negative number if it is behind.

        Return 0 if the offset is unknown or within the allowed clock skew.
        """
        heard = self._heard.get(peer)
        now = self._clock()
        if heard is None:
            return 0
        ahead_ms = heard.wall_ms + int(1_000 * (now.mono_s - heard.mono_s)) - now.wall_ms
        return ahead_ms if abs(ahead_ms) > SKEW_MS else 0


def clocks_differ(name: str, ahead_ms: int) -> str:
    """Describe a peer's clock offset.

    >>> clocks_differ("bob", -900_000)
    'the clocks differ: bob is 15 min behind this machine'
    """
    minutes = round(abs(ahead_ms) / 60_000)
    span = f"{minutes} min"
    for unit, size in (("hours", 60), ("days", 1_440)):
        if minutes >= 2 * size:
            span = f"{round(minutes / size)} {unit}"
    way = "ahead of" if ahead_ms > 0 else "behind"
    return f"the clocks differ: {name} is {span} {way} this machine"
