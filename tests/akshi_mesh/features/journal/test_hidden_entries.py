"""What the owner and a consumer can do with an entry that a ruling has hidden."""

import json
from types import SimpleNamespace

import pytest

from akshi_mesh.api.errors import Denied
from akshi_mesh.features.consumers.port import ConsumerAdapter
from akshi_mesh.features.journal import erasing
from sync.journal.consumers import Consumer
from sync.journal.tree.rulings import EntryErasure
from tests.sync.journal.trees import Tree


@pytest.mark.parametrize("moment", ["before the read", "before a failure", "before the commit"])
def test_a_consumer_gets_a_returning_entry_again_only_after_its_erasure(moment):
    tree = Tree()
    consumers = tree.hq.engine.consumers
    port = ConsumerAdapter(tree.hq.engine)
    consumers.wants_erasures["c"] = True
    committed = []

    def begin():
        with tree.hq.database.transaction():
            consumer = consumers.get("c")
            if ranges := consumers.next_batch(consumer).ranges:
                consumers.begin(consumer, b"task", ranges)
        return bool(ranges)

    def read():
        page = json.loads(json.loads(port.page(b"task", "notes", 0))["body"])
        return page["text"] or [f"erased {place}" for place in page["place"]]

    def commit(items):
        committed.extend(items)
        with tree.hq.database.transaction():
            consumers.commit(b"task", has_appended=False)

    with tree.hq.database.transaction():
        consumers.add(Consumer("c", "notes", b"agent"))
    early_ms = tree.moment()
    place = tree.add(tree.n1, "sale")
    later_ms = tree.moment()
    assert begin()
    commit(read())
    tree.remove(tree.north, tree.n1, early_ms)
    assert begin()
    items = read()
    tree.remove(tree.north, tree.n1, later_ms)
    if moment == "before a failure":
        with tree.hq.database.transaction():
            consumers.fail(consumers.get("c"))
    else:
        commit(items if moment == "before the commit" else read())
    while begin():
        commit(read())
    assert committed == ["sale", f"erased {place}", "sale"]


def eraser_on(tree, node, tmp_path):
    """Return the `JournalEraser` of a node of `tree`. It finds no content, and lists no peers."""

    async def ask(question):
        return question(SimpleNamespace(stored=lambda *_: None, database=node.database))

    def check_erasure(journal):
        if node.engine.trees.is_read_only(journal):
            raise Denied("read-only")

    mesh = SimpleNamespace(
        me=node.id,
        journals=node.engine,
        transaction=node.database.transaction,
        after_commit=lambda effects: tree.perform(node, effects),
        support=SimpleNamespace(release_of=lambda _: None),
    )
    trust = SimpleNamespace(name_of=bytes.hex)
    eraser = erasing.JournalEraser(mesh, trust, tmp_path / "node.db", ask, None, check_erasure)
    eraser.peers = lambda *_: []
    return eraser


@pytest.mark.parametrize(
    ("record", "is_reader", "holders"),
    [
        ("r", False, ["hq", "north", "south", "s1"]),
        (None, True, ["hq", "north", "south", "s1"]),
        (None, False, []),
    ],
    ids=["own patch", "reader", "own plain entry"],
)
async def test_an_owner_destroys_a_hidden_copy_without_a_ruling_that_would_be_refused(
    tmp_path, monkeypatch, record, is_reader, holders
):
    tree = Tree()
    monkeypatch.setattr(erasing, "now", lambda: tree.now)
    place = tree.add(tree.n1, "secret", record=record)
    tree.rule(tree.north, EntryErasure(place))
    if is_reader:
        tree.north.policy.readers.add(tree.n1.id)
        tree.changed(tree.north)
        tree.settle(60)
    (target,) = (await eraser_on(tree, tree.n1, tmp_path).erase("notes", [str(place)])).entries
    tree.settle(30)
    assert (target.is_erased, target.is_hidden, target.everywhere) == (True, False, not holders)
    assert tree.holding(place) == holders
    assert not tree.n1.engine.trees.refused_by("notes")
