"""The state that the host calls of one task share.

A call counts toward its rate limit when it is first checked. Its duration counts toward the guest's
time limit, except while it waits for a model, a user, another agent or a slot. The default time
limit is an inactivity timeout: it also pauses for servers, and resets on progress.
"""

import math
from collections import defaultdict
from collections.abc import Coroutine, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

import trio

from identity.trust import Capability
from sandbox.agent_spec import AgentSpec, fingerprint
from sandbox.agents.agent_context import AgentContext
from sandbox.agents.answers import AnswerMemory, WaitMark
from sandbox.agents.cleanup import FINISH_S, NO_CLEANUP, Cleanup
from sandbox.agents.job_mark import RESUMES_MAX, resumes_in
from sandbox.agents.labelling import LabelTracker
from sandbox.agents.open_call import OpenHostCall
from sandbox.agents.replay_tail import ReplayTail
from sandbox.agents.task_steps import TaskSteps
from sandbox.capabilities.base import CLIENT_LEFT, NeedApproval, NodeState, Rules
from sandbox.capabilities.decisions import Decide
from sandbox.capabilities.labels import gets_offers
from sandbox.errors import ActFailed, Fault, FaultCode, PortRefused
from sandbox.formats import guest_json, json_cbor, sent_files
from sandbox.formats.plain_text import truncate
from sandbox.gate import Request, holds
from sandbox.hostcall import Call, WaitingClient
from sandbox.pacing import alarm
from sandbox.ports import Grants, TaskRun
from sandbox.rules.approvals import (
    DECISION,
    SHOWN_BYTES_MAX,
    Question,
    Subject,
    digest_of,
    nonce_of,
)
from sandbox.rules.budget import Account, Cost, room
from sandbox.rules.labels import Egress, Label
from sandbox.rules.permissions import Permissions
from sandbox.rules.progress import ProgressTracker
from sandbox.runtimes.base import ProcessLabel

if TYPE_CHECKING:
    from sandbox.agents.worker_lease import WorkerLease

# The estimated event loop time to send or receive a frame, which is not metered directly. It was
# measured at 2 to 4 ms per MiB.
MS_PER_MIB = 5.0
LOG_LINE_CHARS = 200  # length of a log line without the agent's text
QUESTION_CHARS_MAX = 1_000  # leaves room for the answer in an approval request on a phone
SUMMARY_CHARS_MAX: Final = 200
_NOTHING_SPENT: Final = Account()
EXPIRY_GRACE_S: Final = 5.0  # lets a wait report the task's expiry before the guest is killed
# Calls with these capabilities wait for an external server, and have their own timeouts.
_SERVER_CAPABILITIES: Final = frozenset({Capability.HTTP_FETCH, Capability.MCP, Capability.SPEND})


