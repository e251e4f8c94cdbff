"""Admit an agent's tasks to its PostgreSQL databases. Spec: docs/spec/services.md.

The node relays a connection's bytes without reading or recording them. It therefore cannot replay
them, and cannot tell a SELECT from an INSERT. So a task's first statement is treated like the
start of one long POST, which ends with the task, or with its step (`task_steps.py`):

    login:            decide ──▶ audit ──▶ decide again ──▶ label
    first statement:  decide ──▶ retry mark, "in doubt", fsync ──▶ decide again ──▶ bytes pass

The retry mark is a stored call that no attempt repeats. An attempt that finds one fails before the
agent runs. A task whose mark a restored backup may lack asks first (`postgres_repeats.py`).
A grant with `retry` omits the second line, and nothing else. A repeatable step omits only the mark.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final, NoReturn

import trio

from sandbox.agents.attempt import Attempt
from sandbox.agents.postgres_repeats import ask_to_repeat
from sandbox.agents.step_tries import TOO_LATE, StepTry
from sandbox.audit import RECORDS_PER_S, AuditEvent, AuditRecord
from sandbox.errors import AuditUnavailable, Fault, FaultCode, PortRefused
from sandbox.ports import FINISHED_SQL, AttemptFailed
from sandbox.rules import postgres_admission, postgres_labels
from sandbox.rules.labels import CLEAN, LabelRules
from sandbox.runtimes.base import DATABASE_MARK, STEP_HASH_PREFIX
from sandbox.runtimes.postgres_port import ConnectionFailures, DatabaseTraffic

POLL_S: Final = 0.5  # how long a shutdown may wait for a task that is now waiting for the user
_NO_CALL: Final = -1  # stands for the number of a host call, in the audit log and in doubts
_ENDED: Final = Fault(FaultCode.CANCELLED, "the task has ended")


class TaskPostgres:
    """Implements `TaskPostgresPort` for one attempt.

    Attributes:
        end_if_refused: Kills the task if it has lost a permission, and returns why.
            It refuses everything until the task's guard sets it.
        used_outside: The name of a database that got SQL while no step was open, or "".
        keeps_mark: No step can remove the retry mark, because one has ended without an outcome.
    """

    def __init__(self, attempt: Attempt) -> None:
        context = attempt.context
        self._attempt = attempt
        self.agent = context.agent_context.postgres
        self.admitted: dict[str, DatabaseTraffic] = {}
        self.end_if_refused: Callable[[], Fault | None] = lambda: _ENDED
        self.used_outside = ""
        self.keeps_mark = False
        self.failures = ConnectionFailures()
        self._excused_cuts = 0
        self._context = context
        self._steps = context.steps
        self._task = context.task
        self._ports = context.ports
        self._admitting = trio.Lock()
        self._marked = trio.Event()
        self._marks: list[int] = []  # the numbers of the stored marks
        self._has_sent = False
        self._is_unsettled = False  # some SQL is not covered by a step's outcome
        self._had_steps = False  # in an earlier attempt
        self._has_ended = False
        self._knows_outcomes = False  # the agent has reported an error, and knew what its steps did
        consumers = self._ports.consumers
        self._report = None if consumers is None else consumers.report_of(self._task.id)

    def interruption(self) -> AttemptFailed | None:
        """Return the task's failure if it may have used a database before. Raises PortRefused."""
        hashes = self._context.answers.earlier_calls().values()
        self._had_steps = any(digest and digest.startswith(STEP_HASH_PREFIX) for digest in hashes)
        if not any(digest and digest.startswith(DATABASE_MARK) for digest in hashes):
            return None
        with self._ports.memory.transaction():
            self._ports.memory.set_in_doubt(self._task.id, _NO_CALL, is_in_doubt=True)
        failure = AttemptFailed("interrupted", postgres_admission.INTERRUPTED)
        with suppress(AuditUnavailable):  # the task fails anyway
            self._record(AuditEvent.UNKNOWN, failure.why, code=FaultCode.UNKNOWN.value)
        return failure

    def check(self) -> None:
        if fault := self.end_if_refused():
            raise PortRefused(fault.code, fault.why)

    def check_login(self, name: str) -> None:
        self._decide(name)

    async def admit(self, name: str) -> None:
        async with self._admitting:
            if name in self.admitted:
                return
            await self._wait_for_shutdown()
            self._decide(name)
            source = postgres_labels.source_of(name)
            try:
                await self._record_in_turn(AuditEvent.ALLOWED, source)
            except AuditUnavailable as unavailable:
                raise PortRefused(FaultCode.UNAVAILABLE, str(unavailable)) from unavailable
            self._decide(name)
            if (tracker := self._context.tracker) is not None:
                rules = self._context.agent_context.spec.labels or LabelRules()
                tracker.grow(postgres_labels.label_of(name, rules), f"its use of {source}")
                tracker.save()
            self.admitted[name] = DatabaseTraffic()

    def needs_mark(self, name: str) -> bool:
        tries = self._repeatable_tries()
        are_marked = bool(tries) and all(this.is_marked for this in tries)
        return not (self._marked.is_set() or are_marked or self.agent.grant(name).retry)

    def _repeatable_tries(self) -> Sequence[StepTry]:
        """Return the open tries, if a statement can only be that of a repeatable step."""
        tries = self._steps.open_tries()
        is_own = not (self._steps.is_process_shared or self.used_outside)
        return tries if is_own and all(this.terms.within_ms for this in tries) else ()

    async def store_mark(self, name: str, mark: Callable[[], Awaitable[int]]) -> None:
        async with self._admitting:
            if not self.needs_mark(name):
                return
            if self._attempt.repeats.must_ask:
                self._decide(name)
                self._attempt.approval_requests.has_asked = True
                try:
                    await ask_to_repeat(self._context, name, self._report)
                except PortRefused as refused:
                    self._attempt.pausing.note_refusal(refused.code)
                    raise
            await self._wait_for_shutdown()
            self._decide(name)
            self._refuse_outside_step(has_steps=self._steps.has_begun or self._had_steps)
            self._refuse_late()
            if tries := self._repeatable_tries():
                await self._flush_doubts([this.number for this in tries])
                for this in tries:
                    this.is_marked = True
            else:
                # If the server closed the connection now, no step would know the mark to remove.
                with trio.CancelScope(shield=True):
                    await self._add_mark(name, mark)
                await trio.lowlevel.checkpoint_if_cancelled()
            self._decide(name)

    async def _add_mark(self, name: str, mark: Callable[[], Awaitable[int]]) -> None:
        number = await mark()
        self._decide(name)  # nothing may be stored for a task that has ended
        await self._flush_doubts([_NO_CALL])
        # A step that has ended in the meantime did not know this mark, so it is still stored.
        self._marks.append(number)
        self._marked.set()

    def _refuse_late(self) -> None:
        steps = self._steps
        if any(steps.tries.is_late(this, is_sql=True) for this in steps.open_tries()):
            raise PortRefused(TOO_LATE.code, TOO_LATE.why)

    def note_statement(self, name: str) -> None:
        self._context.cleanup.check_statement()
        self._refuse_outside_step(has_steps=self._steps.has_begun)
        self._has_sent = True
        for this in self._steps.open_tries():
            this.has_sent_sql = True
        self._is_unsettled = True
        if not self._steps.open:  # even with `retry`, the rows may differ after a long wait
            self.used_outside = name

    def _refuse_outside_step(self, *, has_steps: bool) -> None:
        steps = self._steps
        if has_steps and not (steps.open or steps.is_process_shared or self.used_outside):
            fault = Fault(FaultCode.INVALID, postgres_admission.OUTSIDE_STEP)
            with suppress(AuditUnavailable):  # the statement is refused anyway
                self._record(AuditEvent.REFUSED, fault.why, code=fault.code.value)
            raise PortRefused(fault.code, fault.why)

    # For the end of a step.

    @property
    def cuts(self) -> int:
        return sum(traffic.cuts for traffic in self.admitted.values())

    @property
    def _has_cuts(self) -> bool:
        return self.cuts > self._excused_cuts

    def excuse_cuts(self, *, after: int) -> bool:
        """Leave the doubt about the latest cuts to the open repeatable steps, if they caused them.

        Return whether they did. `after` is the number of cuts before one of these steps began.
        """
        if self._marked.is_set() or after > self._excused_cuts or not self._repeatable_tries():
            return False
        self._excused_cuts = self.cuts
        return True

    @property
    def is_busy(self) -> bool:
        """Whether a statement has no answer yet, or a transaction is open."""
        return any(traffic.busy for traffic in self.admitted.values())

    def abort_busy(self) -> None:
        for traffic in self.admitted.values():
            for abort in list(traffic.busy):
                abort()

    def store_doubt(self, *, is_last: bool) -> None:
        """In the transaction that ends a step, store what its SQL means for a later failure.

        A crash or a time limit is doubtful, because the agent cannot say what it did. If the step
        `is_last`, and each statement has its answer, a cancellation or an expiry is not.
        """
        if not self._has_sent:
            return
        # While the lock is held, the mark of a further statement may be on its way to the disk.
        is_open = self.keeps_mark or self.is_busy or self._has_cuts or self._admitting.locked()
        self._is_unsettled = bool(is_open or not is_last)
        memory = self._ports.memory
        memory.set_in_doubt(self._task.id, FINISHED_SQL, is_in_doubt=True)
        memory.set_in_doubt(self._task.id, _NO_CALL, is_in_doubt=self._is_unsettled)

    def removable_marks(self) -> Sequence[int]:
        """Return the marks that the last open step may remove, once it has its outcome."""
        return () if self.keeps_mark or self.is_busy or self._has_cuts else self._marks

    def forget_marks(self) -> None:
        self._marks = []
        self._marked = trio.Event()

    async def _wait_for_shutdown(self) -> None:
        """Hold a new admission back during an orderly shutdown, so that the task can run again."""
        acts = self._ports.acts
        if acts.is_draining(self._task.agent) and not self._marked.is_set():
            context = self._context
            with context.clock_paused():
                await context.waited(acts.wait_admitted(self._task.agent))

    def _decide(self, name: str) -> None:
        context = self._context
        if self._has_ended or context.answers.is_closed:
            raise PortRefused(_ENDED.code, _ENDED.why)
        tracker = context.tracker
        spec = context.agent_context.spec
        own_grants = context.agent_context.narrowed(spec, self._task.id).postgres
        fault = postgres_admission.refusal(
            spec,
            name,
            context.permissions(),
            CLEAN if tracker is None else tracker.label,
            stopped=context.agent_context.host_context.stopped,
            is_later_grant=all(grant.name != name for grant in own_grants),
        )
        if fault is not None:
            with suppress(AuditUnavailable):  # the task is refused anyway
                self._record(AuditEvent.REFUSED, fault.why, code=fault.code.value)
            self.note_fault(fault)
            raise PortRefused(fault.code, fault.why)

    def note_fault(self, fault: Fault) -> None:
        if self._report is not None:
            self._report.note_fault(_NO_CALL, fault, is_local=False)

    async def _flush_doubts(self, numbers: Sequence[int]) -> None:
        """Make the calls so far durable, with what the sender and a consumer learn of a failure."""
        memory = self._ports.memory
        with self._context.storing([]):
            pass
        with memory.transaction(durable=True):
            for number in numbers:
                memory.set_in_doubt(self._task.id, number, is_in_doubt=True)
            if self._ports.consumers is not None:
                self._ports.consumers.note_effect(self._task.id, changes=1)
        await memory.flushed()

    async def delay_shutdown(self) -> NoReturn:
        """Make an orderly shutdown wait for a task that it would fail, if the task can finish."""
        while True:
            await self._marked.wait()
            if self._needs_others():
                await trio.sleep(POLL_S)
                continue
            with self._ports.acts.act(self._task.agent, "a task that uses a database"):
                # No event announces the end of either condition.
                while self._marked.is_set() and not self._needs_others():  # noqa: ASYNC110
                    await trio.sleep(POLL_S)

    def _needs_others(self) -> bool:
        return any(call.needs_others for call in self._context.calls.values())

    async def end(self, *, has_failed_itself: bool) -> None:
        """Audit the attempt's traffic. `has_failed_itself` means that the agent reported an error.

        Such an agent has seen the outcome of each statement, unless a connection was cut or a step
        that may have sent one was cancelled.
        """
        self._has_ended = True
        is_in_doubt = bool(self._has_cuts or (self._steps.open and self._has_sent))
        if has_failed_itself and (self._marked.is_set() or self._steps.has_begun):
            self._knows_outcomes = True
            with suppress(PortRefused), self._ports.memory.transaction():
                self._ports.memory.set_in_doubt(self._task.id, _NO_CALL, is_in_doubt=is_in_doubt)
        elif self._is_unsettled and self._steps.has_begun:  # with `retry`, no mark has said so
            with suppress(PortRefused), self._ports.memory.transaction():
                self._ports.memory.set_in_doubt(self._task.id, _NO_CALL, is_in_doubt=True)
        for name, traffic in self.admitted.items():
            facts = (
                ("sent_bytes", str(traffic.sent_bytes)),
                ("received_bytes", str(traffic.received_bytes)),
            )
            event = AuditEvent.UNKNOWN if traffic.was_cut else AuditEvent.DONE
            with suppress(AuditUnavailable):  # the admission has its record
                await self._record_in_turn(event, postgres_labels.source_of(name), facts)

    def note_failed(self) -> None:
        """Drop the doubt about finished steps, if the agent's own error now ends the task.

        A task that pauses instead keeps the doubt, because it may yet be cancelled or cut short.
        """
        if self._knows_outcomes:
            with suppress(PortRefused), self._ports.memory.transaction():
                self._ports.memory.set_in_doubt(self._task.id, FINISHED_SQL, is_in_doubt=False)

    async def _record_in_turn(
        self, event: AuditEvent, detail: str, facts: tuple[tuple[str, str], ...] = ()
    ) -> None:
        while not self._record(event, detail, facts=facts):  # noqa: ASYNC110 - a rate limit
            await trio.sleep(1 / RECORDS_PER_S)

    def _record(
        self,
        event: AuditEvent,
        detail: str,
        *,
        code: str = "",
        facts: tuple[tuple[str, str], ...] = (),
    ) -> bool:
        task = self._task
        agent_context = self._context.agent_context
        record = AuditRecord(
            agent_context.host_context.wall_ms(),
            event,
            task.agent,
            task.originator,
            task.id,
            _NO_CALL,
            postgres_admission.USE_FUNCTION,
            code,
            detail,
            b"",
            facts=facts,
        )
        return agent_context.audit_writer.record(record, now_s=trio.current_time())
