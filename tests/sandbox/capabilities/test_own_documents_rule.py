"""Which sends the rule `send NODE/AGENT if documents` covers."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from sandbox.capabilities.a2a import SendTask
from sandbox.capabilities.base import Allow, NeedApproval
from sandbox.rules.own_documents import is_rule
from tests.sandbox.capabilities.flow_helpers import AGENT, BOB, allowing, context, verdict
from tests.sandbox.fakes import task


@pytest.mark.parametrize(
    ("rule", "address", "expected"),
    [
        ("send bob/papers if documents", "bob/papers", Allow),
        ("send bob/documents if documents", "bob/documents", NeedApproval),
        ("send self/papers if documents", "bob/papers", NeedApproval),
        ("send bob/documents", "bob/documents", Allow),
    ],
)
def test_rule_covers_only_the_documents_agent_that_it_names(rule, address, expected):
    send = SendTask.read(address, [{"text": "notice period"}])
    assert isinstance(verdict(send, allowing(rule)), expected)


@pytest.mark.parametrize(
    ("agent", "builtin"),
    [
        (allowing("send bob/papers if documents"), "documents"),
        (allowing("send bob/papers if documents", "send bob/papers"), None),
        (allowing("send self/papers if documents"), None),
        (replace(AGENT, labels=None), None),
        (None, None),
    ],
)
async def test_send_that_relies_on_the_rule_may_only_reach_the_built_in_agent(agent, builtin):
    node = context()
    node.task = task(agent="clerk")
    node.number = 0
    node.ports.labels.spec_of = {"clerk": agent}.get
    node.ports.tasks = Mock()
    await SendTask.read("bob/papers", [{"text": "notice period"}]).perform(node, f"{BOB}/papers")
    assert node.ports.tasks.send.call_args.kwargs.get("builtin") == builtin


def test_only_a_conditional_send_is_such_a_rule():
    assert is_rule("send bob/papers if documents")
    assert not is_rule("send bob/papers")
    assert not is_rule("charge shop if documents")
