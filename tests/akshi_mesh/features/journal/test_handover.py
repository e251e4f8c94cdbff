"""A handover says that the new top has everything only if it has, and needs both owners."""

from contextlib import suppress

import pytest
import trio

from akshi_mesh.api.errors import Denied, NotFound
from akshi_mesh.features.invite import journal_rights
from akshi_mesh.features.journal import operations as journals
from identity.trust import Right
from identity.trust_entries import RemovalState, UpstreamRemoval
from sync.journal.terms import Mark
from sync.journal.view import JournalView
from tests.akshi_mesh.features.files.linked_nodes import (
    JOURNAL,
    ON_DEMAND,
    WAIT_S,
    nodes,
    photo,
    until,
)
from tests.akshi_mesh.features.journal.sites import join, links, shows

pytestmark = pytest.mark.slow("processes")
PRIVATE = {"allow": [f"journal:{JOURNAL}"]}


@pytest.fixture(autouse=True)
def _patient_join(monkeypatch):
    monkeypatch.setattr(journal_rights, "NAMES_WAIT_S", WAIT_S)


async def districts(north, south, n1):
    await join(n1, north, invite=PRIVATE)
    await join(north, south, invite={"allow": []})
    place = await n1.attach(photo(3 << 20))
    await until(lambda: north.has(place))
    return place


async def hand_over(north, south):
    await north.node.call(journals.hand_over, [JOURNAL], "south")
    await until(lambda: south.node.mesh.journals.peers.offered(JOURNAL).get(north.key))


async def missing(north):
    state = await north.node.call(journals.handover_state, [JOURNAL], "south")
    return "; ".join(state["missing"])


async def until_missing(north, text):
    with trio.fail_after(WAIT_S):
        while not (text in (found := await missing(north)) and bool(text) == bool(found)):
            await trio.sleep(0.05)


async def test_handover_is_complete_only_with_the_last_byte_of_a_laptops_file(tmp_path):
    async with nodes(tmp_path, north="", south="", n1="") as (north, south, n1):
        place = await districts(north, south, n1)
        resume = north.stall(place)
        await hand_over(north, south)
        assert "has not accepted" in await missing(north)
        await south.node.call(journals.accept, JOURNAL)
        await shows(south, 1, JOURNAL)
        await until_missing(north, "lacks 1 file")
        assert not south.has(place)
        resume.set()
        await until_missing(north, "")
        assert south.has(place)
        assert links(south, JOURNAL).downstreams == {north.key}


@pytest.mark.parametrize(
    ("config", "why"),
    [(ON_DEMAND, 'files = "all"'), (f'[[journals]]\nname = "{JOURNAL}"\nkeep = "30d"\n', "trims")],
)
@pytest.mark.job("extended")
async def test_handover_to_a_node_that_will_not_keep_all_is_incomplete(tmp_path, config, why):
    async with nodes(tmp_path, north="", south=config, n1="") as (north, south, n1):
        await districts(north, south, n1)
        await hand_over(north, south)
        await south.node.call(journals.accept, JOURNAL)
        await until_missing(north, why)


async def test_handover_is_incomplete_while_the_new_top_refuses_a_writer(tmp_path):
    async with nodes(tmp_path, north="", south="", n1="") as (north, south, n1):
        await districts(north, south, n1)
        south.node.trust.add(str(n1.node.did), allow=[f"reader:{JOURNAL}"])
        await hand_over(north, south)
        await south.node.call(journals.accept, JOURNAL)
        await until_missing(north, "shows different entries")
        assert JournalView(south.node.database).counts(JOURNAL)["entries"] == 0


@pytest.mark.job("extended")
async def test_handover_ends_the_gaps_of_an_earlier_share_between_equals(tmp_path):
    async with nodes(tmp_path, north="", south="", n1="") as (north, south, n1):
        place = await districts(north, south, n1)
        await north.node.call(journals.append, JOURNAL, "own")
        shared = await north.node.call(journals.share, JOURNAL, "south")
        assert "hand-over" in shared.note
        await until(lambda: south.node.journal.open_offers(north.key))
        await south.node.call(journals.accept, JOURNAL)
        await until(lambda: south.node.journal.gaps_with(north.key))
        await hand_over(north, south)

        def hints():
            return [gap["hint"] for gap in south.node.journal.gaps_with(north.key)]

        await until(lambda: hints() == [f"akshi-node journal accept {JOURNAL} --from north"])
        await south.node.call(journals.accept, JOURNAL, peer="north", all_writers=True)
        assert not links(south, JOURNAL).erasers  # that was no consent to a handover
        await south.node.call(journals.accept, JOURNAL)
        await until_missing(north, "")
        assert south.has(place)
        await until(lambda: not hints())


