"""Task states and the transitions between them.

Each task exists on two nodes, and each side has a transition table:

    RECEIVER_TRANSITIONS  the node that runs the task, using the A2A states in `TaskState`
    SENDER_TRANSITIONS    the node that sent it, which tracks delivery in `SenderPhase`

Users and clients see a `TaskState` on both nodes. The sender shows the receiver's last reported
state, or a final state that it generated itself, as on a timeout. States are not stored:
`SentTask.state` and `TaskReceiver.state_of` derive them from other columns, so they cannot be
inconsistent.

To add a state, add it to `TaskState`, which drives message validation, SQL filters, the CLI, the
dashboard and the A2A gateway. If this node can enter the state, also add its transitions below and
the code that triggers them.

See docs/spec/tasks.md. tests/sync/tasks/test_states.py checks the tables against the engine.
"""

import enum
from collections.abc import Mapping
from typing import Any, Final, Literal, Self

Severity = Literal["normal", "warning", "error"]


class TaskState(enum.StrEnum):
    """An A2A 1.0 task state. The value is the name used on the wire and in JSON.

    Attributes:
        number: The enum number in a2a.proto, which clients may send instead of the name.
        is_final: Whether the task has finished. A RESULT is always final, a PROGRESS never.
        label: The name shown in the dashboard.
        severity: How the dashboard styles the state.
        word: The name used by the CLI, such as `input-required`.
    """

    # Each line: name in A2A, number, is_final, label, severity.

    # Stored, and waiting for a link or for the agent to have a free slot.
    SUBMITTED = "TASK_STATE_SUBMITTED", 1, False, "in progress", "normal"
    WORKING = "TASK_STATE_WORKING", 2, False, "in progress", "normal"
    COMPLETED = "TASK_STATE_COMPLETED", 3, True, "done", "normal"
    # The agent failed, or the sender gave up waiting.
    FAILED = "TASK_STATE_FAILED", 4, True, "failed", "error"
    CANCELED = "TASK_STATE_CANCELED", 5, True, "cancelled", "warning"
    # The receiver will not start it.
    REJECTED = "TASK_STATE_REJECTED", 7, True, "refused", "error"
    # The agent asked the sender a question, and is waiting for the reply.
    INPUT_REQUIRED = "TASK_STATE_INPUT_REQUIRED", 6, False, "needs a reply", "warning"
    # This node never enters this state, but a peer may report it as progress.
    AUTH_REQUIRED = "TASK_STATE_AUTH_REQUIRED", 8, False, "in progress", "normal"

    number: int
    is_final: bool
    label: str
    severity: Severity
    word: str

    def __new__(cls, a2a_name: str, *columns: Any) -> Self:
        state = str.__new__(cls, a2a_name)
        state._value_ = a2a_name
        state.number, state.is_final, state.label, state.severity = columns
        state.word = a2a_name.removeprefix("TASK_STATE_").lower().replace("_", "-")
        return state


# For testing arbitrary strings, which may not be valid states.
FINAL_STATES: Final = frozenset(state for state in TaskState if state.is_final)

# --- the receiver ---------------------------------------------------------------------------------

# The states that may follow each state. None means that the task has no row, which is also the case
# if it arrives expired or the queue is full. A finished task's row is kept until it expires, so
# that a retransmission gets the stored result instead of running again.
#
# This table is documentation and is not consulted at run time. Tests fail if the receiver makes an
# unlisted transition, or never makes a listed one.
RECEIVER_TRANSITIONS: Final[Mapping[TaskState | None, set[TaskState]]] = {
    None: {
        TaskState.SUBMITTED,
        # The sender lacks permission, or reused a message ID. The refusal is stored, because it
        # must stand even if the permission is granted later.
        TaskState.REJECTED,
        # Another task with the same message already finished, and its result is copied.
        TaskState.COMPLETED,
        TaskState.FAILED,
        TaskState.CANCELED,
    },
    TaskState.SUBMITTED: {
        # Its agent has a free slot.
        TaskState.WORKING,
        # The sender cancelled it, or lost permission to use the agent.
        TaskState.CANCELED,
        # It expired while it waited.
        TaskState.REJECTED,
        # An attempt ended, but the node died before it stored the result. The changes of that
        # attempt are committed, so its outcome counts.
        TaskState.COMPLETED,
        TaskState.FAILED,
    },
    TaskState.WORKING: {
        # The attempt ended. Cancellation is only a request, so the task may still complete.
        TaskState.COMPLETED,
        TaskState.FAILED,
        TaskState.CANCELED,
        # The attempt was lost or the node restarted (WORKING exists only in memory). The next
        # attempt replays the recorded host calls, so no side effect is repeated.
        TaskState.SUBMITTED,
        # The agent asked the sender a question.
        TaskState.INPUT_REQUIRED,
    },
    # The question is stored, so this state persists even if no attempt is running.
    TaskState.INPUT_REQUIRED: {
        # The reply arrived. The task continues if an attempt is waiting, and is queued otherwise.
        TaskState.WORKING,
        TaskState.SUBMITTED,
        # The sender cancelled the task, or it expired without a reply. The agent may still return a
        # result.
        TaskState.CANCELED,
        TaskState.FAILED,
        TaskState.COMPLETED,
    },
}

