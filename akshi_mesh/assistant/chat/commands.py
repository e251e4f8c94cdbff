"""`chat` and `acp`: resolve the target agent and start the conversation."""

import shlex
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import click

from akshi_mesh.cli import answers, output
from akshi_mesh.cli.conversations import Device, node_names, require_name
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session, command
from akshi_mesh.errors import UsageError
from akshi_mesh.presentation import human

if TYPE_CHECKING:
    from akshi_mesh.assistant.chat.keyboard import Keyboard
    from akshi_mesh.features.directory.operations import AgentListing, ListedAgent


def register_root(app: click.Group) -> None:
    command(app, "chat")(chat)
    command(app, "acp")(acp)


def chat(
    session: Session,
    target: Annotated[
        str, Argument("TARGET", help="NODE/AGENT, such as bob/clerk. Omit it to pick from a list.")
    ] = "",
    *,
    resume: Annotated[bool, Option("--continue", help="Continue the latest conversation.")] = False,
    conversation: Annotated[
        str | None,
        Option(metavar="NAME", help="Start or continue the conversation with this name."),
    ] = None,
    device: Device = None,
    file: Annotated[
        list[Path] | None,
        Option(metavar="PATH", help="Send this file with the first message; repeatable."),
    ] = None,
    save: Annotated[
        Path | None, Option(metavar="DIR", help="Save the files from all answers in DIR.")
    ] = None,
) -> None:
    """Chat with an agent. When input is piped, each line is a message.

    Enter sends, Alt-Enter inserts a new line, Ctrl-C cancels the answer and Ctrl-D exits. Type
    /help for more commands. In a terminal and without TARGET, it first offers whatever is missing:
    a running node, a model and the assistant.

    Example: akshi-node chat bob/clerk
    """
    from akshi_mesh.assistant.chat.conversation import COMMANDS, TerminalChat

    if resume and conversation is not None:
        raise UsageError("pass either --continue or --conversation, not both")
    answers.require_folder(save)
    if device is not None:
        from akshi_mesh.features.task import operations as tasks

        conversation = session.call(tasks.context_of, device, require_name(conversation))
    keyboard = None
    if sys.stdin.isatty() and (sys.stdout.isatty() or sys.stderr.isatty()):
        from akshi_mesh.assistant.chat.keyboard import Keyboard

        keyboard = Keyboard([f"/{name}" for name in COMMANDS])
    if resume:
        target = _complete(session, target, keyboard) if target else ""
        target, conversation = _latest(session, target)
    elif not target and keyboard is None:
        _print_agents(session)
        return
    else:
        listed = None
        is_open = not (target or device or session.as_json)
        if keyboard is not None and is_open:
            from akshi_mesh.assistant.chat.first_run import prepare

            listed = prepare(session)
        if not (target := _complete(session, target, keyboard, listed)):
            return
    talk = TerminalChat(session, target, keyboard, save=save)
    for path in file or ():
        talk.attach(path)
    talk.run(conversation)


def acp(
    session: Session,
    target: Annotated[str, Argument("TARGET", help="NODE/AGENT, such as server/coder.")],
) -> None:
    """Connect an editor to an agent over the Agent Client Protocol.

    The editor runs this command and communicates with it over standard input and output.

    Example: akshi-node acp server/coder
    """
    from akshi_mesh.assistant.chat.editor import EditorAgent
    from akshi_mesh.assistant.chat.editor_wire import EditorWire

    if sys.stdin.isatty():
        hint = f"akshi-node chat {shlex.quote(target)}"
        raise UsageError(
            "this command is meant to be run by an editor; in a terminal, use `chat`", hint=hint
        )
    # A thread may still be writing at exit, and must not be holding the lock of sys.stdout then.
    writing = open(sys.stdout.fileno(), "wb", closefd=False)  # noqa: SIM115
    wire = EditorWire(sys.stdin.buffer, writing)
    EditorAgent(session, wire, lambda: _complete(session, target, None)).run()


