"""The host calls of `akshi.step` in tier 2, which an agent can forge."""

from contextlib import suppress
from unittest.mock import AsyncMock, Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sandbox.capabilities.durable_steps import BEGIN_URL, BeginStep, EndStep
from sandbox.errors import ActFailed, FaultCode, MalformedInput

HASH = "ab" * 32


def posted(body):
    return {"url": BEGIN_URL.decode(), "method": "POST", "body": body}


@given(st.text(), st.sampled_from(["", "7 ", f"book {HASH} "]))
def test_any_body_is_a_call_or_malformed(text, start):
    for function in (BeginStep, EndStep):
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


async def test_only_a_python_agent_in_tier_2_begins_a_step():
    call = BeginStep.read(posted(f"book {HASH} 0"))
    context = Mock(number=4)
    answer = await call.perform(context, "")
    call.answered(context, answer)
    context.steps.begin.assert_called_once_with(4, "book", '{"step":4}')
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
    context.steps.settle.assert_awaited_once_with(4)
    await call.perform(context, "")
    context.steps.finish.assert_called_once_with(4, '{"value": 1}')


async def test_cancelled_step_ends_without_waiting_for_the_databases():
    call = EndStep.read(posted("4 "))
    context = Mock()
    await call.prepare(context)
    await call.perform(context, "")
    assert [made[0] for made in context.steps.method_calls] == ["abandon"]
