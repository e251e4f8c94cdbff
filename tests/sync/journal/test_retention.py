"""Retention: the remaining entries verify, peers catch up, and removed entries stay removed."""

import random
from dataclasses import replace

import pytest

from sync.embeddings import HashingEmbedder
from sync.journal import messages
from sync.journal.check import check_journals, repair_journals, salvage_journals
from sync.journal.messages import Misbehaved, Received
from sync.journal.tables.schema import JOURNALS_SCHEMA
from sync.journal.view import JournalView
from sync.keep import Keep
from sync.search import SearchIndex
from sync.storage import migrations
from sync.storage.database import Database
from tests.sync.journal_mesh import NETWORK, Mesh, Node

pytestmark = pytest.mark.slow("long")

NEWEST = Keep(age_ms=500)


def link(mesh: Mesh, one: Node, two: Node) -> None:
    mesh.connect(one, two)
    mesh.settle(30)


def write(mesh: Mesh, node: Node, word: str, count: int) -> list[str]:
    mesh.settle(1)
    texts = [f"{word} {number}" for number in range(count)]
    with node.database.transaction():
        for text in texts:
            node.engine.append("notes", node.id, tag="", text=text, originator="", now=mesh.now)
        mesh.perform(node, node.engine.flush(mesh.now))
    mesh.settle()
    return texts


def trim(mesh: Mesh, node: Node, keep: Keep = NEWEST) -> None:
    with node.database.transaction():
        while node.engine.retention.trim("notes", keep, now_ms=mesh.now.wall_ms):
            node.engine.note_room()


def drop(node: Node) -> None:
    sizes = {log.log: log.size for log in node.view.logs("notes")}
    with node.database.transaction():
        while sizes:
            node.engine.retention.drop("notes", sizes)


def assert_has(mesh: Mesh, node: Node, texts: list[str]) -> None:
    assert node.texts(mesh.now) == texts
    assert node.view.counts("notes")["entries"] == len(texts)
    check = check_journals(node.database, network=NETWORK)
    assert (check.is_sound, check.entries) == (True, len(texts))
    assert not any(isinstance(effect, Misbehaved) for effect in node.effects)


def later_message_types(mesh: Mesh) -> set[type]:
    mesh.settle(60)
    mesh.sent.clear()
    mesh.settle(60)
    return {type(messages.parse(body)) for _, _, body in mesh.sent}


def test_removed_entries_do_not_come_back_and_the_peer_keeps_its_own() -> None:
    mesh = Mesh(2)
    ann, bob = mesh.nodes
    link(mesh, ann, bob)
    old, new = write(mesh, ann, "old", 300), write(mesh, ann, "new", 30)
    trim(mesh, ann)
    mesh.cut_all()
    new += write(mesh, ann, "away", 3)
    link(mesh, ann, bob)
    new += write(mesh, ann, "later", 3)
    assert later_message_types(mesh) == {messages.Digest}
    assert_has(mesh, ann, new)
    assert_has(mesh, bob, old + new)


def test_new_peer_catches_up_and_fills_the_gap_from_another_peer() -> None:
    mesh = Mesh(3)
    ann, bob, eve = mesh.nodes
    link(mesh, ann, bob)
    old, new = write(mesh, ann, "old", 600), write(mesh, ann, "new", 300)
    trim(mesh, ann)
    link(mesh, ann, eve)
    assert_has(mesh, eve, new)
    assert later_message_types(mesh) == {messages.Digest}
    link(mesh, bob, eve)
    assert_has(mesh, eve, old + new)
    assert_has(mesh, ann, new)


def test_forged_merkle_peaks_are_misbehavior() -> None:
    mesh = Mesh(3)
    ann, bob, eve = mesh.nodes
    write(mesh, ann, "old", 4), write(mesh, ann, "new", 3)
    trim(mesh, ann)
    link(mesh, ann, bob)
    said = (messages.parse(body) for _, _, body in mesh.sent)
    answer = next(message for message in said if isinstance(message, messages.Entries))
    mesh.connect(bob, eve)
    eve.handle(Received(bob.id, messages.encode(messages.Names(("notes",)))), mesh.now)
    forged = messages.encode(replace(answer, peaks=bytes(32)))
    assert [type(effect) for effect in eve.handle(Received(bob.id, forged), mesh.now)] == [
        Misbehaved
    ]
    assert eve.texts(mesh.now) == []


def test_size_limit_frees_quota_for_new_entries() -> None:
    mesh = Mesh(2)
    ann, bob = mesh.nodes
    bob.start(mesh.now, quota_mb=1)
    texts = write(mesh, ann, "x" * 10_000, 150)
    link(mesh, ann, bob)
    assert len(bob.texts(mesh.now)) < 110
    for _ in range(2):
        trim(mesh, bob, Keep.parse("205kB"))
        mesh.settle(30)
    assert_has(mesh, bob, texts[-20:])
    held_bytes = bob.store.held_bytes("notes", overhead_bytes=128)
    assert bob.store.received_bytes(ann.id) == held_bytes + 1024


