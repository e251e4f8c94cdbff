"""Decide what a member offers to a sender with a batch, without starving the other senders.

The plain protocol costs a query and a response for each task. A sender that says that it has a
batch may get two better terms:

    renewal    When the tasks that it sent have completed, the same response is valid again.
    prefetch   It may send a few tasks that wait here, if it asked for that and tasks are short.

Either would let one sender keep the agent forever, because its next task is already on its way when
a slot becomes free. So the terms yield to other senders, in three steps:

1. Only a sender that has the agent to itself gets a renewal, and anyone else's query withdraws it.
2. Nothing is prefetched while a sender needs a slot that is free at once. The queue then drains.
3. The senders now race for each slot, and the nearest can win every race. So a sender that is
   refused twice in a row gets a promise: batches are told that the agent is full until its task
   has arrived.

A promise is the last resort, because the agent idles if that sender has turned to another member.
For the same reason, an ordinary response reserves nothing.

This module has no I/O or clock.
"""

import math
from dataclasses import replace
from typing import Final, NamedTuple

from akshi_mesh.features.pool.messages import BatchKind, BatchTerms, Room, RoomMessage, Standing

ALONE_S: Final = 1.0  # without another sender's query, before a sender gets a renewal
PLAIN_S: Final = 0.5  # how long a query without prefetching stops other senders' prefetching
IN_ROW_S: Final = 1.0  # the longest time between two refusals "in a row"
PROMISE_S: Final = 0.5  # covers the sender's backoff, a query and a task
# How long terms are honored. A sender uses them for `FRESH_S`, and its tasks then have to arrive.
TERMS_S: Final = 2.0


class _Mark(NamedTuple):
    """Something about one sender that holds until a time."""

    peer: bytes = b""
    until_s: float = -math.inf

    def is_of(self, peer: bytes, now: float) -> bool:
        return now < self.until_s and self.peer == peer

    def is_of_other(self, peer: bytes, now: float) -> bool:
        return now < self.until_s and self.peer != peer


class Renewal(NamedTuple):
    """A response that its sender may use again. `number` identifies the query."""

    peer: bytes
    number: int
    until_s: float


class _Allowance(NamedTuple):
    tasks_max: int  # of this sender, running or waiting
    until_s: float


class Turns:
    """The recent senders of one agent, and the terms that they were given."""

    def __init__(self) -> None:
        self._last_asker = _Mark()
        self._last_plain_asker = _Mark()
        self._last_refused = _Mark()
        self._promise = _Mark()
        self._shared_until_s = -math.inf
        self._renewal: Renewal | None = None
        self._allowances: dict[bytes, _Allowance] = {}

    def asked(self, peer: bytes, batch: BatchKind | None, now: float) -> Renewal | None:
        """Record a query. Return another sender's renewal if the caller must now withdraw it."""
        renewal = self._renewal
        self._renewal = None
        if renewal is not None and (renewal.peer == peer or renewal.until_s <= now):
            renewal = None
        if renewal is not None or self._last_asker.is_of_other(peer, now):
            self._shared_until_s = now + ALONE_S
        self._last_asker = _Mark(peer, now + ALONE_S)
        if batch is not BatchKind.PREFETCHED:
            self._last_plain_asker = _Mark(peer, now + PLAIN_S)
        return renewal

    def respond(
        self,
        peer: bytes,
        query: RoomMessage,
        room: Room,
        now: float,
        *,
        ahead: int,
        waiting: set[BatchKind | None],
    ) -> RoomMessage:
        """Return the response to a batch's `query`. Call `gave` if it is sent with a free slot.

        `ahead` is how many tasks could wait beyond `room`, and `waiting` has the kinds of the other
        senders' pending queries.
        """
        if self._promise.is_of_other(peer, now):
            return RoomMessage(query.agent, query.number, replace(room, free=0))
        if room.standing is not Standing.OPEN:
            return RoomMessage(query.agent, query.number, room)
        if waiting - {BatchKind.PREFETCHED} or self._last_plain_asker.is_of_other(peer, now):
            ahead = 0
        # A busy agent's response understates its capacity, so it is not worth keeping.
        renews = not (room.busy or waiting or now < self._shared_until_s)
        return RoomMessage(query.agent, query.number, room, terms=BatchTerms(renews, ahead))

    def gave(
        self, peer: bytes, query: RoomMessage, response: RoomMessage, now: float, *, held: int
    ) -> None:
        """Record the terms of a response to a sender that has `held` unfinished tasks here."""
        terms = response.terms
        if terms is not None and terms.renews:
            self._renewal = Renewal(peer, query.number, now + TERMS_S)
        if terms is not None and terms.ahead and query.batch is BatchKind.PREFETCHED:
            allowances = self._allowances.items()
            self._allowances = {key: each for key, each in allowances if now < each.until_s}
            tasks_max = held + response.slots(query.batch)
            self._allowances[peer] = _Allowance(tasks_max, now + TERMS_S)

    def may_wait(self, peer: bytes, now: float, *, held: int) -> bool:
        """Return whether one more task of `peer` may wait for a slot.

        This goes by what the sender was told. The agent's tasks may have become longer since, but
        refusing a whole group of tasks would cost more than running them.
        """
        allowance = self._allowances.get(peer)
        return allowance is not None and now < allowance.until_s and held < allowance.tasks_max

    def accepted(self, peer: bytes) -> None:
        if self._promise.peer == peer:
            self._promise = _Mark()
        if self._last_refused.peer == peer:
            self._last_refused = _Mark()

    def refused(self, peer: bytes, now: float) -> None:
        """Record that a task of `peer` found the agent full."""
        if self._last_refused.is_of(peer, now) and not self._promise.is_of_other(peer, now):
            self._promise = _Mark(peer, now + PROMISE_S)
        self._last_refused = _Mark(peer, now + IN_ROW_S)
