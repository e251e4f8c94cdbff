"""The states of a task, and all transitions between them.

Two nodes have a task, and each has a table here:

    RECEIVER_TRANSITIONS  the node that runs it; its states are those of A2A, `TaskState`
    SENDER_TRANSITIONS    the node that asked for it; it also tracks the delivery, `SenderPhase`

People and programs see a `TaskState` at both nodes. The sender shows the state that the receiver
has last reported, or an end that it had to assume. No column holds a state: `SentTask.state` and
`TaskReceiver.state_of` derive it from the facts about a task, so it cannot contradict them.

To add a state, add its line to `TaskState`. The checks of messages, the lists in SQL, the command
line, the dashboard and the A2A gateway take it from there. If this node shall enter the state, too,
add its transitions below, and write the code that causes them.

Spec: docs/spec/tasks.md. tests/sync/tasks/test_states.py compares the tables with the engine.
"""

import enum
from collections.abc import Mapping
from typing import Any, Final, Literal, Self

Severity = Literal["normal", "warning", "error"]


class TaskState(enum.StrEnum):
    """A state of A2A 1.0. Its value is its name there, on our wire, and in our JSON.

    Attributes:
        number: its number in a2a.proto, which A2A clients may send instead of the name.
        is_final: a task in this state has ended. A RESULT has such a state, a PROGRESS another.
        label: its name in the dashboard.
        severity: how the dashboard marks it.
        word: its name on the command line, such as `input-required`.
    """

    # Each line: name in A2A, number, is_final, label, severity.

    # Stored, and waiting for a link, or for a free slot of its agent.
    SUBMITTED = "TASK_STATE_SUBMITTED", 1, False, "at work", "normal"
    WORKING = "TASK_STATE_WORKING", 2, False, "at work", "normal"
    COMPLETED = "TASK_STATE_COMPLETED", 3, True, "done", "normal"
    # The agent failed, or the sender gave up waiting.
    FAILED = "TASK_STATE_FAILED", 4, True, "failed", "error"
    CANCELED = "TASK_STATE_CANCELED", 5, True, "cancelled", "warning"
    # The receiver will not start it.
    REJECTED = "TASK_STATE_REJECTED", 7, True, "refused", "error"
    # The agent has asked the sender, and waits for the reply.
    INPUT_REQUIRED = "TASK_STATE_INPUT_REQUIRED", 6, False, "asks back", "warning"
    # This node never enters this one, but a peer may report it as progress.
    AUTH_REQUIRED = "TASK_STATE_AUTH_REQUIRED", 8, False, "at work", "normal"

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


# For a state that is given as text, which may be any.
FINAL_STATES: Final = frozenset(state for state in TaskState if state.is_final)

# --- the receiver ---------------------------------------------------------------------------------

# The states that may follow each state; None is a task without a row. A task that arrives too late,
# or finds no room, gets no row. The row of an ended task is deleted once the task has expired:
# until then, a repeated task gets the stored answer instead of a second run.
#
# The receiver derives its states, so it does not look them up here: a new line changes nothing at
# run time. The tests fail if the receiver makes another transition, or never makes one of these.
RECEIVER_TRANSITIONS: Final[Mapping[TaskState | None, set[TaskState]]] = {
    None: {
        TaskState.SUBMITTED,
        # Its sender has no right to the agent, or has used its message id for another message. The
        # refusal is stored: the right may come later, but the sender was told "never".
        TaskState.REJECTED,
        # The same message has ended as another task, whose result is copied.
        TaskState.COMPLETED,
        TaskState.FAILED,
        TaskState.CANCELED,
    },
    TaskState.SUBMITTED: {
        # Its agent has a free slot.
        TaskState.WORKING,
        # Its sender cancelled it, or lost the right to the agent.
        TaskState.CANCELED,
        # It expired while it waited.
        TaskState.REJECTED,
        # An attempt ended, but the node died before it stored the result. The changes of that
        # attempt are committed, so its outcome counts.
        TaskState.COMPLETED,
        TaskState.FAILED,
    },
    TaskState.WORKING: {
        # The attempt ended. A cancel only asks it to end, so the task may still complete.
        TaskState.COMPLETED,
        TaskState.FAILED,
        TaskState.CANCELED,
        # The attempt was lost, or the node restarted: WORKING exists only in memory. The next
        # attempt gets the stored answers to its host calls, so no effect is repeated.
        TaskState.SUBMITTED,
        # Its agent has asked the sender.
        TaskState.INPUT_REQUIRED,
    },
    # The question is stored, so this state lasts with or without an attempt.
    TaskState.INPUT_REQUIRED: {
        # The reply has arrived, and an attempt waits for it; or none does, and one must start.
        TaskState.WORKING,
        TaskState.SUBMITTED,
        # Its sender cancelled it, or no reply came before it expired. The agent may then still
        # answer.
        TaskState.CANCELED,
        TaskState.FAILED,
        TaskState.COMPLETED,
    },
}

