"""Admit an agent's tasks to its PostgreSQL databases. Spec: docs/spec/services.md.

The node relays a connection's bytes without reading or recording them. It therefore cannot replay
them, and cannot tell a SELECT from an INSERT. So a task's admission is treated like the start of
one long POST, which ends with the task:

    decide ──▶ audit ──▶ retry mark, "in doubt", fsync ──▶ decide again ──▶ label ──▶ bytes pass

The retry mark is a stored call that no attempt repeats. An attempt that finds one fails before the
agent runs. A grant with `retry` omits the third step, and nothing else.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, NoReturn

import trio

from sandbox.agents.task_context import TaskContext
from sandbox.audit import RECORDS_PER_S, AuditEvent, AuditRecord
from sandbox.errors import AuditUnavailable, Fault, FaultCode, PortRefused
from sandbox.ports import AttemptFailed
from sandbox.rules import postgres_admission, postgres_labels
from sandbox.rules.labels import CLEAN, LabelRules
from sandbox.runtimes.base import DATABASE_MARK
from sandbox.runtimes.postgres_port import DatabaseTraffic

POLL_S: Final = 0.5  # how long a shutdown may wait for a task that is now waiting for the user
_NO_CALL: Final = -1  # stands for the number of a host call, in the audit log and in doubts
_ENDED: Final = Fault(FaultCode.CANCELLED, "the task has ended")


class TaskPostgres:
    """Implements `TaskPostgresPort` for one attempt.

    Attributes:
        end_if_refused: Kills the task if it has lost a permission, and returns why.
            It refuses everything until the task's guard sets it.
    """

    def __init__(self, context: TaskContext) -> None:
        self.agent = context.agent_context.postgres
        self.admitted: dict[str, DatabaseTraffic] = {}
        self.end_if_refused: Callable[[], Fault | None] = lambda: _ENDED
        self._context = context
        self._task = context.task
        self._ports = context.ports
        self._admitting = trio.Lock()
        self._marked = trio.Event()
        self._has_ended = False
        consumers = self._ports.consumers
        self._report = None if consumers is None else consumers.report_of(self._task.id)

    def interruption(self) -> AttemptFailed | None:
        """Return the task's failure if an earlier attempt used a database. Raises PortRefused."""
        hashes = self._context.answers.earlier_calls().values()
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

    async def admit(self, name: str, mark: Callable[[], Awaitable[None]]) -> None:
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
            if not (self.agent.grant(name).retry or self._marked.is_set()):
                await mark()
                self._decide(name)  # nothing may be stored for a task that has ended
                await self._store_mark()
            self._decide(name)
            if (tracker := self._context.tracker) is not None:
                rules = self._context.agent_context.spec.labels or LabelRules()
                tracker.grow(postgres_labels.label_of(name, rules), f"its use of {source}")
                tracker.save()
            self.admitted[name] = DatabaseTraffic()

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

    async def _store_mark(self) -> None:
        """Make the retry mark durable, with what the sender and a consumer learn of a failure."""
        memory = self._ports.memory
        with self._context.storing([]):
            pass
        with memory.transaction(durable=True):
            memory.set_in_doubt(self._task.id, _NO_CALL, is_in_doubt=True)
            if self._ports.consumers is not None:
                self._ports.consumers.note_effect(self._task.id, changes=1)
        await memory.flushed()
        self._marked.set()

    async def delay_shutdown(self) -> NoReturn:
        """Make an orderly shutdown wait for a task that it would fail, if the task can finish."""
        await self._marked.wait()
        while True:
            if not self._needs_others():
                with self._ports.acts.act(self._task.agent, "a task that uses a database"):
                    while not self._needs_others():  # noqa: ASYNC110 - no event announces it
                        await trio.sleep(POLL_S)
            await trio.sleep(POLL_S)

    def _needs_others(self) -> bool:
        return any(call.needs_others for call in self._context.calls.values())

    async def end(self, *, has_failed_itself: bool) -> None:
        """Audit the attempt's traffic. `has_failed_itself` means that the agent reported an error.

        Such an agent has seen the outcome of each statement, unless a connection was cut.
        """
        self._has_ended = True
        was_cut = any(traffic.was_cut for traffic in self.admitted.values())
        if has_failed_itself and self._marked.is_set() and not was_cut:
            with suppress(PortRefused), self._ports.memory.transaction():
                self._ports.memory.set_in_doubt(self._task.id, _NO_CALL, is_in_doubt=False)
        for name, traffic in self.admitted.items():
            facts = (
                ("sent_bytes", str(traffic.sent_bytes)),
                ("received_bytes", str(traffic.received_bytes)),
            )
            event = AuditEvent.UNKNOWN if traffic.was_cut else AuditEvent.DONE
            with suppress(AuditUnavailable):  # the admission has its record
                await self._record_in_turn(event, postgres_labels.source_of(name), facts)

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
