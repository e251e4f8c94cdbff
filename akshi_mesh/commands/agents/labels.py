"""`agents labels`: show the labels of an agent, change their rules, and clear them."""

import shlex
from collections.abc import Sequence
from contextlib import suppress
from typing import Annotated

from akshi_mesh.cli import output
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import OperatorError, UsageError
from akshi_mesh.features.agents import operations
from akshi_mesh.features.agents.operations import AgentLabels
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.presentation import human

_CLEAR_HELP = "Clear the labels on the agent's journal, database and MCP servers."
_LESS_HELP = "Do not ask about changes that you can undo, or calls written from your words."
_RELEASE_HELP = "Also approve the waiting requests that --allow covers."


def labels(
    session: Session,
    agent: Annotated[str, Argument("AGENT")],
    *,
    on: Annotated[bool, Option("--on", help="Turn labels on.")] = False,
    off: Annotated[bool, Option("--off", help="Turn labels off and delete their rules.")] = False,
    clear: Annotated[bool, Option("--clear", help=_CLEAR_HELP)] = False,
    trust: Annotated[
        list[str] | None,
        Option(metavar="SOURCE", help="Trust everything from this source, such as files:/notes."),
    ] = None,
    public: Annotated[
        list[str] | None,
        Option(metavar="SOURCE", help="Treat this source as containing no private data."),
    ] = None,
    allow: Annotated[
        list[str] | None,
        Option(metavar="LINE", help="Allow calls that match this rule without approval."),
    ] = None,
    release: Annotated[bool, Option("--release", help=_RELEASE_HELP)] = False,
    remove: Annotated[
        list[str] | None, Option(metavar="ENTRY", help="Remove this source or rule.")
    ] = None,
    ask_less: Annotated[bool | None, Option("--ask-less/--no-ask-less", help=_LESS_HELP)] = None,
) -> None:
    """Show, turn on, change or clear an agent's labels.

    With labels on, the agent needs your approval before untrusted text influences an action or
    private data is sent out.

    Example: akshi-node agents labels clerk --on
    """
    session.require_home()
    has_entries = bool(trust or public or allow or remove) or ask_less is not None
    if off and (on or clear or has_entries):
        raise UsageError("--off cannot be combined with other options")
    if release and not allow:
        raise UsageError("--release needs --allow")
    found = session.call(operations.labels, agent)
    if on or off:
        _switch(session, found, on=on)
    if has_entries:
        session.call(
            operations.change_labels,
            agent,
            trusted=trust or (),
            public=public or (),
            allow=allow or (),
            remove=remove or (),
            ask_less=ask_less,
        )
    if clear:
        session.call(operations.clear_labels, agent)
    if on or off or clear or has_entries:
        found = session.call(operations.labels, agent)
    _show(session, found, [*(trust or ()), *(public or ()), *(allow or ())])
    if not (found.is_on or off):
        output.hint(f"akshi-node agents labels {agent} --on")
    if on:
        _note_missing_rules(session, agent)
    if ask_less:
        output.note(operations.ASK_LESS_COST)
    _note_stored(found, trust or ())
    if release and allow:
        count = len(session.call(approvals.release, found.agent, allow))
        output.note(f"approved {human.plural(count, 'waiting request')}")


def _switch(session: Session, found: AgentLabels, *, on: bool) -> None:
    session.call(operations.set_labels, found.agent, on=on)
    for key, line in () if on else _rules(found):
        output.note(f"removed from {key}: {line}")


def _show(session: Session, found: AgentLabels, added: Sequence[str]) -> None:
    if session.as_json:
        output.print_json(found)
    else:
        _print(found)
    # The change is saved, so a failed check must not fail the command.
    with suppress(OperatorError):
        _note_unknown(session, found, added)


def _note_missing_rules(session: Session, agent: str) -> None:
    from akshi_mesh.commands.agents.grant_notes import note_repeated_calls, note_service_rules

    note_repeated_calls(session, agent)
    note_service_rules(session, agent)


def _note_stored(found: AgentLabels, trusted: Sequence[str]) -> None:
    if any(store.label.outside for store in found.stores if store.name in trusted):
        output.note("data that earlier tasks stored there still counts as untrusted")
        output.hint(f"akshi-node agents labels {found.agent} --clear")


def _note_unknown(session: Session, found: AgentLabels, added: Sequence[str]) -> None:
    """Warn about newly added label rules that name an unknown MCP server, tool or peer.

    Such a rule is not an error, because a setup script may add the server afterward.
    """
    if not added:
        return
    from akshi_mesh.commands.agents.label_names import KnownNames
    from akshi_mesh.features.trust import operations as trust

    trusted = session.call(trust.list_)
    is_in_fleet = any(peer.kind == "fleet" for peer in trusted)
    peers = None if is_in_fleet else [peer.name for peer in trusted if peer.name]
    known = KnownNames(found.agent, _tools_by_server(session, found), peers)
    for entry in dict.fromkeys(added):
        if why := known.why_unknown(entry):
            output.note(f"{entry!r} was saved, but has no effect: {why}")
            output.hint(f"akshi-node agents labels {found.agent} --remove {shlex.quote(entry)}")


def _tools_by_server(session: Session, found: AgentLabels) -> dict[str, list[str]]:
    from akshi_mesh.features.mcp import operations as mcp

    closed = (source.removeprefix("mcp:") for source in found.sources if source.startswith("mcp:"))
    return {
        server: [info.tool for info in session.call(mcp.tools, found.agent, server)]
        for server in (*found.worlds, *closed)
    }


def _rules(found: AgentLabels) -> list[tuple[str, str]]:
    lists = {"trusted": found.trusted, "public": found.public, "allow": found.allow}
    return [(key, line) for key, lines in lists.items() for line in lines]


def _print(found: AgentLabels) -> None:
    rows = [("labels", "on" if found.is_on else "off"), *_rules(found)]
    rows += [("ask less", "on")] if found.ask_less else []
    rows += [("world", f"mcp:{name}: {world}") for name, world in found.worlds.items()]
    rows += [(store.name, store.label.in_words()) for store in found.stores]
    output.print_table(rows)
