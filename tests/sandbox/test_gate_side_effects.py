"""Irreversible calls happen at most once, are paid for once, and run only as approved."""

import hashlib
from dataclasses import replace

import pytest

from sandbox.agent_spec import AgentSpec
from sandbox.audit import AuditEvent
from sandbox.capabilities import FUNCTIONS
from sandbox.capabilities.base import Effect, HostCall, NodeState
from sandbox.errors import AuditUnavailable, Fault, FaultCode, Nondeterministic, PortRefused
from sandbox.gate import (
    AGAIN,
    BEGUN,
    Ask,
    Audit,
    Begin,
    Commit,
    Conclude,
    Consult,
    Consume,
    Perform,
    Recall,
    Remember,
    Reserve,
    RollBack,
    Settle,
    WaitForDisk,
    decide,
    host_call,
    keep,
)
from sandbox.ports import RememberedAnswer
from sandbox.rules.approvals import Approved
from sandbox.rules.budget import Account, Cost, Money
from sandbox.rules.endpoint import METHODS
from tests.sandbox.fakes import asked
from tests.sandbox.gate_calls import (
    ALWAYS,
    AWAY,
    EUROS,
    FETCH,
    HERE,
    PROMPT,
    QUERY,
    THERE,
    UNRECORDED,
    URL,
    agent,
    answer,
    begun,
)
from tests.sandbox.gate_driver import FULL, STATE, Conversation

CHARGE = asked(
    2,
    "spend.charge",
    ('{"amount_micros":500000,"currency":"EUR","rail":"ledger","payee":"shop"}',),
)
COST = Cost(Money(500_000, "EUR"), "ledger", "shop")
PRICED = replace(STATE, cost=COST)
LOST = Fault(FaultCode.UNKNOWN, "the call was performed, but its outcome could not be recorded")


def test_external_call_is_marked_as_started_before_it_runs() -> None:
    heard = answer(
        FETCH,
        [
            *begun(FETCH),
            (Perform(FETCH, URL), '{"status":200}'),
            (Begin(), None),
            (Settle(FETCH, None), None),
            (Audit(AuditEvent.DONE, FETCH), True),
            (Conclude(FETCH, b'o{"status":200}'), None),
            (Commit(), None),
        ],
    )
    assert heard == '{"status":200}'


@pytest.mark.parametrize(
    ("code", "event"),
    [(FaultCode.UNKNOWN, AuditEvent.UNKNOWN), (FaultCode.UNAVAILABLE, AuditEvent.FAILED)],
)
def test_failed_external_call_is_stored_with_its_fault(code: FaultCode, event: AuditEvent) -> None:
    refused = PortRefused(code, "the server went away")
    heard = answer(
        FETCH,
        [
            *begun(FETCH),
            (Perform(FETCH, URL), refused),
            (Begin(), None),
            (Settle(FETCH, refused.fault), None),
            (Audit(event, FETCH, refused.fault), True),
            (Conclude(FETCH, f"f{code.value} the server went away".encode()), None),
            (Commit(), None),
        ],
    )
    assert heard == refused.fault


@pytest.mark.parametrize("failure", [FULL, PortRefused(FaultCode.UNAVAILABLE, "disk full")])
def test_storing_outcome_is_retried_and_is_unknown_if_disk_stays_full(failure) -> None:
    storing = [(Begin(), None), (Settle(FETCH, None), None)]
    failed = [*storing, (Audit(AuditEvent.DONE, FETCH), failure), (RollBack(), None)]
    stored = [
        *storing,
        (Audit(AuditEvent.DONE, FETCH), True),
        (Conclude(FETCH, b"o{}"), None),
        (Commit(), None),
    ]
    waited = [*begun(FETCH), (Perform(FETCH, URL), "{}"), *failed, (WaitForDisk(FETCH, 1), True)]
    assert answer(FETCH, [*waited, *stored]) == "{}"
    heard = answer(FETCH, [*waited, *failed, (WaitForDisk(FETCH, 2), False)])
    assert heard == LOST


