"""Moves, and read-only journals around them, between whole nodes in the test's event loop."""

from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from akshi_mesh.api.errors import BadRequest, Denied
from akshi_mesh.features.invite import journal_rights
from akshi_mesh.features.invite import operations as invitations
from akshi_mesh.features.invite.invitation import Invitation
from akshi_mesh.features.journal import moves
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.records import operations as records
from akshi_mesh.features.trust import operations as trust
from identity.errors import IdentityError
from identity.trust import Right
from tests.akshi_mesh.features.files.linked_nodes import WAIT_S, nodes, until
from tests.akshi_mesh.features.invite.world import HOUR_MS
from tests.akshi_mesh.features.journal.sites import join, links, shows

pytestmark = pytest.mark.slow("processes")

SHARED = {"allow": ["journal:stock"], "read_only": ["catalog"]}
READS = {"allow": [], "read_only": ["stock"]}


@pytest.fixture(autouse=True)
def _patient_join(monkeypatch):
    monkeypatch.setattr(journal_rights, "NAMES_WAIT_S", WAIT_S)


def trees(member):
    return member.node.mesh.journals.trees


async def has_terms(member, journal, *pairs):
    """Wait until both nodes of each pair have named each other, as far as `member` knows."""

    def is_known(above, below):
        known = trees(member).move_planner(journal).facts.nodes
        has_both = known.terms(above.key, below.key) and known.terms(below.key, above.key)
        return has_both and known.row(below.key).inviter == above.key

    await until(lambda: all(is_known(*pair) for pair in pairs))


@asynccontextmanager
async def districts(path):
    async with nodes(path, hq="", north="", south="", n2="") as members:
        hq, north, south, n2 = members
        await join(north, hq, invite=SHARED)
        await join(south, hq, invite=SHARED)
        await join(n2, north, invite=SHARED | {"allow": ["journal:stock", "journal:patients"]})
        for member in members:
            for journal in ("stock", "catalog"):
                await has_terms(member, journal, (hq, north), (hq, south), (north, n2))
        await has_terms(n2, "patients", (north, n2))
        yield members


async def consent(signer, node, new):
    allowed = await signer.node.call(journals.allow_move, str(node.node.did), to=str(new.node.did))
    for journal in allowed.journals:
        await until(lambda name=journal: trees(new).state(name).moves.is_allowed(node.key, new.key))
    return allowed


async def invite(inviter, **options):
    until_ms = inviter.node.trust.now_ms() + HOUR_MS
    options = SHARED | {"name": "n2", "move": "north/n2"} | options
    return (await inviter.node.call(invitations.make, until_ms=until_ms, **options)).line


async def test_a_move_brings_unsent_work_and_leaves_private_journals_behind(tmp_path):
    async with districts(tmp_path) as (hq, north, south, n2):
        await north.node.call(trust.remove, "n2")
        await until(lambda: north.key not in n2.node.mesh.journals.sharing.links)
        await n2.node.call(journals.append, "stock", "unsent")
        await n2.node.call(journals.append, "patients", "Ann")
        allowed = await consent(hq, n2, south)
        assert (allowed.journals, allowed.read_only) == (("catalog", "stock"), ("catalog",))

        joined = await n2.node.call(invitations.join, await invite(south), name="south", move=True)
        assert sorted(joined.follows) == ["catalog", "stock"]
        (note,) = joined.notes
        assert "'patients' stays with north, and has 1 unsent entry" in note
        await until(lambda: trees(hq).view.path_of("stock", n2.key) == "south/n2")
        await shows(north, 1)
        await north.node.call(journals.append, "stock", "from north")
        await shows(n2, 2)
        assert "patients" not in south.node.mesh.journals.store.journals()
        with pytest.raises(Denied, match="south shared it read-only"):
            await n2.node.call(journals.append, "catalog", "free")


