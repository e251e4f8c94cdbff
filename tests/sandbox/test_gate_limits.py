"""Arguments that are too large, and a second target that cannot be recorded or paid."""

import json
from dataclasses import replace

import pytest

from sandbox.audit import AuditEvent
from sandbox.capabilities.base import ARGUMENTS_BYTES_MAX, Unreadable
from sandbox.capabilities.inference.ask_model import AskModel
from sandbox.errors import FaultCode, PortRefused
from sandbox.formats.guest_json import PARTS_BYTES_MAX
from sandbox.gate import Audit, Begin, Commit, Conclude, Perform, Reserve, RollBack, Settle
from sandbox.hostcall import PROMPT_BYTES_MAX
from tests.sandbox.fakes import asked
from tests.sandbox.gate_calls import AWAY, EUROS, HERE, PROMPT, THERE, answer, begun
from tests.sandbox.gate_driver import FULL


def test_arguments_over_the_limit_are_not_parsed():
    call = asked(0, "journal.append", ("tag", "a" * ARGUMENTS_BYTES_MAX)).call
    assert call == Unreadable(f"the arguments exceed {ARGUMENTS_BYTES_MAX} bytes")


def test_json_over_the_limit_of_its_function_is_not_parsed():
    call = asked(0, "a2a.send", ("friend/reader", json.dumps("a" * PARTS_BYTES_MAX))).call
    assert call == Unreadable(f"JSON exceeds {PARTS_BYTES_MAX} bytes")


@pytest.mark.job("long")
def test_image_size_allowance_does_not_apply_to_text():
    def read(content, raw):
        images = [{"raw": raw, "mediaType": "image/png"}]
        prompt = {"messages": [{"role": "user", "content": content, "images": images}]}
        return asked(0, "inference.prompt", (json.dumps(prompt),)).call

    assert isinstance(read("a", "A" * PROMPT_BYTES_MAX), AskModel)
    too_long = Unreadable(f"JSON exceeds {PROMPT_BYTES_MAX} bytes, excluding images")
    assert read("a" * PROMPT_BYTES_MAX, "AAAA") == too_long


@pytest.mark.job("long")
def test_a_prompt_may_have_thousands_of_messages_and_8_mib_of_text():
    messages = [{"role": "user", "content": "ä" * 512}] * 8_192
    call = asked(0, "inference.prompt", (json.dumps({"messages": messages}),)).call
    assert call.prompt.text_bytes == 8 << 20
    assert json.loads(call.shown_arguments[0])["bytes"] > 8 << 20


PAID = replace(THERE, cost=EUROS)
ALLOWED = Audit(AuditEvent.ALLOWED, PROMPT)


@pytest.mark.parametrize(
    "steps",
    [
        [(ALLOWED, False)],
        [(ALLOWED, FULL)],
        [(ALLOWED, True), (Reserve(PROMPT, PAID), PortRefused(FaultCode.BUDGET_EXCEEDED, "spent"))],
    ],
    ids=["too many records", "no audit log", "no money"],
)
@pytest.mark.parametrize("failure", [AWAY, AWAY.fault], ids=["raised", "answered"])
def test_fallback_target_is_not_called_without_audit_record_and_reservation(steps, failure):
    heard = answer(
        PROMPT,
        [
            *begun(PROMPT),
            (Perform(PROMPT, "small"), failure),
            (Begin(durable=True), None),
            *steps,
            (RollBack(), None),
            (Begin(), None),
            (Settle(PROMPT, AWAY.fault), None),
            (Audit(AuditEvent.FAILED, PROMPT, AWAY.fault), True),
            (Conclude(PROMPT, b"funavailable it is not there"), None),
            (Commit(), None),
        ],
        states=(HERE, PAID),
    )
    assert heard == AWAY.fault


@pytest.mark.parametrize("fallback", [PAID, THERE], ids=["paid", "free"])
def test_reservation_is_released_when_a_fallback_replaces_a_paid_target(fallback):
    preferred = replace(HERE, cost=EUROS)
    is_paid = fallback is PAID
    steps = [
        begun(PROMPT)[0],
        (Begin(durable=True), None),
        (ALLOWED, True),
        (Reserve(PROMPT, preferred), None),
        *begun(PROMPT)[-2:],
        (Perform(PROMPT, "small"), AWAY),
        (Begin(durable=True), None),
        (Settle(PROMPT, AWAY.fault), None),
        (Commit(), None),
        (Begin(durable=is_paid), None),
        (ALLOWED, True),
        *([(Reserve(PROMPT, PAID), None)] if is_paid else ()),
        (Commit(), None),
        (Perform(PROMPT, fallback.target), "{}"),
        (Begin(durable=True), None),
        (Settle(PROMPT, None if is_paid else AWAY.fault), None),
        (Audit(AuditEvent.DONE, PROMPT), True),
        (Conclude(PROMPT, b"o{}"), None),
        (Commit(), None),
    ]
    assert answer(PROMPT, steps, states=(preferred, fallback)) == "{}"