@pytest.mark.parametrize("failure", [FULL, PortRefused(FaultCode.UNAVAILABLE, "disk full"), False])
def test_external_call_is_not_performed_if_it_cannot_be_audited(failure: object) -> None:
    fault = {
        AuditUnavailable: UNRECORDED,
        PortRefused: Fault(FaultCode.UNAVAILABLE, "disk full"),
        bool: Fault(
            FaultCode.RATE_LIMITED, "this agent has exceeded its rate limit for audit records"
        ),
    }[type(failure)]
    kept = f"f{fault.code.value} {fault.why}".encode()
    record: Conversation = []
    if isinstance(failure, PortRefused):
        record = [(Audit(AuditEvent.FAILED, FETCH, fault), True)]
    heard = answer(
        FETCH,
        [
            (Recall(2), None),
            (Begin(), None),
            (Audit(AuditEvent.ALLOWED, FETCH), failure),
            (RollBack(), None),
            *record,
            (Remember(FETCH, kept), None),
        ],
    )
    assert heard == fault


def test_a_price_is_reserved_before_and_settled_after() -> None:
    heard = answer(
        CHARGE,
        [
            (Recall(2), None),
            (Begin(durable=True), None),
            (Audit(AuditEvent.ALLOWED, CHARGE), True),
            (Reserve(CHARGE, PRICED), None),
            (Remember(CHARGE, BEGUN), None),
            (Commit(), None),
            (Perform(CHARGE, ""), "{}"),
            (Begin(durable=True), None),
            (Settle(CHARGE, None), None),
            (Audit(AuditEvent.DONE, CHARGE), True),
            (Conclude(CHARGE, b"o{}"), None),
            (Commit(), None),
        ],
        states=[PRICED],
    )
    assert heard == "{}"


def test_payment_is_not_made_if_reservation_fails() -> None:
    refused = PortRefused(FaultCode.BUDGET_EXCEEDED, "budget_exceeded: 2.00EUR a day")
    heard = answer(
        CHARGE,
        [
            (Recall(2), None),
            (Begin(durable=True), None),
            (Audit(AuditEvent.ALLOWED, CHARGE), True),
            (Reserve(CHARGE, PRICED), refused),
            (RollBack(), None),
            (Audit(AuditEvent.FAILED, CHARGE, refused.fault), True),
            (Remember(CHARGE, b"fbudget-exceeded budget_exceeded: 2.00EUR a day"), None),
        ],
        states=[PRICED],
    )
    assert heard == refused.fault


# Later attempts.


def test_interrupted_external_call_is_unknown_and_not_retried() -> None:
    cut_off = Fault(
        FaultCode.UNKNOWN,
        "an earlier attempt was interrupted during this call, so it is not retried",
    )
    heard = answer(
        FETCH,
        [
            (Recall(2), RememberedAnswer(FETCH.hash, BEGUN)),
            (Begin(), None),
            (Settle(FETCH, cut_off), None),
            (Audit(AuditEvent.UNKNOWN, FETCH, cut_off), True),
            (Conclude(FETCH, f"funknown {cut_off.why}".encode()), None),
            (Commit(), None),
        ],
    )
    assert heard == cut_off


def test_staged_calls_are_repeated_and_compared() -> None:
    kept = RememberedAnswer(QUERY.hash, b"h" + hashlib.sha256(b"rows").digest())
    again: Conversation = [(Recall(2), kept), (Audit(AuditEvent.ALLOWED, QUERY), True)]
    assert answer(QUERY, [*again, (Perform(QUERY, ""), "rows")]) == "rows"
    with pytest.raises(Nondeterministic, match="has changed"):
        answer(QUERY, [*again, (Perform(QUERY, ""), "other rows")])


def test_audit_record_of_a_charge_has_risk_price_and_payee() -> None:
    script = host_call(CHARGE, agent())
    step = next(script)
    facts: dict[str, str] = {}
    while not facts:
        if isinstance(step, Audit):
            facts = dict(step.facts)
            break
        step = script.send(PRICED if "Consult" in type(step).__name__ else None)
    assert facts["tier"] == "high"
    assert facts["risk.spend.charge"] == "high 40"
    assert (facts["price"], facts["payee"]) == ("0.50EUR", "shop")
    assert "approval" not in facts


