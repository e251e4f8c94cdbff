"""Rulings in a tree of real engines. Spec: docs/spec/trees.md."""

from collections import Counter
from dataclasses import asdict
from functools import partial

import pytest

from identity.attestation import attest
from sync.errors import JournalError, NotBelow
from sync.journal.consumers import Consumer
from sync.journal.content import PATCH_MARK, EntryFile, canonical_json
from sync.journal.entry import EntryPlace
from sync.journal.erasures import DAILY_MAX
from sync.journal.feed import JournalFeed, Position
from sync.journal.link import TallyVerdict
from sync.journal.remedies import Remedy
from sync.journal.tables.arrival_marks import note_restore
from sync.journal.tables.handled import REPORTS, EntryRange, HandledTable
from sync.journal.tree import facts, rulings
from sync.journal.tree.rulings import Apply, EntryErasure, Naming, NodeCut, Retirement
from sync.journal.writer import NewEntry
from sync.keep import Keep
from tests.sync.journal.erasing import erasure_log, numbered, remove_all
from tests.sync.journal.trees import Tree
from tests.sync.journal_mesh import NETWORK, Node

HOUR_MS = 3_600_000
CID = "bafkreihdwdcefgh4dqkjv67uzcmw7ojee6xedzdetojuzjevtenxquvyku"


@pytest.fixture
def tree():
    return Tree()


def short_undo(tree):
    for node in tree.nodes:
        node.policy.undo_ms = HOUR_MS
    tree.changed(*tree.nodes)


# --- entries and names ----------------------------------------------------------------------------


def test_every_node_shows_every_writer(tree):
    for node in tree.sites:
        tree.add(node, node.name)
    tree.assert_shown(["hq", "north", "south", "n1", "s1"])
    tree.assert_idle()


def test_nodes_are_named_by_their_path(tree):
    paths = tree.s1.engine.trees.view.paths(None)
    assert [paths[node.id] for node in tree.sites] == [
        "hq",
        "north",
        "south",
        "north/n1",
        "south/s1",
    ]


def test_a_restart_signs_no_name_again(tree):
    tree.restart(tree.north)
    tree.settle(30)
    assert tree.north.store.log(erasure_log(tree.north)) is None


def test_an_invited_node_that_does_not_follow_is_an_equal(tree):
    tree.north.policy.downstreams.add(tree.extra.id)
    tree.pair(tree.north, tree.extra)
    place = tree.add(tree.extra, "patch", record="r")
    tree.assert_shown(["patch"])
    tree.erase(tree.extra, place)
    tree.settle(30)
    assert not tree.north.engine.trees.is_tree_link("notes", tree.extra.id)
    tree.assert_shown([])  # north passes on what its equal may do


def test_a_thin_station_gets_rulings_but_no_strangers(tree):
    with tree.n1.database.transaction():
        tree.n1.store.differences.set_own_writers_only("notes", is_set=True)
    tree.changed(tree.n1)
    tree.add(tree.s1, "far")
    tree.add(tree.n1, "own", record="r")
    tree.settle(30)
    tree.assert_shown(["own"], tree.n1)
    tree.clean_up(tree.hq, "r")
    tree.assert_shown([], tree.n1)


def test_read_only_is_inherited(tree):
    tree.hq.policy.readers.add(tree.north.id)
    tree.changed(tree.hq)
    tree.settle(60)
    place = tree.add(tree.hq, "price")
    tree.add(tree.n1, "forged")
    assert [node.engine.trees.is_read_only("notes") for node in tree.sites] == [0, 1, 0, 1, 0]
    tree.assert_shown(["price"], tree.hq, tree.north)
    tree.rule(tree.north, EntryErasure(place))
    tree.assert_shown(["price"], tree.hq, tree.south)


def test_a_reader_still_names_its_downstreams(tree):
    tree.hq.policy.readers.add(tree.north.id)
    tree.changed(tree.hq)
    tree.invite(tree.north, tree.extra)
    tree.settle(60)
    assert tree.hq.engine.trees.view.path_of("notes", tree.extra.id) == "north/extra"


def test_entries_of_a_node_without_trust_do_not_return_through_another_link(tree):
    tree.pair(tree.south, tree.n1)
    del tree.north.policy.peers[tree.n1.id]
    tree.north.policy.downstreams.clear()
    tree.changed(tree.north)
    tree.add(tree.n1, "late")
    tree.settle(60)
    tree.assert_shown(["late"], tree.hq)
    tree.assert_shown([], tree.north)


