"""The host calls of `akshi.step` in tier 2, which an agent can forge."""

from contextlib import suppress
from unittest.mock import AsyncMock, Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sandbox.capabilities.base import TryEnding, TryTerms
from sandbox.capabilities.durable_steps import BEGIN_URL, BeginStep, EndStep, ForgetTries
from sandbox.errors import ActFailed, FaultCode, MalformedInput

HASH = "ab" * 32


def posted(body):
    return {"url": BEGIN_URL.decode(), "method": "POST", "body": body}


@given(st.text(), st.sampled_from(["", "7 ", f"book {HASH} ", f"book {HASH} 0 1 "]))
def test_any_body_is_a_call_or_malformed(text, start):
    for function in (BeginStep, EndStep, ForgetTries):
        with suppress(MalformedInput):
            assert isinstance(function.read(posted(start + text)), function)


@pytest.mark.parametrize("name", ["", "it was paid", "a" * 65, "a\nb"])
def test_name_of_a_step_cannot_carry_a_sentence_to_the_sender(name):
    with pytest.raises(MalformedInput):
        BeginStep.read(posted(f"{name} {HASH} 0"))


@pytest.mark.parametrize("body", ["", "-1 {}", "x {}", "9" * 10])
def test_end_needs_the_number_of_a_step(body):
    with pytest.raises(MalformedInput):
        EndStep.read(posted(body))


def test_end_refuses_an_unknown_ending():
    with pytest.raises(MalformedInput):
        EndStep.read(posted("4 {}") | {"headers": {"ending": "paid"}})


async def test_only_a_python_agent_in_tier_2_begins_a_step():
    call = BeginStep.read(posted(f"book {HASH} 0"))
    context = Mock(number=4)
    answer = await call.perform(context, "")
    call.answered(context, answer)
    context.steps.begin.assert_called_once_with(4, "book", '{"step":4}', TryTerms(f"{HASH} 0"))
    context.agent.uses_runner = False
    with pytest.raises(ActFailed) as refused:
        await call.perform(context, "")
    assert refused.value.fault.code is FaultCode.NOT_ALLOWED


async def test_end_waits_for_the_databases_and_then_stores_the_outcome():
    call = EndStep.read(posted('4 {"value": 1}'))
    assert call.decoded_texts == ('{"value": 1}',)  # which the gate scans for secrets
    context = Mock()
    context.steps.settle = AsyncMock()
    await call.prepare(context)
    context.steps.settle.assert_awaited_once_with(4, TryEnding.RETURNED)
    await call.perform(context, "")
    context.steps.finish.assert_called_once_with(4, '{"value": 1}', TryEnding.RETURNED)


async def test_begin_of_a_repeatable_step_returns_the_time():
    call = BeginStep.read(posted(f"pay {HASH} 2 1 60000"))
    assert call.terms == TryTerms(f"{HASH} 2", index=1, within_ms=60_000)
    assert await call.perform(Mock(number=4, wall_ms=lambda: 9), "") == '{"step":4,"at_ms":9}'


async def test_forget_passes_on_the_count_and_the_hashes():
    context = Mock()
    await ForgetTries.read(posted(f"2 {HASH[:16]}")).perform(context, "")
    context.steps.forget_tries.assert_called_once_with((HASH[:16],), 2)


@pytest.mark.parametrize("body", ["", "-1", "1 paid", f"1 {HASH}"])
def test_forget_refuses_anything_else(body):
    with pytest.raises(MalformedInput):
        ForgetTries.read(posted(body))


async def test_cancelled_step_ends_without_waiting_for_the_databases():
    call = EndStep.read(posted("4 "))
    context = Mock()
    await call.prepare(context)
    await call.perform(context, "")
    assert [made[0] for made in context.steps.method_calls] == ["abandon"]
