"""A program that does not catch a failed task still shows its user the hint."""

import pickle
import traceback

from akshi_mesh.client import NotCompleted

TASK = {"id": "17", "state": "TASK_STATE_FAILED", "why": "not-allowed", "text": "", "hint": ""}


def test_traceback_ends_with_the_hint_but_the_message_omits_it():
    error = NotCompleted(TASK | {"hint": "allow it"})
    for copy in (error, pickle.loads(pickle.dumps(error))):
        assert traceback.format_exception(copy)[1:] == ["hint: allow it\n"]
        assert str(copy) == "task 17 failed: not-allowed"


def test_traceback_without_a_hint_has_only_the_message():
    assert len(traceback.format_exception(NotCompleted(TASK))) == 1
