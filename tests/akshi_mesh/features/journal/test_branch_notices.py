"""What a site's owner and readers are told of erasures from above, and of an ended share."""

import pytest

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.api.notices import notes_to_show
from akshi_mesh.features.invite import journal_rights
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.node import operations as node_operations
from akshi_mesh.features.records import operations as records
from akshi_mesh.features.trust import operations as trust
from sync.journal.tree import hiding
from tests.akshi_mesh.features.files.linked_nodes import WAIT_S, nodes, until
from tests.akshi_mesh.features.journal.sites import join, links, shows

pytestmark = pytest.mark.slow("processes")


@pytest.fixture(autouse=True)
def _patient_join(monkeypatch):
    monkeypatch.setattr(journal_rights, "NAMES_WAIT_S", WAIT_S)


def gaps(member, peer, kind):
    return [gap for gap in member.node.journal.gaps_with(peer.key) if gap.get("kind") == kind]


async def test_owner_is_notified_and_decides_on_what_exceeds_the_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(hiding, "DAILY_MAX", 2)
    async with nodes(tmp_path, hq="", north="") as (hq, north):
        told = []
        monkeypatch.setattr(north.node.notify, "announce_problem", lambda *args: told.append(args))
        assert (await join(north, hq)).destroys == ("stock",)
        for record in "abc":
            await north.node.call(records.update, "stock", record, {"name": "Ann"})
        await shows(hq, 3)
        for record in "abc":
            await hq.node.call(records.erase, "stock", record)
        await until(lambda: gaps(north, hq, "hidden"))
        (gap,) = gaps(north, hq, "hidden")
        assert "(of 'c')" in gap["text"]
        assert "destroyer" not in gap["hint"]
        assert ["until you decide" in sentence for _, sentence in told] == [False, True]

        review = await north.node.call(journals.review_hidden, "stock")
        assert await north.node.call(journals.erase_reviewed, review["review"]) == 1
        view = north.node.mesh.journals.trees.view
        assert [len(view.hidden("stock", record)) for record in "abc"] == [1, 1, 0]
        assert gaps(north, hq, "hidden") == []


async def test_hidden_copies_stay_in_status_after_the_last_link_has_ended(tmp_path):
    async with nodes(tmp_path, hq="", north="") as (hq, north):
        await join(north, hq)
        await north.node.call(records.update, "stock", "a", {"name": "Ann"})
        await shows(hq, 1)
        await hq.node.call(records.erase, "stock", "a")
        await until(lambda: north.node.mesh.journals.trees.view.hidden("stock", "a"))
        await north.node.call(trust.remove, "hq")
        warnings = north.node.journal.positions.warnings
        await until(lambda: "journal erase stock --hidden" in "".join(warnings()))


async def test_consent_can_be_declined_later_and_a_repeated_join_never_gives_it(tmp_path):
    async with nodes(tmp_path, hq="", north="") as (hq, north):
        with pytest.raises(BadRequest, match="contradicts"):
            await join(north, hq, allow_erase=True, keep_erased=True)
        await join(north, hq)
        assert links(north).may_upstream_destroy
        assert (await join(north, hq, invite={"name": None}, keep_erased=True)).destroys == ()
        assert (await join(north, hq, invite={"name": None})).destroys == ()
        assert not links(north).may_upstream_destroy

        for journal, keep_erased in ("news", False), ("notes", True):
            await hq.node.call(journals.share, journal, "north")
            await until(lambda: north.node.mesh.journals.peers.offers_of(hq.key))
            shared = await north.node.call(journals.accept, journal, keep_erased=keep_erased)
            assert links(north, journal).upstream == hq.key
            assert links(north, journal).may_upstream_destroy != keep_erased
            assert ("destroyer" in shared.note) != keep_erased


async def test_depot_and_laptop_say_that_they_are_cut_off_until_it_is_shared_again(tmp_path):
    async with nodes(tmp_path, hq="", north="", n1="") as (hq, north, n1):
        await join(north, hq)
        await join(n1, north)
        await n1.node.call(records.update, "stock", "rope", {"qty": 1})
        await shows(hq, 1)
        await hq.node.call(journals.unshare, "stock", "north")
        await until(lambda: gaps(north, hq, "cut-off") and gaps(n1, north, "cut-off"))
        for member in north, n1:
            record = await member.node.call(records.get, "stock", "rope")
            assert [notice["subject"] for notice in record["notices"]] == ["cut-off"]
            for read in records.find, records.count, journals.read:
                shown = notes_to_show(await member.node.call(read, "stock"))  # as agents get them
                assert [note.get("subject") for note in shown] == ["cut-off"]
        peers = {peer["name"]: peer for peer in await north.node.call(node_operations.peers)}
        assert (peers["hq"]["ended"], peers["hq"]["unaccepted"]) == (["stock"], [])
        assert peers["n1"]["ended"] == []
        assert [info.get("ended_by") for info in north.node.journal.listed()] == [["hq"]]

        await hq.node.call(journals.share, "stock", "north")
        await until(lambda: not (gaps(north, hq, "cut-off") or gaps(n1, north, "cut-off")))
        assert n1.node.journal.read_notices("stock") == []
        assert "ended_by" not in north.node.journal.listed()[0]
