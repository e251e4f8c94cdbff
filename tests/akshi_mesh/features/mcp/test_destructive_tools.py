"""On a real node, a hand-written server's destructive tool waits for approval."""

import json
from contextlib import contextmanager

import pytest

from akshi_mesh.features.task import operations as tasks
from tests.http_server import LoopbackServer, QuietHandler
from tests.promises import world

pytestmark = pytest.mark.slow("processes")

CALLER = """\
import akshi
def answer(task):
    return akshi.mcp.call_tool("contacts", task.text, {"name": "Ann"}).text
"""
CONFIG = """\
[[agents]]
name = "clerk"
source = "clerk.py"
capabilities = {{ mcp = true }}
[[agents.mcp_servers]]
name = "contacts"
url = "http://127.0.0.1:{port}/mcp"
tools = ["find_contact", "delete_contact"]
[risk]
{risk}
"""
FIND = {"name": "find_contact", "inputSchema": {"type": "object"}}
DELETE = FIND | {"name": "delete_contact", "annotations": {"destructiveHint": True}}


class Contacts(QuietHandler):
    def do_POST(self):
        asked = self.read_json()
        if asked["method"] == "tools/call":
            self.server.called.append(asked["params"]["name"])
        result = {
            "initialize": {"protocolVersion": "2025-06-18", "capabilities": {"tools": {}}},
            "tools/list": {"tools": self.server.tools},
            "tools/call": {"content": [{"type": "text", "text": "done"}]},
        }.get(asked["method"])
        answer = {"result": result} if result else {"error": {"code": -32601, "message": "unknown"}}
        self.send_response(200 if "id" in asked else 202)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        if "id" in asked:
            self.wfile.write(json.dumps({"jsonrpc": "2.0", "id": asked["id"], **answer}).encode())


@contextmanager
def clerk_with(*tools, risk=""):
    with world.directory() as directory, LoopbackServer(Contacts) as server:
        server.tools = list(tools)
        server.called = []
        node = world.node(directory, "desk", CONFIG.format(port=server.server_port, risk=risk))
        (node.home / "clerk.py").write_text(CALLER)
        yield node, server


def ask_to_delete(node, server):
    """Return the approval that deleting a contact waits for."""
    node.process.client.call(tasks.send, "self/clerk", "delete_contact")

    def pending():
        return node.must("approvals", "list", "--json").objects

    world.wait_until(lambda: pending() or "delete_contact" in server.called, "the call")
    assert "delete_contact" not in server.called
    (approval,) = pending()
    return approval


@pytest.mark.parametrize("risk", ["", 'mcp.tool."*" = "low"'])
def test_first_call_of_a_destructive_tool_waits_for_approval(risk):
    with clerk_with(FIND, DELETE, risk=risk) as (node, server), world.running(node):
        approval = ask_to_delete(node, server)
        assert approval["tier"] == "high"
        assert node.ask("self/clerk", "find_contact")["text"] == "done"
        node.must("approvals", "approve", approval["id"], "--yes")
        world.wait_until(lambda: "delete_contact" in server.called, "the approved call")


def test_writing_tool_without_a_destructive_hint_waits_for_approval():
    writes = DELETE | {"annotations": {"readOnlyHint": False}}
    with clerk_with(writes) as (node, server), world.running(node):
        assert ask_to_delete(node, server)["tier"] == "high"


def test_destructive_tool_that_the_server_adds_later_waits_for_approval():
    with clerk_with(FIND) as (node, server):
        with world.running(node):
            assert node.ask("self/clerk", "find_contact")["text"] == "done"
        server.tools.append(DELETE)
        with world.running(node):
            assert ask_to_delete(node, server)["tier"] == "high"


def test_tool_that_becomes_destructive_is_not_called():
    with clerk_with(FIND | {"name": "delete_contact"}) as (node, server):
        with world.running(node):
            assert node.ask("self/clerk", "delete_contact")["text"] == "done"
        server.tools = [DELETE]
        server.called.clear()
        with world.running(node):
            assert "has changed" in json.dumps(node.ask("self/clerk", "delete_contact"))
        assert server.called == []


def test_risk_table_that_names_a_destructive_tool_decides():
    risk = 'mcp.tool."contacts/delete_contact" = "medium"'
    with clerk_with(DELETE, risk=risk) as (node, _), world.running(node):
        assert node.ask("self/clerk", "delete_contact")["text"] == "done"
