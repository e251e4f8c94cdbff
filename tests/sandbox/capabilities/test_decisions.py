"""`task.decide` always asks, and returns only the votes."""

import json
from dataclasses import replace
from unittest.mock import Mock

import pytest

from sandbox.agents.task_context import canonical
from sandbox.audit import AuditEvent
from sandbox.capabilities.base import Deny, NeedApproval
from sandbox.capabilities.decisions import URL
from sandbox.errors import Fault, FaultCode
from sandbox.gate import Ask, Audit, Recall, Remember, decide, keep
from sandbox.rules.approvals import (
    DECISION,
    Approval,
    ApprovalDenied,
    Approved,
    TimedOut,
    TooMany,
    Vote,
)
from tests.sandbox.fakes import asked
from tests.sandbox.gate_calls import agent, answer
from tests.sandbox.gate_driver import STATE
from tests.sandbox.questions import question, subject


def request_of(*body):
    fetch = {"url": URL.decode(), "method": "POST", "body": json.dumps(body)}
    return asked(2, "http-fetch.fetch", (json.dumps(fetch),))


ORDER = request_of("PO-1", {"left": 3}, 60)


@pytest.mark.parametrize(("written", "quorum"), [(None, 1), (1, 1), (2, 2)])
def test_decision_asks_without_a_capability_and_whatever_the_rules_say(written, quorum):
    verdict = decide(agent(capabilities=frozenset(), decision_quorum=written), ORDER, STATE)
    assert isinstance(verdict, NeedApproval)
    assert (verdict.rule.quorum, verdict.rule.timeout_s, verdict.risk.tier) == (quorum, 60, "high")
    assert json.loads(canonical(ORDER, "")) == [DECISION, "PO-1", '{"left":3}', {"at": ""}]


def test_owner_can_forbid_decisions():
    assert decide(agent(decision_quorum=0), ORDER, STATE).code is FaultCode.NOT_ALLOWED


@pytest.mark.parametrize(
    "body",
    [
        *((summary, None, 60) for summary in ("", " ", "a\n", "a\u2028b", "a" * 121, 7)),
        *(("a", None, timeout_s) for timeout_s in (0, True, 1.5, 2_592_001)),
        ("a", None),
    ],
)
def test_bad_arguments_are_refused_before_anyone_is_asked(body):
    verdict = decide(agent(), request_of(*body), STATE)
    assert isinstance(verdict, Deny)
    assert verdict.code is FaultCode.INVALID


@pytest.mark.parametrize(("summary", "timeout_s"), [("a", 1), ("a" * 120, 2_592_000)])
def test_arguments_at_their_limits_are_accepted(summary, timeout_s):
    verdict = decide(agent(), request_of(summary, None, timeout_s), STATE)
    assert verdict.rule.timeout_s == timeout_s


@pytest.mark.parametrize(("size", "expected"), [(16_384, NeedApproval), (16_385, Deny)])
def test_body_over_the_size_of_an_approval_request_is_refused(size, expected):
    data = "x" * (size - len(json.dumps(["a", "", 60])))
    assert isinstance(decide(agent(), request_of("a", data, 60), STATE), expected)


EXPIRED = "nobody decided in time; a decision ends at its timeout, or with its task (expires_s)"


@pytest.mark.parametrize(
    ("decision", "fault"),
    [
        (ApprovalDenied("sold out"), Fault(FaultCode.APPROVAL_DENIED, "sold out")),
        (TimedOut(), Fault(FaultCode.APPROVAL_TIMEOUT, EXPIRED)),
        (TooMany("later"), Fault(FaultCode.RATE_LIMITED, "later")),
    ],
)
def test_anything_but_an_approval_is_a_stored_fault(decision, fault):
    steps = [
        (Recall(2), None),
        (Ask(ORDER, decide(agent(), ORDER, STATE)), decision),
        (Audit(AuditEvent.REFUSED, ORDER, fault), True),
        (Remember(ORDER, keep(ORDER, fault)), None),
    ]
    assert answer(ORDER, steps) == fault


async def test_result_names_each_voter_and_the_last_note():
    context = Mock()
    context.ports.approvals.votes_of.return_value = [
        Vote("a", True, 1, "x"),
        Vote("b", True, 2, "y"),
    ]
    assert json.loads(await ORDER.call.perform(context, "")) == {"by": ["a", "b"], "note": "y"}


@pytest.mark.parametrize("function", [DECISION, "a2a.send"])
def test_only_a_decision_keeps_its_answer_after_use_and_its_text_out_of_logs(function):
    asked_for = replace(question(), subject=subject(function=function))
    row = Approval.asked("apr-0000000000000001", asked_for, now_ms=1)
    about = {"subject": row.subject.hash, "now_ms": 2}
    used = row.voted("did:key:a", approves=True, **about).used(**about)
    assert (used.decision == Approved(row.id)) == (function == DECISION)
    assert used.logged_summary == (DECISION if function == DECISION else row.summary)
