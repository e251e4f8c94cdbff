"""The ports of `sandbox`: the interfaces that the node implements, as protocols.

The file of each capability declares its port. A method that is not `async` runs on the loop and
must not block. A method that fails raises `PortRefused(code, why)`; then it has changed and sent
nothing, unless the code is `unknown`, and the guest gets the reason. `still_allowed` is called
before bytes are sent and while they arrive; if it returns a text, this is the reason to stop
immediately.

*In the open transaction* means that the sandbox has entered `CallMemory.transaction()`: the changes
of the method are committed or rolled back together with the stored answer and the audit record of
the call. Messages to other nodes leave after the commit.
"""

from collections.abc import Callable, Iterable
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from identity.trust import Scope
from sandbox.agent_spec import AgentSpec
from sandbox.audit import AuditRecord
from sandbox.capabilities.a2a import TaskPort
from sandbox.capabilities.blobs import BlobPort
from sandbox.capabilities.conversation import ConversationPort
from sandbox.capabilities.database import DatabasePort
from sandbox.capabilities.http_fetch import HttpPort
from sandbox.capabilities.inference import ModelPort
from sandbox.capabilities.journal import JournalPort
from sandbox.capabilities.labels import LabelPort
from sandbox.capabilities.mcp import ToolPort
from sandbox.capabilities.on_cancel import OnCancelPort
from sandbox.capabilities.reader import ReaderPort
from sandbox.capabilities.spend import SpendPort
from sandbox.capabilities.steps import StepPort
from sandbox.errors import Fault
from sandbox.pacing.spans import OFF, Tracer
from sandbox.rules.approvals import Decision, Question
from sandbox.rules.budget import Money
from sandbox.rules.endpoint import Url
from sandbox.rules.labels import Label
from sandbox.rules.permissions import Permissions
from sandbox.rules.secrets import Injection, Redactor

if TYPE_CHECKING:
    from sandbox.pacing.drain import OpenActs


def _open_acts() -> "OpenActs":
    from sandbox.pacing.drain import OpenActs  # it loads trio, which commands do without

    return OpenActs()


@dataclass(frozen=True, slots=True)
class RememberedAnswer:
    """The stored answer to a host call. The port does not interpret its fields."""

    request_hash: bytes
    answer: bytes


@dataclass(frozen=True, slots=True)
class TaskRun:
    """A task that the node has accepted and that an agent will run.

    Attributes:
        id: the 32 bytes of the task's envelope.
        sender: the direct sender, `did:key:…` or `did:key:…/agent`.
        originator: the DID (or DID/agent) at the start of the chain; a worker is
            not shared between originators.
        chain: hops `did:key:…/agent`, oldest first, without the agent that runs it now.
        message_json: the A2A Message.
        expires_ms: wall clock; the task neither runs nor waits after this time.
        scope: the most that it may use, according to its sender; None: no limit.
        principal: whom the task is for, as `principal_of` returns it; empty: for the sender.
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


@dataclass(frozen=True, slots=True)
class AttemptCompleted:
    """The guest returned a JSON array of A2A parts. `trace` is as in `sandbox.gate`, or None."""

    parts_json: str
    trace: bytes | None = field(default=None, compare=False, repr=False)


@dataclass(frozen=True, slots=True)
class AttemptFailed:
    """The attempt failed. docs/spec/agent-abi.md lists the codes."""

    code: str
    why: str
    trace: bytes | None = field(default=None, compare=False, repr=False)


@dataclass(frozen=True, slots=True)
class AttemptCancelled:
    """The task was cancelled before it had a result."""


@dataclass(frozen=True, slots=True)
class AttemptInterrupted:
    """The node stops before the task has ended; another attempt follows after the next start."""

    why: str


@dataclass(frozen=True, slots=True)
class AttemptParked:
    """The task waits as a row of the `ParkingPort`; another attempt follows when it is woken."""


Outcome = AttemptCompleted | AttemptFailed | AttemptCancelled | AttemptInterrupted | AttemptParked


@dataclass(frozen=True, slots=True)
class EndedTask:
    """An outgoing task that has ended; `task_json` is its A2A Task with state and artifacts."""

    id: str
    task_json: str


class CallMemory(Protocol):
    """The stored answers to host calls of unfinished tasks. The node deletes them with the task."""

    def transaction(self, *, durable: bool = False) -> AbstractContextManager[None]:
        """Commit all changes in the block together; `durable`: the caller then calls `flushed`."""

    async def flushed(self) -> None:
        """Return when all commits so far survive a power cut."""

    def recall(self, task_id: bytes, number: int) -> RememberedAnswer | None: ...

    def remember(self, task_id: bytes, number: int, request_hash: bytes, answer: bytes) -> None:
        """Store an answer in the open transaction, at most once for each call number of a task."""

    def conclude(self, task_id: bytes, number: int, answer: bytes) -> None:
        """Replace the stored answer by `answer`, in the open transaction."""

    @property
    def has_suspects(self) -> bool:
        """Return True if the node crashed during a task that has not ended yet."""

    def began(self, task_id: bytes) -> None:
        """Store that an attempt begins, in a separate transaction.

        If the node dies repeatedly during a task, the task waits for a person.
        """


class ParkingPort(Protocol):
    """The tasks that wait long. Each method writes in the open transaction."""

    def park(
        self, task_id: bytes, *, keys: Iterable[bytes], until_ms: int | None, why: str
    ) -> None:
        """Store that the task runs again when a key is woken, or at `until_ms`."""

    def rest(self, task_id: bytes, *, is_for_person: bool) -> None:
        """Store that the task only waits: until `CallMemory.began`, no crash counts against it.

        `akshi-node stop` holds it like a running task, unless it waits for a person.
        """

    def note_turn(self, agent: str, task_id: bytes) -> None:
        """Store that the task has read the agent's data, and runs first after a restart."""


