"""A laptop moves to another depot, in a tree of real engines. Spec: docs/spec/trees.md §7."""

import pytest

from sync.errors import JournalError, NotBelow
from sync.journal.tree import adoption, facts, move_plans
from sync.journal.tree.move_plans import MoveObstacle, MoveRefused
from sync.journal.tree.rulings import EntryErasure, MoveConsent, MoveDone, NodeCut, parse_ruling
from sync.journal.tree.trees import JournalTrees
from sync.storage import migrations
from tests.sync.journal.trees import Tree


@pytest.fixture
def tree():
    return Tree()


def planner(node):
    return node.engine.trees.move_planner("notes")


def consent(tree, signer, node, new):
    records = planner(signer).consent(node.id, new.id)
    tree.do(signer, lambda engine: engine.allow_move("notes", records, tree.now))


def join(tree, node, new):
    del node.policy.peers[node.policy.upstream]
    tree.invite(new, node)
    tree.settle(60)


def move(tree, signer=None):
    consent(tree, signer or tree.hq, tree.n1, tree.south)
    join(tree, tree.n1, tree.south)


def paths(tree, *nodes):
    return {node.engine.trees.view.path_of("notes", tree.n1.id) for node in nodes or tree.sites}


def obstacle(check, *arguments, **options):
    with pytest.raises(MoveRefused) as refusal:
        check(*arguments, **options)
    return refusal.value.obstacle, refusal.value.node


def others(tree):
    return tree.hq, tree.north, tree.south, tree.s1


@pytest.mark.parametrize("signer", ["hq", "north"])
def test_a_moved_laptop_brings_its_unsent_work_and_has_a_new_path(tree, signer):
    tree.add(tree.n1, "sent")
    tree.cut(tree.north, tree.n1)
    tree.add(tree.n1, "unsent")
    move(tree, getattr(tree, signer))
    tree.add(tree.north, "from north")
    tree.settle(30)
    tree.assert_shown(["sent", "unsent", "from north"])
    assert paths(tree) == {"south/n1"}
    assert tree.hq.engine.trees.refused("notes") == {}
    tree.assert_idle()


def test_the_old_inviter_accepts_relayed_entries_after_it_has_ended_its_trust(tree):
    move(tree)
    assert not tree.north.engine.trees.policy.may_sync(tree.n1.id, "notes")
    del tree.north.policy.peers[tree.n1.id]
    tree.north.policy.downstreams.clear()
    tree.restart(tree.north)
    tree.add(tree.n1, "later")
    tree.settle(30)
    tree.assert_shown(["later"])


def test_the_top_consents_while_the_old_inviter_is_offline(tree):
    tree.cut(tree.north, tree.hq)
    tree.cut(tree.north, tree.n1)
    move(tree)
    assert paths(tree, tree.hq, tree.south, tree.n1) == {"south/n1"}


def test_a_laptop_moves_back_only_with_a_new_consent(tree):
    move(tree)
    arrival = planner(tree.north).check_arrival
    assert obstacle(arrival, tree.n1.id, may_write=True)[0] is MoveObstacle.NO_CONSENT
    consent(tree, tree.south, tree.n1, tree.north)
    assert paths(tree, *others(tree)) == {"south/n1"}
    join(tree, tree.n1, tree.north)
    assert paths(tree) == {"north/n1"}
    join(tree, tree.n1, tree.south)  # the first consent is used up
    assert paths(tree, *others(tree)) == {"north/n1"}


def test_a_laptop_moves_up_and_down_again(tree):
    consent(tree, tree.hq, tree.n1, tree.hq)
    join(tree, tree.n1, tree.hq)
    assert paths(tree) == {"n1"}
    move(tree)
    stolen_at = tree.moment()
    tree.add(tree.n1, "stolen")
    assert tree.remove(tree.hq, tree.n1, stolen_at).is_request
    tree.assert_shown([], *others(tree))


@pytest.mark.parametrize("claim", ["nothing", "own consent", "the laptop's consent"])
def test_no_node_takes_a_laptop_without_consent(tree, claim):
    old = tree.add(tree.n1, "old")
    join(tree, tree.n1, tree.south)
    if signer := {"own consent": tree.south, "the laptop's consent": tree.n1}.get(claim):
        sources = (tree.north, signer)
        tree.rule(signer, *(MoveConsent(tree.n1.id, 1, by.id, tree.south.id, {}) for by in sources))
    tree.rule(tree.south, MoveDone(tree.n1.id, 1, "n1"), EntryErasure(old))
    assert paths(tree, tree.hq, tree.north) == {"north/n1"}
    tree.assert_shown(["old"], tree.hq)


