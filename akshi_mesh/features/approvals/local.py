"""Store the questions of this node's agents, and wait for the answers of people.

    ask ──▶ row, audit record ──▶ operators, here and on other nodes ──▶ vote ──▶ waiting agent
                                                      expiry, withdraw ──▶ waiting agent

A question is stored before an operator sees it, and a decision is synced to the disk before an
agent acts on it. If a waiting call is cancelled, its row stays: after a restart, the same call of
the same task finds the question again, pending or decided.

People see few questions of one agent at a time; further ones wait in a `QuestionQueue`.
"""

import contextlib
from collections.abc import Callable, Iterable, Iterator
from dataclasses import KW_ONLY, dataclass, replace
from typing import Final, NoReturn

import structlog
import trio

from akshi_mesh.api.errors import Denied, NotFound
from akshi_mesh.features.approvals import queue
from akshi_mesh.features.approvals.reasons import why_of
from akshi_mesh.storage.audit_log import refuse_without_storage
from identity.trust import Capability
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
    MEMORY_MS,
    PENDING_PER_AGENT_MAX,
    Approval,
    ApprovalState,
    Decision,
    Question,
    Subject,
    TimedOut,
    TooMany,
    Withdrawn,
    bounded,
    question_limit,
)
from sandbox.rules.permissions import client_in
from sync.clock import CORRECTION_MS, SteadyClock
from sync.errors import StorageUnavailable
from sync.storage.database import Database

log = structlog.get_logger()

SCHEMA: Final = (
    """
CREATE TABLE IF NOT EXISTS approvals (
    id TEXT PRIMARY KEY,
    task_id BLOB NOT NULL,
    number INTEGER NOT NULL,
    agent TEXT NOT NULL,
    capability TEXT NOT NULL,
    standing TEXT NOT NULL,
    is_open INTEGER NOT NULL,
    expires_ms INTEGER NOT NULL,
    changed_ms INTEGER NOT NULL,
    record BLOB NOT NULL
) STRICT, WITHOUT ROWID
""",
    "CREATE INDEX IF NOT EXISTS approvals_of_call ON approvals (task_id, number, changed_ms)",
    "CREATE INDEX IF NOT EXISTS approvals_of_agent ON approvals (agent, is_open, changed_ms)",
    "CREATE INDEX IF NOT EXISTS approvals_open ON approvals (expires_ms) WHERE is_open",
    *queue.SCHEMA,
)
CLOSED_PER_AGENT_MAX: Final = 256  # closed questions that are kept; the audit log has all
CLOSED_MS_MAX: Final = 30 * 24 * 3_600_000
ID_BYTES: Final = 8
WITHDRAWN_MAX: Final = 32  # withdrawn questions of an agent per minute before it may not ask
QUEUED_TOLD_MAX: Final = 256  # tasks in the queue whose senders are told that they wait
PAUSE_S_MAX: Final = 5.0  # between two checks of the wall clock, which may jump
ERROR_PAUSE_S: Final = 1.0
CLOCK_CORRECTED: Final = "the clock was wrong when this was asked"
ONLY_THE_OWNER: Final = "only the owner of this node answers a deployment"
_DEPLOYER: Final = "deployments of "  # before a DID, in place of an agent that asks
_EVENTS: Final = {
    ApprovalState.PENDING: AuditEvent.ASKED,
    ApprovalState.APPROVED: AuditEvent.APPROVED,
    ApprovalState.USED: AuditEvent.CONSUMED,
    ApprovalState.DENIED: AuditEvent.DENIED,
    ApprovalState.EXPIRED: AuditEvent.EXPIRED,
    ApprovalState.WITHDRAWN: AuditEvent.WITHDRAWN,
}


def no_approval(id: str) -> NotFound:
    """Return the error for an unknown id. Old closed questions are deleted, too."""
    return NotFound(f"no approval {id!r} here", hint="akshi-node approvals list")


