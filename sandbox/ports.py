"""Ports: the interfaces through which the sandbox uses the rest of the node.

Each capability module declares its own port. Synchronous methods run on the event loop and must not
block. A failing method raises `PortRefused(code, why)`, and the guest receives the reason. Unless
the code is `unknown`, that guarantees that nothing was changed or sent. `stop_reason` is called
before sending and while receiving; if it returns a reason, stop immediately.

*In the open transaction* means that the sandbox has entered `CallMemory.transaction()`. The
method's changes are committed or rolled back together with the call's stored result and audit
record. Messages to other nodes are sent after the commit.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, Protocol

from identity.trust import Scope
from sandbox.agent_spec import AgentSpec
from sandbox.audit import AuditRecord
from sandbox.capabilities.a2a import DelegationPort, TaskPort
from sandbox.capabilities.blobs import BlobPort
from sandbox.capabilities.confirmations import ConfirmationPort
from sandbox.capabilities.conversation import ConversationPort
from sandbox.capabilities.database import DatabasePort
from sandbox.capabilities.entries import ConsumerPort
from sandbox.capabilities.events import EventPort
from sandbox.capabilities.http_fetch import HttpPort
from sandbox.capabilities.inference.ask_model import ModelPort
from sandbox.capabilities.journal import JournalPort
from sandbox.capabilities.labels import LabelPort
from sandbox.capabilities.mcp import ToolPort
from sandbox.capabilities.on_cancel import OnCancelPort
from sandbox.capabilities.reader import ReaderPort
from sandbox.capabilities.records import RecordPort
from sandbox.capabilities.reserved_urls import CORE_ROUTES, Routes
from sandbox.capabilities.spend import SpendPort
from sandbox.capabilities.steps import StepPort
from sandbox.errors import Fault
from sandbox.pacing.spans import OFF, Tracer
from sandbox.rules.approvals import Decision, Question, Vote
from sandbox.rules.budget import Money
from sandbox.rules.endpoint import Url
from sandbox.rules.labels import Label, OfferedCall, OfferPurpose
from sandbox.rules.permissions import Permissions
from sandbox.rules.secrets import Injection, Redactor

if TYPE_CHECKING:
    from sandbox.pacing.drain import OpenActs


def _open_acts() -> OpenActs:
    from sandbox.pacing.drain import OpenActs  # lazy, so that commands need not load trio

    return OpenActs()


# Numbers for `CallMemory.set_in_doubt` whose effect depends on how the task ends. See `is_in_doubt`
# in `sync/tasks/running.py`.
FINISHED_SQL = -20
AT_SERVER = -21


@dataclass(frozen=True, slots=True)
class RememberedAnswer:
    """A host call's stored result, for replay. The storage layer does not interpret its fields."""

    request_hash: bytes
    answer: bytes


@dataclass(frozen=True, slots=True)
class TaskRun:
    """An accepted task that an agent will run.

    Attributes:
        id: The 32-byte ID of the task's envelope.
        sender: The direct sender, `did:key:…` or `did:key:…/agent`.
        originator: The DID (or DID/agent) that started the chain. Originators do not share workers.
        chain: The delegation hops (`did:key:…/agent`), oldest first, excluding this agent.
        message_json: The A2A Message.
        expires_ms: The Unix time after which the task may neither run nor wait.
        scope: The sender's limit on what the task may use, or None.
        principal: Who the task is for (see `principal_of`). Empty means the sender.
        allows_large_uploads: False for a task started before release 0.5, whose replay depends on
            HTTP request bodies over 512 KiB being refused.
        numbers_logs: True for a task that began before release 0.13, whose logs and progress have
            numbers in its replay log in tier 1.
        is_attended: The owner sent the message from a chat that shows confirmations, on this node
            or an unrestricted full device.
        lock_ms: How long an attempt may hold the agent's database lock, or None for no limit.
        received_ms: The Unix time at which this node stored the task.
    """

    id: bytes
    agent: str
    sender: str
    originator: str
    chain: tuple[str, ...]
    message_json: str
    expires_ms: int
    scope: Scope | None = None
    principal: str = ""
    allows_large_uploads: bool = True
    numbers_logs: bool = field(default=False, kw_only=True)
    is_attended: bool = False
    lock_ms: int | None = None
    received_ms: int = 0


