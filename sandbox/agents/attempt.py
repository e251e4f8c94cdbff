"""One attempt at a task: authorizes, runs and records each host call that the guest makes.

    guest ─▶ worker ══ socketpair ══▶ WorkerSession ─▶ Attempt ─▶ gate ─▶ capability ─▶ port

The gate is a sans-I/O generator. `Attempt` drives it once per call, and carries out each step using
the node's ports.

Two mechanisms bound the cost to the node. Throttling keeps the agent within its share of event loop
time; it only delays the guest, so results never depend on earlier load. Each attempt also has
limits on calls and stored bytes.
"""

import contextlib
import math
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

import structlog
import trio

from identity.trust import Capability
from sandbox.agents.agent_context import AgentContext
from sandbox.agents.answers import WaitMark
from sandbox.agents.approval_requests import ApprovalRequests
from sandbox.agents.frames import take_batch
from sandbox.agents.lasting_calls import MISMATCH
from sandbox.agents.open_call import OpenHostCall
from sandbox.agents.pausing import Pausing
from sandbox.agents.repeats import RepeatGuard, abridged
from sandbox.agents.step_audit import StepAudit
from sandbox.agents.task_context import MS_PER_MIB, TaskContext, canonical
from sandbox.agents.trace import CALLS_MAX, TRACE_BYTES_MAX, AnsweredCall, Trace
from sandbox.audit import AuditEvent, AuditRecord
from sandbox.capabilities import s3_fetch
from sandbox.capabilities.base import AGENT_LEFT, Allow, Effect, NodeState, Unreadable, WaitTerms
from sandbox.capabilities.durable_steps import BeginStep, EndStep
from sandbox.capabilities.events import Notify, TakeEvent
from sandbox.capabilities.records import PlannedCall, UpdateRecords
from sandbox.capabilities.task import Next
from sandbox.errors import (
    ActFailed,
    AgentFault,
    AuditUnavailable,
    Fault,
    FaultCode,
    Nondeterministic,
    PortRefused,
    ProtocolBroken,
    first_of,
    place_of,
)
from sandbox.formats.json_cbor import VALUES_MAX
from sandbox.gate import (
    AGAIN,
    BEGUN,
    Answer,
    Ask,
    Audit,
    Begin,
    Commit,
    Conclude,
    Consult,
    Consume,
    Perform,
    Prepare,
    Recall,
    Remember,
    Request,
    Reserve,
    RollBack,
    Script,
    Settle,
    Step,
    UseOffer,
    WaitForDisk,
    decide,
    function_of,
    holds,
    host_call,
    is_hashed,
    read_kept,
    read_request,
    whole,
)
from sandbox.hostcall import KEY_CALL, UNNUMBERED, UNNUMBERED_FUNCTIONS, Call, StepNote, is_long
from sandbox.hostcall import Answer as AnswerFrame
from sandbox.pacing.backoff import Backoff
from sandbox.pacing.signal import Signal
from sandbox.pacing.spans import SpanKind
from sandbox.pacing.threads import in_thread
from sandbox.ports import AT_SERVER, Ports, RememberedAnswer, TaskRun
from sandbox.rules.approvals import (
    Approved,
)

log = structlog.get_logger()
CALLS_PER_TASK_MAX = 100_000
KEPT_BYTES_MAX = 16 << 20  # stored call results per task
_INLINE_BYTES_MAX = 256 << 10  # hashing a larger call would hold the event loop for over 1 ms
# Retries for storing a result. They take about an hour, during which the task keeps its worker.
DISK_TRIES_MAX = 1_000
_DISK_BACKOFF = Backoff(0.1, 4.0, jitter=0)
_KEY_REQUEST = read_request(KEY_CALL)
_CALL_LIMIT = Fault(
    FaultCode.BUDGET_EXCEEDED,
    f"this task reached the fixed limit of {CALLS_PER_TASK_MAX:,} calls or"
    f" {KEPT_BYTES_MAX >> 20} MiB of recorded results; split the work into several tasks",
)


