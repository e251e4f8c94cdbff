"""An erased entry leaves every node, and the rest of its log keeps working."""

import random
from dataclasses import replace

import pytest

from akshi_mesh.features.consumers.port import ConsumerAdapter
from sandbox.errors import ActFailed
from sync.errors import JournalError
from sync.journal.check import check_journals, repair_journals, salvage_journals
from sync.journal.consumers import Consumer
from sync.journal.entry import ERASURES, Entry, EntryPlace
from sync.journal.feed import JournalFeed, Position
from sync.journal.members import NoFleets
from sync.journal.tables.schema import JOURNALS_SCHEMA
from sync.keep import Keep
from sync.storage.database import Database
from tests.sync.journal.erasing import (
    OTHERS,
    TEXTS,
    ErasingMesh,
    erasure_log,
    numbered,
    remove_all,
    whole_log,
)
from tests.sync.journal.forks import forked
from tests.sync.journal.staging import agent_of
from tests.sync.journal_mesh import NETWORK

pytestmark = pytest.mark.slow


@pytest.fixture
def mesh():
    return ErasingMesh(3)


@pytest.mark.parametrize("by_agent", [False, True])
def test_erasure_reaches_a_peer_through_a_third_node_and_a_late_peer(by_agent):
    mesh = ErasingMesh(4)
    ann, bob, cy, late = mesh.nodes
    mesh.link(ann, bob)
    mesh.link(bob, cy)
    _, secret, _ = mesh.append(ann, author=agent_of(mesh, ann).public_key if by_agent else None)
    assert b"hunter2" in cy.database.image()
    nonce = ann.view.read("notes", now_ms=mesh.now.wall_ms)[1].entry.nonce
    mesh.erase(ann, secret)
    assert ann.engine.confirmations.of("notes", [secret]) == {bob.id: True}
    mesh.link(cy, late)
    for node in mesh.nodes:
        mesh.assert_has(node, OTHERS, erased=1)
        assert node.engine.erasures.is_erased("notes", secret)
        assert node.view.journals() == ["notes"]
        assert node.texts(mesh.now, "notes" + ERASURES) == []
        image = node.database.image()
        assert not any(trace in image for trace in (b"hunter2", nonce, nonce.hex().encode()))
    mesh.assert_idle()


def test_erasing_twice_signs_and_notifies_once(mesh):
    ann = mesh.nodes[0]
    calls = []
    ann.engine.erasures.on_erased.fill(lambda *args: calls.append(args))
    _, secret, _ = mesh.append(ann)
    mesh.erase(ann, secret, secret)
    mesh.erase(ann, secret)
    assert ann.store.log(erasure_log(ann)).size == 1
    assert calls == [("notes", [(ann.store.log(secret.log).row, 1)])]


def test_erase_refuses_unknown_places_and_records(mesh):
    ann = mesh.nodes[0]
    first, secret, _ = mesh.append(ann)
    mesh.erase(ann, secret)
    (elsewhere,) = mesh.append(ann, ["x"], journal="other")
    record = EntryPlace(erasure_log(ann), 0)
    for wrong in (EntryPlace(bytes(16), 0), first._replace(seq=3), elsewhere, record):
        with pytest.raises(JournalError, match="has no entry"):
            mesh.erase(ann, first, wrong)
    with pytest.raises(JournalError):
        mesh.erase(ann, record, journal="notes" + ERASURES)
    mesh.assert_has(ann, OTHERS, erased=1)


def test_entry_that_arrives_after_its_erasure_is_neither_stored_nor_forwarded():
    mesh = ErasingMesh(4)
    ann, bob, cy, dan = mesh.nodes
    _, secret, _ = mesh.append(ann)
    entries = whole_log(ann, secret.log)
    mesh.erase(ann, secret)
    mesh.link(bob, cy)
    mesh.send(cy, bob, whole_log(ann, erasure_log(ann)))
    mesh.link(bob, dan)
    mesh.perform(bob, mesh.send(cy, bob, entries))
    mesh.settle(30)
    mesh.assert_has(bob, OTHERS, erased=1)
    assert not any(b"hunter2" in body for _, _, body in mesh.sent)