# --- erasures -------------------------------------------------------------------------------------


def test_a_cleanup_at_the_top_hides_a_record_everywhere(tree):
    place = tree.add(tree.n1, "patch", record="r")
    tree.clean_up(tree.hq, "r")
    tree.assert_shown([])
    assert tree.holding(place) == ["north", "south", "n1", "s1"]
    assert all(node.engine.patches.is_retired("notes", "r") for node in tree.sites)
    for node in tree.sites:
        (line,) = node.engine.trees.view.history("notes", "r")
        assert (line.author, line.decider, line.is_cut) == (tree.n1.id, tree.hq.id, False)


def test_without_consent_only_other_branches_destroy_their_copies(tree):
    short_undo(tree)
    place = tree.add(tree.n1, "patch", record="r")
    tree.clean_up(tree.hq, "r")
    tree.pass_time(3_400)
    assert tree.holding(place) == ["north", "south", "n1", "s1"]
    tree.pass_time(200)
    assert tree.holding(place) == ["north", "n1"]
    confirmed = tree.hq.engine.confirmations.of("notes", [place])
    assert confirmed == {tree.north.id: False, tree.south.id: True}
    for node in (tree.n1, tree.north):
        tree.do(node, lambda engine: engine.destroy_hidden("notes", [place], tree.now))
    assert tree.holding(place) == []
    assert all(tree.hq.engine.confirmations.of("notes", [place]).values())


def test_with_consent_nothing_remains_after_the_undo_time(tree):
    for node in tree.sites[1:]:
        node.policy.erasers.add(node.policy.upstream)
    short_undo(tree)
    place = tree.add(tree.n1, "hunter2", record="r")
    tree.clean_up(tree.hq, "r")
    assert tree.holding(place) == ["n1", "s1"]  # the depots obey their own upstream at once
    tree.pass_time(3_601)
    assert tree.holding(place) == []


def test_a_depot_does_not_confirm_while_its_laptop_keeps_a_copy(tree):
    tree.north.policy.erasers.add(tree.hq.id)
    tree.changed(tree.north)
    place = tree.add(tree.n1, "patch", record="r")
    tree.clean_up(tree.hq, "r")
    assert "north" not in tree.holding(place)
    assert not tree.hq.engine.confirmations.of("notes", [place])[tree.north.id]
    tree.do(tree.n1, lambda engine: engine.destroy_hidden("notes", [place], tree.now), seconds=60)
    assert tree.hq.engine.confirmations.of("notes", [place])[tree.north.id]


def test_the_bin_ages_only_while_the_node_runs(tree):
    short_undo(tree)
    place = tree.add(tree.n1, "patch", record="r")
    tree.clean_up(tree.hq, "r")
    tree.pass_time(2_000)
    tree.now_s += 86_400
    tree.restart(tree.south)
    tree.settle(1)
    assert "south" in tree.holding(place)
    tree.pass_time(2_000)
    assert "south" not in tree.holding(place)


def test_an_author_destroys_its_plain_entries_within_the_daily_limit(tree):
    places = tree.append(tree.n1, numbered(DAILY_MAX + 5))
    tree.erase(tree.n1, *places)
    tree.settle(30)
    tree.assert_shown([])
    assert [count.entries for count in tree.hq.engine.trees.view.bin("notes")] == [5]


def test_an_erasure_hides_an_entry_that_arrives_later(tree):
    place = tree.add(tree.hq, "first")
    tree.rule(tree.hq, EntryErasure(EntryPlace(tree.add(tree.n1, "kept").log, 1)))
    tree.add(tree.n1, "late")
    tree.assert_shown(["first", "kept"], tree.north, tree.south)
    assert not tree.holding(place)


@pytest.mark.parametrize("victim", ["hq", "north", "s1", "n1"])
def test_a_laptop_erases_no_patch(tree, victim):
    place = tree.add(getattr(tree, victim), "patch", record="r")
    tree.rule(tree.n1, EntryErasure(place), EntryErasure(place, "r"), Retirement("r"))
    tree.assert_shown(["patch"], tree.hq, tree.north, tree.south)
    assert not tree.north.engine.patches.is_retired("notes", "r")
    assert tree.north.engine.trees.refused("notes") == {tree.n1.id: 3}
    assert tree.n1.engine.trees.refused_by("notes") == [tree.north.id]
    assert not tree.north.engine.erasures.waiting()


