"""A link recovers from a lost `Refuse` or `Names`, which a full send queue can drop."""

from sync.journal.link import TallyVerdict
from sync.journal.messages import Entries, Names, PolicyChanged, Refuse, parse
from tests.sync.journal.tallying import (
    QUIET_S,
    differences,
    receive,
    sent,
    split_mesh,
    verdicts,
    visit,
)
from tests.sync.journal_mesh import Mesh


def lose(mesh: Mesh, monkeypatch, kind: type) -> None:
    """Drop all messages of one kind, until `monkeypatch` is undone."""
    perform = mesh.perform

    def lossy(node, effects) -> None:
        kept = [e for e in effects if not (hasattr(e, "body") and isinstance(parse(e.body), kind))]
        perform(node, kept)

    monkeypatch.setattr(mesh, "perform", lossy)


def mesh_with_a_stranger():
    """The hub has an entry of an author that the station does not admit."""
    mesh = Mesh(3)
    station, hub, stranger = mesh.nodes
    station.policy.strangers.add(stranger.id)
    mesh.write(stranger, "reading")
    visit(mesh, hub, stranger)
    mesh.connect(station, hub)
    return mesh, station, hub, stranger


def test_a_lost_refusal_is_repeated_when_the_entries_come_again(monkeypatch):
    mesh, station, hub, stranger = mesh_with_a_stranger()
    lose(mesh, monkeypatch, Refuse)
    mesh.settle(1)
    monkeypatch.undo()
    mesh.settle(30)
    assert differences(station, hub) == {stranger.id: (0, 1, 1)}
    mesh.sent.clear()
    mesh.settle(QUIET_S)
    assert not sent(mesh, Entries)


def test_lost_names_are_repeated_if_the_digests_never_match(monkeypatch):
    mesh, station, hub, stranger = mesh_with_a_stranger()
    mesh.settle(15)
    station.policy.strangers.clear()
    lose(mesh, monkeypatch, Names)
    mesh.perform(station, station.handle(PolicyChanged(), mesh.now))
    monkeypatch.undo()
    visit(mesh, station, stranger)  # so the station compares a log that the hub still omits
    mesh.settle(2 * QUIET_S)
    assert verdicts(station, hub) == {TallyVerdict.SAME}


def test_a_lost_mark_is_repeated_while_the_tallies_differ(monkeypatch):
    mesh, station, hub, _ = mesh_with_a_stranger()
    mesh.settle(15)
    lose(mesh, monkeypatch, Names)
    with station.database.transaction():
        station.store.differences.set_own_writers_only("notes", is_set=True)
        mesh.perform(station, station.engine.update_terms())
    monkeypatch.undo()
    mesh.settle(2 * QUIET_S)
    assert verdicts(station, hub) == {TallyVerdict.SAME}


def test_an_ordinary_split_repeats_no_names():
    mesh, top, depot, _ = split_mesh()
    mesh.connect(top, depot)
    mesh.settle(30)
    mesh.sent.clear()
    mesh.settle(600)
    assert not sent(mesh, Names)


def test_a_peer_that_asks_for_all_writers_gets_an_attestation_with_each_log():
    """Otherwise it takes the agent of a revoked node for a node. This must not need its hello."""
    mesh = Mesh(2)
    relay, top = mesh.nodes
    mesh.connect(relay, top)
    mesh.settle(1)
    agent = bytes(32)
    with relay.database.transaction():
        relay.store.authors.keep_attestation(agent, relay.id, b"attestation", is_mutual=True)
    receive(mesh, relay, top, Names(("notes",), (), (), ("notes",)))
    sharing = relay.engine.sharing
    first = Entries(bytes(16), 0, (), None, None)
    sent_twice = [sharing.vouched(sharing.links[top.id], agent, first) for _ in range(2)]
    assert [message.attestation for message in sent_twice] == [b"attestation"] * 2
