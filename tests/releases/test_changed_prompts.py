"""An unfinished task resumes although its prompt quotes the time, or what the node wrote."""

import sys
import threading

import pytest

from tests.http_server import LoopbackServer, QuietHandler
from tests.obedient_model import call, obedient_model
from tests.releases.nodes import Node, python_of, wait_for
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = [pytest.mark.slow("releases_extended"), needs_jail]

AGENT = """\
import json, sys, time
from concurrent.futures import ThreadPoolExecutor
from urllib.error import HTTPError
from urllib.request import Request, urlopen

url, threads, tool = sys.stdin.read().split()

def use_tool():
    if tool == "clock":
        return time.time_ns()
    try:
        return urlopen(f"http://akshi.internal/{tool}").read()
    except HTTPError as refusal:
        return refusal.read()

def ask(name):
    content = f"{name} of {threads}: the tool says {use_tool()}"
    body = json.dumps({"model": "default", "messages": [{"role": "user", "content": content}]})
    headers = {"content-type": "application/json"}
    request = Request("http://akshi.internal/v1/chat/completions", body.encode(), headers)
    return json.load(urlopen(request))["choices"][0]["message"]["content"]

urlopen(f"{url}/order", b"one")
with ThreadPoolExecutor() as pool:
    replies = list(pool.map(ask, ["ann", "bob"][: int(threads)]))
urlopen(Request(f"{url}/draft", method="DELETE"))
print(*replies)
"""
CONFIG = """
[mesh]
listen = "off"
[[router.routes]]
name = "model"
provider = "openai"
model = "model"
base_url = "{url}/v1"
[[agents]]
name = "loop"
tier = 2
source = "{program}"
command = ["python3", "agent.py"]
capabilities = {{ http_fetch = true, inference = true, a2a = true }}
peers.allowed = ["self/*"]
endpoints.allowed = ["private {url}"]
approval.http_fetch = {{ when = "high", timeout_s = 3600 }}
"""


class Handler(QuietHandler):
    def do_DELETE(self):
        self._reply({})

    def do_POST(self):
        body = self.read_body()
        self.server.bodies.append(body.decode())
        if b" of 2:" in body:
            self.server.both_prompts.wait(60)
        message = {"role": "assistant", "content": "for ann" if b"ann of" in body else "for bob"}
        choice = {"index": 0, "finish_reason": "stop", "message": message}
        usage = {"prompt_tokens": 9, "completion_tokens": 2}
        self._reply({"id": "1", "model": "model", "usage": usage, "choices": [choice]})

    def _reply(self, value):
        self.server.paths.append(self.path)
        self.send_json(200, value)


@pytest.fixture
def server():
    with LoopbackServer(Handler) as server:
        server.paths = []
        server.bodies = []
        server.both_prompts = threading.Barrier(2)
        yield server


def pending_requests(node, task_id):
    task = node.post("task_get", task_id=task_id)
    assert not task["final"], task
    return [
        row for row in node.post("approvals_list", state="pending") if row["task_id"] == task_id
    ]


def send_until_pending(node, target, text):
    task_id = node.send(target, text)
    wait_for(lambda: pending_requests(node, task_id))
    return task_id


def approve_until_final(node, task_id):
    """Approve the task's request, which a restarted node may replace, and return the task."""

    def final_task():
        for row in node.post("approvals_list", state="pending"):
            if row["task_id"] == task_id:
                answer = {"ids": [row["id"]], "hashes": [row["hash"]], "decision": "approve"}
                node.api.post("/v1/approvals_answer", json=answer)
        task = node.post("task_get", task_id=task_id)
        return task["final"] and task

    return wait_for(final_task)


