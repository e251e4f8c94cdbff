"""The label port derives labels from senders, messages and stores, and assumes the worst."""

import json
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from akshi_mesh.assistant.memory.history import HistoryStore
from akshi_mesh.features.agents.labels.port import attach
from akshi_mesh.features.agents.labels.store import LabelStore
from akshi_mesh.tables import TABLES
from identity.keys import SigningKey
from sandbox.agent_spec import AgentSpec
from sandbox.assistant.calls.history import LoadConversation
from sandbox.capabilities.labels import DATABASE, JOURNAL, TaskLabel
from sandbox.rules.labels import CLEAN, CONVERSATIONS, HISTORY, Carrier, Label, LabelRules
from sync.tasks.conversations import received_key
from sync.tasks.label_bits import LabelBits
from sync.tasks.rows import ReceivedTask
from tests.akshi_mesh.features.agents.labels.entries import NOTES, WEB, say, write_entry
from tests.akshi_mesh.features.journal.world import APP, journal_with
from tests.databases import empty_database
from tests.sandbox.fakes import task

ME, BOB, PHONE, AGENT = (SigningKey.from_seed(bytes([seed]) * 32) for seed in range(4))
NAMES = {ME.public_key: "self", BOB.public_key: "bob", PHONE.public_key: "phone"}
RULES, ID = LabelRules(), task().id
PRIVATE = json.dumps({"metadata": LabelBits(outside=False, private=True).metadata})


class Node:
    """The node state that the port reads. Agent `a` has labels enabled, and agent `b` does not."""

    def __init__(self, path):
        self.database = empty_database(TABLES)
        self.store = LabelStore(self.database)
        self.me, self.did, self.name_of = ME.public_key, ME.did, NAMES.get
        self.agents = {
            "a": SimpleNamespace(name="a", labels=RULES),
            "b": SimpleNamespace(name="b", labels=None),
        }
        self.config = SimpleNamespace(agents=self.agents.values())
        self.agent_keys, self.home = {"a": AGENT}, SimpleNamespace(databases_path=path)
        self.task_erased, self.followers, self.shared = [], [], []
        self.follow, self.ports = self.followers.append, SimpleNamespace()
        self.approvals = SimpleNamespace(may_vote=lambda did: did == str(PHONE.did))
        self.received, self.sent, self.questions, self.client = {}, {}, {}, ""
        self.tasks = SimpleNamespace(
            received=self.received,
            sent=SimpleNamespace(get=self.sent.get, client_of=lambda _: self.client),
            asked=SimpleNamespace(by_call=lambda _, key: self.questions.get(key)),
            questions=SimpleNamespace(by_id=lambda _, key: self.questions.get(key)),
        )
        for name in self.agents:
            self.store.mark(name, "database", NOTES)
        self.clients = SimpleNamespace(writable_journals=set)
        self.port = attach(self, lambda: self.shared)
        self.at_start = [self.store.of_store(name, "database") for name in self.agents]
        self.store.purge("a")

    def receive(self, message="{}", *, peer=BOB, context=None):
        row = ReceivedTask(ID, peer.public_key, "a", None, context, b"", 0, 0, "", "")
        self.received[ID] = row._replace(message=message)

    def send(self, result, *, peer=BOB, pool=None):
        facts = {"peer": peer.public_key, "agent": "c", "pool": pool, "result": result}
        self.sent[ID] = SimpleNamespace(id=ID, **facts)


@pytest.fixture
def node(tmp_path):
    made = Node(tmp_path)
    yield made
    made.database.close()


def test_port_registers_hooks_and_drops_stores_of_unlabeled_agents(node):
    port = node.ports.labels
    assert (node.labels, node.followers) == (port, [port.use_config])
    assert (len(node.task_erased), node.at_start) == (1, [NOTES, None])
    assert [port.has_labels(name) for name in "abc"] == [True, False, False]


@pytest.mark.parametrize("context", ["talk", None])
def test_final_task_label_is_sent_with_result_and_kept_for_conversation(node, context):
    node.receive(context=context)
    node.port.follow(ID, SimpleNamespace(state=TaskLabel(WEB)))
    assert node.port.seal(ID) == LabelBits(outside=True, private=False)
    node.port.leave(ID)
    assert (node.port.seal(ID), node.port.bits_of(ID)) == (None, None)
    say(node.database, received_key(BOB.public_key, "a", context or ID.hex(), ()), ID)
    assert node.port.of_history(ID, RULES) == WEB


def test_summary_of_a_private_fact_is_readable_only_with_its_label(node):
    def add_turn(task_id, label):
        node.store.keep(task_id, TaskLabel(label), conversation=key)
        with node.database.transaction():
            sql = "INSERT INTO conversation_messages VALUES (NULL, ?, ?, 'answer', 0, '{}')"
            node.database.execute(sql, (key, task_id))

    def drop_turn(task_id):
        with node.database.transaction():
            node.database.execute("DELETE FROM conversation_messages WHERE task_id = ?", (task_id,))

    def loaded(context="talk"):
        node.receive(context=context)
        return history.conversation(task())["notes"], node.port.of_history(ID, RULES)

    assert LoadConversation("").flow(None, None).carrier is Carrier.HISTORY
    recalled = Label.unknown(CONVERSATIONS)
    key = received_key(BOB.public_key, "a", "talk", ())
    history = HistoryStore(node.database, node.received.get)
    add_turn(b"recall", recalled)
    _, label = loaded()
    with node.database.transaction():
        history.save_notes(task(), "The code is 4711")
    add_turn(ID, label)
    drop_turn(b"recall")
    assert loaded() == ("The code is 4711", recalled)
    assert loaded("another") == (None, CLEAN)
    drop_turn(ID)
    assert loaded() == (None, CLEAN)


