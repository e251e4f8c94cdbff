"""Erasing a record of several authors, between journal engines."""

import random

import pytest

from sync.journal import patch_erasures
from sync.journal.check import salvage_journals
from sync.journal.content import PATCH_MARK, erasable_record
from sync.journal.entry import ERASURES, Entry, EntryPlace, LogName
from sync.journal.erasures import DAILY_MAX
from sync.journal.feed import JournalFeed
from sync.journal.messages import Entries, PolicyChanged
from sync.journal.tables.schema import JOURNALS_SCHEMA
from sync.records.patch import DELETE, ERASE, FieldValue, Patch
from sync.storage import migrations
from tests.databases import empty_database
from tests.sync.journal.erasing import ErasingMesh, release, remove_all, whole_log
from tests.sync.journal_mesh import NETWORK

SECRET = str(Patch(1, {"name": FieldValue.of("Ada")}, {}))
OTHER = str(Patch(1, {"name": FieldValue.of("Bob")}, {}))
DELETES = [str(Patch(2, values, {})) for values in (DELETE, ERASE)]


class OfficeMesh(ErasingMesh):
    """An office, and two laptops that let it erase."""

    def __init__(self):
        super().__init__(3)
        self.office, self.ann, self.ben = self.nodes
        self.permitted = {self.ann, self.ben}
        self.late = []
        for node in self.nodes:
            self.restart(node)

    def restart(self, node, image=None):
        self.cut_all()
        if image:
            node.database.restore(image)
        node.start(self.now)
        patches = node.engine.patches
        patches.has_permission.fill(lambda _, key: node in self.permitted and key == self.office.id)
        patches.on_late.fill(lambda _, record_id: self.late.append(record_id))

    def toggle_permission(self, node):
        self.permitted ^= {node}
        self.perform(node, node.handle(PolicyChanged(), self.now))
        self.settle(30)

    def patch(self, node, *texts, tag="17", mark=PATCH_MARK):
        with node.database.transaction():
            node.engine.append_batch(
                "notes", node.id, tag=tag, texts=texts, originator=mark, now=self.now
            )
            self.perform(node, node.engine.flush(self.now))
        self.settle(0.01)
        log = node.store.log(LogName("notes", node.id, node.run).id)
        return EntryPlace(log.id, log.size - 1)

    def retire(self, *ids, seconds=30):
        for record_id in ids or ["17"]:
            with self.office.database.transaction():
                effects = self.office.engine.erase_record("notes", record_id, self.now)
            self.perform(self.office, effects)
        self.settle(seconds)

    def confirmations(self):
        engine = self.office.engine
        return engine.confirmations.of("notes", engine.patches.signed("notes", "17"))


@pytest.fixture
def mesh():
    mesh = OfficeMesh()
    mesh.link(mesh.office, mesh.ann)
    return mesh


def reported(node):
    return list(node.store.tombstones.reports.read("notes", 0, 1_000).values())


def test_erasure_removes_all_patches_but_deletes_and_leaves_a_new_node_no_gap(mesh):
    mesh.patch(mesh.ann, SECRET, "malformed Ada", *DELETES)
    mesh.patch(mesh.ann, "plain", mark="")
    mesh.patch(mesh.ann, OTHER, tag="170")
    mesh.patch(mesh.office, *[SECRET] * 300)
    mesh.retire()
    mesh.link(mesh.ann, mesh.ben)
    for node in mesh.nodes:
        mesh.assert_has(node, [*DELETES, "plain", OTHER], erased=302)
        assert node.engine.patches.is_retired("notes", "17")
        assert not node.engine.patches.is_retired("notes", "170")
        assert len(reported(node)) == 302
    assert mesh.confirmations() == {mesh.ann.id: True}
    assert mesh.late == []
    mesh.assert_idle()


@pytest.mark.parametrize(
    ("text", "tag", "mark"),
    [(SECRET, "17", ""), (SECRET, "17", " +2"), (DELETES[0], "17", " +1"), (SECRET, "18", " +1")],
)
def test_eraser_cannot_erase_another_kind_of_entry_before_or_after_it_arrives(
    mesh, text, tag, mark
):
    place = mesh.patch(mesh.ben, text, tag=tag, mark=mark)
    with mesh.office.database.transaction():
        mesh.office.engine.patches.sign("notes", "17", str(place))
    mesh.settle(30)
    assert mesh.ann.store.tombstones.is_granted("notes", place)
    mesh.link(mesh.ann, mesh.ben)
    for node in (mesh.ann, mesh.ben):
        assert release(node, mesh.office) == 0
        mesh.assert_has(node, [text])


def test_erasure_without_a_record_id_never_uses_the_permission(mesh):
    place = mesh.patch(mesh.ann, SECRET)
    mesh.erase(mesh.office, place)
    assert not mesh.office.store.has_log("notes" + ERASURES, mesh.office.id)
    mesh.sign_records(mesh.office, place)
    mesh.assert_has(mesh.ann, [SECRET])