def test_a_laptop_gains_no_right_by_inviting(tree):
    places = [tree.add(node, node.name, record="r") for node in (tree.hq, tree.n1)]
    tree.invite(tree.n1, tree.extra)
    tree.n1.policy.erasers.add(tree.extra.id)
    tree.changed(tree.n1)
    tree.rule(tree.extra, *(EntryErasure(place, "r") for place in places), NodeCut(tree.n1.id, {}))
    tree.rule(tree.n1, Apply(erasure_log(tree.extra), 0, 10), NodeCut(tree.n1.id, {}))
    tree.assert_shown(["hq", "n1"], tree.hq, tree.north)


@pytest.mark.parametrize("victim", ["hq", "north", "south", "s1"])
def test_a_laptop_cannot_claim_a_node_by_naming_it(tree, victim):
    victim = getattr(tree, victim)
    place = tree.add(victim, "entry")
    tree.rule(tree.n1, Naming(victim.id, "mine"), EntryErasure(place), NodeCut(victim.id, {}))
    tree.assert_shown(["entry"], tree.hq, tree.north, tree.south)
    assert not tree.north.engine.trees.removed("notes")


def test_a_laptop_cannot_claim_a_key_before_its_node_is_known(tree):
    tree.rule(tree.n1, Naming(tree.extra.id, "mine"), NodeCut(tree.extra.id, {}))
    tree.invite(tree.south, tree.extra)
    tree.add(tree.extra, "entry")
    tree.settle(30)
    tree.assert_shown(["entry"], tree.hq, tree.north)
    assert tree.north.engine.trees.view.path_of("notes", tree.extra.id) == "south/extra"


def test_a_depot_rules_on_a_laptop_that_another_depot_delivered_first(tree):
    tree.cut(tree.hq, tree.north)
    tree.invite(tree.north, tree.extra)
    tree.pair(tree.south, tree.extra)
    at_ms = steal(tree, tree.extra)
    tree.rule(tree.south, Naming(tree.extra.id, "mine"))
    tree.link(tree.hq, tree.north)
    tree.remove(tree.north, tree.extra, at_ms)
    tree.assert_shown(["honest"], tree.hq, tree.south)
    assert tree.hq.engine.trees.view.path_of("notes", tree.extra.id) == "north/extra"


def test_a_depot_with_permission_erases_a_whole_record_but_destroys_only_its_branch(tree):
    tree.hq.policy.erasers.add(tree.north.id)
    short_undo(tree)
    near = tree.add(tree.n1, "near", record="r")
    far = tree.add(tree.s1, "far", record="r")
    plain = tree.add(tree.s1, "plain")
    tree.settle(30)
    assert [node.engine.trees.may_clean_up("notes") for node in tree.sites[:3]] == [1, 1, 0]
    tree.clean_up(tree.north, "r")
    tree.rule(tree.north, EntryErasure(plain, "r"))
    tree.pass_time(3_601)
    tree.assert_shown(["plain"], tree.hq, tree.south, tree.s1)
    assert (tree.holding(near), tree.holding(far)) == (["n1"], ["hq", "south", "s1"])


def test_a_visiting_laptop_is_judged_by_the_rules_of_the_tree(tree):
    tree.pair(tree.south, tree.n1)
    place = tree.add(tree.n1, "patch", record="r")
    tree.erase(tree.n1, place)
    tree.settle(60)
    tree.assert_shown(["patch"], tree.hq, tree.north, tree.south)


def test_a_malformed_ruling_is_relayed_and_counted(tree):
    tree.rule(tree.n1, "cut everything")
    assert [node.engine.trees.view.malformed("notes") for node in tree.sites] == [1] * 5


def test_rulings_from_before_a_link_had_positions_apply_by_themselves():
    tree = Tree(is_linked=False)
    tree.pair(tree.hq, tree.north)
    place = tree.add(tree.north, "patch", record="r")
    tree.clean_up(tree.hq, "r")
    tree.assert_shown(["patch"], tree.north)
    waiting = [ruling for _, ruling in tree.north.engine.trees.waiting("notes", tree.hq.id)]
    assert waiting == [Retirement("r"), EntryErasure(place, "r")]
    tree.invite(tree.hq, tree.north)
    tree.settle(30)
    tree.assert_shown([], tree.north)
    assert not tree.north.engine.trees.waiting("notes", tree.hq.id)