async def test_only_the_top_hands_over_and_only_into_an_unused_name(tmp_path):
    async with nodes(tmp_path, north="", south="", n1="") as (north, south, n1):
        await districts(north, south, n1)
        await north.node.call(journals.append, "diary", "private")
        for node, names, peer, error in (
            (north, [JOURNAL, "typo"], "south", NotFound),
            (north, ["diary", JOURNAL], "n1", Denied),
        ):
            with pytest.raises(error):
                await node.node.call(journals.hand_over, names, peer)
        assert north.node.trust.store.upstream_of(JOURNAL) is None
        assert north.node.trust.store.upstream_of("diary") is None
        n1.node.trust.add(str(south.node.did), name="south")
        with pytest.raises(Denied, match="follows north"):
            await n1.node.call(journals.hand_over, [JOURNAL], "south")

        await north.node.call(journals.share, "diary", "south")
        await until(lambda: south.node.journal.open_offers(north.key))
        await south.node.call(journals.accept, "diary")
        assert not south.node.trust.store.downstreams_of("diary")
        await south.node.call(journals.append, JOURNAL, "south's own")
        await hand_over(north, south)
        with pytest.raises(Denied):
            await south.node.call(journals.accept, JOURNAL)
        assert Right("eraser", JOURNAL) not in south.node.trust.store.get(north.key).rights
        assert not south.node.mesh.journals.peers.may_sync(north.key, JOURNAL)


async def test_pending_handover_cuts_no_branch_off(tmp_path):
    async with nodes(tmp_path, north="", south="", n1="") as (north, south, n1):
        await districts(north, south, n1)
        await hand_over(north, south)
        await south.node.call(journals.share, "news", "north")  # so that it sends its names again
        await until(lambda: north.node.journal.open_offers(south.key))
        assert north.node.journal.read_notices(JOURNAL) == []


async def test_handover_to_a_release_that_cannot_take_it_changes_nothing(tmp_path, monkeypatch):
    async with nodes(tmp_path, north="", south="", n1="") as (north, south, n1):
        await districts(north, south, n1)
        monkeypatch.setattr(north.node.mesh.support, "release_of", lambda _peer: "0.12.0")
        with pytest.raises(Denied, match=r"0\.12"):
            await north.node.call(journals.hand_over, [JOURNAL], "south")
        assert north.node.trust.store.upstream_of(JOURNAL) is None


async def test_handover_waits_for_the_decision_about_a_thiefs_edits(tmp_path):
    async with nodes(tmp_path, north="", south="", n1="") as (north, south, n1):
        await districts(north, south, n1)
        trust = north.node.trust
        removal = UpstreamRemoval(
            south.key, 0, "ab" * 16 + ":0", ("stock",), RemovalState.SUSPENDED
        )
        trust.replace(trust.store.with_removals({n1.key: removal}))
        with pytest.raises(Denied, match="thief"):
            await north.node.call(journals.hand_over, [JOURNAL], "south")
        trust.reinstate("n1")
        await hand_over(north, south)


async def test_reader_does_not_become_a_writer_by_handing_a_journal_over(tmp_path):
    async with nodes(tmp_path, north="", south="") as (north, south):
        await join(north, south, invite={"allow": []})
        await south.node.call(journals.append, JOURNAL, "south's own")
        south.node.journal.sharing.share(JOURNAL, "north", read_only=True, leads=False)
        await until(lambda: north.node.journal.open_offers(south.key))
        await north.node.call(journals.accept, JOURNAL)
        await shows(north, 1, JOURNAL)
        north.node.trust.add("south", allow=[f"upstream:{JOURNAL}"])
        await until(lambda: Mark.UPSTREAM in south.node.journal.positions.marks(JOURNAL, north.key))
        with suppress(NotFound):
            await south.node.call(journals.accept, JOURNAL, peer="north")
        assert not south.node.mesh.journals.peers.may_write(north.key, JOURNAL)
        assert Right("eraser", JOURNAL) not in south.node.trust.store.get(north.key).rights


@pytest.mark.job("extended")
async def test_new_top_that_shares_again_is_the_top_again(tmp_path):
    async with nodes(tmp_path, north="", south="", n1="") as (north, south, n1):
        await join(n1, north, invite=PRIVATE)
        await join(south, north, invite={"allow": []})  # so the new top has not invited the old one
        await n1.node.call(journals.append, JOURNAL, "before")
        await shows(north, 1, JOURNAL)
        await hand_over(north, south)
        await south.node.call(journals.accept, JOURNAL)
        await until_missing(north, "")
        await south.node.call(journals.unshare, JOURNAL, "north")
        await until(lambda: north.node.journal.read_notices(JOURNAL))
        await n1.node.call(journals.append, JOURNAL, "meanwhile")
        await south.node.call(journals.share, JOURNAL, "north")
        assert south.node.trust.store.downstreams_of(JOURNAL)
        await shows(south, 2, JOURNAL)


async def test_handover_is_incomplete_while_a_laptop_is_still_sending(tmp_path, monkeypatch):
    async with nodes(tmp_path, north="", south="", n1="") as (north, south, n1):
        await districts(north, south, n1)
        await hand_over(north, south)
        await south.node.call(journals.accept, JOURNAL)
        await until_missing(north, "")
        peers = type(north.node.mesh.journals.peers)
        is_level = peers.is_level
        monkeypatch.setattr(
            peers, "is_level", lambda self, key, name: key != n1.key and is_level(self, key, name)
        )
        assert "still syncing with n1" in await missing(north)
