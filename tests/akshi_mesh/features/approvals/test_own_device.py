"""An own device answers for the owner. A guest only learns that its task is waiting."""

import json

import pytest

from akshi_mesh.features.approvals import operations
from akshi_mesh.features.task import operations as tasks
from tests.akshi_mesh.assistant.chat.world import Terminal
from tests.promises import world
from tests.promises.world import agent, wait_until

pytestmark = pytest.mark.slow("processes")

WAITS = "it waits for an approval on server"


@pytest.fixture(scope="module")
def nodes():
    with world.directory() as directory:
        config = "".join(
            agent(name, "scribe", capabilities=["journal"], limits="workers = 1")
            + "[agents.approval]\njournal = true\n"
            for name in ("scribe", "clerk")
        )
        server = world.node(directory, "server", config)
        laptop, guest = world.node(directory, "laptop"), world.node(directory, "guest")
        with world.running(server, laptop, guest):
            own = server.must("invite", "--name", "laptop", "--own-device")
            assert "may approve, deny and allow always" in own.err
            other = server.must("invite", "--allow", "a2a:scribe", "--cap", "journal")
            for node, line in ((laptop, own.out), (guest, other.out)):
                assert node.join(line, "--name", "server").code == 0
                node.wait_linked(server)
            server.wait_agents_ready()
            yield server, laptop, guest


def pending(node):
    return node.process.client.call(operations.list_)


def test_guest_sees_wait_reason_but_not_approval_request(nodes):
    server, laptop, guest = nodes
    call = guest.process.client.call
    id = call(tasks.send, "server/scribe", "milk")["id"]
    wait_until(lambda: call(tasks.get, id)["why"] == WAITS, "the reason")
    assert call(tasks.get, id)["wait_reason"] == "approval"
    assert WAITS in guest.must("why", id).out
    steps = call(tasks.watch, id)
    assert next(steps).event["text"] == WAITS
    steps.close()
    assert pending(guest) == []
    assert "apr-" not in json.dumps(call(tasks.get, id))
    wait_until(lambda: pending(laptop), "the request")
    server.must("trust", "remove", "laptop", "--approves")
    question = pending(laptop)[0]["id"]
    laptop.must("approvals", "approve", question)
    assert "approves" not in server.must("trust", "list").out
    wait_until(lambda: "no longer allowed" in pending(laptop)[0]["answer_state"], "the refusal")
    assert pending(server)[0]["votes"] == []
    server.must("trust", "add", "laptop", "--approves")
    laptop.must("approvals", "approve", question)
    assert call(tasks.wait, id, wait_s=world.WAIT_S)["state"] == "TASK_STATE_COMPLETED"


def test_own_device_answers_once_and_always_in_chat(nodes):
    server, laptop, _ = nodes
    with Terminal("chat", "server/clerk", "--home", str(laptop.home)) as terminal:
        terminal.say("eggs")
        for row in ("clerk on server wants to write this into its journal", "text: eggs"):
            terminal.see(row)
        terminal.say("y", at="allow it? [y]es once, [a]lways")
        assert not [row for row in terminal.rows if "did:key" in row or "sha256" in row]
        terminal.say("salt")
        terminal.say("a", at="allow it?")
        terminal.see("runtime.toml on server")
        terminal.say("y", at="write it?")
        wait_until(lambda: not pending(server), "the vote")
    assert 'allow = ["append"]' in server.process.config.read_text()
    server.wait_event("config.reloaded")
    assert laptop.ask("server/clerk", "rum")["state"] == "TASK_STATE_COMPLETED"