@dataclass(frozen=True, slots=True)
class AttemptCompleted:
    """The guest returned a result. `trace` optionally records its host calls."""

    parts_json: str
    trace: bytes | None = field(default=None, compare=False, repr=False)


@dataclass(frozen=True, slots=True)
class AttemptFailed:
    """The attempt failed. docs/spec/agent-abi.md lists the codes.

    Attributes:
        is_bug: The agent has reported an error that it did not choose.
        pauses: The task stays open until its owner resumes it.
    """

    code: str
    why: str
    trace: bytes | None = field(default=None, compare=False, repr=False)
    is_bug: bool = field(default=False, compare=False)
    pauses: bool = False


@dataclass(frozen=True, slots=True)
class AttemptCancelled:
    """The task was cancelled before it had a result."""


@dataclass(frozen=True, slots=True)
class AttemptInterrupted:
    """The outcome of a task that a node shutdown or an agent restart interrupted.

    The task is retried when the agent next runs.
    """

    why: str


@dataclass(frozen=True, slots=True)
class AttemptParked:
    """The outcome of a task that was suspended to wait, freeing its worker process.

    The task runs again, as a new attempt, when it is woken.
    """


@dataclass(frozen=True, slots=True)
class AttemptPutBack:
    """The outcome of a task that has done nothing, and must wait for its turn in the node's queue.

    Its agent had taken many tasks ahead, which then turned out not to be short.
    """


Outcome = (
    AttemptCompleted
    | AttemptFailed
    | AttemptCancelled
    | AttemptInterrupted
    | AttemptParked
    | AttemptPutBack
)


@dataclass(frozen=True, slots=True)
class EndedTask:
    """An outgoing task that has ended; `task_json` is its A2A Task with state and artifacts."""

    id: str
    task_json: str


class RunTerms(NamedTuple):
    """What applies to a task because a schedule started it.

    Attributes:
        timezone: The schedule's time zone, or "" if it has none.
        wait_until_ms: Until when a prompt waits for a model that is unreachable.
        typed_urls: The URLs that the owner typed when they asked for the schedule.
    """

    timezone: str
    wait_until_ms: int
    typed_urls: str = ""


class CallMemory(Protocol):
    """Stores the results of an agent's calls to the node, so a retried task can replay them.

    They are only kept until the task ends.
    """

    def transaction(self, *, durable: bool = False) -> AbstractContextManager[None]:
        """Commit the block's changes atomically. If `durable`, the caller then awaits `flushed`."""

    async def flushed(self) -> None:
        """Wait until all commits so far have been fsynced."""

    def recall(self, task_id: bytes, number: int) -> RememberedAnswer | None: ...

    def remember(
        self, task_id: bytes, number: int, request_hash: bytes, answer: bytes, *, lasts: bool = True
    ) -> None:
        """Store a call's result in the open transaction, at most once per call number."""

    async def rewind(self, task_id: bytes) -> int:
        """Forget the calls after the last one that `lasts`, with their staged journal entries.

        Return the number of the last remaining call, or -1.
        """

    def empty(
        self, task_id: bytes, numbers: Iterable[int], request_hash: bytes, answer: bytes
    ) -> None:
        """Overwrite stored calls in the open transaction. They keep their numbers and doubts."""

    def set_in_doubt(self, task_id: bytes, number: int, *, is_in_doubt: bool) -> None:
        """Record, in the open transaction, whether an irreversible call's outcome is unknown."""

    def has_doubt(self, task_id: bytes, number: int) -> bool:
        """Return what `set_in_doubt` has last recorded for `number`."""

    def drop_staged(self, task_id: bytes, numbers: Iterable[int]) -> None:
        """In the open transaction, discard the journal entries that these calls have staged."""

    def may_have_run(self, task_id: bytes) -> bool:
        """Return whether a restored backup may lack some of the task's calls."""

    def must_ask_again(self, task_id: bytes) -> bool:
        """Return whether the task `may_have_run`, and `allow_changes` has not been called since."""

    def allow_changes(self, task_id: bytes) -> None:
        """Record, in the open transaction, that a user has approved a change of such a task."""

    def conclude(self, task_id: bytes, number: int, answer: bytes) -> None:
        """Replace the stored result of the task's host call `number`, in the open transaction."""

    @property
    def has_crash_suspects(self) -> bool:
        """Whether any unfinished task was running when the node crashed."""

    def began(self, task_id: bytes) -> None:
        """Record the start of an attempt, in its own transaction.

        If the node crashes repeatedly during a task, the task is paused for the operator.
        """