# --- the sender -----------------------------------------------------------------------------------


class DeliveryStatus(enum.IntEnum):
    """A sent task's delivery status, as tallied in the per-peer counters.

    Values are stored on disk.
    """

    QUEUED = 0
    ACKNOWLEDGED = 1
    EXPIRED = 2
    REFUSED = 3


class SenderPhase(enum.Enum):
    """The lifecycle phases of a sent task.

    Attributes:
        is_ended: Whether the task has a final result.
        is_answered: Whether that result came from the peer, rather than being generated locally.
    """

    # Each line: status, is_ended, is_answered.

    QUEUED = DeliveryStatus.QUEUED, False, False
    ACKNOWLEDGED = DeliveryStatus.ACKNOWLEDGED, False, False
    # In the next three, the sender generated a result itself, so that callers stop waiting.
    EXPIRED = DeliveryStatus.EXPIRED, True, False
    REFUSED = DeliveryStatus.REFUSED, True, False
    UNANSWERED = DeliveryStatus.ACKNOWLEDGED, True, False
    ANSWERED = DeliveryStatus.ACKNOWLEDGED, True, True

    def __init__(self, status: DeliveryStatus, is_ended: bool, is_answered: bool) -> None:
        self.status = status
        self.is_ended = is_ended
        self.is_answered = is_answered


class SenderEvent(enum.Enum):
    """An event that can move a sent task to another lifecycle phase.

    A peer's "busy" response changes no phase, so it has no member here.
    """

    ACCEPTED = enum.auto()  # a receipt says that the peer has the task
    REFUSED = enum.auto()  # the peer refused the task permanently
    UNDELIVERABLE = enum.auto()  # it arrived too late, or our clock was ahead when it was signed
    CANCELLED = enum.auto()  # cancelled locally; the peer is always notified
    TIMED_OUT = enum.auto()  # expired, plus the grace period if it was acknowledged; or abandoned
    ANSWERED = enum.auto()  # the peer's result has arrived


# `TaskSender` looks up every transition here. Unlisted (phase, event) pairs cannot occur.
SENDER_TRANSITIONS: Final[Mapping[SenderPhase, Mapping[SenderEvent, SenderPhase]]] = {
    SenderPhase.QUEUED: {
        SenderEvent.ACCEPTED: SenderPhase.ACKNOWLEDGED,
        SenderEvent.REFUSED: SenderPhase.REFUSED,
        SenderEvent.UNDELIVERABLE: SenderPhase.EXPIRED,
        # The peer may be offline for days, so the task ends immediately.
        SenderEvent.CANCELLED: SenderPhase.EXPIRED,
        SenderEvent.TIMED_OUT: SenderPhase.EXPIRED,
        # A fast agent's result doubles as the acknowledgment.
        SenderEvent.ANSWERED: SenderPhase.ANSWERED,
    },
    SenderPhase.ACKNOWLEDGED: {
        # The task is resent after either node restarts. Any receipt is then possible, because the
        # peer may have lost the task in a power loss.
        SenderEvent.ACCEPTED: SenderPhase.ACKNOWLEDGED,
        SenderEvent.REFUSED: SenderPhase.REFUSED,
        SenderEvent.UNDELIVERABLE: SenderPhase.EXPIRED,
        # Only the peer knows whether the cancellation arrived in time, so wait for its result.
        SenderEvent.CANCELLED: SenderPhase.ACKNOWLEDGED,
        SenderEvent.TIMED_OUT: SenderPhase.UNANSWERED,
        SenderEvent.ANSWERED: SenderPhase.ANSWERED,
    },
    # The peer may have run the task after all. Its result replaces the one that the sender
    # generated. This is the only case in which a final `TaskState` changes.
    SenderPhase.EXPIRED: {SenderEvent.ANSWERED: SenderPhase.ANSWERED},
    SenderPhase.REFUSED: {SenderEvent.ANSWERED: SenderPhase.ANSWERED},
    SenderPhase.UNANSWERED: {SenderEvent.ANSWERED: SenderPhase.ANSWERED},
    # The first result wins. Duplicates are only acknowledged.
    SenderPhase.ANSWERED: {},
}


class WaitReason(enum.StrEnum):
    """Why a task is waiting, as sent in a PROGRESS message.

    The values reveal no request details. Other releases match them, so they must not be reworded.
    """

    APPROVAL = "it waits for an approval"
    SUBTASK = "it waits for an approval for a subtask of its agent"
    START = "it waits for the compilation or the start of its agent"
    QUEUE = "it waits for a place in the queue"

    @classmethod
    def of(cls, text: str) -> Self | None:
        """Return the reason whose value is `text`, or None."""
        return next((reason for reason in cls if reason == text), None)
