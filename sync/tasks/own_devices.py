"""Conversations that the owner has with this node's agents from other devices.

    laptop   "fix"            ─┐                    ┌▶ one history, label and workspace
    server   "device:KEY/fix" ─┴─▶ the agent's node ┴▶ the owner's copy

The agent's history contains only completed tasks. The owner's copy has the same form as a sender's
conversation, so the usual conversation operations work on it. Call these methods in a transaction.
"""

from collections.abc import Mapping
from typing import Final

from sync.clock import Moment
from sync.hook import Hook
from sync.tasks import dialogue, messages
from sync.tasks.conversations import (
    CUE,
    MESSAGES_MAX,
    Conversation,
    ConversationTable,
    StoredMessage,
    received_key,
    sent_conversation,
)
from sync.tasks.delegated import is_for_owner
from sync.tasks.device_context import DeviceContext
from sync.tasks.label_bits import without_bits
from sync.tasks.rows import ReceivedTask

# Use the same message whichever node fails the check, to avoid revealing the owner's devices.
NOT_SHARED: Final = "only own devices of the agent's node may continue each other's conversations"


class OwnDevices:
    """Lets the owner continue a conversation from any of their devices.

    It checks that a peer is such a device, and stores the owner's copy of each conversation.
    """

    def __init__(self, table: ConversationTable, *, me: bytes) -> None:
        self.is_own: Hook[[bytes], bool] = Hook(lambda _peer: False)
        # The names of removed devices, by key. The owner keeps their conversations.
        self.former: Hook[[], Mapping[bytes, str]] = Hook(dict)
        self._table = table
        self._me = me

    def is_other(self, peer: bytes) -> bool:
        """Return whether `peer` is another of the owner's devices."""
        return peer != self._me and self.is_own(peer)

    def share(self, device: bytes) -> bool:
        """Return whether `device` is this node, or another current or former device of its owner.

        If so, the conversations that `device` started belong to this node's owner.
        """
        return device == self._me or self.is_own(device) or device in self.former()

    def refusal(self, peer: bytes, named: DeviceContext | None) -> str | None:
        """Return why `peer` may not continue the conversation `named`, or None if it may."""
        if named is None:
            return None
        is_owner = peer == self._me or self.is_own(peer)
        return None if is_owner and self.share(named.device) else NOT_SHARED

    def is_owners(self, task: ReceivedTask) -> bool:
        """Return whether a task is unfinished, and in a conversation of the owner's other device.

        The owner sent such a task directly, or an agent sent it on the owner's behalf.
        """
        if task.finished_ms is not None or not self.is_other(task.peer):
            return False
        return not task.chain or is_for_owner(task.context_id, task.chain)

    def copy_of(self, agent: str, context: DeviceContext) -> Conversation:
        """Return the record under which the node's owner sees a conversation with a local agent.

        This is separate from the history that the agent itself reads.
        """
        return sent_conversation(self._me, agent, context.at(self._me), None)

    def keep_opening(self, task: ReceivedTask, now: Moment) -> None:
        """Add a task's first message to the chat history that the node's owner sees.

        This applies only to tasks that the owner sent from another of their devices.
        """
        if task.context_id is None or not self.is_owners(task):
            return
        self.copy_history(task.agent, task.context)
        message, _ = messages.split_traceparent(task.message)
        self._add(task, "task", dialogue.as_opening(message, task.id, task.context_id), now)

    def copy_history(self, agent: str, context: DeviceContext) -> None:
        """Copy `agent`'s history of a conversation to the chat history that the node's owner sees.

        Does nothing if the owner already has a history for that conversation.
        """
        copy = self.copy_of(agent, context)
        key = received_key(context.device, agent, context.name)
        kept = None if self._table.get(copy.key) else self._table.get(key)
        if kept is None:
            return
        stored = self._table.messages(key, MESSAGES_MAX)
        if history := [message for message in stored if message.kind != CUE]:
            self._table.add(copy._replace(title=kept.title), history)

    def keep(self, task: ReceivedTask, kind: str, message: str, now: Moment) -> None:
        """Append `message` to the owner's chat history, if that history already includes `task`."""
        if task.context_id is None or not self.is_owners(task):
            return
        if self._table.has_task(self.copy_of(task.agent, task.context).key, task.id):
            self._add(task, kind, message, now)

    def _add(self, task: ReceivedTask, kind: str, message: str, now: Moment) -> None:
        copy = self.copy_of(task.agent, task.context)._replace(title=task.title)
        self._table.add(copy, [StoredMessage(task.id, kind, now.wall_ms, without_bits(message))])