async def test_a_move_that_is_refused_changes_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr(moves, "CONSENT_WAIT_S", 0)
    async with districts(tmp_path) as (hq, north, south, n2):
        before = [member.node.trust.store for member in (south, n2)]
        with pytest.raises(Denied, match="no consent") as refusal:
            await invite(south)
        assert f"on north, run: akshi-node trust move {n2.node.did}" in refusal.value.hint
        with pytest.raises(Denied, match="only north"):
            await consent(south, n2, south)
        with pytest.raises(Denied, match="it has invited north/n2") as refusal:
            await consent(hq, north, south)
        assert f"akshi-node trust move north/n2 --to {south.node.did}" in refusal.value.hint
        await consent(north, n2, south)
        with pytest.raises(Denied, match="may only read"):
            await invite(south, allow=["journal:catalog"], read_only=[])
        with pytest.raises(BadRequest):
            await invite(south, allow=["journal:other"], read_only=[])
        line = await invite(south)
        with pytest.raises(Denied, match="moves the node"):
            await n2.node.call(invitations.join, line)
        with pytest.raises(Denied, match="other nodes follow"):
            await north.node.call(invitations.join, line, move=True)
        greedy = replace(
            Invitation.parse(line), rights=(Right("journal", "patients"),), moves=("patients",)
        )
        with pytest.raises(Denied, match="does not know"):
            await n2.node.call(invitations.join, str(greedy), move=True)
        (key,) = (bytes.fromhex(row.id) for row in south.node.invite.listed() if not row.peer)
        assert "moves another node" in south.node.invite.why_not(north.key, key)

        await north.node.call(journals.share, "stock", "n2", read_only=True)
        await until(lambda: not trees(south).move_planner("stock").may_write(n2.key))
        assert "may only read" in south.node.invite.why_not(n2.key, key)

        await hq.node.call(journals.remove_writer, "north/n2", after_ms=hq.node.trust.now_ms() - 1)
        await until(lambda: trees(south).is_removed("stock", n2.key))
        with pytest.raises(Denied, match="did not accept"):
            await n2.node.call(invitations.join, line, move=True)
        assert [south.node.trust.store, n2.node.trust.store] == before


async def test_removal_by_the_new_inviter_also_ends_the_journals_that_stayed_behind(tmp_path):
    async with districts(tmp_path) as (hq, north, south, n2):
        old = await n2.node.call(journals.append, "stock", "old")
        await shows(hq, 1)
        await consent(hq, n2, south)
        await n2.node.call(invitations.join, await invite(south), name="south", move=True)
        await until(lambda: n2.key in trees(north).state("stock").departed)
        assert "has moved to south" in north.node.journal.remarks_on(n2.key)[0]
        await n2.node.call(journals.append, "patients", "Ann")
        await shows(north, 1, "patients")
        with pytest.raises(Denied, match="before it moved"):
            await south.node.call(journals.review_entries, "stock", [old["place"]])

        removal = await south.node.call(journals.remove_writer, "n2", after_ms=1)
        assert [undone.journal for undone in removal.journals if undone.spares_earlier]
        await until(lambda: not north.node.trust.is_trusted(n2.key))


async def test_a_used_invitation_does_not_move_a_node_again(tmp_path):
    async with districts(tmp_path) as (hq, north, south, n2):
        await consent(hq, n2, south)
        line = await invite(south)
        await n2.node.call(invitations.join, line, name="south", move=True)
        for journal in ("stock", "catalog"):
            await has_terms(hq, journal, (south, n2))
            await has_terms(north, journal, (south, n2))
        (key,) = (bytes.fromhex(row.id) for row in south.node.invite.listed() if row.name == "n2")
        assert south.node.invite.why_not(n2.key, key) is None  # a retry

        await consent(hq, n2, north)
        await n2.node.call(invitations.join, await invite(north, move="n2", name=None), move=True)
        for journal in ("stock", "catalog"):
            await has_terms(south, journal, (north, n2))
        assert "no consent" in south.node.invite.why_not(n2.key, key)