def test_a_consent_moves_no_laptop_that_has_not_joined(tree):
    consent(tree, tree.hq, tree.n1, tree.south)
    tree.rule(tree.south, MoveDone(tree.n1.id, 1, "n1"))
    assert paths(tree) == {"north/n1"}


def test_the_new_inviter_rules_only_on_what_follows_the_move(tree):
    old = tree.add(tree.n1, "old")
    move(tree)
    new = tree.add(tree.n1, "new")
    request = NodeCut(tree.n1.id, {}, after_ms=0)
    tree.rule(tree.south, EntryErasure(new), EntryErasure(old), NodeCut(tree.n1.id, {}), request)
    tree.assert_shown(["old"], tree.hq, tree.north)
    assert not tree.hq.engine.trees.is_removed("notes", tree.n1.id)


def test_a_cut_in_parts_keeps_the_earlier_entries_too(tree):
    tree.add(tree.n1, "old")
    move(tree)
    parts = [NodeCut(tree.n1.id, {bytes([n]) * 16: 1}, part=n, parts=2) for n in (1, 2)]
    tree.rule(tree.south, *parts)
    tree.assert_shown(["old"], tree.hq)


def test_the_old_inviter_erases_only_what_precedes_the_move(tree):
    old = tree.add(tree.n1, "old")
    move(tree)
    new = tree.add(tree.n1, "new")
    tree.rule(tree.north, EntryErasure(old), EntryErasure(new))
    tree.assert_shown(["new"], tree.hq, tree.south)


def test_a_moved_laptop_erases_its_own_earlier_entry(tree):
    old = tree.add(tree.n1, "old")
    move(tree)
    tree.erase(tree.n1, old)
    tree.settle(30)
    tree.assert_shown([])


@pytest.mark.parametrize("logs_max", [1, 256])
def test_a_removal_by_the_new_inviter_keeps_the_earlier_entries(tree, monkeypatch, logs_max):
    monkeypatch.setattr(move_plans, "LOGS_MAX", logs_max)
    tree.add(tree.n1, "old")
    move(tree)
    tree.add(tree.n1, "stolen")
    assert tree.remove(tree.south, tree.n1, 0).spares_earlier
    tree.assert_shown(["old"], *others(tree))
    assert tree.hq.engine.trees.is_removed("notes", tree.n1.id)


def test_the_top_undoes_what_a_thief_wrote_before_and_after_a_move(tree):
    tree.add(tree.n1, "honest")
    stolen_at = tree.moment()
    tree.add(tree.n1, "stolen in the north")
    move(tree)
    tree.add(tree.n1, "stolen in the south")
    tree.remove(tree.hq, tree.n1, stolen_at)
    tree.assert_shown(["honest"], *others(tree))
    assert not tree.hq.engine.trees.state("notes").standing.requests()


def test_a_stolen_laptop_does_not_escape_a_removal_that_was_still_on_its_way(tree):
    tree.add(tree.n1, "honest")
    tree.cut(tree.north, tree.hq)
    tree.cut(tree.north, tree.n1)
    tree.remove(tree.north, tree.n1, tree.moment())
    move(tree)
    tree.add(tree.n1, "stolen")
    tree.assert_shown(["honest", "stolen"], tree.hq)
    tree.connect(tree.north, tree.hq)
    tree.settle(60)
    tree.assert_shown(["honest"], *others(tree))
    assert not tree.south.engine.trees.policy.may_sync(tree.n1.id, "notes")


def test_a_move_does_not_readmit_a_removed_key(tree):
    consent(tree, tree.hq, tree.n1, tree.south)
    tree.remove(tree.north, tree.n1, tree.moment())
    removed = (MoveObstacle.REMOVED, tree.n1.id)
    assert obstacle(planner(tree.hq).consent, tree.n1.id, tree.south.id) == removed
    assert obstacle(planner(tree.south).check_arrival, tree.n1.id, may_write=True) == removed
    join(tree, tree.n1, tree.south)
    tree.add(tree.n1, "stolen")
    tree.assert_shown([], *others(tree))


@pytest.mark.parametrize("reader", ["n1", "north"])
def test_a_reader_moves_only_as_a_reader(tree, reader):
    inviter = tree.north if reader == "n1" else tree.hq
    inviter.policy.readers.add(getattr(tree, reader).id)
    tree.changed(inviter)
    tree.settle(30)
    consent(tree, tree.north, tree.n1, tree.south)
    arrival = planner(tree.south).check_arrival
    assert obstacle(arrival, tree.n1.id, may_write=True)[0] is MoveObstacle.READER
    arrival(tree.n1.id, may_write=False)


