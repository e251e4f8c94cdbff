"""The node's side of the protocol with a worker process, for the duration of one task.

A session starts the task, passes each host call to a `CallAnswerer`, and reports the outcome:

    RUN ─▶ (CALL ─▶ ANSWER)* ─▶ DONE     success, or an error from the guest
                             └▶ FAULT    a trap, no fuel left, or a broken rule
    no frame, or an invalid one ─▶ the exit status gives the reason

Started (asynchronous) calls run concurrently. The result of one is sent when `task.next` returns
its number, or immediately for a native agent. Only one result is in transit to a worker at a time.
A worker that does not read it blocks only its own session, until the deadline.
"""

import math
import signal
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Protocol

import trio

from sandbox.agent_spec import AgentSpec
from sandbox.agents.agent_context import AgentContext
from sandbox.capabilities.base import Effect
from sandbox.capabilities.http_fetch import body_sink, on_download
from sandbox.capabilities.inference.ask_model import on_text
from sandbox.errors import (
    MalformedInput,
    Nondeterministic,
    ProtocolBroken,
    WorkerLost,
    read_guest_error,
)
from sandbox.formats import guest_json
from sandbox.gate import Answer, function_of
from sandbox.hostcall import (
    STARTED_MAX,
    AttemptLimits,
    Call,
    Faulted,
    FaultKind,
    Frame,
    GuestReturned,
    Run,
    StepNote,
)
from sandbox.hostcall import Answer as AnswerFrame
from sandbox.pacing.uncontended import UncontendedLock
from sandbox.ports import (
    AttemptCancelled,
    AttemptCompleted,
    AttemptFailed,
    AttemptInterrupted,
    AttemptParked,
    Outcome,
    TaskRun,
)
from sandbox.runtimes.base import Worker

WHY_CHARS_MAX = 2_000  # length of a guest's error message, which goes into a signed result
EXPIRED = AttemptFailed("timeout", "the task expired before it had a result")
_FAILURE_CODES = {
    FaultKind.TRAP: "trapped",
    FaultKind.STACK_OVERFLOW: "trapped",
    FaultKind.MALFORMED_TEXT: "trapped",
    FaultKind.OUT_OF_FUEL: "out-of-fuel",
    FaultKind.TOO_LONG: "invalid-result",
}


class KillReason(StrEnum):
    """Why the node killed a worker during a task."""

    TIMEOUT = "timeout"
    CANCELLED = "cancelled"
    AGENT_STOPPED = "agent-stopped"
    NODE_STOPS = "node-stops"
    RESTARTED = "restarted"


# After these kills, the task gets another attempt.
_INTERRUPTIONS = {
    KillReason.NODE_STOPS: "the node is stopping",
    KillReason.RESTARTED: "the agent was restarted",
}


@dataclass(frozen=True, slots=True)
class WorkerBroken:
    """The worker itself failed: it violated its jail, crashed, or was killed externally."""

    why: str
    is_violation: bool = False
    may_retry: bool = False  # the worker only died because its parent process (the zygote) did
    was_killed: bool = False  # by SIGKILL, typically from the OOM killer


class CallAnswerer(Protocol):
    """Handles a guest's host calls. Implemented by `Attempt` and `Rerun`."""

    @property
    def task(self) -> TaskRun: ...

    @property
    def agent_context(self) -> AgentContext: ...

    @property
    def is_cancelled(self) -> bool: ...

    @property
    def deadline_s(self) -> float: ...

    def accept(self, call: Call) -> None:
        """Register a started call in arrival order, before `answer` runs concurrently."""

    async def answer(self, call: Call) -> Answer:
        """Perform a host call, and return its result for the guest."""

    async def note_step(self, note: StepNote) -> None:
        """Record that a step of a tier 1 agent has begun or ended."""

    def taken(self, number: int) -> None:
        """Record that the guest has collected the result of a started call."""

    def abandon(self) -> None:
        """Cancel the host calls that are in progress."""

    def leave(self) -> None:
        """Like `abandon`, but let the node read paid responses to their end for their cost."""


@dataclass(slots=True)
class _StartedCall:
    is_external: bool  # the call has an effect outside the node
    has_ended: trio.Event = field(default_factory=trio.Event)
    answer: Answer = ""


