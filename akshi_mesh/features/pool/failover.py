"""Find the tasks whose member is lost, and whose sender has let them run twice.

    heard ── ASK_AFTER_S ──▶ dialled and asked ── LOST_S ──▶ lost: its tasks go to a free member
      ▲                           │ any answer                 │ any answer
      └───────────────────────────┴────────────────────────────┘

A task stays with its member until another one has room for it. No I/O and no clock in here.
"""

import math
from collections.abc import Iterator
from typing import Final

from sync.tasks.moving import MovableTable
from sync.tasks.pools import OrderQueue

POLL_S: Final = 1.0  # between two polls of the table
ASK_AFTER_S: Final = 3.0  # longer than the pause between the questions for an order
LOST_S: Final = 15.0
RETURN_S: Final = 5.0  # after all were silent: then it may be this node that was cut off

Lost = dict[tuple[OrderQueue, frozenset[bytes]], list[bytes]]


class Failover:
    """Watches the members that have such tasks.

    Attributes:
        lost: the ids of the tasks to move, by their queue and the members that have had them.
        deadline: when `poll` is next due; ``inf`` while there is no such task.
    """

    def __init__(self, table: MovableTable) -> None:
        self.lost: Lost = {}
        self.deadline = math.inf
        self._table = table
        self._heard_s: dict[bytes, float] = {}  # only of the members that are watched
        self._anybody_s = -math.inf
        self._patient_until_s = -math.inf

    def is_watched(self, member: bytes) -> bool:
        return member in self._heard_s

    def may_move(self, now: float) -> bool:
        return self._patient_until_s <= now

    def heard(self, member: bytes, now: float) -> None:
        if now - self._anybody_s >= LOST_S - 2 * ASK_AFTER_S and self.lost:
            self._patient_until_s = now + RETURN_S
        self._anybody_s = now
        if member in self._heard_s:
            if now - self._heard_s[member] >= LOST_S:
                self.lost = {}  # until the next poll
            self._heard_s[member] = now

    def poll(self, now: float) -> Iterator[tuple[bytes, str]]:
        """Renew `lost` if that is due; yield each member to ask, with the name of an agent."""
        if now < self.deadline < math.inf:
            return
        bound = self._table.bound()
        self._heard_s = {one.member: self._heard_s.get(one.member, now) for one in bound}
        self.deadline = now + POLL_S if bound else math.inf
        self.lost = {}
        for one in bound:
            if now - self._heard_s[one.member] >= LOST_S:
                place = OrderQueue(one.pool, one.agent), one.former | {one.member}
                self.lost.setdefault(place, []).append(one.id)
        for member, agent in {one.member: one.agent for one in bound}.items():
            if now - self._heard_s[member] >= ASK_AFTER_S:
                yield member, agent
