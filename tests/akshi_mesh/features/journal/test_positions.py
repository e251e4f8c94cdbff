"""Positions in a tree, and what each forbids, between whole nodes in the test's event loop."""

import pytest

from akshi_mesh.api.errors import BadRequest, Denied, NotFound
from akshi_mesh.features.invite import journal_rights
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.records import operations as records
from akshi_mesh.features.trust import operations as trust
from akshi_mesh.process.machine_clock import now
from sync.journal.entry import EntryPlace
from tests.akshi_mesh.features.files.linked_nodes import WAIT_S, nodes, until
from tests.akshi_mesh.features.invite.world import HOUR_MS
from tests.akshi_mesh.features.journal.sites import join, links, shows

pytestmark = pytest.mark.slow("processes")

METERED = "[mesh]\nmetered = true\n"


@pytest.fixture(autouse=True)
def _patient_join(monkeypatch):
    monkeypatch.setattr(journal_rights, "NAMES_WAIT_S", WAIT_S)


async def knows(member, *paths):
    view = member.node.mesh.journals.trees.view
    await until(lambda: set(paths) <= set(view.paths(None).values()))


async def test_plain_invitation_makes_the_inviter_the_upstream(tmp_path):
    async with nodes(tmp_path, hq="", north="") as (hq, north):
        joined = await join(north, hq, invite={"allow": ["journal:stock", "journal:log*"]})
        assert joined.follows == ("stock",)
        assert (links(north).upstream, links(hq).downstreams) == (hq.key, {north.key})
        assert hq.node.journal.remarks_on(north.key) == []


@pytest.mark.parametrize("side", ["invite", "join"])
async def test_equal_on_either_side_gives_no_position_now_or_later(tmp_path, side):
    async with nodes(tmp_path, hq="", north="") as (hq, north):
        joined = await join(north, hq, invite={"equal": side == "invite"}, equal=side == "join")
        await hq.node.call(journals.append, "news", "hello")
        await hq.node.call(journals.share, "news", "north")
        await until(lambda: north.node.mesh.journals.peers.offers_of(hq.key))
        await north.node.call(journals.accept, "news")
        await shows(north, 1, "news")
        assert joined.follows == ()
        for member, other in ((hq, north), (north, hq)):
            assert not links(member).is_tree
            assert not links(member, "news").is_tree
            assert member.node.journal.remarks_on(other.key) == []


async def test_share_and_accept_give_a_position_only_down_the_invitation(tmp_path):
    async with nodes(tmp_path, hq="", north="") as (hq, north):
        await join(north, hq)
        for journal, sharer, other in (("news", hq, north), ("notes", north, hq)):
            await sharer.node.call(journals.share, journal, other.name)
            peers = other.node.mesh.journals.peers
            await until(lambda peers=peers, key=sharer.key: peers.offers_of(key))
            await other.node.call(journals.accept, journal)
        await until(lambda: links(hq, "news").is_tree)
        assert links(north, "news").upstream == hq.key
        assert not links(hq, "notes").is_tree
        assert not links(north, "notes").is_tree


async def test_equals_convert_only_once_the_owner_has_seen_the_old_erasures(tmp_path):
    async with nodes(tmp_path, hq="", north="") as (hq, north):
        await join(north, hq, invite={"allow": []})
        for member, other in ((hq, north), (north, hq)):
            await member.node.call(trust.add, other.name, allow=["journal:stock"])
        entry = await north.node.call(journals.append, "stock", "rope")
        await shows(hq, 1)
        review = await hq.node.call(journals.review_entries, "stock", [entry["place"]])
        await hq.node.call(journals.erase_reviewed, review["review"])
        assert "journal share stock --with north" in hq.node.journal.remarks_on(north.key)[0]

        await hq.node.call(journals.share, "stock", "north")
        await until(lambda: north.node.journal.remarks_on(hq.key))
        await until(lambda: north.node.journal.sharing.old_rulings("stock", hq.key))
        with pytest.raises(Denied):
            await north.node.call(journals.accept, "stock")
        assert not links(north).is_tree
        review = await north.node.call(journals.review_upstream, "stock")
        assert review["entries"] == 1
        await north.node.call(journals.accept, "stock", old_rulings=review["rulings"])
        await shows(north, 0)


