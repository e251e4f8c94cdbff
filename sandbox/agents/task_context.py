"""The context of host calls: the state that they share in a node, in an agent, and in one task.

    HostContext    of all agents: the node's ports, the clock, the risk table
    AgentContext   of one agent: its audit budget, its share of the loop, its mounts
    TaskContext    of one task: its rules, its time, its answers, and its open calls

A call counts against its rate limit when it is first checked. The time of a call counts against the
guest's wall clock, except while it waits for a model, a person, another agent or a slot.
The default clock measures silence: it also stands still for servers, and begins anew with progress.

A thread enforces the deadlines of guests, so that they hold even if the loop is busy:

    the loop   ── watch, moved ──▶ the thread ── deadline ──▶ SIGKILL to the worker
        ▲                              │
        └──── `abandon`, when it can ──┘   and the reason for the end

The thread sleeps until the earliest deadline, and while no guest runs it does not wake at all.
"""

import math
import threading
import time
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from secrets import token_hex
from typing import Any, Final, Protocol, TypeVar

import trio

from identity.trust import Capability
from sandbox.agent_spec import AgentSpec, fingerprint
from sandbox.agents.answers import AnswerMemory, WaitMark
from sandbox.agents.job_mark import RESUMES_MAX, resumes_in
from sandbox.agents.labelling import LabelTracker
from sandbox.agents.mounts import Mount
from sandbox.agents.open_call import OpenHostCall
from sandbox.audit import AuditEvent, AuditRecord, AuditWriter
from sandbox.capabilities import RISKS
from sandbox.capabilities.base import (
    NeedApproval,
    NodeState,
    Resolve,
    Rules,
)
from sandbox.errors import ActFailed, Fault, FaultCode, PortRefused
from sandbox.formats import guest_json, json_cbor
from sandbox.formats.plain_text import truncate
from sandbox.gate import Request
from sandbox.hostcall import Call
from sandbox.pacing import alarm
from sandbox.pacing.rate import LoopShare, TokenBucket, budgets
from sandbox.ports import Grants, Ports, TaskRun
from sandbox.rules.approvals import Question, RiskTable, Subject, digest_of, nonce_of
from sandbox.rules.budget import Account, Cost, room
from sandbox.rules.labels import Label
from sandbox.rules.permissions import Permissions
from sandbox.rules.progress import ProgressTracker
from sandbox.runtimes.base import ProcessLabel

# The share of the loop's time that the calls of one agent may use. An agent that floods the node
# with calls gets less than half a core.
LOOP_SHARE = 0.4
LOOP_BURST_MS = 400.0
# The time to send or receive a frame, which no call measures (measured here: 2 to 4 ms).
MS_PER_MIB = 5.0
# What one agent may write into the node's log: at most 5 GB a day.
LOG_CHARS_BURST = 1 << 20
LOG_CHARS_PER_S = float(64 << 10)
LOG_LINE_CHARS = 200  # length of a log line without the agent's text
THREADS_PER_AGENT = 2  # a hanging file system blocks only these threads, not those of other agents
AnswerT = TypeVar("AnswerT")
SUMMARY_CHARS_MAX: Final = 200
FORMER_RULES_MAX: Final = 64  # of one agent, for its parked tasks
_NOTHING_SPENT: Final = Account()
EXPIRY_GRACE_S: Final = 5.0  # a wait that ends with the expiry of its task first says so itself
# Their calls wait for somebody outside of the node, and have time limits of their own.
_OF_SERVERS: Final = frozenset({Capability.HTTP_FETCH, Capability.MCP, Capability.SPEND})


class Watched(Protocol):
    """A task in a worker, as the thread sees it."""

    @property
    def deadline_s(self) -> float:
        """The deadline on trio's clock. Read by the thread."""

    def expire(self) -> None:
        """Kill the worker. Called by the thread, so this must not use the loop."""

    def abandon(self) -> None:
        """Cancel the waiting call. Called on the loop, after `expire`."""