class PausePort(Protocol):
    """Stores what decides whether an error pauses a task. The methods raise PortRefused.

    Each one that writes joins the open transaction, if there is one.
    """

    def qualify(self, task_id: bytes) -> None:
        """Let an error pause the task from now on, because it asks for a decision or an event."""

    def note_wait(self, task_id: bytes, *, began_ms: int, ended_ms: int) -> None:
        """Add to the time that the task has waited, which qualifies it too."""

    def may_pause(self, task_id: bytes) -> bool:
        """Return whether the task is qualified, is not a consumer's, and has no unknown outcome."""

    def has_error(self, task_id: bytes) -> bool:
        """Return whether an error has paused the task, and no code has got past its log since."""

    def last_call(self, task_id: bytes) -> int:
        """Return the number of the task's last stored call, or -1."""

    async def forget_after(self, task_id: bytes, number: int) -> None:
        """Forget the calls after `number`, with their staged journal entries."""

    def adopt_current_code(self, task_id: bytes) -> None:
        """Delete the task's error, and release it from the code that it began with."""


class ParkingPort(Protocol):
    """Stores parked tasks: those that are suspended while they wait, without a worker process.

    Each method writes in the open database transaction.
    """

    def park(
        self, task_id: bytes, *, keys: Iterable[bytes], until_ms: int | None, why: str
    ) -> None:
        """Suspend the task until an event identified by one of `keys` occurs.

        If `until_ms` is given, the task also resumes at that Unix time.
        """

    def rest(self, task_id: bytes, *, is_for_person: bool) -> None:
        """Mark the task as waiting, so that it is not blamed if the node crashes during the wait.

        `is_for_person` means that the task is waiting for a user. If it is false, `akshi-node stop`
        pauses the task as if it were running.
        """

    def note_turn(self, agent: str, task_id: bytes) -> None:
        """Record that the task has read the agent's database or journal.

        After a restart it must run before the agent's other tasks, which could change that data.
        """


class CleanupPort(Protocol):
    """The stored state of the tasks that clean up after a cancellation or an expiry."""

    def expiry_of(self, task_id: bytes) -> int | None:
        """Return the task's new expiry if its cleanup is due, or else None."""

    def has_lost_subtask(self, task_id: bytes) -> bool:
        """Return whether one of the task's subtasks was cancelled, and has not completed."""

    def note_cleaned_up(self, task_id: bytes) -> None:
        """Note that the task's code has nothing left to do. Its outcome then stores that."""


class AuditPort(Protocol):
    """The node's audit log."""

    def record(self, record: AuditRecord) -> None:
        """Store `record`, in the open transaction if there is one.

        Raises:
            AuditUnavailable: The record was not stored, so the action must not proceed.
        """


@dataclass(frozen=True, slots=True)
class ModuleProblem:
    """Why a component may not run as an agent, with a hint on how to fix it."""

    why: str
    hint: str = ""


class ModulePort(Protocol):
    """Tracks which component the owner has approved for each agent."""

    def changed(self, spec: AgentSpec, cid: str) -> ModuleProblem | None:
        """Return why the agent may not run the code whose content ID is `cid`, or None if it may.

        Any code is accepted if none has been approved or pinned for this agent yet.

        Raises:
            AuditUnavailable: The approvals cannot be read.
        """

    def problem(self, spec: AgentSpec, cid: str) -> ModuleProblem | None:
        """Return why the component `cid` may not run as this agent, or None if it may.

        Unlike `changed`, this also approves the component if no code has been approved or pinned
        for this agent yet.

        Raises:
            AuditUnavailable: The new approval could not be recorded.
        """

    def fallback_cid(self, spec: AgentSpec) -> str | None:
        """Return the approved CID, if its stored copy may stand in for the agent's own files.

        Raises:
            AuditUnavailable: The approvals cannot be read.
        """

    def approve(self, agent: str, cid: str) -> None:
        """Approve this component as the only one that may run as `agent`.

        Raises:
            AuditUnavailable: the approval could not be recorded, and nothing has changed.
        """


