"""Track the capacity that pool members report, and choose among them.

                          ┌── renewed: all of its tasks completed ──┐
                          ▼                                         │
    queried ──response──▶ free ──first task is answered──▶ in use ──┴──▶ queried again
      │                    ▲
      └──response──▶ full ─┘ the member reports new capacity; queried again after AGAIN_S

A response is used up as a whole: a member gets more tasks only when it has answered for all that it
was sent, so that one commit refills several slots. If it offered a renewal and each answer was the
result of a completed task, then the member is as it was, and needs no query. Any other answer may
mean that it is busy or failing. No response counts for longer than FRESH_S, renewed or not.

Only a recent response to the latest query counts, so a frozen member gets no tasks. This module has
no I/O, clock or randomness.
"""

import math
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final

from akshi_mesh.features.pool.messages import (
    FAILING_LOAD,
    NUMBER_MAX,
    BatchKind,
    Room,
    RoomMessage,
    Standing,
)
from sandbox.pacing.backoff import Backoff
from sync.tasks.placing import MemberAnswer

FRESH_S: Final = 0.6  # how long a "free" response stays valid
AGAIN_S: Final = 2.0  # query interval for a full or unresponsive member
GATHER_S: Final = 0.1  # wait this long for more responses, to find the least busy member
WELL_S: Final = 5.0  # how long a healthy but full member is preferred over failing ones
SHUN_FIRST_S: Final = 0.05  # backoff after a refusal; doubles with each consecutive one
SHUN_MAX_S: Final = 30.0
_SHUNNING: Final = Backoff(SHUN_FIRST_S, SHUN_MAX_S, jitter=0)
UNACKNOWLEDGED_MAX: Final = 32  # tasks in flight to one member, whatever capacity it claims
MEMBERS_MAX: Final = 4_096  # members with stored history; above this, it is all cleared


class _Use(Enum):
    """What has become of a response with free slots."""

    OPEN = auto()  # tasks may be sent for it
    RENEWING = auto()  # some have completed, and it opens again if the rest do
    SPENT = auto()  # it no longer says anything about the member


@dataclass(slots=True)
class _Query:
    number: int
    batch: BatchKind | None
    asked_s: float
    earlier: Room | None  # the response to the previous query
    response: RoomMessage | None = None
    answered_s: float = -math.inf
    use: _Use = _Use.OPEN

    @property
    def room(self) -> Room | None:
        return self.response.room if self.response else None

    @property
    def is_free(self) -> bool:
        return self.response is not None and self.response.slots(self.batch) > 0

    @property
    def renews(self) -> bool:
        terms = self.response.terms if self.response else None
        return terms is not None and terms.renews and self.use is not _Use.SPENT

    @property
    def again_s(self) -> float:
        return self.answered_s + FRESH_S if self.is_free else self.asked_s + AGAIN_S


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
        self._short: set[str] = set()  # agents for which a member has offered to take tasks ahead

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

    def ask(
        self, member: bytes, agent: str, now: float, batch: BatchKind | None = None
    ) -> RoomMessage:
        """Create a capacity query, superseding the previous query and its response."""
        self._number = (self._number + 1) % NUMBER_MAX
        question = _Query(self._number, batch, now, self._room_of(member, agent))
        self._questions.setdefault(agent, {})[member] = question
        return RoomMessage(agent, self._number, batch=batch)

    def answered(self, member: bytes, answer: RoomMessage, now: float) -> bool:
        """Record a pool member's response to a capacity query. Return False if it was ignored.

        Responses to superseded queries are ignored. So is a second response to the same query,
        unless it reports that a previously full agent now has capacity, or withdraws a renewal.
        """
        question = self._questions.get(answer.agent, {}).get(member)
        if question is None or question.number != answer.number or answer.room is None:
            return False
        is_free = answer.slots(question.batch) > 0
        if question.renews and question.is_free and not is_free:
            self._use_up(member, answer.agent, _Use.SPENT)
            return True
        if question.response is not None and (question.is_free or not is_free):
            return False
        if answer.terms is not None and answer.terms.ahead:
            self._short.add(answer.agent)
        question.response = answer
        question.answered_s = now
        history = self._of(member)
        history.is_silent = False
        history.open_s = {agent: at for agent, at in history.open_s.items() if now < at + WELL_S}
        history.open_s[answer.agent] = now if answer.room.standing is Standing.OPEN else -math.inf
        return True

    def could_prefetch(self, agent: str) -> bool:
        """Return whether a member has offered to take tasks ahead since `agent` has had a queue."""
        return agent in self._short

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

    def best(
        self, members: Collection[bytes], agent: str, now: float, batch: BatchKind | None = None
    ) -> tuple[bytes, int] | None:
        """Return (key, load) of the least busy pool member with capacity, or None to wait.

        `batch` is the kind of the next task. Ties are broken round-robin.

        A member whose tasks keep failing always seems to have
        capacity, so it is not chosen while a healthy member exists, even a busy one.
        """
        found: list[tuple[int, float, bytes]] = []
        for member in members:
            question = self._questions.get(agent, {}).get(member)
            if question is None or question.response is None or question.room is None:
                continue
            if question.use is not _Use.OPEN or question.again_s <= now:
                continue
            history = self._of(member)
            # Places ahead are held only for a sender that asked for them.
            slots = min(question.response.slots(batch), question.response.slots(question.batch))
            sent = self._on_their_way(member, agent)
            if sent < min(slots, UNACKNOWLEDGED_MAX) and history.shunned_until_s <= now:
                found.append((question.room.load + sent, history.chosen_s, member))
        if not found:
            return None
        load, _, member = min(found)
        opened = (self._of(key).open_s.get(agent, -math.inf) for key in members)
        if load >= FAILING_LOAD and any(now < at + WELL_S for at in opened):
            return None
        return member, load

    def chosen(self, member: bytes, now: float) -> None:
        self._of(member).chosen_s = now

    def settled(self, member: bytes, now: float, answer: MemberAnswer) -> None:
        """Record a pool member's first answer to a task.

        After a refusal, the member is avoided for a while, with backoff. Tasks that were sent
        together are refused together, so refusals during that time count as one.
        """
        history = self._of(member)
        if answer is not MemberAnswer.REFUSED:
            history.refusals = 0
        elif history.shunned_until_s <= now:
            history.refusals += 1
            history.shunned_until_s = now + _SHUNNING.pause_s(history.refusals)
        for agent, questions in self._questions.items():
            if (question := questions.get(member)) and question.is_free:
                renews = question.renews and answer is MemberAnswer.COMPLETED
                self._use_up(member, agent, _Use.RENEWING if renews else _Use.SPENT)

    def _use_up(self, member: bytes, agent: str, use: _Use) -> None:
        """Send no more tasks for a response. If none is unanswered, renew it or ask again."""
        questions = self._questions[agent]
        if self._on_their_way(member, agent):
            questions[member].use = use
        elif use is _Use.RENEWING:
            questions[member].use = _Use.OPEN
        else:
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
        self._short.intersection_update(self._questions)

    def _of(self, member: bytes) -> _MemberHistory:
        if member not in self._history:
            if len(self._history) >= MEMBERS_MAX:
                self._history.clear()
            self._history[member] = _MemberHistory()
        return self._history[member]
