"""Files travel between whole nodes, whatever other peers do."""

import os
import random
from functools import cache, partial

import pytest
import trio
import trio.testing

from akshi_mesh.api.errors import Denied
from akshi_mesh.cli.peer_rows import describe_peer
from akshi_mesh.features.files.errors import FileNotAvailable, FilesFull
from akshi_mesh.features.files.transfer import fetcher, protocol, reads, sender
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.transport.streams.errors import StreamRefused, StreamReset
from sandbox.runtimes.scan import scan
from sync.keep import Keep
from tests.akshi_mesh.features.files.linked_nodes import (
    JOURNAL,
    ON_DEMAND,
    WAIT_S,
    falls_silent,
    get_item,
    nodes,
    only_here,
    photo,
    request,
    until,
)

pytestmark = pytest.mark.slow("extended")

SCAN_ONCE = cache(scan)
NIGHT = pytest.mark.job("night")
LARGE = photo(3 << 20)


@pytest.fixture(autouse=True)
def quick_nodes(monkeypatch):
    monkeypatch.setattr("bench.local_node.scan", SCAN_ONCE)
    monkeypatch.setattr(os, "fsync", os.fstat)


@pytest.mark.parametrize("entries", [1, pytest.param(17, marks=NIGHT)])
async def test_small_files_cross_a_hub_in_few_streams_past_a_lost_one(tmp_path, entries):
    async with nodes(tmp_path, ann="", hub="", bob="") as (ann, hub, bob):
        lost = await ann.attach(photo())
        (await ann.path(lost)).unlink()
        for _ in range(entries):
            await ann.attach(*map(photo, range(16)))
        await bob.link(hub)
        await ann.link(hub)
        await until(lambda: len(bob.node.files.table.select("sponsor IS NOT NULL")) == 16 * entries)
        assert sum(stream["service"] == "file-get" for stream in hub.opened) < 8
        with pytest.raises(FileNotAvailable):
            await bob.read(lost, wait_s=0)
        await falls_silent(ann, hub, bob)
        assert not bob.node.links.streams.has_streams(hub.key)


async def test_read_crosses_one_hub_that_lacks_the_file_but_not_two(tmp_path):
    metered = "[mesh]\nmetered = true\n"
    async with nodes(tmp_path, ann="", far=ON_DEMAND, near=ON_DEMAND, bob=metered) as chain:
        ann, far, near, bob = chain
        for first, second in ((ann, far), (far, near), (near, bob)):
            await first.link(second)
        place = await ann.attach(photo())
        other = await ann.attach(photo(7))
        with pytest.raises(FileNotAvailable):
            await bob.read(place, wait_s=0)
        await until(lambda: any(stream["service"] == "file-get" for stream in near.opened))
        await falls_silent(*chain)
        assert not far.has(place)
        assert await near.read(place) == photo()
        await until(lambda: bob.has(place))
        assert await near.read(other) == photo(7)
        await falls_silent(*chain)
        assert not bob.has(other)
        bob.configure(files="all")
        await until(lambda: bob.has(other))


async def test_peer_gets_no_file_or_list_of_a_journal_that_it_lacks(tmp_path):
    async with nodes(tmp_path, ann="", bob="") as (ann, bob):
        private = await ann.attach(photo(), journal="private")
        shared = await ann.attach(b"shared")
        await bob.link(ann)
        await until(lambda: bob.has(shared))
        assert await request(bob, ann, "file-get", get_item(shared, 2)) == b"\1ared"
        assert (
            await request(bob, ann, "file-get", get_item(private) + get_item(shared, 7)) == b"\0\0"
        )
        item = protocol.LIST_ITEM.pack(private.log, 0, 99, b"whatever")
        assert await request(bob, ann, "file-list", item) == b"\3\0\0"
        for journal in ("private", "unknown", [], None):
            with pytest.raises(StreamRefused, match="not shared"):
                await request(bob, ann, "file-get", get_item(private), journal=journal)


async def test_malformed_and_excessive_requests_are_refused(tmp_path):
    async with nodes(tmp_path, ann="", bob=ON_DEMAND) as (ann, bob):
        place = await ann.attach(b"")
        await bob.link(ann)
        await until(lambda: bob.row(place))
        chance = random.Random(1)
        refusals = set()
        for service, size in [("file-get", 12), ("file-list", 24), ("file-get", 5)] * 20:
            try:
                await request(bob, ann, service, place.log + chance.randbytes(size), mode=1 << 70)
            except StreamReset as failure:
                refusals.add(str(failure))
        assert refusals == {"the request for files is malformed"}
        with pytest.raises(StreamReset, match="malformed"):
            await request(bob, ann, "file-get", get_item(place) * 257)
        for _ in range(sender.STREAMS_MAX):
            await bob.node.links.streams.open(ann.key, "file-get", {"journal": JOURNAL})
        await falls_silent(bob)
        with pytest.raises(StreamRefused, match="too many"):
            await request(bob, ann, "file-get", b"")