class TaskLease(Protocol):
    """What a task holds of its agent: `sandbox.agents.worker_lease`."""

    async def take_turn(self) -> None: ...

    def waits(self) -> None: ...

    def notify(self) -> None: ...

    def stop_waiting(self) -> None: ...


class Deadlines:
    """The deadlines of all agents of a node. `running` runs the thread."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._watched: set[Watched] = set()
        self._wakes_s = math.inf

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run the thread within the block; deadlines use the clock of the current loop."""
        # The difference to the clock that threads can read.
        ahead_s = trio.current_time() - time.monotonic()
        token = trio.lowlevel.current_trio_token()
        over = threading.Event()
        thread = threading.Thread(
            target=self._run, args=(token, ahead_s, over), name="deadlines", daemon=True
        )
        thread.start()
        try:
            yield
        finally:
            over.set()
            with self._changed:
                self._changed.notify_all()
            thread.join()

    @contextmanager
    def watch(self, one: Watched) -> Iterator[None]:
        """Expire `one` if its deadline passes within the block."""
        with self._changed:
            self._watched.add(one)
        self.moved(one.deadline_s)
        try:
            yield
        finally:
            with self._changed:
                self._watched.discard(one)

    def moved(self, deadline_s: float) -> None:
        """Report a changed deadline. This is only needed for an earlier one."""
        with self._changed:
            if deadline_s < self._wakes_s:
                self._changed.notify_all()

    def _run(self, token: trio.lowlevel.TrioToken, ahead_s: float, over: threading.Event) -> None:
        with self._changed:
            while not over.is_set():
                now_s = time.monotonic() + ahead_s
                for one in [one for one in self._watched if one.deadline_s <= now_s]:
                    self._watched.discard(one)
                    one.expire()
                    token.run_sync_soon(one.abandon)
                self._wakes_s = min((one.deadline_s for one in self._watched), default=math.inf)
                pause_s = self._wakes_s - now_s
                self._changed.wait(None if math.isinf(pause_s) else max(0.0, pause_s))


@dataclass(slots=True)
class Usage:
    """Counters of one agent.

    Attributes:
        fuel: used by all attempts that were not killed.
        run_s: wall-clock time in which guests were running or waiting for an answer.
        calls: the number of calls of each function.
        refused: the number of its calls that returned a fault.
        unlogged: lines that were not logged, because the agent exceeded its limit.
        failed_in_row: its last tasks that have failed; the latest did at `failed_s`.
    """

    completed: int = 0
    failed: int = 0
    fuel: int = 0
    fuel_last: int = 0
    run_s: float = 0.0
    calls: Counter[str] = field(default_factory=Counter)
    refused: Counter[str] = field(default_factory=Counter)
    unlogged: int = 0
    failed_in_row: int = 0
    failed_s: float = 0.0

    def add_fuel(self, fuel: int) -> None:
        """Add the fuel of an ended attempt."""
        self.fuel += fuel
        self.fuel_last = fuel


