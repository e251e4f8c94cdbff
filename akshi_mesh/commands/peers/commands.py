"""The `peers` commands."""

from collections.abc import Sequence

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.derived import operation_command
from akshi_mesh.cli.peer_rows import peer_row, print_remedies
from akshi_mesh.cli.session import Session, command
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.features.peers import operations
from akshi_mesh.features.peers.operations import BrokerInfo, PendingPeer
from akshi_mesh.presentation import human


def register(app: click.Group) -> None:
    command(app, None)(peers)
    operation_command(app, operations.ping, _print_ping)
    empty = "no unknown node has tried to connect"
    operation_command(app, operations.pending, output.table_of(_row, empty=empty))
    operation_command(app, operations.accept, _print_accepted)
    operation_command(app, operations.ignore, lambda done: output.print_lines(done["note"]))
    no_broker = "no broker; see [mesh] brokers in runtime.toml"
    operation_command(app, operations.brokers, output.table_of(_broker_row, empty=no_broker))


def peers(session: Session) -> None:
    """List the peers of the running node, and whether each is linked and up to date.

    Example: akshi-node peers
    """
    found = session.call(node_operations.peers)
    empty = "no peers; add one: akshi-node trust add DID --address HOST:PORT"
    session.rows(found, peer_row, empty=empty)
    if not session.as_json:
        print_remedies(found)


def _print_ping(answer: operations.PingAnswer) -> None:
    output.print_lines(f"{answer.name} answered in {answer.round_trip_ms:g} ms, {answer.path}")
    if answer.why:
        output.note(f"other traffic is held back: {answer.why}")
    if answer.hint:
        output.hint(answer.hint)


def _print_accepted(accepted: operations.AcceptedPeer) -> None:
    rights = ", ".join(accepted.allow) or "it may connect and nothing else"
    output.print_lines(f"trusted: {accepted.did}: {rights}")
    output.note("the peer will connect automatically within a few minutes")


def _broker_row(broker: BrokerInfo) -> Sequence[str]:
    state = "; ".join(filter(None, (broker.why, broker.hint))) or "connected"
    return (broker.url, state, broker.version and f"nats-server {broker.version}")


def _row(peer: PendingPeer) -> Sequence[str]:
    times = "once" if peer.knocks == 1 else f"{peer.knocks} times"
    return (
        peer.did,
        f"from {peer.source}",
        f"{times}, last {human.when(peer.last_ms)}",
        "ignored" if peer.state == "ignored" else "",
    )