# --- removals -------------------------------------------------------------------------------------


def steal(tree, node):
    """Write one honest and one forged patch, and return the time between them."""
    tree.add(node, "honest", record="r")
    at_ms = tree.moment()
    tree.add(node, "forged", record="r")
    return at_ms


def test_a_cut_undoes_later_entries_everywhere(tree):
    removal = tree.remove(tree.north, tree.n1, steal(tree, tree.n1))
    assert (removal.is_request, removal.entries, removal.uses_dates) == (False, 1, False)
    tree.add(tree.n1, "after its removal")
    honest = tree.sites[:3] + tree.sites[4:]
    tree.assert_shown(["honest"], *honest)
    (line,) = tree.s1.engine.trees.view.history("notes", "r")
    assert (line.is_cut, line.decider) == (True, tree.north.id)
    assert b"forged" in tree.s1.store.bin.entry(line.place)
    assert tree.hq.engine.tallies.verdict(tree.north.id) is TallyVerdict.SAME


def test_a_history_is_limited_to_its_latest_lines(tree):
    at_ms = tree.moment()
    places = [tree.add(tree.n1, "forged", record="r") for _ in range(3)]
    tree.remove(tree.north, tree.n1, at_ms)
    lines = tree.north.engine.trees.view.history("notes", "r", 2)
    assert [line.place for line in lines] == places[1:]


def test_a_request_hides_by_date_until_the_offline_depot_answers(tree):
    at_ms = steal(tree, tree.n1)
    tree.cut(tree.hq, tree.north)
    assert tree.remove(tree.hq, tree.n1, at_ms).is_request
    tree.assert_shown(["honest"], tree.hq, tree.s1)
    tree.add(tree.n1, "forged too")
    tree.link(tree.hq, tree.north)
    tree.assert_shown(["honest"], tree.hq, tree.north, tree.s1)
    assert not tree.hq.engine.trees.state("notes").standing.requests()
    assert tree.north.engine.trees.is_removed("notes", tree.n1.id)
    assert tree.s1.engine.trees.view.history("notes", "r")[0].decider == tree.hq.id


def test_an_answer_keeps_what_had_reached_only_the_requester(tree):
    tree.pair(tree.south, tree.n1)
    tree.cut(tree.north, tree.n1)
    tree.cut(tree.north, tree.hq)
    at_ms = steal(tree, tree.n1)
    tree.link(tree.north, tree.hq)
    tree.remove(tree.hq, tree.n1, at_ms)
    tree.assert_shown(["honest"], tree.hq, tree.north, tree.south)


def test_a_corrected_time_returns_entries_and_authors(tree):
    early_ms = tree.moment()
    tree.invite(tree.n1, tree.extra)
    tree.add(tree.extra, "invited")
    at_ms = steal(tree, tree.n1)
    assert tree.remove(tree.north, tree.n1, early_ms).new_authors == (tree.extra.id,)
    tree.assert_shown([], tree.hq, tree.north)
    tree.remove(tree.north, tree.n1, at_ms)
    tree.assert_shown(["invited", "honest"], tree.hq, tree.north, tree.s1)
    assert len(tree.hq.engine.trees.view.history("notes", "r")) == 1


def test_cutting_a_depot_keeps_the_laptops_that_were_known(tree):
    at_ms = steal(tree, tree.north)
    place = tree.add(tree.n1, "laptop")
    tree.invite(tree.north, tree.extra)
    tree.add(tree.extra, "puppet")
    tree.rule(tree.north, EntryErasure(place), NodeCut(tree.n1.id, {}))
    tree.assert_shown(["honest", "forged", "puppet"], tree.hq)
    assert tree.remove(tree.hq, tree.north, at_ms).erasures == 1
    tree.assert_shown(["honest", "laptop"], tree.hq, tree.south, tree.s1)
    assert not tree.hq.engine.trees.is_removed("notes", tree.n1.id)


def test_a_depot_gets_everything_back_from_a_stolen_top(tree):
    for node in tree.sites:
        tree.add(node, node.name, record="r")
    at_ms = tree.moment()
    tree.clean_up(tree.hq, "r")
    for node in (tree.south, tree.n1):
        tree.remove(tree.hq, node, 0)
    tree.assert_shown([], tree.north)
    tree.remove(tree.north, tree.hq, at_ms, seconds=60)
    tree.assert_shown(["hq", "north", "south", "n1", "s1"], tree.north, tree.n1)
    assert not tree.n1.engine.patches.is_retired("notes", "r")
    assert tree.north.engine.trees.removed("notes") == {tree.hq.id}


