"""A neighbor tells the signer of an erasure when its branch will destroy the hidden copies."""

import pytest

from sync.journal.tree import forecast
from sync.journal.tree.links import UNDO_MS_DEFAULT
from tests.sync.journal.trees import Tree

UNDO_S = UNDO_MS_DEFAULT // 1_000


@pytest.fixture
def tree():
    return Tree()


def erased(tree, author, record="r"):
    place = tree.add(author, "patch", record=record)
    tree.clean_up(tree.hq, record)
    return place


def outlook(tree, place, peer):
    return tree.hq.engine.confirmations.outlook("notes", [place], peer.id)


def test_the_authors_branch_needs_an_owner_and_another_branch_gives_its_time(tree):
    place = erased(tree, tree.n1)
    assert outlook(tree, place, tree.north).needs_owner
    south = outlook(tree, place, tree.south)
    assert (south.is_complete, south.needs_owner) == (True, False)
    assert UNDO_S - 60 < south.wait_s <= UNDO_S


def test_the_time_is_that_of_the_last_node_in_the_branch(tree):
    tree.s1.policy.undo_ms = 2 * UNDO_MS_DEFAULT
    tree.changed(tree.s1)
    place = erased(tree, tree.hq)
    tree.pass_time(1_000)
    assert 2 * UNDO_S - 1_100 < outlook(tree, place, tree.south).wait_s < 2 * UNDO_S - 1_000


def test_a_laptop_that_keeps_copies_forever_needs_its_owner(tree):
    tree.s1.policy.undo_ms = None
    tree.changed(tree.s1)
    place = erased(tree, tree.hq)
    assert outlook(tree, place, tree.south).needs_owner
    tree.do(tree.s1, lambda engine: engine.destroy_hidden("notes", [place], tree.now), seconds=60)
    assert outlook(tree, place, tree.south)[1:] == (True, False)


def test_no_time_is_promised_for_a_laptop_that_is_offline(tree):
    place = tree.add(tree.hq, "patch", record="r")
    tree.cut(tree.south, tree.s1)
    tree.clean_up(tree.hq, "r")
    assert outlook(tree, place, tree.south)[1:] == (False, False)
    tree.link(tree.south, tree.s1)
    tree.settle(30)
    assert outlook(tree, place, tree.south).is_complete


def test_a_copy_that_needs_an_owner_holds_up_only_later_erasures(tree):
    places = [erased(tree, node, node.name) for node in (tree.hq, tree.n1, tree.s1)]
    found = [outlook(tree, place, tree.north).needs_owner for place in places]
    assert found == [False, True, True]


def test_a_depot_that_withdraws_its_consent_needs_its_owner_again(tree):
    tree.n1.policy.erasers.add(tree.north.id)
    tree.changed(tree.n1)
    place = erased(tree, tree.n1)
    tree.do(tree.north, lambda engine: engine.destroy_hidden("notes", [place], tree.now))
    assert outlook(tree, place, tree.north)[1:] == (True, False)
    tree.n1.policy.erasers.clear()
    tree.changed(tree.n1)
    tree.settle(60)
    assert outlook(tree, place, tree.north).needs_owner


def test_a_long_search_continues_in_later_answers(tree, monkeypatch):
    monkeypatch.setattr(forecast, "SCAN_MAX", 2)
    places = [erased(tree, tree.hq, str(number)) for number in range(5)]
    tree.restart(tree.south)
    log = tree.south.store.log(
        tree.hq.store.tombstones.source_of("notes", places[0], tree.hq.id).log
    )
    timed = [tree.south.engine.trees.forecast(log).timed for _ in range(3)]
    assert timed[0] < timed[1] < timed[2] == log.size
