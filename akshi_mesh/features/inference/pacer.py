"""Space out a route's requests while its provider reports a rate limit."""

import math
from typing import Final

import trio

from sandbox.pacing.drain import queued_for

INTERVAL_S_MIN: Final = 0.01  # a shorter interval ends the pacing
RECOVERY: Final = 0.95  # undoes a doubling of the interval in 14 requests
ROUNDS_MAX: Final = 3  # equals a prompt's attempts, so that pacing does not hide an outage
IDLE_S: Final = 60.0  # providers count requests per minute


class RoutePacer:
    """Doubles the interval between requests after a 429, and shortens it after each acceptance."""

    def __init__(self) -> None:
        self.accepted_s = -math.inf
        self._queue = trio.CapacityLimiter(1)
        self._interval_s = 0.0
        self._next_s = -math.inf
        self._slowed_s = -math.inf
        self._rounds = 0  # slowdowns since the provider last accepted a request

    @property
    def is_pacing(self) -> bool:
        """False if the provider has no known limit, or refuses requests at any rate."""
        return self._interval_s >= INTERVAL_S_MIN and self._rounds < ROUNDS_MAX

    async def wait_turn(self) -> None:
        if trio.current_time() > self._next_s + IDLE_S:
            self._interval_s = 0.0
        if not self.is_pacing:
            return
        async with queued_for(self._queue):
            while self.is_pacing and trio.current_time() < self._next_s:  # noqa: ASYNC110 - it can move
                await trio.sleep_until(self._next_s)
            self._next_s = trio.current_time() + self._interval_s

    def accepted(self) -> None:
        self.accepted_s = trio.current_time()
        self._rounds = 0
        self._interval_s *= RECOVERY

    def refused(self, *, sent_s: float, pause_s: float) -> None:
        """Pause the route, because a request from the time `sent_s` exceeded the limit."""
        now_s = trio.current_time()
        self._next_s = max(self._next_s, now_s + pause_s)
        if sent_s >= self._slowed_s:  # the refusals of one burst count once
            self._slowed_s = now_s
            self._rounds += 1
            self._interval_s = 2 * min(max(self._interval_s, 2 * INTERVAL_S_MIN), pause_s)