class HostContext:
    """The parts of the node that all host calls use.

    Args:
        ports: the node.
        me: the DID of this node.
        resolve: returns the DID of a petname, from the current trust store.
        wall_ms: the wall clock.
        random_bytes: the node's source of randomness.
        did_of: the DID of an agent of this node, by name.
        settled_ms: a clock that follows a step of the wall clock late; if None, the wall clock.
        risks: the risk table.
        hidden: directories that no agent may see, such as the node's home.
    """

    def __init__(
        self,
        ports: Ports,
        *,
        me: str,
        resolve: Resolve,
        wall_ms: Callable[[], int],
        random_bytes: Callable[[int], bytes],
        did_of: Callable[[str], str],
        settled_ms: Callable[[], int] | None = None,
        risks: RiskTable = RISKS,
        hidden: Sequence[str] = (),
    ) -> None:
        self.ports = ports
        self.me = me
        self.resolve = resolve
        self.wall_ms = wall_ms
        self.random_bytes = random_bytes
        self.did_of = did_of
        self.settled_ms = settled_ms or wall_ms
        self.risks = risks
        self.hidden = tuple(str(Path(path).resolve()) for path in hidden)
        self.stopped: str | None = None
        self.deadlines = Deadlines()
        self.processes = 0  # that tasks have
        self.kept: set[bytes] = set()  # waiting tasks that keep theirs, since a replay costs more
        self._watchers: dict[bytes, set[Callable[[], None]]] = {}

    @contextmanager
    def watch(self, keys: Sequence[bytes], on_wake: Callable[[], None]) -> Iterator[None]:
        """Call `on_wake` whenever one of `keys` is woken within the block."""
        for key in keys:
            self._watchers.setdefault(key, set()).add(on_wake)
        try:
            yield
        finally:
            for key in set(keys):
                self._watchers[key].remove(on_wake)
                if not self._watchers[key]:
                    del self._watchers[key]

    def wake(self, key: bytes) -> None:
        """Wake the open calls that wait for `key`."""
        for on_wake in self._watchers.get(key, ()):
            on_wake()

    @property
    def spend_halted(self) -> bool:
        """Return whether the kill switch of spending is on, or there is no wallet."""
        return self.ports.spend is not None and self.ports.spend.halted

    def stop(self, why: str) -> None:
        """Refuse every further call of every agent."""
        self.stopped = why
        alarm.ring()

    def agent_context(self, spec: AgentSpec) -> "AgentContext":
        """Return the shared state for all calls of one agent."""
        return AgentContext(self, spec)


class AgentContext:
    """The shared state of one agent's calls: audit budget, share of the loop, mounts."""

    def __init__(self, host_context: HostContext, spec: AgentSpec) -> None:
        now_s = trio.current_time()
        self.host_context = host_context
        self.spec = spec
        self.mounts = {root: Mount(root, host_context.hidden) for root in spec.filesystem_allowed}
        self.audit_writer = AuditWriter(host_context.ports.audit, now_s=now_s)
        self.log_chars = TokenBucket(burst=LOG_CHARS_BURST, per_s=LOG_CHARS_PER_S, now_s=now_s)
        self.log_left_out = 0  # lines dropped since the last written one
        self.share = LoopShare(share=LOOP_SHARE, burst_ms=LOOP_BURST_MS)
        self.rates = budgets(spec.rates, now_s=now_s)
        self.usage = Usage()
        self.module_cid = ""  # the CID of the running component, once it is compiled
        self.threads = trio.CapacityLimiter(THREADS_PER_AGENT)
        self.former_rules: dict[str, Rules] = {}  # of calls that wait, by `name_rules`

    def name_rules(self, rules: Rules) -> str:
        """Return a name by which a later attempt finds `rules` while the node runs."""
        for name, known in self.former_rules.items():
            if known.agent is rules.agent and known.risks is rules.risks:
                return name
        if len(self.former_rules) >= FORMER_RULES_MAX:
            del self.former_rules[next(iter(self.former_rules))]
        name = token_hex(8)
        self.former_rules[name] = rules
        return name

    @property
    def rules(self) -> Rules:
        """The current rules for the calls of the agent."""
        return Rules(self.spec, self.host_context.risks)

    def change(self, spec: AgentSpec) -> None:
        """Use another `spec` from now on, also for calls of running tasks."""
        if spec.rates != self.spec.rates:
            self.rates = budgets(spec.rates, now_s=trio.current_time())
        for root in spec.filesystem_allowed:  # earlier ones stay, since a call may be using them
            self.mounts.setdefault(root, Mount(root, self.host_context.hidden))
        self.spec = spec
        alarm.ring()

    def note(
        self, event: AuditEvent, *, code: str, detail: str, task: TaskRun | None = None
    ) -> None:
        """Record an event about the agent itself. Raises AuditUnavailable."""
        record = AuditRecord.of_change(
            at_ms=self.host_context.wall_ms(),
            event=event,
            agent=self.spec.name,
            originator=task.originator if task else "",
            task_id=task.id if task else b"",
            code=code,
            detail=detail,
        )
        self.audit_writer.record(record, now_s=trio.current_time())