def test_an_entry_that_was_destroyed_returns_from_a_peer(tree):
    tree.north.policy.erasers.add(tree.hq.id)
    tree.changed(tree.north)
    place = tree.add(tree.n1, "patch", record="r")
    at_ms = tree.moment()
    tree.clean_up(tree.hq, "r")
    assert "north" not in tree.holding(place)
    tree.remove(tree.north, tree.hq, at_ms, seconds=60)
    tree.assert_shown(["patch"], tree.north, tree.n1)


def test_a_cut_ends_the_warning_about_refused_rulings(tree):
    at_ms = tree.moment()
    tree.rule(tree.n1, EntryErasure(tree.add(tree.hq, "entry")))
    assert tree.north.engine.trees.refused("notes")
    tree.remove(tree.north, tree.n1, at_ms)
    assert not tree.north.engine.trees.refused("notes")


def test_an_erasure_covers_a_cut_patch_that_its_signer_never_had(tree):
    tree.north.policy.erasers.add(tree.hq.id)
    tree.changed(tree.north)
    at_ms = tree.moment()
    tree.cut(tree.hq, tree.north)
    place = tree.add(tree.n1, "forged", record="r")
    tree.remove(tree.north, tree.n1, at_ms)
    tree.link(tree.hq, tree.north)
    assert tree.holding(place) == ["north"]
    tree.clean_up(tree.hq, "r")
    assert tree.holding(place) == []


def test_a_removal_after_an_entry_separates_what_arrived_together(tree):
    tree.cut(tree.north, tree.n1)
    last = tree.add(tree.n1, "honest")
    tree.add(tree.n1, "forged")
    tree.restart(tree.n1)
    tree.add(tree.n1, "forged in another run")
    tree.link(tree.north, tree.n1)
    tree.remove(tree.hq, tree.n1, last)
    tree.assert_shown(["honest"], tree.hq, tree.north)
    with pytest.raises(JournalError):
        tree.remove(tree.hq, tree.n1, EntryPlace(last.log, 9))


def test_after_a_restore_dates_stand_in_for_arrivals(tree):
    backup = tree.north.database.image()
    at_ms = steal(tree, tree.n1)
    tree.north.database.restore(backup)
    with tree.north.database.transaction():
        note_restore(tree.north.database, tree.now.wall_ms)
    tree.restart(tree.north)
    tree.settle(30)
    assert tree.remove(tree.north, tree.n1, at_ms).uses_dates
    tree.assert_shown(["honest"], tree.hq, tree.north)


def test_an_undone_patch_that_is_erased_has_the_same_line_on_every_node(tree):
    tree.remove(tree.north, tree.n1, steal(tree, tree.n1))
    tree.settle(30)
    tree.clean_up(tree.hq, "r")
    tree.settle(30)
    for node in tree.hq, tree.north, tree.south:
        lines = node.engine.trees.view.history("notes", "r")
        assert [(line.is_cut, line.decider) for line in lines] == [(False, tree.hq.id)] * 2


def test_a_restored_depot_does_not_keep_what_the_request_withheld_from_it(tree):
    backup = tree.north.database.image()
    at_ms = steal(tree, tree.n1)
    tree.cut(tree.north, tree.n1)
    tree.cut(tree.hq, tree.north)
    tree.remove(tree.hq, tree.n1, at_ms)
    tree.north.database.restore(backup)
    with tree.north.database.transaction():
        note_restore(tree.north.database, tree.now.wall_ms)
    tree.restart(tree.north)
    tree.link(tree.hq, tree.north)
    tree.settle(60)
    tree.assert_shown(["honest"], tree.hq, tree.north, tree.south)


@pytest.mark.parametrize("returns_first", [True, False])
def test_after_a_restore_a_cut_covers_the_authors_that_the_thief_invited(tree, returns_first):
    backup = tree.north.database.image()
    at_ms = tree.moment()
    tree.invite(tree.n1, tree.extra)
    tree.add(tree.extra, "puppet")
    tree.cut(tree.north, tree.n1)
    tree.north.database.restore(backup)
    tree.restart(tree.north)
    tree.settle(30) if returns_first else tree.cut(tree.hq, tree.north)
    assert len(tree.remove(tree.north, tree.n1, at_ms).new_authors) == returns_first
    tree.link(tree.hq, tree.north)
    tree.assert_shown([], tree.hq, tree.north)


