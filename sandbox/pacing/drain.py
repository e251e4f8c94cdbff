"""Graceful shutdown: let external actions finish before the node or an agent stops.

    queued ──▶ in flight ──▶ finished and stored
      └─ during a drain, new actions stay here

A drain waits up to DRAIN_S for in-flight actions. The caller stops the agents before ending the
drain, so queued actions run in the next attempt of their tasks.

A workspace task cannot be replayed, so a drain waits for the whole task. That is called a job.
"""

from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final

import trio

from sandbox.pacing.signal import Signal

# Matches the default request timeout. The systemd and container stop timeouts are longer.
DRAIN_S: Final = 30.0
LINGER_S: Final = 0.25  # after the last result, so that most tasks can finish and respond
KINDS_SHOWN_MAX: Final = 8


@dataclass(eq=False, slots=True)
class _Act:
    owner: OpenActs
    agent: str
    what: str
    is_queued: bool = False
    is_admitted: bool = False  # may start even during a drain
    is_job: bool = False


_current: ContextVar[_Act | None] = ContextVar("act", default=None)


class OpenActs:
    """Tracks agents' in-flight external actions, so that a graceful shutdown can wait for them.

    Actions are model calls, HTTP requests, tool calls, payments and token refreshes. In methods
    where `agent` is optional, None means all agents.
    """

    def __init__(self) -> None:
        self._acts: set[_Act] = set()
        self._drains: list[str | None] = []
        self._changed = Signal()

    @contextmanager
    def act(self, agent: str, what: str, *, is_admitted: bool = False) -> Iterator[None]:
        """Track the `with` block as an external action that a graceful shutdown must wait for.

        `what` describes the action for display. With `is_admitted`, an action that is queued may
        still start after the shutdown has begun.
        """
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
        """Make a graceful shutdown wait for the block, which runs a coding agent's whole task.

        Yields a function that marks the task as idle or busy. A shutdown does not wait for idle
        tasks.
        """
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
        """Return whether a graceful shutdown prevents `agent` from starting external actions."""
        return None in self._drains or agent in self._drains

    async def wait_admitted(self, agent: str) -> None:
        """Wait until no graceful shutdown prevents `agent` from starting an external action."""
        while self.is_draining(agent):
            await self._changed.wait()

    @contextmanager
    def draining(self, agent: str) -> Iterator[None]:
        """Prevent `agent` from starting new actions during the block."""
        self._drains.append(agent)
        try:
            yield
        finally:
            self._drains.remove(agent)
            self._changed.notify()

    def close(self) -> None:
        """Permanently prevent all agents from starting external actions, as the node shuts down."""
        self._drains.append(None)

    async def wait_arrived(self, agent: str | None = None) -> None:
        """Wait until `agent` has no external action, such as an HTTP request, in flight.

        None means all agents. The caller must apply a timeout.
        """
        while self._under_way(agent):
            while self._under_way(agent):
                await self._changed.wait()
            await trio.sleep(LINGER_S)

    async def wait_none(self) -> None:
        """Wait until all actions have ended, including queued ones."""
        while self._acts:
            await self._changed.wait()

    def describe(self, agent: str | None = None) -> str:
        """List the in-flight external actions and running coding tasks, for display.

        Return "" if there are none.
        """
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
    """Hold a token from `limiter` during the block.

    While it waits for the token, the current external action (such as a model request) counts as
    queued rather than in flight.
    """
    act = _current.get()
    if act is None:
        async with limiter:
            yield
        return
    act.is_queued = True
    act.owner._changed.notify()
    await limiter.acquire()
    while act.owner.is_draining(act.agent) and not act.is_admitted:
        limiter.release()  # let other agents use the token during the drain
        await act.owner.wait_admitted(act.agent)
        await limiter.acquire()
    act.is_queued = False
    try:
        yield
    finally:
        limiter.release()