@pytest.mark.parametrize("release", ["62d9429b", None], ids=["upgrade", "restart"])
def test_changed_prompt_is_matched_by_position_unless_it_overlapped(
    release, server, tmp_path_factory
):
    program = tmp_path_factory.mktemp("program")
    program.chmod(0o755)  # the jail may run as another user
    (program / "agent.py").write_text(AGENT)
    home = tmp_path_factory.mktemp("node") / "home"
    before = Node(home, python_of(release) if release else sys.executable)
    before.command("init")
    (home / "runtime.toml").write_text(CONFIG.format(url=server.url, program=program))
    with before.running():
        tools = ("clock", "a2a/self/loop", "no-such-path")  # the time, a card and a refusal
        serial = [
            send_until_pending(before, "self/loop", f"{server.url} 1 {tool}") for tool in tools
        ]
        threaded = send_until_pending(before, "self/loop", f"{server.url} 2 clock")
    assert server.paths.count("/order") == 4
    assert "supportedInterfaces" in str(server.bodies)
    assert "/mcp/SERVER" in str(server.bodies)
    server.paths.clear()

    with Node(home).running() as after:
        for task_id in serial:
            resumed = approve_until_final(after, task_id)
            assert resumed["text"].strip() == "for ann", resumed
        assert "nondeterministic" in str(approve_until_final(after, threaded))
    assert server.paths == ["/draft"] * len(serial)


@pytest.mark.parametrize("is_restored", [False, True], ids=["upgrade", "restore"])
def test_assistant_of_0_6_resumes_although_its_tools_have_other_schemas(
    is_restored, tmp_path_factory
):
    home = tmp_path_factory.mktemp("node") / "home"
    before = Node(home, python_of("6627d3b8"))
    before.command("init")
    reminder = call("schedule", text="Row.", when="in 9h")
    with obedient_model() as model:
        (home / "runtime.toml").write_text(f'[mesh]\nlisten = "off"\n{model.route}')
        before.command("agents", "add", "assistant")
        before.command("memory", "on", "assistant")
        with (home / "runtime.toml").open("a") as config:
            config.write("\n[agents.approval]\ndatabase = true\n")
        with before.running():
            text = reminder + call("remember", fact="I row.")
            task_id = send_until_pending(before, "self/assistant", text)
            before.approve(pending_requests(before, task_id)[0])  # to recall the facts
            wait_for(lambda: len(model.requests) == 2 and pending_requests(before, task_id))
        after = Node(home.with_name("restored") if is_restored else home)
        if is_restored:
            before.with_passphrase("backup", home.with_name("backup.akshi"))
            after.with_passphrase("restore", home.with_name("backup.akshi"), "--keep-access")
        with after.running():
            if is_restored:
                after.command("task", "resume", "--all")
            task = approve_until_final(after, task_id)
            assert "completed" in task["state"].lower(), task
            assert after.command("schedule", "list").count("Row.") == 1
            approve_until_final(after, after.send("self/assistant", "Hello."))
    # The task kept its SDK and so its tools, and no prompt was repeated.
    offered = [
        {tool["function"]["name"] for tool in request["tools"]} for request in model.requests
    ]
    reminder_tools = [names & {"schedule", "set_reminder"} for names in offered]
    assert reminder_tools == [{"schedule"}] * 3 + [{"set_reminder"}]


def test_builtin_assistant_of_0_5_finishes_its_turn_after_the_upgrade(tmp_path_factory):
    home = tmp_path_factory.mktemp("node") / "home"
    before = Node(home, python_of("62d9429b"))
    before.command("init")
    with obedient_model() as model:
        (home / "runtime.toml").write_text(f'[mesh]\nlisten = "off"\n{model.route}')
        before.command("agents", "add", "assistant")
        before.command("memory", "on", "assistant")
        with (home / "runtime.toml").open("a") as config:
            config.write("\n[agents.approval]\ndatabase = true\n")
        with before.running():
            task_id = send_until_pending(before, "self/assistant", call("remember", fact="I row."))
        with Node(home).running() as after:
            task = approve_until_final(after, task_id)
            assert "completed" in task["state"].lower(), task
    assert len(model.requests) == 2