@dataclass(slots=True, eq=False)
class WorkerSession[AnswererT: CallAnswerer]:
    """Exchanges frames with a worker for one task, whose host calls `attempt` handles."""

    worker: Worker
    attempt: AnswererT
    kill_reason: KillReason | None = None  # set if the node killed the worker
    is_pinned_wasm: bool = False  # the task started before its agent moved to tier 2
    lock_ends_s: float = math.inf  # when the task has held its agent's database lock for too long
    fuel_used: int = 0
    task_fuel: int = 0  # without the imports that a template has run
    is_reusable: bool = False  # the worker finished the task normally and can be reused
    nursery: trio.Nursery | None = None  # runs started calls; opened at the first call
    _started: dict[int, _StartedCall] = field(default_factory=dict)  # until the guest collects them
    _failure: Exception | None = None  # the first exception from any call
    # Only set for a native agent, whose started calls send their results concurrently.
    _send_lock: UncontendedLock | None = None

    def park(self) -> None:
        """Suspend the task by cancelling its pending host calls without responding to them.

        The task's next attempt makes those calls again.
        """
        assert self.nursery is not None, "a task is only parked during a host call"
        self.nursery.cancel_scope.cancel()

    def end(self, why: KillReason) -> None:
        """Kill the worker process, and record `why` unless a reason is already recorded."""
        if self.kill_reason is None:
            self.kill_reason = why
        self.worker.kill()
        if why is KillReason.TIMEOUT:
            self.attempt.leave()
        else:
            self.attempt.abandon()

    @property
    def deadline_s(self) -> float:
        return self.attempt.deadline_s

    def expire(self) -> None:
        """Kill the worker at its deadline. Called from the deadline thread, before `abandon`."""
        if self.kill_reason is None:
            self.kill_reason = (
                KillReason.CANCELLED if self.attempt.is_cancelled else KillReason.TIMEOUT
            )
        self.worker.kill()

    def abandon(self) -> None:
        """Cancel the task's pending host calls."""
        self.attempt.leave()

    async def outcome(self, limits: AttemptLimits) -> Outcome | WorkerBroken:
        """Run the task and return its outcome. After `WorkerBroken`, the worker is dead."""
        try:
            outcome = await self._serve_worker(limits)
            # The error may come from the kill, which aborts the task's calls. A replay will tell.
            if isinstance(outcome, AttemptFailed) and self.kill_reason in _INTERRUPTIONS:
                return AttemptInterrupted(_INTERRUPTIONS[self.kill_reason])
            self.is_reusable = not isinstance(outcome, WorkerBroken | AttemptParked)
            return outcome
        except Nondeterministic as broken:
            self.worker.kill()
            return AttemptFailed("nondeterministic", str(broken))
        except ProtocolBroken as broken:
            self.worker.kill()
            return WorkerBroken(str(broken))
        except WorkerLost as lost:
            self.worker.kill()
            how = await self.worker.wait()
            return self._outcome_of_kill() or WorkerBroken(
                f"{lost}: {how}",
                is_violation=how.violation,
                may_retry=how.was_lost,
                was_killed=how.signal == signal.SIGKILL,
            )

    async def _serve_worker(self, limits: AttemptLimits) -> Outcome | WorkerBroken:
        task = self.attempt.task
        context = self.attempt.agent_context
        is_from_owner = task.sender == context.host_context.me and not task.chain
        text = task_json(task, by_owner=is_from_owner and bool(context.spec.builtin))
        await self.worker.send(Run(limits, text, task.allows_large_uploads, task.numbers_logs))
        frame = await self._receive()
        if not isinstance(frame, Call):  # a task without calls needs no nursery
            return self._outcome_of(frame)
        outcome: Outcome | WorkerBroken | None = None
        if context.spec.is_native and not self.is_pinned_wasm:
            self._send_lock = UncontendedLock()
        async with trio.open_nursery() as nursery:
            self.nursery = nursery
            try:
                outcome = self._outcome_of(await self._serve_calls(frame))
            except Exception as failure:  # re-raised once the started calls have finished
                self._failure = self._failure or failure
            if isinstance(self._failure, WorkerLost):
                await self._wait_for_external_calls()
            if self._started:
                self.attempt.leave()
        self.nursery = None
        if self._failure is not None:
            raise self._failure
        if outcome is None:  # `park` cancelled the nursery
            return AttemptParked()
        return outcome

    async def _wait_for_external_calls(self) -> None:
        """Wait for the external calls that were in flight when the worker process died.

        This lets the task's next attempt reuse their results. Calling `end` interrupts the calls.
        """
        for started in self._started.values():
            if started.is_external:
                await started.has_ended.wait()

    async def _serve_calls(self, frame: Frame) -> Frame:
        """Serve the worker's host calls, starting with `frame`.

        Return the first message from the worker that is not a host call.
        """
        while isinstance(frame, Call):
            if frame.is_started:
                self._start(frame)
            else:
                answer = await self._answer(frame)
                # `task.next` returns the number of a finished call, whose result must arrive first.
                if frame.function == "task.next" and isinstance(answer, str) and answer:
                    await self._send_result(int(answer))
                await self._send(AnswerFrame(frame.number, answer))
            frame = await self._receive()
        return frame

    async def _receive(self) -> Frame:
        while isinstance(frame := await self.worker.receive(), StepNote):
            await self.attempt.note_step(frame)
        return frame

    def _outcome_of(self, last: Frame) -> Outcome | WorkerBroken:
        match last:
            case GuestReturned(ok=ok, text=text, fuel_used=fuel_used):
                self.fuel_used = fuel_used
                self.task_fuel = last.task_fuel
                if ok:
                    return outcome_of_result(text)
                if self.attempt.is_cancelled:
                    return AttemptCancelled()
                code, why = read_guest_error(text)
                return AttemptFailed(code, why[:WHY_CHARS_MAX], is_bug=last.is_bug)
            case Faulted(FaultKind.WORKER | FaultKind.REFUSED, why):
                self.worker.kill()
                return WorkerBroken(why)
            case Faulted(kind, why):
                return AttemptFailed(_FAILURE_CODES[kind], why[:WHY_CHARS_MAX])
            case _:
                why = f"unexpected {type(last).__name__} in the middle of a task"
                raise ProtocolBroken("worker", why=why)

    def _start(self, call: Call) -> None:
        assert self.nursery is not None, "the session is running"
        if len(self._started) >= STARTED_MAX:
            why = f"the agent has more than {STARTED_MAX} started calls in the background"
            raise ProtocolBroken("worker", why=why)
        self.attempt.accept(call)
        function = function_of(call, self.attempt.agent_context.host_context.ports.routes)
        is_external = function is not None and function.effect is Effect.OUTSIDE
        self._started[call.number] = started = _StartedCall(is_external)
        self.nursery.start_soon(self._answer_started, call, started)

    async def _answer_started(self, call: Call, started: _StartedCall) -> None:
        try:
            started.answer = await self._answer(call)
            started.has_ended.set()
            if self._send_lock is not None:  # a native agent does not poll with `task.next`
                await self._send_result(call.number)
        except WorkerLost:  # a native agent may finish its task without waiting for this result
            started.has_ended.set()
        except Exception as failure:
            self._failure = self._failure or failure
            self.worker.kill()
            self.attempt.leave()
            started.has_ended.set()

    async def _send_result(self, number: int) -> None:
        """Send the guest the result of its asynchronous host call `number`, waiting if necessary.

        A wait is only needed during replay, when the stored result of `task.next` reports a call as
        finished before this attempt has finished it.
        """
        started = self._started.get(number)
        if started is None:
            why = "an earlier attempt started a call here, but the replay of the task did not"
            raise Nondeterministic(number, why=why)
        if not started.has_ended.is_set():
            await started.has_ended.wait()
        if self._failure is not None:
            raise self._failure
        del self._started[number]
        self.attempt.taken(number)
        await self._send(AnswerFrame(number, started.answer))

    async def _send(self, frame: AnswerFrame) -> None:
        if self._send_lock is None:
            await self.worker.send(frame)
        else:
            async with self._send_lock:
                await self.worker.send(frame)

    async def _answer(self, call: Call) -> Answer:
        # Ports find the callbacks for streamed model text and HTTP bodies in context variables.
        text_token = on_text.set(call.on_text)
        sink_token = body_sink.set(call.sink)
        download_token = on_download.set(call.on_download)
        try:
            return await self.attempt.answer(call)
        finally:
            on_text.reset(text_token)
            body_sink.reset(sink_token)
            on_download.reset(download_token)

    def _outcome_of_kill(self) -> Outcome | None:
        """Return the task's outcome if the node itself killed the worker, or else None."""
        match self.kill_reason:
            case None:
                return None
            case KillReason.CANCELLED:
                return AttemptCancelled()
            case KillReason.NODE_STOPS | KillReason.RESTARTED:
                return AttemptInterrupted(_INTERRUPTIONS[self.kill_reason])
            case KillReason.AGENT_STOPPED:
                return AttemptFailed("agent-stopped", "the agent was stopped")
            case KillReason.TIMEOUT:
                context = self.attempt.agent_context
                if self.attempt.task.expires_ms <= context.host_context.wall_ms():
                    return EXPIRED
                if self.lock_ends_s <= trio.current_time():
                    why = "the task expired while it held the lock on its agent's database"
                    return AttemptFailed("timeout", f"{why}; wait before you use the database")
                why = f"no result and no progress within {context.spec.wall_clock_s:g} s"
                return AttemptFailed("timeout", f"{why}; raise wall_clock_s in [agents.limits]")


def outcome_of_result(text: str) -> Outcome:
    try:
        return AttemptCompleted(guest_json.read_answer(text))
    except MalformedInput as malformed:
        return AttemptFailed("invalid-result", malformed.why)


def task_json(task: TaskRun, *, by_owner: bool = False) -> str:
    """Return the JSON argument for the guest's `run` function.

    `by_owner` tells a built-in agent that the task came from this node or its owner.
    """
    # The object is assembled as text, because the message is already JSON and may be large.
    sender = guest_json.write(task.sender)
    principal = guest_json.write(task.principal or task.sender)
    head = f'"id":"{task.id.hex()}","from":{sender},"principal":{principal}'
    if by_owner:
        head += ',"by_owner":true'
    return f'{{{head},"message":{task.message_json}}}'


def limits_of(spec: AgentSpec) -> AttemptLimits:
    """Return the limits for one attempt of the agent."""
    return AttemptLimits(
        spec.fuel,
        memory_bytes=spec.memory_mb << 20,
        renews_fuel=spec.renews_fuel,
    )