def _latest(session: Session, target: str) -> tuple[str, str | None]:
    """Return the agent and name of the latest conversation, restricted to `target` if given."""
    from akshi_mesh.features.task import operations as tasks

    found = session.call(tasks.conversations, target or None, limit=1)
    if target:
        return target, found[0]["context_id"] if found else None
    if not found:
        raise UsageError("there is no earlier conversation", hint="akshi-node chat")
    did, _, agent = found[0]["target"].partition("/")
    return f"{node_names(session)(did)}/{agent}", found[0]["context_id"]


def _complete(
    session: Session,
    target: str,
    keyboard: Keyboard | None,
    listings: Sequence[AgentListing] | None = None,
) -> str:
    """Expand a partial `target` to an agent address. Return "" if the user cancels the choice.

    `listings` has the agents to choose from, if the caller already has them.
    """
    node, _, name = target.partition("/")
    if name and node != "self":
        return target  # an offline peer gets the message later
    if listings is None:
        listings = _listings(session, "self" if name else None)
    agents = _agents_in(listings)
    if name and target in {agent.address for agent in agents}:
        return target
    matches = [agent for agent in agents if not name and node in {"", *agent.address.split("/")}]
    if len(matches) == 1:
        return matches[0].address
    if matches and keyboard is not None:
        return _chosen(matches, keyboard, default=_usual(session, matches))
    if not agents:
        why, hint = _why_no_agents(listings, otherwise="there is no agent to chat with")
        raise UsageError(why, hint=hint)
    why = "several agents match" if matches else "there is no agent"
    known = ", ".join(agent.address for agent in (matches or agents)[:10])
    raise UsageError(f"{why} {target[:80]!r}; choose from {known}", hint="akshi-node chat")


def _print_agents(session: Session) -> None:
    listings = _listings(session, None)
    agents = _agents_in(listings)
    why, hint = _why_no_agents(listings, otherwise="no agents")
    session.rows(agents, lambda agent: (agent.address, agent.description), empty=why)
    output.hint(f"akshi-node chat {shlex.quote(agents[0].address)}" if agents else hint)


def _why_no_agents(listings: Sequence[AgentListing], *, otherwise: str) -> tuple[str, str]:
    """Return a reason and a hint for an empty list. A node that is off may well have agents."""
    absent = [listing.node for listing in listings if listing.is_absent]
    if not absent:
        return otherwise, "akshi-node agents add FILE.py"
    why = f"could not ask {', '.join(absent)} for agents, and no other node has any"
    return why, f"turn on {absent[0]}, then: akshi-node peers ping {shlex.quote(absent[0])}"


def _listings(session: Session, node: str | None) -> list[AgentListing]:
    from akshi_mesh.features.directory import operations as directory

    return session.call(directory.agents, node)


def _agents_in(listings: Sequence[AgentListing]) -> list[ListedAgent]:
    """Return the agents that the owner may use, and warn about any incomplete listings."""
    for listing in listings:
        if listing.seen_ms:
            output.note(f"{listing.node} is off or unreachable since {human.when(listing.seen_ms)}")
        elif listing.why:
            output.note(f"{listing.node}: {listing.why}")
    return [agent for listing in listings for agent in listing.agents]


def _usual(session: Session, agents: Sequence[ListedAgent]) -> str:
    """Return the owner's assistant, or else the latest conversation's agent, if it is listed."""
    from akshi_mesh.features.node import operations as node
    from sandbox.builtin import ASSISTANT

    peers = session.call(node.status)["peers"]
    devices = ["self", *(peer["name"] for peer in peers if peer.get("device_role"))]
    candidates = [f"{device}/{ASSISTANT}" for device in devices]
    with suppress(UsageError):  # there is no earlier conversation
        candidates.append(_latest(session, "")[0])
    listed = {agent.address for agent in agents}
    return next((address for address in candidates if address in listed), "")


def _chosen(agents: Sequence[ListedAgent], keyboard: Keyboard, *, default: str) -> str:
    numbered = {str(number): listed for number, listed in enumerate(agents, start=1)}
    output.print_table(
        (key, listed.address, listed.description) for key, listed in numbered.items()
    )
    question = f"which one? [{default}] " if default else "which one? "
    while (typed := keyboard.ask(question)) is not None:
        for number, agent in numbered.items():
            if (typed or default) in {number, agent.address}:
                return agent.address
        output.note(f"type a number from 1 to {len(agents)}")
    return ""