def test_later_permission_applies_stored_erasures_and_its_end_brings_nothing_back(mesh):
    mesh.permitted.clear()
    mesh.link(mesh.ann, mesh.ben)
    place = mesh.patch(mesh.ben, SECRET)
    mesh.patch(mesh.office, OTHER)
    mesh.retire()
    mesh.assert_has(mesh.ann, [SECRET], erased=1)
    assert not mesh.ann.engine.patches.is_retired("notes", "17")
    assert mesh.confirmations() == {mesh.ann.id: False}
    mesh.toggle_permission(mesh.ann)
    assert mesh.confirmations() == {mesh.ann.id: True}
    mesh.toggle_permission(mesh.ann)
    remove_all(mesh.ann)
    with mesh.ann.database.transaction():
        mesh.ann.store.want_again(mesh.ann.store.log(place.log))
    mesh.send(mesh.ben, mesh.ann, whole_log(mesh.ben, place.log))
    mesh.assert_has(mesh.ann, [], erased=1)


def test_peer_that_would_store_the_patch_later_has_not_confirmed(mesh):
    mesh.patch(mesh.ann, SECRET)
    mesh.retire()
    mesh.permitted.remove(mesh.ben)
    mesh.link(mesh.office, mesh.ben)
    assert mesh.confirmations() == {mesh.ann.id: True, mesh.ben.id: False}


def test_ids_beyond_the_daily_limit_wait_for_the_owner_while_the_permission_lasts(mesh):
    ids = [str(number) for number in range(DAILY_MAX + 2)]
    for record_id in ids:
        mesh.patch(mesh.ann, SECRET, SECRET, tag=record_id)
    mesh.retire(*ids)
    mesh.erase(mesh.office, *mesh.append(mesh.office))  # entries have their own limit
    assert mesh.ann.engine.erasures.waiting() == {("notes", mesh.office.id): 4}
    mesh.link(mesh.office, mesh.ben)
    mesh.assert_has(mesh.ben, [], erased=207)
    mesh.toggle_permission(mesh.ann)
    assert release(mesh.ann, mesh.office) == 0
    mesh.toggle_permission(mesh.ann)
    assert release(mesh.ann, mesh.office) == 4
    mesh.assert_has(mesh.ann, [], erased=207)


@pytest.mark.parametrize("how", ["directly", "after a restore", "after its tombstone"])
def test_late_patch_is_erased_before_the_feed_or_a_peer_gets_it(mesh, how):
    office, ann, ben = mesh.nodes
    backup = office.database.image()
    mesh.retire()
    place = mesh.patch(ben, SECRET)
    if how == "after a restore":
        mesh.restart(office, backup)
        mesh.link(office, ann)
    elif how == "after its tombstone":
        mesh.send(ann, office, whole_log(ben, place.log, hashed=[0]))
    mesh.link(office, ben)
    for node in mesh.nodes:
        mesh.assert_has(node, [], erased=1)
    assert JournalFeed(office.database, "notes").head().number == 0
    assert not any(b"Ada" in b"".join(sent.entries) for sent in mesh.messages_to(ann, Entries))
    assert mesh.late == ["17"]


def test_restored_eraser_sweeps_what_came_before_its_erasure_log_within_the_limit(mesh):
    ids = [str(number) for number in range(DAILY_MAX + 1)]
    backup = mesh.office.database.image()
    mesh.retire(*ids)
    mesh.restart(mesh.office, backup)
    for record_id in ids:
        mesh.patch(mesh.ben, SECRET, tag=record_id)
    mesh.link(mesh.office, mesh.ben)
    mesh.link(mesh.office, mesh.ann)
    mesh.assert_has(mesh.office, [SECRET], erased=DAILY_MAX)
    assert release(mesh.office, mesh.office) == 1
    assert mesh.late == ids


def test_sweep_resumes_after_a_kill(mesh, monkeypatch):
    monkeypatch.setattr(patch_erasures, "SWEPT_MAX", 2)
    mesh.patch(mesh.ann, OTHER, tag="18")
    mesh.patch(mesh.ann, *[SECRET] * 5)
    mesh.retire(seconds=0)
    assert mesh.office.view.erased("notes") == 1
    mesh.restart(mesh.office)
    mesh.settle(0)
    assert mesh.office.view.erased("notes") == 1
    assert mesh.office.engine.patches.is_due
    mesh.retire("18")
    mesh.assert_has(mesh.office, [], erased=6)
    assert not mesh.office.engine.patches.is_sweeping("notes", "17")


