"""Nodes exchange the files of every entry that they show, or say which files they lack."""

import os
from functools import cache

import pytest

from akshi_mesh.features.files.transfer import protocol, topics
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.trust import operations as trust
from akshi_mesh.process.machine_clock import now
from sandbox.runtimes.scan import scan
from sync.journal.terms import JournalNode
from tests.akshi_mesh.features.files.linked_nodes import (
    JOURNAL,
    ON_DEMAND,
    falls_silent,
    get_item,
    nodes,
    request,
    until,
)

pytestmark = pytest.mark.slow("processes")

SCAN_ONCE = cache(scan)


@pytest.fixture(autouse=True)
def quick_nodes(monkeypatch):
    monkeypatch.setattr("bench.local_node.scan", SCAN_ONCE)
    monkeypatch.setattr(os, "fsync", os.fstat)


def gaps(member, other):
    return member.node.files.gaps_with(other.key)


def list_item(log):
    return protocol.LIST_ITEM.pack(log, 0, 99, b"whatever")


@pytest.mark.parametrize("removers", ["holder", "asker"])
async def test_file_of_a_removed_writer_is_fetched(tmp_path, removers):
    async with nodes(tmp_path, laptop="", holder="", asker=ON_DEMAND) as (laptop, holder, asker):
        place = await laptop.attach(b"photo")
        for member in (holder, asker):
            await laptop.link(member, all_writers=False)
        await until(lambda: holder.has(place) and asker.row(place))
        for member in (holder, asker):
            if member.name in removers:
                await member.node.call(trust.remove, "laptop")
    async with nodes(tmp_path, holder="", asker=ON_DEMAND) as (holder, asker):
        await asker.link(holder, all_writers=False)
        await until(
            lambda: asker.node.files.remarks_on(holder.key) == [f"files on demand in {JOURNAL!r}"]
        )
        await falls_silent(holder, asker)
        assert not gaps(asker, holder)
        asker.configure(files="all")
        await until(lambda: asker.has(place))
        await until(lambda: holder.node.files.exchange.holders.holds(asker.key, 1))
        assert await asker.read(place) == b"photo"
        assert not gaps(asker, holder)
        assert not asker.node.files.remarks_on(holder.key)


async def test_gap_is_reported_until_a_removed_writers_file_has_crossed_the_hub(tmp_path):
    async with nodes(tmp_path, laptop="", cat="", hub=ON_DEMAND, bob=ON_DEMAND) as members:
        laptop, cat, hub, bob = members
        place = await laptop.attach(b"photo")
        for member in (cat, hub, bob):
            await laptop.link(member, all_writers=False)
        await until(lambda: cat.has(place) and hub.row(place) and bob.row(place))
        for member in (cat, hub, bob):
            await member.node.call(trust.remove, "laptop")
        await until(lambda: not laptop.node.mesh.journals.sharing.links)
        for member in (hub, bob):
            member.configure(files="all")
        await bob.link(hub, all_writers=False)
        await until(lambda: gaps(bob, hub) and gaps(hub, bob))
        (gap,) = gaps(bob, hub)
        assert f"1 file of {JOURNAL!r}" in gap["text"]
        assert gap["hint"].endswith(f"akshi-node journal acknowledge {JOURNAL}")
        bob.node.files.acknowledge(JOURNAL)
        bob.node.files.forget_acknowledgments(JOURNAL)
        assert gaps(bob, hub) == [gap]
        assert bob.node.files.acknowledge(JOURNAL) == 1
        assert [gap["hint"] for gap in gaps(bob, hub)] == [""]

        await falls_silent(hub, bob)
        await cat.link(hub, all_writers=False)
        assert await bob.path(place)
        assert not gaps(bob, hub) + gaps(hub, bob)

        # The acknowledgment ended when the file arrived, so damage to all copies warns again.
        for member in (cat, hub, bob):
            (await member.path(place)).write_bytes(b"PHOTO")
        for member in (cat, hub, bob):
            assert not await member.node.files.verify(JOURNAL, place, 0)
        await until(lambda: [gap for gap in gaps(bob, hub) if gap["hint"]])


async def test_files_follow_permitted_entries_after_the_permit_has_ended(tmp_path):
    async with nodes(tmp_path, laptop="", depot="", office=ON_DEMAND) as (laptop, depot, office):
        place = await laptop.attach(b"photo")
        await laptop.link(depot, all_writers=False)
        await until(lambda: depot.has(place))
        await depot.node.call(trust.remove, "laptop")
        await depot.link(office, all_writers=False)
        mesh = office.node.mesh
        author = JournalNode(JOURNAL, laptop.key)
        with mesh.transaction():
            mesh.after_commit(mesh.journals.permit(depot.key, author, 1, now()))
        await until(lambda: office.row(place))
        with mesh.transaction():
            mesh.journals.store.permits.end(depot.key, author)
            mesh.after_commit(mesh.journals.update_terms())
        link = depot.node.mesh.journals.sharing.links[office.key]
        await until(lambda: not link.their_terms.permits)
        office.configure(files="all")
        await until(lambda: office.has(place))
        assert office.row(place).sponsor == depot.key + b"relayed"


