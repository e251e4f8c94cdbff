"""Name conversations on the command line, also those that were begun on another device."""

from collections.abc import Callable, Mapping
from typing import Annotated, Any

from akshi_mesh.cli.parameters import Option
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import UsageError

Device = Annotated[
    str | None, Option(metavar="NODE", help="Your other node that began the conversation.")
]


def require_name(conversation: str | None) -> str:
    """Return the name of the conversation that `--device` refers to. Raises UsageError."""
    if not conversation:
        hint = "akshi-node task conversations --all"
        raise UsageError("--device needs the name of a conversation", hint=hint)
    return conversation


def shown_name(conversation: Mapping[str, Any], name_of: Callable[[str], str]) -> str:
    """Return the name of a listed conversation, with the device that began it."""
    if "device" not in conversation:
        return str(conversation["context_id"])
    return f"{conversation['name']} (of {name_of(conversation['device'])})"


def options_for(session: Session, context_id: str) -> tuple[str, ...]:
    """Return the options that name the conversation with this context id."""
    from identity.keys import Did
    from sync.tasks.device_context import DeviceContext

    if (context := DeviceContext.parse(context_id)) is None:
        return "--conversation", context_id
    device = node_names(session)(str(Did(context.device)))
    return "--conversation", context.name, "--device", device


def node_names(session: Session) -> Callable[[str], str]:
    """Return a function that turns a DID into the name that the running node has for it."""
    from akshi_mesh.features.node import operations

    status = session.call(operations.status)
    names = {peer["did"]: peer["name"] for peer in status["peers"]} | {status["did"]: "self"}
    return lambda did: names.get(did) or did