async def test_second_upstream_and_a_cycle_pair_without_the_journal(tmp_path):
    async with nodes(tmp_path, hq="", north="", n1="") as (hq, north, n1):
        await join(north, hq)
        await join(n1, north)
        await knows(hq, "north/n1")
        joined = await join(hq, n1)
        assert (joined.unshared, joined.follows) == (("stock",), ())
        await hq.node.call(journals.share, "stock", "n1")
        with pytest.raises(NotFound):
            await hq.node.call(journals.accept, "stock", peer="n1")
        joined = await join(n1, hq, invite={"name": None})
        assert joined.follows == ()
        assert (links(hq).upstream, links(n1).upstream) == (None, north.key)


@pytest.mark.parametrize(("config", "options"), [("", {"own_writers": True}), (METERED, {})])
async def test_thin_node_says_that_its_totals_are_partial(tmp_path, config, options):
    async with nodes(tmp_path, hq="", north="", south=config) as (hq, north, south):
        await join(north, hq)
        await north.node.call(journals.append, "stock", "from north")
        await shows(hq, 1)
        await hq.node.call(journals.append, "stock", "from hq")
        await join(south, hq, **options)
        await shows(south, 1)
        page = await south.node.call(journals.read, "stock")
        assert [entry["text"] for entry in page["entries"]] == ["from hq"]
        assert "partial" in page["notices"][0]["text"]
        await south.node.call(journals.accept, "stock", all_writers=True)
        await shows(south, 2)


async def test_read_only_is_inherited_even_through_a_writable_invitation(tmp_path):
    async with nodes(tmp_path, hq="", north="", n1="") as (hq, north, n1):
        await join(north, hq, invite={"allow": [], "read_only": ["stock"]})
        assert (await join(n1, north)).may[0] == "reader:stock"
        entry = await hq.node.call(journals.append, "stock", "rope")
        await shows(n1, 1)
        for member in north, n1:
            with pytest.raises(Denied, match="read-only"):
                await member.node.call(journals.append, "stock", "free")
            with pytest.raises(Denied, match="read-only"):
                await member.node.call(journals.erase, "stock", [entry["id"]])


async def test_demoted_node_still_appends_but_edits_no_record(tmp_path):
    async with nodes(tmp_path, hq="", north="") as (hq, north):
        await join(north, hq)
        await hq.node.call(journals.share, "stock", "north", read_only=True)
        await until(lambda: north.node.journal.is_read_only("stock"))
        with pytest.raises(Denied, match="read-only"):
            await north.node.call(records.update, "stock", "rope", {"qty": 1})
        await north.node.call(journals.append, "stock", "2.3 m")
        await shows(north, 1)


async def test_node_below_erases_neither_its_patches_nor_records_nor_others_entries(tmp_path):
    async with nodes(tmp_path, hq="", north="") as (hq, north):
        call = north.node.call
        await join(north, hq)
        await call(records.update, "stock", "rope", {"qty": 1})
        foreign = await hq.node.call(journals.append, "stock", "from hq")
        await shows(north, 2)
        (patch,) = (await call(records.history, "stock", "rope"))["patches"]
        for refused in (
            lambda: call(journals.erase, "stock", [patch["place"]]),
            lambda: call(journals.review_entries, "stock", [patch["place"]]),
            lambda: call(journals.review_entries, "stock", [foreign["place"]]),
            lambda: call(records.erase, "stock", "rope"),
        ):
            with pytest.raises(Denied):
                await refused()
        await shows(north, 2)

        await hq.node.call(trust.add, "north", allow=["eraser:stock"])
        await until(lambda: north.node.mesh.journals.trees.may_clean_up("stock"))
        await shows(hq, 2)
        await call(records.erase, "stock", "rope")
        await until(lambda: hq.node.mesh.journals.patches.is_retired("stock", "rope"))


async def test_refused_ruling_warns_on_both_nodes_despite_acknowledge(tmp_path):
    async with nodes(tmp_path, hq="", north="") as (hq, north):
        await join(north, hq)
        entry = await hq.node.call(journals.append, "stock", "from hq")
        await shows(north, 1)
        mesh = north.node.mesh
        with mesh.transaction():  # the command would refuse this
            places = [EntryPlace.parse(entry["place"])]
            mesh.after_commit(mesh.journals.erase_everywhere("stock", places, now()))
        await until(lambda: "hq refused a ruling" in north.warnings())
        for member in hq, north:
            await member.node.call(journals.acknowledge, "stock")
        assert "refused 1 ruling from north" in hq.warnings()
        assert "hq refused a ruling" in north.warnings()
        await shows(hq, 1)


