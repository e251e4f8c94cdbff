"""Read-only shares and shares with own devices. Uses real trust and engines, without links."""

from itertools import permutations

import pytest

from akshi_mesh.config.model import JournalConfig
from akshi_mesh.features.journal.device_shares import JOINED_MAX
from akshi_mesh.features.journal.shares import shares_by_journal
from sync.errors import JournalError
from sync.journal import messages
from sync.journal.messages import Names
from tests.akshi_mesh.features.journal.trio_of_nodes import Trio


@pytest.fixture
def mesh(tmp_path):
    return Trio(tmp_path)


@pytest.mark.parametrize("is_direct", [True, False])
def test_readers_entries_are_refused_from_any_node(mesh, is_direct):
    ada, bob, eve = mesh.nodes
    for node, other in permutations(mesh.nodes, 2):
        mesh.give(node, other, "reader:notes" if (node, other) == (ada, bob) else "journal:notes")
    mesh.connect(ada, bob if is_direct else eve)
    mesh.connect(bob, eve)
    for node, text in ((ada, "ada"), (bob, "bob"), (eve, "eve")):
        mesh.write(node, text)
    mesh.settle(30)
    assert sorted(ada.texts(mesh.now)) == ["ada", "eve"]
    assert sorted(bob.texts(mesh.now)) == sorted(eve.texts(mesh.now)) == ["ada", "bob", "eve"]
    assert bob.engine.peers.refusing("notes") == ([ada.id] if is_direct else [])


def test_both_kinds_of_share_count_for_labels_unless_the_scope_is_local(mesh):
    ada, bob, eve = mesh.nodes
    mesh.give(ada, bob, "reader:news", "reader:*")
    mesh.share_with_devices(ada, "notes")
    assert ada.policy.mesh_journals() == {"news", "notes"}
    assert not ada.policy.may_sync(bob.id, "notes"), "neither a wildcard nor an own device"
    mesh.give(ada, eve, approves=True)
    assert ada.policy.author_admitted("notes", eve.id)

    ada.policy.share([JournalConfig("news", "local"), JournalConfig("notes", "local")])
    assert not ada.policy.mesh_journals()
    assert not ada.policy.may_sync(bob.id, "news")
    assert not ada.policy.may_sync(eve.id, "notes")


@pytest.mark.parametrize("is_own", [True, False])
def test_device_journals_are_announced_only_to_own_devices(mesh, is_own):
    ada, bob, _ = mesh.nodes
    mesh.give(ada, bob, "journal:notes", approves=is_own)
    mesh.share_with_devices(ada, "notes")
    mesh.connect(ada, bob)
    mesh.settle()
    expected = {"notes"} if is_own else set()
    assert bob.engine.peers.offered_to_devices() == {ada.id: expected}


def test_node_joins_only_unused_journals_of_own_devices(mesh):
    ada, bob, _ = mesh.nodes
    mesh.connect(ada, bob)
    assert mesh.announce(ada, bob, "notes") == []
    mesh.give(bob, ada, approves=True)
    mesh.share_with_devices(bob, "left", is_shared=False)
    assert mesh.announce(ada, bob, "left", "notes", "used") == ["notes"]
    assert len(mesh.announce(ada, bob, *(f"j{number}" for number in range(100)))) == JOINED_MAX


def test_announcement_of_an_unlisted_journal_is_malformed():
    body = messages.encode(Names(("notes",), (), ("notes",))).replace(b"notes", b"other", 1)
    with pytest.raises(JournalError, match="for_devices"):
        messages.parse(body)


def test_listed_shares_agree_with_the_policy(mesh):
    ada, bob, eve = mesh.nodes
    mesh.give(ada, bob, "reader:*", "journal:both", "reader:both", "journal:kept")
    mesh.give(ada, eve, "journal:a*", "reader:news")
    scopes = {"all": "mesh", "kept": "local", "another": None}
    ada.policy.share([JournalConfig(name, scope) for name, scope in scopes.items()])
    store = mesh.trust[ada].store
    listed = shares_by_journal(store, (), scopes=scopes, now_ms=0, name_of=bytes.hex)
    assert set(listed) == {"all", "both", "news"}
    for journal in (*scopes, "both", "news"):
        assert {share["name"]: share["read_only"] for share in listed.get(journal, ())} == {
            node.id.hex(): not ada.policy.author_admitted(journal, node.id)
            for node in (bob, eve)
            if ada.policy.may_sync(node.id, journal)
        }
