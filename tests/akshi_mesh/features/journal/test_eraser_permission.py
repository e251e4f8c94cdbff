"""Only the owner's entry for one node, and for one journal, makes that node an eraser."""

from dataclasses import replace

import pytest

from identity.trust import Right, TrustStore
from tests.akshi_mesh.features.journal.trio_of_nodes import Trio

ERASER = "eraser:notes"


def test_own_device_with_every_other_permission_is_not_an_eraser(tmp_path, monkeypatch):
    mesh = Trio(tmp_path)
    node, peer, _ = mesh.nodes
    mesh.give(node, peer, "journal:*", "writers:notes", "keeper:*", "eraser:other", approves=True)
    mesh.share_with_devices(node, "notes")
    trust = mesh.trust[node]
    with_grant = replace(trust.lookup(peer.id), rights=frozenset([Right.parse(ERASER)]))
    monkeypatch.setattr(trust, "lookup", lambda _key: with_grant)
    assert not node.policy.is_eraser("notes", peer.id)


@pytest.mark.parametrize("end", ["expires", "is blocked"])
def test_permission_ends_with_the_trust(tmp_path, end):
    mesh = Trio(tmp_path)
    node, peer, other = mesh.nodes
    mesh.give(node, peer, "writers:notes")
    mesh.give(node, peer, ERASER)
    store = mesh.trust[node].store
    assert TrustStore.from_json(store.to_json()) == store
    assert node.policy.is_eraser("notes", peer.id)
    assert not node.policy.is_eraser("notes", other.id)
    if end == "expires":
        mesh.change(node, store.add(peer.id, until_ms=mesh.now.wall_ms))
    else:
        node.policy.is_barred_device = lambda _key: True
    assert not node.policy.is_eraser("notes", peer.id)
