"""The task engine's interface: events, effects, limits, policy and observer.

Pass each event to `TaskEngine.handle` inside a transaction, and perform the returned effects only
after the commit.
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
    """The link's send queue was full, so the envelope `id` was not sent."""

    peer: bytes
    id: bytes | None


@dataclass(frozen=True, slots=True)
class PeerHello:
    """An event: a peer announced its `epoch`, a random ID that changes whenever it restarts."""

    peer: bytes
    epoch: bytes


@dataclass(frozen=True, slots=True)
class EnvelopeArrived:
    """An event: `peer` sent this node a signed message about a task, and it passed verification."""

    peer: bytes
    envelope: Envelope


@dataclass(frozen=True, slots=True)
class TaskPosted:
    """A verified task arrived through this node's mailbox on a broker. It may have expired there.

    It does not start until `MailRead`, because a cancellation may follow it in the mailbox.
    """

    envelope: Envelope


@dataclass(frozen=True, slots=True)
class ExpiredCopyArrived:
    """A verified task arrived on a link after its signed expiry, which it may have outlived."""

    envelope: Envelope


@dataclass(frozen=True, slots=True)
class MailRead:
    """This node has read its whole mailbox on the broker, so the tasks found there may start."""


@dataclass(frozen=True, slots=True)
class EnvelopeFromFuture:
    """`peer` sent an envelope dated in the future by our clock. The peer may send it again."""

    peer: bytes
    id: bytes
    ahead_min: int


@dataclass(frozen=True, slots=True)
class AttemptEnded:
    """An attempt to run a task finished. `label` records what kinds of data it read."""

    task_id: bytes
    outcome: Outcome
    label: LabelBits | None = None


@dataclass(frozen=True, slots=True)
class EndFound:
    """An event at startup: a task finished before a crash, but its outcome was never reported.

    Pass this to the task engine before any agent is reported ready. The task's changes are already
    committed, so the outcome stands even if the task has since been cancelled or has expired.
    """

    task_id: bytes
    outcome: Outcome


@dataclass(frozen=True, slots=True)
class AttemptLost:
    """An event: a task was interrupted without an outcome, and must be run again.

    This happens, for example, when its agent is stopped.
    """

    task_id: bytes


@dataclass(frozen=True, slots=True)
class TaskParked:
    """An event: a running task was suspended to the database while it waits for something."""

    task_id: bytes


@dataclass(frozen=True, slots=True)
class TasksPutBack:
    """An event: started tasks have done nothing, and wait in their agents' queues again."""

    task_ids: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class SlotsFreed:
    """The agent may now run more concurrent tasks than before."""

    agent: str


@dataclass(frozen=True, slots=True)
class TaskHeld:
    """The task needs the operator's decision, and must not start until `TaskResumed`."""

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
    """A running task streamed `text`, starting at character `offset`.

    Secrets are already redacted.
    """

    task_id: bytes
    offset: int
    text: str


@dataclass(frozen=True, slots=True)
class AgentReady:
    """The agent is ready to run tasks, up to the policy's concurrency limit."""

    agent: str


@dataclass(frozen=True, slots=True)
class AgentStopped:
    """The agent stopped. Its queued tasks are kept, but none will start."""

    agent: str


@dataclass(frozen=True, slots=True)
class AgentRemoved:
    """The agent was removed, so its waiting tasks fail with the reason `why`.

    `had_cleanups` stands in for `Cleanups.can_clean_up` if the node no longer knows the agent.
    """

    agent: str
    why: str
    had_cleanups: bool = False


@dataclass(frozen=True, slots=True)
class TrustLost:
    """The peer is no longer trusted: stop all its tasks."""

    peer: bytes
    is_final: bool = True  # false if the trust may return; its waiting tasks and results stay


@dataclass(frozen=True, slots=True)
class RightsChanged:
    """The peer's permissions changed, so any of its tasks that are no longer allowed must stop."""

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
    | ExpiredCopyArrived
    | MailRead
    | AttemptEnded
    | EndFound
    | AttemptLost
    | TaskParked
    | TasksPutBack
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
    """An instruction to send the encoded envelope `data` to a peer.

    If the connection's send queue is full, report a `LinkFull` event with this `id`.
    """

    peer: bytes
    data: bytes
    id: bytes | None = None  # set if the envelope is retransmitted until acknowledged
    is_answer: bool = False  # receipts are queued if the link is full, not dropped


class StartAttempt(NamedTuple):
    """An instruction to run an agent on a task.

    When the run stops, report exactly one `AttemptEnded`, `AttemptLost`, `TaskParked` or
    `TasksPutBack` event.
    """

    task_id: bytes
    agent: str
    peer: bytes
    chain: tuple[str, ...]
    message: str  # A2A Message, JSON
    expires_ms: int
    scope: Scope | None = None
    received_ms: int = 0
    begun_by: bytes | None = None  # set if the task continues another device's conversation
    is_attended: bool = False  # `peer` claims that its user is looking at the chat
    lock_ms: int | None = None  # how long it may hold the agent's database lock; None for no limit


@dataclass(frozen=True, slots=True)
class CancelAttempt:
    """An instruction to stop a running task, or to clean up a parked (suspended) one.

    If the task was running, the caller must still tell the task engine when it has stopped.
    """

    task_id: bytes


