"""Record the events of an agent's lifecycle in the log and the audit log."""

import contextlib
from collections.abc import Callable

from sandbox.agents.agent_context import AgentContext
from sandbox.agents.worker_session import KillReason
from sandbox.audit import AuditEvent
from sandbox.errors import (
    AuditUnavailable,
    PortRefused,
)
from sandbox.ports import (
    TaskRun,
)


class AgentAudit:
    """Writes an agent's lifecycle events to the log and the audit log.

    Calls `stop` to stop the agent after a sandbox violation.
    """

    def __init__(self, agent_context: AgentContext, stop: Callable[[str], None]) -> None:
        self._agent_context = agent_context
        self._name = agent_context.spec.name
        self._ports = agent_context.host_context.ports
        self._stop = stop

    def worker_lost(self, why: str) -> None:
        self._ports.log.note("agent.worker_lost", agent=self._name, why=why)

    def admitted(self, contents: str) -> None:
        """Record in the audit log that the agent's code may run, and with which capabilities.

        `contents` describes the code, including its hashes. Raises AuditUnavailable.
        """
        granted = " ".join(sorted(self._agent_context.spec.capabilities)) or "nothing"
        detail = f"{contents} may use {granted}"  # stored, and parsed by the dashboard
        self._agent_context.note(AuditEvent.ADMITTED, code="", detail=detail, task=None)

    def violated(self, detail: str, why: str, task: TaskRun | None = None) -> None:
        """Record that a worker process violated the rules of its sandbox, and stop the agent."""
        try:
            self._agent_context.note(
                AuditEvent.VIOLATION, code="violation", detail=detail, task=task
            )
        except AuditUnavailable as unavailable:
            self._stop(str(unavailable))
        name = task.id.hex() if task else ""
        self._ports.log.note("agent.violation", agent=self._name, task=name, why=why)
        self._stop(f"violation: a worker broke the rules of its jail ({why})")

    def killed(self, ending: KillReason, task: TaskRun) -> None:
        # The worker is already dead, so a failure to record that changes nothing.
        with contextlib.suppress(AuditUnavailable):
            detail = f"the node killed the worker: {ending}"
            self._agent_context.note(AuditEvent.KILLED, code=ending.value, detail=detail, task=task)

    def withdraw(self, task: TaskRun) -> None:
        """Withdraw the open approval request of a task; decided requests stay unchanged."""
        approvals = self._ports.approvals
        assert approvals is not None, "the task requested an approval"
        try:
            approvals.withdraw(task.id, "the task has ended")
        except (PortRefused, AuditUnavailable) as error:
            # The request will expire, and approving it before then has no effect.
            self._ports.log.note("approval.not_withdrawn", why=str(error))
