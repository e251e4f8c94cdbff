"""Two linked nodes show the same entries, or both know what differs."""

import random

import pytest

from sync.journal import shown
from sync.journal.differences import OTHERS
from sync.journal.link import TallyVerdict
from sync.journal.members import NoFleets
from sync.journal.messages import (
    TALLY_ROWS_MAX,
    AskTally,
    Cause,
    Digest,
    LevelAsked,
    PolicyChanged,
    TallyReply,
    TallyRow,
)
from sync.journal.terms import Mark
from sync.keep import Keep
from tests.sync.journal.aging import write_runs
from tests.sync.journal.tallying import (
    QUIET_S,
    bar,
    differences,
    erase,
    permit,
    places,
    receive,
    sent,
    split_mesh,
    verdicts,
    visit,
)
from tests.sync.journal_mesh import Mesh


def linked_pair(*texts):
    mesh = Mesh(2)
    first, second = mesh.nodes
    mesh.connect(first, second)
    for text in texts:
        mesh.write(first, text)
    mesh.settle(15)
    return mesh, first, second


def test_equal_nodes_send_only_plain_digests():
    mesh, first, second = linked_pair("one")
    assert verdicts(first, second) == {TallyVerdict.SAME}
    mesh.sent.clear()
    mesh.settle(100)
    assert {len(body) for _, _, body in mesh.sent} == {38}
    assert len(mesh.sent) <= 12


def test_both_nodes_report_the_entries_of_a_barred_author():
    mesh, top, depot, laptop = split_mesh()
    mesh.connect(top, depot)
    mesh.settle(1)
    assert verdicts(top, depot) == {TallyVerdict.DIFFERENT}
    assert differences(top, depot) == {laptop.id: (2, 5, 3)}
    assert differences(depot, top) == {laptop.id: (5, 2, 0)}


def test_a_lack_is_known_after_a_restart_without_a_link():
    mesh, top, depot, laptop = split_mesh()
    visit(mesh, top, depot)
    top.start(mesh.now)
    assert differences(top, depot) == {laptop.id: (2, 5, 3)}
    assert [found.peer for found in top.engine.tallies.in_journal("notes")] == [depot.id]


def test_a_lack_that_another_peer_has_filled_is_not_reported():
    mesh, top, depot, laptop = split_mesh()
    visit(mesh, top, depot)
    top.policy.strangers.clear()
    visit(mesh, top, laptop)
    assert top.engine.tallies.in_journal("notes") == []


def test_a_copy_with_an_erased_tail_equals_one_that_never_had_it():
    mesh, top, depot, _ = split_mesh()
    erase(mesh, depot, "edit 2", "edit 3", "edit 4")
    mesh.connect(top, depot)
    mesh.settle(1)
    assert verdicts(top, depot) == {TallyVerdict.SAME}


def test_a_local_erasure_is_reported_on_both_sides_and_a_signed_one_is_not():
    mesh, author, other = linked_pair("one", "two", "three")
    erase(mesh, author, "one")
    mesh.settle(15)
    assert verdicts(author, other) == {TallyVerdict.SAME}
    erase(mesh, other, "two")
    assert other.engine.tallies.verdict(author.id) is TallyVerdict.PENDING
    mesh.settle(25)
    assert differences(other, author) == {author.id: (1, 2, 0)}
    (found,) = author.engine.tallies.with_peer(other.id)
    assert (found.there.shown, found.there.cause) == (1, Cause.ERASED)


def test_writes_beside_a_lasting_difference_cost_no_further_tally():
    mesh, author, other = linked_pair("one")
    erase(mesh, other, "one")
    mesh.settle(QUIET_S)
    mesh.sent.clear()
    for number in range(5):
        mesh.write(author, f"later {number}")
        mesh.settle(QUIET_S)
    assert not sent(mesh, AskTally)
    assert differences(other, author) == {author.id: (5, 6, 0)}


def star(stations=2):
    mesh = Mesh(1 + stations)
    hub, *others = mesh.nodes
    for station in others:
        station.policy.strangers = {other.id for other in others} - {station.id}
        mesh.connect(hub, station)
        mesh.write(station, f"first of {station.id.hex()}")
    return mesh, hub, *others


def test_a_tally_whose_numbers_keep_changing_is_requested_less_and_less_often():
    mesh, hub, station, other = star()
    mesh.settle(15)
    mesh.sent.clear()
    for number in range(60):
        mesh.write(other, f"reading {number}")
        mesh.settle(20)
    assert len(sent(mesh, AskTally)) == 4, "after 1, 2, 4 and 8 minutes"
    mesh.perform(hub, hub.handle(PolicyChanged(), mesh.now))
    mesh.settle(QUIET_S)
    assert differences(station, hub) == {other.id: (0, 61, 61)}