class TaskContext:
    """The state shared by one task's host calls.

    Attributes:
        agent: The configuration at the start of the attempt. See `gate.decide` for later changes.
        deadline_s: The time on trio's clock at which the guest is killed.
        calls: The open calls, by number.
        ended: Finished asynchronous calls whose results the guest has not collected.
        given_up: By number, set once a WebAssembly guest no longer waits for that started call.
        is_abandoned: The results of the task's calls are no longer needed.
        why_left: CLIENT_LEFT or AGENT_LEFT, if the calls were abandoned for that reason alone.
        has_turn: The task has exclusive use of the agent's database and journal.
    """

    def __init__(self, agent_context: AgentContext, task: TaskRun) -> None:
        self._rules = agent_context.rules
        self.agent = self._rules.agent
        self.is_native = self.agent.is_native  # False if the task started before a move to tier 2
        self.task = task
        self.ports = agent_context.host_context.ports
        self.module_cid = agent_context.module_cid  # fixed for this attempt, even after a reload
        self.is_cancelled = False
        self.sent: dict[str, str] = {}
        self.seen_questions: dict[str, str] = {}
        self.opened_files: set[tuple[str, str, int]] = set()
        self.agent_context = agent_context
        self.answers = AnswerMemory(self.ports.memory, task.id)
        self.steps = TaskSteps(self)
        self.tail = ReplayTail()
        self.calls: dict[int, OpenHostCall] = {}
        self.ended: list[int] = []
        self.given_up = defaultdict[int, trio.Event](trio.Event)
        self.worker_lease: WorkerLease | None = None
        self.is_abandoned = self.has_turn = False
        self.why_left: str | None = None
        self._node = agent_context.host_context
        self._scopes: set[trio.CancelScope] = set()  # one per waiting call
        self._pauses = 0  # nesting depth of `clock_paused`
        self._paused_left_s = 0.0
        self._clock_s = math.inf
        self._end_by_s = math.inf
        self._is_limit_last = self._ends_at_expiry = False
        self.cleanup = Cleanup(self)
        self.cleanup.check_due()
        self._progress = ProgressTracker()
        self._failed_calls_s = 0.0  # time spent in failed server calls since the last progress
        self._tracker = None if self.agent.labels is None else self._new_tracker()
        if self._tracker is None and self.ports.labels is not None:
            self.ports.labels.leave(task.id)  # an earlier attempt may have had labels
        if self.ports.offers is not None and gets_offers(self.agent):
            # An earlier attempt without `ask_less` may have stored a private fact unrecorded.
            with suppress(PortRefused):  # the task then gets no offers
                if self.ports.memory.recall(task.id, 0) is None:
                    self.ports.offers.begin_turn(task)
        self.extend_deadline()

    @property
    def tracker(self) -> LabelTracker | None:
        """Tracks the untrusted and private data that the task reads.

        None if data flow tracking is off for the agent.
        """
        if self._tracker is None and (self.agent_context.spec.labels or self.agent.labels):
            # Labels were turned on mid-task, so nothing is known about what the task already read.
            self._tracker = self._new_tracker()
            self._tracker.grow(Label.unknown("calls from before its labels"), "earlier calls")
        return self._tracker

    def _new_tracker(self) -> LabelTracker:
        assert self.ports.labels is not None, "a node with agents has a label store"
        return LabelTracker(
            self.task, self.ports.labels, lambda: self.agent_context.spec, self.ports.run_terms
        )

    def join_process(self, process: ProcessLabel) -> None:
        """Merge the task's data flow label into that of the native process that runs it."""
        if self._tracker is None:
            process.grow(Label.unknown("tasks from before its labels"))
        else:
            self._tracker.join_process(process)

    def waiting_guest(self, number: int) -> WaitingClient:
        """Return a WebAssembly guest as the client that waits for its started call `number`."""

        async def wait_closed() -> None:
            await self.given_up[number].wait()

        async def has_given_up() -> bool:
            return True  # the guest has said so

        return WaitingClient(wait_closed, has_given_up)

    def open(self, request: Request, *, is_started: bool = False) -> OpenHostCall:
        """Register a new host call, and return its state. The caller removes it from `calls`."""
        call = self.calls[request.number] = OpenHostCall(self, request, is_started=is_started)
        return call

    def may_resume(self) -> bool:
        """Return whether this workspace task would resume if it were interrupted now."""
        try:
            mark = self.ports.memory.recall(self.task.id, 0) if self.agent.resume else None
        except PortRefused:
            return False
        resumes = None if mark is None else resumes_in(mark.answer)
        return resumes is not None and resumes < RESUMES_MAX

    def use_rules(self, name: str) -> None:
        """Switch to the agent configuration and risk table that an earlier attempt ran under.

        `name` is the key from `AgentContext.name_rules`; an unknown key changes nothing. An
        approval is only valid for the configuration under which it was requested, so this keeps the
        earlier attempt's approval request usable.
        """
        self._rules = self.agent_context.former_rules.get(name, self._rules)
        self.agent = self._rules.agent

    # --- for the decision ------------------------------------------------------------------------

    def state(self, request: Request) -> NodeState:
        """Collect the node state that the gate needs in order to authorize the call `request`."""
        node = self._node
        capability = request.function.capability
        if capability is None or not holds(self.agent, request.function):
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
        payer = self._payer() if self.agent.world else None
        account = self._account(payer or self.agent, preview.cost, permissions)
        if preview.cost is not None and preview.within is not None:
            policy = (payer or self.agent).spend
            preview = preview.within(room(policy, account, preview.cost.money.currency))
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
            problem=preview.problem or request.call.problem(self.task, self.agent, self.ports),
            permissions=permissions,
            risks=self._rules.risks,
            newer=self.newer,
            facts=preview.facts,
            is_provisional=preview.is_provisional,
            is_asked=self._is_asked(request.number),
            payer=payer,
        )
        if (tracker := self.tracker) is None:
            return state
        try:
            exit = self.calls[request.number].flow().exit
            is_offered = self._is_offered(exit)
        except PortRefused as unreadable:
            return replace(state, problem=unreadable.fault)
        typed = tracker.user_text_for(exit, request.number)
        return replace(state, label=tracker.label, exit=exit, typed=typed, is_offered=is_offered)

    def _is_offered(self, exit: Egress) -> bool:
        port = self.ports.offers
        if exit.offer is None or port is None or not gets_offers(self.agent):
            return False
        return exit.offer in port.unused(self.task.id, exit.offer.purpose)

    def _is_asked(self, number: int) -> bool:
        """Return whether host call `number` has requested approval, whatever the rules say now.

        Always False unless the call has been checkpointed while waiting.
        """
        call = self.calls.get(number)
        approvals = self.ports.approvals
        if call is None or not call.is_marked or approvals is None:
            return False
        return approvals.has_asked(self.task.id, number)

    @property
    def newer(self) -> Rules | None:
        """The agent's current configuration and risk table, if they changed during this attempt."""
        current = self.agent_context.rules
        is_same = current.agent is self.agent and current.risks is self._rules.risks
        return None if is_same else current

    def question(self, request: Request, verdict: NeedApproval, state: NodeState) -> Question:
        """Build the approval request for a call. It expires no later than the task."""
        shown = canonical(request, verdict.target)
        objection = verdict.objection
        tracker = self._tracker
        if objection and tracker is not None:
            tracker.note_question(request.call, state.exit)
            objection = replace(objection, stores=tracker.lasting_stores)
        is_private = tracker.label.private if tracker else self.agent.reaches_private_data
        line = summary(request)
        left_s = self.left_s()
        if isinstance(request.call, Decide):
            # Programs that answer decisions tell them apart by this line.
            line += f" a decision on the agent's unchecked text: {request.call.summary}"
            # The agent needs time to act on the answer, but most of it belongs to the person.
            left_s -= min(self.agent.wall_clock_s, left_s / 4)
        return Question(
            subject=self.subject(request, state, verdict.target, shown),
            request=shown,
            summary=line,
            target=verdict.target,
            risk=verdict.risk,
            timeout_s=max(1, min(verdict.rule.timeout_s, int(left_s))),
            quorum=verdict.rule.quorum,
            task_id=self.task.id,
            number=request.number,
            objection=objection,
            is_public=not (is_private or request.call.shown_question),
        )

    def subject(
        self, request: Request, state: NodeState, target: str, shown: bytes | None = None
    ) -> Subject:
        """Describe the exact action that approving `request` would authorize.

        `target` is the call's destination, as checked by the gate.

        Pass the call's canonical form as `shown` if available, since computing it can take 15 ms.
        """
        task = self.task
        # A decision is about a text, so it outlasts changes of code and configuration. As with a
        # deployment, its capability only fills a field that every release requires.
        is_decision = request.function.name == DECISION
        capability = Capability.A2A if is_decision else request.function.capability
        assert capability is not None, "only calls with a capability need approval"
        body = request.call.approved_body
        return Subject(
            agent=task.agent,
            agent_did=self._node.did_of(task.agent),
            module_cid="" if is_decision else self.module_cid,
            capability=capability,
            function=request.function.name,
            request_hash=digest_of(shown or canonical(request, target)),
            body_hash=digest_of(body) if body else b"",
            secret_names=request.call.preview(task.agent, self.ports).secrets,
            originator=task.originator,
            chain=task.chain[-4:],
            policy_hash=b"" if is_decision else digest_of(fingerprint(self.agent)),
            price=str(state.cost.money) if state.cost else "",
            payee=state.cost.payee if state.cost else "",
            nonce=nonce_of(task.id, request.number),
        )

    def permissions(self) -> tuple[Permissions, ...]:
        """Return the current permissions of the parties on whose behalf the task runs."""
        port = self.ports.permissions
        return () if port is None else port.permissions(self.task)

    def grants(self) -> Grants:
        """Return (party, daily spending limit) for each party on whose behalf the task runs."""
        return tuple((party.account, party.spend_per_day) for party in self.permissions())

    def _payer(self) -> AgentSpec | None:
        """Return the local agent that sent this task to a web agent, and so pays for it."""
        node, _, agent = self.task.sender.partition("/")
        is_local = node == self._node.me == self.task.originator.partition("/")[0]
        return self.ports.labels.spec_of(agent) if is_local and self.ports.labels else None

    def _account(
        self, payer: AgentSpec, cost: Cost | None, permissions: tuple[Permissions, ...]
    ) -> Account:
        spend = self.ports.spend
        if cost is None or spend is None:
            return _NOTHING_SPENT
        grants = tuple((party.account, party.spend_per_day) for party in permissions)
        return spend.account(payer.name, grants)

    def _count(self, capability: Capability, number: int) -> bool:
        """Count host call `number` against the capability's rate limit.

        Return False if it exceeds the limit. Checking the same call again does not count it twice.
        """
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
        # An open step may finish after the expiry. A paused clock has its own grace.
        may_finish = self._ends_at_expiry and self.cleanup.may_have_acted and not self._pauses
        return min(self._clock_s + (FINISH_S if may_finish else 0), self._end_by_s)

    def left_s(self) -> float:
        """Return the time that remains until the task expires."""
        # Use the earlier of the two clocks, so that a clock jump does not expire a running task.
        settled_ms = self._node.settled_ms or self._node.wall_ms
        now_ms = min(self._node.wall_ms(), settled_ms())
        return (self.task.expires_ms - now_ms) / 1_000

    def extend_deadline(self) -> None:
        """Reset the guest's time limit, but not past the task's expiry."""
        # After the machine has slept, the expiry may be long past. A limit that ended there would
        # kill the guest before the task engine has begun its cleanup.
        is_awaiting_cleanup = self.cleanup.may_have_acted and self.left_s() <= 0
        if not (self._is_limit_last or is_awaiting_cleanup):
            self._set_limit(self.agent.wall_clock_s)

    def set_last_limit(self, limit_s: float) -> None:
        """Give the guest a time limit that nothing resets, after its task's expiry has moved."""
        self._is_limit_last = True
        self._set_limit(limit_s)
        if self._pauses:
            self._clock_s = trio.current_time() + max(0.0, self.left_s()) + EXPIRY_GRACE_S
        self._node.deadlines.moved(self.deadline_s)

    def _set_limit(self, limit_s: float) -> None:
        left_s = self.left_s()
        self._ends_at_expiry = left_s < limit_s
        if self._pauses:
            self._paused_left_s = min(limit_s, left_s)
        else:
            self._clock_s = trio.current_time() + min(limit_s, left_s)

    def note_answer(self, call: Call, answer: str | Fault) -> None:
        """Restart the task's default time limit if this host call's result shows progress."""
        renews = self.agent.renews_clock
        if renews and self._progress.is_made(call.function, call.arguments, answer):
            self._failed_calls_s = 0.0
            self.extend_deadline()

    @contextmanager
    def performing(self, call: OpenHostCall) -> Iterator[None]:
        """Pause the task's default time limit while `call` waits for an external server.

        The time spent in failed calls is added up. Once it reaches the time limit, calls no longer
        pause the clock, so a task that keeps retrying an unresponsive server eventually times out.
        """
        agent = self.agent
        began_s = trio.current_time()
        is_waiting = self.is_native or not call.is_started
        is_patient = agent.renews_clock and self._failed_calls_s < agent.wall_clock_s
        if not (
            is_waiting and is_patient and call.request.function.capability in _SERVER_CAPABILITIES
        ):
            yield
            return
        try:
            with self.clock_paused():
                yield
        except PortRefused:
            self._failed_calls_s += trio.current_time() - began_s
            raise

    def end_in(self, grace_s: float) -> None:
        """Schedule the guest to be killed within `grace_s` seconds, even if its timer is paused."""
        self._end_by_s = min(self._end_by_s, trio.current_time() + grace_s)
        self._node.deadlines.moved(self.deadline_s)

    @contextmanager
    def clock_paused(self) -> Iterator[None]:
        """Pause the guest's time limit within the block. The task can still expire."""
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
        """Report that `call` has started waiting, so that the task's worker can be released."""
        if self.worker_lease is not None:
            if not call.is_started or self.is_native:
                self.worker_lease.waits()
            self.worker_lease.notify()

    async def store_earlier_answers(self) -> None:
        """Write buffered host call results in small batches, to avoid stalling the event loop."""
        share = self.agent_context.share
        has_more = True
        while has_more:
            with share:
                has_more = self.answers.store_oldest_batch()
            if has_more:
                await share.settle()

    @contextmanager
    def storing(self, calls: Sequence[OpenHostCall]) -> Iterator[None]:
        """Run the block in a transaction that also stores the buffered host call results.

        Each of the pending `calls` gets a `WaitMark`, so that a later attempt can resume its wait.
        """
        rules = self.agent_context.name_rules(self._rules)
        marks = [
            (call.request, WaitMark(call.began_ms, rules)) for call in calls if not call.is_marked
        ]
        with self.answers.storing(marks):
            self.note_turn()
            yield
        for call in calls:
            call.is_marked = True

    def note_turn(self) -> None:
        """If the task holds the lock on the agent's database and journal, record that in storage.

        The record is written in the open transaction.
        """
        if self.has_turn and self.ports.parking is not None:
            self.ports.parking.note_turn(self.task.agent, self.task.id)

    def abandon(self, *, why_left: str | None = None) -> None:
        """Cancel the task's pending host calls, because their results are no longer needed.

        With `why_left`, a paid prompt that was sent is read to its end for its real cost.
        """
        if not (why_left and self.is_abandoned):  # an abort stays in force
            self.why_left = why_left
        self.is_abandoned = True
        self.answers.is_closed = not (self.is_cancelled or self.why_left == CLIENT_LEFT)
        if self.calls:
            alarm.ring()
        for scope in self._scopes:
            scope.cancel()

    @property
    def why_abandoned(self) -> str:
        """The reason why the open calls were interrupted."""
        if self.is_cancelled:
            return NO_CLEANUP if self.cleanup.applies else "the task is being cancelled"
        return self._node.stopped or "the agent is no longer working on the task"

    async def waited[AnswerT](
        self, answer: Coroutine[Any, Any, AnswerT], *, leaves: bool = False
    ) -> AnswerT:
        """Await `answer`, raising ActFailed if the task is cancelled or interrupted first.

        Set `leaves` if `answer` sends a request out of the node. An interruption is then reported
        as an unknown outcome, and `answer` is not started if the task was already interrupted.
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
            raise ActFailed(FaultCode.UNKNOWN, f"the call was cut off: {self.why_abandoned}")
        raise ActFailed(FaultCode.CANCELLED, self.why_abandoned)

    def log(self, level: str, text: str) -> None:
        """Write a line from the agent to the node's log.

        Lines over the agent's rate limit are counted and dropped.
        """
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
    """Serialize a host call deterministically, so that an approval covers exactly this call.

    The result contains the agent's arguments and the resolved `target`, because the name of a peer
    or model may later refer to something else.
    """
    return canonical_with_files(request, target)[0]


def canonical_with_files(request: Request, target: str) -> tuple[bytes, dict[str, bytes]]:
    """Return `canonical`, and the contents that it names by CID because they do not fit."""
    name = request.function.name
    arguments = request.call.shown_arguments or [
        guest_json.write(json_cbor.loads(argument)) if isinstance(argument, bytes) else argument
        for argument in request.arguments
    ]
    resolved = {"at": target}
    if question := request.call.shown_question:
        resolved["question"] = truncate(question, QUESTION_CHARS_MAX)
    whole = guest_json.write([name, *arguments, resolved]).encode()
    if len(whole) <= SHOWN_BYTES_MAX:
        return whole, {}
    abridged, contents = sent_files.abridge(name, arguments)
    return guest_json.write([name, *abridged, resolved]).encode() if contents else whole, contents


def summary(request: Request) -> str:
    """Return a one-line summary of a call. It contains guest text, so escape it for display."""
    text = f"{request.function.name} {request.call.target}".rstrip()
    return truncate(text, SUMMARY_CHARS_MAX)
