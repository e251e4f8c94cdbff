"""Operations behind the commands that the node answers in a terminal chat or a messenger."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from akshi_mesh.api.operation import Operations

if TYPE_CHECKING:
    from akshi_mesh.features.chat.service import ChatService

COMMAND_S: Final = 120.0  # switching the model reloads the configuration, which may start agents
# The arguments and the description of each command.
NODE_COMMANDS: Final = {
    "status": ("", "show what the agent is doing"),
    "cost": ("", "show what the agent has spent"),
    "model": ("[NAME]", "show or switch the model"),
    "reminders": ("[cancel ID]", "list or cancel reminders"),
    "memory": ("[forget|private ID]", "list facts, forget one or make it private"),
    "undo": ("[older]", "undo the last change to a note"),
}


@dataclass(frozen=True, slots=True)
class CommandReply:
    """The node's answer to a command. `text` is plain text, and is not escaped yet."""

    text: str
    hint: str = ""


operations = Operations("chat")


@operations.changes(timeout_s=COMMAND_S + 10)
async def command(
    chat: "ChatService",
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


@operations.reads(timeout_s=COMMAND_S + 10)
async def is_assistant(chat: "ChatService", target: str) -> bool:
    """Return whether `target` is a built-in assistant, here or on another own device."""
    return (await chat.command(target, "kind", "", is_trusted=False)).text == "assistant"
