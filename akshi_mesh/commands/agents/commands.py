"""The `agents` command group.

This module registers all subcommands and implements those that inspect and control running agents.
For commands that add or change an agent, start with `changes.py`.
"""

from pathlib import Path
from typing import Annotated

from akshi_mesh.api.readiness import lacks_of
from akshi_mesh.cli import output
from akshi_mesh.cli.derived import operation_command
from akshi_mesh.cli.groups import CommandGroup
from akshi_mesh.cli.in_flight import note_in_flight_calls
from akshi_mesh.cli.parameters import Argument, Option
from akshi_mesh.cli.session import Session, command
from akshi_mesh.commands.agents import changes
from akshi_mesh.commands.agents.dev import dev
from akshi_mesh.commands.agents.labels import labels as show_labels
from akshi_mesh.commands.agents.printing import (
    ability_text,
    print_caps,
    print_log_line,
    print_state,
    print_usage,
    state_text,
)
from akshi_mesh.commands.agents.projects import build, inspect, new, run_pytest
from akshi_mesh.errors import Unreachable
from akshi_mesh.features.agents import operations
from akshi_mesh.presentation import human

DESCRIPTION_CHARS = 60  # width of the table column
NONE_TO_USE = "no agent that this node may use"
FOLLOW_S = 60.0  # long-poll duration for --follow


def register(app: CommandGroup) -> None:
    app.headings = {
        "Add and change": "add allow deny labels web skills remove",
        "Inspect and control": "list show caps logs start stop restart reload",
        "Packages": "pack update rollback deploy",
        "Develop": "new dev test build inspect",
    }
    command(app, "list")(list_agents)
    operation_command(app, operations.show, print_usage)
    operation_command(app, operations.caps, print_caps)
    operation_command(app, operations.start, print_state)
    operation_command(app, operations.stop, print_state)
    command(app, "restart")(restart)
    command(app, "reload")(changes.reload)
    command(app, "add")(changes.add)
    command(app, "allow")(changes.allow_more)
    command(app, "labels")(show_labels)
    command(app, "deny")(changes.deny)
    command(app, "pack")(changes.pack)
    command(app, "update")(changes.update)
    command(app, "deploy")(changes.deploy)
    command(app, "rollback")(changes.rollback)
    command(app, "remove")(changes.remove)
    command(app, "dev")(dev)
    command(app, "logs")(logs)
    command(app, "test")(run_pytest)
    command(app, "new")(new)
    command(app, "build")(build)
    command(app, "inspect")(inspect)
    app.group_options(
        "add",
        {
            "Options": "--name --cap --budget --labels",
            "The assistant": "--instructions --model --python",
            "Coding agents": "--workspace --indexes --resume --copy-file --accept-recipe",
            "Native agents": "--tier --command --a2a-port --copy-env --url-env",
            "Packages": "--signer --settings",
        },
    )


def list_agents(
    session: Session,
    peer: Annotated[
        str | None, Argument("PEER", help="Name or DID of another node, or @TAG.")
    ] = None,
) -> None:
    """List the agents on this node or on other nodes.

    For other nodes, only the agents that this node may use are listed.

    Example: akshi-node agents list
    """
    if peer not in (None, "self"):
        _list_of_peer(session, str(peer))
        return
    agents = session.call(operations.list_)
    session.rows(
        agents,
        lambda agent: (
            agent["name"],
            ability_text(agent),
            ",".join(agent["capabilities"]) or "-",
            agent["did"],
        ),
        empty=f"no agents; add [[agents]] to {session.home.config_path}",
    )
    hints = (item["hint"] for agent in agents for item in (agent, *lacks_of(agent)))
    for hint in dict.fromkeys(filter(None, hints)):
        output.hint(hint)
    note_changed(session)


