"""Replay a finished task against its recorded trace, and compare the outcomes.

The guest's calls have no side effects and are not audited. The task runs in a fresh worker, under
the agent's current fuel and time limits.
"""

import math
from dataclasses import dataclass

import trio

from sandbox.agents.agent_context import AgentContext
from sandbox.agents.trace import Trace
from sandbox.agents.worker_session import WorkerBroken, WorkerSession
from sandbox.errors import AgentFault
from sandbox.gate import Answer, read_request
from sandbox.hostcall import UNNUMBERED, UNNUMBERED_FUNCTIONS, AttemptLimits, Call, StepNote
from sandbox.ports import AttemptCompleted, AttemptFailed, Outcome, TaskRun
from sandbox.runtimes.base import Worker


@dataclass(frozen=True, slots=True)
class Replayed:
    """The result of replaying a task."""

    differs: str  # describes the first difference from the trace; empty if there is none
    calls: int


class Rerun:
    """Replays a finished task by answering its host calls from a recording (trace).

    It takes the place of `Attempt`.
    """

    def __init__(self, agent_context: AgentContext, trace: Trace) -> None:
        self.agent_context = agent_context
        self.task = TaskRun(
            id=trace.task_id,
            agent=trace.agent,
            sender=trace.sender,
            originator=trace.sender,
            chain=(),
            message_json=trace.message_json,
            expires_ms=0,
            principal=trace.principal,
            numbers_logs=any(call.function in UNNUMBERED_FUNCTIONS for call in trace.calls),
        )
        self.is_cancelled = False
        self.deadline_s = math.inf  # `timer` enforces the time limit
        self.timer = trio.move_on_after(agent_context.spec.wall_clock_s)
        self.answered = 0
        self._trace = trace

    async def answer(self, call: Call) -> Answer:
        """Return the recorded result of `call`.

        Raises:
            AgentFault: The call does not match the trace.
        """
        await trio.lowlevel.checkpoint()
        if call.number >= UNNUMBERED:
            return ""
        if call.number >= len(self._trace.calls):
            raise AgentFault(
                f"call {call.number} is {call.function}, but the trace has no more calls"
            )
        recorded = self._trace.calls[call.number]
        routes = self.agent_context.host_context.ports.routes
        request = read_request(call, is_held=False, routes=routes)
        if request.function.name != recorded.function:
            raise AgentFault(
                f"call {call.number} is {call.function}, but the trace has {recorded.function}"
            )
        if request.hash != recorded.request_hash:
            raise AgentFault(
                f"call {call.number} to {call.function} has different arguments than in the trace"
            )
        self.answered += 1
        # safe, because the trace is finite
        if (spec := self.agent_context.spec).renews_clock:
            self.timer.deadline = trio.current_time() + spec.wall_clock_s
        return recorded.answer

    def accept(self, call: Call) -> None:
        """Do nothing, because `answer` checks the call against the trace."""

    async def note_step(self, note: StepNote) -> None:
        """Do nothing, because the original run has audited its steps."""

    def taken(self, number: int) -> None:
        """Do nothing, because the trace fixes the order of asynchronous calls."""

    def abandon(self) -> None:
        """Do nothing, because replayed calls never wait."""

    leave = abandon


async def rerun(
    worker: Worker, agent_context: AgentContext, trace: Trace, limits: AttemptLimits
) -> Replayed:
    """Replay `trace` in `worker`, and kill the worker afterward."""
    again = Rerun(agent_context, trace)
    session = WorkerSession(worker, again)
    outcome: Outcome | WorkerBroken | None = None
    differs = ""
    with again.timer:
        try:
            outcome = await session.outcome(limits)
        except AgentFault as diverged:  # from `Rerun`: the session handles all subclasses itself
            differs = str(diverged)
        finally:
            worker.kill()
    if not differs:
        differs = _difference(outcome, again.answered, trace)
    return Replayed(differs, again.answered)


def _difference(outcome: Outcome | WorkerBroken | None, answered: int, trace: Trace) -> str:
    match outcome:
        case None:
            end = ("timeout", "no result within its wall clock")
        case AttemptCompleted(parts):
            end = ("ok", parts)
        case AttemptFailed(code, why):
            end = (code, why)
        case _:
            return f"the replay's worker was lost: {getattr(outcome, 'why', 'unknown reason')}"
    if answered < len(trace.calls):
        then = trace.calls[answered].function
        return f"the replay ended after {answered} calls, but the original continued with {then}"
    if end[0] != trace.end[0]:
        return f"the replay ended with {end[0]}, but the original with {trace.end[0]}"
    if end != trace.end:
        return "all calls are the same, but the result differs"
    return ""
