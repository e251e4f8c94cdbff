"""Withdraw an agent's calls that wait for approval, and that the agent no longer wants.

    waiting for approval ─┬─ its client closes the connection ───▶ given up
                          └─ a later attempt makes a new call ───▶ replaced

Nothing was sent in either case. The call stays in the replay log with one of the faults below as
its result, so no other call gets its number, to which its approval request is tied. A later attempt
need not repeat it, and never receives that fault. `TaskCalls` decides when a call is given up or
replaced. Spec: docs/spec/agent-abi.md.

A WebAssembly guest gives up a started call with a host call, and never replaces one. It replays
exactly, so the fault is an ordinary result.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

import trio

from sandbox.agents.answers import GIVEN_UP, REPLACED
from sandbox.agents.task_context import TaskContext
from sandbox.errors import ActFailed, AuditUnavailable, FaultCode, PortRefused
from sandbox.hostcall import WaitingClient
from sandbox.pacing.race import result_unless
from sandbox.rules.approvals import Decision, Question

_CLOSED: Final = "the agent stopped waiting for the response"
_REPLACED: Final = "the task ran again, and made another call instead"


@dataclass(frozen=True, slots=True)
class UnsentCalls:
    """The unsent calls of one attempt and of those before it. Implements `UnsentPort`."""

    context: TaskContext

    async def ask(
        self, question: Question, caller: WaitingClient, ask: Callable[[], Awaitable[Decision]]
    ) -> Decision:
        """Wait for `ask` to get the decision on `question`, for as long as `caller` waits too.

        Whichever comes first counts. An approval that follows the close does not send the request,
        because the client has already told its program that the request failed.

        Raises:
            PortRefused: The caller gave up, or the request could not be made.
            AuditUnavailable: The request or its withdrawal could not be audited.
        """
        context = self.context
        approvals = context.ports.approvals
        assert approvals is not None, "the caller has checked"
        decision = await result_unless(ask, partial(self._wait_closed, caller))
        if decision is not None:
            return decision
        if not await caller.has_given_up():
            return await ask()  # this finds the same request, which the next attempt may need
        approvals.withdraw_call(question.task_id, question.number, _CLOSED)
        if context.is_native:
            # The gate only buffers a refusal. If a crash lost it, the replay of an identical retry
            # would match this call, and not find the retry's own request.
            context.answers.end_waits([question.number], GIVEN_UP)
        what = question.summary.partition("?")[0]  # a query string may contain sensitive data
        context.log(
            "warning",
            f"{what} was not sent: the client stopped waiting for its approval; "
            "raise the client's timeout",
        )
        raise ActFailed(GIVEN_UP.code, GIVEN_UP.why)

    async def _wait_closed(self, caller: WaitingClient) -> None:
        try:
            await caller.wait_closed()
        except OSError as failure:
            why = f"could not watch the connection of a request that waits for approval: {failure}"
            self.context.log("warning", why)
            await trio.sleep_forever()

    def was_given_up(self, request_hash: bytes) -> bool:
        return request_hash in self.context.answers.given_up

    def awaited_approval(self, number: int) -> bool:
        context = self.context
        approvals = context.ports.approvals
        # Any long wait is stored as a mark. The mark is overwritten before anything is sent, in the
        # transaction that consumes the approval.
        if approvals is None or not context.answers.is_waiting(number):
            return False
        return approvals.has_unused(context.task.id, number)

    def replace(self, numbers: Sequence[int]) -> None:
        context = self.context
        approvals = context.ports.approvals
        assert approvals is not None, "the calls waited for approval"
        # After a crash between these two steps, the calls can still be replaced.
        try:
            for number in numbers:
                approvals.withdraw_call(context.task.id, number, _REPLACED)
            context.answers.end_waits(numbers, REPLACED)
        except AuditUnavailable as failure:
            why = "the audit log of this node cannot be written"
            raise PortRefused(FaultCode.UNAVAILABLE, why) from failure
