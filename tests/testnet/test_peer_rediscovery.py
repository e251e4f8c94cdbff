"""Three real nodes: one moves to another port, and is found there through the third."""

from functools import partial
from pathlib import Path

import pytest

from akshi_mesh.api.shapes import PeerInfo
from akshi_mesh.features.node import operations as node_api
from akshi_mesh.features.trust import operations as trust
from testnet.processes import NodeProcess
from tests.forks import ForkedNode
from tests.testnet.pair import wait_until

pytestmark = pytest.mark.slow("extended")

CONFIG = """\
[discovery]
peers = true
"""
FOUND_S = 120.0


def of(node: NodeProcess, peer: NodeProcess) -> PeerInfo:
    """Return what `node` says about `peer`."""
    return next(info for info in node.client.call(node_api.peers) if info["did"] == peer.did)


def is_found(node: NodeProcess, peer: NodeProcess) -> bool:
    """Return whether `node` has dialled `peer` where it listens now."""
    info = of(node, peer)
    return (info["state"], info["via"], info["address"]) == ("linked", None, peer.address)


def test_node_with_new_address_is_found_through_a_common_peer(tmp_path: Path) -> None:
    """Alice does not listen, so only she can dial Bob. She is never given his address."""
    alice, bob, carol = nodes = [
        ForkedNode.create(name, tmp_path / name, CONFIG) for name in ("alice", "bob", "carol")
    ]
    try:
        for node in nodes:
            node.launch(listen="off" if node is alice else "127.0.0.1:0")
        for node in nodes:
            node.wait_ready()
        for node in nodes:
            for other in nodes:
                if other is not node:
                    address = carol.address if other is carol else None
                    node.client.call(trust.add, other.did, name=other.name, address=address)
        wait_until(partial(is_found, alice, bob), FOUND_S, "link to bob")
        bob.kill()
        bob.launch()
        bob.wait_ready()
        wait_until(partial(is_found, alice, bob), FOUND_S, "link to bob at his new address")
    finally:
        for node in nodes:
            node.stop()
