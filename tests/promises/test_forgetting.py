"""`task remove` deletes a conversation on both nodes."""

from contextlib import closing

import apsw
import pytest

from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.task import operations as tasks
from sync.storage.database import Database
from tests.akshi_mesh.assistant.chat.world import two_nodes
from tests.promises.journal_erasing import files_with, new_secret, wait_purged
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
    upgrade_copy = bob.home / "node.db.format-32"
    upgrade_copy.touch()
    with pytest.raises(AssertionError, match="is deleted, but bob has not responded"):
        send(ann, "count", "late")
    bob.start(listen=address)
    wait_until(lambda: not tables_with(bob, "racecar"), "the end of bob's copy")
    wait_until(lambda: not upgrade_copy.exists(), "the end of the database from before an upgrade")


def send_file(node, tmp_path, secret, target="bob/clerk"):
    (tmp_path / secret).write_text(secret * 10_000)
    words = (target, f"pack {secret}", "--file", str(tmp_path / secret), "--id", tmp_path.name)
    return node.must("task", "send", *words, "--json").objects[-1]


def audit_rows(node):
    with closing(apsw.Connection(str(node.home / "node.db"), apsw.SQLITE_OPEN_READONLY)) as db:
        return db.execute("SELECT * FROM audit").fetchall()


def remove(node, task_id):
    return node.must("task", "remove", task_id[:8], "--yes", "--json").objects[0]


@pytest.mark.parametrize("target", ["bob/clerk", "self/clerk"])
def test_sender_erases_one_task_everywhere_and_it_does_not_run_again(nodes, tmp_path, target):
    ann, _ = nodes
    secret = new_secret()
    task_id = send_file(ann, tmp_path, secret, target)["id"]
    assert ann.type("task", "remove", task_id).code == 3
    assert files_with(ann, secret)
    audited = audit_rows(ann)
    remove(ann, task_id)
    for node in nodes:
        wait_purged(node, secret)
        wait_purged(node, secret[::-1])
        node.must("audit", "verify")
    assert audit_rows(ann)[: len(audited)] == audited
    again = send_file(ann, tmp_path, secret, target)
    assert (again["id"], again["text"]) == (task_id, "")


@pytest.mark.parametrize("has_expired", [False, True])
def test_owner_erases_a_received_task_only_on_that_node(nodes, tmp_path, has_expired):
    ann, bob = nodes
    secret = new_secret()
    task_id = send_file(ann, tmp_path, secret)["id"]
    if has_expired:
        wait_until(lambda: "tasks_outbox" not in tables_with(bob, secret), "the receipt")
        address = bob.address
        bob.process.stop()
        with (
            closing(Database.open(str(bob.home / "node.db"), schemas=())) as database,
            database.transaction(),
        ):
            database.execute("DELETE FROM tasks_received WHERE id = ?", (bytes.fromhex(task_id),))
        bob.start(listen=address)
    assert "ann keeps its copy" in remove(bob, task_id)["why"]
    wait_purged(bob, secret)
    assert files_with(ann, secret)
    ann.wait_linked(bob)


def test_task_of_a_conversation_goes_only_with_the_whole_conversation(nodes):
    ann, bob = nodes
    task_id = send(ann, "a level", "whole")["id"]
    send(ann, "a redder", "whole")
    for node in (bob, ann):
        assert node.type("task", "remove", task_id, "--conversation", "x", "--yes").code == 2
        refused = node.type("task", "remove", task_id, "--yes")
        assert refused.code == 3
        assert tables_with(node, "a level")
        node.must(*refused.err.partition("akshi-node ")[2].split(), "--yes")
        wait_until(lambda node=node: not tables_with(node, "redder"), "the deletion")


@pytest.mark.parametrize("target", ["bob/clerk", "self/clerk"])
def test_task_that_was_continued_under_its_id_goes_only_with_the_later_turns(nodes, target):
    ann, bob = nodes
    first = ann.must("task", "send", target, "a reviver", "--json").objects[-1]
    send(ann, "a repaper", first["context_id"], target=target)
    refused = ann.type("task", "remove", first["id"], "--yes")
    assert refused.code == 3
    ann.must(*refused.err.partition("akshi-node ")[2].split(), "--yes")
    for word in ("reviver", "repaper"):
        wait_until(lambda word=word: not tables_with(ann, word) + tables_with(bob, word), word)


def test_unfinished_task_is_refused_and_its_withdrawn_request_is_erased_with_it(nodes):
    ann, bob = nodes
    call = ann.process.client.call
    task_id = call(tasks.send, "bob/clerk", "note " + "x" * 300 + "deified")["id"]
    wait_until(lambda: call(approvals.list_), "the request")
    for node in nodes:
        assert node.type("task", "remove", task_id, "--yes").code == 3
    call(tasks.cancel, task_id)
    call(tasks.wait, task_id, wait_s=60)
    remove(ann, task_id)
    wait_until(lambda: not tables_with(ann, "deified") + tables_with(bob, "deified"), "the purge")


@pytest.mark.parametrize("words", ["bob/clerk", "abc", "*" * 8, "0" * 8, "00000000 --device bob"])
def test_remove_needs_a_known_task_or_a_conversation(nodes, words):
    assert nodes[0].type("task", "remove", *words.split(), "--yes").code == 2
