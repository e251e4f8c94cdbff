"""Find pool tasks that are allowed to run twice and whose member has become unresponsive.

    heard ── ASK_AFTER_S ──▶ dialed and probed ── LOST_S ──▶ lost: its tasks go to a free member
      ▲                           │ any response               │ any response
      └───────────────────────────┴────────────────────────────┘

A task stays with its member until another has capacity for it. This module has no I/O or clock.
"""

import math
from collections.abc import Iterator
from typing import Final

from sync.tasks.moving import MovableTable
from sync.tasks.pools import OrderQueue

POLL_S: Final = 1.0  # polling interval
ASK_AFTER_S: Final = 3.0  # longer than the interval between regular capacity queries
LOST_S: Final = 15.0
RETURN_S: Final = 5.0  # grace period after all were silent, since we may have been offline

Lost = dict[tuple[OrderQueue, frozenset[bytes]], list[bytes]]


class Failover:
    """Detects unresponsive pool members, so that tasks that allow it can be reassigned.

    Attributes:
        lost: the IDs of the tasks to move, keyed by queue and by the members that already had them.
        deadline: when `poll` is next due; ``inf`` if there are no movable tasks.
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
                self.lost = {}  # the next poll recomputes it
            self._heard_s[member] = now

    def poll(self, now: float) -> Iterator[tuple[bytes, str]]:
        """Yield (member, agent name) for each quiet pool member that needs a liveness probe.

        Also update `lost`, the tasks to reassign. Does nothing until the next poll is due.
        """
        if now < self.deadline < math.inf:
            return
        bound = self._table.bound()
        self._heard_s = {task.member: self._heard_s.get(task.member, now) for task in bound}
        self.deadline = now + POLL_S if bound else math.inf
        self.lost = {}
        for task in bound:
            if now - self._heard_s[task.member] >= LOST_S:
                place = OrderQueue(task.pool, task.agent), task.former | {task.member}
                self.lost.setdefault(place, []).append(task.id)
        for member, agent in {task.member: task.agent for task in bound}.items():
            if now - self._heard_s[member] >= ASK_AFTER_S:
                yield member, agent
