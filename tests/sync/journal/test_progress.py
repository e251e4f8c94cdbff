"""How far behind a peer is, according to what it has confirmed."""

import pytest

from sync.journal.engine import RECONCILE_S
from sync.journal.messages import PeerSupports, Row
from sync.journal.progress import REPORTED_MAX, Backlog, PeerProgress
from tests.sync.journal_mesh import Mesh, Node


def connect(mesh: Mesh) -> None:
    mesh.connect_all()
    for node, other in (mesh.nodes, reversed(mesh.nodes)):
        node.handle(PeerSupports(other.id, windows=True, holes=True, members=True), mesh.now)


@pytest.fixture(params=["lower key writes", "higher key writes"])
def pair(request: pytest.FixtureRequest) -> tuple[Mesh, Node, Node]:
    """The two sides of a link take different steps to compare their logs."""
    mesh = Mesh(2)
    is_higher = request.param == "higher key writes"
    writer, reader = sorted(mesh.nodes, key=lambda node: node.id, reverse=is_higher)
    connect(mesh)
    mesh.settle()
    return mesh, writer, reader


def test_pushed_entry_counts_only_once_confirmed(pair: tuple[Mesh, Node, Node]) -> None:
    mesh, writer, reader = pair
    mesh.write(writer, "lost")
    mesh.queue.clear()
    assert writer.engine.backlog(reader.id).entries == 1
    mesh.settle(3 * RECONCILE_S)
    assert writer.engine.backlog(reader.id).entries == 0
    assert reader.texts(mesh.now) == ["lost"]


def test_disconnected_peer_falls_behind_as_of_last_report(pair: tuple[Mesh, Node, Node]) -> None:
    mesh, writer, reader = pair
    mesh.write(writer, "seen")
    mesh.settle(1.3 * RECONCILE_S)
    compared_ms = writer.engine.backlog(reader.id).compared_ms
    mesh.cut_all()
    mesh.settle(100)
    for text in "abc":
        mesh.write(writer, text)
    assert writer.engine.backlog(reader.id) == Backlog(3, compared_ms)


def test_answer_confirms_entries_although_more_were_written(pair: tuple[Mesh, Node, Node]) -> None:
    mesh, writer, reader = pair
    for text in "abc":
        mesh.write(writer, text)
    mesh.perform(writer, writer.engine.ask_progress(reader.id, mesh.now))
    assert writer.engine.ask_progress(reader.id, mesh.now) == [], "it was just asked"
    mesh.write(writer, "d")
    mesh.settle()
    assert writer.engine.backlog(reader.id).entries in (0, 1)


def test_peer_that_lost_entries_is_behind_again(pair: tuple[Mesh, Node, Node]) -> None:
    mesh, writer, reader = pair
    mesh.write(writer, "a")
    mesh.settle(3 * RECONCILE_S)
    mesh.cut_all()
    restored = Node(mesh.nodes.index(reader) + 1)
    mesh.nodes = [writer, restored]
    mesh.by_id[reader.id] = restored
    connect(mesh)
    mesh.settle()
    assert writer.engine.backlog(reader.id).entries == 1


def test_journal_that_the_peer_does_not_share_is_not_up_to_date() -> None:
    mesh = Mesh(2)
    writer, reader = mesh.nodes
    reader.policy.barred.add((writer.id, "notes"))
    connect(mesh)
    mesh.write(writer, "a")
    mesh.settle(3 * RECONCILE_S)
    assert writer.engine.backlog(reader.id) == Backlog(unaccepted=("notes",))


def test_reported_sizes_are_bounded() -> None:
    progress = PeerProgress()
    rows = [Row(number.to_bytes(16), 1, bytes(8)) for number in range(REPORTED_MAX + 5)]
    for row in rows:
        progress.confirm(row.log, row.size, 0)
    assert progress.unconfirmed(rows) == 5


def test_peer_that_refuses_own_entries_is_not_up_to_date(pair: tuple[Mesh, Node, Node]) -> None:
    mesh, writer, refuser = pair
    refuser.policy.strangers.add(writer.id)
    mesh.write(refuser, "published")
    for text in "ab":
        mesh.write(writer, text)
    mesh.settle(3 * RECONCILE_S)
    assert refuser.texts(mesh.now) == ["published"]
    assert writer.engine.backlog(refuser.id).entries == 2
    assert refuser.engine.backlog(writer.id).entries == 0
    mesh.cut_all()
    assert writer.engine.backlog(refuser.id).entries == 2
