"""On a real node, neither an "always" rule nor a waiting request outlives its permission."""

import json

import pytest

from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.task import operations as tasks
from tests.promises import world
from tests.promises.world import HOSTILE, agent, wait_until

pytestmark = pytest.mark.slow("processes")

ECHO = "a2a:self/echo"
SEND = ["a2a.send", "self/echo", json.dumps([{"text": "hi"}])]


@pytest.fixture(scope="module")
def node():
    config = agent("echo", "echo")
    config += agent("clerk", HOSTILE / "caller.wasm", settings="labels = false")
    config += "[agents.approval]\na2a = true\nhttp_fetch = true\n"
    with world.directory() as directory:
        alice = world.node(directory, "alice", config)
        with world.running(alice):
            yield alice


def ask(node, call):
    """Send a task that makes `call`, and return its approval request."""
    client = node.process.client
    task = client.call(tasks.send, "self/clerk", json.dumps([call]))

    def requests():
        return [info for info in client.call(approvals.list_) if info["task_id"] == task["id"]]

    wait_until(lambda: requests() or client.call(tasks.get, task["id"])["final"], "request")
    (request,) = requests()
    return request


def result_of(node, request):
    ended = node.process.client.call(tasks.wait, request["task_id"], wait_s=world.WAIT_S)
    return json.loads(ended["text"])[0].get("code", "ok")


def state_of(node, request):
    return node.process.client.call(approvals.show, request["id"])["state"]


def revoke(node, how):
    """Revoke `ECHO`, and return what the command said."""
    if how == "deny":
        return node.must("agents", "deny", "clerk", ECHO).err
    edit = ConfigEdit(node.process.home.config_path)
    edit.remove((*edit.agent("clerk"), "peers"))
    edit.remove((*edit.agent("clerk"), "capabilities", "a2a"))
    edit.path.write_text(edit.text)
    said = node.must(*how.split())
    return said.out + said.err


@pytest.mark.parametrize("how", ["deny", "reload", "agents reload clerk"])
def test_revoking_withdraws_the_request_and_deletes_the_rule(node, how):
    node.must("agents", "allow", "clerk", ECHO)
    request = ask(node, SEND)
    revoke(node, how)
    assert state_of(node, request) == "withdrawn"
    assert result_of(node, request) in ("not-allowed", "capability-denied")

    node.must("agents", "allow", "clerk", ECHO)
    request = ask(node, SEND)
    node.must("approvals", "always", request["id"], "--yes")
    assert result_of(node, request) == "ok"
    rule = f"send {node.did}/echo"
    assert rule in node.process.home.config_path.read_text()
    said = revoke(node, how)
    assert rule not in node.process.home.config_path.read_text()
    assert rule in said or how == "agents reload clerk"


def test_only_the_request_for_the_revoked_path_is_withdrawn(node):
    urls = [f"http://{node.address}/{path}" for path in ("a", "b")]
    rights = [f"http_fetch:{url}" for url in urls]
    node.must("agents", "allow", "clerk", *rights)
    calls = [["http-fetch.fetch", json.dumps({"method": "POST", "url": url})] for url in urls]
    first, second = (ask(node, call) for call in calls)
    node.must("agents", "deny", "clerk", rights[0])
    assert (state_of(node, first), state_of(node, second)) == ("withdrawn", "pending")
    assert node.type("approvals", "approve", first["id"], "--yes").code
    node.must("agents", "deny", "clerk", rights[1])
    assert state_of(node, second) == "withdrawn"
    assert {result_of(node, first), result_of(node, second)} <= {"not-allowed", "capability-denied"}


def test_removal_counts_the_tasks_that_will_fail(node):
    node.must("agents", "allow", "clerk", ECHO)
    for _ in range(2):
        ask(node, SEND)
    assert "2 unfinished tasks, which will fail" in node.type("agents", "remove", "clerk").err
    revoke(node, "deny")
    wait_until(lambda: not node.process.client.call(agents.references, "clerk"), "end of the tasks")


def test_task_behind_a_request_shows_its_whole_input_even_after_it_has_ended(node):
    node.must("agents", "allow", "clerk", ECHO)
    call = ["a2a.send", "self/echo", json.dumps([{"text": "x" * 160 + "the end"}])]
    request = ask(node, call)
    task_id = request["task_id"]
    assert "the end" in node.must("task", "get", task_id).out
    revoke(node, "deny")
    result_of(node, request)
    shown = node.process.client.call(tasks.get, task_id, with_input=True)
    assert shown["input"] == json.dumps([call])
