"""Creates approval requests for this node's agents, and waits for operators to decide.

    ask ──▶ row, audit record ──▶ operators, here and on other nodes ──▶ vote ──▶ waiting agent
                                                      expiry, withdraw ──▶ waiting agent

A request is stored before an operator sees it, and a decision is fsynced before an agent acts on
it. Cancelling a waiting call leaves its row in place, so after a restart the same call finds its
request again, whether pending or decided, and also after an upgrade (`carrying.py`).

Only a few requests per agent are shown at a time. The rest wait in a `QuestionQueue`.
"""

import contextlib
from collections.abc import Callable, Iterable, Iterator
from dataclasses import KW_ONLY, dataclass, replace
from typing import Final, NoReturn

import structlog
import trio

from akshi_mesh.api.errors import Denied
from akshi_mesh.features.approvals import carrying, queue, quotas
from akshi_mesh.features.approvals.long_prompts import PromptFiles
from akshi_mesh.features.approvals.reasons import MAY_REPEAT, why_of
from akshi_mesh.features.approvals.store import THROTTLE_MS, ApprovalStore, no_approval
from akshi_mesh.process.machine_clock import settled
from akshi_mesh.storage.audit_log import refuse_without_storage
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.audit import AuditEvent, AuditRecord
from sandbox.errors import (
    ApprovalClosed,
    ApprovalRefused,
    AuditUnavailable,
    FaultCode,
    MalformedApproval,
    PortRefused,
)
from sandbox.pacing.signal import Signal
from sandbox.ports import AuditPort
from sandbox.rules.approvals import (
    REVOKED,
    Approval,
    ApprovalState,
    Decision,
    Question,
    TimedOut,
    TooMany,
    Vote,
    Withdrawn,
    bounded,
    nonce_of,
    question_limit,
)
from sync.clock import CORRECTION_MS, SteadyClock
from sync.errors import StorageUnavailable
from sync.storage.database import Database

log = structlog.get_logger()

ID_BYTES: Final = 8
WITHDRAWN_MAX: Final = 32  # withdrawn requests per agent per minute before it is throttled
QUEUED_TOLD_MAX: Final = 256  # queued tasks whose senders are notified of the wait
PAUSE_S_MAX: Final = 5.0  # the longest sleep, because the wall clock can jump
ERROR_PAUSE_S: Final = 1.0
# This text is stored with withdrawn requests and compared in `ask`, so it must not change.
CLOCK_CORRECTED: Final = "the clock was wrong when this was asked"
ONLY_THE_OWNER: Final = "only the owner of this node can answer a deployment request"
_EVENTS: Final = {
    ApprovalState.PENDING: AuditEvent.ASKED,
    ApprovalState.APPROVED: AuditEvent.APPROVED,
    ApprovalState.USED: AuditEvent.CONSUMED,
    ApprovalState.DENIED: AuditEvent.DENIED,
    ApprovalState.EXPIRED: AuditEvent.EXPIRED,
    ApprovalState.WITHDRAWN: AuditEvent.WITHDRAWN,
}


