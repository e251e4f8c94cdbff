"""What the terminal chat, the messengers and the dashboard share: commands and confirmations."""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from akshi_mesh.api.operation import Operations
from akshi_mesh.presentation.chat_text import quoted_line

if TYPE_CHECKING:
    from akshi_mesh.features.task.operations import Confirmation

COMMAND_S: Final = 120.0  # switching the model reloads the configuration, which may start agents
# The commands that the agent's node answers, each with its arguments and its description.
NODE_COMMANDS: Final = {
    "status": ("", "show what the agent is doing"),
    "cost": ("", "show what the agent has spent"),
    "model": ("[NAME]", "show or switch the model"),
    "reminders": ("[cancel ID]", "list or cancel reminders"),
    "memory": ("[forget|private ID]", "list facts, forget one or make it private"),
    "undo": ("[older]", "undo the last change"),
}
# The commands of every chat. The chat itself handles those that are not in `NODE_COMMANDS`.
COMMANDS: Final = {
    "new": ("", "start a new conversation"),
    "stop": ("", "cancel what the agent is doing"),
    **NODE_COMMANDS,
    "help": ("", "list the commands"),
}
CONFIRM_S: Final = 60.0  # the longest that a chat delays a confirmation until its turn ends
# The task's ID prefix is part of the word, because tapping a command sends only its first word.
# Telegram may append the bot's name, as in /stop@my_bot. "/etc/hosts" does not match.
_COMMAND: Final = re.compile(r"(?is)/([a-z]+)(?:_([0-9a-f]{8,32}))?(?:@\w+)?(?:\s(.*))?")


class TypedCommand(NamedTuple):
    """A message of the form /NAME ARGUMENT, or /NAME_TASK with the start of a task's ID.

    In the second form, both `argument` and `task` are that ID prefix.
    """

    name: str
    argument: str = ""
    task: str = ""


def parse_command(text: str) -> TypedCommand | None:
    """Parse a message that has the form of a command, whether or not that command exists.

    >>> parse_command("/Model@my_bot  large "), parse_command("/etc/hosts")
    (TypedCommand(name='model', argument='large', task=''), None)
    """
    found = _COMMAND.fullmatch(text.strip())
    if found is None:
        return None
    name, task, argument = found.groups("")
    if task and name.lower() not in {"resume", "undo"}:
        return None
    return TypedCommand(name.lower(), task.lower() or argument.strip(), task.lower())


def undo_command(task_id: str) -> str:
    """Return the command that undoes the turn `task_id`. It fits into a Telegram button."""
    return f"/undo_{task_id[:12]}"


def help_rows(commands: Mapping[str, tuple[str, str]]) -> list[tuple[str, str]]:
    """Return the usage and the description of each command."""
    return [
        (f"/{name} {arguments}".rstrip(), description)
        for name, (arguments, description) in commands.items()
    ]


def confirmation_parts(change: Confirmation) -> tuple[str, Sequence[str]]:
    """Return the node's sentence about a change, and the lines of the agent's text to quote."""
    if change.lines or not change.quote:
        return change.text, change.lines
    if change.is_approved:  # the owner has seen the quote, so its colon becomes a period
        return f"{change.text.removesuffix(':')}.", ()
    return change.text, (change.quote,)


def confirmation_lines(changes: Iterable[Confirmation]) -> list[str]:
    """Return the text of confirmations. Exactly the lines with an agent's words start with "│"."""
    lines = []
    previous = ""
    for change in changes:
        sentence, quoted = confirmation_parts(change)
        is_one_line = bool(quoted) and not change.lines
        if not (is_one_line and sentence == previous):  # such quotes share their sentence
            lines.append(sentence)
        lines += map(quoted_line, quoted)
        previous = sentence if is_one_line else ""
    return lines


def last_to_report(confirmations: Sequence[Confirmation]) -> int:
    """Return the number to pass to `mark_shown` after showing `confirmations`, or 0 for no call.

    Only a change that is shown in full needs a report, because its node otherwise posts it again.
    """
    return confirmations[-1].number if any(item.lines for item in confirmations) else 0


@dataclass(frozen=True, slots=True)
class CommandReply:
    """The node's answer to a command. `text` is plain text, and is not escaped yet."""

    text: str
    hint: str = ""


class Chats(Protocol):
    """The service behind these operations, which `assistant/chat/service.py` implements."""

    async def command(
        self, target: str, name: str, argument: str, *, is_trusted: bool, context_id: str = ""
    ) -> CommandReply: ...

    def mark_shown(self, target: str, task_id: str, number: int) -> None: ...

    async def is_assistant(self, target: str) -> bool: ...


operations = Operations("chat")


@operations.changes(timeout_s=COMMAND_S + 10)
async def command(
    chat: Chats,
    target: str,
    name: str,
    argument: str = "",
    *,
    is_trusted: bool = True,
    context_id: str = "",
) -> CommandReply:
    """Answer a chat command about the agent `target`, here or on another of the owner's devices.

    `name` is status, cost, model, reminders, memory, undo, or resume with a task's ID. Without
    `is_trusted`, the command changes nothing, and shows only what the agent itself could tell.

    For an agent with `ask_less`, undo reverts all changes of one turn: the task whose full ID is
    `argument`, or else the latest turn with changes in the conversation `context_id`.
    """
    return await chat.command(target, name, argument, is_trusted=is_trusted, context_id=context_id)


@operations.changes()
async def mark_shown(chat: Chats, target: str, task_id: str, number: int) -> None:
    """Report that a chat has shown a task's confirmations up to `number`, so they need no post."""
    chat.mark_shown(target, task_id, number)


@operations.reads(timeout_s=COMMAND_S + 10)
async def is_assistant(chat: Chats, target: str) -> bool:
    """Return whether `target` is a built-in assistant, here or on another own device."""
    return await chat.is_assistant(target)