def test_author_erases_an_entry_that_it_no_longer_stores(mesh):
    ann, bob, cy = mesh.nodes
    mesh.link(ann, bob)
    mesh.link(ann, cy)
    _, secret, _ = mesh.append(ann)
    remove_all(ann)
    remove_all(cy)
    purged = []
    cy.engine.erasures.on_erased.fill(lambda journal, _entries: purged.append(journal))
    mesh.erase(ann, secret)
    mesh.assert_has(bob, OTHERS, erased=1)
    assert purged == ["notes"]


@pytest.mark.parametrize("restored", [0, 1], ids=["author", "peer"])
def test_restored_node_erases_again(mesh, restored):
    ann, bob, _ = mesh.nodes
    node = mesh.nodes[restored]
    mesh.link(ann, bob)
    _, secret, _ = mesh.append(ann)
    backup = node.database.image()
    mesh.erase(ann, secret)
    mesh.cut_all()
    node.database.restore(backup)
    node.start(mesh.now)
    mesh.assert_has(node, TEXTS)
    mesh.link(ann, bob)
    mesh.assert_has(node, OTHERS, erased=1)
    assert ann.engine.confirmations.of("notes", [secret]) == {bob.id: True}


def test_local_erasure_stays_local_and_survives_a_refetch(mesh):
    ann, bob, _ = mesh.nodes
    mesh.link(ann, bob)
    _, secret, _ = mesh.append(ann)
    mesh.erase(bob, secret)
    remove_all(bob)
    mesh.assert_has(bob, [])
    with bob.database.transaction():
        bob.store.want_again(bob.store.log(secret.log))
    mesh.assert_idle()
    mesh.assert_has(bob, OTHERS, erased=1)
    mesh.assert_has(ann, TEXTS)


@pytest.mark.parametrize("eraser", [0, 1], ids=["signed", "local"])
def test_erasure_survives_a_repair_of_every_log(mesh, eraser):
    ann, bob, cy = mesh.nodes
    _, secret, _ = mesh.append(ann)
    mesh.link(ann, cy)
    mesh.cut_all()
    mesh.link(ann, bob)
    mesh.erase(mesh.nodes[eraser], secret)
    mesh.cut_all()
    with bob.database.transaction():
        bob.database.execute("UPDATE journal_entries SET data = x'ff'")
        assert not repair_journals(bob.database, network=NETWORK).is_sound
    bob.start(mesh.now)
    mesh.link(bob, cy)
    mesh.assert_has(bob, OTHERS, erased=1)


def test_salvage_rebuilds_the_index_of_erasures(mesh):
    ann = mesh.nodes[0]
    mesh.erase(ann, mesh.append(ann, author=agent_of(mesh, ann).public_key)[1])
    fresh = Database.open(":memory:", schemas=JOURNALS_SCHEMA)
    with fresh.transaction():
        assert salvage_journals(ann.database, fresh, network=NETWORK).lost == 0
    ann.database = fresh
    mesh.assert_has(ann, OTHERS, erased=1)


def test_check_finds_a_damaged_tombstone(mesh):
    ann = mesh.nodes[0]
    mesh.erase(ann, mesh.append(ann)[1])
    with ann.database.transaction():
        ann.database.execute("UPDATE journal_tombstones SET data = zeroblob(33)")
    assert not check_journals(ann.database, network=NETWORK).is_sound


def test_fork_is_found_at_an_erased_entry(mesh):
    one, two, _ = forked(mesh, common=3, ones=2, twos=2)
    (log,) = one.view.logs("notes")
    mesh.erase(one, EntryPlace(log.log, 1), EntryPlace(log.log, 3))
    mesh.link(one, two)
    mesh.link(two, mesh.nodes[2])
    for node in mesh.nodes:
        assert node.view.logs("notes")[0].frozen_at == 3
        assert node.texts(mesh.now) == ["common 0", "common 2"]
        assert node.view.writers("notes", limit=9) == [(one.id, 2, 0)]
        assert check_journals(node.database, network=NETWORK).is_sound


