"""The questions and streamed text that an agent's node sends to a task's sender."""

from types import SimpleNamespace

import pytest

from akshi_mesh.features.task.talk import ConversationAdapter
from sandbox.rules.secrets import Redactor, Search, Watch

KEY = "sk-Zq7Lx2vRk9TbW4mHc8NyP3dJf6GsUa5E"
TASK = SimpleNamespace(id=bytes(32), agent="talker")


def adapter_for():
    events = []
    tasks = SimpleNamespace(views=SimpleNamespace(sender_of=lambda _: (b"peer", ())))
    mesh = SimpleNamespace(tasks=tasks, handle_task_event=events.append)
    search = Search([Watch.over("key", KEY.encode())])
    return ConversationAdapter(mesh, lambda _: Redactor(search), None), events


@pytest.mark.parametrize("at", range(1, len(KEY), 6))
def test_replay_does_not_duplicate_text_and_split_secret_is_redacted(at):
    adapter, events = adapter_for()
    for _attempt in range(2):
        adapter.write(TASK, 0, f"it is {KEY[:at]}")
        adapter.write(TASK, 1, KEY[at:])  # a model's first chunk, and then its full text
        adapter.write(TASK, 1, f"{KEY[at:]} and held")
        adapter.end_line(TASK, 2)
    assert "".join(event.text for event in events) == "it is [redacted] and held\n"
