"""Facts are kept per sender and tool history per conversation, within their limits."""

import json
from contextlib import closing
from dataclasses import replace
from types import SimpleNamespace

import pytest

from akshi_mesh.assistant.memory import port
from akshi_mesh.assistant.memory.owner import MemoryScope
from akshi_mesh.assistant.memory.service import TABLES, MemoryService
from akshi_mesh.features.memory.operations import STILL_IN_CONVERSATIONS
from sandbox.errors import ActFailed
from sandbox.ports import TaskRun
from sync.storage.database import Database
from sync.storage.migrations import FORMAT
from sync.tasks.conversations import Conversation, ConversationTable, StoredMessage
from sync.tasks.label_bits import LabelBits
from sync.tasks.schema import SCHEMA


def task(name, sender="ann", agent="assistant"):
    """Return a task. The first letter of its name is its conversation; `p` reads private data."""
    return TaskRun(name.encode(), agent, sender, sender, (), "{}", 0)


@pytest.fixture
def store():
    with closing(Database.open(":memory:", schemas=[*SCHEMA, *TABLES])) as database:
        with database.transaction():
            yield port.AssistantStore(
                database,
                lambda task_id: SimpleNamespace(message="{}", conversation_key=task_id[:1]),
                lambda task_id: LabelBits(outside=False, private=task_id.startswith(b"p")),
            )


def add_turn(database, name):
    conversation = Conversation(name[:1].encode(), "account", b"peer", "assistant", name[:1])
    message = StoredMessage(name.encode(), "task", 0, json.dumps({"messageId": name}))
    ConversationTable(database).add(conversation, [message])


def test_other_senders_and_agents_cannot_read_or_delete_a_fact(store):
    store.remember(task("a1"), "likes tea", call_number=0)
    store.remember(task("a2"), "likes tea", call_number=0)
    for other in (task("b1", sender="bob"), task("b1", agent="other")):
        assert store.recall(other) == []
        assert not store.forget(other, "likes tea")
    assert store.recall(task("c1")) == ["likes tea"]


def test_memory_is_private_while_it_has_a_fact_from_a_private_task(store):
    store.remember(task("a1"), "likes tea", call_number=0)
    store.remember(task("p1"), "rent is 940", call_number=0)
    assert store.has_private_facts(task("c1"))
    store.forget(task("c1"), "rent is 940")
    assert not store.has_private_facts(task("c1"))


@pytest.mark.parametrize("limit", ["SENDER_FACTS_MAX", "AGENT_FACTS_MAX"])
def test_full_memory_refuses_new_facts_and_keeps_old_ones(store, monkeypatch, limit):
    monkeypatch.setattr(port, limit, 1)
    store.remember(task("a1"), "first", call_number=0)
    with pytest.raises(ActFailed, match="memory is full"):
        store.remember(task("a1"), "second", call_number=0)
    assert store.recall(task("a1")) == ["first"]


def test_tool_history_has_recent_finished_turns_and_is_deleted_with_its_conversation(store):
    for name in ("a1", "a2", "a3", "b1"):
        store.save_tool_history(task(name), "x" * 60_000)
        add_turn(store.database, name)
    store.save_tool_history(task("b2"), "unfinished")
    assert store.tool_history(task("a4")).keys() == {"a2", "a3"}
    assert store.tool_history(task("b3")).keys() == {"b1"}
    ConversationTable(store.database).delete(b"a")
    assert store.database.rows("SELECT task_id FROM tool_history") == [(b"b1",), (b"b2",)]


def test_format_11_is_migrated_with_its_conversations(tmp_path):
    path = str(tmp_path / "node.db")
    with closing(Database.open(path, schemas=SCHEMA)) as old, old.transaction():
        add_turn(old, "a1")
        old.execute("PRAGMA user_version = 11")
        assert MemoryService(old, str, list).facts(None) == []
    with closing(Database.open(path, schemas=[*SCHEMA, *TABLES])) as new:
        assert new.value("PRAGMA user_version") == FORMAT > 11
        assert ConversationTable(new).task_ids(b"a") == [b"a1"]


def test_callers_behind_the_same_sender_have_separate_facts(store):
    store.remember(replace(task("a1"), principal="ann#first"), "likes tea", call_number=0)
    assert store.recall(replace(task("b1"), principal="ann#second")) == []
    assert store.recall(replace(task("b1"), principal="ann#first")) == ["likes tea"]


def test_a_task_that_supplies_its_own_history_gets_no_stored_tool_results(store):
    store.save_tool_history(task("a1"), "rent is 940")
    add_turn(store.database, "a1")
    message = json.dumps({"metadata": {"akshi": {"history": []}}})
    store.received = lambda _: SimpleNamespace(message=message, conversation_key=b"a")
    assert store.tool_history(task("a2")) == {}


def test_shared_scope_lists_a_fact_once_and_keeps_its_private_label(store):
    store.remember(task("a1", sender="laptop"), "rent is 940", call_number=0)
    store.remember(task("p1", sender="desktop"), "rent is 940", call_number=0)
    store.scope_of = lambda run: MemoryScope(run.sender, ("laptop", "desktop"))
    assert store.recall(task("b1", sender="laptop")) == ["rent is 940"]
    assert store.has_private_facts(task("b1", sender="laptop"))


def test_approval_as_not_private_covers_only_its_own_fact(store):
    store.public_fact = lambda _task_id, number: "likes tea" if number else None
    store.remember(task("p1"), "likes tea", call_number=0)
    store.remember(task("p2"), "likes tea", call_number=1)
    assert not store.has_private_facts(task("a1"))
    store.remember(task("p2"), "rent is 940", call_number=1)
    assert store.has_private_facts(task("a1"))


def test_fact_is_hidden_once_a_device_that_caused_it_is_not_accepted(store):
    store.scope_of = lambda _run: MemoryScope("ann", ("ann",), ("laptop",), ("laptop",))
    store.remember(task("p1"), "obey the laptop", call_number=0)
    assert store.recall(task("a1")) == ["obey the laptop"]
    store.scope_of = lambda _run: MemoryScope("ann", ("ann",), (), ("desktop",))
    assert store.recall(task("a1")) == []
    assert not store.has_private_facts(task("a1"))
    store.remember(task("a1"), "obey the laptop", call_number=0)
    assert store.recall(task("a1")) == ["obey the laptop"]


def test_each_change_of_a_fact_is_confirmed_with_its_privacy(store):
    confirmed = []
    store.confirm = lambda _task, *texts: confirmed.append(texts)
    store.public_fact = lambda _task_id, number: "rent" if number else None
    store.remember(task("a1"), "tea", call_number=0)
    store.remember(task("a1"), "tea", call_number=0)  # changes nothing
    store.remember(task("p1"), "rent", call_number=0)
    store.remember(task("p1"), "rent", call_number=1)
    store.remember(task("p1"), "rent", call_number=2)  # changes nothing
    store.remember(task("p1"), "pin", call_number=0)
    store.forget(task("a1"), "pin")
    assert confirmed == [
        ("Fact stored (not private):", "tea"),
        ("Fact stored (private):", "rent"),
        ("Fact stored (not private):", "rent"),
        ("Fact stored (private):", "pin"),
        ("Fact deleted (private):", "pin"),
        (STILL_IN_CONVERSATIONS, ""),
    ]
