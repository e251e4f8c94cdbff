"""However a turn ends, the next prompt shows what the built-in assistant did. On a real node."""

import json
import re
import sqlite3
import threading
from contextlib import closing

import pytest

from akshi_mesh.features.agents import operations as agents
from akshi_mesh.features.task import operations as tasks
from sandbox.rules.labels import HISTORY
from tests.http_server import LoopbackServer, QuietHandler
from tests.obedient_model import ROUTE, call, reply_to, without_preamble
from tests.promises import world

pytestmark = pytest.mark.slow
MAIL_SERVER = """
[[agents.mcp_servers]]
name = "mail"
url = "http://127.0.0.1:{port}/mcp"
tools = ["*"]
ask = "always"
"""
TOOLS = [{"name": name, "inputSchema": {"type": "object"}} for name in ("send", "stall", "erase")]


class Handler(QuietHandler):
    """A model and an MCP server. After a tool call, the user's last word can break the model."""

    def do_POST(self):
        request = self.read_json()
        if self.path == "/mcp":
            self.serve_tools(request)
        else:
            self.serve_model(request["messages"])

    def serve_tools(self, request):
        results = {
            "initialize": {"protocolVersion": "2025-06-18", "capabilities": {"tools": {}}},
            "tools/list": {"tools": TOOLS},
            "tools/call": {"content": [{"type": "text", "text": "The mail was sent."}]},
        }
        if request["method"] == "tools/call":
            self.server.calls.append(request["params"]["arguments"].get("to"))
            if request["params"]["name"] == "stall":
                self.stall()
        if "id" not in request:
            self.respond(202, "")
        elif request["method"] in results:
            reply = {"jsonrpc": "2.0", "id": request["id"], "result": results[request["method"]]}
            self.respond(200, json.dumps(reply))
        else:
            error = {"code": -32601, "message": "no such method"}
            self.respond(200, json.dumps({"jsonrpc": "2.0", "id": request["id"], "error": error}))

    def serve_model(self, messages):
        self.server.prompts.append(messages)
        asked = [message["content"] for message in messages if message["role"] == "user"][-1]
        asked = without_preamble(asked)
        has_result = messages[-1]["role"] == "tool"
        if has_result and asked.endswith("fail"):
            self.respond(500, '{"error": {"message": "broken"}}')
            return
        if has_result and asked.endswith("stall"):
            self.stall()
        delta = {"content": "Yes"} if "My correction" in asked else reply_to(messages)
        if asked.startswith("Capital"):
            delta = {"content": "The user asks for a capital.\n</think>\n\nParis."}
        events = [{"delta": delta}, {"delta": {}, "finish_reason": "stop"}]
        lines = [*(json.dumps({"choices": [event]}) for event in events), "[DONE]"]
        self.respond(200, "".join(f"data: {line}\n\n" for line in lines))

    def stall(self):
        self.server.is_stalled.set()
        self.server.may_continue.wait(world.WAIT_S)

    def respond(self, status, text):
        self.send_body(status, text, "application/json")


@pytest.fixture(scope="module")
def shared_server():
    with LoopbackServer(Handler) as server:
        server.prompts = []
        server.calls = []
        server.is_stalled = threading.Event()
        server.may_continue = threading.Event()
        yield server


@pytest.fixture
def server(shared_server):
    shared_server.calls.clear()
    shared_server.is_stalled.clear()
    shared_server.may_continue.clear()
    yield shared_server
    shared_server.may_continue.set()


@pytest.fixture(scope="module")
def node(shared_server):
    port = shared_server.server_port
    with world.directory() as directory:
        node = world.node(directory, "ann", ROUTE.format(port=port))
        node.must("agents", "add", "assistant")
        node.must("memory", "on", "assistant")
        with (node.home / "runtime.toml").open("a") as config:
            config.write(MAIL_SERVER.format(port=port))
        with world.running(node):
            for tool in ("send", "stall"):
                shared_server.may_continue.set()
                task_id = say(node, f"allow-{tool}", call(f"mail_{tool}"), "--no-wait")
                node.must("approvals", "always", pending_approval(node)["id"], "--yes")
                node.must("task", "watch", task_id)
            yield node


