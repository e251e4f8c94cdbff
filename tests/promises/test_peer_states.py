"""An owner can see whether a peer is up to date, and find out why nothing happens."""

from types import SimpleNamespace

import pytest

from tests.akshi_mesh.features.devices.removal import remove
from tests.akshi_mesh.features.devices.world import add_device, wait_trusting
from tests.promises import world

pytestmark = pytest.mark.slow("processes")


def findings(node, what):
    (report,) = node.type("doctor", "--json").objects
    return [found for found in report["findings"] if found["what"] == what]


@pytest.fixture(scope="module")
def mesh():
    """Ada shares a journal with bob, and then bob and carol stop. Dan has no peers."""
    with world.directory() as parent:
        nodes = [world.node(parent, name) for name in ("ada", "bob", "carol", "dan")]
        ada, bob, carol, dan = nodes
        with world.running(*nodes):
            for other in (bob, carol):
                ada.trust(other, "journal:notes")
                other.trust(ada, "journal:notes", address=False)
                ada.wait_linked(other)
            seen = SimpleNamespace(ada=ada, bob=bob, carol=carol, dan=dan, address=bob.address)
            ada.must("journal", "append", "notes", "one")
            world.wait_until(lambda: "one" in bob.type("journal", "read", "notes").out, "entry")
            world.wait_until(lambda: not ada.peer(bob.did).get("entries_behind"), "confirmation")
            seen.linked = ada.must("peers").out
            seen.ping = ada.type("peers", "ping", "bob")
            for other in (bob, carol):
                other.process.stop()
                world.wait_until(lambda other=other: ada.peer(other.did)["why"], "failure")
            for text in ("two", "three"):
                ada.must("journal", "append", "notes", text)
            yield seen


def test_linked_peer_is_up_to_date(mesh):
    assert "up to date" in mesh.linked.splitlines()[0]


@pytest.mark.parametrize("command", ["peers", "status", "doctor"])
def test_stopped_peer_is_behind_and_unreachable_since_its_last_contact(mesh, command):
    row = next(line for line in mesh.ada.type(command).out.splitlines() if " bob " in f" {line}")
    assert "unreachable since 20" in row
    assert "connection refused; behind by 2 entries as of 20" in row


@pytest.mark.parametrize("command", ["peers", "status", "doctor"])
def test_likeliest_remedy_is_given_once(mesh, command):
    said = mesh.ada.type(command)
    assert (said.out + said.err).count("trust add NAME --address") == 1
    assert "--listen" not in said.out + said.err


def test_ping_shows_round_trip_and_path(mesh):
    assert mesh.ping.code == 0
    assert mesh.ping.out.startswith("bob answered in ")
    assert mesh.ping.out.endswith(f" ms, directly at {mesh.address}\n")


def test_ping_fails_with_the_cause(mesh):
    said = mesh.ada.type("peers", "ping", "bob")
    assert said.code
    assert f"could not reach bob: {mesh.address}: connection refused" in said.err
    assert "it is this node" in mesh.ada.type("peers", "ping", mesh.ada.did).err
    assert "nobody" in mesh.ada.type("peers", "ping", "nobody").err


def test_ping_does_not_reach_an_untrusted_node(mesh):
    said = mesh.dan.type("peers", "ping", mesh.ada.did)
    assert said.code
    assert "it is not trusted" in said.err


def test_ping_without_an_address_says_so(mesh):
    mesh.dan.trust(mesh.carol, address=False)
    assert "the peer has no known address" in mesh.dan.type("peers", "ping", "carol").err


def test_chat_says_since_when_a_device_is_off(mesh):
    for arguments in ((), ("assistant",)):
        said = mesh.ada.type("chat", *arguments).err
        assert "bob is off or unreachable since 20" in said
        assert "agents add" not in said


def test_other_node_at_the_address_is_suspected_and_then_named():
    with world.directory() as parent:
        ada, bob, carol = (world.node(parent, name) for name in ("ada", "bob", "carol"))
        with world.running(ada, bob, carol):
            ada.must("trust", "add", bob.did, "--name", "bob", "--address", carol.address)
            world.wait_until(lambda: ada.peer(bob.did)["why"], "failure")
            assert f"another node may now have the address {carol.address}" in ada.must("peers").out
            carol.trust(ada, address=False)
            ada.trust(carol)
            ada.wait_linked(carol)
            for command in (("peers",), ("peers", "ping", "bob"), ("--peer", bob.did)):
                said = ada.type(*command)
                assert f"{carol.address} is now the address of carol" in said.out + said.err
                assert "trust add bob --address HOST:PORT" in said.out + said.err


@pytest.fixture(scope="module")
def removal():
    """The server has removed the laptop and dropped the tablet, while the desktop was off."""
    with world.directory() as parent:
        names = ("server", "laptop", "desktop", "tablet")
        nodes = [world.node(parent, name) for name in names]
        server, laptop, desktop, tablet = nodes
        with world.running(*nodes):
            code = add_device(server, laptop)
            add_device(server, desktop)
            add_device(laptop, tablet)
            wait_trusting(server, laptop, desktop, tablet)
            desktop.process.stop()
            assert remove(server, code, "laptop", "--keep", "desktop", "--yes").code == 0
            yield SimpleNamespace(**dict(zip(names, nodes, strict=True)))


def test_unconfirmed_removal_is_a_warning(removal):
    why = "not confirmed by desktop, which may still trust the removed device"
    assert why in removal.server.must("status").err
    (finding,) = (found for found in findings(removal.server, "devices") if why in found["why"])
    assert (finding["ok"], finding["is_warning"]) == (True, True)


def test_device_whose_address_has_no_node_is_a_warning(removal):
    world.wait_until(lambda: removal.server.peer(removal.desktop.did)["why"], "failure")
    (finding,) = findings(removal.server, "peer desktop")
    assert (finding["ok"], finding.get("is_warning")) == (True, True)
    assert "connection refused" in finding["why"]


def test_lost_device_suspects_its_removal(removal):
    removal.laptop.type("--peer", removal.server.did)
    (finding,) = findings(removal.laptop, "peer server")
    assert (finding["ok"], finding.get("is_warning")) == (True, True)
    assert "this device may have been removed" in finding["why"]


def test_dropped_device_says_that_it_was_removed(removal):
    world.wait_until(lambda: "no longer in" in removal.tablet.must("status").err, "farewell")
    (finding,) = findings(removal.tablet, "devices")
    assert (finding["ok"], finding["is_warning"]) == (True, True)
    assert "it was removed" in finding["why"]


def test_help_mentions_a2a(tmp_path):
    assert "A2A" in world.typed(tmp_path, "--help").out
