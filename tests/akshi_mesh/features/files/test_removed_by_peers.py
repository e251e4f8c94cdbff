"""What a node says about a file after a peer's `keep` has removed the file's entry."""

import pytest
import trio

from akshi_mesh.api.errors import Denied
from akshi_mesh.features.journal import operations as journals
from sync.keep import Keep
from tests.akshi_mesh.features.files.linked_nodes import (
    JOURNAL,
    WAIT_S,
    nodes,
    only_here,
    photo,
    until,
)

pytestmark = pytest.mark.slow("extended")


def trim(member):
    later_ms = member.node.trust.now_ms() + 7_200_000
    with member.node.mesh.transaction():
        return member.node.mesh.journals.retention.trim(JOURNAL, Keep.parse("1h"), now_ms=later_ms)


def is_listed(member, peer, place):
    return member.node.files.exchange.reports.holders.holds(peer.key, member.row(place).id)


async def is_synced(member, peer, place, wait_s=0):
    return await member.node.journal.delivery.wait(JOURNAL, [place], peer.name, wait_s=wait_s)


async def test_file_stays_delivered_after_the_peer_has_removed_it(tmp_path):
    async with nodes(tmp_path, ann="", base="") as (ann, base):
        place = await ann.attach(b"roof")
        await base.link(ann)
        assert await is_synced(ann, base, place, WAIT_S)
        assert trim(base) == 1
        await until(lambda: not is_listed(ann, base, place))
        assert await is_synced(ann, base, place)
        assert ann.pending(base)["to_send"] == 0
        assert ann.node.journal.delivery.undelivered(JOURNAL, "base") == []
        assert len(only_here(ann)) == 1, "the base is no longer a second copy"
        assert trim(ann) == 1


async def test_third_node_has_nothing_to_send_to_the_peer_that_removed_the_file(tmp_path):
    async with nodes(tmp_path, ann="", base="", cat="") as (ann, base, cat):
        place = await ann.attach(b"roof")
        for member in (base, cat):
            await member.link(ann)
            await until(lambda member=member: member.has(place))
        assert trim(base) == 1
        await cat.link(base)
        await until(lambda: cat.node.mesh.journals.peers.backlog(base.key).entries == 0)
        await until(lambda: cat.pending(base)["to_send"] == 0)


async def test_file_that_the_peer_never_had_is_not_delivered_until_a_refetch(tmp_path):
    async with nodes(tmp_path, ann="", base="") as (ann, base):
        place = await ann.attach(photo(3 << 20))
        resume = ann.stall(place)
        await base.link(ann)
        await until(lambda: base.row(place))
        assert trim(base) == 1
        with pytest.raises(Denied) as refusal:
            await is_synced(ann, base, place, 10)
        assert f"journal refetch {JOURNAL}" in refusal.value.hint
        assert ann.pending(base)["to_send"] == 1
        assert trim(ann) == 0

        resume.set()
        await base.node.call(journals.refetch, JOURNAL)
        await until(lambda: is_listed(ann, base, place))
        assert await is_synced(ann, base, place)


async def test_removal_is_reported_although_the_peer_had_not_started_its_transfer(tmp_path):
    async with nodes(tmp_path, ann="", base="") as (ann, base):
        exchange, start = base.node.files.exchange, trio.Event()
        run = exchange.run

        async def run_late(*args):
            await start.wait()
            await run(*args)

        exchange.run = run_late
        place = await ann.attach(b"roof")
        await base.link(ann)
        await until(lambda: base.row(place) and ann.node.files.exchange.peers.rounds)
        assert trim(base) == 1
        start.set()
        with pytest.raises(Denied, match="before it had confirmed its files"):
            await is_synced(ann, base, place, WAIT_S)


async def test_file_that_the_peer_has_lost_is_no_longer_delivered(tmp_path):
    async with nodes(tmp_path, ann="", base="") as (ann, base):
        place = await ann.attach(b"roof")
        await base.link(ann)
        assert await is_synced(ann, base, place, WAIT_S)
        base.configure(keep=Keep.parse("30d"), files="on-demand")
        with base.node.database.transaction():
            base.node.files.table.set_sponsor(base.row(place).stored, None)
        await until(lambda: not is_listed(ann, base, place))
        assert ann.node.files.missing_files([place], base.key) == {place}
        assert trim(ann) == 0
