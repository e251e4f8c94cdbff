"""The interface of the task engine: its events, its effects, and its configuration.

Pass each event to `TaskEngine.handle` inside a transaction, and perform the effects after its
commit: *store first, then speak*. The configuration of an engine follows at the end: limits, a
policy, and an observer.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple, Protocol

from identity.envelope import Envelope
from identity.trust import Scope
from sync.clock import DAY_MS
from sync.messages import LinkDown, LinkRoom, LinkUp
from sync.tasks.label_bits import LabelBits
from sync.tasks.messages import Outcome, Receipt
from sync.tasks.rows import Outgoing, ReceivedTask, SentTask
from sync.tasks.states import TaskState

# --- events ---------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class LinkFull:
    """The link had no room for the envelope `id`."""

    peer: bytes
    id: bytes | None


@dataclass(frozen=True, slots=True)
class PeerHello:
    """The peer sent its epoch, which identifies one run of its process."""

    peer: bytes
    epoch: bytes


@dataclass(frozen=True, slots=True)
class EnvelopeArrived:
    """`peer` sent a verified envelope about tasks, addressed to this node."""

    peer: bytes
    envelope: Envelope


@dataclass(frozen=True, slots=True)
class TaskPosted:
    """A verified task has come by mail; it may have expired on its way.

    It waits for `MailRead`, since its cancel may lie behind it in the mailbox.
    """

    envelope: Envelope


@dataclass(frozen=True, slots=True)
class MailRead:
    """The mailbox is empty: the tasks that came from it may start."""


@dataclass(frozen=True, slots=True)
class EnvelopeFromFuture:
    """`peer` sent an envelope dated in the future by our clock. The peer may send it again."""

    peer: bytes
    id: bytes
    ahead_min: int


@dataclass(frozen=True, slots=True)
class AttemptEnded:
    """The attempt of a `StartAttempt` has an outcome; `label` is what the task has read."""

    task_id: bytes
    outcome: Outcome
    label: LabelBits | None = None


@dataclass(frozen=True, slots=True)
class EndFound:
    """An attempt of an earlier run ended, but that run died before it reported the end.

    Pass this before any `AgentReady`. The changes of the task are committed, so its outcome counts
    even if the task was cancelled or has expired since.
    """

    task_id: bytes
    outcome: Outcome


@dataclass(frozen=True, slots=True)
class AttemptLost:
    """An attempt ended without an outcome, for example because its agent was stopped: try again."""

    task_id: bytes


@dataclass(frozen=True, slots=True)
class TaskParked:
    """An attempt ended after its task was stored with `ReceivedTable.park`."""

    task_id: bytes


@dataclass(frozen=True, slots=True)
class SlotsFreed:
    """The policy allows more tasks of the agent than before."""

    agent: str


@dataclass(frozen=True, slots=True)
class TaskHeld:
    """The task waits for a decision of the operator and does not start until `TaskResumed`."""

    task_id: bytes


@dataclass(frozen=True, slots=True)
class TaskResumed:
    """The operator allows the task to run."""

    task_id: bytes


@dataclass(frozen=True, slots=True)
class ProgressMade:
    """A running task reports its progress to its sender."""

    task_id: bytes
    text: str


@dataclass(frozen=True, slots=True)
class TextWritten:
    """A task shows its sender `text`, which has `offset` characters before it, and no secret."""

    task_id: bytes
    offset: int
    text: str


@dataclass(frozen=True, slots=True)
class AgentReady:
    """The agent accepts tasks, as many at the same time as the policy allows."""

    agent: str


@dataclass(frozen=True, slots=True)
class AgentStopped:
    """The agent starts no more attempts; its queue is kept."""

    agent: str


@dataclass(frozen=True, slots=True)
class AgentRemoved:
    """The agent is gone: its waiting tasks fail with `why`."""

    agent: str
    why: str


@dataclass(frozen=True, slots=True)
class TrustLost:
    """The peer is no longer trusted: stop all its tasks."""

    peer: bytes


@dataclass(frozen=True, slots=True)
class RightsChanged:
    """The rights of the peer have changed: stop the tasks that it has no right to any more."""

    peer: bytes


Event = (
    LinkUp
    | LinkDown
    | LinkFull
    | LinkRoom
    | PeerHello
    | EnvelopeArrived
    | EnvelopeFromFuture
    | TaskPosted
    | MailRead
    | AttemptEnded
    | EndFound
    | AttemptLost
    | TaskParked
    | SlotsFreed
    | TaskHeld
    | TaskResumed
    | ProgressMade
    | TextWritten
    | AgentReady
    | AgentStopped
    | AgentRemoved
    | TrustLost
    | RightsChanged
)

# --- effects --------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class SendEnvelope:
    """Pass `data` to the link; if its queue is full, report `LinkFull` with this id."""

    peer: bytes
    data: bytes
    id: bytes | None = None  # the id, if the envelope is repeated until the peer answers


class StartAttempt(NamedTuple):
    """Run the agent on this task; one `AttemptEnded`, `AttemptLost` or `TaskParked` must follow."""

    task_id: bytes
    agent: str
    peer: bytes
    chain: tuple[str, ...]
    message: str  # A2A Message, JSON
    expires_ms: int
    scope: Scope | None = None
    received_ms: int = 0
    begun_by: bytes | None = None  # the node whose conversation it continues, if that is another


@dataclass(frozen=True, slots=True)
class CancelAttempt:
    """Stop the attempt, whose end must still be reported; or clean up after a parked task."""

    task_id: bytes


@dataclass(frozen=True, slots=True)
class Changed:
    """The task has progressed, asks, has a reply or more text, was acknowledged, or has ended."""

    task_id: bytes


@dataclass(frozen=True, slots=True)
class DropStaged:
    """Delete the staged changes of a task that ended while no attempt ran, in this transaction."""

    task_id: bytes


@dataclass(frozen=True, slots=True)
class TaskRefusal:
    """A task was refused. Tell our operator; the peer is told separately."""

    peer: bytes
    why: str


Effect = SendEnvelope | StartAttempt | CancelAttempt | Changed | DropStaged | TaskRefusal

# --- what an engine is made with ------------------------------------------------------------------


# Of the room that a node has at another, or at itself, for tasks that agents pass on; the rest is
# for people. One agent could otherwise keep its owner from sending any task for days.
SHARE_OF_AGENTS: Final = 7 / 8


@dataclass(frozen=True, slots=True)
class TaskLimits:
    """The limits of task delivery, and the consequence of reaching each."""

    # At the sender.
    outbox_rows_max: int = 10_000  # for one peer; beyond this: SubmitRefused
    outbox_bytes_max: int = 64 * 1024 * 1024  # for one peer; beyond this: SubmitRefused
    life_ms: int = DAY_MS  # lifetime of a task whose sender sets none
    mail_life_ms: int = 7 * DAY_MS  # the same, if it goes by mail: its peer sleeps for a weekend
    life_ms_max: int = 30 * DAY_MS  # longer lifetimes are refused
    result_grace_ms: int = 3600 * 1000  # after expiry; then the result is reported as unknown
    # How long `task get` finds ended tasks; then they are deleted.
    finished_kept_ms: int = 7 * DAY_MS
    finished_rows_max: int = 100_000  # beyond this, the oldest are deleted early
    # At the receiver.
    # Unfinished tasks of peers for one agent; beyond this: busy. One peer may have as many as it
    # leaves places free, so half of them if it is alone. The owner of this node has an eighth more.
    waiting_max: int = 4_096
    parked_max: int = 250_000  # tasks of one agent, which count for no queue; beyond this: busy
    received_rows_max: int = 100_000  # of one peer; beyond this: busy; never deleted before expiry
    # Results of one peer's finished tasks; beyond this, acknowledged answers are dropped.
    kept_bytes_max: int = 64 * 1024 * 1024
    result_kept_ms: int = 7 * DAY_MS  # how long an unacknowledged result is offered
    # On the network.
    window: int = 128  # unanswered envelopes to one peer; more wait in the database
    retry_s: float = 1.0  # pause before the first retry; doubles, with jitter
    retry_s_max: float = 60.0
    post_again_ms: int = 3600 * 1000  # by mail: before the first repeat; later pauses are longer
    # Receipts are collected for this long, unless a result comes first.
    receipt_delay_s: float = 0.03
    progress_pause_s: float = 0.1  # between two progress updates of one task; the latest wins
    progress_characters_max: int = 4_000  # longer texts are cut
    sweep_s: float = 60.0  # maximum pause between two checks for expired tasks


class TaskPolicy(Protocol):
    """Decides which peer may send tasks to which agent, and how many are started."""

    def may_task(self, peer: bytes, agent: str) -> str | None:
        """Return None if the peer may send tasks to the agent, else the reason for the peer."""

    def may_renew(self, peer: bytes) -> bool:
        """Return True if the peer's trust has only run out. Its tasks wait for `RightsChanged`."""

    def slots(self, agent: str) -> int:
        """Return how many tasks to start for the agent before one of them ends."""

    def sponsor_of(self, peer: bytes) -> bytes:
        """Return the node whose share of a limit `peer` uses: itself, or who let it in."""


class TaskObserver:
    """Receives the signed facts about each task. This base class ignores them.

    Each method is called in the transaction that stores the fact, and may be called again for the
    same task: results are offered and acknowledged until both sides know them.
    """

    def result_offered(
        self, task: ReceivedTask, offered: Outgoing, body: bytes, state: TaskState
    ) -> None:
        """Handle a result that this node has signed for a peer."""

    def results_acknowledged(self, offered: Sequence[Outgoing], receipt: Envelope) -> None:
        """Handle the peer's signed receipt for these results."""

    def result_received(self, task: SentTask, result: Envelope, state: TaskState) -> None:
        """Handle a signed result for a task that this node sent."""

    def receipt_sealed(
        self, peer: bytes, lines: Sequence[Receipt], receipt_id: bytes, data: bytes
    ) -> None:
        """Handle a receipt that this node has signed for envelopes of a peer."""

    def result_missed(self, task: SentTask) -> None:
        """Handle a task that the peer accepted but never answered."""
