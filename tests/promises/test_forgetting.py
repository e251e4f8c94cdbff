"""`task remove` deletes a conversation on both nodes."""

from contextlib import closing

import apsw
import pytest

from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.task import operations as tasks
from tests.akshi_mesh.assistant.chat.world import two_nodes
from tests.promises.world import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def nodes():
    with two_nodes() as both:
        yield both


def send(node, text, name, *more, target="bob/clerk"):
    words = ("task", "send", target, text, "--conversation", name, "--json", *more)
    return node.must(*words).objects[-1]


def forget(node, name, target="bob/clerk"):
    return node.must("task", "remove", target, "--conversation", name, "--yes", "--json").objects[0]


def tables_with(node, word):
    with closing(apsw.Connection(str(node.home / "node.db"), apsw.SQLITE_OPEN_READONLY)) as db:
        names = db.execute("SELECT name FROM sqlite_schema WHERE type = 'table'").fetchall()
        rows = {name: db.execute(f"SELECT * FROM {name}").fetchall() for (name,) in names}
    return [name for name, found in rows.items() if word in repr(found)]


def test_forget_deletes_text_and_files_on_both_nodes(nodes, tmp_path):
    (ann, bob), call = nodes, nodes[0].process.client.call
    (tmp_path / "file").write_bytes(b"rotator" * 20_000)
    send(ann, "a rotator", "trip", "--id", "first")
    send(ann, "pack", "trip", "--file", str(tmp_path / "file"))
    send(ann, "other", "work")
    asks = send(ann, "weather", "trip", "--no-wait")["id"]
    call(tasks.wait, asks, wait_s=60)
    call(tasks.reply, asks, "rotator", wait_s=60)
    noted = send(ann, "note rotator", "trip", "--no-wait")["id"]
    wait_until(lambda: call(approvals.list_), "the request")
    ann.must("approvals", "deny", call(approvals.list_)[0]["id"])
    call(tasks.wait, noted, wait_s=60)
    call(tasks.wait, send(ann, "weather rotator", "trip", "--no-wait")["id"], wait_s=60)
    assert [conversation["context_id"] for conversation in call(tasks.search, "SUNNY rotator")] == [
        "trip"
    ]
    with pytest.raises(AssertionError, match="nothing was deleted"):
        ann.must("task", "remove", "bob/clerk", "--conversation", "trip")

    assert forget(ann, "trip")["tasks"] == 5
    assert send(ann, "count", "trip")["text"] == "0 before"
    assert (tables_with(ann, "rotator"), tables_with(bob, "rotator")) == ([], [])
    assert send(ann, "count", "work")["text"] == "2 before"
    # The task did not run again.
    assert send(ann, "a rotator", "trip", "--id", "first")["text"] == ""
    wait_until(lambda: ann.type("audit", "reconcile", "--with", "bob").code == 0, "all receipts")
    for node in nodes:
        node.must("audit", "verify")


def test_forget_deletes_conversation_with_local_agent(nodes):
    ann, _ = nodes
    send(ann, "a kayak", "own", target="self/clerk")
    assert forget(ann, "own", "self/clerk")["is_done"]
    assert tables_with(ann, "kayak") == []
    with pytest.raises(AssertionError, match="no conversation 'own'"):
        forget(ann, "own", "self/clerk")


def test_offline_node_deletes_its_copy_when_it_returns(nodes):
    ann, bob = nodes
    send(ann, "a racecar", "late")
    address = bob.address
    bob.process.stop()
    assert "bob has not responded" in forget(ann, "late")["why"]
    assert tables_with(ann, "racecar") == []
    with pytest.raises(AssertionError, match="is deleted, but bob has not responded"):
        send(ann, "count", "late")
    bob.start(listen=address)
    wait_until(lambda: not tables_with(bob, "racecar"), "the end of bob's copy")
