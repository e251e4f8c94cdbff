"""A writer learns which of its entries a peer has discarded, in the message that confirms them."""

import pytest

from sync.journal import held_answers, messages
from sync.journal.content import PATCH_MARK
from sync.journal.messages import Digest, ErasuresApplied, HeldEntries
from sync.records.patch import FieldValue, Patch
from tests.sync.journal.erasing import ErasingMesh, erasure_log

PATCH = str(Patch(1, {"name": FieldValue.of("Ada")}, {}))


class LateMesh(ErasingMesh):
    """An office that erases records, a laptop that writes them, and a depot."""

    def __init__(self, **network):
        super().__init__(3, **network)
        self.office, self.laptop, self.depot = self.nodes

    def join(self, one, two):
        self.connect(one, two)
        self.settle(30)

    def patch(self, record_id):
        node = self.laptop
        with node.database.transaction():
            node.engine.append(
                "notes", node.id, tag=record_id, text=PATCH, originator=PATCH_MARK, now=self.now
            )
            self.perform(node, node.engine.flush(self.now))

    def retire(self, record_id):
        with self.office.database.transaction():
            effects = self.office.engine.erase_record("notes", record_id, self.now)
        self.perform(self.office, effects)
        self.settle(30)

    @property
    def log(self):
        return self.laptop.store.own_log("notes", self.laptop.id, self.laptop.run).id

    def delivery(self, peer=None):
        """Return the laptop's indexes that count as stored on a peer, and the discarded ones."""
        key = (peer or self.office).id
        logs = self.laptop.engine.delivered
        discarded = logs.discards.by_peer(key, self.log)
        copy = logs.copy_of(key, self.log)
        return {seq for seq in range(copy.size) if copy.has(seq)} - discarded, discarded


@pytest.mark.parametrize("seed", range(8))
def test_late_patch_never_counts_as_stored_on_a_lossy_link(seed):
    mesh = LateMesh(seed=seed)
    mesh.join(mesh.office, mesh.laptop)
    mesh.patch("17")
    mesh.settle(30)
    mesh.retire("17")
    mesh.loss = 0.3
    mesh.patch("17")
    mesh.patch("18")
    for _ in range(600):
        mesh.settle(1)
        assert 1 not in mesh.delivery()[0]
    assert mesh.delivery() == ({0, 2}, {1})


def test_patch_that_arrived_through_a_relay_is_discarded_only_by_the_eraser():
    mesh = LateMesh()
    mesh.retire("17")
    mesh.patch("17")
    mesh.join(mesh.laptop, mesh.depot)
    mesh.join(mesh.depot, mesh.office)
    mesh.join(mesh.laptop, mesh.office)
    assert mesh.delivery() == (set(), {0})
    assert mesh.delivery(mesh.depot) == ({0}, set())


def test_entry_that_its_writer_erased_counts_as_delivered():
    mesh = LateMesh()
    mesh.erase(mesh.laptop, *mesh.append(mesh.laptop, ["mistake"]))
    mesh.join(mesh.laptop, mesh.office)
    mesh.settle(60)
    assert mesh.delivery() == ({0}, set())
    assert not any(digest.has_discarded for digest in mesh.messages_to(mesh.laptop, Digest))


def test_discards_that_do_not_fit_stay_unconfirmed(monkeypatch):
    monkeypatch.setattr(held_answers, "DISCARDED_MAX", 2)
    mesh = LateMesh()
    mesh.retire("17")
    for record_id in ("17", "17", "18", "17", "17"):
        mesh.patch(record_id)
    mesh.join(mesh.laptop, mesh.office)
    assert mesh.delivery() == ({2}, {3, 4})


def test_other_node_learns_nothing_about_discards():
    mesh = LateMesh()
    mesh.retire("17")
    mesh.patch("17")
    mesh.join(mesh.laptop, mesh.office)
    mesh.join(mesh.depot, mesh.office)
    (answer,) = mesh.send(mesh.depot, mesh.office, messages.AskHeld(mesh.log, 1))
    assert messages.parse(answer.body) == HeldEntries(mesh.log, 0, 0, ())
    assert not any(digest.has_discarded for digest in mesh.messages_to(mesh.depot, Digest))


def test_full_list_of_kept_records_covers_every_record_until_the_next_answer():
    mesh = LateMesh()
    mesh.join(mesh.laptop, mesh.office)
    mesh.retire("17")
    keeping = mesh.office.engine.confirmations.keeping
    widest = tuple(chr(0x10000 + number) * 128 for number in range(messages.KEPT_MAX))
    for kept, peers in ((widest[1:], set()), (widest, {mesh.laptop.id})):
        mesh.send(mesh.laptop, mesh.office, ErasuresApplied(erasure_log(mesh.office), 1, 1, kept))
        assert keeping("notes", "17") == peers
    mesh.settle(30)
    assert not keeping("notes", "17")
