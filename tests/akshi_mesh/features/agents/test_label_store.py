"""Labels are deleted with their data, and "always" writes a rule that has a destination."""

import json

import pytest

from akshi_mesh.api.errors import Denied
from akshi_mesh.features.agents.labels.store import LabelStore
from akshi_mesh.features.approvals.rules import RuleFile, rule_of
from akshi_mesh.tables import TABLES
from sandbox.capabilities.labels import TaskLabel
from sandbox.rules import destinations
from sandbox.rules.labels import CLEAN, Label
from sync.storage.database import MEMORY, Database

READ = Label.unknown("files:/notes")
UNKNOWN = Label.unknown("history")


@pytest.fixture
def database():
    opened = Database.open(MEMORY, schemas=TABLES)
    yield opened
    opened.close()


def change(database, sql, *values):
    with database.transaction():
        database.execute(sql, values)


def test_label_is_kept_until_task_and_messages_are_deleted(database):
    store = LabelStore(database)
    received = "tasks_received (id, peer, agent, body_hash, created_ms, expires_ms, chain, message"
    for id in (b"kept", b"failed"):
        values = "VALUES (?, x'', '', x'', 0, 0, '', '', 0, '')"
        change(database, f"INSERT INTO {received}, cancel, reason) {values}", id)
        store.keep(id, TaskLabel(READ), conversation=b"talk")
    said = "INSERT INTO conversation_messages VALUES (NULL, ?, ?, 'answer', 0, '')"
    change(database, said, b"talk", b"kept")
    change(database, "DELETE FROM tasks_received")
    assert store.of_task(b"failed") is None
    assert store.of_conversation(b"talk", otherwise=UNKNOWN) == READ
    change(database, said, b"talk", b"without labels")
    assert store.of_conversation(b"talk", otherwise=UNKNOWN) == READ | UNKNOWN
    change(database, "DELETE FROM conversation_messages")
    assert store.of_task(b"kept") is None


def test_clear_forget_and_purge_affect_only_given_agent(database):
    store = LabelStore(database)
    for agent in "abcd":
        store.mark(agent, "journal", READ)
        store.mark(agent, "journal", CLEAN)
    store.clear("a")
    store.forget({"b"})
    store.purge("c")
    assert [store.of_store(agent, "journal") for agent in "abcd"] == [CLEAN, None, None, READ]


def question(arguments, *, private=("files:/notes",), is_reading=False):
    request = ["mcp.call-tool", "mail", "send", json.dumps(arguments), {"at": "mail/send"}]
    values, _ = destinations.split(arguments)
    objection = {"private": private, "values": values, "is_reading": is_reading, "has_link": False}
    about = {"capability": "mcp", "function": request[0], "objection": objection}
    return {**about, "request": json.dumps(request)}


def test_always_writes_one_rule_for_all_recipients(tmp_path):
    file = RuleFile(tmp_path / "runtime.toml")
    file.path.write_text('[[agents]]\nname = "a"\n[agents.labels]\n')
    rule = rule_of(question({"to": ["ann@x.org", "bob@x.org"], "body": "rent"}))
    after = file.preview("a", *rule).after
    line = 'call-tool mail/send where {"to": ["ann@x.org", "bob@x.org"]}'
    assert after == f"allow = {json.dumps([line])}"
    file.write("a", *rule, shown=after)
    assert file.preview("a", *rule).before == after


def test_always_refuses_wildcard_destination_for_private_data():
    reading = {"is_reading": True}
    with pytest.raises(Denied, match="wildcard"):
        rule_of(question({"to": "*"}, **reading))
    steered = question({"q": "*"}, private=(), **reading)
    assert rule_of(steered) == ("labels", "call-tool mail/send")
    assert rule_of(question({"to": "*"}) | {"objection": None}) == ("mcp", "call-tool mail/send")
