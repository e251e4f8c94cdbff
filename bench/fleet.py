"""Measure how fast 50 real nodes join a fleet with one invitation, and how fast one is revoked.

Every other member is connected to the revoked node, and the broker cannot close direct links.
Revocation is timed from the command until the broker has dropped the node and every member has
closed its link. That includes the polling that detects this.
"""

import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cache, partial
from typing import NamedTuple

from akshi_mesh.errors import CommandFailed
from akshi_mesh.features.fleet import operations
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.peers import operations as peers
from akshi_mesh.features.task import operations as tasks
from bench.figure import NO_GOAL, Promise, Sample
from bench.local_node import temporary_directory
from testnet.fleet import RunningFleet, running_fleet, wait_connected
from testnet.processes import POLL_S, READY_S, NodeProcess, running_nodes

NODES = 50


class FleetTimes(NamedTuple):
    """Seconds until all nodes have joined, and until a revoked node is disconnected everywhere."""

    joined_s: float
    revoked_s: float


def join_and_revoke(fleet: RunningFleet, nodes: Sequence[NodeProcess]) -> FleetTimes:
    """Join `nodes` to the fleet concurrently, revoke the first, and time both operations."""
    invitation = fleet.invite("gpu", uses=len(nodes))
    began = time.monotonic()
    with ThreadPoolExecutor(len(nodes)) as threads:
        list(
            threads.map(
                lambda node: node.client.call(operations.join, invitation, name=node.name), nodes
            )
        )
    for node in nodes:
        wait_connected(node, len(fleet.urls))
    joined_s = time.monotonic() - began
    revoked, *others = nodes
    for node in others:  # The task is refused, but it opens a link that stays up for a few minutes.
        node.client.call(tasks.send, f"{revoked.name}/none", "hello")
    _wait_all(others, lambda node: _is_linked(node, revoked))
    began = time.monotonic()
    fleet.registrar.client.call(operations.revoke, revoked.name)
    if fleet.configs:  # A broker without fleet accounts does not disconnect revoked nodes.
        _wait_all(
            [revoked], lambda node: all(broker.why for broker in node.client.call(peers.brokers))
        )
    _wait_all(others, lambda node: not _is_linked(node, revoked))
    return FleetTimes(joined_s, time.monotonic() - began)


def _is_linked(node: NodeProcess, other: NodeProcess) -> bool:
    found = node.client.call(node_api.peers)
    return any(peer["did"] == other.did and peer["state"] == "linked" for peer in found)


def _wait_all(nodes: Sequence[NodeProcess], holds: Callable[[NodeProcess], bool]) -> None:
    until = time.monotonic() + READY_S
    for node in nodes:
        while not holds(node):
            if time.monotonic() > until:
                raise CommandFailed(f"timed out waiting for {node.name}: {node.stderr_lines[-3:]}")
            time.sleep(POLL_S)


@cache
def _times(scale: float) -> FleetTimes:
    with temporary_directory() as path, running_fleet(path, {}) as fleet:
        names = [f"gpu-{number}" for number in range(max(2, round(NODES * scale)))]
        nodes = [NodeProcess.create(name, path / name, "") for name in names]
        with running_nodes(nodes, listen="127.0.0.1:0"):
            return join_and_revoke(fleet, nodes)


def _sample(scale: float, what: str) -> Sample:
    return Sample(getattr(_times(scale), what))


def promises(scale: float) -> tuple[Promise, ...]:
    """Return the fleet benchmarks, with the number of nodes multiplied by `scale`."""
    return (
        Promise("fleet_join_s", "s", NO_GOAL, NO_GOAL, partial(_sample, scale, "joined_s")),
        Promise("fleet_revoke_s", "s", 5, 2, partial(_sample, scale, "revoked_s")),
    )
