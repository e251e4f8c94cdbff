"""With `destroyer:NAME`, an erasure from above destroys a node's own entries, within a limit."""

import pytest

from sync.journal.erasures import DAILY_MAX
from sync.journal.tree import hiding
from sync.journal.tree.rulings import Apply, EntryErasure
from tests.sync.journal.erasing import erasure_log
from tests.sync.journal.trees import Tree

UNDO_S = 600
DAY_S = 86_400


@pytest.fixture
def tree():
    tree = Tree()
    for node in tree.nodes:
        node.policy.undo_ms = UNDO_S * 1_000
        node.policy.may_upstream_destroy = True
    tree.changed(*tree.sites)
    return tree


@pytest.fixture
def limit_of_two(monkeypatch):
    monkeypatch.setattr(hiding, "DAILY_MAX", 2)


def erase_new(tree, *records):
    """Let n1 write two patches of each record, and hq erase them. Return the second patches."""
    places = []
    for record in records:
        tree.add(tree.n1, "first", record=record)
        places.append(tree.add(tree.n1, "second", record=record))
    for record in records:
        tree.clean_up(tree.hq, record)
    return places


def test_own_entries_are_destroyed_after_the_undo_time_and_not_before(tree):
    (place,) = erase_new(tree, "r")
    assert tree.holding(place) == ["north", "south", "n1", "s1"]
    tree.pass_time(UNDO_S)
    assert tree.holding(place) == []


def test_removing_a_stolen_top_within_the_undo_time_brings_them_back(tree):
    tree.add(tree.n1, "patch", record="r")
    stolen_at = tree.moment()
    tree.clean_up(tree.hq, "r")
    tree.remove(tree.north, tree.hq, stolen_at)
    tree.pass_time(UNDO_S)
    tree.assert_shown(["patch"], tree.north, tree.n1)


def test_a_signer_destroys_only_the_daily_limit_of_records(tree):
    records = [f"r{number}" for number in range(DAILY_MAX + 1)]
    places = [tree.add(tree.n1, "patch", record=record) for record in records]
    tree.rule(tree.hq, *map(EntryErasure, places, records, strict=True))
    tree.pass_time(UNDO_S)
    assert sum("n1" in tree.holding(place) for place in places) == 1


def test_the_daily_limit_survives_a_restart_and_the_rest_waits_for_the_owner(tree, limit_of_two):
    within = erase_new(tree, "a", "b")
    tree.restart(tree.n1)
    tree.restart(tree.north)
    (beyond,) = erase_new(tree, "c")
    tree.pass_time(DAY_S)
    (next_day,) = erase_new(tree, "d")
    tree.pass_time(UNDO_S)
    assert [tree.holding(place) for place in (*within, next_day)] == [[], [], []]
    assert tree.holding(beyond) == ["north", "n1"]


def test_a_timer_neither_ends_nor_counts_again_when_its_erasure_is_revisited(tree, limit_of_two):
    tree.n1.policy.undo_ms = 2 * DAY_S * 1_000
    tree.changed(tree.n1)
    places = erase_new(tree, "a", "b")
    tree.pass_time(DAY_S)
    places += erase_new(tree, "c", "d")
    with tree.n1.database.transaction():
        tree.n1.database.execute("INSERT INTO tree_stale VALUES (?, 0)", (erasure_log(tree.hq),))
    tree.changed(tree.n1)
    tree.pass_time(2 * DAY_S)
    assert [tree.holding(place) for place in places] == [[]] * 4


def test_the_owner_is_told_of_timed_copies_and_of_those_that_wait(tree, limit_of_two):
    told = []
    tree.n1.engine.trees.on_branch_erased.fill(lambda *event: told.append(event))
    tree.add(tree.hq, "from above", record="x")
    tree.clean_up(tree.hq, "x")
    assert told == []
    erase_new(tree, "a", "b")
    assert set(told) == {("notes", tree.hq.id, True)}
    erase_new(tree, "c")
    assert told[-1] == ("notes", tree.hq.id, False)


def test_a_link_without_consent_keeps_the_copies_until_its_owner_consents(tree):
    tree.n1.policy.may_upstream_destroy = False
    tree.changed(tree.n1)
    (place,) = erase_new(tree, "r")
    tree.pass_time(UNDO_S)
    assert tree.holding(place) == ["n1"]
    tree.n1.policy.may_upstream_destroy = True
    tree.changed(tree.n1)
    tree.pass_time(UNDO_S + 1)
    assert tree.holding(place) == []


def test_withdrawing_the_consent_stops_the_timers(tree):
    (place,) = erase_new(tree, "r")
    tree.n1.policy.may_upstream_destroy = False
    tree.changed(tree.n1)
    tree.pass_time(UNDO_S)
    assert tree.holding(place) == ["n1"]