def test_a_laptop_that_refills_its_restored_depot_cannot_claim_other_branches():
    tree = Tree(is_linked=False)
    tree.invite(tree.hq, tree.north)
    tree.invite(tree.north, tree.n1)
    backup = tree.north.database.image()
    tree.invite(tree.hq, tree.south)
    tree.add(tree.south, "entry")
    tree.cut(tree.hq, tree.north)
    tree.north.database.restore(backup)
    tree.restart(tree.north)
    tree.settle(30)
    tree.rule(tree.n1, NodeCut(tree.south.id, {}))
    tree.link(tree.hq, tree.north)
    tree.assert_shown(["entry"], tree.hq, tree.north)


def test_a_restored_node_adopts_its_own_cut_again(tree):
    at_ms = steal(tree, tree.n1)
    backup = tree.north.database.image()
    tree.remove(tree.north, tree.n1, at_ms)
    tree.north.database.restore(backup)
    tree.restart(tree.north)
    tree.settle(30)
    tree.assert_shown(["honest"], tree.north)


@pytest.mark.parametrize("other", ["north", "s1", "south"])
def test_a_node_in_another_branch_cannot_be_removed(tree, other):
    with pytest.raises(NotBelow):
        tree.remove(tree.north, getattr(tree, other), 0)


def test_a_cut_of_many_logs_has_parts(tree, monkeypatch):
    monkeypatch.setattr(rulings, "LOGS_MAX", 2)
    for text in numbered(4):
        tree.restart(tree.n1)
        tree.add(tree.n1, text)
    tree.remove(tree.hq, tree.n1, steal(tree, tree.n1))
    tree.assert_shown([*numbered(4), "honest"], tree.hq, tree.north, tree.s1)


def test_an_equal_is_cut_here_and_on_the_nodes_that_adopt_the_cut():
    tree = Tree(is_linked=False)
    first, second, thief = tree.sites[:3]
    for pair in ((first, second), (first, thief), (second, thief)):
        tree.pair(*pair)
    tree.remove(first, thief, steal(tree, thief))
    tree.assert_shown(["honest"], first)
    tree.assert_shown(["honest", "forged"], second)
    ((place, _),) = second.engine.trees.waiting("notes", first.id)
    tree.do(second, lambda engine: engine.adopt_rulings("notes", [place], tree.now))
    tree.assert_shown(["honest"], second)


# --- bounds ---------------------------------------------------------------------------------------


def test_a_flood_of_cuts_is_bounded_and_does_not_protect_the_thief(tree, monkeypatch):
    monkeypatch.setattr(facts, "CUTS_MAX", 3)
    monkeypatch.setattr(facts, "NODES_MAX", 8)
    at_ms = steal(tree, tree.n1)
    puppets = []
    for puppet in map(Node, range(100, 110)):
        tree.n1.keys[puppet.id] = puppet.author
        tree.append(tree.n1, ["puppet"], author=puppet.id)
        puppets.append(puppet.id)
    assert len(tree.north.texts(tree.now)) == 2 + 7
    tree.rule(
        tree.n1, *(Naming(key, "p") for key in puppets), *(NodeCut(key, {}) for key in puppets)
    )
    assert len(tree.hq.engine.trees.removed("notes")) == 3
    tree.remove(tree.north, tree.n1, at_ms)
    tree.assert_shown(["honest"], tree.hq)


def test_a_repeated_word_is_stored_once(tree):
    log = erasure_log(tree.hq)
    words = [Apply(log, start, start + 60_000) for start in (100, 70_000, 50, 30_000) * 20]
    tree.rule(tree.n1, *words)
    sql = "SELECT start, stop FROM tree_words WHERE peer = ?"
    assert tree.north.database.rows(sql, (tree.n1.id,)) == [(50, 130_000)]


# --- the bin and the rest of the node -------------------------------------------------------------


def test_the_bin_counts_toward_the_quota_until_it_is_removed(tree):
    at_ms = tree.moment()
    place = tree.add(tree.n1, "x" * 5_000)
    used = tree.north.store.received_bytes(tree.n1.id)
    tree.remove(tree.north, tree.n1, at_ms)
    assert tree.north.store.received_bytes(tree.n1.id) == used
    remove_all(tree.north)
    assert "north" not in tree.holding(place)
    assert tree.north.store.received_bytes(tree.n1.id) < used - 5_000