def test_removing_a_stolen_top_undoes_its_move(tree):
    stolen_at = tree.moment()
    move(tree)
    tree.remove(tree.north, tree.hq, stolen_at)
    assert paths(tree, tree.north) == {"north/n1"}
    assert tree.n1.id in tree.north.engine.trees.links("notes").downstreams


@pytest.mark.parametrize("old", ["hq", "north", "south", "n1"])
def test_a_node_whose_names_have_no_terms_stops_a_move(monkeypatch, old):
    tree = Tree(is_linked=False)
    trees = getattr(tree, old).engine.trees
    monkeypatch.setattr(trees, "_terms_for", lambda *_: None)  # as release 0.12 signs them
    for above, below in ((tree.hq, tree.north), (tree.hq, tree.south), (tree.north, tree.n1)):
        tree.invite(above, below)
    tree.settle(30)
    refusal = obstacle(planner(tree.north).consent, tree.n1.id, tree.south.id)
    assert refusal == (MoveObstacle.TOO_OLD, getattr(tree, old).id)
    monkeypatch.setattr(trees, "_terms_for", JournalTrees._terms_for.__get__(trees))
    tree.restart(getattr(tree, old))
    tree.settle(30)
    assert planner(tree.north).consent(tree.n1.id, tree.south.id)


def test_a_node_off_both_paths_learns_of_a_move_after_its_upgrade(tree, monkeypatch):
    def parse_as_before(tag, text):
        if text.startswith("move"):
            raise JournalError("unknown ruling")
        return parse_ruling(tag, text)

    tree.cut(tree.south, tree.s1)
    move(tree)
    with monkeypatch.context() as patch:
        patch.setattr(adoption, "parse_ruling", parse_as_before)
        tree.connect(tree.south, tree.s1)
        tree.settle(30)
    assert paths(tree, tree.s1) == {"north/n1"}
    with tree.s1.database.transaction():
        migrations.STEPS[39](tree.s1.database)
    tree.restart(tree.s1)
    tree.settle(30)
    assert paths(tree, tree.s1) == {"south/n1"}
    assert tree.s1.engine.trees.view.malformed("notes") == 0


def test_a_consent_needs_an_entitled_signer_and_a_node_without_a_branch(tree):
    for signer, node, new, expected in (
        (tree.south, tree.n1, tree.south, MoveObstacle.NOT_ENTITLED),
        (tree.n1, tree.n1, tree.south, MoveObstacle.NOT_ENTITLED),
        (tree.hq, tree.n1, tree.north, MoveObstacle.ALREADY_THERE),
    ):
        assert obstacle(planner(signer).consent, node.id, new.id)[0] is expected
    refusal = obstacle(planner(tree.hq).consent, tree.north.id, tree.south.id)
    assert refusal == (MoveObstacle.HAS_BRANCH, tree.n1.id)


def test_a_flood_of_consents_is_bounded(tree, monkeypatch):
    monkeypatch.setattr(facts, "CUTS_MAX", 3)
    keys = (bytes([number]) * 32 for number in range(9))
    tree.rule(tree.north, *(MoveConsent(tree.n1.id, 1, tree.north.id, key, {}) for key in keys))
    assert len(tree.hq.engine.trees.state("notes").moves.allowed[tree.n1.id]) == 3


def test_the_new_inviter_has_no_say_over_what_the_old_link_delivered_after_the_consent(tree):
    consent(tree, tree.hq, tree.n1, tree.south)
    late = tree.add(tree.n1, "late")
    tree.cut(tree.north, tree.n1)
    unsent = tree.add(tree.n1, "unsent")
    join(tree, tree.n1, tree.south)
    removal = tree.south.engine.trees.plan_removal("notes", tree.n1.id, 0, tree.now.wall_ms)
    assert (removal.entries, removal.spares_earlier) == (1, True)
    tree.rule(tree.south, EntryErasure(late), EntryErasure(unsent))
    tree.assert_shown(["late"], tree.hq, tree.north)


def test_what_the_laptop_delivers_before_it_follows_belongs_to_the_new_inviter(tree):
    consent(tree, tree.hq, tree.n1, tree.south)
    tree.cut(tree.north, tree.n1)
    tree.add(tree.n1, "stolen")
    tree.pair(tree.south, tree.n1)  # `join` links first, and follows once it has the terms
    tree.settle(30)
    tree.assert_shown(["stolen"], tree.south)
    join(tree, tree.n1, tree.south)
    tree.remove(tree.south, tree.n1, 0)
    tree.assert_shown([], *others(tree))


