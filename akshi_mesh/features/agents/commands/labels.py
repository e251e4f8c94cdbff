"""`agents labels`: show the labels of an agent, turn them on or off, and clear them."""

from typing import Annotated

from akshi_mesh.cli import output
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents import operations
from akshi_mesh.features.agents.operations import AgentLabels


def labels(
    session: Session,
    agent: Annotated[str, Argument("AGENT")],
    *,
    on: Annotated[bool, Option("--on", help="Give it labels.")] = False,
    off: Annotated[bool, Option("--off", help="Remove its labels, with all their rules.")] = False,
    clear: Annotated[
        bool, Option("--clear", help="Vouch for all that its journal, database and servers hold.")
    ] = False,
) -> None:
    """Show, turn on or clear the labels of an agent.

    With labels, you are asked before outside text steers an act, or private data leaves.

    Example: akshi-node agents labels clerk --on
    """
    session.require_home()
    if off and (on or clear):
        raise UsageError("--off goes with neither --on nor --clear")
    found = session.call(operations.labels, agent)
    if on or off:
        session.call(operations.set_labels, agent, on=on)
        for key, line in _rules(found) if off else ():
            output.note(f"removed from {key}: {line}")
    if clear:
        session.call(operations.clear_labels, agent)
    if on or off or clear:
        found = session.call(operations.labels, agent)
    if session.as_json:
        output.print_json(found)
    else:
        _print(found)
    if not (found.is_on or off):
        output.hint(f"akshi-node agents labels {agent} --on")


def _rules(found: AgentLabels) -> list[tuple[str, str]]:
    lists = {"trusted": found.trusted, "public": found.public, "allow": found.allow}
    return [(key, line) for key, lines in lists.items() for line in lines]


def _print(found: AgentLabels) -> None:
    rows = [("labels", "on" if found.is_on else "off"), *_rules(found)]
    rows += [("world", f"mcp:{name}: {world}") for name, world in found.worlds.items()]
    rows += [(store.name, store.label.in_words()) for store in found.stores]
    output.print_table(rows)