@pytest.mark.job("extended")
async def test_a_moved_laptop_follows_a_handover_of_what_stayed_behind(tmp_path):
    async def followers():
        state = await north.node.call(journals.handover_state, ["patients"], "south")
        return state["followers"]

    async with districts(tmp_path) as (hq, north, south, n2):
        await consent(hq, n2, south)
        await n2.node.call(invitations.join, await invite(south), name="south", move=True)
        await north.node.call(journals.append, "patients", "Ann")
        await join(south, north, invite={"allow": []})
        await north.node.call(journals.hand_over, ["patients"], "south")
        await until(lambda: south.node.mesh.journals.peers.offered("patients").get(north.key))
        await south.node.call(journals.accept, "patients")
        for member in (north, south, n2):
            await has_terms(member, "patients", (south, north), (north, n2))
            await has_terms(member, "stock", (south, n2))
        assert await followers() == ["n2"]
        await consent(north, n2, south)

        private = {"move": "n2", "allow": ["journal:patients"], "read_only": []}
        with pytest.raises(IdentityError, match="belongs to"):
            await invite(south, name="hq", **private)
        await n2.node.call(invitations.join, await invite(south, name="n2", **private), move=True)
        assert links(n2, "patients").upstream == south.key
        await until(lambda: n2.key in trees(north).state("patients").departed)
        assert await followers() == []


async def test_a_reader_that_leaves_its_upstream_writes_only_after_taking_over(tmp_path):
    async with nodes(tmp_path, hq="", north="", n1="") as (hq, north, n1):
        await join(north, hq, invite=READS)
        await join(n1, north)
        await has_terms(n1, "stock", (hq, north), (north, n1))
        with pytest.raises(Denied, match="still follows hq"):
            await north.node.call(journals.take_over, "stock")
        await north.node.call(trust.remove, "hq")
        await until(lambda: trees(n1).read_only_links("stock") == [(None, north.key)])
        for member in (north, n1):
            with pytest.raises(Denied, match="read-only"):
                await member.node.call(journals.append, "stock", "free")
            with pytest.raises(Denied, match="read-only") as refusal:
                await member.node.call(records.update, "stock", "rope", {"cents": 0})
            assert refusal.value.hint.endswith("akshi-node journal take-over stock")

        await north.node.call(journals.take_over, "stock")
        await north.node.call(journals.append, "stock", "ours")
        await until(lambda: not trees(n1).is_read_only("stock"))
        await n1.node.call(journals.append, "stock", "mine")
        await shows(north, 2)


async def test_a_new_upstream_that_allows_writing_ends_read_only_for_good(tmp_path):
    async with nodes(tmp_path, old="", new="", n1="") as (old, new, n1):
        await join(n1, old, invite=READS)
        await has_terms(n1, "stock", (old, n1))
        await n1.node.call(trust.remove, "old")
        await join(n1, new)
        await until(lambda: links(n1).upstream == new.key and not trees(n1).is_read_only("stock"))
        await n1.node.call(trust.remove, "new")
        await n1.node.call(journals.append, "stock", "mine")


@pytest.mark.parametrize("is_reader_twice", [False, True])
async def test_the_hint_below_a_read_only_depot_leads_to_each_node_in_the_way(
    tmp_path, is_reader_twice
):
    async with nodes(tmp_path, hq="", north="", n1="") as (hq, north, n1):
        await join(north, hq, invite=READS)
        await join(n1, north, invite=READS if is_reader_twice else None)
        await has_terms(n1, "stock", (hq, north), (north, n1))
        with pytest.raises(Denied) as refusal:
            await n1.node.call(journals.append, "stock", "free")
        steps = [(hq, north), (north, n1)][: 1 + is_reader_twice]
        assert refusal.value.hint == "to allow writing, " + "; and ".join(
            f"on {above.name}, run: akshi-node journal share stock --with {below.node.did}"
            for above, below in steps
        )
        for above, below in reversed(steps):
            shared = await above.node.call(journals.share, "stock", str(below.node.did))
            assert ("on hq, run" in shared.note) == (above is north)
        await until(lambda: not trees(n1).is_read_only("stock"))
        await n1.node.call(journals.append, "stock", "mine")
        await shows(hq, 1)
