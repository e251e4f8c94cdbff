"""Where a ruling's power ends: at peers, agents and owners. Spec: docs/spec/trees.md §3, §4, §6."""

import pytest

from identity.attestation import attest
from sync.journal.tree.rulings import EntryErasure, NodeCut
from tests.sync.journal.trees import Tree
from tests.sync.journal_mesh import NETWORK

HOUR_MS = 3_600_000
CID = "bafkreihdwdcefgh4dqkjv67uzcmw7ojee6xedzdetojuzjevtenxquvyku"


@pytest.fixture
def tree():
    return Tree()


def test_a_laptop_cannot_rule_on_its_depots_peer_that_it_delivered_first(tree):
    tree.pair(tree.n1, tree.extra)
    place = tree.add(tree.extra, "patch", record="r")
    tree.settle(60)
    tree.pair(tree.north, tree.extra)
    tree.rule(tree.n1, EntryErasure(place), NodeCut(tree.extra.id, {}))
    tree.assert_shown(["patch"], tree.north, tree.hq)
    assert tree.north.engine.trees.refused("notes") == {tree.n1.id: 2}


def test_a_cut_covers_the_later_entries_of_the_removed_nodes_agent(tree):
    laptop = tree.n1
    agent = tree.extra
    now_ms = tree.now.wall_ms
    attestation = attest(
        laptop.key,
        agent.key,
        name="agent",
        wasm_cid=CID,
        capabilities=(),
        network=NETWORK,
        nonce=bytes(16),
        issued_ms=now_ms,
        until_ms=now_ms + HOUR_MS,
    )
    laptop.keys[agent.id] = agent.author
    with laptop.database.transaction():
        laptop.engine.introduce(agent.id, node=laptop.id, attestation=attestation)
    tree.append(laptop, ["honest"], author=agent.id)
    at_ms = tree.moment()
    tree.append(laptop, ["forged"], author=agent.id)
    tree.assert_shown(["honest", "forged"])
    tree.remove(tree.north, laptop, at_ms)
    tree.assert_shown(["honest"], tree.hq, tree.north, tree.s1)


def test_a_copy_that_its_owner_destroyed_does_not_return_when_the_ruling_is_cut(tree):
    place = tree.add(tree.n1, "secret", record="r")
    at_ms = tree.moment()
    tree.clean_up(tree.hq, "r")
    tree.do(tree.north, lambda engine: engine.destroy_hidden("notes", [place], tree.now))
    tree.remove(tree.north, tree.hq, at_ms, seconds=60)
    tree.assert_shown(["secret"], tree.n1)
    tree.assert_has(tree.north, [], erased=1)
    (line,) = tree.north.engine.trees.view.history("notes", "r")
    assert tree.north.store.bin.entry(line.place) is None


def test_withdrawing_consent_stops_the_timer_of_a_hidden_copy(tree):
    tree.n1.policy.erasers.add(tree.north.id)
    tree.n1.policy.undo_ms = HOUR_MS
    tree.changed(tree.n1)
    place = tree.add(tree.n1, "patch", record="r")
    tree.clean_up(tree.hq, "r")
    assert tree.n1.engine.trees.destroys_in_ms("notes")
    tree.n1.policy.erasers.clear()
    tree.changed(tree.n1)
    tree.pass_time(3_601)
    assert "n1" in tree.holding(place)
