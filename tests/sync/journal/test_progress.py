"""How far behind a peer is, according to what it has confirmed."""

from unittest import mock

import pytest

from sync.journal import peers
from sync.journal.messages import Received, Refuse, Row, encode
from sync.journal.progress import REPORTED_MAX, Backlog, PeerProgress
from sync.journal.reconciler import RECONCILE_S
from sync.journal.summaries import Summary
from tests.sync.journal_mesh import Mesh, Node


def connect(mesh: Mesh) -> None:
    mesh.connect_all()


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
    assert writer.engine.peers.backlog(reader.id).entries == 1
    mesh.settle(3 * RECONCILE_S)
    assert writer.engine.peers.backlog(reader.id).entries == 0
    assert reader.texts(mesh.now) == ["lost"]


def test_disconnected_peer_falls_behind_as_of_last_report(pair: tuple[Mesh, Node, Node]) -> None:
    mesh, writer, reader = pair
    mesh.write(writer, "seen")
    mesh.settle(1.3 * RECONCILE_S)
    compared_ms = writer.engine.peers.backlog(reader.id).compared_ms
    mesh.cut_all()
    mesh.settle(100)
    for text in "abc":
        mesh.write(writer, text)
    assert writer.engine.peers.backlog(reader.id) == Backlog(3, compared_ms)


def test_answer_confirms_entries_although_more_were_written(pair: tuple[Mesh, Node, Node]) -> None:
    mesh, writer, reader = pair
    for text in "abc":
        mesh.write(writer, text)
    mesh.perform(writer, writer.engine.ask_progress(reader.id, mesh.now))
    assert writer.engine.ask_progress(reader.id, mesh.now) == [], "it was just asked"
    mesh.write(writer, "d")
    mesh.settle()
    assert writer.engine.peers.backlog(reader.id).entries in (0, 1)


def test_peer_that_lost_entries_is_behind_again(pair: tuple[Mesh, Node, Node]) -> None:
    mesh, writer, reader = pair
    mesh.write(writer, "a")
    mesh.settle(3 * RECONCILE_S)
    mesh.cut_all()
    restored = Node(mesh.nodes.index(reader) + 1)
    mesh.nodes = [writer, restored]
    mesh.by_id[reader.id] = restored
    writer.engine._transfer.on_want = lambda *_: []  # or the peer would catch up at once
    connect(mesh)
    mesh.settle()
    assert writer.engine.peers.backlog(reader.id).entries == 1


def test_journal_that_the_peer_does_not_share_is_not_up_to_date() -> None:
    mesh = Mesh(2)
    writer, reader = mesh.nodes
    reader.policy.barred.add((writer.id, "notes"))
    connect(mesh)
    mesh.write(writer, "a")
    mesh.settle(3 * RECONCILE_S)
    assert writer.engine.peers.backlog(reader.id) == Backlog(unaccepted=("notes",))


def test_reported_sizes_are_bounded() -> None:
    progress = PeerProgress()
    rows = [Row(number.to_bytes(16), 1, bytes(8)) for number in range(REPORTED_MAX + 5)]
    for row in rows:
        progress.confirm(row.log, row.size, 0)
    assert progress.unconfirmed(Summary.of(rows)) == 5


def test_peer_that_refuses_own_entries_is_not_up_to_date(pair: tuple[Mesh, Node, Node]) -> None:
    mesh, writer, refuser = pair
    refuser.policy.strangers.add(writer.id)
    mesh.write(refuser, "published")
    for text in "ab":
        mesh.write(writer, text)
    mesh.settle(3 * RECONCILE_S)
    assert refuser.texts(mesh.now) == ["published"]
    assert writer.engine.peers.backlog(refuser.id).entries == 2
    assert refuser.engine.peers.backlog(writer.id).entries == 0
    mesh.cut_all()
    assert writer.engine.peers.backlog(refuser.id).entries == 2


def crowd_with_logs(mesh: Mesh, node: Node, count: int) -> None:
    """Make `node` write `count` logs, one for each restart."""
    for _ in range(count):
        node.start(mesh.now)
        node.write("filler", mesh.now)


def test_backlog_examines_only_own_logs_in_a_large_store(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peers, "BACKLOG_LOGS_MAX", 4)
    mesh = Mesh(2)
    writer, flooder = mesh.nodes
    crowd_with_logs(mesh, flooder, 10)
    connect(mesh)
    mesh.settle(3 * RECONCILE_S)
    mesh.cut_all()
    mesh.write(writer, "new")
    examined: list[Row] = []
    unconfirmed = PeerProgress.unconfirmed

    def recording(progress: PeerProgress, rows: list[Row]) -> int:
        examined.extend(rows)
        return unconfirmed(progress, rows)

    monkeypatch.setattr(PeerProgress, "unconfirmed", recording)
    assert writer.engine.peers.backlog(flooder.id).entries == 1
    assert len(examined) == 1


def test_large_store_counts_other_logs_at_each_comparison(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(peers, "BACKLOG_LOGS_MAX", 4)
    mesh = Mesh(3)
    keeper, reader, flooder = mesh.nodes
    crowd_with_logs(mesh, flooder, 10)
    mesh.connect(keeper, reader)
    mesh.settle()
    mesh.up.remove((keeper.id, reader.id))  # the reader receives nothing for a while
    mesh.connect(keeper, flooder)
    mesh.settle()
    keeper.engine.ask_progress(reader.id, mesh.now)
    assert keeper.engine.peers.backlog(reader.id).entries == 10
    mesh.up.add((keeper.id, reader.id))
    mesh.settle(3 * RECONCILE_S)
    assert keeper.engine.peers.backlog(reader.id).entries == 0


def test_refusals_of_a_peer_cost_no_queries(pair: tuple[Mesh, Node, Node]) -> None:
    mesh, writer, refuser = pair
    for number in range(100):
        writer.handle(Received(refuser.id, encode(Refuse("notes", number.to_bytes(32)))), mesh.now)
    with mock.patch.object(writer.database, "execute", wraps=writer.database.execute) as execute:
        assert writer.engine.peers.backlog(refuser.id).refused == ()
        assert writer.engine.peers.refusing("notes") == []
    assert execute.call_count == 0
