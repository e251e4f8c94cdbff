"""On real nodes, neither `wait_synced` nor an erasure's report claims more than is true."""

import shlex

import pytest

from akshi_mesh.api.errors import Denied
from akshi_mesh.client import File, connect
from tests.brokers import needs_broker
from tests.forks import running_fleet
from tests.promises import world

pytestmark = pytest.mark.slow("processes")
JOURNALS = ("plain", "erasing", "kept")
GUEST_SHARES = ["journal:kept", "journal:unheard"]
SHARED = [f"journal:{name}" for name in JOURNALS]


@pytest.fixture(scope="module")
def nodes():
    """An office and a laptop, which lets the office erase in all journals but `plain`."""
    with world.directory() as parent:
        office, laptop, guest = (world.node(parent, name) for name in ("office", "laptop", "guest"))
        with world.running(office, laptop, guest):
            office.trust(laptop, *SHARED)
            laptop.trust(office, *SHARED, "eraser:erasing", "eraser:kept")
            laptop.trust(guest, *GUEST_SHARES)
            guest.trust(laptop, *GUEST_SHARES)
            laptop.wait_linked(office)
            yield office, laptop, guest


def test_write_to_a_record_that_the_peer_has_erased_is_denied(nodes):
    office, laptop, _ = nodes
    addresses = {node.name: node.address for node in nodes}
    with connect(home=laptop.home) as node:
        journals = [node.records(name) for name in ("plain", "erasing")]
        early = [records.update("17", {"name": "Ada"}) for records in journals]
        assert all(node.wait_synced(write, "office", wait_s=world.WAIT_S) for write in early)
        laptop.process.stop()
        for name in ("plain", "erasing"):
            office.must("records", "erase", name, "17", "--yes")
        office.process.stop()
        laptop.start(listen=addresses["laptop"])
    with connect(home=laptop.home) as node:
        journals = [node.records(name) for name in ("plain", "erasing")]
        late = [records.update("17", {"phone": "555"}) for records in journals]
        others = [records.update("18", {"name": "Bob"}) for records in journals]
        office.start(listen=addresses["office"])
        assert_denied(node, late, wait_s=world.WAIT_S)
        assert all(node.wait_synced(write, "office", wait_s=world.WAIT_S) for write in others)
        world.wait_until(lambda: journals[1].get("17") is None, "the erasure")
        assert_denied(node, late, wait_s=0)
    office.process.stop()
    laptop.process.stop()
    laptop.start(listen=addresses["laptop"])
    with connect(home=laptop.home) as node:
        assert_denied(node, late, wait_s=0)
        assert all(node.wait_synced(write, "office", wait_s=0) for write in (*early, *others))
        assert [found.id for found in node.records("plain").list(unsynced="office")] == ["17"]
    office.start(listen=addresses["office"])


def assert_denied(node, writes, *, wait_s):
    for write in writes:
        for subject in (write, {"journal": write.journal, "id": write.id}):
            with pytest.raises(Denied, match="office has erased record '17'"):
                node.wait_synced(subject, "office", wait_s=wait_s)


@pytest.mark.filterwarnings("ignore:journal 'kept':RuntimeWarning")
def test_peer_that_keeps_an_edit_does_not_confirm(nodes):
    office, laptop, guest = nodes
    with connect(home=office.home) as here, connect(home=laptop.home) as there:
        records, copies = here.records("kept"), there.records("kept")
        records.update_many({"17": {"name": "Ada"}, "18": {"name": "Bob"}})
        guest.must("records", "update", "kept", "17", "city=Oslo")  # the office refuses it
        world.wait_until(lambda: len(copies.history("17")) == 2, "both edits")
        records.update("18", {"photo": File(b"roof", name="roof.jpg")})
        records.erase("17")

        def doubts_the_photo():
            keeping = records.erase("18", field="photo")["keeping"]
            return any("may keep edits" in peer["reason"] for peer in keeping)

        world.wait_until(lambda: office.must("peers") and doubts_the_photo(), "a tally")
        world.wait_until(lambda: records.erase("18")["confirmed"] == ["laptop"], "the erasures")
        report = records.erase("17")
        assert report["confirmed"] == []
        (keeping,) = report["keeping"]
        assert (keeping["name"], keeping["state"]) == ("laptop", "deferred")

        laptop.must(*shlex.split(keeping["reason"].rpartition("akshi-node ")[2]), "--yes")
        world.wait_until(lambda: records.erase("17")["confirmed"] == ["laptop"], "the answer")
        assert "Oslo" not in laptop.must("journal", "read", "kept").out


def test_wait_for_a_peer_that_has_removed_its_trust_fails(nodes):
    _, laptop, guest = nodes
    laptop.must("trust", "remove", "guest")
    with connect(home=guest.home) as node, pytest.raises(Denied, match="may not trust this node"):
        node.wait_synced(node.append("unheard", "text"), "laptop", wait_s=world.WAIT_S)
    laptop.trust(guest, *GUEST_SHARES)  # for the other tests, which run in any order


@needs_broker
@pytest.mark.job("night")
def test_erasure_in_a_fleet_lists_both_keepers_and_denies_a_late_write():
    members = {"one": ["keeper"], "two": ["keeper"], "ann": ["ci"]}
    with world.directory() as parent, running_fleet(parent, members, registrar="one") as fleet:
        one, two, ann = map(world.Node, (fleet.registrar, *fleet.nodes.values()))
        for node in (one, two, ann):
            for journal in ("orders", "late"):
                node.must("journal", "share", journal, "--with", "@keeper")
        for node in (one, two):
            node.must(
                "trust",
                "add",
                "fleet",
                "--tag",
                "ci",
                "--allow",
                "journal:orders",
                "--allow",
                "journal:late",
            )
        with connect(home=ann.home) as node:
            entry = node.append("orders", "secret")
            for keeper in (one, two):
                world.wait_until(lambda n=keeper: n.type("journal", "read", "orders").out, "a copy")
            assert len(node.erase("orders", entry["id"]).peers) == 2

            def states():
                return [peer.state for peer in node.erase("orders", entry["id"]).peers]

            world.wait_until(lambda: states() == ["confirmed"] * 2, "both confirmations")
            late = node.records("late")
            for keeper in (one, two):
                keeper.must("records", "update", "late", "other", "n=1")
                keeper.must("records", "erase", "late", "17", "--yes")
            with pytest.raises(Denied, match="has erased record '17'"):
                node.wait_synced(late.update("17", {"n": 1}), "@keeper", wait_s=world.WAIT_S)
        assert not any(node.type("journal", "read", "orders").out for node in (one, two))
