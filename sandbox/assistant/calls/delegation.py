"""The node's part in delegation: subtasks that continue a conversation with another agent.

`a2a.send` with `continue` uses this port. The node chooses the context ID, so an agent cannot
reach a conversation other than its own. See docs/spec/agent-abi.md, "Delegation".
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol

from sandbox.assistant.calls.base import AssistantCall, json_response
from sandbox.capabilities.a2a import delegations_of
from sandbox.capabilities.base import CallContext, Effect, no_flow
from sandbox.errors import ActFailed, FaultCode

if TYPE_CHECKING:
    from sandbox.ports import TaskRun


class DelegationPort(Protocol):
    """Tracks delegated subtasks. `number` is the index of a host call within its task."""

    def send(
        self,
        task: "TaskRun",
        number: int,
        *,
        target: str,
        parts_json: str,
        start: Callable[[str | None], str],
    ) -> str:
        """Send a message in the task's conversation with `target`, and return the subtask's ID.

        If a subtask of an earlier turn waits for a reply, the message is that reply. Otherwise,
        `start` is called with the context ID to create a subtask. This writes in the open
        transaction.
        """

    def conversation_of(self, subtask: str) -> Mapping[str, str] | None:
        """Return the `target` and `context_id` by which the owner reaches a subtask's conversation.

        Return None if the owner cannot reach it.
        """

    def ask_sender(self, task: "TaskRun", number: int, subtask: str) -> None:
        """Put a subtask's open question, if any, to the task's sender, in the open transaction."""

    def is_still_asked(self, task: "TaskRun", number: int, subtask: str) -> bool:
        """Return whether the subtask still waits for a reply to the question from `ask_sender`."""

    def pass_reply(self, task: "TaskRun", number: int, subtask: str, message_json: str) -> None:
        """Give the sender's reply to the subtask, in the open transaction. This is idempotent."""


@dataclass(frozen=True, slots=True)
class LocateConversation(AssistantCall):
    """Return how the owner reaches the conversation of the subtask `text`, or null."""

    name = "task.delegated-conversation"
    capability = None
    effect = Effect.NONE
    flow = no_flow

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        if self.text not in context.sent:
            raise ActFailed(FaultCode.INVALID, f"{self.text[:64]} was not sent by this task")
        return json_response(delegations_of(context).conversation_of(self.text))
