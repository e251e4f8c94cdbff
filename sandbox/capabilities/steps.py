"""Record a coding agent's steps. Only the ACP client calls this, and it needs no capability."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol, Self

from sandbox.capabilities.base import CallContext, CallWithoutTarget, Effect, entry_text, no_flow
from sandbox.errors import ActFailed, FaultCode

if TYPE_CHECKING:
    from sandbox.ports import TaskRun


class StepPort(Protocol):
    """Stores the progress steps of running tasks, such as their tool calls.

    Each method commits, or raises `PortRefused`.
    """

    def record(self, task: TaskRun, step_json: str) -> int:
        """Store a progress step, such as a tool call, with secrets redacted. Return its number."""

    def note_resumed(self, task: TaskRun, why: str) -> None:
        """Add a step noting that the task resumed after an interruption."""

    def keep_note(self, task: TaskRun, note: str) -> None:
        """Store the text that will follow the reason if the task fails or is cancelled.

        This joins the open transaction, if there is one.
        """


@dataclass(frozen=True, slots=True)
class RecordStep(CallWithoutTarget):
    """A host call that stores or updates a progress step, and returns its number as a string."""

    name = "task.step"
    capability = None
    effect = Effect.NONE
    flow = no_flow  # like the result, steps only go to the sender
    is_synchronous = True

    step_json: str

    @classmethod
    def read(cls, step_json: str) -> Self:
        return cls(entry_text(step_json))

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        if not context.agent.workspace or context.ports.steps is None:
            raise ActFailed(
                FaultCode.NOT_ALLOWED, "only an agent with a workspace can record steps"
            )
        return str(context.ports.steps.record(context.task, self.step_json))