def test_full_log_during_a_call_makes_its_outcome_unknown() -> None:
    untold = Fault(FaultCode.UNKNOWN, "the call was interrupted: the audit log cannot be written")
    heard = answer(
        FETCH,
        [
            *begun(FETCH),
            (Perform(FETCH, URL), FULL),
            (Begin(), None),
            (Settle(FETCH, untold), None),
            (Audit(AuditEvent.UNKNOWN, FETCH, untold), FULL),
            (RollBack(), None),
        ],
    )
    assert heard == LOST


def test_exhausted_budget_denies_without_asking() -> None:
    spent = replace(PRICED, account=Account(agent=(Money(1_600_000, "EUR"),)))
    heard = answer(
        CHARGE,
        [
            (Recall(2), None),
            (
                Audit(
                    AuditEvent.REFUSED,
                    CHARGE,
                    fault := Fault(
                        FaultCode.BUDGET_EXCEEDED,
                        "budget_exceeded: the agent may spend 2.00EUR a day;"
                        " this needs 0.50EUR, and 0.40EUR is left",
                    ),
                ),
                True,
            ),
            (Remember(CHARGE, f"f{fault.code.value} {fault.why}".encode()), None),
        ],
        agent(approval=ALWAYS),
        [spent],
    )
    assert heard == fault


@pytest.mark.parametrize("begun_before", [True, False])
def test_failed_replay_of_read_is_fatal_only_if_it_had_succeeded(begun_before: bool) -> None:
    """If the read never finished, the guest gets the fault. Otherwise the result must match."""
    kept = BEGUN if begun_before else b"h" + hashlib.sha256(b"rows").digest()
    refused = PortRefused(FaultCode.UNAVAILABLE, "the disk is gone")
    again: Conversation = [
        (Recall(2), RememberedAnswer(QUERY.hash, kept)),
        (Audit(AuditEvent.ALLOWED, QUERY), True),
        (Perform(QUERY, ""), refused),
    ]
    if not begun_before:
        with pytest.raises(Nondeterministic, match="could not repeat the read"):
            answer(QUERY, again)
        return
    end: Conversation = [
        (Begin(), None),
        (Settle(QUERY, refused.fault), None),
        (Audit(AuditEvent.FAILED, QUERY, refused.fault), True),
        (Conclude(QUERY, b"funavailable the disk is gone"), None),
        (Commit(), None),
    ]
    assert answer(QUERY, again + end) == refused.fault


@pytest.mark.parametrize("begun_before", [True, False])
def test_read_is_not_repeated_without_a_record(begun_before: bool) -> None:
    kept = BEGUN if begun_before else b"h" + hashlib.sha256(b"rows").digest()
    with pytest.raises(Nondeterministic, match="could not repeat the read"):
        answer(
            QUERY,
            [
                (Recall(2), RememberedAnswer(QUERY.hash, kept)),
                (Audit(AuditEvent.ALLOWED, QUERY), FULL),
            ],
        )


def test_read_is_not_repeated_without_permission() -> None:
    kept = RememberedAnswer(QUERY.hash, b"h" + hashlib.sha256(b"rows").digest())
    with pytest.raises(Nondeterministic, match="no longer allowed"):
        answer(QUERY, [(Recall(2), kept)], agent(capabilities=frozenset()))


def test_read_is_not_repeated_over_the_audit_budget() -> None:
    """With the audit budget spent, the read is neither repeated nor answered from storage."""
    kept = RememberedAnswer(QUERY.hash, b"h" + hashlib.sha256(b"rows").digest())
    with pytest.raises(Nondeterministic, match="has changed"):
        answer(QUERY, [(Recall(2), kept), (Audit(AuditEvent.ALLOWED, QUERY), False)])


@pytest.mark.parametrize("is_paid", [False, True])
def test_call_that_never_happened_is_rechecked_for_a_fallback_target(is_paid: bool) -> None:
    elsewhere = replace(THERE, cost=EUROS if is_paid else None)
    heard = answer(
        PROMPT,
        [
            *begun(PROMPT),
            (Perform(PROMPT, "small"), AWAY),
            (Begin(is_paid), None),
            (Audit(AuditEvent.ALLOWED, PROMPT), True),
            *([(Reserve(PROMPT, elsewhere), None)] if is_paid else []),
            (Commit(), None),
            (Perform(PROMPT, "big"), "{}"),
            (Begin(is_paid), None),
            (Settle(PROMPT, None), None),
            (Audit(AuditEvent.DONE, PROMPT), True),
            (Conclude(PROMPT, b"o{}"), None),
            (Commit(), None),
        ],
        states=(HERE, elsewhere),
    )
    assert heard == "{}"


