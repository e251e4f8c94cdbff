"""Ask before a task that a restore has set back sends its first SQL statement.

The node cannot tell a SELECT from an INSERT, and a statement is not a host call. So this makes the
request that the gate would make for a call (`repeats.py`). The task keeps its process meanwhile,
because no replay could bring back the statement that waits.
"""

from typing import Final

from identity.trust import Capability
from sandbox.agents.task_context import TaskContext
from sandbox.call_report import CallReport
from sandbox.errors import AuditUnavailable, FaultCode, PortRefused
from sandbox.formats import guest_json
from sandbox.gate import RESTORE_RULE, not_approved
from sandbox.rules import postgres_labels
from sandbox.rules.approvals import (
    ApprovalDenied,
    Approved,
    Decision,
    Question,
    Subject,
    digest_of,
    nonce_of,
)
from sandbox.rules.postgres_admission import USE_FUNCTION

_NUMBER: Final = (1 << 31) - 1  # a request belongs to a call number, and no host call has this one


async def ask_to_repeat(context: TaskContext, name: str, report: CallReport | None) -> None:
    """Wait until a user lets the task use the database `name`. Raises PortRefused if none does."""
    approvals = context.ports.approvals
    if approvals is None:
        raise PortRefused(FaultCode.UNAVAILABLE, "approvals are unavailable on this node")
    question = _question(context, name)
    key = question.subject.request_hash
    decision: Decision = ApprovalDenied("the database was already denied for these entries")
    try:
        if report is None or report.may_ask(_NUMBER, request=key, target=key):
            with context.clock_paused():
                decision = await context.waited(approvals.ask(question))
        if isinstance(decision, Approved):
            now_ms = context.agent_context.host_context.wall_ms()
            with context.ports.memory.transaction():
                approvals.consume(decision.id, question.subject.hash, now_ms=now_ms)
                context.ports.memory.allow_changes(context.task.id)
            return
    except AuditUnavailable as unavailable:
        raise PortRefused(FaultCode.UNAVAILABLE, str(unavailable)) from unavailable
    fault = not_approved(decision)
    if report is not None:
        report.note_fault(_NUMBER, fault, is_local=False)
    raise PortRefused(fault.code, fault.why)


def _question(context: TaskContext, name: str) -> Question:
    task = context.task
    source = postgres_labels.source_of(name)
    shown = guest_json.write([USE_FUNCTION, name, {"at": source}]).encode()
    subject = Subject(
        agent=task.agent,
        agent_did=context.agent_context.host_context.did_of(task.agent),
        module_cid=context.module_cid,
        capability=Capability.DATABASE,
        function=USE_FUNCTION,
        request_hash=digest_of(shown),
        originator=task.originator,
        chain=task.chain[-4:],
        policy_hash=b"",
        nonce=nonce_of(task.id, _NUMBER),
    )
    return Question(
        subject=subject,
        request=shown,
        summary=f"{USE_FUNCTION} {name}",
        target=source,
        risk=context.agent_context.rules.risks.assess(("database.execute",)),
        timeout_s=max(1, min(RESTORE_RULE.timeout_s, int(context.left_s()))),
        task_id=task.id,
        number=_NUMBER,
    )
