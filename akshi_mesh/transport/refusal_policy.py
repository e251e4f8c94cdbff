"""Decide when to refuse a link to a peer although it is trusted. No I/O or clock.

    banned   the peer has broken a rule, and must wait
    stale    the timestamp of its handshake is not newer than the last one
    shared   two running nodes use its key, and the other one has a link
    busy     it opens links too often, or this node has LINKS_MAX links

`limits.py` has the limits for callers that are not trusted.
"""

from collections.abc import Callable, Collection
from typing import Final

from akshi_mesh.transport.base import TimestampStore
from akshi_mesh.transport.handshake import Initiation, Reason, Refusal
from sandbox.pacing.rate import TokenBucket

OPENINGS_BURST: Final = 30  # links that one peer may open at once
OPENINGS_PER_S: Final = 1.0
LINKS_MAX: Final = 1_024
SHARED_S: Final = 600.0  # the time after which a second node with the same key may be gone
RUNS_KEPT: Final = 8  # epochs remembered per peer


class RefusalPolicy:
    """Decides whether to refuse a trusted peer's connection. `now` must be monotonic time."""

    def __init__(self, timestamps: TimestampStore, wall_ms: Callable[[], int]) -> None:
        self._timestamps = timestamps
        self._wall_ms = wall_ms
        self._banned_until: dict[bytes, float] = {}
        self._openings: dict[bytes, TokenBucket] = {}  # small, since only trusted peers get here
        self.shared_keys = SharedKeys()

    def refusal(
        self, call: Initiation, linked: Collection[bytes], now: float, *, is_screened: bool = False
    ) -> Refusal | None:
        """Return why to refuse the incoming handshake `call`, or None to accept it.

        `linked` are the connected peers. The attempt does not count against the peer's rate limit,
        because anyone could replay its first handshake message to use up that limit. If the caller
        `is_screened`, only its HELLO can tell whether it is a duplicate.
        """
        peer = call.key
        if (ban_s := self.banned_for_s(peer, now)) > 0:
            return Refusal(Reason.BANNED, self._wall_ms() + round(ban_s * 1_000))
        highest = self._timestamps.highest(peer)
        if call.timestamp <= highest:
            return Refusal(Reason.STALE, highest)
        if not is_screened and self.refuses_duplicate(peer, linked, now):
            return Refusal(Reason.SHARED)
        if self._openings_of(peer, now).wait_s(now) > 0:
            return Refusal(Reason.BUSY)
        if peer not in linked and len(linked) >= LINKS_MAX:
            return Refusal(Reason.BUSY)
        return None

    def refuses_duplicate(self, peer: bytes, linked: Collection[bytes], now: float) -> bool:
        """Return whether to refuse a caller because another node with its key has the link."""
        if peer in linked and self.shared_keys.is_shared(peer, now):
            self.shared_keys.record_duplicate(peer, now)
            return True  # the connected node keeps its link, to avoid flapping
        return False

    def count_opening(self, peer: bytes, now: float) -> None:
        """Count a completed incoming handshake against `peer`'s connection rate limit."""
        self._openings_of(peer, now).charge(1)

    def ban(self, peer: bytes, *, until: float) -> None:
        self._banned_until[peer] = until

    def lift_ban(self, peer: bytes) -> None:
        self._banned_until.pop(peer, None)

    def banned_for_s(self, peer: bytes, now: float) -> float:
        """Return the seconds until the ban of `peer` ends; 0 or less if it is not banned."""
        return self._banned_until.get(peer, 0.0) - now

    def _openings_of(self, peer: bytes, now: float) -> TokenBucket:
        if peer not in self._openings:
            self._openings[peer] = TokenBucket(
                burst=OPENINGS_BURST, per_s=OPENINGS_PER_S, now_s=now
            )
        return self._openings[peer]


class SharedKeys:
    """Detects that two running nodes share a peer's key, as after copying a home directory.

    A node picks a random ID (its epoch) each time it starts, and sends it on every connection. It
    never reuses an ID, so if an old ID reappears after a newer one, two nodes must be running.
    """

    def __init__(self) -> None:
        self._runs: dict[bytes, list[bytes]] = {}
        self._until: dict[bytes, float] = {}

    def record_epoch(self, peer: bytes, epoch: bytes, now: float) -> bool:
        """Record `epoch`, the random ID that `peer` picks each time it starts.

        Return True if an old ID has reappeared, which proves that two running nodes share the key.
        """
        runs = self._runs.setdefault(peer, [])  # small, since only trusted peers get here
        came_back = epoch in runs[:-1]
        if epoch in runs:
            runs.remove(epoch)
        runs.append(epoch)
        del runs[:-RUNS_KEPT]
        if came_back:
            self._until[peer] = now + SHARED_S
        return came_back

    def record_duplicate(self, peer: bytes, now: float) -> None:
        """Record that a second node using `peer`'s key has tried to connect again."""
        self._until[peer] = now + SHARED_S

    def forget(self, peer: bytes) -> None:
        self._runs.pop(peer, None)
        self._until.pop(peer, None)

    def is_shared(self, peer: bytes, now: float) -> bool:
        return self._until.get(peer, 0.0) > now