class Attempt:
    """One attempt at running a task. Handles the calls that the agent's code makes to the node."""

    def __init__(self, agent_context: AgentContext, task: TaskRun, module_cid: str = "") -> None:
        self.agent_context = agent_context
        self.task = task
        self.context = TaskContext(agent_context, task)
        self.context.module_cid = module_cid or agent_context.module_cid
        # The calls for the trace. None if they grow too large, or for a native agent, which cannot
        # be replayed.
        is_native = agent_context.spec.is_native
        self._answered_calls: dict[int, AnsweredCall] | None = None if is_native else {}
        self._answered_chars = 0
        self._priced: set[int] = set()  # calls that may hold a budget reservation
        self._next = 0
        self._next_unnumbered = UNNUMBERED
        self._ports = agent_context.host_context.ports
        self._answers = self.context.answers
        self._step_audit = StepAudit(self.context)
        self._unanswered: set[int] = set()
        self._is_resting = False
        self._is_parked = False
        self.has_staged_sql = False
        self.called: set[str] = set()  # the names of the host functions, including replayed calls
        self.call_ended = Signal()
        self.check_data: Callable[[], Fault | None] | None = None  # set by `DataGuard`
        consumers = self._ports.consumers
        self._report = None if consumers is None else consumers.report_of(task.id)
        self.repeats = RepeatGuard(self.context, is_consumers=self._report is not None)
        self.approval_requests = ApprovalRequests(self.context, self._report)
        self.pausing = Pausing(self.context)

    @property
    def deadline_s(self) -> float:
        return self.context.deadline_s

    @property
    def is_cancelled(self) -> bool:
        return self.context.is_cancelled

    @property
    def unanswered_calls(self) -> int:
        return len(self._unanswered)

    def cancel(self, *, grace_s: float) -> None:
        """Ask the guest to stop: `task.is-cancelled` turns true, and waiting host calls return.

        The guest is killed if it is still running after `grace_s` seconds.
        """
        self.context.is_cancelled = True
        self.context.end_in(grace_s)
        self.abandon()

    def abandon(self) -> None:
        self.context.abandon()

    def leave(self) -> None:
        self.context.abandon(why_left=AGENT_LEFT)

    def drop_staged_sql(self) -> None:
        """Roll back this attempt's SQL statements, because the next attempt runs them again."""
        if self.has_staged_sql and self._ports.databases is not None:
            self._ports.databases.roll_back(self.task.id)

    async def prepare(self) -> None:
        """Forget the earlier calls that this attempt need not repeat. Raises PortRefused."""
        if self.context.agent.uses_runner and self.context.is_native:
            await self._answers.rewind()
        self.pausing.prepare()

    def take_key(self) -> bytes:
        """Answer and record KEY_CALL for a guest that gets the result with its task.

        The caller has checked `is_new_task`. Return b"" if the gate would refuse the call, which
        the guest must then make itself.
        """
        request = _KEY_REQUEST
        context = self.context
        verdict = decide(context.agent, request, context.state(request))
        if self.check_data or not isinstance(verdict, Allow):
            return b""
        key = self.agent_context.key_of(self.task)
        answer = key.hex()
        self._next = 1
        self._answers.begin_anew()
        self._answers.remember(request, whole(answer))
        context.tail.begin_call(request.number)
        context.tail.end_call(request, answer, has_waited=False)
        self.agent_context.usage.calls[request.function.name] += 1
        self._trace(request, answer)
        return key

    @property
    def has_only_logged(self) -> bool:
        """Whether the guest made no call besides its first one, other than to log."""
        return self._next == 1 and self.called <= {KEY_CALL.function, "task.log"}

    def accept(self, call: Call) -> None:
        """Register `call` in arrival order. Raises ProtocolBroken if it is out of sequence."""
        is_aside = call.function in UNNUMBERED_FUNCTIONS and not call.is_started
        if is_aside and call.number == self._next_unnumbered:
            self._next_unnumbered += 1
        # The node itself numbers a native agent's calls, to match earlier attempts.
        elif call.number == self._next or self.context.is_native:
            self._next += 1
            self.context.tail.begin_call(call.number)
        else:
            raise ProtocolBroken("worker", why=f"expected call {self._next}, got {call.number}")
        self._unanswered.add(call.number)

    async def note_step(self, note: StepNote) -> None:
        with self.agent_context.share:
            self._step_audit.note(note, next_call=self._next)
        if note.event == "began":
            self.context.tail.begin_step(note.number, note.name, first=self._next)
        else:
            self.context.tail.end_step(note.number, has_failed=note.event != "returned")
        await self.agent_context.share.settle()

    def taken(self, number: int) -> None:
        self.context.ended.remove(number)

    async def answer(self, call: Call) -> Answer:
        """Return the result of `call`. This may wait for another agent or for a user.

        Raises:
            ProtocolBroken: The call is invalid or out of sequence.
            Nondeterministic: An earlier attempt made a different call at this position.
        """
        context = self.context
        if call.number not in self._unanswered:
            self.accept(call)
        try:
            answer = await self._answer(call)
        finally:
            self._unanswered.remove(call.number)
            context.calls.pop(call.number, None)
            self.call_ended.notify()
            if context.worker_lease is not None and not call.is_started:
                context.worker_lease.stop_waiting()
        if self._is_resting and not context.is_abandoned:
            self._is_resting = False
            with contextlib.suppress(PortRefused):  # at worst, one crash goes uncounted
                self._ports.memory.began(self.task.id)
        if call.is_started:
            context.ended.append(call.number)
            for other in context.calls.values():
                if other.request.function is Next:
                    other.wake()
            if context.worker_lease is not None:
                context.worker_lease.notify()
        return answer

    async def _answer(self, call: Call) -> Answer:
        self._charge_frame(call.size)
        await self.agent_context.share.settle()
        request = await self._read(call)
        if call.replaced_hash is not None:
            request = replace(request, hash=call.replaced_hash)
        if call.has_overlapped is not None:
            self._answers.watch_overlap(call.number, call.has_overlapped)
        await self.agent_context.share.settle()  # parsing can take 15 ms
        if request.function.effect is not Effect.NONE:
            await self.context.store_earlier_answers()
        if self.check_data and (revoked := self.check_data()):
            return revoked
        count = call.number % UNNUMBERED  # logs and progress have a limit of their own
        if count >= CALLS_PER_TASK_MAX or self._answers.size_bytes > KEPT_BYTES_MAX:
            # Refuse the call even if the audit log is unavailable.
            with contextlib.suppress(AuditUnavailable):
                self._record(AuditEvent.REFUSED, request, _CALL_LIMIT)
            self._report_answer(request, _CALL_LIMIT)
            return _CALL_LIMIT
        self.agent_context.usage.calls[request.function.name] += 1
        self.called.add(request.function.name)
        opened = self.context.open(request, is_started=call.is_started)
        opened.caller = call.caller
        opened.not_after_ms = call.not_after_ms
        if call.is_started and not self.context.is_native:
            opened.caller = self.context.waiting_guest(call.number)
        if (completed := s3_fetch.completed(request.call, opened)) is not request.call:
            request = opened.request = replace(request, call=completed)
        try:
            await self._admit(opened)
        except ActFailed as cancelled:
            self._report_answer(request, cancelled.fault)
            return cancelled.fault
        if self._report is not None and request.function.effect is Effect.OUTSIDE:
            self._report.unanswered.add(request.number)
        answer = opened.labelled(await self._play_in_span(request))
        self._report_answer(request, answer, is_replayed=opened.is_replayed)
        self.context.cleanup.note_answer(opened, answer)
        self.context.note_answer(call, answer)
        self.context.steps.note_answer(request, answer)
        self.pausing.note_answer(opened, answer)
        self._trace(request, answer)
        if request.function.capability is not None and not opened.is_replayed:
            self._ports.log.guest_called(
                agent=self.task.agent,
                task_id=self.task.id,
                function=request.function.name,
                target=request.call.target,
                fault=answer if isinstance(answer, Fault) else None,
            )
        if isinstance(answer, Fault):
            self.agent_context.usage.refused[request.function.name] += 1
            return answer
        self._charge_frame(len(answer))
        if request.function.capability and not opened.is_replayed and is_hashed(request, answer):
            self._answers.note_read(request.number, answer)
        request.call.answered(opened, answer)
        if isinstance(request.call, BeginStep):
            self._step_audit.began(request.number, request.call.function_name)
        return answer

    async def _admit(self, call: OpenHostCall) -> None:
        """Wait until `call` may pass the gate. Raises ActFailed."""
        lease = self.context.worker_lease
        if _uses_data(call.request) and lease is not None:
            await lease.take_turn()
        if call.request.function is BeginStep and lease is not None:
            await lease.wait_alone()
        await call.wait_admitted()
        await self.context.cleanup.admit(call)

    def _report_answer(
        self, request: Request, answer: Answer, *, is_replayed: bool = False
    ) -> None:
        if (report := self._report) is None:
            return
        capability = request.function.capability
        is_outside = request.function.effect is Effect.OUTSIDE
        report.unanswered.discard(request.number)
        if capability is not None and not is_replayed:
            report.used[capability.value] += 1
        if isinstance(answer, Fault):
            is_local = not is_outside or isinstance(request.call, Unreadable)
            report.note_fault(request.number, answer, is_local=is_local)
        elif is_outside and capability is Capability.HTTP_FETCH:
            report.note_response(answer)

    def waiting(self) -> WaitTerms | None:
        """Return a combined description of what the task's pending host calls are waiting for.

        Return None if no call is pending, or if any pending call cannot be safely suspended.
        """
        calls = self.context.calls
        waits = [call.waiting for call in calls.values() if call.waiting is not None]
        if not waits or len(waits) < len(self._unanswered):
            return None
        # A guest that is about to continue keeps its process, however long its started calls wait.
        is_brief = any(not call.is_started and call.ends_soon for call in calls.values())
        # The timeout of `task.next` only limits the wait for the started calls, as in
        # `asyncio.wait_for`. So those calls decide whether the task waits for a user.
        awaited = [
            call.waiting
            for call in calls.values()
            if call.waiting is not None and call.request.function is not Next
        ]
        return WaitTerms(
            waits[0].why,
            tuple(key for wait in waits for key in wait.keys),
            is_long=not is_brief and any(wait.is_long or wait.is_open_ended for wait in waits),
            is_open_ended=not is_brief and any(wait.is_open_ended for wait in waits),
            is_for_person=all(wait.is_for_person for wait in awaited or waits),
        )

    def stored_from(self, number: int) -> list[AnswerFrame]:
        """Return a batch of host call results that earlier attempts at this task stored.

        The batch starts at call `number`.
        """
        if not self._answers.may_have(number):
            return []
        # If storage fails, the call itself reports the error.
        with self.agent_context.share, contextlib.suppress(PortRefused):
            return take_batch(self._answers.whole_from(number))
        return []

    def rest(self, waiting: WaitTerms, *, stores_read: bool = False) -> None:
        """Checkpoint a waiting task, so that a later attempt can replay it and resume the wait.

        This stores the task's host call results and the start time of each pending call. With
        `stores_read`, the contents of the files and rows that the task has read are also stored,
        instead of only their hashes. Raises PortRefused.
        """
        with self.context.storing(list(self.context.calls.values())):
            if stores_read:
                self._answers.store_read()
            if self._ports.parking is not None:
                self._ports.parking.rest(self.task.id, is_for_person=waiting.is_for_person)
        self._is_resting = self._ports.parking is not None

    def checkpoint_if_long_wait(self) -> None:
        """Checkpoint the task if it is expected to wait for a long time. Ignores storage errors."""
        if (waiting := self.waiting()) is not None and waiting.is_long:
            with contextlib.suppress(PortRefused):
                self.rest(waiting)

    def park(self, waiting: WaitTerms) -> bool:
        """Store what the task is waiting for, so that it can be unloaded from memory until then.

        Return False if the node does not support this. Raises PortRefused.
        """
        parking = self._ports.parking
        calls = list(self.context.calls.values())
        if parking is None:
            return False
        # A woken call may not have run yet. Make the task due immediately, or the wake-up would be
        # lost.
        until = min(0 if call.is_woken else call.until_ms for call in calls)
        until_ms = None if math.isinf(until) else int(until)
        with self.context.storing(calls):
            self._answers.store_read()
            parking.park(self.task.id, keys=waiting.keys, until_ms=until_ms, why=waiting.why)
            parking.rest(self.task.id, is_for_person=waiting.is_for_person)
        self._is_parked = True
        return True

    async def _read(self, call: Call) -> Request:
        share = self.agent_context.share
        with share:
            function = function_of(call, self._ports.routes)
            is_held = function is not None and holds(self.context.agent, function)
            read = partial(read_request, call, is_held=is_held, routes=self._ports.routes)
            # Parse small calls on the event loop. Every value takes at least one byte, so a short
            # prompt cannot contain more values than other calls may.
            if call.size <= (VALUES_MAX if is_long(call.function) else _INLINE_BYTES_MAX):
                return read()
        return await in_thread(read, share.charge)

    def trace(self, end: tuple[str, str]) -> bytes | None:
        """Serialize the recording of this attempt's host calls and of its outcome, `end`.

        Return None if the calls were not recorded, or if the recording is too large.
        """
        if self._answered_calls is None:
            return None
        task = self.task
        data = Trace(
            task.id,
            task.agent,
            task.sender,
            task.message_json,
            self.context.module_cid,
            tuple(call for _, call in sorted(self._answered_calls.items())),
            end,
            task.principal,
        ).encode()
        return data if len(data) <= TRACE_BYTES_MAX else None

    def _trace(self, request: Request, answer: Answer) -> None:
        if self._answered_calls is None or request.number >= UNNUMBERED:
            return
        answered = AnsweredCall.of(request.function.name, request.hash, answer)
        self._answered_calls[request.number] = answered
        self._answered_chars += (
            len(answered.function) + len(answered.request_hash) + len(answered.text)
        )
        if self._answered_chars > TRACE_BYTES_MAX or len(self._answered_calls) >= CALLS_MAX:
            self._answered_calls = None

    async def _play_in_span(self, request: Request) -> Answer:
        """Authorize and run a host call, inside a tracing span if it needs a capability."""
        if request.function.capability is None or not self._ports.tracer.is_on:
            return await self._play(request)
        # A URL's query string may contain sensitive data.
        target = request.call.target.partition("?")[0]
        with self._ports.tracer.span(request.function.name, SpanKind.CLIENT, target=target) as span:
            if span is None:
                return await self._play(request)
            call = self.context.calls[request.number]
            try:
                answer = await self._play(request)
            finally:
                # A call has one span, from the attempt in which it gets its result.
                span.is_kept = not (call.is_replayed or self._is_parked)
                if call.is_marked:
                    span.began_ns = min(span.began_ns, call.began_ms * 1_000_000)
            if isinstance(answer, Fault):
                span.error = answer.code.value
            return answer

    async def _play(self, request: Request) -> Answer:
        script = host_call(request, self.context.agent)
        share = self.agent_context.share
        call = self.context.calls[request.number]
        reply: object = None
        refused: PortRefused | AuditUnavailable | None = None
        try:
            while True:
                if self._is_parked:
                    # Parking cancels this call, but trio still resumes a call that had already
                    # been woken. It must not take another step, such as consuming its approval,
                    # because the next attempt repeats the call.
                    await trio.lowlevel.checkpoint_if_cancelled()
                with share:
                    step = self._advance(script, call, reply, refused)
                reply = refused = None
                try:
                    if isinstance(step, Ask):
                        reply = await self.approval_requests.ask(step, call)
                        await call.wait_admitted()
                        if isinstance(reply, Approved) and isinstance(request.call, PlannedCall):
                            await call.prepare()  # the record may have changed meanwhile
                    elif isinstance(step, Prepare):
                        self._before_slow(call)
                        await call.prepare()
                    elif isinstance(step, WaitForDisk):
                        reply = await call.wait_with_clock_paused(_wait_for_disk(step.failures))
                    elif step.request.function.is_synchronous:
                        await call.wait_flushed()
                        with share:
                            reply = await call.perform(step.target, step.request)
                    else:
                        self._before_slow(call)
                        reply = await call.perform(step.target, step.request)
                except (PortRefused, AuditUnavailable) as failure:
                    # The next step throws this into the gate's generator, which rolls back and
                    # audits it.
                    refused = failure
                except Exception as failure:
                    refused = self._unexpected(step.request, first_of(failure))
        except StopIteration as end:
            answer: Answer = end.value
        finally:
            # A no-op unless a bug or cancellation left a transaction open.
            self._answers.roll_back()
        if call.needs_flush:
            with contextlib.suppress(ActFailed):  # the action is done and its result is stored
                await call.wait_flushed()
        return answer

    def _before_slow(self, call: OpenHostCall) -> None:
        function = call.request.function
        self.has_staged_sql |= function.name == "database.execute"
        if function.effect is Effect.OUTSIDE:
            self.context.waits(call)

    def _unexpected(self, request: Request, failure: Exception) -> ActFailed:
        """Convert an unexpected exception, including a failed assertion, into a failed call.

        This keeps the node running. The exception's message is dropped, as it may contain a secret.
        """
        if isinstance(failure, AgentFault):
            raise failure
        name = type(failure).__name__
        who = {"agent": self.task.agent, "call": request.function.name}
        log.error("agent.call_broke", error=name, place=place_of(failure), **who)
        return ActFailed(FaultCode.UNKNOWN, f"the call failed with an unexpected error ({name})")

    def _advance(
        self,
        script: Script,
        call: OpenHostCall,
        reply: object,
        refused: PortRefused | AuditUnavailable | None,
    ) -> Perform | Prepare | Ask | WaitForDisk:
        """Run `script`, the generator that handles a host call, up to a step that may block.

        Return that step for the caller to await.

        Raises:
            StopIteration: The script finished. The exception's value is the call's result.
        """
        while True:
            step = script.throw(refused) if refused else script.send(reply)
            reply = refused = None
            if isinstance(step, Perform | Prepare | Ask | WaitForDisk):
                return step
            try:
                reply = self._take(step, call)
            except (PortRefused, AuditUnavailable) as failure:
                refused = failure

    def _take(self, step: Step[Any], call: OpenHostCall) -> object:
        """Execute a non-blocking I/O step of a host call, and return the step's result."""
        match step:
            case Recall(number):
                return self._recall(number)
            case Consult(request):
                if why := self.context.cleanup.refusal(call):
                    return NodeState(call.me, call.resolve, stopped=why)
                return self._consult(request)
            case Audit(event, request, fault, facts):
                return self._record(event, request, fault, facts)
            case Remember(request, answer):
                if answer == BEGUN and self._is_free_read_of_step(call):
                    self._answers.allow_repeat(request.number)
                self._answers.remember(request, answer)
                if _may_change_outside(request, answer):
                    self._note_effect(changes=1)
            case Begin(durable):
                self._answers.begin(durable=durable)
                self.context.note_turn()
            case Commit():
                call.needs_flush |= self._answers.commit()
            case RollBack():
                self._answers.roll_back()
            case Conclude(request, answer):
                self._answers.conclude(request, answer)
                if request.call.is_irreversible and _had_no_effect(answer):
                    self._note_effect(changes=-1)
                elif request.call.is_irreversible and self.context.agent.url:
                    self._ports.memory.set_in_doubt(self.task.id, AT_SERVER, is_in_doubt=True)
                if answer == AGAIN:  # the retry may go to a free model
                    self._priced.discard(request.number)
            case Consume():
                self._consume(step)
                call.is_approved = True
            case UseOffer(request, offer):
                assert self._ports.offers is not None, "the task got an offer"
                self._ports.offers.use(self.task.id, offer, request.number)
            case Reserve():
                self._reserve(step)
            case Settle():
                self._settle(step)
            case _:
                raise AssertionError(f"unknown gate step: {step}")
        return None

    def _consult(self, request: Request) -> NodeState:
        state = self.context.state(request)
        if late := self.context.steps.late_refusal(request):
            return replace(state, problem=late)
        try:
            may_repeat = self.repeats.may_repeat(request, state)
        except PortRefused as unreadable:
            return replace(state, problem=unreadable.fault)
        return replace(state, may_repeat=True) if may_repeat else state

    def _is_free_read_of_step(self, call: OpenHostCall) -> bool:
        """Return whether `call` is a GET that is repeated if a crash interrupts its step.

        Otherwise its `unknown` would become the step's outcome for good.
        """
        request = call.request
        if request.function.capability is not Capability.HTTP_FETCH or request.call.is_irreversible:
            return False
        is_free = not call.is_approved and call.reserved is None
        return is_free and self.context.steps.has_call(request.number)

    def _note_effect(self, *, changes: int = 0, has_spent: bool = False) -> None:
        if self._ports.consumers is not None:
            self._ports.consumers.note_effect(self.task.id, changes=changes, has_spent=has_spent)

    def _consume(self, step: Consume) -> None:
        assert self._ports.approvals is not None, "the task requested an approval"
        # Recompute the subject, so that the approval only applies if the action is still the same.
        state = self._consult(step.request)
        shown = abridged(canonical(step.request, step.target))
        subject = self.context.subject(step.request, state, step.target, shown).hash
        now_ms = self.agent_context.host_context.wall_ms()
        self._ports.approvals.consume(step.approval, subject, now_ms=now_ms)
        if state.may_repeat:
            self.repeats.note_approved()

    def _reserve(self, step: Reserve) -> None:
        spend = self._ports.spend
        cost = step.state.cost
        assert spend is not None, "the call has a price"
        assert cost is not None, "the call has a price"
        spend.reserve(
            task_id=self.task.id,
            number=step.request.number,
            agent=(step.state.payer or self.context.agent).name,
            whose=tuple(who for who, _ in self.context.grants()),
            cost=cost,
        )
        self._priced.add(step.request.number)
        self.context.calls[step.request.number].reserved = cost.money

    def _settle(self, step: Settle) -> None:
        spend = self._ports.spend
        number = step.request.number
        task_id = self.task.id
        if spend is None or number not in self._priced:
            return
        if not spend.holds(task_id=task_id, number=number):
            return
        spent = self.context.calls[number].spent
        if step.fault is None or spent is not None:  # a failed call may know its cost, too
            spend.commit(task_id=task_id, number=number, actual=spent)
            self._note_effect(has_spent=True)
        elif step.fault.code is FaultCode.UNKNOWN:
            # The payment may have gone through, so the reservation must not be released.
            spend.lose(task_id=task_id, number=number)
            self._note_effect(has_spent=True)
        else:
            spend.release(task_id=task_id, number=number)
            return
        if self._report is not None and (reserved := self.context.calls[number].reserved):
            self._report.note_payment(reserved=reserved.micro, spent=(spent or reserved).micro)

    def _recall(self, number: int) -> RememberedAnswer | None:
        call = self.context.calls[number]
        if number >= UNNUMBERED:
            return self._recall_unnumbered(call)
        found = self._answers.recall(call.request, is_started=call.is_started)
        self.pausing.note_recalled(call.request, found)
        if isinstance(found, WaitMark):
            call.continue_from(found)
            self.approval_requests.has_asked |= self._ports.approvals is not None
            return None
        if found and found.request_hash != call.request.hash and self.context.agent.uses_runner:
            raise Nondeterministic(number, why=MISMATCH)
        call.is_replayed = found is not None and found.answer[:1] in b"of"
        if found is not None and found.answer == BEGUN:
            self._priced.add(number)  # an earlier attempt may have reserved something
        return found

    def _recall_unnumbered(self, call: OpenHostCall) -> RememberedAnswer | None:
        """Skip a log line or a progress report that an earlier attempt has got past.

        The lines of a resumed task are all written, because its code may have new ones.
        """
        request = call.request
        is_wanted = self.pausing.is_resumed and request.function.effect is Effect.NONE
        if is_wanted or isinstance(request.call, Unreadable):  # a replay needs the same refusal
            return None
        call.is_replayed = self._answers.is_replaying(self._next)
        return RememberedAnswer(request.hash, whole("")) if call.is_replayed else None

    def _record(
        self,
        event: AuditEvent,
        request: Request,
        fault: Fault | None,
        facts: tuple[tuple[str, str], ...] = (),
    ) -> bool:
        record = AuditRecord(
            self.agent_context.host_context.wall_ms(),
            event,
            self.task.agent,
            self.task.originator,
            self.task.id,
            request.number if request.number < UNNUMBERED else -1,
            request.function.name,
            fault.code.value if fault else "",
            fault.why if fault else request.call.target,
            request.hash,
            facts=facts,
        )
        if isinstance(request.call, EndStep) and event is AuditEvent.DONE:
            record = self._step_audit.described(record, request.call)
        return self.agent_context.audit_writer.record(record, now_s=trio.current_time())

    def _charge_frame(self, size: int) -> None:
        self.agent_context.share.charge(MS_PER_MIB * size / (1 << 20))