class ApprovalStore:
    """The table of questions. The caller opens the transaction for each write.

    A row has the canonical bytes of an `Approval`, and a few of its fields as columns for queries.
    A row that cannot be decoded never counts as an approval.
    """

    def __init__(self, database: Database) -> None:
        self._database = database

    def save(self, approval: Approval, *, asker: str = "") -> None:
        """Write the row of `approval`, whether it was there or not.

        `asker` is the name under which it counts, if that is not the agent's.
        """
        subject = approval.subject
        self._database.execute(
            "INSERT OR REPLACE INTO approvals VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
            (
                approval.id,
                approval.task_id,
                approval.number,
                asker or subject.agent,
                subject.capability.value,
                approval.state.value,
                int(approval.is_open),
                approval.expires_ms,
                approval.changed_ms,
                approval.encode(),
            ),
        )

    def get(self, id: str) -> Approval | None:
        """Return the question `id`, or None.

        Raises:
            MalformedApproval: the row cannot be decoded.
        """
        found = self._database.value("SELECT record FROM approvals WHERE id = ?", (id,))
        return None if found is None else Approval.decode(found)

    def readable(self, id: str) -> Approval | None:
        """Do the same as `get`, but return None if the row cannot be decoded."""
        found = self._read("SELECT record FROM approvals WHERE id = ?", (id,))
        return found[0] if found else None

    def called(self, prefix: str) -> list[str]:
        """Return at most two ids that begin with `prefix`; two mean that it is ambiguous."""
        rows = self._database.rows(
            "SELECT id FROM approvals WHERE id >= ? AND id < ? ORDER BY id LIMIT 2",
            (prefix, prefix + "\x7f"),
        )
        return [id for (id,) in rows]

    def last_of_call(self, task_id: bytes, number: int) -> Approval | None:
        """Return the newest question of a host call, or None.

        Raises:
            MalformedApproval: the row cannot be decoded.
        """
        found = self._database.value(
            "SELECT record FROM approvals WHERE task_id = ? AND number = ?"
            # Questions that a wrong clock dated in the future are withdrawn. Sort them last.
            " ORDER BY standing = 'withdrawn', changed_ms DESC, is_open DESC LIMIT 1",
            (task_id, number),
        )
        return None if found is None else Approval.decode(found)

    def open_of_task(self, task_id: bytes) -> list[Approval]:
        return self._read("SELECT record FROM approvals WHERE task_id = ? AND is_open", (task_id,))

    def open(self) -> list[Approval]:
        """Return the questions that are pending or approved but unused, next to expire first."""
        return self._read("SELECT record FROM approvals WHERE is_open ORDER BY expires_ms, id", ())

    def overdue(self, now_ms: int) -> list[Approval]:
        """Return the open questions that have expired."""
        return self._read(
            "SELECT record FROM approvals WHERE is_open AND expires_ms <= ?", (now_ms,)
        )

    def closed(self, *, limit: int) -> list[Approval]:
        """Return the last `limit` closed questions, newest first."""
        return self._read(
            "SELECT record FROM approvals WHERE NOT is_open ORDER BY changed_ms DESC LIMIT ?",
            (limit,),
        )

    def close_unreadable(self, now_ms: int) -> None:
        """Close expired rows that cannot be decoded, or they would stay open forever."""
        self._database.execute(
            "UPDATE approvals SET is_open = 0 WHERE is_open AND expires_ms <= ?", (now_ms,)
        )

    def next_expiry_ms(self) -> int | None:
        found: int | None = self._database.value(
            "SELECT MIN(expires_ms) FROM approvals WHERE is_open"
        )
        return found

    def count_open(self, agent: str) -> int:
        """Return the number of open questions of `agent`."""
        count: int = self._database.value(
            "SELECT COUNT(*) FROM approvals WHERE agent = ? AND is_open", (agent,)
        )
        return count

    def denied_ms(self, agent: str, capability: str, *, now_ms: int) -> list[int]:
        """Return the times of denials for this capability since the last approval."""
        rows = self._database.rows(
            "SELECT standing, changed_ms FROM approvals WHERE agent = ?"
            " AND changed_ms > ? AND capability = ? ORDER BY changed_ms DESC",
            (agent, now_ms - MEMORY_MS, capability),
        )
        denied: list[int] = []
        for state, changed_ms in rows:
            if state in {ApprovalState.APPROVED.value, ApprovalState.USED.value}:
                break
            if state == ApprovalState.DENIED.value:
                denied.append(changed_ms)
        return denied

    def count_withdrawn(self, agent: str, *, since_ms: int) -> int:
        """Return the number of questions of `agent` that were withdrawn since `since_ms`."""
        count: int = self._database.value(
            "SELECT COUNT(*) FROM approvals WHERE agent = ? AND NOT is_open AND changed_ms > ?"
            " AND standing = ?",
            (agent, since_ms, ApprovalState.WITHDRAWN.value),
        )
        return count

    def high_ms(self) -> int:
        """Return the newest time in the table."""
        found: int | None = self._database.value("SELECT MAX(changed_ms) FROM approvals")
        return found or 0

    def prune(self, agent: str, *, now_ms: int) -> None:
        """Delete closed questions of `agent` that are too old or too many."""
        self._database.execute(
            "DELETE FROM approvals WHERE agent = ?1 AND NOT is_open AND (changed_ms < ?2 OR id IN"
            " (SELECT id FROM approvals WHERE agent = ?1 AND NOT is_open"
            " ORDER BY changed_ms DESC LIMIT -1 OFFSET ?3))",
            (agent, now_ms - CLOSED_MS_MAX, CLOSED_PER_AGENT_MAX),
        )

    def erase(self, task_id: bytes, *, now_ms: int) -> None:
        """Delete the closed questions of a task, except those that WITHDRAWN_MAX still counts."""
        self._database.execute(
            "DELETE FROM approvals WHERE task_id = ? AND NOT is_open"
            " AND NOT (standing = ? AND changed_ms > ?)",
            (task_id, ApprovalState.WITHDRAWN.value, now_ms - 60_000),
        )

    def check(self) -> list[str]:
        """Return one line for every row that cannot be decoded or contradicts its columns."""
        wrong: list[str] = []
        if not self._database.has_table("approvals"):
            return wrong
        for id, state, data in self._database.execute(
            "SELECT id, standing, record FROM approvals ORDER BY id"
        ):
            try:
                approval = Approval.decode(data)
            except MalformedApproval as malformed:
                wrong.append(f"approval {id} cannot be read: {malformed.why}")
                continue
            if (approval.id, approval.state.value) != (id, state):
                wrong.append(f"approval {id} is not what its row says")
        return wrong

    def _read(self, sql: str, params: Iterable[object]) -> list[Approval]:
        """Return the rows that can be decoded; `check` reports the others."""
        found: list[Approval] = []
        for (data,) in self._database.rows(sql, tuple(params)):
            try:
                found.append(Approval.decode(data))
            except MalformedApproval:
                continue
        return found


