"""Tell a late answer from a lost one.

A link loses nothing, so a request only needs repeating if the peer has dropped it or its answer. No
fixed timeout can detect that: at 8 kbit/s, a single message takes a minute. When a timeout expires,
its owner therefore asks the link first. The link starts a *check*, which ends once the path has
been seen empty in both directions. Whatever was requested before the check began, and still has no
answer, is lost.

Spec: docs/spec/handshake.md §6.2.
"""

import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

import trio

from akshi_mesh.transport.pace import crossing_s

# The first ping can overtake an answer that the peer is still writing to its disk.
QUIET_PINGS: Final = 2
# A busy link is never empty. This is twice what can be queued ahead of a request and its answer, in
# both lanes and both directions.
AHEAD_BYTES_MAX: Final = 2 << 20
STALLED_S: Final = 30.0  # the length of a check during which nothing moves
RECHECK_S: Final = 1.0


@dataclass(slots=True)
class _Check:
    began_at: float
    moved_bytes: int  # the link's total at that time
    pings: int = 0  # sent since the link was last busy


class Transit:
    """Decides whether earlier messages on one link, or their answers, may still be on their way.

    `moved_bytes` is always the total that the link has sent and received.
    """

    def __init__(self) -> None:
        self._settled_at = -math.inf  # when the last finished check began
        self._check: _Check | None = None

    def is_pending(self, sent_at: float, now: float, *, moved_bytes: int) -> bool:
        """Return whether a message that was queued at `sent_at` may still get its answer."""
        if sent_at < self._settled_at:
            return False
        self._check = self._check or _Check(now, moved_bytes)
        return True

    def tick(self, now: float, *, moved_bytes: int, is_busy: bool, is_pinging: bool) -> bool:
        """Advance the check, about once a second. Return whether the link must send a ping."""
        check = self._check
        if check is None:
            return False
        if is_busy:
            check.pings = 0
        moved_since = moved_bytes - check.moved_bytes
        is_empty = check.pings >= QUIET_PINGS and not is_pinging
        is_stalling = now - check.began_at >= STALLED_S + crossing_s(moved_since)
        if is_empty or is_stalling or moved_since >= AHEAD_BYTES_MAX:
            self._settled_at = check.began_at
            self._check = None
            return False
        if is_busy or is_pinging:
            return False
        check.pings += 1
        return True


async def wait_for_answer(
    wait: Callable[[], Awaitable[None]], is_in_transit: Callable[[float], bool], *, timeout_s: float
) -> bool:
    """Return True once `wait` returns, or False if the request that it waits for must be repeated.

    After `timeout_s`, this continues for as long as the link reports that the request may be in
    transit. `wait` may be canceled and called again.
    """
    began = trio.current_time()
    while True:
        with trio.move_on_after(timeout_s):
            await wait()
            return True
        if not is_in_transit(began):
            return False
        timeout_s = RECHECK_S
