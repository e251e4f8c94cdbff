"""Keep a step of a coding agent with its task; no capability. Only the client of ACP calls this."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol, Self

from sandbox.capabilities.base import CallContext, CallWithoutTarget, Effect, entry_text, no_flow
from sandbox.errors import ActFailed, FaultCode

if TYPE_CHECKING:
    from sandbox.ports import TaskRun


class StepPort(Protocol):
    """The steps of the running tasks. Each method commits by itself, or raises PortRefused."""

    def record(self, task: "TaskRun", step_json: str) -> int:
        """Store a step without the secrets in it, and return its number."""

    def note_resumed(self, task: "TaskRun", why: str) -> None:
        """Add the step that says that the task goes on after an interruption."""


@dataclass(frozen=True, slots=True)
class RecordStep(CallWithoutTarget):
    """Store a step, or replace the one with its number; return the number, in decimal digits."""

    name = "task.step"
    capability = None
    effect = Effect.NONE
    flow = no_flow  # as an answer, it goes only to the sender
    is_at_once = True

    step_json: str

    @classmethod
    def read(cls, step_json: str) -> Self:
        return cls(entry_text(step_json))

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - as its base
        if not context.agent.workspace or context.ports.steps is None:
            raise ActFailed(FaultCode.NOT_ALLOWED, "only an agent with a workspace has steps")
        return str(context.ports.steps.record(context.task, self.step_json))
