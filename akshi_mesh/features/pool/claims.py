"""Track what members have said of their room, and choose among them.

    asked ──answer──▶ free ──a task is bound to it, or FRESH_S──▶ asked again
      │                 ▲
      └──answer──▶ full ┘ the member tells when it has room; asked again after AGAIN_S

Only a fresh answer to the latest question counts, so a member that is frozen gets no task. No I/O,
no clock and no randomness in here.
"""

import math
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field
from typing import Final

from akshi_mesh.features.pool.messages import FAILING_LOAD, NUMBER_MAX, Room, RoomMessage, Standing
from sandbox.pacing.backoff import Backoff

FRESH_S: Final = 0.6  # for which an answer "free" is believed
AGAIN_S: Final = 2.0  # between two questions to a member that is full or silent
GATHER_S: Final = 0.1  # for the answers of the others, so that the least busy one is found
WELL_S: Final = 5.0  # for which a member that is open, if full, keeps tasks from failing ones
SHUN_FIRST_S: Final = 0.05  # after a refusal; it doubles with each further one in a row
SHUN_MAX_S: Final = 30.0
_SHUNNING: Final = Backoff(SHUN_FIRST_S, SHUN_MAX_S, jitter=0)
UNACKNOWLEDGED_MAX: Final = 32  # tasks on their way to one member, whatever room it claims
MEMBERS_MAX: Final = 4_096  # whose habits are remembered; beyond this, all are forgotten


@dataclass(slots=True)
class _Question:
    number: int
    asked_s: float
    earlier: Room | None  # the answer to the question before
    room: Room | None = None
    answered_s: float = -math.inf

    @property
    def again_s(self) -> float:
        is_free = self.room is not None and self.room.is_free
        return self.answered_s + FRESH_S if is_free else self.asked_s + AGAIN_S


@dataclass(slots=True)
class _Habits:
    is_silent: bool = False  # it has left a question unanswered, so nobody waits for it
    chosen_s: float = -math.inf
    refusals: int = 0
    shunned_until_s: float = -math.inf
    open_s: dict[str, float] = field(default_factory=dict)  # by agent, if it said so last


class Claims:
    """The questions of a sender; `on_their_way` counts its unacknowledged tasks for an agent."""

    def __init__(self, on_their_way: Callable[[bytes, str], int]) -> None:
        self._on_their_way = on_their_way
        self._questions: dict[str, dict[bytes, _Question]] = {}  # by agent, then by member
        self._habits: dict[bytes, _Habits] = {}
        self._number = 0

    def deadline(self, now: float) -> float:
        """Return when something changes by time alone; ``inf`` if never."""
        times = (
            at
            for questions in self._questions.values()
            for member, one in questions.items()
            for at in (one.again_s, one.asked_s + GATHER_S, self._of(member).shunned_until_s)
        )
        return min((at for at in times if at > now), default=math.inf)

    def is_due(self, member: bytes, agent: str, now: float) -> bool:
        """Return True if no question to `member` stands."""
        question = self._questions.get(agent, {}).get(member)
        return question is None or question.again_s <= now

    def ask(self, member: bytes, agent: str, now: float) -> RoomMessage:
        """Return a question, which replaces the one before and its answer."""
        self._number = (self._number + 1) % NUMBER_MAX
        question = _Question(self._number, now, self._room_of(member, agent))
        self._questions.setdefault(agent, {})[member] = question
        return RoomMessage(agent, self._number)

    def answered(self, member: bytes, answer: RoomMessage, now: float) -> bool:
        """Take an answer; return False if it is ignored. Only "free" may follow a first one."""
        question = self._questions.get(answer.agent, {}).get(member)
        if question is None or question.number != answer.number or answer.room is None:
            return False
        if question.room is not None and (question.room.is_free or not answer.room.is_free):
            return False
        question.room = answer.room
        question.answered_s = now
        habits = self._of(member)
        habits.is_silent = False
        habits.open_s = {agent: at for agent, at in habits.open_s.items() if now < at + WELL_S}
        habits.open_s[answer.agent] = now if answer.room.standing is Standing.OPEN else -math.inf
        return True

    def standing_of(self, member: bytes, agent: str) -> Standing | None:
        """Return what `member` has answered to one of the last two questions."""
        question = self._questions.get(agent, {}).get(member)
        room = question and (question.room or question.earlier)
        return room.standing if room else None

    def _room_of(self, member: bytes, agent: str) -> Room | None:
        question = self._questions.get(agent, {}).get(member)
        return None if question is None else question.room

    def is_gathering(self, members: Iterable[bytes], agent: str, now: float) -> bool:
        """Return True if an answer is worth waiting for."""
        questions = self._questions.get(agent, {})
        is_awaited = False
        for member in members:
            if (question := questions.get(member)) is not None and question.room is None:
                habits = self._of(member)
                habits.is_silent |= question.asked_s + GATHER_S <= now
                is_awaited |= not habits.is_silent
        return is_awaited

    def best(self, members: Collection[bytes], agent: str, now: float) -> tuple[bytes, int] | None:
        """Return the least busy member that is free, and its load; equal ones take turns.

        A failing one ends its tasks at once, so it is always free: wait for the others instead.
        """
        found: list[tuple[int, float, bytes]] = []
        for member in members:
            room = self._room_of(member, agent)
            habits = self._of(member)
            if room and room.is_free and not self.is_due(member, agent, now):
                sent = self._on_their_way(member, agent)
                if sent < min(room.free, UNACKNOWLEDGED_MAX) and habits.shunned_until_s <= now:
                    found.append((room.load + sent, habits.chosen_s, member))
        if not found:
            return None
        load, _, member = min(found)
        opened = (self._of(one).open_s.get(agent, -math.inf) for one in members)
        if load >= FAILING_LOAD and any(now < at + WELL_S for at in opened):
            return None
        return member, load

    def chosen(self, member: bytes, now: float) -> None:
        self._of(member).chosen_s = now

    def settled(self, member: bytes, now: float, *, is_refusal: bool) -> None:
        """Note that `member` has taken or refused a task: it has less room than it has said."""
        habits = self._of(member)
        habits.refusals = habits.refusals + 1 if is_refusal else 0
        if is_refusal:
            habits.shunned_until_s = now + _SHUNNING.pause_s(habits.refusals)
        for questions in self._questions.values():
            if (question := questions.get(member)) and question.room and question.room.is_free:
                del questions[member]

    def forget(self, member: bytes) -> None:
        """Drop the questions to a member whose link has ended."""
        for questions in self._questions.values():
            questions.pop(member, None)

    def keep_only(self, agents: Iterable[str]) -> None:
        """Drop the questions about other agents, so that no old answer serves a new task."""
        self._questions = {one: self._questions[one] for one in agents if one in self._questions}

    def _of(self, member: bytes) -> _Habits:
        if member not in self._habits:
            if len(self._habits) >= MEMBERS_MAX:
                self._habits.clear()
            self._habits[member] = _Habits()
        return self._habits[member]
