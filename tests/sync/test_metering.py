"""Nodes agree on quiet links, which compare journals only when there is a reason."""

import pytest

from sync.messages import HELLO
from sync.metering import COMPARE_S, METERED
from tests.sync.engine_node import ALICE, BOB, Node
from tests.sync.journal_mesh import Mesh


@pytest.fixture
def mesh():
    mesh = Mesh(2)
    for node, other in (mesh.nodes, reversed(mesh.nodes)):
        node.engine.metering.note_hello(other.id, {"quiet-links", METERED})
    mesh.connect_all()
    mesh.write(mesh.nodes[0], "first")
    mesh.settle(30)
    mesh.sent.clear()
    return mesh


def test_one_metered_node_makes_both_ends_quiet_until_it_stops_asking():
    alice, bob = Node(ALICE), Node(BOB)
    alice.mesh.messages(BOB.public_key, [(HELLO, bob.mesh.hello_for(ALICE.public_key))])
    for is_on in (True, False):
        alice.mesh.set_metered(is_on=is_on)
        bob.mesh.messages(ALICE.public_key, [alice.heard.sent[-1][1:]])
        assert alice.mesh.metering.is_quiet(BOB.public_key) is is_on
        assert bob.mesh.metering.is_quiet(ALICE.public_key) is is_on


def test_idle_quiet_link_exchanges_one_pair_of_digests_per_period(mesh):
    mesh.settle(2.5 * COMPARE_S)
    assert len(mesh.sent) == 4


@pytest.mark.parametrize("loss", [0, 1])
def test_entry_on_a_quiet_link_is_soon_confirmed_even_if_its_push_is_dropped(mesh, loss):
    writer, reader = mesh.nodes
    mesh.loss = loss
    mesh.write(writer, "second")
    mesh.loss = 0
    mesh.settle(30)
    assert sorted(reader.texts(mesh.now)) == ["first", "second"]
    assert writer.engine.peers.backlog(reader.id).entries == 0


def test_digests_without_a_match_back_off(mesh):
    mesh.loss = 1
    mesh.write(mesh.nodes[0], "second")
    mesh.settle(COMPARE_S / 2)
    assert 5 <= len(mesh.sent) <= 10
