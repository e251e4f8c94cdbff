"""Each write of an operation fails in turn: nothing is sent, a retry works, and fsck passes."""

from pathlib import Path

import pytest

from akshi_mesh.features.node.fsck import check_store
from akshi_mesh.program.hook_providers import home_hooks
from sync.messages import ENVELOPE
from sync.tasks.events import AttemptEnded
from sync.tasks.messages import Completed, text_parts
from tests.faults.engine_node import ALICE, BOB, NETWORK, NOW, Node, offer

pytestmark = pytest.mark.slow("long")

WRITES_MAX = 200


@pytest.mark.parametrize("undoes", [False, True])
def test_journal_append_is_atomic_when_any_write_fails(tmp_path: Path, undoes: bool) -> None:
    for write in range(1, WRITES_MAX):
        node = Node(tmp_path / f"{write}.db", BOB)
        failed = node.fails(Node.append, write, undoes=undoes)
        assert node.texts() == ([] if failed else ["entry"])
        node.commit_unrelated_change()
        if failed:
            node.append()
        _assert_restarts_cleanly(node, ["entry"])
        if not failed:
            assert write > 3, "an entry, a log, a checkpoint"
            return
    raise AssertionError("an append has an end")


@pytest.mark.parametrize("undoes", [False, True])
def test_task_acceptance_is_atomic_when_any_write_fails(tmp_path: Path, undoes: bool) -> None:
    """A failed task is not acknowledged. The resent copy is accepted, started and acknowledged."""
    envelope = offer()

    def take_in(node: Node) -> None:
        node.mesh.message(ALICE.public_key, ENVELOPE, envelope)
        node.mesh.flush()

    for write in range(1, WRITES_MAX):
        node = Node(tmp_path / f"{write}.db", BOB)
        node.mesh.link_up(ALICE.public_key)
        node.heard.sent.clear()
        failed = node.fails(take_in, write, undoes=undoes)
        if failed and not node.heard.started:
            assert node.heard.sent == [], "nothing is said of what did not commit"
        node.commit_unrelated_change()
        take_in(node)
        assert len(node.heard.started) == 1, "begun, and once"
        assert node.database.value("SELECT count(*) FROM tasks_received") == 1
        _assert_restarts_cleanly(node, [])
        if not failed:
            assert write > 2, "a row and an account"
            return
    raise AssertionError("an acceptance has an end")


@pytest.mark.parametrize("undoes", [False, True])
def test_task_completion_is_atomic_when_any_write_fails(tmp_path: Path, undoes: bool) -> None:
    """The result and journal entries are stored together or not at all, and then retried."""
    envelope = offer()

    def end(node: Node) -> None:
        mesh = node.mesh
        (task_id,) = node.heard.started
        with mesh.transaction():
            mesh.journals.commit_staged(task_id)
            mesh.after_commit(mesh.journals.flush(NOW))
            outcome = Completed(text_parts("done"))
            mesh.after_commit(mesh.tasks.handle(AttemptEnded(task_id, outcome), NOW))

    for write in range(1, WRITES_MAX):
        node = Node(tmp_path / f"{write}.db", BOB)
        node.mesh.link_up(ALICE.public_key)
        node.mesh.message(ALICE.public_key, ENVELOPE, envelope)
        (task_id,) = node.heard.started
        with node.mesh.transaction():
            node.mesh.journals.stage(
                "notes", BOB.public_key, task_id=task_id, number=0, tag="", text="staged",
                originator="me", now=NOW,
            )  # fmt: skip
        failed = node.fails(end, write, undoes=undoes)
        finished = "SELECT count(*) FROM tasks_received WHERE finished_ms IS NOT NULL"
        assert node.database.value(finished) == (0 if failed else 1)
        assert node.texts() == ([] if failed else ["staged"])
        if failed:
            node.commit_unrelated_change()
            end(node)
            # The engine has restarted the task in the meantime. The attempt runner ignores the
            # duplicate.
            assert set(node.heard.started) == {task_id}
        assert node.database.value(finished) == 1
        _assert_restarts_cleanly(node, ["staged"])
        if not failed:
            return
    raise AssertionError("an end has an end")


def _assert_restarts_cleanly(node: Node, texts: list[str]) -> None:
    node.database.close()
    report = check_store(home_hooks(), node.path, network=NETWORK)
    assert report["ok"], report
    again = Node(node.path, node.key)
    assert again.texts() == texts
    again.database.close()