@pytest.mark.parametrize("keep", [Keep(age_ms=HOUR_MS), Keep(size_bytes=1_000)])
def test_keep_destroys_cut_entries(tree, keep):
    at_ms = tree.moment()
    place = tree.add(tree.n1, "x" * 5_000)
    tree.remove(tree.north, tree.n1, at_ms)
    with tree.hq.database.transaction():
        tree.hq.engine.retention.trim("notes", keep, now_ms=at_ms + 2 * HOUR_MS)
    assert tree.holding(place) == ["north", "south", "s1"]


def test_keep_holds_entries_from_below_until_the_upstream_has_them(tree):
    def trim():
        with tree.north.database.transaction():
            now_ms = tree.now.wall_ms + 2 * HOUR_MS
            keep = Keep(age_ms=HOUR_MS)
            return tree.north.engine.retention.trim(
                "notes", keep, now_ms=now_ms, spare_unsynced=True
            )

    tree.cut(tree.hq, tree.north)
    tree.add(tree.n1, "reading")
    tree.settle(60)
    assert trim() == 0
    tree.link(tree.hq, tree.north, seconds=60)
    assert trim() == 1


def test_a_returning_entry_is_in_the_feed_once_and_its_report_is_void(tree):
    early_ms = tree.moment()
    tree.add(tree.n1, "entry")
    feed = JournalFeed(tree.hq.database, "notes")
    seen = feed.head()
    later_ms = tree.moment()
    tree.remove(tree.north, tree.n1, early_ms)
    reports = tree.hq.store.tombstones.reports
    assert len(reports.read("notes", 0, 9)) == 1
    tree.remove(tree.north, tree.n1, later_ms)
    for position in (Position(b"", 0), seen):
        page = feed.read(position, limit=9, bytes_max=9_999)
        assert (len(page.arrivals), page.removed) == (1, 0)
    assert not reports.read("notes", 0, 9)
    tree.assert_has(tree.hq, ["entry"])


@pytest.mark.parametrize("is_told", [False, True])
def test_a_consumer_gets_a_returning_entry_again_only_if_told_of_its_erasure(tree, is_told):
    handled = HandledTable(tree.hq.database)
    with tree.hq.database.transaction():
        tree.hq.engine.consumers.save(Consumer("c", "notes", b"agent", "s"))
    early_ms = tree.moment()
    seen, unseen = (tree.add(tree.n1, text) for text in ("seen", "unseen"))
    later_ms = tree.moment()
    with tree.hq.database.transaction():
        handled.add("c", [EntryRange(seen.log, 0, 1)])
    tree.remove(tree.north, tree.n1, early_ms)
    with tree.hq.database.transaction():
        handled.add("c", list(handled.unhandled("c", REPORTS)) if is_told else [])
    tree.remove(tree.north, tree.n1, later_ms)
    first = seen.seq if is_told else unseen.seq
    assert list(handled.unhandled("c", seen.log)) == [EntryRange(seen.log, first, 2)]
    assert handled.pending("c", with_agents=True, limit=9) == [(seen.log, False)]


def test_a_consumer_that_passed_a_hidden_entry_gets_it_when_it_returns(tree):
    handled = HandledTable(tree.south.database)
    places = [tree.add(tree.s1, text, record=text) for text in ("a", "b", "c")]
    at_ms = tree.moment()
    tree.clean_up(tree.hq, "b")
    log = places[0].log
    with tree.south.database.transaction():
        handled.add("c", list(handled.unhandled("c", log)))
    tree.remove(tree.south, tree.hq, at_ms)
    assert list(handled.unhandled("c", log)) == [EntryRange(log, 1, 2)]


def test_the_files_of_a_hidden_entry_stay_until_it_is_destroyed(tree):
    file = EntryFile("a.jpg", "image/jpeg", 3, "0" * 64)
    text = canonical_json({"file": True, "set": {"photo": asdict(file)}})
    place = tree.add(tree.n1, text, record="r")
    files = tree.north.store.files
    row = files.find("notes", place, 0)
    at_ms = tree.moment()
    tree.clean_up(tree.hq, "r")
    assert (files.find("notes", place, 0), files.named(row.stored)) == (None, row)
    tree.remove(tree.north, tree.hq, at_ms)
    assert files.find("notes", place, 0) == row
    tree.remove(tree.north, tree.n1, 0)
    assert not tree.north.database.rows("SELECT name FROM file_trash")
    tree.do(tree.north, lambda engine: engine.destroy_hidden("notes", [place], tree.now))
    assert tree.north.database.rows("SELECT name FROM file_trash") == [(row.stored,)]


