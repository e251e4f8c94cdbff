"""The first peer that reports a lost device or a revoked key supplies that author's entries."""

import pytest

from tests.akshi_mesh.features.devices.removal import remove
from tests.akshi_mesh.features.devices.world import add_device
from tests.promises import world
from tests.stories.notes_journal import append, permits, texts, wait_same

pytestmark = pytest.mark.slow("processes")


def test_offline_and_later_devices_get_the_entries_of_a_lost_one():
    with world.directory() as directory:
        names = ("server", "laptop", "desktop", "tablet")
        server, laptop, desktop, tablet = (world.node(directory, name) for name in names)
        with world.running(server, laptop, desktop, tablet):
            code = add_device(server, laptop)
            add_device(server, desktop)
            server.must("journal", "share", "notes", "--devices")
            append(server, 5)
            wait_same(5, server, laptop, desktop)
            address = desktop.address
            desktop.process.stop()
            append(laptop, 3)
            wait_same(8, server, laptop)
            assert remove(server, code, "laptop").code == 0
            laptop.process.stop()

            desktop.start(listen=address)
            wait_same(8, server, desktop)
            add_device(server, tablet)
            wait_same(8, server, desktop, tablet)
            for node in (server, desktop, tablet):
                world.wait_until(lambda node=node: not permits(node), "end of the permits")
                assert len(texts(node)) == 8


def test_only_the_first_peer_that_reports_a_revocation_supplies_entries():
    """The top has no trust entry for the laptop, whose entries it gets through the sites."""
    with world.directory() as directory:
        names = ("top", "depot", "late", "laptop")
        top, depot, late, laptop = (world.node(directory, name) for name in names)
        with world.running(top, depot, late, laptop):
            for site in (depot, late):
                site.trust(laptop, "journal:notes")
                laptop.trust(site, "journal:notes")
                top.trust(site, "journal:notes", "writers:notes", address=False)
            depot.trust(top, "journal:notes")
            append(laptop, 2)
            wait_same(2, laptop, depot, top)
            address = top.address
            top.process.stop()
            append(laptop, 3, prefix="honest")
            wait_same(5, laptop, depot, late)
            revocation = str(laptop.home / "security/revocation.cbor")
            depot.must("trust", "revoked", revocation)
            append(laptop, 1, prefix="thief")
            wait_same(6, laptop, late)
            late.must("trust", "revoked", revocation)
            laptop.process.stop()

            top.start(listen=address)
            depot.start()  # skips the backoff before its next dial
            wait_same(5, depot, top)
            world.wait_until(lambda: not permits(top), "end of the permit")
            top.start(listen=address)
            late.trust(top, "journal:notes")
            append(late, 1)
            world.wait_until(lambda: "late 0" in texts(top), "entry of the second peer")
            assert (len(texts(top)), permits(top)) == (6, [])
