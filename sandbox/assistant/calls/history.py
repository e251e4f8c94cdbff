"""Host functions that record what a turn did, for its sender and for the later turns."""

from dataclasses import dataclass
from typing import Final

from identity.blobs import blob_at
from sandbox.agent_spec import AgentSpec
from sandbox.assistant.calls.base import (
    TURN_BYTES_MAX,
    AssistantCall,
    assistant_of,
    json_response,
)
from sandbox.capabilities.base import CallContext, Effect, WaitTerms, no_flow, require_port
from sandbox.capabilities.blobs import CALL_MS
from sandbox.rules.labels import Carrier, Flow

_POLL_MS: Final = 50  # too short a delay for the user to notice


@dataclass(frozen=True, slots=True)
class LoadToolHistory(AssistantCall):
    """Return the tool calls and results of the conversation's recent tasks."""

    name = "task.load-tool-history"
    capability = None
    effect = Effect.NONE

    def flow(self, agent: AgentSpec, context: CallContext) -> Flow:  # noqa: ARG002 - override
        return Flow(carrier=Carrier.HISTORY)

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        return json_response(assistant_of(context).tool_history(context.task))


@dataclass(frozen=True, slots=True)
class SaveToolHistory(AssistantCall):
    """Store this task's tool calls and results with its conversation."""

    name = "task.save-tool-history"
    capability = None
    effect = Effect.LOCAL
    flow = no_flow  # readers inherit this task's label through the conversation
    is_kept = True
    json_bytes_max = 2 * TURN_BYTES_MAX

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        assistant_of(context).save_tool_history(context.task, self.text)
        _seal_label(context)
        return json_response(None)


@dataclass(frozen=True, slots=True)
class LoadConversation(LoadToolHistory):
    """Return the conversation's notes, and the tool calls of its finished and unfinished turns."""

    name = "task.load-conversation"
    is_synchronous = False

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        # When the user interrupts a turn with a new message, this task can start before that turn
        # is canceled. Wait for the turn to end, because only then are its tool calls readable.
        port = assistant_of(context)
        waited_ms = 0
        while waited_ms < port.wait_for_earlier_turns_ms(context.task):
            waited_ms += _POLL_MS
            # The condition never holds, so this sleeps until `waited_ms` after the call began.
            await context.wait_until(lambda: None, WaitTerms("an earlier turn", (), waited_ms))
        return json_response(port.conversation(context.task))


@dataclass(frozen=True, slots=True)
class HoldEarlierFile(LoadToolHistory):
    """Let the task read a blob that an earlier task in its conversation holds.

    A held blob is not evicted, so a replay reads the same content as the first attempt.
    """

    name = "task.hold-earlier-file"
    effect = Effect.STAGED

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        blobs = require_port(context.ports.blobs, "this node stores no blobs")
        conversations = require_port(context.ports.conversations, "this node has no conversations")
        context.charge(CALL_MS)
        blob = blob_at(self.text)
        holder = conversations.earlier_task_with(context.task.id, blob.cid) if blob else None
        if holder is not None:  # `share` takes JSON, and holds each blob that it mentions
            blobs.share(holder, f'"{blob}"', task_id=context.task.id)
        return json_response(holder is not None)


@dataclass(frozen=True, slots=True)
class SaveNotes(SaveToolHistory):
    """Store the agent's notes on this task's conversation, such as a summary of its old turns."""

    name = "task.save-notes"

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        assistant_of(context).save_notes(context.task, self.text)
        _seal_label(context)
        return json_response(None)


def _seal_label(context: CallContext) -> None:
    """Add the task's data flow label to its conversation now, together with the saved text.

    This cannot wait for the task's end, because a suspended task can end without running again.
    """
    if context.ports.labels is not None:
        context.ports.labels.seal(context.task.id)


@dataclass(frozen=True, slots=True)
class RecordToolStep(AssistantCall):
    """Store or update a step, which shows the sender a tool call. Return the step's number."""

    name = "task.record-step"
    capability = None
    effect = Effect.NONE
    flow = no_flow  # like the result, steps only go to the sender

    async def perform(self, context: CallContext, target: str) -> str:  # noqa: ARG002 - override
        steps = require_port(context.ports.steps, "this node does not store steps")
        return json_response(steps.record(context.task, self.text))
