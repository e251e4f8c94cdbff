"""Measure a fleet of 50 real nodes: all join with one line, and then one is revoked.

All nodes listen, and each other member has a link to the revoked one, which the broker cannot end
if it is direct. The time runs from the command until the broker has dropped the node, and each
member has closed its link. It includes the questions by which this process finds that out.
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
    """Seconds until all have joined, and until the revoked node is out everywhere."""

    joined_s: float
    revoked_s: float


def join_and_revoke(fleet: RunningFleet, nodes: Sequence[NodeProcess]) -> FleetTimes:
    """Let the running `nodes` join at the same time, and revoke the first."""
    line = fleet.invite("gpu", uses=len(nodes))
    began = time.monotonic()
    with ThreadPoolExecutor(len(nodes)) as threads:
        list(threads.map(lambda one: one.client.call(operations.join, line, name=one.name), nodes))
    for node in nodes:
        wait_connected(node, len(fleet.urls))
    joined_s = time.monotonic() - began
    revoked, *others = nodes
    for node in others:  # the task is refused, and its link stays for some minutes
        node.client.call(tasks.send, f"{revoked.name}/none", "hello")
    _wait_all(others, lambda node: _is_linked(node, revoked))
    began = time.monotonic()
    fleet.registrar.client.call(operations.revoke, revoked.name)
    if fleet.configs:  # a stock broker drops nobody
        _wait_all([revoked], lambda node: all(one.why for one in node.client.call(peers.brokers)))
    _wait_all(others, lambda node: not _is_linked(node, revoked))
    return FleetTimes(joined_s, time.monotonic() - began)


def _is_linked(node: NodeProcess, other: NodeProcess) -> bool:
    found = node.client.call(node_api.peers)
    return any(one["did"] == other.did and one["state"] == "linked" for one in found)


def _wait_all(nodes: Sequence[NodeProcess], holds: Callable[[NodeProcess], bool]) -> None:
    until = time.monotonic() + READY_S
    for node in nodes:
        while not holds(node):
            if time.monotonic() > until:
                raise CommandFailed(f"waited in vain for {node.name}: {node.stderr_lines[-3:]}")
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
    """Return the figures for `scale` times the full number of nodes."""
    return (
        Promise("fleet_join_s", "s", NO_GOAL, NO_GOAL, partial(_sample, scale, "joined_s")),
        Promise("fleet_revoke_s", "s", 5, 2, partial(_sample, scale, "revoked_s")),
    )