def test_history_supplied_by_sender_is_labeled_unknown(node):
    node.receive('{"metadata": {"akshi": {"history": []}}}')
    assert node.port.of_history(ID, RULES) == Label.unknown(HISTORY)


def test_store_with_preexisting_data_is_unknown_and_empty_store_is_clean(node, tmp_path):
    (tmp_path / "a.db").touch()
    write_entry(node.database, "a", BOB.public_key)
    assert node.port.of_store("a", DATABASE) == Label.unknown("database from before its labels")
    assert node.port.of_store("a", JOURNAL) == CLEAN
    write_entry(node.database, "a", AGENT.public_key)
    node.port.mark("a", JOURNAL, WEB)
    assert node.port.of_store("a", JOURNAL) == WEB
    node.store.purge("a")
    assert node.port.of_store("a", JOURNAL) == Label.unknown("journal from before its labels")


def test_store_that_was_empty_at_first_use_stays_clean(node, tmp_path):
    node.port.of_store("a", DATABASE)
    (tmp_path / "a.db").touch()
    assert node.port.of_store("a", DATABASE) == CLEAN


def test_journal_has_the_labels_of_all_its_writers(node):
    unlabeled = Label.unknown("journal:a")
    node.port.mark("a", JOURNAL, WEB)
    node.port.mark("b", "journal:a", unlabeled)
    assert node.port.private_writers("a") == set()
    node.port.mark("c", "journal:a", NOTES)
    node.store.purge("c")
    assert node.port.private_writers("a") == {"c"}
    assert node.port.of_store("a", JOURNAL) == WEB | NOTES | unlabeled
    assert node.port.of_store("d", "journal:a") == WEB | NOTES | unlabeled


def test_turning_labels_off_leaves_the_label_of_a_journal_that_others_use(node):
    node.port.mark("a", JOURNAL, NOTES)
    specs = [AgentSpec("a", "a.wasm"), AgentSpec("b", "b.wasm", journals_allowed=("a",))]
    node.port.use_config(SimpleNamespace(agents=specs))
    assert node.port.of_store("b", "journal:a") == NOTES


def test_journal_is_outside_while_a_client_may_write_and_after_it_has():
    service = journal_with("by the owner")
    writable = {"notes"}
    context = Mock(database=service.database, me=service.mesh.me, agent_keys={})
    context.config.agents = ()
    context.clients.writable_journals = lambda: writable
    port = attach(context, set)
    assert port.of_entries("notes") == Label.unknown("journal:notes")
    writable.clear()
    assert not port.of_entries("notes").outside
    service.append("notes", "by a client", tag="", caller=APP)
    assert port.of_entries("notes") == Label.unknown("journal:notes")


def test_journal_label_depends_on_its_writers_and_on_sharing(node):
    labels = []
    for author in (AGENT, ME, BOB):
        write_entry(node.database, "a", author.public_key)
        labels.append(node.port.of_entries("a"))
    owners = Label.of("journal:a", is_outside=False, is_private=True)
    assert labels == [CLEAN, owners, Label.unknown("journal:a")]
    node.agent_keys["b"], node.shared = AGENT, ["b"]
    assert node.port.of_entries("b") == Label.unknown("journal:b")


@pytest.mark.parametrize(
    ("sender", "client", "source"),
    [
        (f"{ME.did}", "", ""),
        (f"{ME.did}", "editor", "client:self/editor"),
        (f"{PHONE.did}", "editor", ""),
        (f"{BOB.did}", "", "peer:bob"),
        (f"{BOB.did}/lead", "", "agent:bob/lead"),
        (f"{BOB.did}/client.editor", "", "client:bob/editor"),
        ("@pool/lead", "", "agent:@pool/lead"),
    ],
    ids=range(7),
)
def test_sender_is_a_label_source_unless_it_is_the_owner(node, sender, client, source):
    node.client = client
    assert node.port.sender(task(sender=sender)) == source


def test_message_and_reply_are_labeled_separately(node):
    run, unknown = task(sender=f"{BOB.did}/lead"), Label.unknown("agent:bob/lead")
    rules = LabelRules(trusted=("peer:bob",))
    private = Label.of("agent:bob/lead", is_outside=False, is_private=True)
    node.receive(PRIVATE)
    node.questions[2] = SimpleNamespace(reply=PRIVATE)
    labels = [node.port.of_message(run, rules, reply=reply) for reply in (None, 1, 2)]
    assert labels == [private, unknown, private]


@pytest.mark.parametrize(
    ("peer", "pool", "is_stored", "source"),
    [
        (ME, None, True, "files:/notes"),
        (ME, None, False, "agent:self/c"),
        (ME, "gpu", True, "agent:self/c"),
        (BOB, None, True, "agent:bob/c"),
    ],
    ids=range(4),
)
def test_only_local_subtask_keeps_its_source_names(node, peer, pool, is_stored, source):
    node.send(PRIVATE, peer=peer, pool=pool)
    if is_stored:
        node.port.keep(ID, TaskLabel(NOTES))
    report = json.dumps({"id": ID.hex(), "status": {}})
    assert node.port.of_subtask(report, RULES).private == {source}


def test_subtask_question_has_own_label_and_missing_subtask_is_unknown(node):
    report = json.dumps({"id": ID.hex(), "status": {"message": {"messageId": "q"}}})
    assert node.port.of_subtask(report, RULES) == Label.unknown("another agent")
    node.send("{}", peer=ME)
    node.questions["q"] = SimpleNamespace(message=PRIVATE)
    assert node.port.of_subtask(report, RULES).outside == set()
