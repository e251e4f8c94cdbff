"""The `memory` commands."""

import re
import sys
from typing import Annotated

import click

from akshi_mesh.api.options import Argument, Option
from akshi_mesh.cli import output
from akshi_mesh.cli.derived import Given, derived_command, operation_command
from akshi_mesh.cli.session import Session, command
from akshi_mesh.commands.own_devices import has_others
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents import operations as agent_operations
from akshi_mesh.features.memory import operations
from akshi_mesh.features.memory.operations import StoredFact
from akshi_mesh.presentation import human

AssistantName = Annotated[
    str, Argument("AGENT", help="A built-in assistant, or your own Python agent.")
]


def register(app: click.Group) -> None:
    command(app, "on")(turn_on)
    command(app, "off")(turn_off)
    derived_command(app, operations.list_, _show_facts)
    operation_command(app, operations.remove, lambda fact: _print_deleted([fact]))
    operation_command(app, operations.mark, _print_marked)
    command(app, "review")(review)
    operation_command(app, operations.clear, _print_deleted)


def turn_on(
    session: Session,
    agent: AssistantName,
    *,
    shared: Annotated[
        bool, Option(help="Use one memory for this node's user and your group's full devices.")
    ] = False,
    separate: Annotated[bool, Option(help="Keep a memory for each of your devices.")] = False,
) -> None:
    """Let an assistant remember facts across conversations.

    This also turns on its data flow labels, so that storing a fact after reading untrusted text
    needs your approval. Peers and API clients always have separate memories.

    Example: akshi-node memory on assistant
    """
    if shared and separate:
        raise UsageError("--shared and --separate cannot be combined")
    is_shared = shared if shared or separate else None
    settings = session.call(agent_operations.configure, agent, memory=True, shared_memory=is_shared)
    if _is_watched(session) and is_shared is None and not settings.shared_memory:
        question = f"Should {agent} have one memory for all of your devices? It keeps every fact"
        if click.confirm(question, default=True, err=True):
            settings = session.call(agent_operations.configure, agent, shared_memory=True)
    text = [f"memory and data flow labels are on for {agent}"]
    if settings.shared_memory:
        text.append("this node's user and your group's full devices share their facts")
    session.answer(settings, text=text)


def turn_off(session: Session, agent: AssistantName) -> None:
    """Stop an assistant from using its memory, but keep the facts.

    Example: akshi-node memory off assistant
    """
    settings = session.call(agent_operations.configure, agent, memory=False)
    session.answer(settings, text=f"memory is off for {agent}; its stored facts were kept")


def review(
    session: Session,
    *,
    agent: Annotated[str | None, Option(metavar="AGENT", help="Only this agent's facts.")] = None,
) -> None:
    """List the private facts, and choose which become ordinary.

    It asks only in a terminal. Ordinary facts are in every prompt, so they may reach any website.

    Example: akshi-node memory review
    """
    facts = [fact for fact in session.call(operations.list_, agent=agent) if fact.is_private]
    session.rows(facts, _row, empty="no private facts are stored on this device")
    if not (facts and _is_watched(session)):
        return
    output.note("ordinary facts are in every prompt, so they may reach any website")
    question = "Facts to make ordinary (IDs such as 3 5-9, all, or none)"
    chosen = click.prompt(
        question, default="none", value_proc=lambda typed: _chosen_facts(typed, facts), err=True
    )
    # While the question was open, a new fact may have taken the ID of a deleted one.
    for fact in session.call(operations.list_, agent=agent):
        if fact in chosen:
            _print_marked(session.call(operations.mark, fact.id, "ordinary"))


def _chosen_facts(typed: str, facts: list[StoredFact]) -> list[StoredFact]:
    """Return the facts that an answer names. Raises BadParameter, which repeats the question."""
    words = typed.lower().replace(",", " ").split()
    if words in (["all"], ["none"]):
        return facts if words == ["all"] else []
    chosen = []
    for word in words:
        ids = re.fullmatch("([0-9]{1,18})(?:-([0-9]{1,18}))?", word)
        found = [fact for fact in facts if ids and int(ids[1]) <= fact.id <= int(ids[2] or ids[1])]
        if not found:
            raise click.BadParameter(f"no listed fact has the ID {word[:32]!r}")
        chosen += found
    return chosen


def _is_watched(session: Session) -> bool:
    return sys.stdin.isatty() and sys.stdout.isatty() and not session.as_json


def _show_facts(session: Session, facts: list[StoredFact], _: Given) -> None:
    empty = "no facts are stored"
    if not facts and has_others(session):
        empty += " on this device; list an assistant's facts on the device that runs it"
    session.rows(facts, _row, empty=empty)


def _row(fact: StoredFact) -> tuple[str, ...]:
    return str(fact.id), fact.agent, fact.sender, human.when(fact.at_ms), _kind(fact), fact.text


def _kind(fact: StoredFact) -> str:
    return "private" if fact.is_private else "ordinary"


def _print_marked(fact: StoredFact) -> None:
    output.print_lines(f"fact {fact.id} is now {_kind(fact)}")


def _print_deleted(facts: list[StoredFact]) -> None:
    output.print_lines("deleted 1 fact" if len(facts) == 1 else f"deleted {len(facts)} facts")
    if any(fact.is_private for fact in facts):
        output.note(operations.STILL_IN_CONVERSATIONS)
