"""A link carries a limited number of journals. One more is refused, or else reported."""

import pytest
import trio.testing

from akshi_mesh.api.errors import Denied
from akshi_mesh.cli.peer_rows import describe_peer
from akshi_mesh.features.journal import operations as journals
from akshi_mesh.features.trust import operations as trust
from sync.journal.entry import EntryPlace
from sync.journal.messages import NAMES_MAX
from tests.akshi_mesh.features.files.linked_nodes import JOURNAL, nodes, until

pytestmark = pytest.mark.slow("processes")

FILLERS = [f"journal:j{number:03}" for number in range(NAMES_MAX - 1)]  # these sort before JOURNAL


def synced(asker, other):
    return asker.node.mesh.journals.confirmations.ever_shared(JOURNAL) == {other.key}


def state(asker):
    (peer,) = asker.node.node.peers.all()
    return describe_peer(peer)


async def fill(ann, bob):
    await ann.link(bob)
    ann.node.trust.add(str(bob.node.did), allow=FILLERS)
    bob.node.trust.add(str(ann.node.did), allow=FILLERS)
    peers = ann.node.mesh.journals.peers
    await until(lambda: len(peers.shared_with(bob.key)) == NAMES_MAX)
    await until(lambda: synced(ann, bob) and synced(bob, ann))


async def deliver(writer, journal, reader):
    entry = await writer.node.call(journals.append, journal, "text")
    places = [EntryPlace.parse(entry["place"])]
    return await writer.node.journal.delivery.wait(journal, places, reader.name, wait_s=30)


async def test_share_beyond_the_limit_is_refused_and_changes_nothing(tmp_path):
    async with nodes(tmp_path, ann="", bob="") as (ann, bob):
        await fill(ann, bob)
        sharing = ann.node.journal.sharing
        sharing.share(JOURNAL, "bob")  # it is one of them already
        ann.node.trust.add(str(bob.node.did), approves=True)
        before = ann.node.trust.store
        with pytest.raises(Denied, match="128 journals"):
            sharing.share("a", "bob")
        with pytest.raises(Denied, match="128 journals"):
            sharing.share_with_devices("a")
        assert ann.node.trust.store == before


@pytest.mark.parametrize("right", ["journal:a", "reader:a"])
async def test_trust_add_beyond_the_limit_is_refused_and_changes_nothing(tmp_path, right):
    async with nodes(tmp_path, ann="", bob="") as (ann, bob):
        await fill(ann, bob)
        await ann.node.call(trust.add, "bob", allow=[FILLERS[0], "a2a:clerk"])
        before = ann.node.trust.store
        with pytest.raises(Denied, match="128 journals"):
            await ann.node.call(trust.add, "bob", allow=[right])
        assert ann.node.trust.store == before


async def test_permission_beyond_the_limit_stops_no_other_journal_and_is_reported(tmp_path):
    async with nodes(tmp_path, ann="", bob="") as (ann, bob):
        await fill(ann, bob)
        bob.node.trust.add(str(ann.node.did), allow=["journal:a"])
        ann.node.trust.add(str(bob.node.did), allow=["journal:a"])
        await trio.testing.wait_all_tasks_blocked()
        assert JOURNAL in ann.node.mesh.journals.peers.shared_with(bob.key)
        assert await deliver(ann, JOURNAL, bob)
        with pytest.raises(Denied, match="128 journals"):
            await deliver(ann, "a", bob)
        for member in (ann, bob):
            assert "up to date" not in state(member)
            assert "'a' does not sync" in state(member)


async def test_journals_that_the_peer_lists_come_first(tmp_path):
    async with nodes(tmp_path, ann="", bob="") as (ann, bob):
        bob.node.trust.add(str(ann.node.did), allow=[*FILLERS, "journal:a"])
        await ann.link(bob)
        await until(lambda: JOURNAL in ann.node.mesh.journals.peers.shared_with(bob.key))
        assert await deliver(ann, JOURNAL, bob)


async def test_journal_that_a_full_peer_does_not_list_is_reported(tmp_path):
    async with nodes(tmp_path, ann="", bob="") as (ann, bob):
        await fill(ann, bob)
        ann.node.trust.remove_right("bob", FILLERS[0])
        ann.node.trust.add(str(bob.node.did), allow=["journal:a"])
        assert "'a' does not sync" in state(ann)