def test_a_metered_link_knows_that_it_differs_but_asks_only_for_a_caller():
    mesh, hub, station, other = star()
    station.engine.metering.peers[hub.id] = True
    mesh.settle(QUIET_S)
    assert verdicts(hub, station) == {TallyVerdict.DIFFERENT}
    assert not station.engine.tallies.is_settled(hub.id)
    mesh.perform(station, station.engine.ask_tally(hub.id, mesh.now))
    mesh.settle()
    assert differences(station, hub) == {other.id: (0, 1, 1)}


def leave_out_strangers(mesh, node):
    with node.database.transaction():
        node.store.differences.set_own_writers_only("notes", is_set=True)
        mesh.perform(node, node.engine.update_terms())


def test_own_writers_only_tallies_no_stranger():
    mesh, hub, station, _ = star()
    leave_out_strangers(mesh, station)
    mesh.settle(QUIET_S)
    assert verdicts(hub, station) == {TallyVerdict.SAME}
    assert hub.store.differences.marks_of(station.id) == {"notes": Mark.OWN_WRITERS_ONLY}


def test_own_writers_only_still_tallies_a_former_writer():
    mesh, top, depot, laptop = split_mesh()
    leave_out_strangers(mesh, depot)
    mesh.connect(top, depot)
    mesh.settle(QUIET_S)
    assert differences(top, depot) == {laptop.id: (2, 5, 3)}


def test_a_reader_is_told_and_remembers_it():
    mesh, sharer, reader = linked_pair("one")
    sharer.policy.strangers.add(reader.id)
    mesh.perform(sharer, sharer.handle(PolicyChanged(), mesh.now))
    mesh.settle(15)
    link_again = (mesh.cut_all, lambda: mesh.connect(sharer, reader), mesh.settle)
    for step in link_again:
        step()
        assert reader.store.differences.marks_of(sharer.id) == {"notes": Mark.READ_ONLY}


def test_entries_that_keep_removed_are_no_difference_but_erased_ones_are():
    mesh, author, other = linked_pair("one", "two", "three", "four")
    author.engine.sharing.is_trimmed.fill(lambda _journal: True)
    erase(mesh, author, "two")
    mesh.settle(15)
    with author.database.transaction():
        author.engine.retention.trim("notes", Keep(size_bytes=1), now_ms=mesh.now.wall_ms)
    assert not places(mesh, author)
    mesh.settle(QUIET_S)
    assert verdicts(author, other) == {TallyVerdict.SAME}
    erase(mesh, other, "three")
    mesh.settle(QUIET_S)
    assert verdicts(author, other) == {TallyVerdict.DIFFERENT}


def test_a_large_tally_is_computed_in_steps(monkeypatch):
    monkeypatch.setattr(shown, "STEP_UNITS", 40)
    mesh = Mesh(3)
    top, depot, laptop = mesh.nodes
    write_runs(mesh, laptop, 150)
    visit(mesh, depot, laptop)
    bar(mesh, depot, laptop)
    mesh.connect(top, depot)
    mesh.settle(15)
    assert b"" in {digest.tally for digest in sent(mesh, Digest)}
    assert differences(top, depot) == {laptop.id: (0, 150, 150)}


def test_an_acknowledgment_ends_with_the_difference():
    mesh, top, depot, laptop = split_mesh()
    mesh.connect(top, depot)
    mesh.settle(1)
    (found,) = top.engine.tallies.with_peer(depot.id)
    with top.database.transaction():
        assert top.engine.tallies.acknowledge("notes") == {laptop.id}
    assert top.store.differences.is_acknowledged(found)
    permit(mesh, top, depot, laptop, 3)
    mesh.settle(QUIET_S)
    assert not top.store.differences.is_acknowledged(found)


def lie(mesh, node, liar, tally):
    digest = node.engine.sharing.rows(node.engine.sharing.links[liar.id]).digest()
    assert AskTally() in receive(mesh, node, liar, Digest(digest, tally=tally.hash))
    receive(mesh, node, liar, tally)


def invented_rows(journal, count):
    keys = (number.to_bytes(32) for number in range(count))
    return tuple(TallyRow(journal, key, 9, 0, b"f" * 8, Cause.NOT_ACCEPTED) for key in keys)


def test_a_lying_tally_changes_no_entry_and_is_bounded():
    mesh, node, liar = linked_pair("one")
    lie(mesh, node, liar, TallyReply(invented_rows("notes", TALLY_ROWS_MAX), b"h" * 8, b"r" * 8))
    found = node.engine.tallies.with_peer(liar.id)
    assert (len(found), found[-1].author) == (TALLY_ROWS_MAX + 1, OTHERS)
    assert (node.texts(mesh.now), node.store.permits.of(liar.id)) == (["one"], [])


def test_rows_for_a_journal_that_is_not_shared_are_ignored():
    mesh, node, liar = linked_pair("one")
    lie(mesh, node, liar, TallyReply(invented_rows("private", 1), b"h" * 8))
    assert node.engine.tallies.with_peer(liar.id) == []