# --- the sender -----------------------------------------------------------------------------------


class DeliveryStatus(enum.IntEnum):
    """The status under which the peer's account counts a sent task. The numbers are on disk."""

    QUEUED = 0
    ACKNOWLEDGED = 1
    EXPIRED = 2
    REFUSED = 3


class SenderPhase(enum.Enum):
    """The phases of a sent task. Each value has the three columns that store this phase."""

    # Each line: status, is_ended, is_answered.

    QUEUED = DeliveryStatus.QUEUED, False, False
    ACKNOWLEDGED = DeliveryStatus.ACKNOWLEDGED, False, False
    # In the next three, the sender has written a result itself, so that nobody waits for ever.
    EXPIRED = DeliveryStatus.EXPIRED, True, False
    REFUSED = DeliveryStatus.REFUSED, True, False
    UNANSWERED = DeliveryStatus.ACKNOWLEDGED, True, False
    ANSWERED = DeliveryStatus.ACKNOWLEDGED, True, True

    def __init__(self, status: DeliveryStatus, is_ended: bool, is_answered: bool) -> None:
        self.status = status
        self.is_ended = is_ended
        self.is_answered = is_answered


class SenderEvent(enum.Enum):
    """Something that can change the phase of a sent task. The receipt "busy" changes none."""

    ACCEPTED = enum.auto()  # a receipt says that the peer has the task
    REFUSED = enum.auto()  # a receipt says that the peer will never take it
    UNDELIVERABLE = enum.auto()  # it arrived too late, or is dated by a clock that was ahead
    CANCELLED = enum.auto()  # by somebody at this node; the peer is always told
    TIMED_OUT = enum.auto()  # it has expired; if acknowledged, its grace has passed, too
    ANSWERED = enum.auto()  # the peer's result has arrived


# `TaskSender` looks up every change here. A pair that is missing cannot happen.
SENDER_TRANSITIONS: Final[Mapping[SenderPhase, Mapping[SenderEvent, SenderPhase]]] = {
    SenderPhase.QUEUED: {
        SenderEvent.ACCEPTED: SenderPhase.ACKNOWLEDGED,
        SenderEvent.REFUSED: SenderPhase.REFUSED,
        SenderEvent.UNDELIVERABLE: SenderPhase.EXPIRED,
        # The peer may be away for days, so the task ends at once.
        SenderEvent.CANCELLED: SenderPhase.EXPIRED,
        SenderEvent.TIMED_OUT: SenderPhase.EXPIRED,
        # A quick agent saves the receipt: its result also acknowledges the task.
        SenderEvent.ANSWERED: SenderPhase.ANSWERED,
    },
    SenderPhase.ACKNOWLEDGED: {
        # After a restart of either node the task is sent again, and any receipt may come: the peer
        # may have lost the task in a power cut.
        SenderEvent.ACCEPTED: SenderPhase.ACKNOWLEDGED,
        SenderEvent.REFUSED: SenderPhase.REFUSED,
        SenderEvent.UNDELIVERABLE: SenderPhase.EXPIRED,
        # Only the peer knows whether the cancel comes in time; its result tells.
        SenderEvent.CANCELLED: SenderPhase.ACKNOWLEDGED,
        SenderEvent.TIMED_OUT: SenderPhase.UNANSWERED,
        SenderEvent.ANSWERED: SenderPhase.ANSWERED,
    },
    # The peer may have done the task after all. Its result replaces the one that the sender wrote:
    # this is the only way in which a final `TaskState` changes.
    SenderPhase.EXPIRED: {SenderEvent.ANSWERED: SenderPhase.ANSWERED},
    SenderPhase.REFUSED: {SenderEvent.ANSWERED: SenderPhase.ANSWERED},
    SenderPhase.UNANSWERED: {SenderEvent.ANSWERED: SenderPhase.ANSWERED},
    # The first result counts; a repeated one is only acknowledged.
    SenderPhase.ANSWERED: {},
}


class WaitReason(enum.StrEnum):
    """A reason for waiting, in the words of a PROGRESS; they say nothing of any request."""

    APPROVAL = "it waits for an approval"
    SUBTASK = "it waits for an approval for a subtask of its agent"
    START = "it waits for the compilation or the start of its agent"
    QUEUE = "it waits for a place in the queue"

    @classmethod
    def of(cls, text: str) -> Self | None:
        """Return the reason that the text of a PROGRESS names, or None."""
        return next((one for one in cls if one == text), None)
