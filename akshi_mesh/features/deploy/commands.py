"""`deploy …`: the state of deployments, and the right to deploy here."""

import time
from typing import Annotated, Final

from akshi_mesh.cli import output
from akshi_mesh.cli.derived import operation_command
from akshi_mesh.cli.groups import CommandGroup
from akshi_mesh.cli.parameters import Argument
from akshi_mesh.cli.session import Session, command
from akshi_mesh.errors import CommandFailed
from akshi_mesh.features.deploy import operations
from akshi_mesh.features.deploy.operations import (
    Deployment,
    DeployRight,
    DeployTarget,
    ReceivedOrder,
    show_line,
)

POLL_S: Final = 0.2
NAMED_MAX: Final = 5  # nodes in one hint
_PURPOSES: Final = {
    "waiting": "to answer",
    "removed": "to delete its data",
}
_MEANINGS: Final = {
    "absent": "follows when it returns",
    "next": "follows after the first nodes",
    "waiting": "for its owner",
}


def register(app: CommandGroup) -> None:
    app.instead = "agents deploy FILE --to NODE"
    command(app, "status")(status)
    operation_command(app, operations.forget, _print_forgotten)
    operation_command(app, operations.allow, _print_allowed)
    operation_command(app, operations.deny, _print_denied)
    operation_command(app, operations.rights, _print_rights)
    operation_command(app, operations.received, _print_received)


def status(session: Session, agent: Annotated[str | None, Argument("AGENT")] = None) -> None:
    """Ask the nodes to which agents were deployed for their state.

    Example: akshi-node deploy status clerk
    """
    found = session.call(operations.status, agent, ask=True)
    for deployment in found:
        _print(session, deployment)
    if not found and not session.as_json:
        output.note("this node has deployed no agent")
        output.hint("akshi-node agents deploy FILE --to NODE")


@output.ignoring_closed_pipes()
def follow(session: Session, agent: str, wait_s: float) -> None:
    """Show each step of a deployment until it waits only for people and for absent nodes.

    Raises:
        CommandFailed: it was stopped, or a node has refused it.
    """
    until_s = time.monotonic() + wait_s
    states = dict[str, str]()
    while True:
        (deployment,) = session.call(operations.status, agent)
        if deployment.is_settled or time.monotonic() >= until_s:
            break
        for one in deployment.targets:
            if states.get(one.did) != one.state and one.state in ("fetching", "installing"):
                output.note(f"{one.node}: {one.state}")
            states[one.did] = one.state
        time.sleep(POLL_S)
    _print(session, deployment)
    if deployment.state == "stopped":
        raise CommandFailed(
            f"{agent} {deployment.version} is stopped, and goes to no further node",
            hint=f"akshi-node deploy status {agent}",
        )
    if bad := [one.node for one in deployment.targets if one.state in ("failed", "refused")]:
        raise CommandFailed(
            f"{_named(bad)} did not take it", hint=f"akshi-node deploy status {agent}"
        )
    if deployment.state != "done":
        output.hint(f"the node goes on with it: akshi-node deploy status {agent}")


def _print(session: Session, deployment: Deployment) -> None:
    if session.as_json:
        output.print_json(deployment)
        return
    what = deployment.version or "removal"
    output.print_lines(f"{deployment.agent} {what}: {deployment.state}")
    output.print_table(map(_row, deployment.targets), indent="  ")
    if deployment.tags:
        output.note(f"later members of @{' and @'.join(deployment.tags)} get it, too")
    nodes: dict[tuple[str, str], list[str]] = {}
    for one in deployment.targets:
        if one.hint:
            purpose = _PURPOSES.get(one.state, f"to use {deployment.agent} from here")
            purpose = "to see what it lacks" if one.hint == show_line(deployment.agent) else purpose
            nodes.setdefault((purpose, one.hint), []).append(one.node)
    for (purpose, hint), names in nodes.items():
        output.note(f"{purpose}, on {_named(names)}, run: {hint}")


def _row(target: DeployTarget) -> tuple[str, ...]:
    version = target.version or "-"
    if target.wanted not in ("", target.version):
        version += f", wants {target.wanted}"
    why = ": ".join(filter(None, (_MEANINGS.get(target.state), target.why)))
    return target.node, target.shown_state, version, why


def _named(nodes: list[str]) -> str:
    more = len(nodes) - NAMED_MAX
    return ", ".join(nodes[:NAMED_MAX]) + f" and {more} more" * (more > 0)


def _print_forgotten(nodes: list[str]) -> None:
    output.print_lines(f"forgotten for {_named(nodes)}")


def _ceiling(right: DeployRight) -> str:
    errors = "; and may read their errors" * right.errors
    return (", ".join(right.in_words()) or "no capability") + errors


def _print_allowed(right: DeployRight) -> None:
    agents = ", ".join(right.agents)
    output.print_lines(f"{right.who} may deploy {agents}, with at most: {_ceiling(right)}")


def _print_denied(right: DeployRight) -> None:
    output.print_lines(f"{right.who} may not deploy unasked; the agents that it sent stay")
    output.hint("akshi-node deploy received")


def _print_rights(rights: list[DeployRight]) -> None:
    output.print_table((one.who, ", ".join(one.agents), _ceiling(one)) for one in rights)
    if not rights:
        output.note("nobody may deploy here unasked")


def _print_received(orders: list[ReceivedOrder]) -> None:
    output.print_table(
        (output.when(one.at_ms), one.agent, one.sender, one.state, one.why) for one in orders
    )
    if not orders:
        output.note("no node has deployed anything here")
