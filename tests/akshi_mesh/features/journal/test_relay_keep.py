"""A station writes to a depot with `keep`, which relays all writers to an office."""

import pytest

from akshi_mesh.config.model import JournalConfig
from akshi_mesh.features.journal.retention import JournalTrimmer
from akshi_mesh.features.journal.tables import TABLES
from identity.trust import Right
from sync.journal.messages import Digest, Received, encode
from sync.keep import Keep
from sync.messages import LinkUp
from tests.akshi_mesh.features.journal.trio_of_nodes import Trio

WRITES = "journal:notes"
RELAYS = "writers:notes"
MINUTE = Keep(age_ms=60_000)


class Relay(Trio):
    """The office has synced once, and is now offline."""

    def __init__(self, directory, **settings):
        super().__init__(directory)
        self.station, self.depot, self.office = self.nodes
        self.config = JournalConfig("notes", **{"keep": MINUTE, **settings})
        self.depot.database.create(TABLES)
        for node in (self.station, self.office):
            self.give(self.depot, node, WRITES)
            self.give(node, self.depot, WRITES)
        self.give(self.office, self.depot, RELAYS)
        self.restart_depot()
        self.connect(self.depot, self.office)
        self.settle(30)
        self.cut(self.depot, self.office)

    def restart_depot(self):
        self.cut_all()
        self.depot.start(self.now)
        self.journals = self.depot.engine  # the trimmer takes this object for a `SyncEngine`
        self.transaction = self.depot.database.transaction
        self.trimmer = JournalTrimmer(
            self,
            self.depot.view,
            journals=lambda: [self.config],
            settled_ms=lambda: self.now.wall_ms,
            is_shared=lambda _: True,
            is_read_only=lambda _: False,
            on_expiry=lambda: None,
            on_drop=(),
            clock=lambda: self.now,
            boot="boot",
        )
        self.connect(self.depot, self.station)

    async def kept_later(self):
        """Let the limit pass twice, and return the depot's entries."""
        for _ in range(8):
            self.settle(20)
            await self.trimmer.trim_all()
        return self.depot.texts(self.now)

    def awaited(self):
        return self.journals.retention.spared_for_peers.get("notes", set())


@pytest.mark.parametrize(
    "settings", [{}, {"keep_from": "timestamp"}, {"keep": Keep(size_bytes=1)}], ids=str
)
@pytest.mark.parametrize("writer", ["station", "depot"])
async def test_relay_holds_an_entry_until_the_offline_peer_has_it(tmp_path, settings, writer):
    relay = Relay(tmp_path, **settings)
    relay.restart_depot()
    relay.write(getattr(relay, writer), "reading")
    assert await relay.kept_later() == ["reading"]
    assert relay.awaited() == {relay.office.id}
    relay.connect(relay.depot, relay.office)
    assert await relay.kept_later() == []
    assert relay.office.texts(relay.now) == ["reading"]
    assert not relay.awaited()


async def test_relay_removes_what_the_peer_got_before_it_left(tmp_path):
    relay = Relay(tmp_path, keep=Keep(age_ms=200_000))
    relay.connect(relay.depot, relay.office)
    relay.write(relay.station, "early")
    assert await relay.kept_later() == ["early"]
    relay.restart_depot()
    relay.write(relay.station, "late")
    await relay.kept_later()
    assert await relay.kept_later() == ["late"]


async def test_relay_waits_for_each_peer_but_not_for_the_author(tmp_path):
    relay = Relay(tmp_path)
    archive = relay.add_node()
    relay.give(relay.depot, archive, WRITES)
    for node in (archive, relay.station):
        relay.give(node, relay.depot, WRITES, RELAYS)
    relay.connect(relay.depot, archive)
    relay.settle(30)
    relay.write(relay.station, "reading")
    relay.settle()
    relay.restart_depot()
    relay.cut(relay.depot, relay.station)
    relay.connect(relay.depot, archive)
    assert await relay.kept_later() == ["reading"]
    assert relay.awaited() == {relay.office.id}
    relay.connect(relay.depot, relay.office)
    assert await relay.kept_later() == []


@pytest.mark.parametrize("reason", ["setting", "removed", "own writers", "refuses the author"])
async def test_relay_holds_nothing_for_a_peer_that_will_not_take_it(tmp_path, reason):
    relay = Relay(tmp_path, keep_unsynced=False if reason == "setting" else None)
    depot, office = relay.depot, relay.office
    if reason == "removed":
        relay.change(depot, relay.trust[depot].store.without_right(office.id, Right.parse(WRITES)))
    elif reason == "own writers":
        relay.change(office, relay.trust[office].store.without_right(depot.id, Right.parse(RELAYS)))
        relay.connect(depot, office)
        relay.settle(30)
        relay.cut(depot, office)
    elif reason == "refuses the author":
        relay.change(office, relay.trust[office].store.revoke(relay.station.id))
        relay.connect(depot, office)
    relay.write(relay.station, "reading")
    assert await relay.kept_later() == []
    assert office.texts(relay.now) == []


async def test_digest_whose_names_were_lost_does_not_end_the_hold(tmp_path):
    relay = Relay(tmp_path)
    relay.write(relay.station, "reading")
    relay.settle()
    relay.depot.handle(LinkUp(relay.office.id), relay.now)
    relay.depot.handle(Received(relay.office.id, encode(Digest(bytes(32)))), relay.now)
    assert await relay.kept_later() == ["reading"]


async def test_position_from_before_a_repair_confirms_nothing(tmp_path):
    relay = Relay(tmp_path)
    relay.write(relay.station, "reading")
    relay.depot.database.execute("UPDATE relay_positions SET position = '0011223344556677-1'")
    assert await relay.kept_later() == ["reading"]