class AuditPort(Protocol):
    """The node's audit log."""

    def record(self, record: AuditRecord) -> None:
        """Store `record`, in the open transaction if there is one.

        Raises:
            AuditUnavailable: the record was not stored, so its act must not happen.
        """


@dataclass(frozen=True, slots=True)
class ModuleProblem:
    """The reason why a component may not run as an agent, and a command that helps."""

    why: str
    hint: str = ""


class ModulePort(Protocol):
    """The approved component of each agent."""

    def changed(self, spec: AgentSpec, cid: str) -> ModuleProblem | None:
        """Return the reason to refuse this component; None if it is approved, or the first one.

        Raises:
            AuditUnavailable: the approvals cannot be read.
        """

    def problem(self, spec: AgentSpec, cid: str) -> ModuleProblem | None:
        """Do as `changed`, but also approve the component if it is the first of its name.

        Raises:
            AuditUnavailable: it is new, and its approval could not be recorded.
        """

    def approve(self, agent: str, cid: str) -> None:
        """Approve this component as the only one that may run as `agent`.

        Raises:
            AuditUnavailable: the approval could not be recorded, and nothing has changed.
        """


class GuestLog(Protocol):
    """The node's structured log, for lines of agents."""

    def log_guest_line(self, *, agent: str, task_id: bytes, level: str, text: str) -> None: ...

    def guest_called(
        self, *, agent: str, task_id: bytes, function: str, target: str, fault: Fault | None
    ) -> None:
        """Keep a host call that needed a capability, with what was refused."""

    def note(self, event: str, **facts: object) -> None:
        """Log an event of the supervisor for the operator, such as `agent.violation`."""


Grants = tuple[tuple[str, Money | None], ...]
StillAllowed = Callable[[], str | None]


class ApprovalPort(Protocol):
    """Approvals by people."""

    async def ask(self, question: Question) -> Decision:
        """Wait for the answer. If this is cancelled, the question stays open."""

    def has_asked(self, task_id: bytes, number: int) -> bool:
        """Return whether a call has a question that waits, or an answer that it has not used."""

    def consume(self, approval: str, subject: bytes, *, now_ms: int) -> None:
        """Mark `approval` as used, in the open transaction.

        Args:
            approval: its id.
            subject: the hash of the act that would happen now.
            now_ms: the wall clock.

        Raises:
            PortRefused: not approved, expired, used already, or another subject.
        """

    def withdraw(self, task_id: bytes, why: str) -> None:
        """Withdraw the open questions of a task."""


class SecretsPort(Protocol):
    """Credentials: bound to endpoints, injected at the last moment, never shown to guests."""

    def names_for(self, agent: str, url: Url, method: str) -> tuple[str, ...]:
        """Return the names of the secrets for such a request."""

    def injections(self, agent: str, url: Url, method: str) -> tuple[Injection, ...]:
        """Return the headers to inject into a request that has passed all checks."""

    async def leaks(self, agent: str, *texts: bytes, are_sent: bool = True) -> str | None:
        """Return the name of a secret in the guest's texts, or None. Yields only in long texts.

        Secrets that can be guessed are not reported, because a refusal would confirm the guess.
        They are only recorded, and only if the texts `are_sent` to a server.
        """

    def are_known_to(self, url: Url) -> bool:
        """Return whether the server of `url` gets a secret, in this or in another request.

        The server may store the secret, and return it for another path, method or agent.
        """

    def redactor(self, agent: str, *urls: Url) -> Redactor:
        """Return a redactor that removes secrets from one answer of `urls`.

        Raises:
            PortRefused: too many answers for this agent contained secrets; this one is withheld.
        """


class PermissionsPort(Protocol):
    """The permissions of the nodes that a task is for."""

    def permissions(self, run: TaskRun) -> tuple[Permissions, ...]:
        """Return the permissions of each node in the task's origin; () for the owner's own work."""


class OpenWorkspace(Protocol):
    """The workspace of a conversation, while a task works in it."""

    @property
    def label(self) -> Label | None:
        """What its earlier tasks have read; None if one of them had no label."""

    def keep_label(self, label: Label | None) -> None:
        """Replace `label`, on disk."""


class WorkspacePort(Protocol):
    """The directories of the conversations with agents that have a `workspace`."""

    def find(self, task: TaskRun) -> tuple[Path, int]:
        """Return the directory of the task's conversation, and a number that orders its tasks."""

    def open(self, task: TaskRun, spec: AgentSpec) -> AbstractAsyncContextManager[OpenWorkspace]:
        """Make that directory if it is new. Nobody removes it within the block."""


@dataclass(slots=True)
class Ports:
    """The parts of the node that host calls can use. A missing one answers `unavailable`."""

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
    tracer: Tracer = OFF
    acts: "OpenActs" = field(default_factory=_open_acts)