@pytest.mark.parametrize("consents", [True, False])
def test_what_the_old_inviter_has_erased_is_destroyed_after_a_move_too(tree, consents):
    place = tree.add(tree.n1, "patch", record="r")
    tree.rule(tree.north, EntryErasure(place, "r"))
    records = tree.hq.engine.trees.move_planner("notes").consent(tree.n1.id, tree.south.id)
    tree.do(tree.hq, lambda engine: engine.allow_move("notes", records, tree.now))
    del tree.n1.policy.peers[tree.north.id]
    tree.n1.policy.may_upstream_destroy = consents
    tree.invite(tree.south, tree.n1)
    tree.settle(60)
    tree.pass_time(UNDO_S)
    assert ("n1" in tree.holding(place)) != consents


def test_another_branch_destroys_nothing_although_the_upstream_passes_its_erasure_on(tree):
    tree.hq.policy.erasers.add(tree.south.id)
    tree.changed(tree.hq)
    place = tree.add(tree.n1, "patch", record="r")
    tree.clean_up(tree.south, "r")
    tree.pass_time(UNDO_S)
    assert tree.holding(place) == ["hq", "north", "n1"]


def test_an_upstream_gets_no_further_allowance_from_another_signer(tree):
    place = tree.add(tree.n1, "patch", record="r")
    tree.invite(tree.hq, tree.extra)
    tree.settle(30)
    tree.rule(tree.extra, EntryErasure(place, "r"))
    tree.rule(tree.hq, Apply(erasure_log(tree.extra), 0, 10))
    tree.pass_time(UNDO_S)
    assert {"north", "n1"} <= set(tree.holding(place))


def test_the_nodes_above_the_upstream_share_one_allowance(tree, limit_of_two):
    """A stolen top can invent an inviter, and so bring a further signer."""
    tree.invite(tree.extra, tree.hq)
    tree.settle(30)
    places = [tree.add(tree.n1, "patch", record=record) for record in "abcd"]
    signers = (tree.hq, tree.extra, tree.extra, tree.north)
    for signer, place, record in zip(signers, places, "abcd", strict=True):
        tree.rule(signer, EntryErasure(place, record))
    tree.pass_time(UNDO_S)
    assert ["n1" in tree.holding(place) for place in places] == [False, False, True, False]


@pytest.mark.parametrize("position", ["downstream", "equal"])
def test_nobody_but_an_upstream_destroys_own_entries(tree, position):
    place = tree.add(tree.n1, "patch", record="r")
    (tree.invite if position == "downstream" else tree.pair)(tree.n1, tree.extra)
    tree.settle(30)
    tree.rule(tree.extra, EntryErasure(place, "r"))
    tree.pass_time(UNDO_S)
    tree.assert_shown(["patch"], tree.n1)


def test_an_upstream_erases_nothing_in_a_journal_that_it_does_not_share(tree):
    tree.north.policy.private = {"patients": {tree.n1.id}}
    tree.n1.policy.private = {"patients": {tree.north.id}}
    tree.changed(tree.north, tree.n1)
    place = tree.add(tree.n1, "Ann", record="r", journal="patients")
    tree.settle(30)
    tree.add(tree.hq, "same ID", record="r")
    tree.rule(tree.hq, EntryErasure(place, "r"))
    tree.clean_up(tree.hq, "r")
    tree.pass_time(UNDO_S)
    assert tree.hq.store.log(place.log) is None
    for node in tree.north, tree.n1:
        assert b"Ann" in node.store.tombstones.stored(node.store.log(place.log), place.seq)


def test_an_id_that_was_counted_in_one_journal_counts_again_in_another(tree, limit_of_two):
    tree.north.policy.private = {"patients": {tree.n1.id}}
    tree.n1.policy.private = {"patients": {tree.north.id}}
    tree.changed(tree.north, tree.n1)
    patient = tree.add(tree.n1, "Ann", record="a", journal="patients")
    places = [tree.add(tree.n1, "patch", record=record) for record in "ab"]
    tree.rule(tree.north, *map(EntryErasure, places, "ab", strict=True))
    tree.do(tree.north, lambda engine: engine.erase_record("patients", "a", tree.now))
    tree.pass_time(UNDO_S)
    assert ["n1" in tree.holding(place) for place in (*places, patient)] == [False, False, True]


@pytest.mark.parametrize("is_forever", [False, True])
def test_undone_entries_are_not_among_the_copies_that_the_owner_is_asked_to_destroy(
    tree, is_forever
):
    tree.north.policy.may_upstream_destroy = False
    tree.changed(tree.north)
    erased = tree.add(tree.n1, "patch", record="r")
    tree.clean_up(tree.hq, "r")
    stolen_at = tree.moment()
    undone = tree.add(tree.n1, "perhaps honest")
    tree.remove(tree.hq, tree.n1, stolen_at)
    assert "north" in tree.holding(undone)
    assert tree.north.engine.trees.view.awaiting_owner("notes", is_forever=is_forever) == [erased]
