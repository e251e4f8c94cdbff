"""Audit the steps of an attempt, for the task's timeline.

In both tiers, a step has one record for its beginning and one for its end, which have the same
`step` fact. Tier 2 learns of a step through two host calls. Tier 1 sends notes instead, because a
new call would renumber the calls of the tasks that are waiting during an upgrade.
"""

from contextlib import suppress
from dataclasses import replace

import trio

from sandbox.agents.task_context import TaskContext
from sandbox.audit import AuditEvent, AuditRecord
from sandbox.capabilities.durable_steps import RAISED, BeginStep, EndStep
from sandbox.errors import AuditUnavailable, PortRefused, ProtocolBroken
from sandbox.hostcall import STEPS_NOTED_MAX, StepNote


class StepAudit:
    """Writes the audit records of one attempt's steps. A failed write never fails the task."""

    def __init__(self, context: TaskContext) -> None:
        self._context = context
        self._names: dict[int, str] = {}  # of the open steps in tier 2
        self._notes = 0

    def note(self, note: StepNote, *, next_call: int) -> None:
        """Handle a note from tier 1, which precedes the host call `next_call`.

        Raises:
            ProtocolBroken: The worker has sent more notes than it may.
        """
        context = self._context
        self._notes += 1
        if self._notes > 2 * STEPS_NOTED_MAX:
            raise ProtocolBroken("worker", why="the agent has reported too many steps")
        with suppress(PortRefused):
            if not context.answers.is_replaying(next_call):
                self._record(note)
        if note.event in ("returned", "raised", "cancelled"):
            context.steps.note_ran(note.name)

    def began(self, number: int, name: str) -> None:
        """Audit a step of tier 2, unless the replay skips it."""
        if number in self._context.steps.open:
            self._names[number] = name
            self._record(StepNote(number, "began", name))

    def described(self, record: AuditRecord, call: EndStep) -> AuditRecord:
        """Add the step's name and ending to the gate's `record` of its end in tier 2."""
        ending = "raised" if call.outcome.startswith(RAISED) else "returned"
        facts = (("step", str(call.step)), ("ended", ending if call.outcome else "cancelled"))
        return replace(record, detail=self._names.pop(call.step, ""), facts=facts)

    def _record(self, note: StepNote) -> None:
        task = self._context.task
        agent_context = self._context.agent_context
        event = AuditEvent.ALLOWED
        function = BeginStep.name
        facts: tuple[tuple[str, str], ...] = (("step", str(note.number)),)
        if note.event != "began":
            event = AuditEvent.DONE
            function = EndStep.name
            facts += (("ended", "raised" if note.event == "missed" else note.event),)
        record = AuditRecord(
            at_ms=agent_context.host_context.wall_ms(),
            event=event,
            agent=task.agent,
            originator=task.originator,
            task_id=task.id,
            number=-1,
            function=function,
            code="",
            detail=note.name,
            request_hash=b"",
            facts=facts,
        )
        with suppress(AuditUnavailable):
            agent_context.audit_writer.record(record, now_s=trio.current_time())