def test_retention_passes_tombstones_and_never_trims_erasures(mesh):
    ann, bob, _ = mesh.nodes
    _, secret, _ = mesh.append(ann)
    mesh.link(ann, bob)
    mesh.cut_all()
    mesh.erase(ann, secret)
    mesh.settle(10)
    mesh.append(ann, ["new"])
    with ann.database.transaction():
        ann.engine.retention.trim("notes", Keep(age_ms=500), now_ms=mesh.now.wall_ms)
    mesh.assert_has(ann, ["new"])
    mesh.link(ann, bob)
    mesh.assert_has(bob, [*OTHERS, "new"], erased=1)


def test_tombstones_do_not_count_toward_a_size_limit(mesh):
    ann = mesh.nodes[0]
    mesh.erase(ann, *mesh.append(ann))
    assert ann.store.held_bytes("notes", overhead_bytes=128) == 0


def test_write_only_link_carries_the_erasures_of_other_writers(mesh):
    ann, keeper, member = mesh.nodes
    _, secret, _ = mesh.append(ann)
    mesh.link(ann, keeper)
    mesh.link(keeper, member)
    mesh.cut(keeper, member)
    mesh.erase(ann, secret)
    assert ann.view.written_by("notes", ann.id) == 4, "a member dials a keeper when this changes"
    member.members = NoFleets()
    member.members.is_write_only = lambda _peer, _journal: True
    member.start(mesh.now)
    mesh.link(keeper, member)
    mesh.assert_has(member, OTHERS, erased=1)
    mesh.assert_idle()


# --- the feed and consumers -----------------------------------------------------------------------


def feed_of(node):
    page = JournalFeed(node.database, "notes").read(Position(b"", 0), limit=999, bytes_max=1 << 30)
    assert not page.removed
    return [Entry.parse(arrival.data).text for arrival in page.arrivals]


def consume(node):
    """Handle one batch, which must be the whole backlog, and return its texts."""
    consumers = node.engine.consumers
    with node.database.transaction():
        consumer = consumers.get("c") or consumers.add(Consumer("c", "notes", b"agent"))
        ranges = consumers.next_batch(consumer).ranges
        texts = [Entry.parse(data).text for part in ranges for data in consumers.read(part)]
        assert consumers.handled.backlog("c") == len(texts)
        assert sum(part.stop - part.start for part in ranges) == len(texts)
        consumers.begin(consumer, b"task", ranges)
        consumers.commit(b"task", has_appended=False)
    return texts


def test_feed_and_consumer_omit_erased_entries(mesh):
    ann = mesh.nodes[0]
    mesh.erase(ann, *mesh.append(ann, numbered(9))[::2])
    assert feed_of(ann) == consume(ann) == numbered(9)[1::2]
    mesh.append(ann, ["new"])
    assert consume(ann) == ["new"]
    assert ann.database.value("SELECT count(*) FROM consumer_handled") == 1


def test_feed_and_consumer_get_a_withheld_entry_once_it_arrives(mesh):
    ann, bob, cy = mesh.nodes
    mesh.link(ann, bob)
    mesh.erase(bob, mesh.append(ann)[1])
    mesh.link(bob, cy)
    assert feed_of(cy) == consume(cy) == OTHERS
    mesh.link(ann, cy)
    assert feed_of(cy) == [*OTHERS, "hunter2"]
    assert consume(cy) == ["hunter2"]


def test_consumer_that_stopped_at_an_entry_continues_when_it_is_erased(mesh):
    ann = mesh.nodes[0]
    (secret,) = mesh.append(ann, ["hunter2"])
    consumers = ann.engine.consumers
    with ann.database.transaction():
        consumer = consumers.add(Consumer("c", "notes", b"agent"))
        consumers.begin(consumer, b"task", consumers.next_batch(consumer).ranges)
        assert consumers.fail(consumers.get("c")).halt
    mesh.erase(ann, secret)
    with ann.database.transaction():
        assert not consumers.recheck(consumers.get("c")).halt