@dataclass(frozen=True, slots=True)
class Changed:
    """A task's state, progress, question, reply or streamed text changed."""

    task_id: bytes


@dataclass(frozen=True, slots=True)
class DropStaged:
    """An instruction to discard a task's uncommitted changes, in the current transaction.

    It is issued when a task ends while it is not running, for example by being cancelled while
    suspended.
    """

    task_id: bytes


@dataclass(frozen=True, slots=True)
class TaskRefusal:
    """A task was refused, and the local operator should be told.

    The peer is notified separately.
    """

    peer: bytes
    why: str


Effect = SendEnvelope | StartAttempt | CancelAttempt | Changed | DropStaged | TaskRefusal

# --- configuration --------------------------------------------------------------------------------


# The fraction of each queue limit that agents' subtasks may use. The rest is reserved for users, so
# that one agent cannot block its owner from sending tasks for days.
SHARE_OF_AGENTS: Final = 7 / 8


@dataclass(frozen=True, slots=True)
class TaskLimits:
    """Limits and timeouts for task delivery."""

    # At the sender.
    outbox_rows_max: int = 10_000  # per peer; then SubmitRefused
    outbox_bytes_max: int = 64 * 1024 * 1024  # per peer; then SubmitRefused
    life_ms: int = DAY_MS  # the default signed expiry, by which a task must begin
    mail_life_ms: int = 7 * DAY_MS  # the default for mail; a peer may sleep all weekend
    life_ms_max: int = 30 * DAY_MS  # how long a task may wait; longer lifetimes are refused
    result_grace_ms: int = 3600 * 1000  # after expiry; then the result is reported as unknown
    # Retention of finished tasks, which `task get` can show until they are deleted.
    finished_kept_ms: int = 7 * DAY_MS
    finished_rows_max: int = 100_000  # beyond this, the oldest are deleted early
    # On both sides: the message IDs that callers chose, which outlive their tasks.
    used_ids_kept_ms: int = 366 * DAY_MS
    used_ids_max: int = 1_000_000  # per caller; beyond this, its oldest are forgotten early
    # At the receiver.
    # Unfinished tasks per agent; then the reply is "busy". A peer may hold only as many slots as
    # remain free, so at most half. This node's owner gets an extra eighth.
    waiting_max: int = 4_096
    parked_max: int = 250_000  # parked tasks per agent, not counted as queued; then "busy"
    received_rows_max: int = 100_000  # per peer; then "busy"; never deleted before expiry
    # Stored results per peer. Over this limit, the content of acknowledged results is dropped.
    kept_bytes_max: int = 64 * 1024 * 1024
    result_kept_ms: int = 7 * DAY_MS  # how long an unacknowledged result is retransmitted
    # On the network.
    window: int = 128  # unacknowledged envelopes per peer; the rest wait in the database
    retry_s: float = 1.0  # pause before the first retry; doubles, with jitter
    retry_s_max: float = 60.0
    post_again_ms: int = 3600 * 1000  # delay before the first resend by mail; then backs off
    # Receipts are collected for this long, unless a result comes first.
    receipt_delay_s: float = 0.03
    progress_pause_s: float = 0.1  # minimum interval between updates; the latest wins
    progress_characters_max: int = 4_000  # longer messages are truncated
    sweep_s: float = 60.0  # maximum interval between checks for expired tasks


class TaskPolicy(Protocol):
    """Decides which peers may send tasks to each agent, and how many tasks run concurrently."""

    def may_task(self, peer: bytes, agent: str) -> str | None:
        """Return the reason why `peer` may not send tasks to `agent`, or None if it may."""

    def builtin_of(self, agent: str) -> str:
        """Return which built-in agent an existing `agent` is, or an empty string."""

    def may_renew(self, peer: bytes) -> bool:
        """Return whether this node's trust in `peer` has merely expired, and so may be renewed.

        If so, the peer's tasks are kept waiting until its permissions next change.
        """

    def slots(self, agent: str) -> int:
        """Return how many tasks the agent may run concurrently."""

    def sponsor_of(self, peer: bytes) -> bytes:
        """Return the key of the quota that `peer`'s tasks count against.

        This is normally `peer` itself. Fleet members and nodes with delegated access share quotas.
        """


class TaskObserver:
    """Callbacks for each task's signed results and receipts. The defaults do nothing.

    Each method runs in the transaction that stores the data, and may be called more than once per
    task because of retransmission.
    """

    def result_offered(
        self, task: ReceivedTask, offered: Outgoing, body: bytes, state: TaskState
    ) -> None:
        """Handle a result that this node signed for a peer."""

    def results_acknowledged(self, offered: Sequence[Outgoing], receipt: Envelope) -> None:
        """Handle the peer's signed receipt for these results."""

    def result_received(self, task: SentTask, result: Envelope, state: TaskState) -> None:
        """Handle a signed result for a task that this node sent."""

    def receipt_sealed(
        self, peer: bytes, lines: Sequence[Receipt], receipt_id: bytes, data: bytes
    ) -> None:
        """Handle a signed receipt in which this node acknowledges envelopes from `peer`."""

    def result_missed(self, task: SentTask) -> None:
        """Handle a task that the peer accepted but never returned a result for."""
