"""After a restore, the gate asks about a change that the agent's rules allow."""

from dataclasses import replace

import pytest

from identity.trust import Capability
from sandbox.agents.repeats import abridged
from sandbox.capabilities.base import Allow, Deny, NeedApproval
from sandbox.gate import decide
from sandbox.rules.approvals import SHOWN_BYTES_MAX, TIMEOUT_S_MAX, ApprovalRule
from tests.sandbox.fakes import PARTS, asked, spec
from tests.sandbox.gate_driver import STATE

SEND = asked(0, "a2a.send", ("friend/reader", PARTS))
RESTORED = replace(STATE, may_repeat=True)
SCOPE = SEND.call.scope(decide(spec(), SEND, STATE).target)


def agent_with(rule):
    return spec(approval={Capability.A2A: rule})


@pytest.mark.parametrize("rule", [ApprovalRule("never"), ApprovalRule("always", allow=(SCOPE,))])
def test_no_rule_allows_a_change_that_may_repeat(rule):
    allowed = decide(agent_with(rule), SEND, STATE)
    assert isinstance(allowed, Allow)
    waits_long = ApprovalRule("always", TIMEOUT_S_MAX)
    expected = NeedApproval(allowed.target, allowed.risk, waits_long, is_for_restore=True)
    assert decide(agent_with(rule), SEND, RESTORED) == expected
    assert decide(agent_with(rule), SEND, replace(RESTORED, is_asked=True)) == expected


def test_restore_neither_lowers_a_quorum_nor_asks_about_a_refused_call():
    agent = agent_with(ApprovalRule("always", quorum=2))
    assert decide(agent, SEND, RESTORED) == decide(agent, SEND, STATE)
    assert isinstance(decide(agent, SEND, replace(RESTORED, stopped="stop")), Deny)


def test_large_call_is_described_by_a_text_that_depends_on_all_of_it():
    largest = b"x" * SHOWN_BYTES_MAX
    assert abridged(largest) == largest
    assert abridged(largest + b"a") != abridged(largest + b"b")
    assert len(abridged(b"x" + "ü".encode() * SHOWN_BYTES_MAX).decode()) < SHOWN_BYTES_MAX
