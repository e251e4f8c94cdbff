"""Calls that the gate lets prepare: a write to a note, and a tool whose schema is not pinned."""

import json
from dataclasses import replace

import pytest

from sandbox.audit import AuditEvent
from sandbox.errors import Fault, FaultCode
from sandbox.gate import (
    BEGUN,
    Ask,
    Audit,
    Begin,
    Commit,
    Conclude,
    Consume,
    Perform,
    Prepare,
    Recall,
    Remember,
    Settle,
    decide,
    keep,
)
from sandbox.ports import RememberedAnswer
from sandbox.rules.approvals import Approved
from sandbox.rules.labels import LabelRules
from tests.sandbox.fakes import asked
from tests.sandbox.gate_calls import ALWAYS, AWAY, FETCH, UNRECORDED, URL, agent, answer, begun
from tests.sandbox.gate_driver import FULL, STATE

ROOT = "/srv/notes"
WRITER = agent(filesystem_allowed=(ROOT,), filesystem_writable=(ROOT,), labels=LabelRules())
_POST = {
    "url": "http://assistant.akshi.internal/append-note",
    "method": "POST",
    "body": json.dumps({"path": "list.md", "text": "milk"}),
}
WRITE = asked(2, "http-fetch.fetch", (json.dumps(_POST),))
PROVISIONAL = replace(STATE, is_provisional=True)
STOPPED = replace(STATE, stopped="the node is stopping")
CANCELED = Fault(FaultCode.CANCELLED, "the node is stopping")
PREPARED = pytest.mark.parametrize(
    ("call", "state"), [(WRITE, STATE), (FETCH, PROVISIONAL)], ids=["planned", "provisional"]
)


def ended(request, fault, event=AuditEvent.REFUSED):
    return [(Audit(event, request, fault), True), (Remember(request, keep(request, fault)), None)]


def performed(request, target):
    return [
        (Perform(request, target), "{}"),
        (Begin(), None),
        (Settle(request, None), None),
        (Audit(AuditEvent.DONE, request), True),
        (Conclude(request, b"o{}"), None),
        (Commit(), None),
    ]


@pytest.mark.parametrize(
    ("call", "state", "target"), [(WRITE, STATE, ROOT), (FETCH, PROVISIONAL, URL)]
)
def test_allowed_call_is_prepared_before_it_begins(call, state, target):
    recall, *start = begun(call, durable=call is WRITE)
    steps = [recall, (Prepare(call), None), *start, *performed(call, target)]
    assert answer(call, steps, WRITER, [state, STATE]) == "{}"


@PREPARED
def test_refused_call_is_not_prepared(call, state):
    stopped = replace(state, stopped=STOPPED.stopped)
    assert answer(call, [(Recall(2), None), *ended(call, CANCELED)], WRITER, [stopped]) == CANCELED


@PREPARED
def test_call_is_decided_again_after_it_is_prepared(call, state):
    steps = [(Recall(2), None), (Prepare(call), None), *ended(call, CANCELED)]
    assert answer(call, steps, WRITER, [state, STOPPED]) == CANCELED


@PREPARED
def test_call_is_not_performed_if_preparing_fails(call, state):
    steps = [(Recall(2), None), (Prepare(call), AWAY), *ended(call, AWAY.fault, AuditEvent.FAILED)]
    assert answer(call, steps, WRITER, [state]) == AWAY.fault


@PREPARED
def test_call_is_not_performed_if_preparing_cannot_be_audited(call, state):
    steps = [(Recall(2), None), (Prepare(call), FULL)]
    steps.append((Remember(call, keep(call, UNRECORDED)), None))
    assert answer(call, steps, WRITER, [state]) == UNRECORDED


def test_approved_call_is_not_provisional():
    config = agent(approval=ALWAYS)
    steps = [
        (Recall(2), None),
        (Ask(FETCH, decide(config, FETCH, PROVISIONAL)), Approved("apr-1")),
        (Begin(durable=True), None),
        (Audit(AuditEvent.ALLOWED, FETCH), True),
        (Consume(FETCH, URL, "apr-1"), None),
        (Remember(FETCH, BEGUN), None),
        (Commit(), None),
        *performed(FETCH, URL),
    ]
    assert answer(FETCH, steps, config, [PROVISIONAL]) == "{}"


def test_interrupted_write_is_finished_without_a_new_plan_or_approval():
    steps = [
        (Recall(2), RememberedAnswer(WRITE.hash, BEGUN)),
        (Audit(AuditEvent.ALLOWED, WRITE), True),
        *performed(WRITE, ROOT),
    ]
    assert answer(WRITE, steps, replace(WRITER, approval=ALWAYS)) == "{}"