def test_fork_in_removed_entries_freezes_the_log_safely() -> None:
    mesh = Mesh(2)
    ann, bob = mesh.nodes
    write(mesh, ann, "common", 2)
    bob.become(ann.key, ann.database.image(), ann.run, mesh.now)
    for node in (ann, bob):
        for number in range(5):
            mesh.settle(1)
            mesh.write(node, f"{node.id[0]} {number}", author=ann.id)
        trim(mesh, node)
    link(mesh, ann, bob)
    for node in (ann, bob):
        assert node.view.counts("notes")["frozen"] == 1
        drop(node)
        mesh.settle(30)
        assert_has(mesh, node, [])


def test_repair_and_salvage_keep_verified_entries_after_a_gap() -> None:
    mesh = Mesh(1)
    (ann,) = mesh.nodes
    write(mesh, ann, "old", 300)
    new = write(mesh, ann, "new", 500)
    trim(mesh, ann)
    fresh = Database.open(":memory:", schemas=JOURNALS_SCHEMA)
    with ann.database.transaction(), fresh.transaction():
        ann.database.execute("DELETE FROM journal_entries WHERE seq = 799")
        assert salvage_journals(ann.database, fresh, network=NETWORK).lost == 244
        assert repair_journals(ann.database, network=NETWORK).lost == 244
    assert_has(mesh, ann, new[:256])
    assert check_journals(fresh, network=NETWORK).is_sound
    assert JournalView(fresh).absent("notes") == (300, 0)


@pytest.mark.parametrize("is_older", [False, True], ids=["index", "older index"])
def test_search_index_drops_removed_entries_and_adds_backfilled_ones(is_older: bool) -> None:
    mesh = Mesh(3)
    ann, bob, eve = mesh.nodes
    mine, late = (SearchIndex.at(None, HashingEmbedder()) for _ in range(2))
    if is_older:
        mine._opened().execute("CREATE VIRTUAL TABLE words_1 USING fts5(tag, text, content='')")

    def indexed(index: SearchIndex, node: Node) -> set[int]:
        assert index.catch_up(node.database, budget_s=60)
        tables = ("ids", "vectors", "words_1_docsize")
        return {index._opened().value(f"SELECT count(*) FROM {table}") for table in tables}

    link(mesh, ann, bob)
    write(mesh, ann, "old", 140), write(mesh, ann, "new", 5)
    assert indexed(mine, ann) == {145}
    trim(mesh, ann)
    assert indexed(mine, ann) == {5}
    link(mesh, ann, eve)
    assert indexed(late, eve) == {5}
    link(mesh, bob, eve)
    assert indexed(late, eve) == {145}


@pytest.mark.parametrize("seed", range(6))
def test_random_writes_trims_and_syncs_keep_journals_consistent(seed: int) -> None:
    dice, mesh = random.Random(seed), Mesh(4)
    for step in range(25):
        one, two = dice.sample(mesh.nodes, 2)
        write(mesh, mesh.nodes[0], str(step), dice.choice([1, 5, 120]))
        if dice.random() < 0.7:
            trim(mesh, mesh.nodes[0], Keep(size_bytes=dice.randrange(1, 40_000)))
        if dice.random() < 0.2:
            drop(mesh.nodes[1])
        link(mesh, one, two)
        mesh.cut_all()
        assert all(check_journals(node.database, network=NETWORK).is_sound for node in (one, two))
    *others, last = mesh.nodes
    for other in others:
        link(mesh, other, last)
    held = [set(node.database.rows("SELECT seq FROM journal_entries")) for node in mesh.nodes]
    assert held[-1] == set().union(*held)
    assert not any(isinstance(effect, Misbehaved) for node in mesh.nodes for effect in node.effects)


def test_store_from_before_retention_is_migrated() -> None:
    mesh = Mesh(1)
    (ann,) = mesh.nodes
    write(mesh, ann, "old", 3)
    new = write(mesh, ann, "new", 3)
    with ann.database.transaction():
        ann.database.execute("DROP TRIGGER consumer_log_grew")
        ann.database.execute("DROP TABLE journal_holes")
        for column in ("missing", "whole_from", "removed", "removed_bytes", "filled"):
            ann.database.execute(f"ALTER TABLE journal_logs DROP COLUMN {column}")
        migrations.migrate(ann.database, 6, print)
    assert check_journals(ann.database, network=NETWORK).entries == 6
    trim(mesh, ann)
    assert_has(mesh, ann, new)


