"""On a real node, neither an "always" rule nor a waiting request outlives its permission."""

import json

import pytest

from akshi_mesh.config.edit import ConfigEdit
from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.process.config_change import changing
from identity.keys import SigningKey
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


def ask(node, call, *, sender=None):
    """Send a task that makes `call`, and return its approval request."""
    client = node.process.client
    sending = (sender or node).process.client
    task = sending.call(tasks.send, f"{node.did}/clerk", json.dumps([call]))

    def requests():
        return [info for info in client.call(approvals.list_) if info["task_id"] == task["id"]]

    wait_until(lambda: requests() or sending.call(tasks.get, task["id"])["final"], "request")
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
    assert rule in said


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


@pytest.mark.parametrize("is_restarted_first", [False, True])
def test_rule_does_not_return_with_a_permission_removed_while_stopped(node, is_restarted_first):
    node.must("agents", "allow", "clerk", ECHO)
    request = ask(node, SEND)
    node.must("approvals", "always", request["id"], "--yes")
    assert result_of(node, request) == "ok"
    path = node.process.home.config_path
    rule = f"send {node.did}/echo"
    if is_restarted_first:
        node.start()
    assert rule in path.read_text()

    node.process.stop()
    edit = ConfigEdit(path)
    edit.remove((*edit.agent("clerk"), "peers"))
    edit.remove((*edit.agent("clerk"), "capabilities", "a2a"))
    path.write_text(edit.text)
    node.start()
    assert rule not in path.read_text()
    why = f"the rule {rule!r} of clerk was deleted along with its permission"
    node.wait_event("config.stale_rule", why=why)


def test_revoking_a_senders_capability_withdraws_only_the_requests_that_need_it(node):
    urls = [f"http://{node.address}/{path}" for path in ("a", "b")]
    rights = [f"http_fetch:{url}" for url in urls]
    node.must("agents", "allow", "clerk", *rights)
    calls = [["http-fetch.fetch", json.dumps({"method": "POST", "url": url})] for url in urls]
    own = ask(node, calls[0])
    with world.directory() as directory, world.running(bob := world.node(directory, "bob")):
        node.trust(bob, "a2a:clerk", caps=tuple(rights))
        bob.trust(node)
        first, second = (ask(node, call, sender=bob) for call in calls)
        node.must("trust", "remove", "bob", "--cap", rights[0])
        wait_until(lambda: state_of(node, first) == "withdrawn", "the withdrawal")
        assert node.type("approvals", "approve", first["id"], "--yes").code
        assert (state_of(node, second), state_of(node, own)) == ("pending", "pending")
        assert result_of(bob, first) == "not-allowed"
    node.must("trust", "remove", "bob")
    node.must("agents", "deny", "clerk", *rights)


def test_revoking_one_peer_keeps_the_rule_for_another_peers_agent_of_that_name(node):
    dids = {name: str(SigningKey(name.encode().ljust(32)).did) for name in ("carol", "dave")}
    for name, did in dids.items():
        node.must("trust", "add", did, "--name", name)
        node.must("agents", "allow", "clerk", f"a2a:{name}/reader")
    path = node.process.home.config_path
    with changing(path) as edit:
        rules = [f"send {did}/reader" for did in dids.values()]
        approval = {"when": "always", "allow": rules}
        edit.set((*edit.agent("clerk"), "approval", "a2a"), approval, inline=True)
    node.must("reload")
    node.must("agents", "deny", "clerk", "a2a:carol/reader")
    assert [rule in path.read_text() for rule in rules] == [False, True]
    node.must("agents", "deny", "clerk", "a2a:dave/reader")
    assert rules[1] not in path.read_text()
