"""Nothing is sent to a peer that a power loss could still undo."""

import pytest

from sync import held
from sync.clock import Moment
from sync.journal.messages import LevelAsked, PolicyChanged
from sync.journal.view import JournalView
from sync.messages import ENVELOPE, SYNC
from sync.tasks.events import AttemptEnded
from sync.tasks.messages import Completed, text_parts
from sync.tasks.sender import NewTask, Origin
from tests.faults.engine_node import ALICE, BOB, NOW, Node, offer

PEER = ALICE.public_key


@pytest.fixture
def node(tmp_path, monkeypatch):
    node = Node(tmp_path / "node.db", BOB)
    node.mesh.request_flush.fill(lambda: True)
    node.mesh.link_up(PEER)
    node.sent = []
    monkeypatch.setattr(node.heard, "send", lambda _peer, _type, body: not node.sent.append(body))
    yield node
    node.database.close()


def flush(node):
    node.database.flush()
    node.mesh.release_held()


def submit(node, text, **more):
    with node.mesh.transaction():
        order = NewTask(peer=PEER, agent="echo", parts=text_parts(text), **more)
        node.mesh.after_commit(node.mesh.tasks.submit(order, NOW)[1])


def answer(node):
    node.mesh.message(PEER, ENVELOPE, offer())
    (task_id,) = node.mesh.tasks.unfinished("echo")
    node.mesh.handle_task_event(AttemptEnded(task_id, Completed(text_parts("the answer"))))
    return task_id


def test_result_is_sent_after_the_flush_and_nothing_overtakes_it(node):
    answer(node)
    submit(node, "the next")
    node.mesh.release_held()
    assert node.sent == []
    flush(node)
    result, task = node.sent
    assert b"the answer" in result
    assert b"the next" in task


def test_user_task_is_sent_immediately_and_agent_task_after_the_flush(node):
    submit(node, "of a person")
    assert len(node.sent) == 1
    task_id = answer(node)
    flush(node)
    node.sent.clear()
    chain = (f"{BOB.did}/echo",)
    submit(node, "of an agent", origin=Origin(task_id, 0), chain=chain)
    assert node.sent == []
    flush(node)
    assert len(node.sent) == 1


def test_a_new_link_gets_a_held_result_once(node):
    answer(node)
    node.mesh.link_down(PEER)
    node.mesh.link_up(PEER)
    flush(node)
    assert sum(b"the answer" in body for body in node.sent) == 1


def test_stalled_flush_bounds_memory_and_loses_no_envelope(node, monkeypatch):
    monkeypatch.setattr(held, "HELD_BYTES_MAX", 2_000)
    answer(node)
    for number in range(20):
        submit(node, f"task {number}.")
    flush(node)
    assert 0 < sum(map(len, node.sent)) <= 2_000
    node.mesh.link_room(PEER)
    assert len(set(node.sent)) == 21


def test_receipt_is_sent_after_its_task_is_flushed(node, monkeypatch):
    node.mesh.message(PEER, ENVELOPE, offer())
    monkeypatch.setattr(node.mesh, "_clock", lambda: Moment(NOW.mono_s + 5, NOW.wall_ms + 5_000))
    node.mesh.flush()
    assert node.sent == []
    flush(node)
    assert node.sent


def test_sealed_journal_entry_is_not_sent_before_the_flush(node):
    flush(node)
    node.append()
    submit(node, "it could carry the entry")
    assert node.sent == []
    flush(node)
    assert node.sent


def test_received_entry_is_not_confirmed_before_the_flush(node, tmp_path, monkeypatch):
    """With `keep`, its writer may delete an entry as soon as it is confirmed."""
    writer = Node(tmp_path / "writer.db", ALICE)
    offered = []
    monkeypatch.setattr(writer.heard, "send", lambda _, *message: not offered.append(message))
    writer.append()
    writer.mesh.link_up(BOB.public_key)
    node.mesh.handle_journal_event(PolicyChanged())
    while offered or node.sent:
        while offered:
            node.mesh.message(PEER, *offered.pop(0))
        while node.sent:
            writer.mesh.message(BOB.public_key, SYNC, node.sent.pop(0))
    writer.database.close()
    assert JournalView(node.database).counts("notes")["entries"] == 1
    node.mesh.handle_journal_event(LevelAsked(PEER))
    assert node.sent == []
    flush(node)
    assert node.sent
