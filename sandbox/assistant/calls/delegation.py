"""The host function that locates the conversation of a delegated subtask."""

from dataclasses import dataclass

from sandbox.assistant.calls.base import AssistantCall, json_response
from sandbox.capabilities.a2a import delegations_of
from sandbox.capabilities.base import CallContext, Effect, no_flow
from sandbox.errors import ActFailed, FaultCode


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