async def test_node_that_lost_a_removed_devices_file_gets_it_back(tmp_path):
    async with nodes(tmp_path, laptop="", server="", desktop="") as (laptop, server, desktop):
        for first, second in ((laptop, server), (laptop, desktop), (server, desktop)):
            await first.link(second, all_writers=False)
        place = await laptop.attach(b"photo")
        path = await server.path(place)
        await until(lambda: server.node.files.exchange.holders.holds(desktop.key, 1))
        for member in (server, desktop):
            await member.node.call(trust.remove, "laptop")
    path.unlink()
    async with nodes(tmp_path, server="", desktop="") as (server, desktop):
        await server.link(desktop, all_writers=False)
        assert (await server.path(place)).read_bytes() == b"photo"


async def test_new_file_is_no_gap_while_its_list_is_awaited(tmp_path):
    async with nodes(tmp_path, ann="", bob="") as (ann, bob):
        await bob.link(ann)
        seen = []

        def has_arrived(place):
            if bob.row(place) and not bob.has(place) and bob.pending(ann):
                seen.append((gaps(bob, ann), bob.pending(ann)["to_fetch"]))
            return bob.has(place)

        for data in (b"first", b"second", b"third"):
            place = await ann.attach(data)
            await until(lambda place=place: has_arrived(place))
        assert all(state == ([], 1) for state in seen)


async def test_former_writers_file_is_withheld_if_erased_hidden_or_not_carried(tmp_path):
    async with nodes(tmp_path, ann="", hub="", bob="") as (ann, hub, bob):
        await ann.link(hub, all_writers=False)
        await bob.link(hub, all_writers=False)
        kept, erased, hidden = [await ann.attach(b"photo") for _ in range(3)]
        await until(lambda: all(map(hub.has, (kept, erased, hidden))))
        await hub.node.call(trust.remove, "ann")
        await hub.node.call(journals.erase, JOURNAL, [str(erased)])
        sql = "UPDATE journal_logs SET visible = ? WHERE key = ?"  # as a fork does
        hub.node.database.execute(sql, (hidden.seq, hidden.log))
        items = b"".join(map(get_item, (erased, hidden, kept)))
        await until(lambda: hub.node.files.exchange.peers.shares(bob.key, JOURNAL))
        assert await request(bob, hub, "file-get", items) == b"\0\0\1photo"
        assert await request(bob, hub, "file-list", list_item(kept.log)) == b"\3\0\1" + bytes(8)

        hub.node.mesh.journals.sharing.links[bob.key].only_theirs = frozenset([JOURNAL])
        assert await request(bob, hub, "file-get", get_item(kept)) == protocol.MISSING
        assert await request(bob, hub, "file-list", list_item(kept.log)) == b"\3\0\0"


async def test_station_hears_nothing_of_other_stations_or_unshared_journals(tmp_path):
    async with nodes(tmp_path, ann="", hub="", bob="") as (ann, hub, bob):
        for station in (ann, bob):
            await station.link(hub, all_writers=False)
        first = await ann.attach(b"first")
        links = hub.node.mesh.journals.sharing.links
        await until(lambda: hub.has(first) and links[bob.key].refused)
        await falls_silent(ann, hub, bob)
        hub.opened_to.clear()
        await hub.attach(b"private", journal="private")
        second = await ann.attach(b"second")
        await until(lambda: hub.has(second))
        await falls_silent(ann, hub, bob)
        assert bob.key not in hub.opened_to


async def test_peer_can_make_a_node_watch_only_so_many_logs(tmp_path, monkeypatch):
    monkeypatch.setattr(topics, "WATCHED_MAX", 4)
    async with nodes(tmp_path, ann="", bob="") as (ann, bob):
        place = await ann.attach(b"photo")
        await bob.link(ann)
        await until(lambda: bob.has(place))
        items = b"".join(list_item(bytes([number]) * 16) for number in range(200))
        await request(bob, ann, "file-list", items, watch=True)
        assert len(ann.node.files.exchange.topics._watched[bob.key].logs) <= 4
        await falls_silent(ann, bob)


async def test_file_of_an_entry_that_the_peer_has_erased_is_not_to_be_sent(tmp_path):
    async with nodes(tmp_path, author="", hub="") as (author, hub):
        place = await author.attach(b"photo")
        await author.link(hub, all_writers=False)
        await until(lambda: hub.has(place))
        await hub.node.call(journals.erase, JOURNAL, [str(place)])
        await until(lambda: author.node.mesh.journals.tallies.with_peer(hub.key))
        await falls_silent(author, hub)
        assert author.node.files.with_peer(hub.key)["to_send"] == 0
