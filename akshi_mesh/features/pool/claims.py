"""Track the capacity that pool members report, and choose among them.

    queried ──response──▶ free ──its tasks are answered, or FRESH_S──▶ queried again
      │                     ▲
      └──response──▶ full ──┘ the member reports new capacity; queried again after AGAIN_S

Only a recent response to the latest query counts, so a frozen member gets no tasks. This module has
no I/O, clock or randomness.
"""

import math
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field
from typing import Final

from akshi_mesh.features.pool.messages import FAILING_LOAD, NUMBER_MAX, Room, RoomMessage, Standing
from sandbox.pacing.backoff import Backoff

FRESH_S: Final = 0.6  # how long a "free" response stays valid
AGAIN_S: Final = 2.0  # query interval for a full or unresponsive member
GATHER_S: Final = 0.1  # wait this long for more responses, to find the least busy member
WELL_S: Final = 5.0  # how long a healthy but full member is preferred over failing ones
SHUN_FIRST_S: Final = 0.05  # backoff after a refusal; doubles with each consecutive one
SHUN_MAX_S: Final = 30.0
_SHUNNING: Final = Backoff(SHUN_FIRST_S, SHUN_MAX_S, jitter=0)
UNACKNOWLEDGED_MAX: Final = 32  # tasks in flight to one member, whatever capacity it claims
MEMBERS_MAX: Final = 4_096  # members with stored history; above this, it is all cleared


@dataclass(slots=True)
class _Query:
    number: int
    asked_s: float
    earlier: Room | None  # the response to the previous query
    room: Room | None = None
    answered_s: float = -math.inf
    is_outdated: bool = False  # the member has accepted or refused a task since it responded

    @property
    def again_s(self) -> float:
        is_free = self.room is not None and self.room.is_free
        return self.answered_s + FRESH_S if is_free else self.asked_s + AGAIN_S


@dataclass(slots=True)
class _MemberHistory:
    is_silent: bool = False  # missed a query, so do not wait for it
    chosen_s: float = -math.inf
    refusals: int = 0
    shunned_until_s: float = -math.inf
    open_s: dict[str, float] = field(default_factory=dict)  # when each agent last reported OPEN


