"""A branch knows that its upstream has ended a share. Spec: docs/spec/trees.md §1."""

import pytest

from sync.errors import JournalError
from sync.journal import messages
from sync.journal.messages import Names, Received
from sync.journal.terms import Mark
from tests.sync.journal.trees import Tree


class NewTree(Tree):
    """All nodes have the feature, except those in `old`."""

    old = ()

    def restart(self, node):
        super().restart(node)
        node.engine.cut_off.understands.fill(lambda peer: peer not in self.old)

    def share(self, above, below, *, is_shared):
        (above.policy.barred.discard if is_shared else above.policy.barred.add)((below.id, "notes"))
        self.changed(above)
        self.settle(1)

    def cut_off(self):
        return {
            node.name: marks
            for node in self.nodes
            if (marks := node.store.differences.cut_off_marks(node.policy.upstream, "notes"))
        }


@pytest.fixture
def tree():
    return NewTree()


BRANCH = {"north": Mark.ENDED, "n1": Mark.CUT_OFF}


def test_every_level_of_the_branch_knows_until_the_journal_is_shared_again(tree):
    tree.invite(tree.n1, tree.extra)
    tree.share(tree.hq, tree.north, is_shared=False)
    assert tree.cut_off() == BRANCH | {"extra": Mark.CUT_OFF}
    tree.settle(60)
    assert tree.cut_off() == BRANCH | {"extra": Mark.CUT_OFF}
    assert tree.north.engine.peers.ended(tree.hq.id) == ["notes"]
    tree.share(tree.hq, tree.north, is_shared=True)
    assert tree.cut_off() == {}
    assert tree.north.engine.peers.ended(tree.hq.id) == []


def test_it_survives_restarts_and_reaches_a_laptop_that_was_away(tree):
    tree.cut(tree.north, tree.n1)
    tree.share(tree.hq, tree.north, is_shared=False)
    tree.cut(tree.hq, tree.north)
    tree.restart(tree.north)
    tree.connect(tree.north, tree.n1)
    tree.settle(30)
    tree.cut(tree.north, tree.n1)
    tree.restart(tree.n1)
    assert tree.cut_off() == BRANCH


def test_a_node_that_joins_a_cut_off_branch_learns_it(tree):
    tree.share(tree.hq, tree.north, is_shared=False)
    tree.pair(tree.north, tree.extra)
    assert tree.cut_off() == BRANCH
    tree.invite(tree.north, tree.extra)
    tree.settle(30)
    assert tree.cut_off() == BRANCH | {"extra": Mark.CUT_OFF}


def test_an_upstream_that_is_only_away_cuts_nothing_off(tree):
    tree.cut(tree.hq, tree.north)
    tree.settle(60)
    assert tree.cut_off() == {}


def test_a_depot_that_becomes_the_top_ends_the_notice_below_it(tree):
    tree.share(tree.hq, tree.north, is_shared=False)
    tree.north.policy.upstream = None
    tree.changed(tree.north)
    tree.settle(1)
    assert tree.cut_off() == {}


def test_a_node_without_the_feature_is_not_sent_the_field(tree):
    tree.old = [tree.n1.id]
    tree.share(tree.hq, tree.north, is_shared=False)
    assert not tree.n1.engine.sharing.links[tree.north.id].their_terms.cut_off


def test_a_reader_stays_a_reader_while_it_is_cut_off(tree):
    tree.hq.policy.readers.add(tree.north.id)
    tree.changed(tree.hq)
    tree.settle(30)
    tree.share(tree.hq, tree.north, is_shared=False)
    tree.settle(60)
    assert tree.north.engine.trees.is_read_only("notes")
    assert tree.n1.engine.trees.is_read_only("notes")


def test_only_an_upstream_can_say_that_a_branch_is_cut_off(tree):
    body = messages.encode(Names(("notes",), cut_off=("notes",)))
    tree.perform(tree.north, tree.north.handle(Received(tree.n1.id, body), tree.now))
    assert not tree.north.store.differences.cut_off_marks(tree.n1.id, "notes")
    assert tree.cut_off() == {}


def test_the_field_may_only_name_listed_journals():
    body = messages.encode(Names(("notes",), cut_off=("notes",))).replace(b"notes", b"other", 1)
    with pytest.raises(JournalError, match="cut_off"):
        messages.parse(body)