def test_staged_patch_of_a_running_task_is_discarded(mesh):
    office = mesh.office
    task = {"task_id": bytes(32), "originator": PATCH_MARK, "now": mesh.now}
    with office.database.transaction():
        office.engine.stage("notes", office.id, number=1, tag="17", text=SECRET, **task)
        office.engine.stage("notes", office.id, number=2, tag="18", text=OTHER, **task)
    mesh.retire()
    with office.database.transaction():
        office.engine.commit_staged(bytes(32))
        office.engine.flush(mesh.now)
    mesh.assert_has(office, [OTHER])
    assert mesh.late == ["17"]


def test_upgrade_indexes_the_erasures_that_an_older_release_stored(mesh):
    mesh.permitted.clear()
    places = [mesh.patch(mesh.office, OTHER), mesh.patch(mesh.ann, SECRET)]
    mesh.retire()
    database = mesh.ann.database
    with database.transaction():
        database.execute("UPDATE erasures SET record = NULL")
        database.execute("DELETE FROM retired_records; DELETE FROM erasure_reports")
        migrations._record_erasures(database)
    mesh.permitted.add(mesh.ann)
    mesh.restart(mesh.ann)
    mesh.settle(1)
    mesh.assert_has(mesh.ann, [], erased=2)
    assert mesh.ann.engine.patches.is_retired("notes", "17")
    assert reported(mesh.ann) == places


def recover(mesh, node, image):
    old = empty_database(JOURNALS_SCHEMA)
    old.restore(image)
    with node.database.transaction():
        salvage_journals(old, node.database, network=NETWORK, may_erase=lambda *_: True)
    mesh.restart(node)


def test_recovery_keeps_erased_records_erased(mesh):
    mesh.ann.policy.strangers.add(mesh.ben.id)
    mesh.link(mesh.office, mesh.ben)
    mesh.patch(mesh.ben, SECRET)
    mesh.cut(mesh.office, mesh.ben)
    mesh.retire()
    recover(mesh, mesh.ann, mesh.ben.database.image())
    mesh.assert_has(mesh.ann, [], erased=1)
    mesh.patch(mesh.ben, SECRET)
    recover(mesh, mesh.office, mesh.ben.database.image())
    mesh.settle(1)
    mesh.assert_has(mesh.office, [], erased=2)


def test_recovery_keeps_an_entry_whose_erasure_waits_for_the_owner(mesh):
    mesh.erase(mesh.office, *mesh.append(mesh.office, ["text"] * (DAILY_MAX + 1)))
    recover(mesh, mesh.ben, mesh.ann.database.image())
    mesh.assert_has(mesh.ben, ["text"], erased=DAILY_MAX)
    assert release(mesh.ben, mesh.office) == 1


def test_report_of_an_erasure_outlives_retention(mesh):
    early, late, _ = mesh.append(mesh.office)
    mesh.erase(mesh.office, early)
    remove_all(mesh.ann)
    mesh.erase(mesh.office, late)
    assert reported(mesh.ann) == [early, late]


def test_mutated_patch_is_erasable_unless_it_is_a_delete():
    rng = random.Random(1)
    for _ in range(2_000):
        text = rng.choice([SECRET, *DELETES, "[" * 3_000, "[]", "1"])
        at = rng.randrange(len(text))
        text = text[:at] + rng.choice('{}[]",:1x ') + text[at + rng.randrange(3) :]
        found = erasable_record(Entry(1, bytes(16), PATCH_MARK, "17", text).encode())
        if patch := Patch.parse(text):
            assert (found is None) == patch.is_delete
        assert found == "17" or "_deleted" in text


def test_peer_without_the_permission_confirms_the_erasure_of_the_signers_own_patch(mesh):
    mesh.permitted.clear()
    mesh.patch(mesh.office, SECRET)
    mesh.retire()
    mesh.link(mesh.office, mesh.ben)
    assert mesh.confirmations() == {mesh.ann.id: True, mesh.ben.id: True}


def test_blocked_eraser_does_not_erase_a_patch_that_arrives_later(mesh):
    place = mesh.patch(mesh.ben, SECRET)
    with mesh.office.database.transaction():
        mesh.office.engine.patches.sign("notes", "17", str(place))
    mesh.settle(30)
    assert mesh.ann.store.tombstones.is_granted("notes", place)
    mesh.permitted.clear()
    mesh.ann.engine.erasures.may_release = lambda _, node: node != mesh.office.id
    mesh.link(mesh.ann, mesh.ben)
    mesh.assert_has(mesh.ann, [SECRET])


def test_confirmation_covers_only_the_patches_that_the_eraser_had(mesh):
    unseen = mesh.patch(mesh.ann, OTHER)
    mesh.patch(mesh.ann, SECRET)
    with mesh.office.database.transaction():
        mesh.office.engine.erase("notes", [unseen], mesh.now)  # only there
    mesh.retire()
    assert mesh.confirmations() == {mesh.ann.id: True}
    assert mesh.ann.texts(mesh.now) == [OTHER]
