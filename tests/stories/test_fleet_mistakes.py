"""Common mistakes in a fleet give an accurate error and a fleet-specific hint."""

import pytest

from testnet.processes import agent
from tests.brokers import needs_broker
from tests.forks import ForkedNode, running_fleet
from tests.memberships import fresh_key
from tests.promises import world

pytestmark = [pytest.mark.slow("extended"), needs_broker]


@pytest.fixture
def fleet():
    members, config = {"ci": ["ci"], "g1": ["gpu"]}, {"g1": agent("echo")}
    with (
        world.directory() as directory,
        running_fleet(
            directory, members, config=config, broker="stock", node_class=ForkedNode
        ) as running,
    ):
        yield running


def meet(node, target):
    """List the agents of `target`, which has no link at first, until it has answered."""

    def has_answered():
        listed = node.type("agents", "list", target)
        return listed.code == 0 and "no agent that this node may use" in listed.out + listed.err

    world.wait_until(has_answered, f"answer of {target}")


def test_missing_permission_and_misspelled_names_give_fleet_hints(fleet):
    ci, g1 = (world.Node(fleet.nodes[name]) for name in ("ci", "g1"))
    meet(ci, "g1")
    hint = ci.type("task", "send", "g1/echo", "x").err.rpartition("akshi-node ")[2]
    assert hint == "trust add fleet --tag ci --allow a2a:echo\n"
    g1.must(*hint.split())
    assert ci.must("task", "send", "g1/echo", "x").out == "x\n"
    assert "write @gpu" in ci.type("task", "send", "gpu/echo", "x").err
    for words in (
        ("task", "send", "g7/echo", "x"),
        ("agents", "list", "g7"),
        ("agents", "list", "@gup"),
    ):
        assert " fleet members" in ci.type(*words).err
    assert "g1" in ci.must("fleet", "members").out
    misspelt = ("task", "send", "@gup/echo", "x", "--no-wait")
    world.wait_until(lambda: "the members have: ci, gpu" in ci.must(*misspelt).err, "the tags")
    assert not ci.must("task", "send", "@gpu/echo", "x", "--no-wait").err
    stranger = ci.type("task", "send", f"{fresh_key().did}/echo", "x", "--no-wait")
    assert (stranger.code, "is not a member" in stranger.err) == (3, True)


def test_sender_without_broker_reports_broker_as_cause(fleet):
    ci = world.Node(fleet.nodes["ci"])
    meet(ci, "@gpu")
    assert f"{fleet.url}" in ci.must("peers", "brokers").out
    fleet.brokers[0].process.kill()
    world.wait_until(lambda: "peers brokers" in ci.must("mail", "status").err, "the loss")
    ci.must("task", "send", "g1/echo", "x", "--no-wait")
    world.wait_until(lambda: "not posted yet" in ci.must("mail", "status").out, "word of it")
    waiting = ci.must("task", "send", "@gpu/echo", "x", "--no-wait").out.strip()
    world.wait_until(
        lambda: "check that nats-server is running" in ci.must("why", waiting).err, "remedy"
    )


def test_known_member_name_resolves_while_registrar_is_offline(fleet):
    ci, g1 = (world.Node(fleet.nodes[name]) for name in ("ci", "g1"))
    meet(ci, "g1")
    fleet.registrar.stop()
    ci.process.stop()
    world.wait_until(lambda: not g1.is_linked(ci.did), "the end of the link")
    listed = g1.type("agents", "list", "ci")
    assert "the peer is not at the broker" in listed.out + listed.err
    # The DID could belong to a member.
    g1.must("task", "send", f"{fresh_key().did}/echo", "x", "--no-wait")


def test_fleet_status_reports_own_revocation(fleet):
    ci = world.Node(fleet.nodes["ci"])
    assert "renews automatically" in ci.must("fleet", "status").out
    world.Node(fleet.registrar).must("fleet", "revoke", "ci")
    world.wait_until(lambda: "was revoked" in ci.must("fleet", "status").out, "the revocation")
    assert ci.must("fleet", "status", "--json").objects[0]["is_revoked"]
