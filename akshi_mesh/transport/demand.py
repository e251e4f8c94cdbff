"""Decide when to dial a peer on demand, and when to close that link. No I/O or clock.

    need ──▶ dialed for NEED_S, or while work is pending ──▶ linked ──IDLE_S unused──▶ closed
      ▲                                                                                  │
      └─────────────────────────────── work is pending ──────────────────────────────────┘

Pending work is always stored, like an envelope in the outbox. A link can therefore close at any
moment: whichever side has something to send dials again.

Normally only the initiator closes an idle link, because the other side cannot tell whether the
initiator wants it permanently. A node with many on-demand links closes them sooner, including
incoming ones, to make space.
"""

from collections.abc import Callable
from typing import Final

NEED_S: Final = 30.0  # interval for rechecking pending work; outlasts a peer restart
IDLE_S: Final = 180.0  # outlasts pauses in a chat; a new link costs as much as a task
CROWD: Final = 128  # on-demand links; half of a broker connection's circuits
IDLE_IN_CROWD_S: Final = 3.0
IDLE: Final = "idle"  # the close reason, which is also sent to the peer


class Demand:
    """Tracks the unconnected peers that should be dialed on demand."""

    def __init__(self) -> None:
        self.reasons: list[Callable[[bytes], bool]] = []  # each says if work is pending for a peer
        self._until: dict[bytes, float] = {}  # ordered by deadline

    def is_awaited(self, peer: bytes) -> bool:
        """Return whether any work is pending for `peer`."""
        return any(reason(peer) for reason in self.reasons)

    def add(self, peer: bytes, now: float) -> None:
        """Keep dialing `peer` for at least NEED_S seconds."""
        self.discard(peer)
        self._until[peer] = now + NEED_S

    def discard(self, peer: bytes) -> None:
        self._until.pop(peer, None)

    def take_ended(self, now: float) -> list[bytes]:
        """Remove and return the peers that no longer need to be dialed.

        These are the peers whose dialing period has expired and for which no work is pending.
        """
        ended: list[bytes] = []
        while self._until and next(iter(self._until.values())) <= now:
            peer = next(iter(self._until))
            if self.is_awaited(peer):
                self.add(peer, now)
            else:
                self.discard(peer)
                ended.append(peer)
        return ended

    def is_idle(self, peer: bytes, *, unused_s: float, dialled_by_us: bool, among: int) -> bool:
        """Return whether a connection that was opened on demand is idle and should be closed.

        `among` is the number of on-demand connections. Normally only those that this node dialed
        are closed, after IDLE_S without use. If there are more than CROWD, any of them is closed
        after IDLE_IN_CROWD_S. A connection with pending work is never idle.
        """
        if among > CROWD:
            is_unused = unused_s >= IDLE_IN_CROWD_S
        else:
            is_unused = dialled_by_us and unused_s >= IDLE_S
        return is_unused and not self.is_awaited(peer)
