"""The first call to a tool is checked against its rule although no schema is pinned yet."""

import json
from unittest.mock import AsyncMock, Mock

import pytest

from identity.trust import Capability
from sandbox.agent_spec import McpServerSpec
from sandbox.agents.attempt import Attempt
from sandbox.errors import ActFailed, FaultCode
from sandbox.hostcall import Call
from sandbox.rules.approvals import ApprovalDenied, ApprovalRule, Approved
from sandbox.rules.labels import Label, LabelRules
from tests.sandbox.fakes import FakeNode, spec, task


class Server:
    def __init__(self, schema=("channel", "text")):
        self.schema = schema
        self.pinned = None
        self.calls = 0
        self.pin_problem = lambda *_: None
        self.is_reading = self.is_destructive = lambda *_: False
        self.argument_names = lambda *_: self.pinned

    async def pin_tools(self, *_, **__):
        self.pinned = self.schema

    async def call_tool(self, *_, **__):
        self.calls += 1
        return "{}"


@pytest.fixture(autouse=True)
def has_read_private_data(monkeypatch):
    tracker = Mock(
        label=Label.unknown("files:/notes"), lasting_stores=(), user_text_for=lambda *_: ""
    )
    monkeypatch.setattr("sandbox.agents.task_context.TaskContext._new_tracker", lambda _: tracker)
    return tracker


async def post(server, *, approves=True, **arguments):
    """Return the result of a call, and the number of approvals that it needed."""

    async def approve(_question):
        return Approved("apr-1") if approves else ApprovalDenied("")

    agent = spec(
        mcp_servers=(McpServerSpec("chat", url="https://chat.example", tools=("*",)),),
        labels=LabelRules(allow=("call-tool chat/post to team",)),
        approval={Capability.MCP: ApprovalRule("never")},
    )
    approvals = Mock(ask=approve)
    host = FakeNode().host_context(tools=server, approvals=approvals)
    call = Call.of_guest(0, "mcp.call-tool", ("chat", "post", json.dumps(arguments)))
    return await Attempt(host.agent_context(agent), task()).answer(
        call
    ), approvals.consume.call_count


async def test_allow_rule_applies_to_the_first_tool_call():
    server = Server()
    for _ in range(2):
        assert await post(server, channel="team", text="hi") == ("{}", 0)
    assert await post(Server(), channel="text", text="hi") == ("{}", 1)


async def test_undeclared_argument_name_requires_approval():
    server = Server()
    fault, _ = await post(server, approves=False, channel="team", rent_is_940=None)
    assert (fault.code, server.calls) == (FaultCode.APPROVAL_DENIED, 0)
    assert await post(Server(), channel="team", rent_is_940=None) == ("{}", 1)


async def test_a_failure_to_pin_fails_the_call_and_labels_the_task(has_read_private_data):
    server = Server()
    server.pin_tools = AsyncMock(side_effect=ActFailed(FaultCode.UNAVAILABLE, "the server's text"))
    fault, _ = await post(server, channel="team")
    assert (fault.code, server.calls) == (FaultCode.UNAVAILABLE, 0)
    has_read_private_data.after.assert_called_once()


async def test_a_missing_tool_is_not_called():
    server = Server(schema=None)
    fault, _ = await post(server, channel="team")
    assert (fault.code, server.calls) == (FaultCode.NOT_ALLOWED, 0)
