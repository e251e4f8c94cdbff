"""Limit the calls of a Python agent whose task must clean up. Spec: docs/spec/cleanup.md.

Once the cleanup is due, each call that acts or waits is refused. The SDK then says where the code
made it, and gets a verdict:

    17  POST /unbook                    "the task is being cancelled (call 17)"
    18  task.clean-up "17 finally"      "cleanup"
    19  POST /unbook                    sent, because a verdict covers one call with that hash

A switch that let all calls pass would save two host calls each time. But the SDK would then have to
remember the cancellation, and in a replay, one thread could learn of it before another had repeated
its earlier calls. Here, all state follows from stored answers, and a request that does not come
through the SDK stays refused.

The node cannot check a place. An agent that lies gains CALLS_MAX calls, which pass the gate like
any other, and one time limit. `sync/tasks/cleanups.py` has the task's stored state.
"""

import math
from collections import defaultdict
from collections.abc import Coroutine
from dataclasses import dataclass, replace
from enum import Enum, StrEnum, auto
from typing import TYPE_CHECKING, Any, Final, Self

import trio

from sandbox.capabilities.a2a import RelayQuestion, SendTask, WaitForTasks
from sandbox.capabilities.base import LONG_WAIT_MS, Effect
from sandbox.capabilities.cleanup import CallPlace
from sandbox.capabilities.conversation import AskSender
from sandbox.capabilities.durable_steps import BeginStep
from sandbox.capabilities.events import AwaitEvent, Notify, TakeEvent
from sandbox.capabilities.task import Wait
from sandbox.errors import INVALID_INPUT, REJECTED_CODE, ActFailed, Fault, FaultCode
from sandbox.gate import Answer, Request
from sandbox.pacing import alarm
from sandbox.ports import AttemptCancelled, AttemptCompleted, AttemptFailed, Outcome
from sandbox.rules.approvals import DECISION

if TYPE_CHECKING:
    from sandbox.agents.open_call import OpenHostCall
    from sandbox.agents.task_context import TaskContext

# How long a guest may run after a cancellation without a cleanup, before it is killed. Work for a
# node that is no longer trusted must stop within one second, so this has to be shorter.
CANCEL_GRACE_S: Final = 0.5
FINISH_S: Final = 5.0  # for an open step or a sent request; most requests take less
CALLS_MAX: Final = 100  # that act or wait; enough to undo a workflow, but not to continue a loop
# The SDK recognizes these texts, and a replay compares them, so they must not be reworded.
NOTICE: Final = "the task is being cancelled (call {})"
NO_CLEANUP: Final = "the task is being cancelled (no cleanup)"
# These may take days, so they are interrupted even in a handler. So is a long sleep.
LONG_WAITS: Final = frozenset({DECISION, TakeEvent.name, AwaitEvent.name})
_STARTS_WORK: Final = (SendTask.name, BeginStep.name, Notify.name, "schedule.add-")
_OWN_FAILURES: Final = ("guest-error", REJECTED_CODE, INVALID_INPUT)


class Leeway(Enum):
    """How long a call that acts or waits may take, once the cleanup is due."""

    NONE = auto()
    FINISH = auto()  # until FINISH_S have passed
    FULL = auto()


class CleanupVerdict(StrEnum):
    """The answer of `task.clean-up`. The first three let the call be repeated."""

    CLEANUP = "cleanup"
    STEP = "step"
    RESULT = "result"
    RAISE = "raise"
    CUT_OFF = "cut-off"  # like RAISE, but a cleanup loses its remaining calls
    NO_QUESTION = "no-question"


@dataclass(frozen=True, slots=True)
class _Refused:
    """What a verdict needs to know. The request is not kept, because a guest can make many."""

    key: object
    is_lost: bool  # it is irreversible, and was cut off
    is_for_subtasks: bool
    is_long_wait: bool
    asks_sender: bool
    may_change: bool

    @classmethod
    def of(cls, request: Request, *, was_sent: bool) -> Self:
        return cls(
            key=_key_of(request),
            is_lost=was_sent and request.call.is_irreversible,
            is_for_subtasks=isinstance(request.call, WaitForTasks),
            is_long_wait=_is_long_wait(request),
            asks_sender=_asks_sender(request),
            may_change=_may_change(request),
        )


