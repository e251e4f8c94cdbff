"""Journal entries staged by a killed attempt do not outlive their task."""

import pytest

from sync.messages import ENVELOPE
from sync.tasks.events import TrustLost
from tests.sync.engine_node import ALICE, BOB, NOW, Node


def test_staged_entries_of_a_killed_attempt_are_deleted() -> None:
    """Otherwise they would stay forever, because no attempt is left to commit or drop them."""
    alice, bob = Node(ALICE), Node(BOB)
    bob.mesh.link_up(ALICE.public_key)
    task_id = bob.submit(ALICE)
    for _, message_type, body in bob.heard.sent:
        if message_type == ENVELOPE:
            alice.mesh.message(BOB.public_key, message_type, body)
    journals = alice.mesh.journals
    with alice.mesh.transaction():  # as an attempt that has since been killed
        journals.stage(
            "echo",
            ALICE.public_key,
            task_id=task_id,
            number=0,
            tag="t",
            text="half done",
            originator="bob",
            now=NOW,
        )

    alice.mesh.handle_task_event(TrustLost(BOB.public_key))

    assert alice.mesh.tasks.views.get(task_id, "received").is_ended
    assert journals.store.pending.staged(task_id) == []


def test_staged_entries_outlive_an_end_that_was_rolled_back() -> None:
    mesh, task_id = Node(ALICE).mesh, bytes(32)
    with mesh.transaction():
        entry_id = mesh.journals.stage(
            "echo",
            ALICE.public_key,
            task_id=task_id,
            number=0,
            tag="t",
            text="x",
            originator="bob",
            now=NOW,
        )

    def end_and_fail() -> None:
        with mesh.transaction():
            mesh.journals.commit_staged(task_id)
            raise InterruptedError

    with pytest.raises(InterruptedError):
        end_and_fail()
    with mesh.transaction():
        assert mesh.journals.commit_staged(task_id) == [entry_id]


def test_parts_of_one_call_are_released_once_and_in_order() -> None:
    mesh = Node(ALICE).mesh
    entry = {"task_id": bytes(32), "number": 0, "tag": "", "originator": "", "now": NOW}
    with mesh.transaction():
        for part, text in enumerate("abc"):
            mesh.journals.stage("echo", ALICE.public_key, **entry, text=text, part=part)
        mesh.journals.commit_staged(bytes(32))
        rounds = [mesh.journals.store.pending.release(entries_max=2, bytes_max=9) for _ in range(2)]
    assert [staged.text for released in rounds for _, staged in released.entries] == list("abc")
