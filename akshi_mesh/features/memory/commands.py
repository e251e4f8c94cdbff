"""The `memory` commands."""

from typing import Annotated

import click

from akshi_mesh.api.options import Argument
from akshi_mesh.cli import output
from akshi_mesh.cli.derived import operation_command
from akshi_mesh.cli.session import Session, command
from akshi_mesh.features.agents import operations as agent_operations
from akshi_mesh.features.memory import operations
from akshi_mesh.features.memory.operations import StoredFact

AssistantName = Annotated[str, Argument("AGENT", help="The name of a built-in assistant.")]


def register(app: click.Group) -> None:
    command(app, "on")(turn_on)
    command(app, "off")(turn_off)
    operation_command(app, operations.list_, output.table_of(_row, empty="no facts are stored"))
    operation_command(app, operations.remove, lambda fact: _print_deleted([fact]))
    operation_command(app, operations.clear, _print_deleted)


def turn_on(session: Session, agent: AssistantName) -> None:
    """Let an assistant remember facts across conversations.

    This also turns on its data flow labels, so that storing a fact after reading untrusted text
    needs your approval.

    Example: akshi-node memory on assistant
    """
    settings = session.call(agent_operations.configure, agent, memory=True)
    session.answer(settings, text=f"memory and data flow labels are on for {agent}")


def turn_off(session: Session, agent: AssistantName) -> None:
    """Stop an assistant from using its memory, but keep the facts.

    Example: akshi-node memory off assistant
    """
    settings = session.call(agent_operations.configure, agent, memory=False)
    session.answer(settings, text=f"memory is off for {agent}; its stored facts were kept")


def _row(fact: StoredFact) -> tuple[str, ...]:
    privacy = "private" if fact.is_private else ""
    return str(fact.id), fact.agent, fact.sender, output.when(fact.at_ms), privacy, fact.text


def _print_deleted(facts: list[StoredFact]) -> None:
    output.print_lines("deleted 1 fact" if len(facts) == 1 else f"deleted {len(facts)} facts")