async def test_peer_can_make_a_hub_want_only_so_many_files(tmp_path, monkeypatch):
    monkeypatch.setattr(reads, "WANTED_MAX", 1)
    async with nodes(tmp_path, ann="", hub=ON_DEMAND, bob=ON_DEMAND) as (ann, hub, bob):
        first, second = [await ann.attach(photo(size)) for size in (1, 2)]
        await ann.link(hub)
        await bob.link(hub)
        await until(lambda: bob.row(second))
        online = trio.Event()
        hub.node.journal.fetch_from_keepers = lambda _journal: online.wait()
        await request(bob, hub, "file-get", get_item(first) + get_item(second), forward=True)
        online.set()
        await until(lambda: hub.has(second))
        await falls_silent(hub)
        assert not hub.has(first)


async def test_any_answer_is_a_list_within_its_range_or_an_error():
    chance = random.Random(2)
    for _ in range(200):
        numbers = [chance.randrange(12) for _ in range(chance.randrange(4))]
        data = protocol.pack_answer(numbers, b"")
        cut = chance.randrange(2)
        stream = trio.testing.MemoryReceiveStream()
        stream.put_data(data[: len(data) - cut])
        stream.put_eof()
        if cut or {0, 11} & set(numbers):
            with pytest.raises(StreamReset):
                await protocol.receive_answer(stream, 1, 10)
        else:
            assert list(await protocol.receive_answer(stream, 1, 10)) == numbers


async def test_wrong_bytes_are_not_read_or_passed_on_and_block_nothing(tmp_path):
    async with nodes(tmp_path, ann="", good="", hub="", bob="") as (ann, good, hub, bob):
        place = await ann.attach(photo())
        other = await ann.attach(b"other")
        await good.link(ann)
        await until(lambda: good.has(place))
        ann.garble(place)
        await hub.link(ann)
        await bob.link(hub)
        await until(lambda: bob.has(other))
        assert "ann sent wrong bytes" in hub.warnings()
        for member in (hub, bob):
            with pytest.raises(FileNotAvailable):
                await member.read(place, wait_s=0)
        await falls_silent(hub, bob)
        assert len(hub.on_disk()) == len(bob.on_disk()) == 1
        await hub.link(good)
        assert await bob.read(place) == photo()


@pytest.mark.parametrize(
    ("config", "is_lying"),
    [("", False), ("", True), pytest.param(ON_DEMAND, True, marks=NIGHT)],
    ids=["resumed", "wrong", "read"],
)
async def test_good_peer_takes_over_from_a_stalled_one(tmp_path, monkeypatch, config, is_lying):
    for module in (fetcher, reads):
        monkeypatch.setattr(module, "TURN_S", 0.3)
    async with nodes(tmp_path, ann="", good="", bob=config) as (ann, good, bob):
        place = await ann.attach(LARGE)
        await good.link(ann)
        await until(lambda: good.has(place))
        if is_lying:
            (await ann.path(place)).write_bytes(LARGE[::-1])
        else:  # so that only a resumed transfer succeeds
            (await good.path(place)).write_bytes(bytes(9) + LARGE[9:])
        ann.stall(place)
        await bob.link(ann)
        if config:
            with pytest.raises(FileNotAvailable):
                await bob.read(place, wait_s=0)
        await until(bob.on_disk)
        await bob.link(good)
        await until(lambda: bob.has(place))
        assert await bob.read(place) == LARGE
        assert "good sent" not in bob.warnings()


async def test_read_overtakes_a_long_transfer_whose_progress_is_shown(tmp_path):
    async with nodes(tmp_path, ann="", bob="") as (ann, bob):
        large = await ann.attach(LARGE)
        small = await ann.attach(b"small")
        resume = ann.stall(large)
        await bob.link(ann)
        await until(bob.on_disk)
        assert await bob.read(small) == b"small"
        await until(lambda: bob.pending(ann)["to_fetch_bytes"] == 2 << 20)
        await until(lambda: ann.pending(bob)["to_send_bytes"] == 2 << 20)
        assert "1 file to fetch (2" in describe_peer(bob.node.status()["peers"][0])
        assert ann.node.status()["peers"][0]["condition"] == "behind"
        resume.set()
        await until(lambda: not ann.pending(bob)["to_send"])
        assert bob.has(large)


@pytest.mark.parametrize(
    "ending",
    ["sender", "trust", *(pytest.param(name, marks=NIGHT) for name in ("receiver", "setting"))],
)
@pytest.mark.job("processes")
async def test_transfer_stops_when_it_is_no_longer_permitted(tmp_path, ending):
    async with nodes(tmp_path, ann="", bob="") as (ann, bob):
        place = await ann.attach(LARGE)
        resume = ann.stall(place)
        await bob.link(ann)
        await until(bob.on_disk)
        if ending == "trust":
            ann.node.trust.remove("bob")
        elif ending == "setting":
            bob.configure(files="on-demand")
        else:
            owner, other = (ann, bob) if ending == "sender" else (bob, ann)
            await owner.node.call(journals.unshare, JOURNAL, peer=other.name)
        await until(lambda: not ann.node.links.streams.has_streams(bob.key))
        resume.set()
        await falls_silent(bob)
        assert not bob.has(place)