class GuestLog(Protocol):
    """The node's structured log, as used for agents' output and activity."""

    def log_guest_line(self, *, agent: str, task_id: bytes, level: str, text: str) -> None: ...

    def warn_once(self, agent: str, task_id: bytes, text: str) -> None:
        """Log a warning, unless the agent's log has had the same `text` since its last reload."""

    def guest_called(
        self, *, agent: str, task_id: bytes, function: str, target: str, fault: Fault | None
    ) -> None:
        """Log a host call that needed a capability, with its fault if it failed."""

    def note(self, event: str, **facts: object) -> None:
        """Log a supervisor event for the operator, such as `agent.violation`."""


Grants = tuple[tuple[str, Money | None], ...]
StopCheck = Callable[[], str | None]


class ApprovalPort(Protocol):
    """Requests and tracks human approval of host calls."""

    async def ask(self, question: Question) -> Decision:
        """Request approval and wait for the decision. Cancelling leaves the request open."""

    def has_asked(self, task_id: bytes, number: int) -> bool:
        """Return whether a call has a pending approval request or an unused decision."""

    def consume(self, approval: str, subject: bytes, *, now_ms: int) -> None:
        """Mark an approval as used, in the open transaction.

        `subject` is the hash of the action that is about to run.

        Raises:
            PortRefused: It is not approved, expired, already used, or for a different action.
        """

    def withdraw(self, task_id: bytes, why: str) -> None:
        """Withdraw a task's pending approval requests."""

    def withdraw_call(self, task_id: bytes, number: int, why: str) -> None:
        """Withdraw one call's request, whether it is queued, pending, or approved but unused."""

    def has_unused(self, task_id: bytes, number: int) -> bool:
        """Return whether a call is queued, or has a request in any state other than `used`.

        A decision does not count, because a replay must never replace it.
        """

    def votes_of(self, task_id: bytes, number: int) -> Sequence[Vote]:
        """Return the votes on the call's approved decision. Raises PortRefused."""


class SecretsPort(Protocol):
    """Access to the node's secrets, which agents can use but never see.

    Each secret is bound to endpoints, and is added to a request just before the request is sent.
    """

    def names_for(self, agent: str, url: Url, method: str) -> tuple[str, ...]:
        """Return the names of the secrets that would be injected into this request."""

    def injections(
        self, agent: str, url: Url, method: str, *, are_sent: bool = True
    ) -> tuple[Injection, ...]:
        """Return the secret-bearing headers to add to an HTTP request that has passed all checks.

        The use of each secret is recorded in the audit log. To skip that, pass `are_sent=False`
        when you only need to check whether a secret's value has changed.
        """

    async def leaks(self, agent: str, *texts: bytes, are_sent: bool = True) -> str | None:
        """Scan `texts` for the node's secrets, and return the name of one that occurs, or None.

        Weak secrets, such as short passwords, are never returned: if the call were refused, an
        agent would learn that it had guessed one. Such a match is only recorded in the audit log,
        and only if `are_sent` is true, meaning that `texts` are being sent to a server. Up to
        `SEARCHED_BYTES` are scanned without yielding to the event loop.
        """

    def has_secret_for(self, url: Url) -> bool:
        """Return whether the node adds a secret to any kind of request to the server at `url`.

        Such a server could store the secret, and return it for another path, method or agent.
        """

    def redactor(self, agent: str, *urls: Url) -> Redactor:
        """Return a redactor that removes the node's secrets from one response from `urls`.

        Raises:
            PortRefused: Too many earlier responses to `agent` contained secrets, so the agent must
                not receive this response.
        """


class PermissionsPort(Protocol):
    """Looks up the permissions of the nodes that requested a task."""

    def permissions(self, run: TaskRun) -> tuple[Permissions, ...]:
        """Return the permissions of each party, such as a peer or API client, that limits `run`.

        The result is empty for a task that this node's owner requested without restrictions.
        """

    def is_owner(self, run: TaskRun) -> bool:
        """Return whether the owner sent `run`, from this node or another of their devices."""

    def scope_of(
        self, agent: str, originator: str, chain: tuple[str, ...], scope: Scope | None, /
    ) -> Scope | None:
        """Return `scope` narrowed to the permissions of a task's senders, or None for no limit."""


