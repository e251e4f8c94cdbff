"""Let the acts outside the node arrive before the node or one of its agents ends.

    queued ──▶ under way ──▶ arrived, and stored
      └─ while a drain lasts, an act stays here

A drain waits for the acts that are under way, for at most DRAIN_S. Whoever drains ends the agents
before the drain is over; the queued acts then begin in the next attempts of their tasks.

A task in a workspace cannot be replayed, so a drain waits for all of it: it is a job.
"""

from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final

import trio

from sandbox.pacing.signal import Signal

# The default time limit of a request. The stop timeouts of the unit and the container exceed it.
DRAIN_S: Final = 30.0
LINGER_S: Final = 0.25  # after the last answer, in which most tasks end and their readers hear it
KINDS_SHOWN_MAX: Final = 8


@dataclass(eq=False, slots=True)
class _Act:
    owner: "OpenActs"
    agent: str
    what: str
    is_queued: bool = False
    is_admitted: bool = False  # also while a drain lasts
    is_job: bool = False


_current: ContextVar[_Act | None] = ContextVar("act", default=None)


class OpenActs:
    """The prompts, requests, tools, payments and renewals of logins that a node waits for.

    Where a method takes `agent`, None means all agents.
    """

    def __init__(self) -> None:
        self._acts: set[_Act] = set()
        self._drains: list[str | None] = []
        self._changed = Signal()

    @contextmanager
    def act(self, agent: str, what: str, *, is_admitted: bool = False) -> Iterator[None]:
        """Count the block as an act that is under way. `what` names it for people."""
        act = _Act(self, agent, what, is_admitted=is_admitted)
        self._acts.add(act)
        token = _current.set(act)
        try:
            yield
        finally:
            _current.reset(token)
            self._acts.remove(act)
            self._changed.notify()

    @contextmanager
    def job(self, agent: str, what: str) -> Iterator[Callable[[bool], None]]:
        """Count the block as a job. Yield a function that says if waiting for it is in vain."""
        job = _Act(self, agent, what, is_job=True)

        def set_idle(is_idle: bool) -> None:
            if job.is_queued != is_idle:
                job.is_queued = is_idle
                self._changed.notify()

        self._acts.add(job)
        try:
            yield set_idle
        finally:
            self._acts.remove(job)
            self._changed.notify()

    def is_draining(self, agent: str) -> bool:
        """Return whether `agent` must begin no act."""
        return None in self._drains or agent in self._drains

    async def wait_admitted(self, agent: str) -> None:
        """Return when `agent` may begin an act; at once, unless a drain lasts."""
        while self.is_draining(agent):
            await self._changed.wait()

    @contextmanager
    def draining(self, agent: str) -> Iterator[None]:
        """Admit no act of `agent` within the block."""
        self._drains.append(agent)
        try:
            yield
        finally:
            self._drains.remove(agent)
            self._changed.notify()

    def close(self) -> None:
        """Admit no act from now on, because the node ends."""
        self._drains.append(None)

    async def wait_arrived(self, agent: str | None = None) -> None:
        """Return when no act is under way; at once if none is. The caller bounds the time."""
        while self._under_way(agent):
            while self._under_way(agent):
                await self._changed.wait()
            await trio.sleep(LINGER_S)

    async def wait_none(self) -> None:
        """Return when all acts have ended, also the queued ones."""
        while self._acts:
            await self._changed.wait()

    def describe(self, agent: str | None = None) -> str:
        """Return the jobs and the acts that are under way in words; empty if there are none."""
        named = (act for act in self._acts if act.is_job or not act.is_queued)
        kinds = Counter(f"{act.what} of {act.agent}" for act in named if agent in (None, act.agent))
        words = [
            kind if count == 1 else f"{kind} ({count} times)"
            for kind, count in sorted(kinds.items())[:KINDS_SHOWN_MAX]
        ]
        return ", ".join(words) + (", and more" if len(kinds) > KINDS_SHOWN_MAX else "")

    def _under_way(self, agent: str | None) -> list[_Act]:
        return [act for act in self._acts if agent in (None, act.agent) and not act.is_queued]


@asynccontextmanager
async def queued_for(limiter: trio.CapacityLimiter) -> AsyncIterator[None]:
    """Hold a token of `limiter`. Until the current act has it, the act counts as not begun."""
    act = _current.get()
    if act is None:
        async with limiter:
            yield
        return
    act.is_queued = True
    act.owner._changed.notify()
    await limiter.acquire()
    while act.owner.is_draining(act.agent) and not act.is_admitted:
        limiter.release()  # other agents may use the token meanwhile
        await act.owner.wait_admitted(act.agent)
        await limiter.acquire()
    act.is_queued = False
    try:
        yield
    finally:
        limiter.release()
