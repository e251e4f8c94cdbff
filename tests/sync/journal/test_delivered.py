"""A writer stores what each peer has."""

import pytest

from sync.journal import messages
from sync.journal.messages import AskHeld, HeldEntries, Misbehaved, Received
from tests.sync.journal_mesh import Mesh


class DeliveryMesh(Mesh):
    """The first node writes."""

    def connect(self, one, two):
        super().connect(one, two)
        self.settle()

    def write_all(self, texts):
        for text in texts:
            self.write(self.nodes[0], text)

    @property
    def log(self):
        writer = self.nodes[0]
        return writer.store.own_log("notes", writer.id, writer.run).id

    def lacking(self, peer):
        logs = self.nodes[0].engine.delivered.lacking(peer.id, "notes")
        return [span for spans in logs.values() for span in spans]

    def ask(self, peer):
        self.perform(self.nodes[0], self.nodes[0].engine.delivered.ask(peer.id, [self.log]))
        self.settle()

    def trim(self, node, end):
        with node.database.transaction():
            node.engine.retention.drop("notes", {self.log: end})

    def kinds(self):
        return {type(messages.parse(body)).__name__ for _, _, body in self.sent}

    def tell(self, sender, receiver, message):
        return receiver.handle(Received(sender.id, messages.encode(message)), self.now)


@pytest.fixture
def mesh():
    return DeliveryMesh(3)


def test_delivery_costs_no_message_and_survives_a_restart(mesh):
    ann, bob, cat = mesh.nodes
    mesh.connect(ann, bob)
    mesh.write_all("ab")
    assert mesh.lacking(bob) == [(0, 2)]
    mesh.settle(60)
    assert mesh.kinds() == {"Names", "Digest", "Entries"}
    mesh.cut_all()
    mesh.write_all("c")
    ann.start(mesh.now)
    assert (mesh.lacking(bob), mesh.lacking(cat)) == ([(2, 3)], [(0, 3)])


def test_stored_backlog_omits_what_an_older_release_may_have_delivered(mesh):
    ann, bob, _ = mesh.nodes
    mesh.connect(ann, bob)
    mesh.write_all("ab")
    mesh.settle(60)
    mesh.cut_all()
    mesh.write_all("c")
    ann.start(mesh.now)
    assert ann.engine.delivered.backlogs(bob.id, lambda _: False) == {"notes": 1}
    with ann.database.transaction():
        ann.database.execute("DELETE FROM delivered_logs")
    assert ann.engine.delivered.backlogs(bob.id, lambda _: False) == {}


def test_question_confirms_without_waiting_for_a_digest(mesh):
    ann, bob, _ = mesh.nodes
    mesh.connect(ann, bob)
    for text in "abc":
        mesh.write_all(text)
        mesh.ask(bob)
        assert mesh.lacking(bob) == []


def test_peer_answers_again_when_the_entry_arrives():
    mesh = DeliveryMesh(2)
    ann, bob = mesh.nodes
    mesh.connect(ann, bob)
    push = ann.write("a", mesh.now)
    mesh.ask(bob)
    assert mesh.lacking(bob) == [(0, 1)]
    assert ann.engine.delivered.ask(bob.id, [mesh.log]) == []
    mesh.perform(ann, push)
    mesh.settle()
    assert mesh.lacking(bob) == []


def test_entry_that_was_trimmed_first_never_counts(mesh):
    ann, bob, _ = mesh.nodes
    mesh.write_all("a")
    mesh.connect(ann, bob)
    mesh.settle(30)
    mesh.cut_all()
    mesh.write_all("bcd")
    mesh.trim(ann, 3)
    for _ in range(2):
        mesh.cut_all()
        mesh.connect(ann, bob)
        mesh.settle(30)
        assert mesh.lacking(bob) == [(1, 3)]
    mesh.sent.clear()
    mesh.settle(60)
    assert mesh.kinds() == {"Digest"}


def test_entry_that_the_peer_has_trimmed_still_counts(mesh):
    ann, bob, _ = mesh.nodes
    mesh.connect(ann, bob)
    mesh.write_all("ab")
    mesh.settle()
    mesh.trim(bob, 2)
    mesh.ask(bob)
    mesh.settle(30)
    assert mesh.lacking(bob) == []


def test_gap_from_a_relay_counts_only_once_it_is_filled(mesh):
    ann, bob, relay = mesh.nodes
    mesh.write_all("abc")
    mesh.connect(ann, relay)
    mesh.trim(relay, 2)
    mesh.connect(relay, bob)
    for quota_mb, texts in ((0, "c"), (1, "abc")):
        mesh.cut_all()
        bob.start(mesh.now, quota_mb=quota_mb)
        mesh.connect(ann, bob)
        mesh.settle(30)
        assert bob.texts(mesh.now) == list(texts)
        assert ann.engine.delivered.copy_of(bob.id, mesh.log).has(1) == ("b" in texts)
        mesh.sent.clear()
        mesh.settle(60)
        assert mesh.kinds() == {"Digest"}


def test_delivery_falls_after_a_restore_until_the_peer_has_room(mesh):
    ann, bob, _ = mesh.nodes
    mesh.write_all("a")
    mesh.connect(ann, bob)
    image = bob.database.image()
    mesh.write_all("bc")
    mesh.settle(30)
    assert mesh.lacking(bob) == []
    for quota_mb, lacking in ((0, [(1, 3)]), (1, [])):
        mesh.cut_all()
        bob.database.restore(image)
        bob.start(mesh.now, quota_mb=quota_mb)
        mesh.connect(ann, bob)
        assert mesh.lacking(bob) == lacking
        mesh.settle(30)
        assert mesh.lacking(bob) == lacking


def test_agents_log_counts_as_own(mesh):
    ann, bob, agent = mesh.nodes
    ann.keys[agent.id] = agent.author
    with ann.database.transaction():
        ann.engine.introduce(agent.id, node=ann.id, attestation=b"local")
    mesh.write(ann, "a", author=agent.id)
    assert mesh.lacking(bob) == [(0, 1)]


def test_peer_cannot_confirm_unwritten_entries_or_ask_about_other_logs():
    mesh = DeliveryMesh(3)
    ann, bob, cat = mesh.nodes
    mesh.write_all("a")
    mesh.connect_all()
    mesh.ask(bob)
    mesh.tell(bob, ann, HeldEntries(mesh.log, 99, 0, ()))
    ann.write("b", mesh.now)
    assert mesh.lacking(bob) == [(1, 2)]
    (answer,) = mesh.tell(cat, bob, AskHeld(mesh.log, 1))
    assert messages.parse(answer.body).size == 0
    (refusal,) = mesh.tell(bob, ann, HeldEntries(mesh.log, 1, 0, (1,)))
    assert isinstance(refusal, Misbehaved)


def test_client_entries_that_return_after_a_restore_mark_the_journal():
    mesh = DeliveryMesh(2)
    ann, bob = mesh.nodes
    image = ann.database.image()
    with ann.database.transaction():
        client = f"{ann.key.did}/client.app"
        ann.engine.append("notes", ann.id, tag="", text="a", originator=client, now=mesh.now)
        ann.engine.flush(mesh.now)
    mesh.connect(ann, bob)
    mesh.cut_all()
    ann.database.restore(image)
    ann.start(mesh.now)
    mesh.connect(ann, bob)
    assert ann.view.has_client_entries("notes")