@pytest.mark.parametrize(
    ("refused", "then", "config"),
    [
        (AWAY, HERE, agent()),  # there is no fallback
        (AWAY, replace(THERE, cost=EUROS), replace(agent(), spend=None)),
        # No approval is requested.
        (AWAY, replace(THERE, fields=("inference.unheard-of",)), agent(approval={})),
        (PortRefused(FaultCode.UNKNOWN, "lost"), THERE, agent()),
    ],
)
def test_fallback_is_skipped_if_forbidden_or_call_may_have_happened(
    refused: PortRefused, then: NodeState, config: AgentSpec
) -> None:
    event = AuditEvent.UNKNOWN if refused.code is FaultCode.UNKNOWN else AuditEvent.FAILED
    heard = answer(
        PROMPT,
        [
            *begun(PROMPT),
            (Perform(PROMPT, "small"), refused),
            (Begin(), None),
            (Settle(PROMPT, refused.fault), None),
            (Audit(event, PROMPT, refused.fault), True),
            (Conclude(PROMPT, f"f{refused.code.value} {refused.why}".encode()), None),
            (Commit(), None),
        ],
        config,
        states=(HERE, then),
    )
    assert heard == refused.fault


def test_prompt_with_lost_answer_is_rechecked_and_sent_again():
    conversation = [
        *begun(PROMPT),
        (Perform(PROMPT, "small"), "{}"),
        (Begin(), None),
        (Settle(PROMPT, None), None),
        (Audit(AuditEvent.DONE, PROMPT), True),
        (Conclude(PROMPT, b"o{}"), None),
        (Commit(), None),
    ]
    conversation[0] = (Recall(2), RememberedAnswer(PROMPT.hash, AGAIN))
    assert answer(PROMPT, conversation, states=(HERE,)) == "{}"


@pytest.mark.parametrize("method", METHODS)
def test_unsafe_http_methods_use_a_durable_transaction(method: str) -> None:
    request = asked(2, "http-fetch.fetch", (f'{{"url":"{URL}","method":"{method}"}}',))
    script = host_call(request, agent())
    assert [next(script), script.send(None)] == [Recall(2), Consult(request)]
    assert script.send(STATE) == Begin(durable=method not in {"GET", "HEAD", "OPTIONS"})


def test_every_external_call_except_prompt_is_irreversible() -> None:
    outside = [function for function in FUNCTIONS.values() if function.effect is Effect.OUTSIDE]
    waits = {function.name for function in outside if HostCall.is_irreversible.fget(function)}
    assert waits == {"http-fetch.fetch", "mcp.call-tool", "spend.charge"}
    assert {function.name for function in outside} - waits == {"inference.prompt"}


def test_fallback_is_skipped_if_the_first_reservation_cannot_be_released():
    paid = replace(HERE, cost=EUROS)
    recall, begin, audit, *stored = begun(PROMPT, durable=True)
    conversation = [
        *(recall, begin, audit, (Reserve(PROMPT, paid), None), *stored),
        (Perform(PROMPT, "small"), AWAY),
        (Begin(durable=True), None),
        (Settle(PROMPT, AWAY.fault), None),
        (Commit(), PortRefused(FaultCode.UNAVAILABLE, "disk full")),
        (RollBack(), None),
        (Begin(durable=True), None),
        (Settle(PROMPT, AWAY.fault), None),
        (Audit(AuditEvent.FAILED, PROMPT, AWAY.fault), True),
        (Conclude(PROMPT, b"funavailable it is not there"), None),
        (Commit(), None),
    ]
    assert answer(PROMPT, conversation, states=(paid, THERE)) == AWAY.fault


def failed(request, refused, *, durable=False):
    event = AuditEvent.UNKNOWN if refused.code is FaultCode.UNKNOWN else AuditEvent.FAILED
    return [
        (Begin(durable), None),
        (Settle(request, refused.fault), None),
        (Audit(event, request, refused.fault), True),
        (Conclude(request, keep(request, refused.fault)), None),
        (Commit(), None),
    ]