def test_keep_parse_accepts_an_age_or_a_size() -> None:
    assert Keep.parse("90d") == Keep.parse("90 days") == Keep(age_ms=90 * 86_400_000)
    assert Keep.parse("2 GiB") == Keep(size_bytes=2 << 30)
    for wrong in ("", "90", "0d", "6m", "3 months", "-1d", "1e9s", "5ms"):
        with pytest.raises(ValueError, match="expected an age such as"):
            Keep.parse(wrong)


def spare(mesh: Mesh, node: Node, keep: Keep) -> None:
    retention = node.engine.retention
    with node.database.transaction():
        while retention.trim("notes", keep, now_ms=mesh.now.wall_ms, spare_unsynced=True):
            pass


@pytest.mark.parametrize("keep", [NEWEST, Keep(size_bytes=1)], ids=["age", "size"])
def test_confirmations_survive_a_restart_and_a_salvage(keep: Keep) -> None:
    mesh = Mesh(2)
    ann, bob = mesh.nodes
    write(mesh, ann, "synced", 300)
    link(mesh, ann, bob)
    mesh.cut_all()
    unsynced = write(mesh, ann, "offline", 300)
    fresh = Database.open(":memory:", schemas=JOURNALS_SCHEMA)
    with fresh.transaction():
        salvage_journals(ann.database, fresh, network=NETWORK)
    ann.database = fresh
    ann.start(mesh.now)
    mesh.settle(5)
    spare(mesh, ann, keep)
    assert_has(mesh, ann, unsynced)
    lost: list[int] = []
    with ann.database.transaction():
        while ann.engine.retention.trim(
            "notes", keep, now_ms=mesh.now.wall_ms, on_loss=lost.append
        ):
            pass
    assert sum(lost) == 300


@pytest.mark.parametrize("keep", [NEWEST, Keep(size_bytes=1)], ids=["age", "size"])
def test_refused_entries_are_spared_while_later_ones_expire(keep: Keep) -> None:
    mesh = Mesh(2)
    ann, bob = mesh.nodes
    bob.policy.strangers.add(ann.id)
    refused = write(mesh, ann, "refused", 300)
    write(mesh, bob, "later", 20)
    link(mesh, ann, bob)
    assert len(ann.texts(mesh.now)) == 320
    spare(mesh, ann, keep)
    assert_has(mesh, ann, refused)


def test_spared_entries_do_not_use_up_the_size_limit_of_later_ones() -> None:
    mesh = Mesh(2)
    ann, bob = mesh.nodes
    bob.policy.strangers.add(ann.id)
    refused = write(mesh, ann, "refused", 100)
    later = write(mesh, bob, "later", 20)
    link(mesh, ann, bob)
    spare(mesh, ann, Keep.parse("5kB"))
    assert_has(mesh, ann, refused + later)


def test_entries_of_an_older_release_are_spared_but_not_counted_as_lost() -> None:
    mesh = Mesh(1)
    (ann,) = mesh.nodes
    texts = write(mesh, ann, "old", 3)
    mesh.settle(5)
    with ann.database.transaction():
        migrations._unsynced_entries(ann.database)
    spare(mesh, ann, NEWEST)
    assert_has(mesh, ann, texts)
    with ann.database.transaction():
        retention = ann.engine.retention
        assert retention.trim("notes", NEWEST, now_ms=mesh.now.wall_ms, on_loss=pytest.fail) == 3


@pytest.mark.parametrize("seed", range(4))
def test_removed_entries_of_many_logs_return_without_waiting_for_a_timer(seed: int) -> None:
    chance = random.Random(seed)
    mesh = Mesh(3)
    ann, bob, eve = mesh.nodes
    texts = write(mesh, ann, "long" * chance.randrange(1, 200), 400)
    for run in range(80):
        writer = chance.choice([ann, bob])
        writer.start(mesh.now)
        texts += write(mesh, writer, f"run {run}", chance.randint(1, 4))
    link(mesh, ann, bob)
    trim(mesh, bob, Keep(size_bytes=chance.choice([1, 60_000])))
    with bob.database.transaction():
        for info in bob.view.logs("notes"):
            bob.store.want_again(bob.store.log(info.log))
        mesh.perform(bob, bob.engine.ask_for_holes("notes", after=0))
    mesh.settle()
    assert_has(mesh, bob, texts)
    link(mesh, bob, eve)
    assert_has(mesh, eve, texts)
    assert later_message_types(mesh) == {messages.Digest}


def test_peer_that_may_not_add_to_a_log_cannot_fill_its_gap(monkeypatch) -> None:
    mesh = Mesh(3)
    ann, bob, eve = mesh.nodes
    link(mesh, ann, bob)
    _, new = write(mesh, ann, "old", 4), write(mesh, ann, "new", 3)
    trim(mesh, ann)
    link(mesh, ann, eve)
    # As for a former fleet member, the log is still passed on, but no entries are accepted.
    monkeypatch.setattr(eve.engine._sharing.admission, "takes", lambda *_: False)
    link(mesh, bob, eve)
    assert_has(mesh, eve, new)