@dataclass(eq=False, repr=False)
class LocalApprovals:
    """Manages the approval requests of this node's agents (the sandbox's `ApprovalPort`)."""

    database: Database  # each change commits together with its audit record
    audit: AuditPort  # records each change
    _: KW_ONLY
    me: str  # the DID of this node
    clock: SteadyClock  # never goes backward
    entitled: Callable[[str], bool]  # whether a DID is an operator now; this node always is
    draw: Callable[[int], bytes]  # the node's source of randomness
    wake: Callable[[bytes], None] = lambda _: None  # `ParkedTasks.wake`, keyed by a call's nonce
    is_owner: Callable[[str], bool] = lambda _: False  # this node, or a device that votes for it
    prompts: PromptFiles | None = None  # stores the prompts that requests only summarize
    may_have_run: Callable[[bytes], bool] = lambda _: False  # whether a restore paused a task
    spec_of: Callable[[str], AgentSpec | None] = lambda _: None  # an agent's current settings
    is_revoked: Callable[[Approval], bool] = lambda _: False  # its call is no longer permitted

    def __post_init__(self) -> None:
        self.table = ApprovalStore(self.database)
        self.queue = queue.QuestionQueue(self.database)
        self._waiting: dict[str, trio.Event] = {}
        self._queued: dict[bytes, trio.Event] = {}  # by nonce
        # For each open request that was carried over, the subject hash that its call has now.
        self._carried: dict[str, bytes] = {}
        self._changed = Signal()
        self._is_recheck_due = False
        self._listeners: list[Callable[[Approval], object]] = []
        self._unreported: set[str] = set()  # ids that `run` has yet to report to the listeners

    def listen(self, listener: Callable[[Approval], object]) -> None:
        """Call `listener` after each committed change. It must not raise."""
        self._listeners.append(listener)

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Maintain the approval requests in the background, until cancelled.

        This closes expired requests, wakes calls that were queued to request approval, and notifies
        listeners of approvals that have been used.
        """
        if self.prompts is not None:
            with contextlib.suppress(StorageUnavailable):
                self.prompts.keep_only({approval.id for approval in self.table.open()})
        self.withdraw_revoked()  # while the node was stopped
        task_status.started()
        while True:
            try:
                self._report_closed()
                if self._is_recheck_due:
                    self.withdraw_revoked()
                self.expire()
                self._call_queued()
                pause_s = self._pause_s()
            except (StorageUnavailable, AuditUnavailable) as error:
                # An expired approval is refused anyway, even if the row cannot be written.
                log.warning("approval.trouble", why=str(error), hint=error.hint)
                pause_s = ERROR_PAUSE_S
            with trio.move_on_after(pause_s):
                await self._changed.wait()

    # --- for agents -------------------------------------------------------------------------------

    async def ask(self, question: Question) -> Decision:
        """Request approval and wait for the decision. Cancellation leaves the request open.

        Raises:
            PortRefused: The request could not be made.
            AuditUnavailable: The request could not be audited, so no operator saw it.
        """
        found = await self._wait_asked(question)
        if isinstance(found, TooMany):
            return found
        while True:
            with refuse_without_storage():
                approval = self._readable(found)
            if approval is None:  # the row was deleted, long after it closed
                return TimedOut()
            now_ms = self.clock.ms()
            if _is_ahead(approval, now_ms) and approval.is_open:
                self.expire()
                continue
            if approval.is_open and self.is_revoked(approval):  # while the call was queued
                self.withdraw_call(approval.task_id, approval.number, REVOKED)
                return Withdrawn(REVOKED)
            decision = approval.at(now_ms).decision
            if decision == Withdrawn(CLOCK_CORRECTED):
                again = await self._wait_asked(question)
                if isinstance(again, TooMany):
                    return again
                found = again
                continue
            if decision is not None:
                return decision
            changed = self._waiting.setdefault(found, trio.Event())
            with trio.move_on_after((approval.expires_ms - now_ms) / 1_000):
                await changed.wait()

    async def _wait_asked(self, question: Question) -> str | TooMany:
        """Create an approval request, waiting in a queue if the agent has too many open ones.

        Return the request's ID, or `TooMany` if the agent is throttled.
        """
        nonce = question.subject.nonce
        while True:
            with refuse_without_storage():
                found = self._find_or_begin(question)
            if isinstance(found, str) and question.unabridged:
                await self._save_prompt(found, question.unabridged)
            if found is not None:
                return found
            called = self._queued[nonce] = trio.Event()
            try:
                await called.wait()
            finally:
                self._queued.pop(nonce, None)

    async def _save_prompt(self, id: str, prompt: bytes) -> None:
        """Store the whole prompt of a pending request. If that fails, the request still stands."""
        if self.prompts is None or not self._is_pending(id):
            return
        with trio.CancelScope(shield=True):  # parking the task cancels its call
            try:
                await trio.to_thread.run_sync(self.prompts.save, id, prompt)
            except OSError as error:
                log.warning("approval.trouble", why=str(error), hint="akshi-node doctor")
        if not self._is_pending(id):
            self.prompts.remove(id)

    def _is_pending(self, id: str) -> bool:
        with refuse_without_storage():
            approval = self._readable(id)
        return approval is not None and approval.state is ApprovalState.PENDING

    def has_asked(self, task_id: bytes, number: int) -> bool:
        """Return whether a task has already requested approval for its host call `number`.

        A request that was withdrawn, or whose approval has been used, does not count.
        """
        try:
            last = self.table.last_of_call(task_id, number)
        except MalformedApproval, StorageUnavailable:
            return True  # `ask` will then report the error to the agent
        return last is not None and last.state not in {ApprovalState.USED, ApprovalState.WITHDRAWN}

    def consume(self, approval: str, subject: bytes, *, now_ms: int) -> None:
        """Mark the approval with ID `approval` as used, as part of the caller's transaction.

        `subject` is the hash of the action about to run, which must be the one that was approved.

        Raises:
            PortRefused: The approval is missing, expired, already used, or for another subject.
            AuditUnavailable: The use could not be audited.
        """
        with refuse_without_storage(), self.database.transaction(fsync=True):
            row = self._readable(approval)
            if row is None:
                raise _denied("there is no such approval")
            is_decided = row.subject.is_decision and row.state is ApprovalState.USED
            if is_decided and row.subject.hash == subject:
                return  # its last vote has closed it, and the hash ties it to this one call
            if _is_ahead(row, self.clock.ms()):
                why = f"approval_timeout: {CLOCK_CORRECTED}"
                raise PortRefused(FaultCode.APPROVAL_TIMEOUT, why)
            if subject == self._carried.get(approval):
                subject = row.subject.hash
            try:
                used = row.used(subject=subject, now_ms=max(now_ms, self.clock.ms()))
            except ApprovalClosed as closed:
                if closed.state == ApprovalState.EXPIRED.value:
                    why = "approval_timeout: the approval expired before it was used"
                    raise PortRefused(FaultCode.APPROVAL_TIMEOUT, why) from closed
                raise _denied(f"the approval is {closed.state}") from closed
            except ApprovalRefused as other:
                raise _denied("the approval was given for another request") from other
            if not all(self.entitled(vote.operator) for vote in used.votes):
                raise _denied("an operator who approved has since been removed")
            self._keep(used)
            self._unreported.add(approval)

    def withdraw(self, task_id: bytes, why: str) -> None:
        """Cancel a task's open and queued approval requests. Call this outside a transaction."""
        with refuse_without_storage():
            if not (self.table.open_of_task(task_id) or self.queue.has_task(task_id)):
                return  # avoids an fsync
        with refuse_without_storage(), self._changes() as changed:
            now_ms = self.clock.ms()
            self.queue.remove_task(task_id)
            for row in self.table.open_of_task(task_id):
                changed.append(self._keep(row.withdrawn(why, now_ms=now_ms)))

    def withdraw_call(self, task_id: bytes, number: int, why: str) -> None:
        """Cancel one host call's open or queued request. Call this outside a transaction."""
        with refuse_without_storage(), self._changes() as changed:
            self.queue.remove(nonce_of(task_id, number))
            for row in self.table.open_of_task(task_id):
                if row.number == number:
                    changed.append(self._keep(row.withdrawn(why, now_ms=self.clock.ms())))
        self._changed.notify()  # the call may have reserved a place that the next one can take

    def withdraw_revoked(self) -> None:
        """Cancel the open requests whose calls are no longer permitted.

        If that cannot be stored, they stay open, and the gate refuses them after an approval.
        """
        self._is_recheck_due = False
        with contextlib.suppress(StorageUnavailable, AuditUnavailable):
            self._withdraw_if_revoked(self.table.open())

    def recheck_soon(self) -> None:
        """Have `run` call `withdraw_revoked`. This may be called within a transaction."""
        self._is_recheck_due = True
        self._changed.notify()

    def _withdraw_if_revoked(self, approvals: Iterable[Approval]) -> None:
        if rows := list(filter(self.is_revoked, approvals)):
            with self._changes() as changed:
                now_ms = self.clock.ms()
                changed += [self._keep(row.withdrawn(REVOKED, now_ms=now_ms)) for row in rows]

    def has_unused(self, task_id: bytes, number: int) -> bool:
        """See `ApprovalPort.has_unused`."""
        with refuse_without_storage():
            if (asker := self.queue.asker_of(nonce_of(task_id, number))) is not None:
                return not quotas.is_for_decisions(asker)
            try:
                last = self.table.last_of_call(task_id, number)
            except MalformedApproval:
                return False
        if last is None or last.subject.is_decision:
            return False
        return last.state is not ApprovalState.USED

    def votes_of(self, task_id: bytes, number: int) -> tuple[Vote, ...]:
        """Return the votes on a decision that `consume` has accepted."""
        with refuse_without_storage():
            last = self.table.last_of_call(task_id, number)
        assert last is not None, "the same transaction has read it"
        return last.votes

    def purge(self, agent: str, task_id: bytes | None, why: str) -> None:
        """See `ApprovalsProvider.purge`."""
        if task_id is not None:
            self.queue.remove_task(task_id)
            for row in self.table.open_of_task(task_id):
                self._keep(row.withdrawn(why, now_ms=self.clock.ms()))
        for row in self.table.unused(agent):
            if row.shown:
                self.table.erase_content(row)
                self._unreported.add(row.id)  # so that operators' nodes replace their copies
                self._changed.notify()

    # --- for operators ---

    def for_display(self, approval: Approval) -> Approval:
        """Return the request, with a warning if it may have been approved after a backup."""
        if approval.state is ApprovalState.PENDING and self.may_have_run(approval.task_id):
            return replace(approval, why=MAY_REPEAT)
        return approval

    def vote(
        self,
        id: str,
        operator: str,
        *,
        approves: bool,
        subject: bytes | None,
        note: str = "",
        scope: str = "",
    ) -> Approval:
        """Record a vote. The caller must have authenticated `operator`.

        `subject` is the hash that the vote is bound to, or None to use the stored request's. `note`
        goes to the agent, and is escaped for display. `scope` is what the "always allow" rule
        covers, if the user created one along with this vote.

        Raises:
            NotFound: There is no such request.
            Denied: `operator` may not vote on this request.
            ApprovalRefused: The vote is not valid.
            StoreError, AuditUnavailable: The vote could not be stored, and does not count.
        """
        self.expire()
        if (asked := self.table.get(id)) and asked.is_open:
            self._withdraw_if_revoked([asked])  # a sender's grant can also end without an event
        with self._changes() as changed:
            row = self.table.get(id)
            if row is None:
                raise no_approval(id)
            if not self.entitled(operator):
                raise Denied(
                    f"{operator} is not an operator of this node",
                    hint=f'operators = ["{operator}"] under [approval] in runtime.toml',
                )
            if row.subject.is_deployment and operator != self.me:
                raise Denied(ONLY_THE_OWNER)
            about = row.subject.hash if subject is None else subject
            # Discard votes from former operators.
            row = row.counting(self.entitled)
            agent = self.spec_of(row.subject.agent)
            row = carrying.with_current_quorum(row, agent)
            self._refuse_duplicate_owner_vote(row, operator, approves=approves)
            after = row.voted(
                operator, approves=approves, subject=about, now_ms=self.clock.ms(), note=note
            )
            if scope:
                after = replace(after, always=bounded(scope))
            kept = self._keep(after)
            if after.state is ApprovalState.APPROVED:
                self.table.stamp(id, carrying.stamp_of(agent))
            if after.subject.is_decision and after.state is ApprovalState.APPROVED:
                # The answer is final. It must not expire while the agent is busy or stopped.
                kept = self._keep(after.used(subject=about, now_ms=after.changed_ms))
            changed.append(kept)
        return after

    def _refuse_duplicate_owner_vote(self, row: Approval, operator: str, *, approves: bool) -> None:
        """Raise if the node's owner has already approved this request from another device.

        When several approvals are required, they must come from different people.
        """
        if not (approves and row.state is ApprovalState.PENDING and self.is_owner(operator)):
            return
        if any(vote.operator != operator and self.is_owner(vote.operator) for vote in row.votes):
            why = (
                f"approval {row.id}: the owner has already approved; it needs another operator's "
                "vote"
            )
            raise ApprovalRefused(why, hint="akshi-node approvals show ID")

    def expire(self) -> None:
        """Close expired approval requests.

        Also withdraws requests that are dated in the future because the system clock was wrong.
        """
        now_ms = self.clock.ms()
        next_ms = self.table.next_expiry_ms()
        if next_ms is None:
            return
        changed_later = self.table.open_changed_after(now_ms + CORRECTION_MS)
        ahead = [row for row in changed_later if _is_ahead(row, now_ms)]
        if now_ms < next_ms and not ahead:
            return
        with self._changes() as changed:
            changed += [self._keep(row.withdrawn(CLOCK_CORRECTED, now_ms=now_ms)) for row in ahead]
            changed += [self._keep(row.at(now_ms)) for row in self.table.overdue(now_ms)]
            self.table.close_expired_rows(now_ms)

    def asking(self) -> list[bytes]:
        """Return the IDs of tasks that await approval, or are next in line to request it."""
        return self.table.pending_tasks() + self.queue.first_tasks(QUEUED_TOLD_MAX)

    def now_ms(self) -> int:
        return self.clock.ms()

    # --- internals ---

    def _find_or_begin(self, question: Question) -> str | TooMany | None:
        """Find or create the approval request for a host call, and return its ID.

        Return None if the call must wait in the queue, or `TooMany` if its agent is throttled.
        """
        agent = question.subject.agent
        capability = question.subject.capability.value
        asker = quotas.quota_of(question.subject, self.me)
        with self._changes(durable=False) as changed:
            now_ms = self.clock.ms()
            try:
                last = self.table.last_of_call(question.task_id, question.number)
            except MalformedApproval as malformed:
                raise _denied(
                    f"the call's earlier approval request cannot be read: {malformed.why}"
                ) from None
            if last is not None and not _is_void(last):
                # A replayed call picks up its earlier request, and any decision made since.
                if last.subject.hash == question.subject.hash:
                    return last.id
                if carrying.carries_over(last, self.table.stamp_of(last.id), question):
                    if last.is_open:
                        self._carried[last.id] = question.subject.hash
                    return last.id
                if last.is_open:
                    why = "the call or the configuration has changed"
                    changed.append(self._keep(last.withdrawn(why, now_ms=now_ms)))
            nonce = question.subject.nonce
            # After a restore, a denial only says that one task had made its change already.
            is_restored = self.may_have_run(question.task_id)
            why_not = None if is_restored else self._throttle_reason(asker, capability, now_ms)
            is_called = self.queue.is_called(nonce)
            if why_not is not None and is_called is None:
                return TooMany(why_not)
            is_next = is_called or not self.queue.has(asker)
            if why_not or not is_next or quotas.room_in(asker, self.table) <= 0:
                self.queue.add(nonce, question.task_id, asker=asker, capability=capability)
                self._changed.notify()
                return None
            self.queue.remove(nonce)
            self.table.prune(
                asker, now_ms=settled(now_ms), are_decisions=question.subject.is_decision
            )
            id = f"apr-{self.draw(ID_BYTES).hex()}"
            approval = Approval.asked(id, question, now_ms=now_ms)
            changed.append(self._keep(approval))
        self._changed.notify()  # this request may be the next to expire
        log.warning(
            "approval.asked",
            approval=id,
            agent=agent,
            what=approval.logged_summary,
            tier=approval.risk.tier.value,
            expires_s=question.timeout_s,
            hint=f"akshi-node approvals show {id}",
        )
        return id

    def _throttle_reason(self, asker: str, capability: str, now_ms: int) -> str | None:
        """Return why the requester `asker` is rate limited, or None if it is not."""
        # Deployments have their own limit, and a corrected package should not have to wait.
        if asker.startswith(quotas.DEPLOYER):
            return None
        # Sending and cancelling tasks in a loop must not flood operators with requests.
        if self.table.count_withdrawn(asker, since_ms=now_ms - THROTTLE_MS) >= WITHDRAWN_MAX:
            return f"{WITHDRAWN_MAX} approval requests were withdrawn within a minute"
        if quotas.is_for_decisions(asker):  # a denial is routine, and says nothing about the next
            return None
        denied_ms = self.table.denied_ms(asker, capability, now_ms=now_ms)
        return question_limit(denied_ms=denied_ms, now_ms=now_ms)

    def _report_closed(self) -> None:
        """Notify listeners of approvals that have been used or purged.

        `consume` and `purge` cannot, because their caller's transaction may still be rolled back.
        """
        for id in list(self._unreported):
            row = self.table.get_if_readable(id)
            if row is not None and row.state is ApprovalState.USED:
                self._carried.pop(id, None)
                for listener in self._listeners:
                    listener(row)
            elif row is not None and not row.is_open:
                self._notify(row)
            self._unreported.discard(id)

    def _call_queued(self) -> None:
        """Wake queued host calls whose agents are now below the limit on open approval requests."""
        now_ms = self.clock.ms()
        for asker in self.queue.askers():
            room = quotas.room_in(asker, self.table)
            nonces = [
                nonce
                for nonce, capability in self.queue.next_of(asker, room, now_ms=now_ms)
                if self._throttle_reason(asker, capability, now_ms) is None
            ]
            for nonce in nonces:
                with self.database.transaction():
                    self.queue.call(nonce, now_ms=now_ms)
                    self.wake(nonce)
                if (called := self._queued.get(nonce)) is not None:
                    called.set()

    @contextlib.contextmanager
    def _changes(self, *, durable: bool = True) -> Iterator[list[Approval]]:
        """Open a transaction, and yield a list to which the caller adds changed approval requests.

        Listeners are notified of those requests after the commit. `durable` makes the commit fsync.
        New requests do not need that: if one is lost in a power failure, the agent asks again.
        """
        changed: list[Approval] = []
        with self.database.transaction(fsync=durable):
            yield changed
        for approval in changed:
            self._notify(approval)

    def _keep(self, approval: Approval) -> Approval:
        """Save an approval request and audit the change. Unless it is pending, wake its task."""
        self.table.save(approval, quota=quotas.quota_of(approval.subject, self.me))
        self.audit.record(_record(approval))
        if approval.state is not ApprovalState.PENDING:
            # Waking inside the transaction means that a crash cannot separate it from the decision.
            self.wake(approval.subject.nonce)
            self._changed.notify()  # a queued request may now proceed
        return approval

    def _notify(self, approval: Approval) -> None:
        if not approval.is_open:
            self._carried.pop(approval.id, None)
        if approval.state is not ApprovalState.PENDING:
            if self.prompts is not None:
                self.prompts.remove(approval.id)
            waiting = self._waiting.pop(approval.id, None)
            if waiting is not None:
                waiting.set()
            log.info("approval.ended", approval=approval.id, state=approval.state.value)
        for listener in self._listeners:
            listener(approval)

    def _readable(self, id: str) -> Approval | None:
        try:
            return self.table.get(id)
        except MalformedApproval as malformed:
            raise _denied(f"the approval cannot be read: {malformed.why}") from malformed

    def _pause_s(self) -> float:
        next_ms = self.table.next_expiry_ms()
        if next_ms is None:
            return PAUSE_S_MAX if self.queue.askers() else float("inf")
        return min(max(0.0, (next_ms - self.clock.ms()) / 1_000), PAUSE_S_MAX)


