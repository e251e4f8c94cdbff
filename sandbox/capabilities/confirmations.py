"""The port through which the node tells the owner what a task did. No host call exposes it."""

from collections.abc import Iterable
from contextvars import ContextVar
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Protocol, Self

if TYPE_CHECKING:
    from sandbox.ports import TaskRun

# The first words of the confirmations about facts. Stored confirmations are recognized by these
# prefixes, so they must not change.
FACT_STORED: Final = "Fact stored"
FACT_DELETED: Final = "Fact deleted"
FACT_MADE_ORDINARY: Final = "This fact is no longer private"
FACT_NOT_STORED: Final = "This private fact was not stored"
FACT_NOT_DELETED: Final = "Nothing was deleted"
QUOTE_CHARS_MAX: Final = 120  # about three lines on a phone
# Whether a user has approved the host call that is being performed.
IS_CALL_APPROVED: Final = ContextVar("is_call_approved", default=False)


@dataclass(frozen=True, slots=True)
class ModelTakeover:
    """A fallback model has answered, because the preferred model is failing.

    Attributes:
        outage_id: Stays the same until the preferred model answers again.
        why: The reason, as the end of the sentence "the preferred model ...". It never quotes the
            provider.
    """

    outage_id: str
    preferred: str
    fallback: str
    why: str


@dataclass(frozen=True, slots=True)
class UndoableChange:
    """The confirmation of a change that is undone together with the rest of its turn.

    Attributes:
        sentence: The node's own description of the change.
        quote: The text that the agent chose, such as a note's name.
        whole: The lines to show in place of `quote`, if any. `- ` and `+ ` start the changed ones.
        is_attended: Whether the owner is watching the task; see `TaskRun`.
    """

    sentence: str
    quote: str
    whole: str = ""
    is_attended: bool = True

    @classmethod
    def shown_whole(cls, action: str, quote: str, lines: Iterable[str]) -> Self:
        return cls(f"{action}:", quote, "\n".join(lines))


class ConfirmationPort(Protocol):
    """Records the node's own reports on a task. It ignores a task that is not the owner's."""

    def confirm(self, task: TaskRun, sentence: str, quote: str) -> None:
        """Record a change, in the transaction that makes it. Raises PortRefused.

        Text that an agent chose freely belongs in `quote`, and never in `sentence`.
        """

    def confirm_undoable(self, task_id: bytes, change: UndoableChange) -> None:
        """Like `confirm`, for a task that is known to be the owner's and may already have ended."""

    def note_takeover(self, task: TaskRun, takeover: ModelTakeover) -> None:
        """Record that a fallback model has answered, once per task and outage. Never raises."""