def test_a_tally_that_nobody_requested_is_ignored():
    mesh, node, liar = linked_pair("one")
    lie(mesh, node, liar, TallyReply(invented_rows("notes", 1), b"h" * 8))
    receive(mesh, node, liar, TallyReply(invented_rows("notes", 5), b"h" * 8))
    assert len(node.engine.tallies.with_peer(liar.id)) == 1


def test_requests_for_a_tally_use_up_the_budget():
    mesh, node, peer = linked_pair("one")
    answers = [answer for _ in range(100) for answer in receive(mesh, node, peer, AskTally())]
    assert 0 < len(answers) <= 16


def test_a_tally_names_no_journal_that_the_link_does_not_share():
    mesh, top, depot, _ = split_mesh()
    depot.policy.barred.add((top.id, "notes"))
    mesh.connect(top, depot)
    mesh.settle(15)
    assert receive(mesh, depot, top, AskTally()) == [TallyReply()]


@pytest.mark.parametrize("seed", range(25))
def test_tallies_differ_exactly_if_the_shown_entries_do(seed):
    rng = random.Random(seed)
    mesh = Mesh(4, seed=seed)
    first, second, *writers = mesh.nodes
    for number in range(rng.randrange(4, 20)):
        site, writer = rng.choice([first, second]), rng.choice(writers)
        action = rng.choice(["write"] * 4 + ["visit"] * 3 + ["restart", "bar", "erase", "remove"])
        if action == "write":
            mesh.write(writer, f"entry {number}")
        elif action == "visit":
            visit(mesh, site, writer)
        elif action == "restart":
            writer.start(mesh.now)
        elif action == "bar":
            bar(mesh, site, writer)
        elif action == "erase" and (texts := sorted(places(mesh, site))):
            erase(mesh, site, rng.choice(texts))
        elif action == "remove":
            with site.database.transaction():
                site.engine.retention.drop("notes", site.view.sizes("notes", after=b""))
    mesh.connect(first, second)
    mesh.settle(2 * QUIET_S)
    is_same = places(mesh, first) == places(mesh, second)
    assert verdicts(first, second) == {TallyVerdict.SAME if is_same else TallyVerdict.DIFFERENT}
    for node, peer in ((first, second), (second, first)):
        found = differences(node, peer).values()
        assert bool(found) != is_same
        surplus = len(places(mesh, node)) - len(places(mesh, peer))
        assert sum(here - there for here, there, _ in found) == surplus


class WriteOnly(NoFleets):
    is_on = True

    def is_write_only(self, peer, journal):
        return self.is_on


def test_a_late_digest_of_a_writers_own_logs_does_not_confirm_the_whole_journal():
    mesh = Mesh(2)
    keeper, member = mesh.nodes
    member.members = WriteOnly()
    member.start(mesh.now)
    mesh.write(keeper, "of another member")
    mesh.write(member, "own")
    mesh.connect(keeper, member)
    mesh.settle(15)
    late = sent(mesh, Digest)[-1]
    member.members.is_on = False  # somebody starts to read
    member.handle(PolicyChanged(), mesh.now)
    member.handle(LevelAsked(keeper.id), mesh.now)
    receive(mesh, member, keeper, late)
    assert not member.engine.peers.is_level(keeper.id, "notes")
    assert member.engine.tallies.verdict(keeper.id) is TallyVerdict.PENDING


def test_a_known_difference_is_unsettled_after_a_change_here():
    mesh, top, depot, _ = split_mesh()
    mesh.connect(top, depot)
    mesh.settle(QUIET_S)
    assert top.engine.tallies.is_settled(depot.id)
    erase(mesh, top, "edit 0")
    assert not top.engine.tallies.is_settled(depot.id)
    mesh.settle(QUIET_S)
    assert top.engine.tallies.is_settled(depot.id)


def test_the_peer_learns_of_a_local_erasure_within_a_second():
    mesh, author, other = linked_pair("one")
    erase(mesh, other, "one")
    mesh.settle(1)
    assert verdicts(author, other) == {TallyVerdict.DIFFERENT}


def test_a_node_that_receives_erasures_is_not_up_to_date_until_it_has_compared():
    mesh, author, other = linked_pair("one")
    with other.database.transaction():
        place = places(mesh, other)["one"]
        mesh.perform(other, other.engine.erase_everywhere("notes", [place], mesh.now))
    mesh.settle()
    assert author.engine.tallies.verdict(other.id) is TallyVerdict.PENDING


def test_a_difference_ends_as_soon_as_its_holes_are_filled():
    mesh, author, other = linked_pair("one", "two")
    with other.database.transaction():
        other.engine.retention.drop("notes", other.view.sizes("notes", after=b""))
    mesh.settle(QUIET_S)
    assert differences(other, author) == {author.id: (0, 2, 2)}
    with other.database.transaction():
        other.store.want_again(other.store.log(places(mesh, author)["one"].log))
        mesh.perform(other, other.engine.ask_for_holes("notes", after=0))
    mesh.settle()
    assert differences(other, author) == {}
    assert other.engine.tallies.verdict(author.id) is TallyVerdict.PENDING