def _is_void(approval: Approval) -> bool:
    """Return whether `approval` no longer counts, so that its call must request approval again.

    This is the case if it was withdrawn, or was used by a model call that is now being retried.
    """
    is_prompt = approval.subject.capability is Capability.INFERENCE
    is_used = approval.state is ApprovalState.USED
    return approval.state is ApprovalState.WITHDRAWN or (is_prompt and is_used)


def _is_ahead(approval: Approval, now_ms: int) -> bool:
    return approval.asked_ms - now_ms > CORRECTION_MS


def _record(approval: Approval) -> AuditRecord:
    """Return the audit record for the latest change to `approval`."""
    subject = approval.subject
    risk = approval.risk
    facts = [("subject", approval.id), ("hash", subject.hash.hex())]
    event = _EVENTS[approval.state]
    detail = approval.logged_summary
    if approval.state is ApprovalState.PENDING and approval.votes:
        event = AuditEvent.APPROVED  # one of several necessary votes
        facts.append(("votes", f"{len(approval.votes)} of {approval.quorum}"))
    if event is AuditEvent.ASKED:
        facts += risk.facts()
        if approval.objection:
            facts.append(("why", why_of(approval)))
    if event in {AuditEvent.APPROVED, AuditEvent.DENIED}:
        facts.append(("by", approval.votes[-1].operator))
        detail = approval.votes[-1].note or detail
    if event is AuditEvent.APPROVED and approval.always:
        facts.append(("always", approval.always))
    if event is AuditEvent.WITHDRAWN:
        detail = approval.why
    return AuditRecord(
        at_ms=approval.changed_ms,
        event=event,
        agent=subject.agent,
        originator=subject.originator,
        task_id=approval.task_id,
        number=approval.number,
        function=subject.function,
        code="",
        detail=detail,
        request_hash=b"",
        facts=tuple(facts),
    )


def _denied(why: str) -> PortRefused:
    return PortRefused(FaultCode.APPROVAL_DENIED, f"approval_denied: {why}")
