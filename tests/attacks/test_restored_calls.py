"""A task that may have run before a restore asks first, through the real gate and approvals."""

import json
from dataclasses import replace

import pytest

from sandbox.agents.attempt import Attempt
from sandbox.capabilities.mcp import DESTRUCTIVE, READS
from sandbox.errors import FaultCode
from sandbox.rules.approvals import SHOWN_BYTES_MAX
from tests.akshi_mesh.features.approvals.local_world import settle
from tests.attacks.approval_setup import ApprovalSetup
from tests.sandbox.fakes import PARTS, asked, spec, task
from tests.sandbox.gate_driver import STATE

pytestmark = pytest.mark.usefixtures("no_cpu_throttling")

SEND = ("a2a.send", "friend/reader", PARTS)
# No part is large enough to be shown as a file.
LONG_SEND = (*SEND[:2], json.dumps([{"text": "x" * (SHOWN_BYTES_MAX // 16)}] * 20))


@pytest.fixture
def setup(nursery):
    setup = ApprovalSetup(nursery)
    may_change = set()
    setup.node.may_have_run = lambda _task_id: True
    setup.node.must_ask_again = lambda task_id: task_id not in may_change
    setup.node.allow_changes = may_change.add
    return setup


@pytest.mark.parametrize("call", [SEND, LONG_SEND], ids=["short", "long"])
async def test_approval_is_used_by_a_task_that_was_parked_meanwhile(setup, call):
    guest = setup.guest(spec())
    await guest.call(*call)
    await guest.parked()
    assert not setup.node.state.sent
    setup.say(setup.row)
    guest = setup.guest(spec())
    await guest.call(*call)
    await settle()
    assert len(setup.node.state.sent) == 1, guest.answers


async def test_approval_of_one_call_does_not_overrule_the_denial_of_another(setup):
    guest = setup.guest(spec())
    await guest.call(*SEND)
    approved = setup.row
    await guest.call(*LONG_SEND)
    (denied,) = [row for row in setup.approvals.table.open() if row.id != approved.id]
    await guest.parked()
    setup.say(denied, approves=False)
    setup.say(approved)
    await settle()
    guest = setup.guest(spec())
    await guest.call(*SEND)
    await guest.call(*LONG_SEND)
    assert (guest.fault.code, len(setup.node.state.sent)) == (FaultCode.APPROVAL_DENIED, 1)


@pytest.mark.parametrize(
    ("fields", "asks"), [((), True), ((DESTRUCTIVE,), True), ((READS,), False)]
)
async def test_only_a_tool_that_is_confirmed_as_read_only_need_not_ask(setup, fields, asks):
    attempt = Attempt(setup.node.host_context().agent_context(spec()), task())
    request = asked(0, "mcp.call-tool", ("shop", "order", "{}"))
    assert attempt.repeats.may_repeat(request, replace(STATE, fields=fields)) is asks
