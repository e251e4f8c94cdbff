"""The `deploy` commands, which show deployments and manage deploy permissions."""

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
from akshi_mesh.presentation import human
from sandbox.formats.hints import run_on

POLL_S: Final = 0.2
NAMED_MAX: Final = 5  # nodes listed per hint
_PURPOSES: Final = {
    "waiting": "to approve",
    "removed": "to delete its data",
}
_MEANINGS: Final = {
    "absent": "deploys when the node is back online",
    "next": "deploys after the first nodes succeed",
    "waiting": "for its owner's approval",
    "untrusted": "it was revoked or removed, and gets no updates",
}


def register(app: CommandGroup) -> None:
    app.instead = "agents deploy FILE --to NODE"
    command(app, "status")(status)
    operation_command(app, operations.forget, _print_forgotten, name="remove-record")
    operation_command(app, operations.allow, _print_allowed)
    operation_command(app, operations.deny, _print_denied)
    operation_command(app, operations.rights, _print_rights)
    operation_command(app, operations.received, _print_received)


def status(session: Session, agent: Annotated[str | None, Argument("AGENT")] = None) -> None:
    """Show the state of deployed agents on each node.

    Example: akshi-node deploy status clerk
    """
    found = session.call(operations.status, agent, ask=True)
    for deployment in found:
        _print(session, deployment)
    if not found and not session.as_json:
        output.note("this node has not deployed any agents")
        output.hint("akshi-node agents deploy FILE --to NODE")


@output.ignoring_closed_pipes()
def follow(session: Session, agent: str, wait_s: float) -> None:
    """Print the progress of an agent's deployment to other nodes, for up to `wait_s` seconds.

    Return early once every node has finished, is offline or is waiting for its owner's approval.

    Raises:
        CommandFailed: the rollout was stopped, or it failed or was refused on a node.
    """
    until_s = time.monotonic() + wait_s
    states = dict[str, str]()
    while True:
        (deployment,) = session.call(operations.status, agent)
        if deployment.is_settled or time.monotonic() >= until_s:
            break
        for target in deployment.targets:
            is_at_work = target.state in ("fetching", "installing")
            if is_at_work and states.get(target.did) != target.state:
                output.note(f"{target.node}: {target.state}")
            states[target.did] = target.state
        time.sleep(POLL_S)
    _print(session, deployment)
    if deployment.state == "stopped":
        raise CommandFailed(
            f"the rollout of {agent} {deployment.version} was stopped; no more nodes will get it",
            hint=f"akshi-node deploy status {agent}",
        )
    if bad := [
        target.node for target in deployment.targets if target.state in ("failed", "refused")
    ]:
        raise CommandFailed(
            f"the deployment failed or was refused on {_named(bad)}",
            hint=f"akshi-node deploy status {agent}",
        )
    if deployment.state != "done":
        output.hint(f"the deployment continues in the background: akshi-node deploy status {agent}")


def _print(session: Session, deployment: Deployment) -> None:
    if session.as_json:
        output.print_json(deployment)
        return
    what = deployment.version or "removal"
    output.print_lines(f"{deployment.agent} {what}: {deployment.state}")
    output.print_table(map(_row, deployment.targets), indent="  ")
    if deployment.tags:
        output.note(f"future members of @{' and @'.join(deployment.tags)} will also get the agent")
    older = [target for target in deployment.targets if target.older_sdk]
    if named := ", ".join(f"{target.node} ({target.older_sdk})" for target in older):
        output.note(
            f"the Python SDK is older on {named}; if {deployment.agent} uses a newer part of it, "
            "its tasks fail there until Akshi is upgraded"
        )
    nodes: dict[tuple[str, str], list[str]] = {}
    for target in deployment.targets:
        if target.hint:
            purpose = _PURPOSES.get(target.state, f"to use {deployment.agent} from here")
            if target.hint == show_line(deployment.agent):
                purpose = "to see what the agent is missing"
            nodes.setdefault((purpose, target.hint), []).append(target.node)
    for (purpose, hint), names in nodes.items():
        output.note(f"{purpose}, {run_on(_named(names))} {hint}")
    if failed := [target.node for target in deployment.targets if target.state == "failed"]:
        details = f"akshi-node audit tail --agent {deployment.agent}"
        output.note(f"for the whole error, {run_on(_named(failed))} {details}")


def _row(target: DeployTarget) -> tuple[str, ...]:
    version = target.version or "-"
    if target.wanted not in ("", target.version):
        version += f", wants {target.wanted}"
    why = ": ".join(filter(None, (_MEANINGS.get(target.state), target.why)))
    return target.node, target.shown_state, version, why


def _named(nodes: list[str]) -> str:
    more = len(nodes) - NAMED_MAX
    names = ", ".join(nodes[:NAMED_MAX])
    return f"{names} and {more} more" if more > 0 else names


def _print_forgotten(nodes: list[str]) -> None:
    output.print_lines(f"stopped managing the agent on {_named(nodes)}")


def _ceiling(right: DeployRight) -> str:
    errors = "; and may read their errors" if right.errors else ""
    return (", ".join(right.in_words()) or "no capability") + errors


def _print_allowed(right: DeployRight) -> None:
    agents = ", ".join(right.agents)
    output.print_lines(f"{right.who} may deploy {agents}, with at most: {_ceiling(right)}")
    if mounted := ", ".join(right.mount_agents):
        output.note(f"with unreviewed code, {right.who} can copy all data mounted for {mounted}")


def _print_denied(right: DeployRight) -> None:
    output.print_lines(
        f"{right.who} may no longer deploy without approval; its agents stay installed"
    )
    output.hint("akshi-node deploy received")


def _print_rights(rights: list[DeployRight]) -> None:
    output.print_table((right.who, ", ".join(right.agents), _ceiling(right)) for right in rights)
    if not rights:
        output.note("no node may deploy here without approval")


def _print_received(orders: list[ReceivedOrder]) -> None:
    output.print_table(
        (human.when(order.at_ms), order.agent, order.sender, order.state, order.why)
        for order in orders
    )
    if not orders:
        output.note("no node has deployed anything here")