@pytest.mark.parametrize(
    ("call", "target", "refused"),
    [(FETCH, URL, AWAY), (PROMPT, "small", PortRefused(FaultCode.UNKNOWN, "lost"))],
    ids=["no other target", "may have happened"],
)
def test_reservation_is_settled_once_if_no_fallback_is_possible(call, target, refused):
    paid = replace(HERE, cost=EUROS)
    recall, begin, audit, *stored = begun(call, durable=True)
    conversation = [recall, begin, audit, (Reserve(call, paid), None), *stored]
    conversation += [(Perform(call, target), refused), *failed(call, refused, durable=True)]
    assert answer(call, conversation, states=(paid, THERE)) == refused.fault


def test_approved_prompt_does_not_fail_over_to_another_model():
    config = agent(approval={})
    risky = replace(HERE, fields=("inference.unheard-of",))
    recall, begin, audit, *stored = begun(PROMPT, durable=True)
    conversation = [
        recall,
        (Ask(PROMPT, decide(config, PROMPT, risky)), Approved("apr-1")),
        *(begin, audit, (Consume(PROMPT, "small", "apr-1"), None), *stored),
        (Perform(PROMPT, "small"), AWAY),
        *failed(PROMPT, AWAY),
    ]
    assert answer(PROMPT, conversation, config, (risky, risky, THERE)) == AWAY.fault


def test_interrupted_prompt_is_charged_and_marked_before_it_is_sent_again():
    lost = Fault(FaultCode.UNKNOWN, "an earlier attempt lost the response; retrying the call")
    conversation = [
        (Recall(2), RememberedAnswer(PROMPT.hash, BEGUN)),
        (Begin(), None),
        (Settle(PROMPT, lost), None),
        (Audit(AuditEvent.UNKNOWN, PROMPT, lost), True),
        (Conclude(PROMPT, AGAIN), None),
        (Commit(), None),
        *begun(PROMPT)[1:],
        (Perform(PROMPT, "small"), AWAY),
        *failed(PROMPT, AWAY),
    ]
    assert answer(PROMPT, conversation, states=(HERE,)) == AWAY.fault


def test_storing_an_outcome_is_not_retried_after_a_permanent_failure():
    broken = PortRefused(FaultCode.INVALID, "the row is gone")
    conversation = [
        *begun(FETCH),
        (Perform(FETCH, URL), "{}"),
        (Begin(), broken),
        (RollBack(), None),
    ]
    assert answer(FETCH, conversation) == LOST


LIST = asked(2, "filesystem.list-files", ("/shelf", "", 10))
LISTING = '{"files":[{"name":"a","modified_ms":5}]}'


def replay(call, target, *, stored, read):
    conversation = [
        (Recall(2), RememberedAnswer(call.hash, b"h" + hashlib.sha256(stored.encode()).digest())),
        (Audit(AuditEvent.ALLOWED, call), True),
        (Perform(call, target), read),
    ]
    return answer(call, conversation, agent(filesystem_allowed=("/srv/shelf",)))


@pytest.mark.parametrize("stored", [LISTING, '{"files":[{"name":"a"}]}'], ids=["now", "older"])
def test_replayed_listing_has_the_format_of_the_release_that_stored_it(stored):
    assert replay(LIST, "/srv/shelf", stored=stored, read=LISTING) == stored


@pytest.mark.parametrize(
    ("call", "target", "what"), [(LIST, "/srv/shelf", "read from '/shelf'"), (QUERY, "", "read")]
)
def test_changed_data_ends_a_replay_and_names_the_file(call, target, what):
    with pytest.raises(Nondeterministic, match=f"the data {what} has changed"):
        replay(call, target, stored="other", read=LISTING)


def test_replayed_listing_over_the_audit_rate_limit_ends_the_replay():
    stored = RememberedAnswer(LIST.hash, b"h" + hashlib.sha256(LISTING.encode()).digest())
    conversation = [(Recall(2), stored), (Audit(AuditEvent.ALLOWED, LIST), False)]
    with pytest.raises(Nondeterministic):
        answer(LIST, conversation, agent(filesystem_allowed=("/srv/shelf",)))