@pytest.mark.parametrize("next_inviter", ["south", "s1"])
def test_a_second_move_gives_no_say_over_what_preceded_the_first(tree, next_inviter):
    old = tree.add(tree.n1, "old")
    move(tree)
    new = getattr(tree, next_inviter)
    tree.rule(tree.south, MoveConsent(tree.n1.id, 2, tree.south.id, new.id, {old.log: 99}))
    join(tree, tree.n1, new)
    tree.rule(new, MoveDone(tree.n1.id, 2, "n1"))
    tree.rule(tree.south, EntryErasure(old), NodeCut(tree.n1.id, {}))
    tree.assert_shown(["old"], tree.hq, tree.north)


def test_the_old_inviter_removes_a_stolen_laptop_that_has_moved(tree):
    tree.add(tree.n1, "honest")
    stolen_at = tree.moment()
    tree.add(tree.n1, "stolen in the north")
    move(tree)
    tree.add(tree.n1, "stolen in the south")
    assert tree.remove(tree.north, tree.n1, stolen_at).is_request
    tree.assert_shown(["honest"], *others(tree))
    assert not tree.south.engine.trees.policy.may_sync(tree.n1.id, "notes")
    assert not tree.hq.engine.trees.state("notes").standing.requests()


def test_the_old_inviter_does_not_replace_the_removal_by_the_new_one(tree):
    move(tree)
    tree.remove(tree.south, tree.n1, tree.moment())
    with pytest.raises(NotBelow):
        tree.remove(tree.north, tree.n1, tree.moment())


def test_a_stolen_inviter_does_not_make_a_reader_a_writer_for_its_move(tree):
    tree.north.policy.readers.add(tree.n1.id)
    tree.changed(tree.north)
    tree.settle(30)
    stolen_at = tree.moment()
    tree.north.policy.readers.clear()
    tree.changed(tree.north)
    tree.settle(30)
    tree.remove(tree.hq, tree.north, stolen_at)
    consent(tree, tree.hq, tree.n1, tree.south)
    arrival = planner(tree.south).check_arrival
    assert obstacle(arrival, tree.n1.id, may_write=True)[0] is MoveObstacle.READER


def test_a_stolen_top_cannot_invent_an_earlier_inviter(tree):
    stolen_at = tree.moment()
    tree.rule(tree.hq, MoveConsent(tree.n1.id, 1, tree.south.id, tree.north.id, {}))
    tree.restart(tree.n1)
    tree.settle(30)
    tree.remove(tree.north, tree.hq, stolen_at)
    assert paths(tree, tree.north) == {"north/n1"}


def test_a_reader_that_has_changed_its_upstream_is_sent_to_the_present_one(tree):
    tree.north.policy.readers.add(tree.n1.id)
    tree.south.policy.readers.add(tree.n1.id)
    tree.changed(tree.north)
    tree.settle(30)
    join(tree, tree.n1, tree.south)  # without a consent, so its inviter stays the same
    assert tree.n1.engine.trees.read_only_links("notes") == [(tree.south.id, tree.n1.id)]


def test_removing_a_stolen_inviter_ends_its_unused_consent(tree):
    stolen_at = tree.moment()
    consent(tree, tree.north, tree.n1, tree.south)
    tree.remove(tree.hq, tree.north, stolen_at)
    arrival = planner(tree.south).check_arrival
    assert obstacle(arrival, tree.n1.id, may_write=True)[0] is MoveObstacle.NO_CONSENT


def test_an_inviter_cannot_consent_to_a_later_move_in_advance(tree):
    tree.rule(tree.north, MoveConsent(tree.n1.id, 2, tree.north.id, tree.north.id, {}))
    move(tree)
    tree.rule(tree.north, MoveDone(tree.n1.id, 2, "n1"))
    assert paths(tree, tree.hq, tree.south) == {"south/n1"}


def test_an_answer_keeps_the_earlier_entries_that_its_request_keeps(tree):
    tree.add(tree.n1, "old")
    move(tree)
    sizes = planner(tree.south).facts.sizes_before_move(tree.n1.id, tree.south.id)
    tree.rule(tree.south, NodeCut(tree.n1.id, sizes, after_ms=0))
    (answer,) = tree.hq.engine.trees.state("notes").standing.by_node[tree.n1.id]
    assert answer.cut.cause
    tree.rule(tree.south, NodeCut(tree.n1.id, {}, answer.cut.cause))
    tree.assert_shown(["old"], tree.hq, tree.north)


def test_a_node_above_only_the_old_inviter_cannot_consent(tree):
    tree.invite(tree.n1, tree.extra)
    tree.settle(30)
    refusal = obstacle(planner(tree.north).consent, tree.extra.id, tree.south.id)
    assert refusal[0] is MoveObstacle.NOT_ENTITLED
    tree.rule(tree.north, MoveConsent(tree.extra.id, 1, tree.n1.id, tree.south.id, {}))
    assert not tree.hq.engine.trees.state("notes").moves.allowed
