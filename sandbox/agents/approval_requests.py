"""Ask an operator to approve an attempt's host calls and decisions."""

import hashlib
from contextlib import suppress
from dataclasses import replace

import trio

from sandbox.agents.open_call import OpenHostCall
from sandbox.agents.repeats import abridged
from sandbox.agents.task_context import TaskContext, canonical_with_files
from sandbox.agents.unsent_calls import UnsentCalls
from sandbox.call_report import CallReport
from sandbox.capabilities.base import WaitTerms
from sandbox.capabilities.inference.ask_model import AskModel
from sandbox.errors import ActFailed, FaultCode, PortRefused
from sandbox.formats import sent_files
from sandbox.formats.sent_files import SentFile
from sandbox.gate import Ask
from sandbox.rules.approvals import (
    DECISION,
    SHOWN_BYTES_MAX,
    ApprovalDenied,
    Decision,
    Question,
    TimedOut,
    digest_of,
)
from sandbox.rules.labels import Egress, remedy

_EXPIRY_SLACK_S = 2.0  # lets an approval request report its own expiry first


class ApprovalRequests:
    """The approval requests of one attempt. `report` is given if the task is a consumer's."""

    def __init__(self, context: TaskContext, report: CallReport | None) -> None:
        self.has_asked = False  # if set, pending requests are withdrawn when the task ends
        self._context = context
        self._agent_context = context.agent_context
        self._task = context.task
        self._report = report

    async def ask(self, step: Ask, call: OpenHostCall) -> Decision:
        """Request an approval, and wait for it. Raises ActFailed if the request is refused."""
        if self._context.ports.approvals is None:
            raise ActFailed(
                FaultCode.UNAVAILABLE,
                "the call needs approval, but approvals are unavailable on this node",
            )
        is_decision = step.request.function.name == DECISION
        if is_decision:
            self._require_may_decide()
            self._context.steps.require_may_decide()
        if self._report is not None:
            request = step.request
            target = f"{request.function.name} {step.verdict.target.partition('?')[0]}"
            digest = request.hash if is_decision else hashlib.sha256(target.encode()).digest()
            if not self._report.may_ask(request.number, request=request.hash, target=digest):
                return ApprovalDenied("the call was already denied for this batch of entries")
        self.has_asked = True
        with self._agent_context.share:
            state = self._context.state(step.request)
            question = self._context.question(step.request, step.verdict, state)
        await self._agent_context.share.settle()
        if step.verdict.is_for_restore:
            shown = abridged(question.request)
            subject = replace(question.subject, request_hash=digest_of(shown))
            question = replace(question, request=shown, subject=subject)
        await self._require_displayable(question, state.exit)
        if isinstance(step.request.call, AskModel):
            question = await self._with_whole_prompt(question, step.request.call)
        elif files := sent_files.files_in(question.request.decode()):
            question = await self._with_files(question, step, files)
        if self._context.agent.is_native or is_decision:
            # The request belongs to this call's number, which no other call may get after a crash.
            await self._context.store_earlier_answers()
            with self._context.storing([call]):
                if is_decision and self._context.ports.pauses is not None:
                    self._context.ports.pauses.qualify(self._task.id)
        approvals = self._context.ports.approvals
        keys = (question.subject.nonce,)
        waiting = WaitTerms(
            "a person's approval", keys, is_long=True, is_open_ended=is_decision, is_for_person=True
        )

        async def ask() -> Decision:
            # No checkpoint may come between these two lines. A task that is parked before it has
            # made its request, or has read an answer that is already there, would never be woken.
            with call.parkable(waiting):
                return await approvals.ask(question)

        if call.caller is None:
            answer = call.waited(ask())
        else:
            answer = call.waited(UnsentCalls(self._context).ask(question, call.caller, ask))
        with trio.move_on_after(max(0.0, call.left_s()) + _EXPIRY_SLACK_S):
            return await call.wait_with_clock_paused(answer)
        return TimedOut()

    def _require_may_decide(self) -> None:
        """Keep someone else's code from showing its text to operators, until the owner agrees."""
        spec = self._agent_context.spec
        if spec.decision_quorum is None and self._agent_context.host_context.is_packaged(spec.path):
            why = (
                f"{spec.name} comes from a package, so it may not ask for decisions until its "
                "owner writes decision = true under its [agents.approval]"
            )
            raise ActFailed(FaultCode.NOT_ALLOWED, why)

    async def _with_whole_prompt(self, question: Question, call: AskModel) -> Question:
        """Attach the text of a prompt that `question` only summarizes, unless it has a secret."""
        is_long = bool(call.shown)
        whole = await trio.to_thread.run_sync(call.unabridged) if is_long else call.unabridged()
        if whole and await self._has_secret(whole):
            return question
        return replace(question, unabridged=whole)

    async def _with_files(self, question: Question, step: Ask, files: list[SentFile]) -> Question:
        """Attach the inline contents that `question` only names, unless they have a secret.

        The agent wrote the other references itself. Raises ActFailed unless the task holds their
        content and it has their size, because the request states that size as a fact.
        """
        with self._agent_context.share:
            _, inline = canonical_with_files(step.request, step.verdict.target)
        for file in files:
            if len(inline.get(file.cid, b"")) != file.size_bytes and not self._holds(file):
                why = f"the task has no such file: {file.cid}, of {file.size_bytes} bytes"
                raise ActFailed(FaultCode.INVALID, why)
        if not inline or await self._has_secret(b"".join(inline.values())):
            return question
        return replace(question, unabridged=sent_files.pack(inline))

    async def _has_secret(self, data: bytes) -> bool:
        secrets = self._context.ports.secrets
        return bool(secrets and await secrets.leaks(self._task.agent, data, are_sent=False))

    def _holds(self, file: SentFile) -> bool:
        if (blobs := self._context.ports.blobs) is not None:
            with suppress(PortRefused):
                end = blobs.read_held(self._task.id, file.cid, offset=file.size_bytes - 1, count=2)
                return len(end) == 1
        return False

    async def _require_displayable(self, question: Question, exit: Egress) -> None:
        """Raise ActFailed if an approval request is too long to display, or contains a secret.

        Guessable passwords are not reported, because the refusal would confirm an agent's guess.
        """
        size = len(question.request)
        if size > SHOWN_BYTES_MAX:
            why = (
                f"the request is too large to show for approval: {size} bytes, at most "
                f"{SHOWN_BYTES_MAX}"
            )
            raise ActFailed(FaultCode.INVALID, why + (remedy(exit) if question.objection else ""))
        if await self._has_secret(question.request):
            # Approval requests are displayed, stored, and sent to operators on other nodes.
            raise ActFailed(
                FaultCode.NOT_ALLOWED, "the request contains one of this node's secrets"
            )
