"""Only the owner's chat is told how many facts are private."""

from contextlib import closing
from types import SimpleNamespace

import pytest

from akshi_mesh.assistant.memory.hidden_facts import HiddenFactsNotice
from akshi_mesh.assistant.memory.owner import OwnerMemory
from akshi_mesh.features.agents.packages import records
from sync.storage.database import Database

CHAT = SimpleNamespace(id=b"chat", agent="assistant")


@pytest.mark.parametrize("task_id", [b"from a peer", b"scheduled"])
def test_notice_waits_for_the_owners_chat_and_is_given_once(task_id):
    told = []
    owner = OwnerMemory(
        **dict.fromkeys(("me", "trust", "is_shared", "role_of", "tasks")),
        is_owner=lambda task: task.id != b"from a peer",
        schedule_creator={b"scheduled": b"device"}.get,
    )
    store = SimpleNamespace(facts=lambda _task, is_private: ["a fact"])
    tasks = SimpleNamespace(confirm=lambda task, _sentence, _quote: told.append(task))
    with closing(Database.open(":memory:", schemas=[records.TABLE])) as database:
        notice = HiddenFactsNotice(SimpleNamespace(database=database, task=tasks), store, owner)
        for task in (SimpleNamespace(id=task_id, agent="assistant"), CHAT, CHAT):
            notice.before_prompt(task)
    assert told == [CHAT]