@dataclass(eq=False, repr=False)
class LocalApprovals:
    """The `ApprovalPort` of this node: the questions of its agents."""

    database: Database  # has the rows; each change commits together with its audit record
    audit: AuditPort  # records each change
    _: KW_ONLY
    me: str  # the DID of this node
    clock: SteadyClock  # never goes back
    entitled: Callable[[str], bool]  # whether a DID is an operator now; this node always is
    draw: Callable[[int], bytes]  # the node's source of randomness
    wake: Callable[[bytes], None] = lambda _: None  # as `ParkedTasks.wake`, with a call's nonce
    is_owner: Callable[[str], bool] = lambda _: False  # this node, or a device that votes for it

    def __post_init__(self) -> None:
        self.table = ApprovalStore(self.database)
        self.queue = queue.QuestionQueue(self.database)
        self._waiting: dict[str, trio.Event] = {}
        self._queued: dict[bytes, trio.Event] = {}  # by nonce
        self._changed = Signal()
        self._listeners: list[Callable[[Approval], object]] = []
        self._used: set[str] = set()  # ids that `run` has not yet reported to the listeners

    def listen(self, listener: Callable[[Approval], object]) -> None:
        """Call `listener` after each committed change. It must not raise."""
        self._listeners.append(listener)

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Close questions when they expire, and report those that were used, until cancelled."""
        task_status.started()
        while True:
            try:
                self._report_used()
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
        """Ask `question`, and wait for the answer. Cancelling leaves the question open.

        Raises:
            PortRefused: the question cannot be asked.
            AuditUnavailable: the question could not be recorded, so nobody was asked.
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
        """Return the id of the question, after its time in the queue."""
        nonce = question.subject.nonce
        while True:
            with refuse_without_storage():
                found = self._find_or_begin(question)
            if found is not None:
                return found
            called = self._queued[nonce] = trio.Event()
            try:
                await called.wait()
            finally:
                self._queued.pop(nonce, None)

    def has_asked(self, task_id: bytes, number: int) -> bool:
        """Return whether a call has a question that waits, or an answer that it has not used."""
        try:
            last = self.table.last_of_call(task_id, number)
        except (MalformedApproval, StorageUnavailable):
            return True  # asking again tells the agent what is wrong
        return last is not None and last.state not in {ApprovalState.USED, ApprovalState.WITHDRAWN}

    def consume(self, approval: str, subject: bytes, *, now_ms: int) -> None:
        """Use up `approval` for `subject` in the open transaction.

        Raises:
            PortRefused: the approval is missing, expired, used already, or for another subject.
            AuditUnavailable: the use could not be written down.
        """
        with refuse_without_storage(), self.database.transaction(fsync=True):
            row = self._readable(approval)
            if row is None:
                raise _denied("there is no such approval")
            if _is_ahead(row, self.clock.ms()):
                why = f"approval_timeout: {CLOCK_CORRECTED}"
                raise PortRefused(FaultCode.APPROVAL_TIMEOUT, why)
            try:
                used = row.used(subject=subject, now_ms=max(now_ms, self.clock.ms()))
            except ApprovalClosed as closed:
                if closed.state == ApprovalState.EXPIRED.value:
                    why = "approval_timeout: it expired before it was used"
                    raise PortRefused(FaultCode.APPROVAL_TIMEOUT, why) from closed
                raise _denied(f"it is {closed.state}") from closed
            except ApprovalRefused as other:
                raise _denied("it was given for another request") from other
            if not all(self.entitled(vote.operator) for vote in used.votes):
                raise _denied("an operator who approved has since been removed")
            self._keep(used)
            self._used.add(approval)

    def withdraw(self, task_id: bytes, why: str) -> None:
        """Withdraw the open questions of a task. Call it outside of transactions."""
        with refuse_without_storage():
            if not (self.table.open_of_task(task_id) or self.queue.has_task(task_id)):
                return  # without waiting for the disk
        with refuse_without_storage(), self._changes() as changed:
            now_ms = self.clock.ms()
            self.queue.remove_task(task_id)
            for row in self.table.open_of_task(task_id):
                changed.append(self._keep(row.withdrawn(why, now_ms=now_ms)))

    # --- for people -------------------------------------------------------------------------------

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
        """Count the vote of `operator`. The caller has authenticated this DID.

        Args:
            id: the id of the question.
            operator: the DID of this node or of an operator in the configuration.
            approves: True to approve, False to deny.
            subject: the hash that the vote is bound to; None if the person has just seen the row.
            note: a message to the agent, escaped when it is shown.
            scope: the kind of call that the owner allows for always with this vote.

        Raises:
            NotFound: there is no such question.
            Denied: `operator` is not an operator of this node.
            ApprovalRefused: the vote cannot count.
            StoreError, AuditUnavailable: the vote could not be stored and does not count.
        """
        self.expire()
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
            # Drop the votes of people who are no operators any more.
            row = row.counting(self.entitled)
            self._refuse_second_yes(row, operator, approves=approves)
            after = row.voted(
                operator, approves=approves, subject=about, now_ms=self.clock.ms(), note=note
            )
            if scope:
                after = replace(after, always=bounded(scope))
            changed.append(self._keep(after))
        return after

    def _refuse_second_yes(self, row: Approval, operator: str, *, approves: bool) -> None:
        """Raise if the owner has approved on another device: a quorum counts people."""
        if not (approves and row.state is ApprovalState.PENDING and self.is_owner(operator)):
            return
        if any(vote.operator != operator and self.is_owner(vote.operator) for vote in row.votes):
            why = f"approval {row.id}: the owner has already approved; others must, too"
            raise ApprovalRefused(why, hint="akshi-node approvals show ID")

    def expire(self) -> None:
        """Close expired questions, and withdraw those that a wrong clock dated in the future."""
        now_ms = self.clock.ms()
        next_ms = self.table.next_expiry_ms()
        if next_ms is None:
            return
        ahead = [row for row in self.table.open() if _is_ahead(row, now_ms)]
        if now_ms < next_ms and not ahead:
            return
        with self._changes() as changed:
            changed += [self._keep(row.withdrawn(CLOCK_CORRECTED, now_ms=now_ms)) for row in ahead]
            changed += [self._keep(row.at(now_ms)) for row in self.table.overdue(now_ms)]
            self.table.close_unreadable(now_ms)

    def asking(self) -> list[bytes]:
        """Return the tasks whose question is pending, and the first of those in the queue."""
        rows = self.database.rows(
            "SELECT task_id FROM approvals WHERE is_open AND standing = ?",
            (ApprovalState.PENDING.value,),
        )
        return [task_id for (task_id,) in rows] + self.queue.first_tasks(QUEUED_TOLD_MAX)

    def now_ms(self) -> int:
        return self.clock.ms()

    # --- inside -----------------------------------------------------------------------------------

    def _find_or_begin(self, question: Question) -> str | TooMany | None:
        """Return the id of the existing row for `question`, or of a new one; None if it waits."""
        agent = question.subject.agent
        capability = question.subject.capability.value
        asker = self._asker(question.subject)
        with self._changes(durable=False) as changed:
            now_ms = self.clock.ms()
            try:
                last = self.table.last_of_call(question.task_id, question.number)
            except MalformedApproval as malformed:
                raise _denied(f"what was asked before cannot be read: {malformed.why}") from None
            if last is not None and not _is_void(last):
                if last.subject.hash == question.subject.hash:
                    return last.id
                if last.is_open:
                    why = "the call or the configuration has changed"
                    changed.append(self._keep(last.withdrawn(why, now_ms=now_ms)))
            nonce = question.subject.nonce
            why_not = self._why_not(asker, capability, now_ms)
            is_called = self.queue.is_called(nonce)
            if why_not is not None and is_called is None:
                return TooMany(why_not)
            is_next = is_called or not self.queue.has(asker)
            if why_not or not is_next or self.table.count_open(asker) >= PENDING_PER_AGENT_MAX:
                self.queue.add(nonce, question.task_id, asker=asker, capability=capability)
                self._changed.notify()
                return None
            self.queue.remove(nonce)
            self.table.prune(asker, now_ms=now_ms)
            id = f"apr-{self.draw(ID_BYTES).hex()}"
            approval = Approval.asked(id, question, now_ms=now_ms)
            changed.append(self._keep(approval))
        self._changed.notify()  # this question may be the next to expire
        log.warning(
            "approval.asked",
            approval=id,
            agent=agent,
            what=approval.summary,
            tier=approval.risk.tier.value,
            expires_s=question.timeout_s,
            hint=f"akshi-node approvals show {id}",
        )
        return id

    def _why_not(self, asker: str, capability: str, now_ms: int) -> str | None:
        """Return why `asker` must pause before its next question, or None."""
        if asker.startswith(_DEPLOYER):  # it has its own limit; a corrected package need not pause
            return None
        # Whoever sends tasks and takes them back must not fill people's screens.
        if self.table.count_withdrawn(asker, since_ms=now_ms - 60_000) >= WITHDRAWN_MAX:
            return f"{WITHDRAWN_MAX} questions were withdrawn within a minute"
        denied_ms = self.table.denied_ms(asker, capability, now_ms=now_ms)
        return question_limit(denied_ms=denied_ms, now_ms=now_ms)

    def _report_used(self) -> None:
        """Report each use that was committed. `consume` cannot: its caller may still roll back."""
        for id in list(self._used):
            row = self.table.readable(id)
            if row is not None and row.state is ApprovalState.USED:
                for listener in self._listeners:
                    listener(row)
            self._used.discard(id)

    def _call_queued(self) -> None:
        """Wake the calls in the queue for which there is room."""
        now_ms = self.clock.ms()
        for asker in self.queue.askers():
            room = PENDING_PER_AGENT_MAX - self.table.count_open(asker)
            nonces = [
                nonce
                for nonce, capability in self.queue.next_of(asker, room, now_ms=now_ms)
                if self._why_not(asker, capability, now_ms) is None
            ]
            for nonce in nonces:
                with self.database.transaction():
                    self.queue.call(nonce, now_ms=now_ms)
                    self.wake(nonce)
                if (called := self._queued.get(nonce)) is not None:
                    called.set()

    @contextlib.contextmanager
    def _changes(self, *, durable: bool = True) -> Iterator[list[Approval]]:
        """Open a transaction, and report the approvals in the list after its commit.

        Only answers are `durable`: the agent asks again if a power cut loses a question.
        """
        changed: list[Approval] = []
        with self.database.transaction(fsync=durable):
            yield changed
        for approval in changed:
            self._notify(approval)

    def _keep(self, approval: Approval) -> Approval:
        """Save a row with the record of its step."""
        self.table.save(approval, asker=self._asker(approval.subject))
        self.audit.record(_record(approval))
        if approval.state is not ApprovalState.PENDING:
            self.wake(approval.subject.nonce)
            self._changed.notify()  # the queue may move
        return approval

    def _asker(self, subject: Subject) -> str:
        """Return the name under which a question counts.

        Others' work keeps no question of the owner's own work back.
        """
        if subject.is_deployment:
            return _DEPLOYER + subject.originator
        is_owners = subject.originator == self.me and not client_in(subject.chain)
        return subject.agent if is_owners else f"{subject.agent} for others"

    def _notify(self, approval: Approval) -> None:
        if approval.state is not ApprovalState.PENDING:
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
    """Return whether the call of `approval` needs a new question, as a lost prompt does."""
    is_prompt = approval.subject.capability is Capability.INFERENCE
    is_used = approval.state is ApprovalState.USED
    return approval.state is ApprovalState.WITHDRAWN or (is_prompt and is_used)


def _is_ahead(approval: Approval, now_ms: int) -> bool:
    return approval.asked_ms - now_ms > CORRECTION_MS


def _record(approval: Approval) -> AuditRecord:
    """Return the audit record of the last change of `approval`."""
    subject = approval.subject
    risk = approval.risk
    facts = [("subject", approval.id), ("hash", subject.hash.hex())]
    event = _EVENTS[approval.state]
    detail = approval.summary
    if approval.state is ApprovalState.PENDING and approval.votes:
        event = AuditEvent.APPROVED  # one of several necessary votes
        facts.append(("votes", f"{len(approval.votes)} of {approval.quorum}"))
    if event is AuditEvent.ASKED:
        facts += risk.facts()
        facts += [("why", why_of(approval))] if approval.objection else []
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
