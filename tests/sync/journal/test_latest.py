"""An author's last entry is chosen by log order, whatever its clock said."""

import random

import pytest

from sync.clock import DAY_MS, Moment
from sync.journal.entry import LogName, Previous
from sync.tag_index import TagIndex
from tests.sync.journal_mesh import START_MS, Mesh, Node


def hour(number: int) -> Moment:
    return Moment(0, START_MS + number * 3_600_000)


def latest(node: Node, index: TagIndex) -> dict[str, str]:
    now_ms = START_MS + DAY_MS
    page = index.latest(node.database, "notes", tag="*", after="", limit=9, now_ms=now_ms)
    return {seen.entry.tag: seen.entry.text for seen in page.entries}


@pytest.mark.parametrize("seed", range(5))
def test_last_write_wins_across_restarts_and_clock_changes(seed):
    choose = random.Random(seed).choice
    node = Node(1)
    index = TagIndex()
    written = {}
    for text in map(str, range(60)):
        now = hour(choose(range(-5, 5)))
        if choose([True, False]):
            node.start(now)
        tag = choose("abc")
        written[tag] = text
        with node.database.transaction():
            node.engine.append("notes", node.id, tag=tag, text=text, originator="", now=now)
            node.engine.flush(now)
        assert latest(node, index) == written


def test_new_log_follows_the_last_one_written_even_after_a_fast_clock():
    node = Node(1)
    for now in (hour(1), hour(0), hour(-1)):
        node.start(now)
        node.write("entry", now)
        assert node.store.last_head("notes", node.id).epoch == node.run
    node.database.execute("UPDATE journal_logs SET run = NULL")  # as if a peer had sent them
    assert node.store.last_head("notes", node.id).epoch == node.run


def test_time_decides_among_the_last_entries_of_authors():
    mesh = Mesh(2)
    ann, bob = mesh.nodes
    ann.write("started", hour(3))
    ann.write("done", hour(1))
    bob.write("checked", hour(2))
    mesh.connect(ann, bob)
    mesh.settle(30)
    assert latest(ann, TagIndex()) == latest(bob, TagIndex()) == {"t": "checked"}


def test_time_decides_for_entries_that_a_restored_author_had_lost():
    node = Node(1)
    node.write("saved", hour(3))
    saved = node.store.last_head("notes", node.id)
    node.write("lost", hour(2))
    node.start(hour(1))
    node.store.create(LogName("notes", node.id, node.run), saved, node.run)
    node.write("restored", hour(1))
    assert latest(node, TagIndex()) == {"t": "lost"}


def test_time_decides_among_logs_that_name_each_other():
    node = Node(1)
    for number in (2, 1):
        node.start(hour(number), run=bytes([number]) * 16)
        other = Previous(bytes([3 - number]) * 16, 1, bytes(32))
        node.store.create(LogName("notes", node.id, node.run), other, node.run)
        node.write(str(number), hour(number))
    assert latest(node, TagIndex()) == {"t": "2"}


def test_erasure_deletes_the_indexes_of_earlier_releases(tmp_path):
    for number in (1, 2):
        (tmp_path / f"search-tags-{number}.db").write_text("an erased tag")
    assert TagIndex(tmp_path).erase(Node(1).database)
    assert not list(tmp_path.iterdir())
