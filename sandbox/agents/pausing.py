"""Decide whether an error pauses a task instead of failing it. Spec: docs/spec/tasks.md#pauses.

A paused task keeps its replay log. When its owner resumes it, it *tries* the agent's current code,
which must first repeat that log. Until then, a replay's own rules let no new call out. If the code
makes another call, or ends before the log does, the task pauses again.
"""

from contextlib import suppress
from dataclasses import replace
from typing import Final

from sandbox.agent_spec import AgentSpec
from sandbox.agents.answers import WaitMark
from sandbox.agents.lasting_calls import is_lasting
from sandbox.agents.open_call import OpenHostCall
from sandbox.agents.replay_tail import BOOKKEEPING
from sandbox.agents.task_context import TaskContext
from sandbox.capabilities.base import LONG_WAIT_MS
from sandbox.capabilities.durable_steps import BeginStep
from sandbox.errors import INVALID_INPUT, REJECTED_CODE, Fault, FaultCode, PortRefused
from sandbox.gate import Answer, Request
from sandbox.ports import AttemptCompleted, AttemptFailed, Outcome, RememberedAnswer, TaskRun
from sandbox.rules.approvals import DECISION

_MISMATCH: Final = "nondeterministic"
# The node gives these codes to failures that the agent did not choose.
_UNCHOSEN: Final = ("trapped", "out-of-fuel", "timeout", "invalid-result", _MISMATCH)
_REPORTED: Final = ("guest-error", REJECTED_CODE, INVALID_INPUT)
_DENIALS: Final = (FaultCode.APPROVAL_DENIED, FaultCode.APPROVAL_TIMEOUT)
ENDED_EARLY: Final = (
    "the current code ended before it had repeated the calls that the task has already made"
)


def may_ever_pause(agent: AgentSpec, task: TaskRun) -> bool:
    """Return False if someone is watching the task, or if a fix of the agent could not reach it."""
    is_program = agent.is_native and not agent.uses_runner
    return not (task.is_attended or agent.builtin or agent.url or is_program)


class Pausing:
    """One attempt's part in pausing its task, and in resuming it.

    Attributes:
        is_resumed: The task had been paused by an error when this attempt began.
        is_trying: It is resumed, and this attempt has yet to repeat its log.
    """

    def __init__(self, context: TaskContext) -> None:
        self.is_resumed = self.is_trying = False
        self._context = context
        self._port = context.ports.pauses
        self._task = context.task
        self._last_stored = self._last_repeated = -1
        self._is_denied = False

    def prepare(self) -> None:
        """Find out whether the task is resumed. Raises PortRefused."""
        if self._port is not None and self._port.has_error(self._task.id):
            self.is_resumed = self.is_trying = True
            self._last_stored = self._port.last_call(self._task.id)
            # A replayed call does not show whether it needed approval.
            self._context.tail.note_lasting(self._last_stored)

    def note_recalled(self, request: Request, found: RememberedAnswer | WaitMark | None) -> None:
        """Move a resumed task to the current code before its first new call. Raises PortRefused."""
        if not self.is_trying:
            return
        if isinstance(found, WaitMark) or (found and found.request_hash == request.hash):
            self._last_repeated = max(self._last_repeated, request.number)
        if not isinstance(found, RememberedAnswer):
            self._adopt_if_repeated()

    def _adopt_if_repeated(self) -> None:
        context = self._context
        if context.is_native:
            self.is_trying = context.answers.has_unrepeated()
        else:
            self.is_trying = self._last_repeated < self._last_stored
        # After another reload, the task's pin would be neither this code nor the current one. So
        # its next attempt tries the current code again.
        is_current = context.module_cid == context.agent_context.module_cid
        if self._port is not None and is_current and not self.is_trying:
            self._port.adopt_current_code(self._task.id)

    def note_answer(self, call: OpenHostCall, answer: Answer) -> None:
        name = call.request.function.name
        if name == BeginStep.name or (
            is_lasting(call.request) and not name.startswith(BOOKKEEPING)
        ):
            self._is_denied = False  # the task has gone on
        if isinstance(answer, Fault) and name != DECISION:
            self.note_refusal(answer.code)
        has_waited = call.is_marked or call.is_approved
        self._context.tail.end_call(call.request, answer, has_waited=has_waited)
        if call.is_marked and self._port is not None:
            ended_ms = call.wall_ms()
            if ended_ms - call.began_ms >= LONG_WAIT_MS:
                with suppress(PortRefused):  # at worst, a later error fails the task
                    self._port.note_wait(self._task.id, began_ms=call.began_ms, ended_ms=ended_ms)

    def note_refusal(self, code: FaultCode) -> None:
        """Note that a request or a statement was refused.

        A driver or an HTTP client turns a person's denial into an exception of its own, which the
        SDK takes for a bug. No fix would change the answer, so that error must not pause the task.
        """
        self._is_denied |= code in _DENIALS

    async def judged(self, outcome: Outcome, *, is_exempt: bool) -> Outcome:
        """Return `outcome`, or a failure that pauses the task. Raises PortRefused.

        A task that `is_exempt` only pauses if it has done nothing since it was resumed.
        """
        if self._port is None or not isinstance(outcome, AttemptCompleted | AttemptFailed):
            return outcome
        failure = outcome if isinstance(outcome, AttemptFailed) else None
        is_bug = failure is not None and (failure.is_bug or failure.code in _UNCHOSEN)
        if not (is_bug or self.is_trying) or self._is_over():
            return outcome
        has_diverged = failure is not None and failure.code == _MISMATCH
        if self.is_trying and not has_diverged:
            self._adopt_if_repeated()
        if self.is_trying and (failure is None or (failure.code in _REPORTED and not is_bug)):
            return AttemptFailed(_MISMATCH, ENDED_EARLY, pauses=True)
        if failure is None or not is_bug:
            return outcome
        if not self.is_trying:
            if failure.is_bug and self._is_denied:
                return outcome
            if is_exempt or not self._may_replay() or not self._port.may_pause(self._task.id):
                return outcome
            if not has_diverged:
                await self._store_log()
        return replace(failure, pauses=True)

    def _is_over(self) -> bool:
        context = self._context
        now_ms = context.agent_context.host_context.wall_ms()
        return context.is_cancelled or context.task.expires_ms <= now_ms

    def _may_replay(self) -> bool:
        """Return False if the task has sent something that its log does not cover."""
        steps = self._context.steps
        return not (steps.marks or (steps.postgres and steps.postgres.used_outside))

    async def _store_log(self) -> None:
        """Store the log as for a parked task, and forget the calls that a fix need not repeat."""
        context = self._context
        tail = context.tail
        assert self._port is not None, "`judged` has checked"
        await context.store_earlier_answers()
        with context.storing([]):
            context.answers.store_read()
        again = tail.first_to_make_again()
        # An attempt that failed during its replay knows nothing about the rest of the log.
        if not context.is_native:
            if tail.last >= self._port.last_call(self._task.id):
                await self._port.forget_after(self._task.id, tail.last_lasting(before=again))
        elif again is not None and not context.answers.has_unrepeated():
            await self._port.forget_after(self._task.id, again - 1)
