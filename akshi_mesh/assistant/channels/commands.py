"""The commands that add, list, change and remove channels."""

import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import Annotated, Final

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.derived import Given, derived_command, operation_command
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session, command
from akshi_mesh.errors import OperatorError, UsageError
from akshi_mesh.features.channels import operations
from akshi_mesh.features.channels.operations import ChannelInfo, MessengerName, PairingLink
from akshi_mesh.features.node import operations as node_operations

CREDENTIAL_BYTES_MAX: Final = 4_096
_NAMES: Final = " or ".join(operations.MESSENGERS)
_FLAGS: Final = "--conversational/--no-conversational"
_SETTING: Final = "Handle messages in order, merge bursts, and answer commands such as /status."


def register(app: click.Group) -> None:
    command(app, "add")(add)
    operation_command(app, operations.list_, _print_list)
    command(app, "set")(set_)
    derived_command(app, operations.remove, _print_removed)


def add(
    session: Session,
    messenger: Annotated[MessengerName, Argument("MESSENGER", help=f"{_NAMES}.")],
    # Catches a token that was typed as an argument, so that no error message repeats it.
    typed: Annotated[list[str] | None, Argument("")] = None,
    *,
    agent: Annotated[
        str, Option(metavar="AGENT", help="The agent to chat with, as NAME or DEVICE/NAME.")
    ] = "assistant",
    name: Annotated[
        str | None, Option(help="A name for the channel. Defaults to the messenger's.")
    ] = None,
    api_url: Annotated[
        str | None, Option(metavar="URL", help="A self-hosted Telegram Bot API server.")
    ] = None,
    untrusted: Annotated[
        bool, Option(help="Refuse approvals from the chat, and treat its messages as untrusted.")
    ] = False,
    conversational: Annotated[
        bool | None, Option(_FLAGS, help=f"{_SETTING} The default for a built-in assistant.")
    ] = None,
    yes: Annotated[
        bool, Option(help="Ask nothing: trust the chat, and accept whoever opens the link first.")
    ] = False,
) -> None:
    """Connect Telegram or Delta Chat to an agent.

    Reads the bot token or account from a prompt or standard input. Then prints a single-use link
    and QR code, and waits until you open it on your phone.

    Example: akshi-node channels add telegram
    """
    from akshi_mesh.assistant.channels.messenger import get_kind

    if typed:
        raise UsageError(
            "a token must be entered at the prompt or on stdin; it cannot be an argument",
            hint="the token is now in your shell history, so replace it",
        )
    if not yes and not sys.stdin.isatty():
        raise UsageError("pairing needs your confirmation; in a script, add --yes")
    session.call(node_operations.whoami)  # fail before any question if the node is not running
    kind = get_kind(messenger)
    output.note(
        f"{kind.who_reads} can read the chat and use everything that {agent} can, "
        "including its whole files, your private facts and your conversations from the terminal"
    )
    is_trusted = not untrusted and (yes or _ask_for_trust())
    if conversational is None:
        _note_unknown_kind(session, agent, name or messenger)
    pairing = session.call(
        operations.add,
        messenger,
        _read_credential(kind.credential, kind.how_to_get),
        agent=agent,
        name=name,
        api_url=api_url,
        is_trusted=is_trusted,
        is_conversational=conversational,
    )
    try:
        channel = _pair(session, pairing, yes=yes)
    except BaseException:
        with suppress(OperatorError):
            session.call(operations.remove, pairing.name)
        raise
    session.answer(channel, text=f"connected: {channel.owner} can now chat with {channel.agent}")


def offer_messenger(session: Session) -> None:
    """Ask whether to connect a messenger to the assistant, and run `channels add` if so."""
    question = "Also chat from your phone, through a messenger? It carries your conversations"
    if click.confirm(question, err=True):
        add(session, click.prompt("Messenger", type=click.Choice(operations.MESSENGERS), err=True))


