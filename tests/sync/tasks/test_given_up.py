"""What the result says about a task that is cancelled, or that expires while it does not run."""

import json

import pytest

from sync.tasks.events import AttemptEnded
from sync.tasks.messages import Failed, status_text
from sync.tasks.running import AT_SERVER, FINISHED_SQL
from tests.sync.task_nodes import linked, pair, pass_time

NOTE = "; steps that ran, and were not undone: read"


def begun(mark):
    """Return two nodes and a task that has made a call, has finished a step, and has `mark`."""
    ann, bob = pair()
    linked(ann, bob)
    task_id = ann.submit(bob, expires_ms=ann.clock.now.wall_ms + 60_000)
    pass_time(1, ann, bob)
    with bob.db.transaction():
        bob.store.running.remember(task_id, 0, b"hash", b"o")
        bob.store.running.set_in_doubt(task_id, mark, is_in_doubt=True)
        bob.store.received.set_steps_note(task_id, NOTE)
    return ann, bob, task_id


def cancel(ann, bob, task_id):
    ann.cancel(task_id)
    pass_time(1, ann, bob)
    bob.finish(task_id)


def expire_while_off(ann, bob, _task_id):
    bob.restart()
    pass_time(61, ann, bob)


def crash(_ann, bob, task_id):
    bob.handle(AttemptEnded(task_id, Failed("worker-fault", "exit code 1")))


def ask_and_cancel(ann, bob, task_id):
    bob.ask(task_id, "sure?", call=1)
    cancel(ann, bob, task_id)


@pytest.mark.parametrize(
    ("mark", "end", "is_in_doubt"),
    [
        (FINISHED_SQL, cancel, False),
        (FINISHED_SQL, expire_while_off, False),
        (FINISHED_SQL, crash, True),
        (0, cancel, True),
        (0, expire_while_off, True),
        (AT_SERVER, cancel, True),
        (AT_SERVER, expire_while_off, True),
        (AT_SERVER, ask_and_cancel, False),
    ],
)
def test_result_names_the_steps_and_doubts_only_unfinished_work(mark, end, is_in_doubt):
    ann, bob, task_id = begun(mark)
    end(ann, bob, task_id)
    result = bob.tasks.views.get(task_id).result
    assert json.loads(result)["metadata"].get("inDoubt", False) == is_in_doubt
    assert status_text(result).endswith(NOTE)
    assert "before it was started" not in result


def test_rejection_keeps_its_own_words():
    _, bob, task_id = begun(AT_SERVER)
    bob.handle(AttemptEnded(task_id, Failed("rejected", "sold out")))
    view = bob.tasks.views.get(task_id)
    assert (view.reason, "inDoubt" in view.result) == ("sold out", False)
