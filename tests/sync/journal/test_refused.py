"""An entry counts as refused only if no peer has it, had it, or could still accept it."""

from sync.journal.entry import EntryPlace
from sync.journal.link import TallyVerdict
from sync.journal.messages import PolicyChanged
from tests.sync.journal.tallying import QUIET_S, places, verdicts
from tests.sync.journal_mesh import Mesh


def link(mesh, first, second):
    mesh.connect(first, second)
    mesh.settle(30)


def set_reader(mesh, sharer, node, *, is_reader=True):
    sharer.policy.strangers = {node.id} if is_reader else set()
    mesh.perform(sharer, sharer.handle(PolicyChanged(), mesh.now))


def refused_texts(mesh, node, *, is_answered=True):
    refused = node.engine.refused
    peers = refused.peers_of("notes")
    logs = list(map(node.store.log, refused.unconfirmed_logs("notes")))
    with node.database.transaction():
        effects = [effect for log in logs for effect in refused.ask(log, peers)]
    if is_answered:
        mesh.perform(node, effects)
        mesh.settle()
    found = {
        EntryPlace(log.id, seq)
        for log in logs
        for seq in range(refused.first_refused(log, peers), log.size)
    }
    return [text for text, place in places(mesh, node).items() if place in found]


def downgraded(nodes=2):
    mesh = Mesh(nodes)
    sharer, reader, *_ = mesh.nodes
    mesh.write(reader, "accepted")
    link(mesh, sharer, reader)
    set_reader(mesh, sharer, reader)
    mesh.write(reader, "refused")
    mesh.settle(30)
    return mesh, sharer, reader


def erase_refused(mesh, node):
    targets = [places(mesh, node)[text] for text in refused_texts(mesh, node)]
    with node.database.transaction():
        effects = node.engine.erase_everywhere("notes", targets, mesh.now)
    mesh.perform(node, effects)
    mesh.settle(QUIET_S)


def assert_up_to_date(mesh, sharer, reader):
    assert reader.texts(mesh.now) == sharer.texts(mesh.now)
    assert verdicts(sharer, reader) == {TallyVerdict.SAME}
    assert reader.engine.peers.backlog(sharer.id).entries == 0
    assert reader.engine.peers.backlog(sharer.id).refused == ()


def test_erasing_the_refused_entries_of_a_former_writer_ends_the_difference():
    mesh, sharer, reader = downgraded()
    erase_refused(mesh, reader)
    assert reader.texts(mesh.now) == ["accepted"]
    assert_up_to_date(mesh, sharer, reader)

    mesh.write(reader, "refused again")
    backlog = reader.engine.peers.backlog(sharer.id)
    assert (backlog.entries, backlog.refused) == (1, ("notes",))


def test_erasing_the_entries_of_a_node_that_always_was_a_reader_ends_the_difference():
    mesh = Mesh(2)
    sharer, reader = mesh.nodes
    set_reader(mesh, sharer, reader)
    mesh.write(reader, "refused")
    link(mesh, sharer, reader)
    erase_refused(mesh, reader)
    assert_up_to_date(mesh, sharer, reader)

    set_reader(mesh, sharer, reader, is_reader=False)
    mesh.write(reader, "allowed")
    mesh.settle(QUIET_S)
    assert sharer.texts(mesh.now) == ["allowed"]
    assert sharer.database.value("SELECT sum(withheld) FROM journal_logs") == 0


def test_an_entry_that_the_peer_stored_without_confirming_it_is_spared():
    mesh = Mesh(2)
    sharer, reader = mesh.nodes
    link(mesh, sharer, reader)
    mesh.write(reader, "pushed")
    mesh.settle()
    mesh.cut(sharer, reader)
    set_reader(mesh, sharer, reader)
    assert reader.engine.retention.unsynced.count("notes") == 1
    mesh.write(reader, "refused")
    link(mesh, sharer, reader)
    assert refused_texts(mesh, reader) == ["refused"]


def test_an_entry_that_a_restored_peer_once_confirmed_is_spared():
    mesh = Mesh(2)
    sharer, reader = mesh.nodes
    backup = sharer.database.image()
    mesh.write(reader, "accepted")
    link(mesh, sharer, reader)
    mesh.cut(sharer, reader)
    sharer.database.restore(backup)
    sharer.start(mesh.now)
    set_reader(mesh, sharer, reader)
    mesh.write(reader, "refused")
    link(mesh, sharer, reader)
    assert refused_texts(mesh, reader) == ["refused"]


def test_nothing_is_refused_until_the_peer_has_answered():
    mesh, _, reader = downgraded()
    assert refused_texts(mesh, reader, is_answered=False) == []


def test_nothing_is_refused_while_the_peer_is_offline():
    mesh, sharer, reader = downgraded()
    mesh.cut(sharer, reader)
    assert refused_texts(mesh, reader) == []


def test_nothing_is_refused_while_another_peer_may_accept_it():
    mesh, _, reader = downgraded(3)
    link(mesh, reader, mesh.nodes[2])
    mesh.cut(reader, mesh.nodes[2])
    mesh.write(reader, "unsynced")
    mesh.settle(30)
    assert refused_texts(mesh, reader) == []


def test_nothing_is_refused_without_a_peer():
    mesh = Mesh(1)
    mesh.write(mesh.nodes[0], "local")
    assert refused_texts(mesh, mesh.nodes[0]) == []