def set_(
    session: Session,
    name: Annotated[str, Argument("NAME", help="Name of the channel.")],
    *,
    conversational: Annotated[bool | None, Option(_FLAGS, help=_SETTING)] = None,
) -> None:
    """Change a channel's setting, without pairing again.

    Example: akshi-node channels set telegram --conversational
    """
    if conversational is None:
        raise UsageError("pass --conversational or --no-conversational")
    channel = session.call(operations.set_, name, is_conversational=conversational)
    session.answer(channel, text=f"{channel.name} is now {_style_of(channel)}")


def is_assistant(session: Session, agent: str) -> bool:
    """Return whether NODE/AGENT is a built-in assistant. Raises OperatorError if it is unknown."""
    from akshi_mesh.features.chat import operations as chat
    from sandbox.builtin import ASSISTANT

    node, _, name = agent.partition("/")
    try:
        return session.call(chat.is_assistant, agent)
    except OperatorError:  # for a local agent, the configuration tells even if the node is off
        if node != "self":
            raise
    specs = session.config().agents
    return any(spec.name == name and spec.builtin == ASSISTANT for spec in specs)


def _note_unknown_kind(session: Session, agent: str, name: str) -> None:
    """Say so if the node cannot tell whether the new channel `name` should be conversational."""
    try:
        is_assistant(session, agent if "/" in agent else f"self/{agent}")
    except OperatorError as failure:
        output.note(f"could not tell whether {agent} is a built-in assistant: {failure}")
        output.hint(f"if it is one, run this after pairing: {enabling_command(name)}")


def enabling_command(name: str) -> str:
    return f"akshi-node channels set {name} --conversational"


def _style_of(channel: ChannelInfo) -> str:
    return "conversational" if channel.is_conversational else "not conversational"


def _ask_for_trust() -> bool:
    output.note(
        "a trusted chat sees and answers the approval requests of all your agents, except "
        "payments and deployments; an untrusted chat cannot, and its messages count as untrusted"
    )
    output.note(
        "answering no does not hide your data: an untrusted chat can still ask the agent for all "
        "private facts, the terminal's conversations and whole files"
    )
    return click.confirm("Trust this chat with approvals?", err=True)


def _read_credential(what: str, how_to_get: str) -> str:
    from akshi_mesh.process.paste import read_paste

    if sys.stdin.isatty():
        output.note(how_to_get)
        text = "".join(read_paste(f"{what}: ", is_hidden=True))
    else:
        text = sys.stdin.buffer.read(CREDENTIAL_BYTES_MAX).decode("utf-8-sig", errors="replace")
    if not text.strip():
        raise UsageError(f"no {what} was entered", hint=how_to_get)
    return text


def _pair(session: Session, pairing: PairingLink, *, yes: bool) -> ChannelInfo:
    session.answer(pairing, text=pairing.link)
    if sys.stdout.isatty() and not session.as_json:
        output.print_qr_code(pairing.link)
    sys.stdout.flush()
    output.note(f"scan or open this on your phone within {pairing.seconds // 60} minutes")
    candidate = None
    while candidate is None:
        candidate = session.call(operations.candidate, pairing.name)
    output.note(f"{candidate.name} opened the link, and got the number {candidate.number}")
    if not yes:
        click.confirm(f"Does your chat show {candidate.number}?", abort=True, err=True)
    return session.call(operations.confirm, pairing.name, user=candidate.user)


def _print_list(channels: Sequence[ChannelInfo]) -> None:
    output.table_of(_row, empty="no channels; add one: akshi-node channels add telegram")(channels)
    for channel in channels:
        if channel.why:
            output.note(f"{channel.name}: {channel.why}")
        if channel.hint:
            output.hint(channel.hint)


def _row(channel: ChannelInfo) -> Sequence[str]:
    return (
        channel.name,
        channel.address,
        channel.agent,
        channel.owner,
        "trusted" if channel.is_trusted else "untrusted",
        channel.state + (f", {channel.unsent} unsent" if channel.unsent else ""),
        _style_of(channel),
    )


def _print_removed(session: Session, _: None, given: Given) -> None:
    session.answer({"removed": given["name"]}, text=f"removed: {given['name']}")
