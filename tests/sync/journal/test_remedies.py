"""Each kind of difference gets its own remedy."""

from sync.journal import erasures
from sync.journal.messages import PolicyChanged
from sync.journal.remedies import Remedy
from tests.sync.journal.staging import agent_of
from tests.sync.journal.tallying import QUIET_S, bar, erase, notes_of, permit, split_mesh, visit
from tests.sync.journal_mesh import Mesh


def remedies(mesh, first, second):
    """Return the remedies that each of two nodes offers, once their link is quiet."""
    mesh.connect(first, second)
    mesh.settle(QUIET_S)
    return [
        [found.remedy for found in node.engine.remedies.advise(node.engine.tallies.with_peer(key))]
        for node, key in ((first, second.id), (second, first.id))
    ]


def with_stranger():
    """The depot has the entries of a writer that the top has never admitted, nor heard of."""
    mesh = Mesh(4)
    top, depot, stranger, former = mesh.nodes
    top.policy.strangers.add(stranger.id)
    top.policy.barred.add((stranger.id, "notes"))
    mesh.write(stranger, "far away")
    visit(mesh, depot, stranger)
    return mesh, top, depot, stranger, former


def test_a_barred_author_is_refetched():
    mesh, top, depot, laptop = split_mesh()
    top.policy.barred.add((laptop.id, "notes"))
    assert remedies(mesh, top, depot) == [[Remedy.REFETCH], [Remedy.PEER_LACKS]]


def test_a_stranger_is_accepted_with_all_writers():
    mesh, top, depot, *_ = with_stranger()
    assert remedies(mesh, top, depot) == [[Remedy.ACCEPT_ALL_WRITERS], [Remedy.PEER_LACKS]]


def test_all_writers_is_not_offered_if_it_would_undo_a_removal():
    mesh, top, depot, _, former = with_stranger()
    mesh.write(former, "before the removal")
    visit(mesh, top, former)
    visit(mesh, depot, former)
    top.policy.strangers.add(former.id)
    assert remedies(mesh, top, depot)[0] == [Remedy.REFETCH]


def test_all_writers_is_not_offered_for_a_barred_stranger():
    mesh, top, depot, stranger, _ = with_stranger()
    bar(mesh, top, stranger)
    assert remedies(mesh, top, depot)[0] == [Remedy.REFETCH]


def test_a_readers_entries_are_never_refetched():
    mesh = Mesh(2)
    sharer, reader = mesh.nodes
    sharer.policy.strangers.add(reader.id)
    sharer.handle(PolicyChanged(), mesh.now)
    mesh.write(reader, "not allowed")
    assert remedies(mesh, sharer, reader) == [[Remedy.READER_WROTE], [Remedy.OWN_ENTRIES_REFUSED]]


def test_a_local_erasure_has_no_destructive_remedy():
    mesh = Mesh(2)
    author, other = mesh.nodes
    mesh.write(author, "one")
    visit(mesh, author, other)
    erase(mesh, other, "one")
    assert remedies(mesh, other, author) == [[Remedy.ERASED_HERE], [Remedy.ERASED_THERE]]


def test_signed_erasures_beyond_the_daily_limit_can_be_applied(monkeypatch):
    monkeypatch.setattr(erasures, "DAILY_MAX", 0)
    mesh = Mesh(2)
    author, other = mesh.nodes
    mesh.write(author, "one")
    visit(mesh, author, other)
    erase(mesh, author, "one")
    assert remedies(mesh, other, author) == [[Remedy.APPLY_ERASURES], [Remedy.ERASED_HERE]]


def test_a_signed_erasure_is_told_from_a_local_one():
    mesh = Mesh(2)
    author, other = mesh.nodes
    mesh.write(author, "one")
    visit(mesh, author, other)
    erase(mesh, other, "one")
    erase(mesh, author, "one")
    signed = [node.engine.remedies.has_signed_erasure(notes_of(author)) for node in mesh.nodes]
    assert signed == [True, False]


def test_agent_whose_attestation_expired_is_refetched():
    mesh = Mesh(3)
    home, relay, late = mesh.nodes
    mesh.write(home, "by an agent", author=agent_of(mesh, home).public_key)
    visit(mesh, home, relay)
    mesh.now_s += 366 * 86_400
    assert remedies(mesh, late, relay) == [[Remedy.REFETCH], [Remedy.PEER_LACKS]]
    permit(mesh, late, relay, home, 1)
    mesh.settle(QUIET_S)
    assert late.texts(mesh.now) == ["by an agent"]