class DevicePort(Protocol):
    """Looks up the members of the owner's device group."""

    def role_of(self, key: bytes) -> str:
        """Return the role of the peer `key`, or "" if it is not a member."""

    def is_unrestricted(self, key: bytes) -> bool:
        """Return whether the peer `key` is a full device with all the rights of that role."""


class OfferUsePort(Protocol):
    """Tracks the use of offers, which are calls that need no approval; see `OfferedCall`."""

    def begin_turn(self, task: TaskRun) -> None:
        """Record the owner's words in a new task, if they sent it directly."""

    def unused(self, task_id: bytes, purpose: OfferPurpose) -> list[OfferedCall]:
        """Return the offers that the task has not used."""

    def use(self, task_id: bytes, offer: OfferedCall, number: int) -> None:
        """Mark an offer as used by the call `number`. Raises PortRefused unless it is unused."""

    def is_used_by(self, task_id: bytes, offer: OfferedCall, number: int) -> bool:
        """Return whether the call `number` has used `offer`."""


class OpenWorkspace(Protocol):
    """A conversation's workspace, while a task is using it."""

    @property
    def label(self) -> Label | None:
        """The untrusted and private sources that the workspace's tasks have read.

        None if that was not tracked for one of the tasks.
        """

    def keep_label(self, label: Label | None) -> None:
        """Store `label` as the record of the untrusted and private data in the workspace."""


class WorkspacePort(Protocol):
    """Manages the per-conversation directories of agents that have a `workspace`."""

    def find(self, task: TaskRun) -> tuple[Path, int]:
        """Return the task's workspace directory and its sequence number.

        Within a conversation, tasks with lower numbers run first.
        """

    def open(self, task: TaskRun, spec: AgentSpec) -> AbstractAsyncContextManager[OpenWorkspace]:
        """Create the task's workspace if needed, and protect it from removal during the block."""


@dataclass(slots=True)
class Ports:
    """The node services that host calls can use. Calls to a missing one fail as `unavailable`."""

    memory: CallMemory
    tasks: TaskPort
    journals: JournalPort
    audit: AuditPort
    log: GuestLog
    modules: ModulePort
    approvals: ApprovalPort | None = None
    spend: SpendPort | None = None
    http: HttpPort | None = None
    secrets: SecretsPort | None = None
    permissions: PermissionsPort | None = None
    tools: ToolPort | None = None
    databases: DatabasePort | None = None
    models: ModelPort | None = None
    blobs: BlobPort | None = None
    conversations: ConversationPort | None = None
    parking: ParkingPort | None = None
    on_cancel: OnCancelPort | None = None
    labels: LabelPort | None = None
    readers: ReaderPort | None = None
    workspaces: WorkspacePort | None = None
    steps: StepPort | None = None
    confirmations: ConfirmationPort | None = field(default=None, kw_only=True)
    pauses: PausePort | None = field(default=None, kw_only=True)
    cleanups: CleanupPort | None = field(default=None, kw_only=True)
    offers: OfferUsePort | None = field(default=None, kw_only=True)
    # Only the assistant uses the next six, and `sandbox/assistant/ports.py` has their types.
    assistant: object = field(default=None, kw_only=True)
    recall: object = field(default=None, kw_only=True)
    notes: object = field(default=None, kw_only=True)
    skills: object = field(default=None, kw_only=True)
    schedules: object = field(default=None, kw_only=True)
    schedule_changes: object = field(default=None, kw_only=True)
    delegations: DelegationPort | None = field(default=None, kw_only=True)
    devices: DevicePort | None = field(default=None, kw_only=True)
    run_terms: Callable[[bytes], RunTerms | None] | None = field(default=None, kw_only=True)
    consumers: ConsumerPort | None = field(default=None, kw_only=True)
    events: EventPort | None = field(default=None, kw_only=True)
    records: Callable[[], RecordPort] | None = field(default=None, kw_only=True)  # loads lazily
    routes: Routes = field(default=CORE_ROUTES, kw_only=True)
    tracer: Tracer = OFF
    acts: OpenActs = field(default_factory=_open_acts)