class TaskContext:
    """The state that the calls of one task share.

    `agent` holds the rules with which the attempt began; see `gate.decide` for later changes.
    `deadline_s` is the time on trio's clock when `sandbox.agents.task_context` kills the guest.

    Attributes:
        calls: the open calls, by number.
        ended: the started calls that have ended, and that the guest has not heard of.
        is_abandoned: the answers to its calls are not needed any more.
        has_turn: no other task uses the agent's database or journal until this one ends.
    """

    def __init__(self, agent_context: AgentContext, task: TaskRun) -> None:
        self._rules = agent_context.rules
        self.agent = self._rules.agent
        self.task = task
        self.ports = agent_context.host_context.ports
        self.module_cid = agent_context.module_cid  # of this attempt, even after a reload
        self.is_cancelled = False
        self.sent: dict[str, str] = {}
        self.agent_context = agent_context
        self.answers = AnswerMemory(self.ports.memory, task.id)
        self.calls: dict[int, OpenHostCall] = {}
        self.ended: list[int] = []
        self.worker_lease: TaskLease | None = None
        self.is_abandoned = self.has_turn = False
        self._node = agent_context.host_context
        self._scopes: set[trio.CancelScope] = set()  # of the calls that wait
        self._pauses = 0  # of the guest's wall clock
        self._paused_left_s = 0.0
        self._clock_s = math.inf
        self._end_by_s = math.inf
        self._progress = ProgressTracker()
        self._in_vain_s = 0.0  # in failed calls to servers, since the last progress
        self._tracker = None if self.agent.labels is None else self._new_tracker()
        if self._tracker is None and self.ports.labels is not None:
            self.ports.labels.leave(task.id)  # an earlier attempt may have had labels
        self.extend_deadline()

    @property
    def tracker(self) -> LabelTracker | None:
        """The label of the task; None while its agent has had no labels in this attempt."""
        if self._tracker is None and (self.agent_context.spec.labels or self.agent.labels):
            self._tracker = self._new_tracker()
            self._tracker.grow(Label.unknown("calls from before its labels"), "earlier calls")
        return self._tracker

    def _new_tracker(self) -> LabelTracker:
        assert self.ports.labels is not None, "a node that has agents has labels"
        return LabelTracker(self.task, self.ports.labels, lambda: self.agent_context.spec)

    def join_process(self, process: ProcessLabel) -> None:
        """Share the label with the native process that gets the task."""
        if self._tracker is None:
            process.label |= Label.unknown("tasks from before its labels")
        else:
            self._tracker.join_process(process)

    def open(self, request: Request, *, is_started: bool = False) -> OpenHostCall:
        """Return the context of a new call; the caller removes it from `calls`."""
        call = self.calls[request.number] = OpenHostCall(self, request, is_started=is_started)
        return call

    def may_resume(self) -> bool:
        """Return whether a task in a workspace would go on after an interruption now."""
        try:
            mark = self.ports.memory.recall(self.task.id, 0) if self.agent.resume else None
        except PortRefused:
            return False
        resumes = None if mark is None else resumes_in(mark.answer)
        return resumes is not None and resumes < RESUMES_MAX

    def use_rules(self, name: str) -> None:
        """Go on by the rules of an earlier attempt, so that its question to a person holds."""
        self._rules = self.agent_context.former_rules.get(name, self._rules)
        self.agent = self._rules.agent

    # --- for the decision ------------------------------------------------------------------------

    def state(self, request: Request) -> NodeState:
        """Return the current state of the node, as far as this request depends on it."""
        node = self._node
        capability = request.function.capability
        if capability is None or capability not in self.agent.capabilities:
            return NodeState(
                node.me,
                node.resolve,
                node.stopped,
                self.task.chain,
                spend_halted=request.may_pay and node.spend_halted,
                permissions=self.permissions(),
                newer=self.newer,
            )
        has_rate = self._count(capability, request.number)
        preview = request.call.preview(self.task.agent, self.ports)
        permissions = self.permissions()
        account = self._account(preview.cost, permissions)
        if preview.cost is not None and preview.within is not None:
            preview = preview.within(room(self.agent.spend, account, preview.cost.money.currency))
        state = NodeState(
            node.me,
            node.resolve,
            node.stopped,
            self.task.chain,
            spend_halted=(preview.cost is not None or request.may_pay) and node.spend_halted,
            cost=preview.cost,
            account=account,
            has_rate=has_rate,
            target=preview.target,
            fields=preview.fields,
            problem=preview.problem,
            permissions=permissions,
            risks=self._rules.risks,
            newer=self.newer,
            facts=preview.facts,
            is_asked=self._is_asked(request.number),
        )
        if (tracker := self.tracker) is None:
            return state
        try:
            exit = self.calls[request.number].flow().exit
        except PortRefused as unreadable:
            return replace(state, problem=unreadable.fault)
        typed = tracker.typed_for(exit, request.number)
        return replace(state, label=tracker.label, exit=exit, typed=typed)

    def _is_asked(self, number: int) -> bool:
        """Return whether a call has asked a person, was parked, and wakes under newer rules."""
        call = self.calls.get(number)
        approvals = self.ports.approvals
        if call is None or not call.is_marked or approvals is None or self.newer is None:
            return False
        return approvals.has_asked(self.task.id, number)

    @property
    def newer(self) -> Rules | None:
        """The current rules, if they have changed since the attempt began."""
        current = self.agent_context.rules
        is_same = current.agent is self.agent and current.risks is self._rules.risks
        return None if is_same else current

    def question(self, request: Request, verdict: NeedApproval, state: NodeState) -> Question:
        """Return the question for a person; it expires with the task at the latest."""
        shown = canonical(request, verdict.target)
        objection = verdict.objection
        tracker = self._tracker
        if objection and tracker is not None:
            tracker.note_question(request.call, state.exit)
            objection = replace(objection, stores=tracker.lasting_stores)
        return Question(
            subject=self.subject(request, state, verdict.target, shown),
            request=shown,
            summary=summary(request),
            target=verdict.target,
            risk=verdict.risk,
            timeout_s=max(1, min(verdict.rule.timeout_s, int(self.left_s()))),
            quorum=verdict.rule.quorum,
            task_id=self.task.id,
            number=request.number,
            objection=objection,
            is_public=tracker is None or not tracker.label.private,
        )

    def subject(
        self, request: Request, state: NodeState, target: str, shown: bytes | None = None
    ) -> Subject:
        """Return the exact act that would happen now, at the target that the gate has checked.

        `shown` is its canonical form, if that is known: of many values, it takes 15 ms.
        """
        task = self.task
        capability = request.function.capability
        assert capability is not None, "what reaches nothing asks nobody"
        body = request.call.approved_body
        return Subject(
            agent=task.agent,
            agent_did=self._node.did_of(task.agent),
            module_cid=self.module_cid,
            capability=capability,
            function=request.function.name,
            request_hash=digest_of(shown or canonical(request, target)),
            body_hash=digest_of(body) if body else b"",
            secret_names=request.call.preview(task.agent, self.ports).secrets,
            originator=task.originator,
            chain=task.chain[-4:],
            policy_hash=digest_of(fingerprint(self.agent)),
            price=str(state.cost.money) if state.cost else "",
            payee=state.cost.payee if state.cost else "",
            nonce=nonce_of(task.id, request.number),
        )

    def permissions(self) -> tuple[Permissions, ...]:
        """Return the permissions of the nodes that this work is for, as they are now."""
        port = self.ports.permissions
        return () if port is None else port.permissions(self.task)

    def grants(self) -> Grants:
        """Return the grants whose daily caps apply to the work."""
        return tuple((one.who, one.spend_per_day) for one in self.permissions())

    def _account(self, cost: Cost | None, permissions: tuple[Permissions, ...]) -> Account:
        spend = self.ports.spend
        if cost is None or spend is None:
            return _NOTHING_SPENT
        grants = tuple((one.who, one.spend_per_day) for one in permissions)
        return spend.account(self.task.agent, grants)

    def _count(self, capability: Capability, number: int) -> bool:
        """Return whether the rate limit allows the call. It is checked often but counts once."""
        call = self.calls.get(number)
        if call is not None and call.has_rate is not None:
            return call.has_rate
        budget = self.agent_context.rates.get(capability)
        has_rate = budget is None or budget.take(trio.current_time())
        if call is not None:
            call.has_rate = has_rate
        return has_rate

    # --- the guest's time -------------------------------------------------------------------------

    @property
    def deadline_s(self) -> float:
        return min(self._clock_s, self._end_by_s)

    def left_s(self) -> float:
        """Return the time that remains until the task expires."""
        # After a step of the clock, one of them is ahead: it must not end a running task.
        now_ms = min(self._node.wall_ms(), self._node.settled_ms())
        return (self.task.expires_ms - now_ms) / 1_000

    def extend_deadline(self) -> None:
        """Give the guest its full wall-clock limit again, at most until the task expires."""
        wall_clock_s = min(self.agent.wall_clock_s, self.left_s())
        if self._pauses:
            self._paused_left_s = wall_clock_s
        else:
            self._clock_s = trio.current_time() + wall_clock_s

    def note_answer(self, call: Call, answer: str | Fault) -> None:
        """Begin the default wall clock anew if the task has made progress with this call."""
        renews = self.agent.has_renewing_clock
        if renews and self._progress.is_made(call.function, call.arguments, answer):
            self._in_vain_s = 0.0
            self.extend_deadline()

    @contextmanager
    def performing(self, call: OpenHostCall) -> Iterator[None]:
        """Stop the default wall clock while the guest waits for a server.

        After failed calls have taken as long as that clock, it runs again: so a task ends that
        keeps asking a silent server.
        """
        agent = self.agent
        began_s = trio.current_time()
        is_waiting = agent.command or not call.is_started
        is_patient = agent.has_renewing_clock and self._in_vain_s < agent.wall_clock_s
        if not (is_waiting and is_patient and call.request.function.capability in _OF_SERVERS):
            yield
            return
        try:
            with self.clock_paused():
                yield
        except PortRefused:
            self._in_vain_s += trio.current_time() - began_s
            raise

    def end_in(self, grace_s: float) -> None:
        """Kill the guest after `grace_s`, even if it waits for something."""
        self._end_by_s = min(self._end_by_s, trio.current_time() + grace_s)
        self._node.deadlines.moved(self.deadline_s)

    @contextmanager
    def clock_paused(self) -> Iterator[None]:
        """Do not use up the guest's wall clock within the block; the task still expires."""
        if not self._pauses:
            self._paused_left_s = self._clock_s - trio.current_time()
            self._clock_s = trio.current_time() + max(0.0, self.left_s()) + EXPIRY_GRACE_S
        self._pauses += 1
        try:
            yield
        finally:
            self._pauses -= 1
            if not self._pauses:
                self._clock_s = trio.current_time() + self._paused_left_s
                self._node.deadlines.moved(self.deadline_s)

    # --- waiting ----------------------------------------------------------------------------------

    def waits(self, call: OpenHostCall) -> None:
        """Tell the task's worker lease that `call` begins to wait."""
        if self.worker_lease is not None:
            if not call.is_started or self.agent.command:
                self.worker_lease.waits()
            self.worker_lease.notify()

    async def store_earlier_answers(self) -> None:
        """Store the answers that wait in turns, before a transaction stores all of them at once."""
        share = self.agent_context.share
        has_more = True
        while has_more:
            with share:
                has_more = self.answers.store_some()
            if has_more:
                await share.settle()

    @contextmanager
    def storing(self, calls: Sequence[OpenHostCall]) -> Iterator[None]:
        """Store the answers so far, and that `calls` wait, in one transaction with the block."""
        rules = self.agent_context.name_rules(self._rules)
        marks = [(one.request, WaitMark(one.began_ms, rules)) for one in calls if not one.is_marked]
        with self.answers.storing(marks):
            self.note_turn()
            yield
        for call in calls:
            call.is_marked = True

    def note_turn(self) -> None:
        """Store in the open transaction that the task has the turn, if it has."""
        if self.has_turn and self.ports.parking is not None:
            self.ports.parking.note_turn(self.task.agent, self.task.id)

    def abandon(self) -> None:
        """Cancel the open calls, because their answers are not needed any more."""
        self.is_abandoned = True
        self.answers.is_closed = not self.is_cancelled
        if self.calls:
            alarm.ring()
        for scope in self._scopes:
            scope.cancel()

    @property
    def why_abandoned(self) -> str:
        """The reason why the open calls were cut off."""
        if self.is_cancelled:
            return "the task is being cancelled"
        return self._node.stopped or "the agent's work on the task has ended"

    async def waited(
        self, answer: Coroutine[Any, Any, AnswerT], *, leaves: bool = False
    ) -> AnswerT:
        """Wait for `answer`, and cancel it if the attempt is abandoned.

        Args:
            answer: the coroutine to wait for.
            leaves: whether a cancelled request may have left the node, with an unknown outcome;
                then it does not start if the attempt is abandoned.
        """
        if leaves and self.is_abandoned:
            answer.close()
            raise ActFailed(FaultCode.CANCELLED, self.why_abandoned)
        with trio.CancelScope() as scope:
            if self.is_abandoned:
                scope.cancel()
            self._scopes.add(scope)
            try:
                return await answer
            finally:
                self._scopes.remove(scope)
        if leaves:
            raise ActFailed(FaultCode.UNKNOWN, f"it was cut off: {self.why_abandoned}")
        raise ActFailed(FaultCode.CANCELLED, self.why_abandoned)

    def log(self, level: str, text: str) -> None:
        """Write a line into the node's log, or only count it if the agent exceeded its limit."""
        agent_context = self.agent_context
        agent = self.task.agent
        if agent_context.log_chars.wait_s(trio.current_time()) > 0:
            agent_context.log_left_out += 1
            agent_context.usage.unlogged += 1
            return
        if agent_context.log_left_out:
            self.ports.log.note("agent.cut", agent=agent, lines=agent_context.log_left_out)
            agent_context.log_left_out = 0
        # Count the escaped form, in which a control character needs up to ten characters.
        agent_context.log_chars.charge(LOG_LINE_CHARS + len(text.encode("unicode_escape")))
        self.ports.log.log_guest_line(agent=agent, task_id=self.task.id, level=level, text=text)


def canonical(request: Request, target: str) -> bytes:
    """Return the canonical form of a call, which an approval is bound to.

    It contains the guest's arguments and the resolved target, because a petname or a route may
    later mean something else.
    """
    arguments = request.call.shown_arguments or [
        guest_json.write(json_cbor.loads(argument)) if isinstance(argument, bytes) else argument
        for argument in request.arguments
    ]
    return guest_json.write([request.function.name, *arguments, {"at": target}]).encode()


def summary(request: Request) -> str:
    """Return one line for people. The text comes from a guest, so escape it for display."""
    words = f"{request.function.name} {request.call.target}".rstrip()
    return truncate(words, SUMMARY_CHARS_MAX)
