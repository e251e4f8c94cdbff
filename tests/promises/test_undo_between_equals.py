"""`trust remove --undo-after` on an own device and on a fleet's member, with real nodes."""

import pytest

from tests.akshi_mesh.features.devices.removal import remove
from tests.akshi_mesh.features.devices.world import add_device, trusted_by
from tests.brokers import needs_broker
from tests.forks import running_fleet
from tests.promises import world
from tests.promises.journal_erasing import texts, wait_texts, write

pytestmark = pytest.mark.slow("processes")


def steal(thief, *witnesses):
    """Write an honest entry and a forged one, and return the ID of the first."""
    honest, _ = write(thief, "log", "honest", "forged")
    for node in witnesses:
        wait_texts(node, "log", ["honest", "forged"])
    return honest


def adopt(node, signer):
    words = ("journal", "erase", "log", "--from", signer.did, "--yes")
    world.wait_until(lambda: node.type(*words).code == 0, f"the ruling on {node.name}")


def assert_nothing_more_counts(thief, first, second):
    write(thief, "log", "later")
    write(first, "log", "still in sync")
    for node in first, second:
        wait_texts(node, "log", ["honest", "still in sync"])


def test_an_own_device_is_undone_here_and_on_a_device_that_adopts_the_cut():
    with world.directory() as path:
        server, desktop, laptop = nodes = [
            world.node(path, name) for name in ("server", "desktop", "laptop")
        ]
        with world.running(*nodes):
            code = add_device(server, laptop)
            add_device(server, desktop)
            for node in nodes:
                node.must("journal", "share", "log", "--devices")
            honest = steal(laptop, server, desktop)

            done = server.must("trust", "remove", "laptop", "--undo-after", honest, "--yes")
            assert texts(server, "log") == ["honest"]
            assert "forged" in texts(desktop, "log")
            adopt(desktop, server)
            assert_nothing_more_counts(laptop, server, desktop)
            assert "laptop" not in trusted_by(server)

            assert "akshi-node devices remove laptop" in done.err
            assert remove(server, code, "laptop", "--yes").code == 0
            again = server.must("trust", "remove", "laptop", "--undo-after", "1d", "--yes")
            assert "devices remove" not in again.err
            assert texts(server, "log") == ["still in sync"]


@needs_broker
def test_a_member_is_undone_here_and_on_a_keeper_that_adopts_the_cut():
    members = {"one": ["keeper"], "two": ["keeper"], "ann": ["ci"], "bob": ["ci"]}
    with world.directory() as path, running_fleet(path, members, registrar="one") as fleet:
        one, two, ann, bob = map(world.Node, (fleet.registrar, *fleet.nodes.values()))
        for node in one, two, ann, bob:
            node.must("journal", "share", "log", "--with", "@keeper")
        for node in one, two:
            node.must("trust", "add", "fleet", "--tag", "ci", "--allow", "journal:log")
        honest = steal(ann, one, two)
        (name,) = {entry["writer"] for entry in one.process.client.read("log")}

        # A node that has never met the member knows its name only from its entries.
        wait_texts(bob, "log", ["honest", "forged"])
        preview = bob.type("trust", "remove", name, "--undo-after", honest)
        assert f"what {name} ({ann.did}) sent" in preview.err

        done = one.must("trust", "remove", name, "--undo-after", honest, "--yes")
        assert texts(one, "log") == ["honest"]
        adopt(two, one)
        assert_nothing_more_counts(ann, one, two)

        assert "akshi-node fleet revoke ann" in done.err
        one.must("fleet", "revoke", "ann")
        again = one.must("trust", "remove", name, "--undo-after", "1d", "--yes")
        assert "fleet revoke" not in again.err
        assert texts(one, "log") == ["still in sync"]