def note_changed(session: Session, *, thorough: bool = False, only: str = "") -> None:
    """Warn about running agents whose files differ from the approved code."""
    for agent in session.call(operations.changed, thorough=thorough):
        if only not in ("", agent.name):
            continue
        if not agent.found:
            output.note(f"{agent.name} runs from a copy of its approved code: {agent.why}")
            continue
        if agent.has_copy:
            files = ", ".join(agent.changed_files) or "its source"
            output.note(
                f"the files of {agent.name} have changed ({files}): it runs from a copy of its "
                "approved code until you approve the new code"
            )
        else:
            output.note(
                f"the files of {agent.name} have changed: it is still running the old "
                "code, and will not start after a node restart until you approve the "
                "new code"
            )
            _note_bytecode(session, agent.name)
        output.hint(f"akshi-node agents reload {agent.name} --approve")


def _note_bytecode(session: Session, name: str) -> None:
    from sandbox.runtimes.native.bytecode import bytecode_note

    for spec in session.last_config().agents:
        if spec.name == name and spec.command and (note := bytecode_note(Path(spec.source))):
            output.note(note)


def _list_of_peer(session: Session, peer: str) -> None:
    from akshi_mesh.features.directory import operations as directory

    def row(agent: directory.ListedAgent) -> tuple[str, ...]:
        if (health := agent.health) is None:
            return agent.address, "unknown", "-", "-", agent.description[:DESCRIPTION_CHARS]
        queue = output.task_counts(health.running - health.parked, health.waiting, health.parked)
        about = agent.description[:DESCRIPTION_CHARS]
        return agent.address, health.state, health.version or "-", queue, about

    listings = session.call(directory.agents, peer)
    if peer.startswith("@"):
        rows: list[tuple[str, ...]] = []
        for member in listings:
            rows += map(row, member.agents)
            if member.why or not member.agents:
                state = "absent" if member.is_absent else "-"
                why = member.why or NONE_TO_USE
                rows.append((member.node, state, "-", "-", why))
        if session.as_json:
            output.print_json_lines(listings)
        else:
            output.print_table(rows)
        return
    (listing,) = listings
    if listing.why and not listing.agents:
        raise Unreachable(f"{listing.node}: {listing.why}", hint="akshi-node peers")
    session.rows(listing.agents, row, empty=f"{listing.node} has {NONE_TO_USE}")
    if listing.why:
        output.note(f"{listing.node}: {listing.why}")


def restart(session: Session, agent: Annotated[str, Argument("AGENT")]) -> None:
    """Restart an agent and rerun its interrupted tasks.

    In-flight model calls, HTTP requests and tool calls get up to 30 s to finish first.

    Example: akshi-node agents restart reader
    """
    from akshi_mesh.features.node.operations import under_way

    note_in_flight_calls(lambda: session.call(under_way, agent))
    info = session.call(operations.restart, agent)
    session.answer(info, text=f"{agent} {state_text(info)}")
    note_changed(session, only=agent)


def logs(
    session: Session,
    agent: Annotated[str, Argument("AGENT")],
    *,
    follow: Annotated[bool, Option("--follow", "-f", help="Keep printing new lines.")] = False,
    task: Annotated[
        str, Option(metavar="ID", help="Show only this task. An ID prefix is enough.")
    ] = "",
) -> None:
    """Print an agent's recent log lines and host calls.

    With NODE/AGENT, print the errors of an agent that this node deployed to NODE.

    Example: akshi-node agents logs reader --follow
    """
    if "/" in agent:
        from akshi_mesh.commands.agents.deployments import print_errors

        print_errors(session, agent, follow=follow, task=task)
        return
    after = 0
    wait_s = 0.0
    node = session.node()
    while True:
        lines = node.call(operations.logs, agent, after=after, task=task, wait_s=wait_s)
        for line in lines:
            after = line.number
            if session.as_json:
                output.print_json(line)
            else:
                print_log_line(line, about=f"{human.when(line.at_ms)} {line.task[:8]} ")
        if not follow:
            return
        wait_s = FOLLOW_S