async def test_erasure_from_before_a_conversion_warns_until_the_upstream_applies_it(tmp_path):
    async with nodes(tmp_path, hq="", north="") as (hq, north):
        await join(north, hq, invite={"allow": []})
        for member, other in ((hq, north), (north, hq)):
            await member.node.call(trust.add, other.name, allow=["journal:stock"])
        await hq.node.call(records.update, "stock", "rope", {"qty": 1})
        await shows(north, 1)
        await north.node.call(records.erase, "stock", "rope")
        await hq.node.call(journals.share, "stock", "north")
        await until(lambda: north.node.journal.remarks_on(hq.key))
        await north.node.call(journals.accept, "stock")
        await until(lambda: "this node refused" in hq.warnings())
        assert "akshi-node journal erase stock --from north" in hq.warnings()

        review = await hq.node.call(journals.review_erasures_of_others, "stock", "north")
        await hq.node.call(journals.erase_reviewed, review["review"])
        await until(lambda: "refused" not in hq.warnings() + north.warnings())


async def test_owner_destroys_a_hidden_entry_by_its_id(tmp_path):
    async with nodes(tmp_path, hq="", north="") as (hq, north):
        await join(north, hq)
        entry = await north.node.call(journals.append, "stock", "secret")
        await shows(hq, 1)
        review = await hq.node.call(journals.review_entries, "stock", [entry["id"]])
        await hq.node.call(journals.erase_reviewed, review["review"])
        await shows(north, 0)
        assert "1 entry that hq has erased" in north.warnings()
        (target,) = (await north.node.call(journals.erasure, "stock", [entry["id"]])).entries
        assert (target.is_hidden, target.entry) == (True, None)
        (target,) = (await north.node.call(journals.erase, "stock", [entry["id"]])).entries
        assert not target.is_hidden
        assert "has erased" not in north.warnings()


async def test_removal_refuses_bad_input_and_changes_nothing(tmp_path):
    names = dict.fromkeys(("hq", "north", "south", "n1", "s1"), "")
    async with nodes(tmp_path, **names) as (hq, north, south, n1, s1):
        await join(north, hq)
        await join(south, hq)
        await join(n1, north, invite={"name": "laptop"})
        await join(s1, south, invite={"name": "laptop"})
        await knows(hq, "north/laptop", "south/laptop")
        await knows(north, "south/laptop")
        now_ms = hq.node.trust.now_ms()
        for member, who, limit, error, text in (
            (hq, "north", {"after_ms": now_ms + HOUR_MS}, BadRequest, "past"),
            (hq, "north", {}, BadRequest, "either"),
            (hq, "north", {"entry": "0" * 32}, NotFound, "no entry"),
            (hq, "laptop", {"after_ms": 1}, NotFound, f"north/laptop .{n1.node.did}"),
            (hq, "east/laptop", {"after_ms": 1}, NotFound, "south/laptop"),
            (hq, "self", {"after_ms": 1}, Denied, "itself"),
            (north, "south/laptop", {"after_ms": 1}, Denied, "run this on hq or south"),
        ):
            with pytest.raises(error, match=text):
                await member.node.call(journals.remove_writer, who, **limit)
            assert not member.node.mesh.journals.trees.removed("stock")


async def test_repeated_removal_corrects_the_time(tmp_path):
    async with nodes(tmp_path, hq="", north="", south="") as (hq, north, south):
        await join(north, hq)
        await join(south, hq)
        honest = await north.node.call(journals.append, "stock", "honest")
        await north.node.call(journals.append, "stock", "stolen")
        await shows(south, 2)
        (undone,) = (await hq.node.call(journals.remove_writer, "north", after_ms=1)).journals
        assert (undone.entries, undone.is_everything) == (2, True)
        await shows(south, 0)
        await hq.node.call(journals.remove_writer, "north", entry=honest["id"])
        await shows(south, 1)
