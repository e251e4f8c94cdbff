"""Remove a writer on only some nodes, and check that they report the difference and can end it.

The visitor is a fifth node that reaches only the hub, and writes the stock. One device removes it
first, and so misses what the hub accepts until the hub removes it too.
"""

import contextlib
import random
import shlex
import threading
from collections.abc import Iterator

from akshi_mesh.api.errors import Denied
from akshi_mesh.api.shapes import PeerGap, PeerInfo
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.trust import operations as trust
from testnet.processes import NodeProcess
from tests.soak.mesh import DEVICES, Mesh, run, wait_until
from tests.soak.record import VISITOR
from tests.soak.stock import STOCK, Stock, movements_in, stock_of
from tests.soak.work import NODE_DOWN

Reports = dict[str, dict[str, PeerInfo]]  # what each node says about each of its linked peers


def remove_visitor(mesh: Mesh, seed: int, stopping: threading.Event, duration_s: float) -> None:
    # A restore would bring back the trust of its copy, so the device removes the visitor again.
    device = mesh.nodes[random.Random(seed).choice(DEVICES)]
    hub = mesh.nodes["hub"]
    for node, pause in ((device, 0.3), (device, 0.3), (hub, 0.3)):
        if stopping.wait(pause * duration_s):
            return
        with mesh.restore_lock:
            wait_until(lambda node=node: _has_removed(mesh, node), f"a removal on {node.name}")
        mesh.record.note("writer removed", node.name)


def _has_removed(mesh: Mesh, node: NodeProcess) -> bool:
    with contextlib.suppress(*NODE_DOWN):
        with contextlib.suppress(Denied):  # it is already removed
            node.client.call(trust.remove, mesh.visitor.did)
        stored = movements_in(stock_of(node))
        mesh.record.visitors_accepted |= {key for key in stored if VISITOR in key}
        return True
    return False


def stock_differences(mesh: Mesh) -> Iterator[str]:
    """Yield each link whose report on the stock is not true, or not yet known."""
    stocks = {name: stock_of(node) for name, node in mesh.nodes.items()}
    return false_reports(stocks, _reports(mesh))


def false_reports(stocks: dict[str, Stock], reports: Reports) -> Iterator[str]:
    for name, peers in reports.items():
        for other in sorted(stocks.keys() - {name}):
            if other not in peers:
                yield f"{name} is not linked to {other}"
                continue
            is_reported = bool(_stock_gaps(peers[other]))
            if stocks[name] == stocks[other]:
                if is_reported:
                    yield f"{name} reports a difference from {other}, but their stock is equal"
            elif not is_reported or peers[other].get("comparison") != "different":
                yield f"the stock of {name} and {other} differs, and {name} does not report it"


def follow_hints(mesh: Mesh) -> None:
    """Run the commands that the nodes print, as their owner would, until the stock is equal."""

    def has_ended() -> bool:
        for name in mesh.nodes:
            follow_first_hint(mesh, name)
        first, *others = map(stock_of, mesh.nodes.values())
        return all(stock == first for stock in others) and not any(stock_differences(mesh))

    wait_until(has_ended, "the printed commands to end the differences")


def follow_first_hint(mesh: Mesh, name: str) -> None:
    """Run the first command that a node prints. It must succeed, unless its gap has ended.

    The entries that one node refetches also reach the others, which can end their gaps at any time.
    """
    for command in _printed_commands(mesh, name)[:1]:
        try:
            run(mesh.nodes[name], *shlex.split(command))
        except AssertionError:
            if command in _printed_commands(mesh, name):
                raise
            mesh.record.note("hint obsolete", f"on {name}, {command}")
        else:
            mesh.record.note("hint followed", f"on {name}, {command}")


def _printed_commands(mesh: Mesh, name: str) -> list[str]:
    gaps = [gap for peer in _reports(mesh)[name].values() for gap in _stock_gaps(peer)]
    # A hint lists diagnostic commands first, and ends with the fix.
    return [gap["hint"].rpartition("akshi-node ")[2] for gap in gaps if gap["is_warning"]]


def _reports(mesh: Mesh) -> Reports:
    return {
        name: {
            peer["name"]: peer
            for peer in node.client.call(node_api.peers)
            if peer["state"] == "linked" and peer["name"] in mesh.nodes
        }
        for name, node in mesh.nodes.items()
    }


def _stock_gaps(peer: PeerInfo) -> list[PeerGap]:
    return [gap for gap in peer.get("gaps", ()) if gap.get("journal") == STOCK]