class Claims:
    """Asks a task pool's members about their free capacity, and picks a member for the next task.

    The caller sends the queries that this class creates. `on_their_way(member, agent)` returns the
    number of tasks that were sent to that agent on that member, but are not yet acknowledged.
    """

    def __init__(self, on_their_way: Callable[[bytes, str], int]) -> None:
        self._on_their_way = on_their_way
        self._questions: dict[str, dict[bytes, _Query]] = {}  # by agent, then by member
        self._history: dict[bytes, _MemberHistory] = {}
        self._number = 0

    def deadline(self, now: float) -> float:
        """Return the time of the next timeout, or ``inf`` if there is none."""
        times = (
            at
            for questions in self._questions.values()
            for member, question in questions.items()
            for at in (
                question.again_s,
                question.asked_s + GATHER_S,
                self._of(member).shunned_until_s,
            )
        )
        return min((at for at in times if at > now), default=math.inf)

    def is_due(self, member: bytes, agent: str, now: float) -> bool:
        """Return whether it is time to ask a pool member again how much capacity `agent` has."""
        question = self._questions.get(agent, {}).get(member)
        return question is None or question.again_s <= now

    def ask(self, member: bytes, agent: str, now: float) -> RoomMessage:
        """Create a capacity query, superseding the previous query and its response."""
        self._number = (self._number + 1) % NUMBER_MAX
        question = _Query(self._number, now, self._room_of(member, agent))
        self._questions.setdefault(agent, {})[member] = question
        return RoomMessage(agent, self._number)

    def answered(self, member: bytes, answer: RoomMessage, now: float) -> bool:
        """Record a pool member's response to a capacity query. Return False if it was ignored.

        Responses to superseded queries are ignored. So is a second response to the same query,
        unless it reports that a previously full agent now has capacity.
        """
        question = self._questions.get(answer.agent, {}).get(member)
        if question is None or question.number != answer.number or answer.room is None:
            return False
        if question.room is not None and (question.room.is_free or not answer.room.is_free):
            return False
        question.room = answer.room
        question.answered_s = now
        history = self._of(member)
        history.is_silent = False
        history.open_s = {agent: at for agent, at in history.open_s.items() if now < at + WELL_S}
        history.open_s[answer.agent] = now if answer.room.standing is Standing.OPEN else -math.inf
        return True

    def standing_of(self, member: bytes, agent: str) -> Standing | None:
        """Return the state that a pool member last reported for `agent`, such as open or draining.

        Return None if the member responded to neither of the last two capacity queries.
        """
        question = self._questions.get(agent, {}).get(member)
        room = question and (question.room or question.earlier)
        return room.standing if room else None

    def _room_of(self, member: bytes, agent: str) -> Room | None:
        question = self._questions.get(agent, {}).get(member)
        return None if question is None else question.room

    def is_awaiting_reports(self, members: Iterable[bytes], agent: str, now: float) -> bool:
        """Return whether to keep waiting for any of `members` to report its capacity for `agent`.

        Members that have been too slow to respond are not waited for.
        """
        questions = self._questions.get(agent, {})
        is_awaited = False
        for member in members:
            if (question := questions.get(member)) is not None and question.room is None:
                history = self._of(member)
                history.is_silent |= question.asked_s + GATHER_S <= now
                is_awaited |= not history.is_silent
        return is_awaited

    def best(self, members: Collection[bytes], agent: str, now: float) -> tuple[bytes, int] | None:
        """Return (key, load) of the least busy pool member with capacity, or None to wait.

        Ties are broken round-robin. A member whose tasks keep failing always seems to have
        capacity, so it is not chosen while a healthy member exists, even a busy one.
        """
        found: list[tuple[int, float, bytes]] = []
        for member in members:
            room = self._room_of(member, agent)
            history = self._of(member)
            if room and room.is_free and not self.is_due(member, agent, now):
                if self._questions[agent][member].is_outdated:
                    continue
                sent = self._on_their_way(member, agent)
                if sent < min(room.free, UNACKNOWLEDGED_MAX) and history.shunned_until_s <= now:
                    found.append((room.load + sent, history.chosen_s, member))
        if not found:
            return None
        load, _, member = min(found)
        opened = (self._of(key).open_s.get(agent, -math.inf) for key in members)
        if load >= FAILING_LOAD and any(now < at + WELL_S for at in opened):
            return None
        return member, load

    def chosen(self, member: bytes, now: float) -> None:
        self._of(member).chosen_s = now

    def settled(self, member: bytes, now: float, *, is_refusal: bool) -> None:
        """Record that a pool member accepted or refused a task.

        Any free capacity that the member reported is discarded. It is queried again once it has
        answered for all of its tasks, so that one query and one commit refill several slots. After
        a refusal, the member is also avoided for a while, with backoff.
        """
        history = self._of(member)
        history.refusals = history.refusals + 1 if is_refusal else 0
        if is_refusal:
            history.shunned_until_s = now + _SHUNNING.pause_s(history.refusals)
        for agent, questions in self._questions.items():
            if (question := questions.get(member)) and question.room and question.room.is_free:
                question.is_outdated = True
                if not self._on_their_way(member, agent):
                    del questions[member]

    def forget(self, member: bytes) -> None:
        """Drop the queries to a member that disconnected."""
        for questions in self._questions.values():
            questions.pop(member, None)

    def keep_only(self, agents: Iterable[str]) -> None:
        """Drop the capacity queries for agents not in `agents`.

        Otherwise a stale response could decide where a new task goes.
        """
        self._questions = {
            name: self._questions[name] for name in agents if name in self._questions
        }

    def _of(self, member: bytes) -> _MemberHistory:
        if member not in self._history:
            if len(self._history) >= MEMBERS_MAX:
                self._history.clear()
            self._history[member] = _MemberHistory()
        return self._history[member]
