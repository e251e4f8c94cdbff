"""Each difference is worded once, within bounds, and with a command that is safe to follow."""

from types import SimpleNamespace

import pytest

from akshi_mesh.cli.peer_rows import describe_backlog
from akshi_mesh.features.journal.differences import DifferenceReports
from akshi_mesh.features.journal.gaps import JournalGaps
from akshi_mesh.features.journal.notes import SHOWN_MAX
from akshi_mesh.features.journal.service import TABLES
from identity.keys import Did
from sync.journal import erasures
from tests.sync.journal.tallying import QUIET_S, bar, erase, split_mesh, visit
from tests.sync.journal_mesh import Mesh

TRUST = SimpleNamespace(
    store={},
    name_of=lambda key: str(Did(key)),
    former_devices=dict,
    former_peers=dict,
)
TRIMMER = SimpleNamespace(removals=lambda _journal: SimpleNamespace(lost=0))


def gaps_of(node, peer):
    with node.database.transaction():
        for table in TABLES:
            node.database.execute(table)
    gaps = JournalGaps(node.database, node.engine, TRIMMER, trust=TRUST, journals=tuple)
    return gaps.with_peer(peer.id)


def star(writers, *, are_barred=False):
    """The depot has one entry by each of `writers` nodes that the top does not accept."""
    mesh = Mesh(2 + writers)
    top, depot, *others = mesh.nodes
    for other in others:
        top.policy.strangers.add(other.id)
        top.policy.barred.add((other.id, "notes"))
        if are_barred:
            bar(mesh, top, other)
        mesh.write(other, "far away")
        visit(mesh, depot, other)
    mesh.connect(top, depot)
    mesh.settle(QUIET_S)
    return top, depot


def test_strangers_share_one_line_and_one_command():
    top, depot = star(SHOWN_MAX + 2)
    (gap,) = gaps_of(top, depot)
    assert gap["author_count"] == gap["entries"] == SHOWN_MAX + 2
    assert len(gap["authors"]) == SHOWN_MAX
    assert gap["hint"].endswith("--all-writers")
    assert [gap["kind"] for gap in gaps_of(depot, top)] == ["peer_lacks"]


def test_barred_authors_each_get_a_refetch_up_to_the_limit():
    top, depot = star(SHOWN_MAX + 2, are_barred=True)
    gaps = gaps_of(top, depot)
    assert [gap["kind"] for gap in gaps] == ["refetch"] * SHOWN_MAX + ["unlisted"]
    assert not any("trust add" in gap["hint"] or "--all-writers" in gap["hint"] for gap in gaps)


def test_waiting_erasure_is_reported_once(monkeypatch):
    monkeypatch.setattr(erasures, "DAILY_MAX", 0)
    mesh = Mesh(2)
    author, other = mesh.nodes
    mesh.write(author, "one")
    visit(mesh, author, other)
    erase(mesh, author, "one")
    mesh.connect(author, other)
    mesh.settle(QUIET_S)
    (gap,) = gaps_of(other, author)
    assert gap["hint"].endswith(f"journal erase notes --from {Did(author.id)}")


def test_difference_without_rows_is_still_a_gap():
    mesh, top, depot, _ = split_mesh()
    top.engine.tallies.is_quiet = lambda _peer: True
    mesh.connect(top, depot)
    mesh.settle(QUIET_S)
    assert [gap["kind"] for gap in gaps_of(top, depot)] == ["unlisted"]


def test_keep_is_named_on_both_sides():
    mesh = Mesh(2)
    small, large = mesh.nodes
    small.engine.sharing.is_trimmed = lambda _journal: True
    mesh.write(small, "one")
    mesh.connect(small, large)
    mesh.settle(QUIET_S)
    for node, peer, where in ((small, large, "here"), (large, small, "there")):
        remarks = DifferenceReports(node.database, node.engine, TRUST).remarks(peer.id)
        assert remarks == [f"keep trims 'notes' {where}"]


@pytest.mark.parametrize(
    ("entries_behind", "expected"),
    [(0, "synced with gaps (a)"), (1, "synced with gaps (a), behind by 1 entry")],
)
def test_link_with_gaps_shows_its_remarks(entries_behind, expected):
    """One remark says how to convert a link to a tree, which is what closes many gaps."""
    peer = {"entries_behind": entries_behind, "comparison": "different", "remarks": ["a"]}
    assert describe_backlog(peer) == expected


def test_only_a_finished_comparison_without_gaps_is_up_to_date():
    def state(**fields):
        return describe_backlog({"entries_behind": 0, **fields})

    assert state() == state(comparison="same") == "up to date"
    assert state(comparison="pending", remarks=["a"]) == "comparison pending"
    assert state(comparison="different") == "synced with gaps"
    assert state(comparison="same", gaps=[{"text": "a", "hint": ""}]) == "synced with gaps"