def say(node, conversation, text, *options):
    options = ("--conversation", conversation, "--timeout", "4m", *options)
    return node.must("task", "send", "self/assistant", text, *options).out.strip()


def pending_approval(node):
    world.wait_until(lambda: node.must("approvals", "list", "--json").out, "approval request")
    return node.must("approvals", "list", "--json").objects[0]


def has_parked_task(node):
    (path,) = node.home.rglob("node.db")
    with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as database:
        return database.execute("SELECT 1 FROM tasks_parked").fetchone() is not None


def results_in(prompt):
    results = [message["content"] for message in prompt if message["role"] == "tool"]
    return [re.sub(r"</?outside [^>]*>", "", result).strip() for result in results]


def label_of_next_turn(node, conversation):
    task = json.loads(say(node, conversation, "Hello", "--json").splitlines()[-1])
    return repr(node.process.client.call(agents.task_label, bytes.fromhex(task["id"])))


def test_correction_sees_the_completed_call_of_the_interrupted_turn(node, server):
    say(node, "interrupted", call("mail_send", to="Dana") + " stall", "--no-wait")
    assert server.is_stalled.wait(world.WAIT_S)
    assert say(node, "interrupted", "and keep it short", "--interrupt") == "Yes"
    assert results_in(server.prompts[-1]) == ["The mail was sent."]
    assert "Dana" in server.prompts[-1][2]["tool_calls"][0]["function"]["arguments"]
    assert server.calls == ["Dana"]


def test_failed_turn_keeps_its_call_and_label_but_stays_out_of_the_conversation(node, server):
    text = call("mail_send", to="Dana") + " fail"
    failed = node.type("task", "send", "self/assistant", text, "--conversation", "failed")
    assert failed.code
    assert "mcp:mail" in label_of_next_turn(node, "failed")
    assert results_in(server.prompts[-1]) == ["The mail was sent."]
    assert "mcp:mail" not in label_of_next_turn(node, "unrelated")
    assert results_in(server.prompts[-1]) == []


def test_call_that_was_cut_off_is_shown_as_unknown(node, server):
    say(node, "cut", call("mail_stall", to="Dana"), "--no-wait")
    assert server.is_stalled.wait(world.WAIT_S)
    assert say(node, "beside", "hi") == "hi"  # a slow tool blocks no other conversation
    say(node, "cut", "stop", "--interrupt")
    (result,) = results_in(server.prompts[-1])
    assert "not known whether" in result


def test_pending_approval_blocks_no_other_conversation_and_its_call_did_not_happen(node, server):
    task_id = say(node, "waiting", call("mail_erase", to="Dana"), "--no-wait")
    pending_approval(node)
    assert say(node, "other", "hi") == "hi"
    world.wait_until(lambda: has_parked_task(node), "parked task")
    node.must("task", "cancel", task_id)
    assert HISTORY not in label_of_next_turn(node, "waiting")  # its label is known
    (result,) = results_in(server.prompts[-1])
    assert result.startswith("It did not happen")
    assert server.calls == []


def test_tool_call_is_reported_as_a_step(node, server):
    task = json.loads(say(node, "steps", call("mail_send"), "--json").splitlines()[-1])
    (step,) = node.process.client.call(tasks.steps, task["id"])
    assert (step.kind, step.title, step.status) == ("tool", "used send of mail", "completed")


def test_reasoning_without_an_opening_tag_is_not_stored_and_soon_not_streamed(node, server):
    assert say(node, "capital", "Capital of France?") == "Paris."
    assert say(node, "capital", "Capital again?", "--stream") == "Paris."
    assert "user asks" not in str(server.prompts[-1])


def test_call_before_a_sigkill_is_not_repeated_and_reaches_the_next_prompt(node, server):
    say(node, "killed", call("mail_send", to="Dana") + " stall", "--no-wait")
    assert server.is_stalled.wait(world.WAIT_S)
    node.process.kill()
    node.start()
    say(node, "killed", "Did it go out?", "--interrupt")
    assert results_in(server.prompts[-1]) == ["The mail was sent."]
    assert server.calls == ["Dana"]
