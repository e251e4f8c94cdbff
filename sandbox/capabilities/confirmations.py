"""The port through which the node tells the owner what a task did. No host call exposes it."""

from contextvars import ContextVar
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Protocol

if TYPE_CHECKING:
    from sandbox.ports import TaskRun

# How the sentences about facts begin. A stored confirmation has no other field for its subject, so
# these words cannot change.
FACT_STORED: Final = "Fact stored"
FACT_DELETED: Final = "Fact deleted"
FACT_MADE_ORDINARY: Final = "This fact is no longer private"
FACT_NOT_STORED: Final = "This private fact was not stored"
FACT_NOT_DELETED: Final = "Nothing was deleted"
# Whether a user has approved the host call that is being performed.
IS_CALL_APPROVED: Final = ContextVar("is_call_approved", default=False)


@dataclass(frozen=True, slots=True)
class ModelTakeover:
    """A fallback model has answered, because the preferred model is failing.

    Attributes:
        outage_id: Stays the same until the preferred model answers again.
        why: Completes "the preferred model ...". It has none of the provider's text.
    """

    outage_id: str
    preferred: str
    fallback: str
    why: str


class ConfirmationPort(Protocol):
    """Records the node's own reports on a task. It ignores a task that is not the owner's."""

    def confirm(self, task: "TaskRun", sentence: str, quote: str) -> None:
        """Record a change, in the transaction that makes it. Raises PortRefused.

        Text that an agent chose freely belongs in `quote`, and never in `sentence`.
        """

    def note_takeover(self, task: "TaskRun", takeover: ModelTakeover) -> None:
        """Record that a fallback model has answered, once per task and outage. Never raises."""
