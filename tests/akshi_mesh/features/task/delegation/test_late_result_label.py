"""A late result quotes its job, so it has the labels of both the subtask and its parent."""

from types import SimpleNamespace

import pytest

from akshi_mesh.features.task.delegation.subtasks import Delegation
from akshi_mesh.features.task.delegation.watcher import DelegationWatcher
from sandbox.capabilities.labels import TaskLabel
from sandbox.rules.labels import Label, LabelRules
from sync.tasks.device_context import DeviceContext
from tests.device_groups import key

NOTES = Label.unknown("files:/notes")
RESULT = Label.from_outside("agent:desktop/clerk")


@pytest.mark.parametrize(("parent", "label"), [(TaskLabel(NOTES), NOTES | RESULT), (None, None)])
def test_post_has_both_labels_or_is_unknown(parent, label):
    posts = []
    labels = SimpleNamespace(of_task=lambda _: parent, of_subtask=lambda *_: RESULT)
    node = SimpleNamespace(
        agents={"assistant": SimpleNamespace(labels=LabelRules())},
        ports=SimpleNamespace(labels=labels),
        posts=SimpleNamespace(add=posts.append),
    )
    watcher = DelegationWatcher(node, None)
    watcher._text_of = lambda _subtask: "done"
    context = str(DeviceContext(key("laptop"), "chat"))
    delegation = Delegation(b"subtask", b"parent", "assistant", context)
    watcher._post(delegation, SimpleNamespace(id=b"subtask", report="{}"), b"", "result")
    assert [post.label for post in posts] == [label]
