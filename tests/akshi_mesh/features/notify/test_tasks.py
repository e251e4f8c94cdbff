"""The question of an agent is quoted only if its task is known to have no private data."""

import json
from types import SimpleNamespace

import pytest

from akshi_mesh.features.notify.tasks import TaskEventPoller
from sync.tasks.states import TaskState
from sync.tasks.views import TaskView

ME, BOB = b"m" * 32, b"b" * 32


def told(role, peer, *, is_private, details):
    view = TaskView(b"t", role, peer, "guide", None, TaskState.INPUT_REQUIRED, 0, 1, *[None] * 4)
    question = SimpleNamespace(id="q", message=json.dumps({"parts": [{"text": "rent-940?"}]}))
    views = SimpleNamespace(
        open_of_owner=lambda *_, **__: [view.id],
        get=lambda _: view,
        question=lambda _: question,
        continued_by=lambda _: None,
    )
    tasks = TaskEventPoller(
        views, me=ME, devices=list, name_of=lambda _: "bob", has_private_data=lambda _: is_private
    )
    ((event, _),) = tasks.poll(long_s=60, details=details)
    return event


@pytest.mark.parametrize(
    ("role", "peer", "is_private", "is_quoted"),
    [
        ("sent", ME, False, True),
        ("sent", ME, True, False),
        ("received", BOB, False, True),
        ("received", BOB, True, False),
        ("sent", BOB, False, False),
    ],
)
def test_a_question_that_may_have_private_data_needs_details(role, peer, is_private, is_quoted):
    assert ("940" in repr(told(role, peer, is_private=is_private, details=False))) is is_quoted
    detailed = told(role, peer, is_private=is_private, details=True)
    assert ("940" in detailed.sentence, detailed.is_private) == (True, not is_quoted)
