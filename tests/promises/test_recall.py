"""The assistant's `recall` tool, on real nodes with a mock model."""

from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest

from akshi_mesh.assistant.memory.recall_index import FILE_NAME, Shelf, shelf_of
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.tables import TABLES
from sync.storage.database import Database
from sync.tasks.conversations import Conversation, ConversationTable, StoredMessage, received_key
from tests.akshi_mesh.features.devices.removal import remove
from tests.akshi_mesh.features.devices.world import add_device
from tests.obedient_model import call, obedient_model
from tests.promises import world

pytestmark = pytest.mark.slow("processes")


@pytest.fixture(scope="module")
def group():
    with ExitStack() as stack:
        model = stack.enter_context(obedient_model())
        directory = stack.enter_context(world.directory())
        server = world.node(directory, "server", model.route)
        server.must("agents", "add", "assistant")
        server.must("memory", "on", "assistant")
        other = world.node(directory, "other")
        stack.enter_context(world.running(server, other))
        yield SimpleNamespace(model=model, server=server, other=other)


def send(node, text, name):
    target = "self/assistant" if node.name == "server" else "server/assistant"
    return node.process.client.call(tasks.send, target, text, context_id=name)["id"]


def say(group, text, name, node=None):
    """Return the last message that the model got."""
    node = node or group.server
    node.process.client.call(tasks.wait, send(node, text, name), wait_s=world.WAIT_S)
    return group.model.requests[-1]["messages"][-1]["content"]


def test_conversation_is_found_until_it_is_deleted(group):
    say(group, "We decided on flat zqx12345", "flat")
    found = say(group, call("recall", query="What did we decide?"), "ask")
    assert "user: We decided on flat zqx12345" in found.partition("<outside")[2]
    assert "What did we decide?" not in found
    for name in ("flat", "ask"):
        group.server.must("task", "remove", "self/assistant", "--conversation", name, "--yes")
    files = list((group.server.home / "cache").glob("search-conversations-*"))
    assert files
    assert not any(b"zqx1" in file.read_bytes() for file in files)
    assert "zqx12345" not in say(group, call("recall", query="decided"), "again")


def test_search_without_a_hit_makes_the_task_untrusted_and_private(group):
    client = group.server.process.client
    task_id = send(group.server, call("recall", query="zebra") + call("remember", fact="x"), "c")
    world.wait_until(lambda: client.call(approvals.list_), "the approval request")
    (request,) = client.call(approvals.list_)
    objection = request["objection"]
    assert list(objection["outside"]) == ["conversations"]
    group.server.must("approvals", "approve", request["id"])
    client.call(tasks.wait, task_id, wait_s=world.WAIT_S)
    assert "Private facts, which may be unrelated:\n- x" in say(
        group, call("recall", query=""), "d"
    )


def test_peer_finds_nothing_until_it_is_a_device_and_is_forgotten_when_lost(group):
    server = group.server
    other = group.other
    search = call("recall", query="deposit")
    say(group, "The deposit is 940", "money")
    other.trust(server)
    server.trust(other, "a2a:assistant", caps=("inference",))
    say(group, "Hello", "chat", other)
    assert "recall" not in group.model.tool_names
    server.trust(other, "a2a:assistant", caps=("inference", "database"))
    assert say(group, search, "peer", other) == "This task cannot search earlier conversations."
    server.must("trust", "remove", "other")
    other.must("trust", "remove", "server")
    code = add_device(server, other)
    assert "940" in say(group, search, "device", other)
    say(group, "The thief's 777aa", "own", other)
    say(group, "The thief's 888aa", f"device:{server.did.removeprefix('did:key:')}/money", other)
    search = call("recall", query="thief")
    found = say(group, search, "before")
    assert "777aa" in found
    assert "888aa" in found
    server.must("task", "remove", "self/assistant", "--conversation", "before", "--yes")
    assert remove(server, code, "other", "--yes").code == 0
    assert "thief's" not in say(group, search, "after")


def test_purge_on_a_stopped_node_deletes_the_history_and_the_index(group):
    node = world.node(group.server.home.parent, "stopped", group.model.route)
    node.must("agents", "add", "assistant")
    shelf = Shelf("assistant", b"device")
    key = received_key(shelf.device, shelf.agent, "c")
    index = node.home / "cache" / FILE_NAME
    index.parent.mkdir(exist_ok=True)
    index.touch()
    with closing(Database.open(str(node.home / "node.db"), schemas=TABLES)) as database:
        with database.transaction():
            conversation = Conversation(key, "from 01", shelf.device, shelf.agent, "c")
            ConversationTable(database).add(conversation, [StoredMessage(b"id", "task", 1, "{}")])
        assert shelf_of(database, key, [shelf]) == shelf
        node.must("agents", "remove", "assistant", "--purge", "--yes")
        assert shelf_of(database, key, [shelf]) is None
    assert not index.exists()