def run_agent(tree, node, key):
    """Let `node` run an agent with the signing key `key`."""
    now_ms = tree.now.wall_ms
    signed = {
        "network": NETWORK,
        "nonce": bytes(16),
        "issued_ms": now_ms,
        "until_ms": now_ms + HOUR_MS,
    }
    attestation = attest(node.key, key, name="agent", wasm_cid=CID, capabilities=(), **signed)
    with node.database.transaction():
        node.engine.introduce(key.public_key, node=node.id, attestation=attestation)


@pytest.mark.parametrize("has_written", [False, True])
def test_a_laptop_cannot_cut_the_agent_of_another_node(tree, has_written):
    agent = tree.extra
    tree.hq.keys[agent.id] = agent.author
    run_agent(tree, tree.hq, agent.key)
    texts = ["early"] if has_written else []
    for text in texts:
        tree.append(tree.hq, [text], author=agent.id)
    tree.rule(tree.n1, Naming(agent.id, "mine"), NodeCut(agent.id, {}))
    tree.append(tree.hq, ["late"], author=agent.id)
    tree.assert_shown([*texts, "late"], tree.hq, tree.north, tree.s1)


def test_a_cut_covers_a_node_that_poses_as_an_agent(tree):
    at_ms = steal(tree, tree.n1)
    for node in tree.sites:
        with node.database.transaction():
            node.store.authors.keep_attestation(tree.n1.id, tree.extra.id, b"", is_mutual=True)
    tree.remove(tree.north, tree.n1, at_ms)
    tree.assert_shown(["honest"], tree.hq, tree.north)


def test_the_new_depot_of_an_orphan_rules_only_on_what_it_delivered(tree):
    old = tree.add(tree.n1, "old")
    tree.remove(tree.hq, tree.north, tree.moment())
    del tree.n1.policy.peers[tree.north.id]
    tree.invite(tree.south, tree.n1)
    tree.settle(60)
    mistake = tree.add(tree.n1, "mistake")
    tree.erase(tree.n1, mistake)
    tree.rule(tree.south, EntryErasure(old))
    tree.remove(tree.south, tree.n1, 0)
    tree.assert_shown(["old"], tree.hq)
    assert tree.hq.engine.trees.refused("notes") == {tree.south.id: 2}
    tree.remove(tree.south, tree.n1, tree.moment())
    assert tree.hq.engine.trees.is_removed("notes", tree.n1.id)


def test_an_equal_is_advised_to_adopt_the_cut_that_explains_a_difference():
    tree = Tree(is_linked=False)
    first, second, thief = tree.sites[:3]
    for pair in ((first, second), (first, thief), (second, thief)):
        tree.pair(*pair)
    tree.remove(first, thief, steal(tree, thief), seconds=60)
    (advice,) = second.engine.remedies.advise(second.engine.tallies.with_peer(first.id))
    assert (advice.remedy, advice.signer) == (Remedy.APPLY_ERASURES_OF_OTHERS, first.id)


def test_the_work_of_a_cleanup_is_proportional_to_its_records():
    def tick(steps, name):
        steps[name] += 1
        return False

    def work(count):
        tree = Tree(is_linked=False)
        nodes = (tree.hq, tree.north, tree.n1)
        tree.invite(tree.hq, tree.north)
        tree.invite(tree.north, tree.n1)
        records = [f"r{number}" for number in range(count)]
        patches = [NewEntry(record, "patch", PATCH_MARK) for record in records]

        def write(engine):
            engine.append_entries("notes", tree.n1.id, patches, "", tree.now)
            return engine.flush(tree.now)

        def erase(engine):
            return [sent for key in records for sent in engine.erase_record("notes", key, tree.now)]

        tree.do(tree.n1, write)
        steps = Counter()
        for node in nodes:
            node.database._connection.set_progress_handler(partial(tick, steps, node.name), 100)
        tree.do(tree.hq, erase)
        tree.assert_shown([], *nodes)
        return steps

    few = work(100)
    assert all(steps <= 11 * few[name] for name, steps in work(1_000).items())
