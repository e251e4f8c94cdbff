"""Refer to conversations on the command line, including those started on another device."""

from collections.abc import Callable, Mapping, Sequence
from typing import Annotated, Any

from akshi_mesh.cli import output
from akshi_mesh.cli.parameters import Option
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import UsageError
from akshi_mesh.presentation import human

Device = Annotated[
    str | None, Option(metavar="NODE", help="The device of yours that started the conversation.")
]


def require_name(conversation: str | None) -> str:
    """Return `conversation`, or raise UsageError because `--device` needs a conversation name."""
    if not conversation:
        hint = "akshi-node task conversations --all"
        raise UsageError("--device needs the name of a conversation", hint=hint)
    return conversation


def shown_name(conversation: Mapping[str, Any], name_of: Callable[[str], str]) -> str:
    """Return a conversation's display name. If another device started it, name that device too."""
    if "device" not in conversation:
        return str(conversation["context_id"])
    return f"{conversation['name']} (of {name_of(conversation['device'])})"


def title_of(conversation: Mapping[str, Any]) -> str:
    """Return a table cell with a conversation's title, and how many of its posts are unread."""
    unread = conversation.get("unread")
    return (f"({unread} unread) " if unread else "") + str(conversation["title"])[:60]


def expiry_of(conversation: Mapping[str, Any]) -> str:
    """Return a table cell that shows when a conversation will be deleted."""
    expires_ms = conversation.get("expires_ms")
    return f"(kept until {human.when(expires_ms)})" if expires_ms else ""


def options_for(session: Session, context_id: str) -> tuple[str, ...]:
    """Return the command-line options that select the conversation `context_id`."""
    from identity.keys import Did
    from sync.tasks.device_context import DeviceContext

    if (context := DeviceContext.parse(context_id)) is None:
        return "--conversation", context_id
    device = node_names(session)(str(Did(context.device)))
    return "--conversation", context.name, "--device", device


def hint_delegated(session: Session, patches: Sequence[Mapping[str, Any]]) -> None:
    """Print how to reach the conversations in which other agents made `patches`."""
    from akshi_mesh.presentation.delegated import checkout_commands, is_delegated
    from akshi_mesh.presentation.escape import escape_text

    if not any(map(is_delegated, patches)):
        return
    for command in checkout_commands(patches, node_names(session)):
        output.hint(escape_text(f"to get a branch, run in your repository: {command}"))
        output.hint("`task forward` and `task remove` take the same agent and options")


def node_names(session: Session) -> Callable[[str], str]:
    """Return a function that maps a peer's DID to its display name, or to the DID if unnamed."""
    from akshi_mesh.features.node import operations

    status = session.call(operations.status)
    names = {peer["did"]: peer["name"] for peer in status["peers"]} | {status["did"]: "self"}
    return lambda did: names.get(did) or did