@dataclass(frozen=True, slots=True)
class _Alarm:
    """Wakes the prompts and the database guards at `deadline_s`. Implements `Watched`."""

    deadline_s: float

    def expire(self) -> None:
        pass

    def abandon(self) -> None:
        alarm.ring()


class Cleanup:
    """One attempt's part in its task's cleanup. Implements `CleanupJudge`.

    Attributes:
        applies: The agent's SDK raises `akshi.Cancelled`.
        is_due: The task was cancelled or has expired, and must clean up.
        may_have_acted: The task probably cleans up at its expiry, so it must outlast that.
    """

    def __init__(self, context: TaskContext) -> None:
        self._context = context
        self._port = context.ports.cleanups
        self.applies = self._port is not None and context.agent.is_own_python
        self.is_due = False
        self.may_have_acted = False
        self._became_due: trio.Event | None = None
        self._finish_by_s: float | None = None
        self._scopes: dict[trio.CancelScope, OpenHostCall] = {}
        self._refused: dict[int, _Refused] = {}  # by number, until the SDK asks about them
        self._permits = defaultdict[object, list[Leeway]](list)  # by `_key_of`
        self._calls = 0
        self._cleanup_steps: set[int] = set()
        self._changing_steps: set[int | None] = set()
        self._has_raised = False
        self._is_cut_off = False

    def check_due(self) -> None:
        """Find out whether the cleanup is due, which moves the task's expiry."""
        context = self._context
        expires_ms = self._port.expiry_of(context.task.id) if self._port else None
        if expires_ms is not None:
            self.is_due = True
            context.task = replace(context.task, expires_ms=expires_ms)

    def interrupt(self) -> None:
        """End the open waits of an attempt that was running when its cleanup became due."""
        if self.is_due:
            return
        self.check_due()
        self._start_clock()
        for call in self._context.calls.values():
            if call.leeway is not None:
                # A prompt changes nothing, and costs money for as long as it runs.
                may_finish = call.is_sent and not call.request.function.is_repeatable
                call.leeway = Leeway.FINISH if may_finish else self._leeway_in_step(call)
                call.is_woken = True  # in case the task is parked before the call has run
        for scope, call in self._scopes.items():
            scope.deadline = self._cut_s(call)
        alarm.ring()
        if self._became_due is not None:
            self._became_due.set()

    # --- for each host call -----------------------------------------------------------------------

    async def admit(self, call: OpenHostCall) -> None:
        """Set the leeway of a call that is about to pass the gate. Raises ActFailed."""
        request = call.request
        if not (self.applies and _acts_or_waits(request)):
            return
        context = self._context
        self.may_have_acted |= _may_change(request)
        if self.may_have_acted and not self.is_due and context.left_s() <= 0:
            # The task engine is about to notice the expiry. If it does not, the time limit applies.
            self._became_due = self._became_due or trio.Event()
            await context.waited(self._became_due.wait())
        if not self.is_due:
            call.leeway = Leeway.FULL
        elif permits := self._permits.get(_key_of(request)):
            call.leeway = permits.pop()
            if request.function is BeginStep:
                self._cleanup_steps.add(call.number)
        else:
            call.leeway = self._leeway_in_step(call)

    def _leeway_in_step(self, call: OpenHostCall) -> Leeway:
        """Return the leeway of a call without a permit. Only tier 2 knows the step of a call."""
        step = self._context.steps.step_of(call.number)
        if step in self._cleanup_steps:
            self._calls += 1
            return Leeway.FULL if self._calls <= CALLS_MAX else Leeway.NONE
        # The subtask has been cancelled, which the step must not mistake for its failure.
        is_for_subtask = call.request.function is WaitForTasks
        return Leeway.NONE if step is None or is_for_subtask else Leeway.FINISH

    def refusal(self, call: OpenHostCall) -> str | None:
        """Return why a call may not begin, or None."""
        if call.leeway is None:
            return None
        if self._context.is_cancelled:
            return NO_CLEANUP
        return NOTICE.format(call.number) if self._cut_s(call) <= trio.current_time() else None

    async def cut_short[AnswerT](
        self, call: OpenHostCall, waiting: Coroutine[Any, Any, AnswerT]
    ) -> AnswerT:
        """Await `waiting`, and raise ActFailed when the call's leeway is over."""
        with trio.CancelScope(deadline=self._cut_s(call)) as scope:
            self._scopes[scope] = call
            try:
                answer = await waiting
            finally:
                del self._scopes[scope]
            # The cancellation withdraws a question or an approval, which may end the wait first.
            if call.is_sent or not scope.cancel_called:
                return answer
        raise _failure(NOTICE.format(call.number), was_sent=call.is_sent)

    def raise_if_cut(self, call: OpenHostCall, fault: Fault) -> None:
        """Raise the notice if it has caused `fault`. A model's port words that in its own way."""
        if (why := self.refusal(call)) is not None and why in fault.why:
            raise _failure(why, was_sent=fault.code is not FaultCode.CANCELLED)

    def note_answer(self, call: OpenHostCall, answer: Answer) -> None:
        """Note the new or replayed result of any call."""
        request = call.request
        steps = self._context.steps
        is_notice = isinstance(answer, Fault) and answer.why.endswith(NOTICE.format(call.number))
        if steps.open and request.call.is_irreversible and not is_notice:
            self._changing_steps.add(steps.step_of(call.number))
        if not self.is_due:
            return
        if is_notice or not (call.is_replayed or self._context.answers.may_have(call.number)):
            self._start_clock()  # the replay of the task's earlier work does not count
        if is_notice:
            assert isinstance(answer, Fault), "a notice is a fault"
            was_sent = answer.code is FaultCode.UNKNOWN
            self._refused[call.number] = _Refused.of(request, was_sent=was_sent)
            if request.function is BeginStep:
                steps.note_refused(call.number)

    def _cut_s(self, call: OpenHostCall) -> float:
        if call.leeway is Leeway.FULL:
            return math.inf
        return self._start_clock() if call.leeway is Leeway.FINISH else -math.inf

    def _start_clock(self) -> float:
        """Start the attempt's last time limit, once. Return when FINISH_S are over."""
        if self._finish_by_s is None:
            self._finish_by_s = trio.current_time() + FINISH_S
            self._context.set_last_limit(FINISH_S + self._context.agent.wall_clock_s)
            self._context.agent_context.host_context.deadlines.add(_Alarm(self._finish_by_s))
        return self._finish_by_s

    @property
    def _may_finish(self) -> bool:
        return trio.current_time() < self._start_clock()

    # --- for `task.clean-up` ----------------------------------------------------------------------

    def decide(self, refused: int, place: str) -> str:
        found = self._refused.get(refused)
        if found is None:
            raise ActFailed(FaultCode.INVALID, f"call {refused} was not refused for a cancellation")
        if place == CallPlace.OTHER or found.is_lost:
            return CleanupVerdict.RAISE
        if place == CallPlace.RESULT:
            return CleanupVerdict.RESULT if found.is_for_subtasks else CleanupVerdict.RAISE
        if self._calls >= CALLS_MAX:
            return CleanupVerdict.CUT_OFF
        if place == CallPlace.STEP:
            return CleanupVerdict.STEP if self._may_finish else CleanupVerdict.RAISE
        if found.is_long_wait and not self._has_raised:
            return CleanupVerdict.CUT_OFF if place == CallPlace.FINALLY else CleanupVerdict.RAISE
        return CleanupVerdict.NO_QUESTION if found.asks_sender else CleanupVerdict.CLEANUP

    def apply(self, refused: int, verdict: str) -> None:
        found = self._refused.pop(refused, None)
        if verdict in (CleanupVerdict.RAISE, CleanupVerdict.CUT_OFF):
            self._has_raised = True
            self._is_cut_off |= verdict == CleanupVerdict.CUT_OFF
        elif found is not None and verdict != CleanupVerdict.NO_QUESTION:
            self._calls += verdict != CleanupVerdict.RESULT
            leeway = Leeway.FINISH if verdict == CleanupVerdict.STEP else Leeway.FULL
            self._permits[found.key].append(leeway)

    # --- for SQL, which bypasses the gate ---------------------------------------------------------

    def check_statement(self) -> None:
        """Raise ActFailed unless a step that may still act is open."""
        context = self._context
        self.may_have_acted = self.applies
        if not self.is_due or (context.steps.open and not self._is_step_late):
            return
        self._is_cut_off = True
        if context.worker_lease is None or not context.worker_lease.shares_process:
            raise ActFailed(FaultCode.CANCELLED, "the task is being cancelled")
        # The statement may be another task's, so we can only stop this task as a whole.
        context.worker_lease.attempt.cancel(grace_s=CANCEL_GRACE_S)
        context.worker_lease.cancel()

    def cut_late_statements(self) -> None:
        """Close the connections whose statements have outlasted FINISH_S."""
        context = self._context
        lease = context.worker_lease
        if self._finish_by_s is None or not self._is_step_late or lease is None:
            return
        if lease.postgres is not None and lease.postgres.is_busy and not lease.shares_process:
            self._is_cut_off = True
            lease.postgres.abort_busy()

    @property
    def _is_step_late(self) -> bool:
        return not self._may_finish and self._cleanup_steps.isdisjoint(self._context.steps.open)

    # --- at the end -------------------------------------------------------------------------------

    def judged(self, outcome: Outcome) -> Outcome:
        """Return the task's outcome, and note it if no cleanup is left. Raises PortRefused.

        The SDK returns an empty result after a cleanup. So a failure always means that something
        else went wrong, and the node need not read the agent's error.
        """
        if not (self.is_due and isinstance(outcome, AttemptCompleted | AttemptFailed)):
            return outcome
        if isinstance(outcome, AttemptFailed) and outcome.pauses:
            return outcome
        assert self._port is not None, "the cleanup is due"
        task_id = self._context.task.id
        # The SDK has not asked about these, so another library may have hidden their refusal. The
        # exception is the wait of a request, whose subtask may have completed anyway.
        hidden = [refused for refused in self._refused.values() if not refused.is_for_subtasks]
        has_lost_change = any(refused.may_change for refused in hidden)
        has_half_step = not self._changing_steps.isdisjoint(self._context.steps.open)
        is_whole = not (self._is_cut_off or has_half_step or has_lost_change)
        is_untouched = is_whole and not (self._has_raised or hidden)
        if isinstance(outcome, AttemptFailed):
            # An exit has the code of the agent's own error, although no handler has run.
            is_own = outcome.code in _OWN_FAILURES and not self._context.steps.has_exited
            if is_untouched and is_own:
                self._port.note_cleaned_up(task_id)
            return outcome
        if is_untouched and not self._port.has_lost_subtask(task_id):
            return outcome
        if is_whole and self._has_raised:
            self._port.note_cleaned_up(task_id)
        return AttemptCancelled()


