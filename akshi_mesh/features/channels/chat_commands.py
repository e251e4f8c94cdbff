"""Answer the commands that the owner writes in a chat.

The channel handles /new, /stop and /help itself. Other commands, such as /status, are answered by
the node that runs the agent. Any other text that starts with "/" goes to the agent.
"""

import re
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

from akshi_mesh.api.errors import NotFound
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.errors import OperatorError
from akshi_mesh.features.channels.messenger import ChatEvent
from akshi_mesh.features.channels.rendering import with_hint
from akshi_mesh.features.channels.store import ChannelRow, ChannelStore
from akshi_mesh.features.chat import operations as chat
from akshi_mesh.features.task import operations as tasks
from identity.errors import AkshiError
from sandbox.errors import AuditUnavailable
from sync.errors import StoreError, UnknownTask

MENU: Final = {
    "new": "start a new conversation",
    "stop": "cancel what the agent is doing",
    **{name: does for name, (_, does) in chat.NODE_COMMANDS.items()},
    "help": "list the commands",
}
HELP: Final = (
    "Write a message, or send a photo or file.\n"
    "/new starts a new conversation. To continue an older one, reply to one of its messages.\n"
    "/stop cancels what the agent is doing."
)
# Telegram may append the bot's name to a command, as in /stop@my_bot.
_COMMAND: Final = re.compile(r"(?is)/(new|stop|help|start)(?:@\w+)?(?:\s(.*))?")
_NODE_COMMAND: Final = re.compile(r"(?is)/([a-z]+)(?:@\w+)?(?:\s(.*))?")
# The task's ID prefix is part of the command, because tapping a command sends only its first word.
# The prefix also keeps the command from colliding with an agent's own commands.
_RESUME: Final = re.compile(r"(?i)/resume_([0-9a-f]{8})(?:@\w+)?")


def help_for(row: ChannelRow) -> str:
    """Return the answer to /help."""
    commands = chat.NODE_COMMANDS if row.is_conversational else {}
    return "\n".join([HELP, *(f"/{name}: {does}" for name, (_, does) in commands.items())])


@dataclass(eq=False, repr=False)
class ChatCommands:
    """Runs the commands of one channel. `before_stop` is awaited before /stop cancels any task."""

    node: NodeContext
    store: ChannelStore
    before_stop: Callable[[ChatEvent], Awaitable[None]]

    async def answer(self, event: ChatEvent) -> str | None:
        """If `event` is a command, run it and return the reply."""
        if event.is_forwarded or event.files:
            return None
        command = _COMMAND.fullmatch(event.text.strip())
        if command is None:
            return await self._answer_typed(event.text.strip()) if event.is_typed else None
        match command[1].lower():
            case "new":
                active_ms = max(self.store.row.active_ms, event.at_ms)
                self.store.update(context_id="", active_ms=active_ms)
                ignored = " Send the text after /new as a separate message." if command[2] else ""
                return f"Started a new conversation.{ignored}"
            case "stop":
                await self.before_stop(event)
                return await self._stop()
        return help_for(self.store.row)

    async def _answer_typed(self, text: str) -> str | None:
        """Answer a command that the agent's node implements, or return None for other text."""
        if resume := _RESUME.fullmatch(text):
            for task in self.store.tasks():
                if task.id.startswith(resume[1].lower()):
                    info = await self.node.call(tasks.get, task.id)
                    return await self._ask_node("resume", task.id, remedy=info["hint"])
            return "That task is not waiting to be resumed."
        command = _NODE_COMMAND.fullmatch(text)
        if (
            command
            and self.store.row.is_conversational
            and command[1].lower() in chat.NODE_COMMANDS
        ):
            return await self._ask_node(command[1].lower(), (command[2] or "").strip())
        return None

    async def _ask_node(self, name: str, argument: str, *, remedy: str = "") -> str:
        """Return the answer to a command. After a failure, suggest `remedy` if there is one."""
        row = self.store.row
        try:
            reply = await self.node.call(
                chat.command, row.agent, name, argument, is_trusted=bool(row.is_trusted)
            )
        except (StoreError, AuditUnavailable):
            raise
        except (OperatorError, AkshiError) as failure:
            return with_hint(f"/{name} failed: {failure}", remedy or failure.hint)
        return with_hint(reply.text, reply.hint)

    async def _stop(self) -> str:
        open_tasks = self.store.tasks()
        # Newest first, or a queued task would start when the one before it ends.
        for task in reversed(open_tasks):
            try:
                if not (await self.node.call(tasks.get, task.id))["final"]:
                    await self.node.call(tasks.cancel, task.id)
            except (NotFound, UnknownTask):  # its conversation was deleted
                continue
        return "Stopping." if open_tasks else "Nothing is running."