async def test_erased_file_leaves_every_node_in_mid_transfer(tmp_path):
    async with nodes(tmp_path, ann="", hub="", bob="") as (ann, hub, bob):
        place = await ann.attach(LARGE)
        hub.stall(place)
        await ann.link(hub)
        await bob.link(hub)
        await until(bob.on_disk)
        await ann.node.call(journals.erase, JOURNAL, [str(place)])
        await until(lambda: not ann.on_disk() + hub.on_disk() + bob.on_disk())
        later = await ann.attach(b"later")
        await until(lambda: bob.has(later))


async def test_full_quota_pauses_fetching_until_there_is_room(tmp_path):
    async with nodes(tmp_path, ann="", bob="[quota]\nfiles_mb = 1\n") as (ann, bob):
        first, second, small = [await ann.attach(photo(size)) for size in (600_000, 600_001, 9)]
        await bob.link(ann)
        await until(lambda: bob.has(small) and ann.pending(bob)["is_full"])
        assert "fetching files is paused" in bob.warnings()
        with pytest.raises(FilesFull):
            await bob.read(second)
        await ann.node.call(journals.erase, JOURNAL, [str(first)])
        await until(lambda: bob.has(second))
        assert "paused" not in bob.warnings()


async def test_holders_survive_a_restart_and_fall_when_the_peer_has_lost_files(tmp_path):
    async with nodes(tmp_path, ann="", bob="") as (ann, bob):
        place = await ann.attach(photo())
        await bob.link(ann)
        await until(lambda: ann.pending(bob).get("to_send") == 0 and bob.has(place))
        path = await bob.path(place)
    path.unlink()
    async with nodes(tmp_path, ann="", bob=ON_DEMAND) as (ann, bob):
        sql = "SELECT peer, mode FROM journal_file_holders JOIN journal_file_peers USING (peer)"
        assert ann.node.database.rows(sql) == [(bob.key, 3)]
        await bob.link(ann)
        await until(lambda: not ann.node.database.rows(sql))


async def test_wait_synced_includes_files_and_refuses_an_on_demand_peer(tmp_path):
    async with nodes(tmp_path, ann="", bob="", eve=ON_DEMAND) as (ann, bob, eve):
        place = await ann.attach(LARGE)
        wait = partial(ann.node.journal.delivery.wait, JOURNAL, [place], wait_s=WAIT_S)
        resume = ann.stall(place)
        for member in (bob, eve):
            await member.link(ann)
            assert await wait(member.name, files=False)
        assert not await wait("bob", wait_s=0)
        with pytest.raises(Denied, match="on demand"):
            await wait("eve")
        resume.set()
        assert await wait("bob")
        assert bob.has(place)


async def test_wait_synced_adds_up_the_files_of_several_keepers(tmp_path, monkeypatch):
    async with nodes(tmp_path, ann="", bob=ON_DEMAND, eve=ON_DEMAND) as (ann, bob, eve):
        places = [await ann.attach(photo(size_bytes)) for size_bytes in (1_000, 2_000)]
        delivery = ann.node.journal.delivery
        for keeper, place in zip((bob, eve), places, strict=True):
            await keeper.link(ann)
            await keeper.read(place)
        await until(lambda: len(ann.node.database.rows("SELECT * FROM journal_file_holders")) == 2)
        monkeypatch.setattr(delivery, "_peers", lambda *_: [bob.key, eve.key])
        assert await delivery.wait(JOURNAL, places, "@keeper", wait_s=WAIT_S)


async def test_entry_is_undelivered_until_a_peer_that_fetches_files_has_them(tmp_path):
    async with nodes(tmp_path, ann="", bob="", eve=ON_DEMAND) as (ann, bob, eve):
        place = await ann.attach(LARGE)
        delivery = ann.node.journal.delivery
        resume = ann.stall(place)
        for member in (bob, eve):
            await member.link(ann)
            assert await delivery.wait(JOURNAL, [place], member.name, wait_s=WAIT_S, files=False)
        await until(lambda: not delivery.undelivered(JOURNAL, "eve"))
        assert delivery.undelivered(JOURNAL, "bob") == [(*place, place.seq + 1)]
        resume.set()
        await until(lambda: not delivery.undelivered(JOURNAL, "bob"))


async def test_peer_that_has_left_the_journal_or_trims_it_is_no_second_copy(tmp_path):
    async with nodes(tmp_path, ann="", bob="") as (ann, bob):
        needed = partial(only_here, ann)
        await ann.attach(photo())
        await bob.link(ann)
        await until(lambda: not needed())
        await bob.node.call(journals.unshare, JOURNAL, peer="ann")
        await until(needed)
        await bob.link(ann)
        await until(lambda: not needed())
        bob.configure(keep=Keep.parse("30d"))
        await until(needed)