def is_new_task(ports: Ports, task: TaskRun) -> bool:
    """Return whether no earlier attempt has left anything to replay, resume or clean up."""
    if ports.pauses is not None and ports.pauses.has_error(task.id):
        return False
    if ports.cleanups is not None and ports.cleanups.expiry_of(task.id) is not None:
        return False
    with contextlib.suppress(PortRefused):  # the task's first call then reports the error
        return not task.numbers_logs and ports.memory.recall(task.id, 0) is None
    return False


def _uses_data(request: Request) -> bool:
    """Return whether a host call uses the agent's database or reads its journal.

    The task's later writes may depend on what such a call returns.
    """
    function = request.function
    is_journal = function.capability is Capability.JOURNAL and function.effect is Effect.READ
    return is_journal or function is UpdateRecords or function.capability is Capability.DATABASE


def _may_change_outside(request: Request, stored: bytes) -> bool:
    """Return whether a call that stores `stored` may have an effect that outlasts a failed task."""
    function = request.function
    if function.effect is Effect.LOCAL:  # such as a subtask, which may do anything
        if function is Notify or (function is TakeEvent and stored.startswith(b'o{"data"')):
            return stored[:1] == b"o"
        return function.capability not in (None, Capability.JOURNAL) and stored[:1] == b"o"
    return stored == BEGUN and request.call.is_irreversible


def _had_no_effect(stored: bytes) -> bool:
    answer = read_kept(stored) if stored[:1] == b"f" else None
    return isinstance(answer, Fault) and answer.code is not FaultCode.UNKNOWN


async def _wait_for_disk(failures: int) -> bool:
    """Back off before retrying a failed write. Return False if no retries are left."""
    if failures > DISK_TRIES_MAX:
        return False
    await trio.sleep(_DISK_BACKOFF.pause_s(failures))
    return True
