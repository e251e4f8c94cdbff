"""A node that lies about who is where in a tree gains nothing. Spec: docs/spec/trees.md §3, §6."""

import pytest

from sync.journal.tree.rulings import Apply, EntryErasure, Naming, NodeCut
from tests.sync.journal.erasing import erasure_log
from tests.sync.journal.trees import Tree


@pytest.fixture
def tree():
    tree = Tree()
    for node in tree.nodes:
        node.policy.undo_ms = 3_600_000
    tree.changed(*tree.nodes)
    return tree


@pytest.mark.parametrize("is_cut", [True, False])
def test_removing_the_top_lets_no_laptop_rule_on_another(tree, is_cut):
    tree.invite(tree.north, tree.extra)
    tree.pair(tree.n1, tree.extra)
    if is_cut:
        tree.remove(tree.north, tree.hq, tree.moment())
    else:
        del tree.north.policy.peers[tree.hq.id]
        tree.north.policy.upstream = None
        tree.changed(tree.north)
    tree.cut(tree.north, tree.extra)
    place = tree.add(tree.extra, "patch", record="r")  # it reaches north through n1
    tree.rule(tree.n1, EntryErasure(place), NodeCut(tree.extra.id, {}))
    tree.assert_shown(["patch"], tree.north)
    assert not tree.north.engine.trees.is_removed("notes", tree.extra.id)


def test_the_top_cannot_destroy_an_entry_from_below_by_naming_its_author(tree):
    tree.pair(tree.n1, tree.extra)
    place = tree.add(tree.extra, "patch", record="r")
    tree.rule(tree.hq, Naming(tree.extra.id, "mine"))
    tree.clean_up(tree.hq, "r")
    tree.pass_time(3_601)
    assert {"north", "n1"} <= set(tree.holding(place))


def test_an_erasure_from_below_gains_no_power_when_its_link_ends(tree):
    tree.north.policy.erasers.add(tree.n1.id)
    tree.changed(tree.north)
    tree.pair(tree.n1, tree.extra)
    tree.add(tree.extra, "hello")
    place = tree.add(tree.hq, "patch", record="r")
    tree.link(tree.hq, tree.north, seconds=60)
    tree.rule(tree.extra, EntryErasure(place, "r"))
    tree.rule(tree.n1, Apply(erasure_log(tree.extra), 0, 1))
    assert "north" in tree.holding(place)
    del tree.north.policy.peers[tree.n1.id]
    tree.north.policy.downstreams.clear()
    tree.north.policy.erasers = {tree.hq.id}
    tree.changed(tree.north)
    tree.pass_time(3_601)
    assert "north" in tree.holding(place)
