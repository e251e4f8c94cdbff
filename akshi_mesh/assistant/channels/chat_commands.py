"""Answer the commands that the owner writes in a chat.

The channel handles /new, /stop and /help itself. Other commands, such as /status, are answered by
the node that runs the agent. Any other text that starts with "/" goes to the agent.
"""

import secrets
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

from akshi_mesh.api.errors import NotFound
from akshi_mesh.assistant.channels.keys import MessageKey, MessageKind
from akshi_mesh.assistant.channels.messenger import ChatEvent
from akshi_mesh.assistant.channels.rendering import with_hint
from akshi_mesh.assistant.channels.store import ChannelRow, ChannelStore, KnownMessage
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.errors import OperatorError
from akshi_mesh.features.chat import operations as chat
from akshi_mesh.features.task import operations as tasks
from identity.errors import AkshiError
from sandbox.errors import AuditUnavailable
from sync.errors import StoreError, UnknownTask

MENU: Final = {name: description for name, (_, description) in chat.COMMANDS.items()}
_INTRODUCTION: Final = (
    "Write a message, or send a photo or file. To continue an older conversation, reply to one of "
    "its messages."
)
_UNDO_INTERRUPTED: Final = (
    "Your /undo was interrupted, and may already have taken effect. Check that before you send it "
    "again, because another /undo could revert an earlier change."
)


def help_for(row: ChannelRow) -> str:
    """Return the answer to /help."""
    commands = {
        name: usage
        for name, usage in chat.COMMANDS.items()
        if row.is_conversational or name not in chat.NODE_COMMANDS
    }
    return "\n".join([_INTRODUCTION, *map(": ".join, chat.help_rows(commands))])


@dataclass(eq=False, repr=False)
class ChatCommands:
    """Runs the commands of one channel. `before_stop` is awaited before /stop cancels any task."""

    node: NodeContext
    store: ChannelStore
    before_stop: Callable[[ChatEvent], Awaitable[None]]

    async def answer(self, event: ChatEvent) -> str | None:
        """If `event` is a command, or a button for one, run it and return the reply.

        Return None for any other message, which then goes to the agent.
        """
        command = chat.parse_command(event.button or event.text)
        if command is None or event.is_forwarded or event.files:
            return None
        row = self.store.row
        match command.name:
            case "new":
                self.store.update(context_id="", active_ms=max(row.active_ms, event.at_ms))
                ignored = " Send the text after /new as a separate message."
                return f"Started a new conversation.{ignored if command.argument else ''}"
            case "stop":
                await self.before_stop(event)
                return await self._stop()
            case "help" | "start":
                return help_for(row)
            case "resume" if command.task and event.is_typed:
                return await self._resume(command.task)
        # A command that names a task, as an Undo button does, works in every channel.
        is_offered = command.task or (row.is_conversational and command.name in chat.NODE_COMMANDS)
        if not (is_offered and event.is_typed):
            return None
        quoted = self.store.by_message_id(event.reply_to)
        # A reply applies to the quoted message's conversation. After /new there is none yet, and
        # an empty ID would stand for all conversations.
        context_id = (quoted.context_id if quoted else "") or row.context_id or secrets.token_hex(6)
        if command.name == "undo" and not command.task:
            return await self._undo(event, command.argument, quoted, context_id)
        return await self._ask_node(command.name, command.argument, context_id)

    async def _undo(
        self, event: ChatEvent, argument: str, quoted: KnownMessage | None, context_id: str
    ) -> str:
        """Undo the turn that `event` replies to, or else the latest change, at most once."""
        # Only an agent with `ask_less`, which may be on another device, has turns to choose from.
        if quoted and not argument and self.store.has_undoable_turn(context_id):
            key = MessageKey.parse(quoted.key)
            if key.kind in (MessageKind.ANSWER, MessageKind.QUESTION, MessageKind.CHANGES):
                return await self._ask_node("undo", key.subject, context_id)  # idempotent
            if key.kind == MessageKind.OWNER:
                return "To undo that turn, reply with /undo to its answer or its confirmation."
        # After a crash, the event is handled again, and the latest change may be another one.
        marker = f"undo {event.key}"
        if self.store.by_key(marker):
            return _UNDO_INTERRUPTED
        with self.store.database.transaction(fsync=True):
            self.store.remember(marker, None, "")
        return await self._ask_node("undo", argument, context_id)

    async def _resume(self, prefix: str) -> str:
        for task in self.store.tasks():
            if task.id.startswith(prefix):
                info = await self.node.call(tasks.get, task.id)
                return await self._ask_node(
                    "resume", task.id, task.context_id, failure_hint=info["hint"]
                )
        return "That task is not waiting to be resumed."

    async def _ask_node(
        self, name: str, argument: str, context_id: str, *, failure_hint: str = ""
    ) -> str:
        """Return the answer to a command. After a failure, suggest `failure_hint` if it is set."""
        row = self.store.row
        try:
            reply = await self.node.call(
                chat.command,
                row.agent,
                name,
                argument,
                is_trusted=bool(row.is_trusted),
                context_id=context_id,
            )
        except StoreError, AuditUnavailable:
            raise  # the message stays in the inbox, and is retried
        except (OperatorError, AkshiError) as failure:
            return with_hint(f"/{name} failed: {failure}", failure_hint or failure.hint)
        return with_hint(reply.text, reply.hint)

    async def _stop(self) -> str:
        open_tasks = self.store.tasks()
        # Newest first, or a queued task would start when the one before it ends.
        for task in reversed(open_tasks):
            try:
                if not (await self.node.call(tasks.get, task.id))["final"]:
                    await self.node.call(tasks.cancel, task.id)
            except NotFound, UnknownTask:  # its conversation was deleted
                continue
        return "Stopping." if open_tasks else "Nothing is running."