def test_running_batch_is_repeated_without_its_erased_entry(mesh):
    ann = mesh.nodes[0]
    _, secret, _ = mesh.append(ann)
    consumers = ann.engine.consumers
    with ann.database.transaction():
        consumer = consumers.add(Consumer("c", "notes", b"agent"))
        consumers.begin(consumer, b"task", consumers.next_batch(consumer).ranges)
    mesh.erase(ann, secret)
    with pytest.raises(ActFailed):
        ConsumerAdapter(ann.engine).page(b"task", "notes", 0)
    with ann.database.transaction():
        consumer = consumers.fail(consumers.get("c"))
    assert not consumer.halt
    assert consumers.next_batch(consumer).ranges == [(secret.log, 0, 1), (secret.log, 2, 3)]


# --- older peers ----------------------------------------------------------------------------------


def test_upgraded_peer_fills_two_gaps_that_one_batch_covers(mesh):
    ann, old, _ = mesh.nodes
    mesh.link(ann, old)
    mesh.loss = 1
    for _ in range(2):  # a node without erasures was sent only what followed a tombstone
        _, secret, last = mesh.append(ann)
        mesh.erase(ann, secret)
        whole = whole_log(ann, last.log)
        peaks = bytes(ann.store.entries.frontier(ann.store.log(last.log), last.seq))
        mesh.send(ann, old, replace(whole, start=last.seq, entries=whole.entries[-1:], peaks=peaks))
    mesh.cut_all()
    mesh.loss = 0
    assert old.texts(mesh.now) == ["after", "after"]
    with ann.database.transaction():
        ann.database.execute("DELETE FROM journal_checkpoints WHERE size = 3")
    mesh.link(ann, old, seconds=60)
    mesh.assert_has(old, OTHERS * 2, erased=2)


# --- scale and chance -----------------------------------------------------------------------------


@pytest.mark.job("extended")
def test_log_with_10_000_erased_entries_syncs_to_a_new_peer(mesh):
    ann, bob, _ = mesh.nodes
    texts = numbered(11_000)
    mesh.erase(ann, *(place for place in mesh.append(ann, texts) if place.seq % 11))
    mesh.link(ann, bob, seconds=0)
    mesh.assert_has(bob, texts[::11], erased=10_000)
    mesh.assert_idle()


@pytest.mark.parametrize("seed", range(3))
def test_nodes_converge_after_random_erasures_over_lossy_links(seed):
    mesh = ErasingMesh(4, seed=seed, loss=0.1, chaos=True)
    dice = random.Random(seed)
    written = {}
    erased = {node: set() for node in mesh.nodes}
    for step in range(40):
        node, peer = dice.sample(mesh.nodes, 2)
        action = dice.choice(["write", "erase", "erase", "link", "restart"])
        if action == "write":
            sizes = dice.choices([0, 50, 12_000], k=dice.randint(1, 12))
            texts = [f"{step}.{number} " + "x" * size for number, size in enumerate(sizes)]
            written |= zip(mesh.append(node, texts), texts, strict=True)
        elif action == "erase" and (seen := node.view.read("notes", now_ms=mesh.now.wall_ms)):
            chosen = dice.choice(seen)
            mesh.erase(node, EntryPlace(chosen.cursor.log, chosen.cursor.seq))
            for affected in mesh.nodes if chosen.author == node.id else [node]:
                erased[affected].add(chosen.entry.text)
        else:
            mesh.cut_all()
            if action == "restart":
                node.start(mesh.now)
            mesh.link(node, peer, seconds=dice.choice([0, 15]))
    mesh.cut_all()
    mesh.loss = 0
    for number, node in enumerate(mesh.nodes):
        for peer in mesh.nodes[:number]:
            mesh.link(node, peer)
    mesh.assert_idle()
    for node in mesh.nodes:
        texts = node.texts(mesh.now)
        assert sorted(feed_of(node)) == sorted(set(written.values()) - erased[node])
        mesh.assert_has(node, texts, erased=len(erased[node]))


def test_place_parser_returns_its_input_or_raises():
    dice = random.Random(1)
    for _ in range(500):
        place = EntryPlace(dice.randbytes(16), dice.randrange(1 << dice.randrange(41)))
        text = str(place)
        assert EntryPlace.parse(text) == place
        at = dice.randrange(len(text) + 1)
        text = text[:at] + dice.choice("0aF:-\n ٣") + text[at + dice.randrange(2) :]
        try:
            assert str(EntryPlace.parse(text)) == text
        except JournalError:
            continue
