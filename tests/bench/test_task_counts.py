"""What a task costs the engines of both nodes, to the last statement. No time is measured.

`python -m bench` counts whole nodes, with receipts, recordings and the audit log; that depends on
how many tasks meet in one commit.
"""

import pytest

from akshi_mesh.commit_window import Change, commit_together
from bench.task_counts import COMMITS, STATEMENTS, counted
from sync.messages import ENVELOPE
from sync.tasks.events import AgentReady, AttemptEnded
from sync.tasks.messages import Completed, text_parts
from tests.sync.test_engine import ALICE, BOB, NOW, Everything, Node

TOGETHER = 16


def commit(node: Node, changes: list[Change]) -> None:
    """Make the changes in one window, then send what is due."""
    assert commit_together(node.mesh, changes, is_late=bool) == len(changes)
    assert not any(change.failure for change in changes)
    node.mesh.flush()


def carry(sender: Node, receiver: Node) -> None:
    """Deliver what the sender has sent; each message is a change of its own."""
    peer, sent = sender.mesh.me, list(sender.heard.sent)
    sender.heard.sent.clear()
    read = [receiver.mesh.read(peer, [(kind, body)], is_late=bool) for _, kind, body in sent]
    commit(
        receiver,
        [Change(lambda one=one: receiver.mesh.take(one, is_late=bool)) for one in read],
    )


def cost_of(tasks: int, monkeypatch: pytest.MonkeyPatch) -> tuple[int, int]:
    """The statements and commits on both nodes for so many tasks in common windows."""
    monkeypatch.setattr(Everything, "slots", lambda *_: tasks)
    alice, bob = Node(ALICE), Node(BOB)
    alice.mesh.link_up(BOB.public_key)
    bob.mesh.link_up(ALICE.public_key)
    bob.mesh.tell_tasks(AgentReady("echo"))
    for _ in range(2):  # the first round begins accounts and fills caches
        for node in (alice, bob):
            node.heard.sent[:] = [one for one in node.heard.sent if one[1] == ENVELOPE]
            node.heard.started.clear()
        with counted() as counts:
            commit(alice, [Change(lambda: alice.submit_now(BOB)) for _ in range(tasks)])
            carry(alice, bob)
            assert len(bob.heard.started) == tasks
            ends = [AttemptEnded(one, Completed(text_parts("hi"))) for one in bob.heard.started]
            commit(
                bob,
                [
                    Change(lambda end=end: bob.mesh.say(bob.mesh.tasks.handle(end, NOW)))
                    for end in ends
                ],
            )
            carry(bob, alice)
    assert alice.mesh.tasks.views.ledger(BOB.public_key).acknowledged == 2 * tasks
    return counts[STATEMENTS], counts[COMMITS]


def test_a_task_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    assert cost_of(1, monkeypatch) == (16, 4)


def test_tasks_that_share_their_commits(monkeypatch: pytest.MonkeyPatch) -> None:
    assert cost_of(TOGETHER, monkeypatch) == (226, 4)
