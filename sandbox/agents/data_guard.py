"""Guard a task whose process reads data without host calls: mounted folders, and databases.

The gate does not see those reads, and the process keeps the data in its memory between tasks. So
every task needs the permission for all of it, and is killed when it loses one. The rules are in
`sandbox.rules.data_folders` and `sandbox.rules.postgres_grants`.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

import trio

from sandbox.agents.agent_context import AgentContext
from sandbox.agents.attempt import Attempt
from sandbox.agents.lasting_calls import ENDED_EARLY
from sandbox.agents.task_context import TaskContext
from sandbox.agents.worker_session import KillReason, WorkerBroken, WorkerSession
from sandbox.agents.workspace import POLL_S
from sandbox.audit import RECORDS_PER_S, AuditEvent, AuditRecord
from sandbox.errors import REJECTED_CODE, AuditUnavailable, Fault, FaultCode
from sandbox.hostcall import AttemptLimits
from sandbox.pacing import alarm
from sandbox.ports import AttemptCompleted, AttemptFailed, Outcome, TaskRun
from sandbox.rules import data_folders, postgres_grants
from sandbox.rules.postgres_admission import USE_FUNCTION


@dataclass(eq=False, repr=False)
class DataGuard:
    """Guards one task in a process that has `mounts` and `databases`."""

    agent_context: AgentContext
    task: TaskRun
    mounts: Sequence[str]
    databases: Sequence[str] = ()
    _refused: AttemptFailed | None = None

    def refusal(self) -> AttemptFailed | None:
        """Return the task's failure if this check or an earlier one refuses it."""
        if self._refused is None:
            node = self.agent_context.host_context
            port = node.ports.permissions
            parties = () if port is None else port.permissions(self.task)
            spec = self.agent_context.spec
            if self.mounts:
                why = data_folders.why_refused(spec, self.mounts, parties, node.risks)
                self._refuse(data_folders.MOUNT_FUNCTION, why)
            for name in self.databases:
                self._refuse(USE_FUNCTION, postgres_grants.why_refused(spec, name, parties))
        return self._refused

    def _refuse(self, function: str, why: str) -> None:
        if why and self._refused is None:
            self._refused = AttemptFailed(FaultCode.NOT_ALLOWED.value, why)
            with suppress(AuditUnavailable):  # the task is refused anyway
                self._record(function, AuditEvent.REFUSED, self._refused.code, why)

    async def outcome(
        self, session: WorkerSession[Attempt], limits: AttemptLimits
    ) -> Outcome | WorkerBroken:
        """Run the task. Raises PortRefused."""
        context = session.attempt.context
        postgres = context.worker_lease.postgres if context.worker_lease else None
        if not (self.mounts or self.databases):
            outcome = await session.outcome(limits)
            return self._explained(_ended_early(session, outcome) or outcome, context)
        if postgres is not None and (interrupted := postgres.interruption()):
            return interrupted
        if refused := await self._admit(context) if self.mounts else self.refusal():
            return refused

        def end_if_refused() -> Fault | None:
            if (refused := self.refusal()) is None:
                return None
            session.end(KillReason.AGENT_STOPPED)
            return Fault(FaultCode.NOT_ALLOWED, refused.why)

        async def watch() -> None:
            while not end_if_refused():
                context.cleanup.cut_late_statements()
                with trio.move_on_after(POLL_S):
                    await alarm.wait()

        # Progress and questions reach the sender too, so calls cannot wait for the next poll.
        session.attempt.check_data = end_if_refused
        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch)
            if postgres is not None:
                postgres.end_if_refused = end_if_refused
                nursery.start_soon(postgres.delay_shutdown)
            outcome = await session.outcome(limits)
            nursery.cancel_scope.cancel()
        early = _ended_early(session, outcome)
        if postgres is not None:
            has_failed_itself = isinstance(outcome, AttemptFailed) and _has_ended_itself(session)
            await postgres.end(has_failed_itself=has_failed_itself and not early)
        return self.refusal() or self._explained(early or outcome, context)

    async def _admit(self, context: TaskContext) -> AttemptFailed | None:
        paths = " ".join(map(data_folders.jail_path, self.mounts))
        try:
            while not self.refusal():
                if self._record(data_folders.MOUNT_FUNCTION, AuditEvent.ALLOWED, "", paths):
                    break
                await trio.sleep(1 / RECORDS_PER_S)  # the audit log's rate limit
        except AuditUnavailable as unavailable:
            return AttemptFailed(FaultCode.UNAVAILABLE.value, str(unavailable))
        if self._refused is None:
            rules = self.agent_context.spec.labels
            assert rules is not None, "a mount needs labels"
            assert context.tracker is not None, "the agent has labels"
            context.tracker.grow(data_folders.label_of(self.mounts, rules), "its mounted folders")
        return self._refused

    def _explained(
        self, outcome: Outcome | WorkerBroken, context: TaskContext
    ) -> Outcome | WorkerBroken:
        """Return `outcome` as its sender may see it, and log what only the owner may see."""
        match outcome:
            case AttemptFailed(code, why):
                can_mount = context.agent.uses_runner
                whole = why + (data_folders.advice(context.agent, why) if can_mount else "")
                if self._is_from_local_owner():
                    return replace(outcome, why=whole)
            # This text can become the agent's status, which every sender sees.
            case WorkerBroken(why, is_violation=False, was_killed=False):
                code = "worker-fault"
                whole = why
            case _:
                return outcome
        shown = why
        if self.mounts or self.databases:
            data = "mounted data" if self.mounts else "a database"
            shown = data_folders.public_failure(self.task.agent, code, why, data)
        if shown != whole:
            context.log("error", f"withheld from the sender: {whole}")
        return replace(outcome, why=shown)

    def _is_from_local_owner(self) -> bool:
        node = self.agent_context.host_context
        port = node.ports.permissions
        is_local = self.task.sender == self.task.originator == node.me
        return is_local and port is not None and port.is_owner(self.task)

    def _record(self, function: str, event: AuditEvent, code: str, detail: str) -> bool:
        task = self.task
        now_ms = self.agent_context.host_context.wall_ms()
        record = AuditRecord(
            now_ms, event, task.agent, task.originator, task.id, -1, function, code, detail, b""
        )
        return self.agent_context.audit_writer.record(record, now_s=trio.current_time())


def _has_ended_itself(session: WorkerSession[Attempt]) -> bool:
    """Return whether the attempt's outcome is the agent's own report of what it did."""
    is_cut_short = session.kill_reason or session.attempt.context.steps.has_crashed
    return session.is_reusable and not is_cut_short


def _ended_early(
    session: WorkerSession[Attempt], outcome: Outcome | WorkerBroken
) -> AttemptFailed | None:
    """Return the failure of a replay that skipped a step, or rejected before a call, or None.

    Its own outcome could deny what an earlier attempt did, as in "too late" for a booked order.
    """
    context = session.attempt.context
    is_own = isinstance(outcome, AttemptCompleted) or _has_ended_itself(session)
    # A resumed task only pauses again, and its owner needs the real error.
    if context.is_cancelled or not is_own or session.attempt.pausing.is_trying:
        return None
    is_rejection = isinstance(outcome, AttemptFailed) and outcome.code == REJECTED_CODE
    if not (context.steps.has_skipped or (is_rejection and context.answers.has_unrepeated())):
        return None
    if isinstance(outcome, AttemptFailed):
        context.log("error", f"the replay ended with: {outcome.why}")
    return AttemptFailed("nondeterministic", ENDED_EARLY)
