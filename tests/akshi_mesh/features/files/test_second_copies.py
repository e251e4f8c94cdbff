"""A node relies on a peer's copy of a file only if it could fetch that copy."""

import os
from dataclasses import replace
from functools import cache

import pytest

from akshi_mesh.features.files.checks import files_to_back_up
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.features.trust import operations as trust
from sandbox.runtimes.scan import scan
from sync.clock import DAY_MS
from sync.journal.consumers import Consumer
from sync.journal.tables.handled import EntryRange
from sync.keep import Keep
from tests.akshi_mesh.features.files.linked_nodes import JOURNAL, nodes, only_here, photo, until

pytestmark = pytest.mark.slow("extended")

SCAN_ONCE = cache(scan)


@pytest.fixture(autouse=True)
def quick_nodes(monkeypatch):
    monkeypatch.setattr("bench.local_node.scan", SCAN_ONCE)
    monkeypatch.setattr(os, "fsync", os.fstat)


def holders(member):
    return member.node.database.value("SELECT count(*) FROM journal_file_holders")


async def fsck_warnings(member):
    findings = (await member.node.call(node_operations.fsck))["findings"]
    return str([found for found in findings if "files" in found.values() and found["remedy"]])


def trim(member):
    later_ms = member.node.trust.now_ms() + 7_200_000
    with member.node.mesh.transaction():
        return member.node.mesh.journals.retention.trim(JOURNAL, Keep.parse("1h"), now_ms=later_ms)


@pytest.mark.parametrize("ending", ["remove", "read only"])
async def test_peer_is_a_second_copy_of_a_former_writers_files_unless_too_old(tmp_path, ending):
    async with nodes(tmp_path, laptop="", server="", desktop="") as (laptop, server, desktop):
        for one, other in ((laptop, server), (laptop, desktop), (server, desktop)):
            await one.link(other, all_writers=False)
        lost = await laptop.attach(b"laptop")
        await desktop.attach(b"desktop")
        await server.attach(b"server")
        await until(lambda: holders(server) == 6)
        sightings = "SELECT count(*) FROM directory_sightings"  # stored within a second of a link
        await until(lambda: server.node.database.value(sightings) == 2)
        path = await server.path(lost)
        assert only_here(server) == []

        if ending == "remove":
            await server.node.call(trust.remove, "laptop")
        else:
            await server.node.call(journals.unshare, JOURNAL, peer="laptop")
            server.node.trust.add(str(laptop.node.did), allow=[f"reader:{JOURNAL}"])
        assert only_here(server) == []

        server.node.database.execute("UPDATE peer_support SET release = '0.10.0'")
        assert only_here(server).count(path.name) == 1
        assert await fsck_warnings(server) == "[]"

        server.configure(files="on-demand")
        path.unlink()
        with server.node.database.transaction():
            server.node.files.table.set_sponsor(path.name, None)
        assert "1 only at peers that may not serve them" in await fsck_warnings(server)


async def test_fsck_names_a_holder_that_has_not_linked_for_30_days(tmp_path):
    async with nodes(tmp_path, ann="", bob="") as (ann, bob):
        database = ann.node.database
        await ann.attach(b"roof")
        await bob.link(ann)
        await until(
            lambda: not only_here(ann) and database.value("SELECT 1 FROM directory_sightings")
        )
        for days, is_named in ((29, False), (2, True)):
            database.execute(
                "UPDATE directory_sightings SET seen_ms = seen_ms - ?", (days * DAY_MS,)
            )
            assert ("bob has not linked" in await fsck_warnings(ann)) == is_named
        assert not only_here(ann)


async def test_keep_does_not_rely_on_a_removed_peer(tmp_path):
    async with nodes(tmp_path, ann="", bob="", cat="") as (ann, bob, cat):
        place = await ann.attach(b"roof")
        await bob.link(ann)
        await until(lambda: holders(ann))
        await ann.node.call(trust.remove, "bob")
        ann.node.trust.add(str(cat.node.did), name="cat", allow=[f"journal:{JOURNAL}"])
        assert trim(ann) == 0
        await cat.link(ann)
        await until(lambda: cat.has(place) and holders(ann) == 2)
        assert trim(ann) == 1


async def test_file_that_stays_for_a_consumer_is_backed_up_but_not_offered(tmp_path):
    async with nodes(tmp_path, ann="", bob="", cat="") as (ann, bob, cat):
        place = await ann.attach(b"roof")
        await bob.link(ann)
        await until(lambda: not only_here(ann))
        consumers = ann.node.mesh.journals.consumers
        with ann.node.mesh.transaction():
            consumer = consumers.add(Consumer("c", JOURNAL, b"agent"), from_now=True)
            batch = [EntryRange(place.log, place.seq, place.seq + 1)]
            consumers.set_aside(replace(consumer, batch=batch), why="bad")
        assert trim(ann) == 1
        assert only_here(ann) == [ann.row(place).stored]
        assert len(files_to_back_up(ann.node.database, ann.node.home.files_path)) == 1
        assert "whose files take 4 B" in ann.warnings()
        assert ann.node.files.exchange.holders.held_here(place.log, 0, 100) == []
        await cat.link(ann)
        later = await ann.attach(b"later")
        await until(lambda: cat.has(later) and not ann.pending(cat)["to_send"])


async def test_relay_holds_an_entry_until_the_peer_behind_it_has_its_file(tmp_path, monkeypatch):
    monkeypatch.setattr("akshi_mesh.features.journal.retention.POLL_S", 0.05)
    async with nodes(tmp_path, station="", depot="", office="") as (station, depot, office):
        await station.link(depot, all_writers=False)
        place = await station.attach(photo(3 << 20))
        await depot.path(place)
        resume = depot.stall(place)
        await depot.link(office)
        await until(lambda: office.row(place))
        depot.configure(keep=Keep(size_bytes=1))
        relay = depot.node.mesh.journals.retention.relay
        await until(lambda: relay.takers(JOURNAL) == [(1, office.key)])
        await until(lambda: "holds entries for office" in depot.warnings())
        with monkeypatch.context() as restarted:  # then it has no link to a peer that is offline
            restarted.setattr(relay, "_link", lambda _peer, _journal: None)
            await depot.node.journal.trimmer.trim_all()
        assert depot.has(place)
        resume.set()
        await until(lambda: not depot.row(place))
        assert await office.read(place) == photo(3 << 20)
        await until(lambda: "holds entries" not in depot.warnings())