def _failure(notice: str, *, was_sent: bool) -> ActFailed:
    if was_sent:
        return ActFailed(FaultCode.UNKNOWN, f"the call was cut off: {notice}")
    return ActFailed(FaultCode.CANCELLED, notice)


def _acts_or_waits(request: Request) -> bool:
    function = request.function
    return (
        function.effect is Effect.OUTSIDE
        or function.name.startswith(_STARTS_WORK)
        or function in (Wait, WaitForTasks)
        or _is_long_wait(request)
    )


def _may_change(request: Request) -> bool:
    return request.call.is_irreversible or request.function.name.startswith(_STARTS_WORK)


def _asks_sender(request: Request) -> bool:
    call = request.call  # without parts, `AskSender` only withdraws a question
    return isinstance(call, RelayQuestion) or (
        isinstance(call, AskSender) and call.parts_json != ""
    )


def _is_long_wait(request: Request) -> bool:
    if isinstance(request.call, Wait):
        return request.call.timeout_ms >= LONG_WAIT_MS
    return request.function.name in LONG_WAITS or _asks_sender(request)


def _key_of(request: Request) -> object:
    """Return what a call has in common with its repetition."""
    # In tier 1, the C library rounds the length of `time.sleep` differently each time.
    return Wait if request.function is Wait else request.hash
