"""Whose rules the gate applies: those from a task's start, the current ones, or the payer's."""

from dataclasses import replace

import pytest

from identity.trust import Capability
from sandbox.capabilities import RISKS
from sandbox.capabilities.base import Allow, Deny, NeedApproval, Rules
from sandbox.gate import decide
from sandbox.pacing.rate import Rate
from sandbox.rules.approvals import ApprovalRule
from sandbox.rules.labels import Egress, Label, LabelRules, Reach
from tests.sandbox.fakes import PARTS, asked
from tests.sandbox.gate_calls import ALWAYS, APPEND, EUROS, FETCH, HERE, PROMPT, agent
from tests.sandbox.gate_driver import STATE

SCOPE = "POST https://api.example.com"
STEERED = replace(
    STATE,
    label=Label.from_outside("https://a.example"),
    exit=Egress(Reach.SENDS, "https://api.example.com", (SCOPE,)),
)


def after_change(request, before, after, state=STATE):
    return decide(before, request, replace(state, newer=Rules(after, RISKS)))


@pytest.mark.parametrize("quorums", [(1, 2), (2, 1)])
def test_larger_quorum_applies_after_a_change(quorums):
    before, after = (
        agent(approval={Capability.JOURNAL: ApprovalRule("always", quorum=quorum)})
        for quorum in quorums
    )
    assert after_change(APPEND, before, after).rule.quorum == 2


@pytest.mark.parametrize("labels", [(None, LabelRules()), (LabelRules(), None)])
def test_objection_is_shown_whether_old_or_new_rules_raise_it(labels):
    before, after = (agent(approval=ALWAYS, labels=rules) for rules in labels)
    assert after_change(FETCH, before, after, STEERED).objection.is_steered


def test_rate_refusal_names_the_current_limit():
    before, after = (agent(rates={Capability.JOURNAL: Rate.parse(f"{n}/min")}) for n in (9, 2))
    assert "2/min" in after_change(APPEND, before, after, replace(STATE, has_rate=False)).reason


def test_call_is_checked_against_the_budget_of_its_payer():
    priced = replace(HERE, cost=EUROS)
    without_budget = replace(agent(), spend=None)
    assert isinstance(decide(without_budget, PROMPT, replace(priced, payer=agent())), Allow)
    assert isinstance(decide(agent(), PROMPT, replace(priced, payer=without_budget)), Deny)


def test_missing_capability_is_reported_with_the_entry_that_the_call_needs():
    send = asked(0, "a2a.send", ("friend/reader", PARTS))
    assert decide(agent(capabilities=frozenset()), send, STATE).missing.target == "friend/reader"


@pytest.mark.parametrize(("asks", "expected"), [(False, Allow), (True, NeedApproval)])
def test_label_rule_does_not_change_whether_a_call_itself_asks(asks, expected, monkeypatch):
    monkeypatch.setattr(FETCH.function, "asks", lambda *_: asks)
    assert isinstance(decide(agent(labels=LabelRules(allow=(SCOPE,))), FETCH, STEERED), expected)
