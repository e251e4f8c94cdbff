"""The host calls that keep the order of a task's results, which an agent can forge."""

import json
from contextlib import suppress
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sandbox.capabilities.result_order import SAVE_URL, ReadOrder, SaveOrder
from sandbox.errors import ActFailed, FaultCode, MalformedInput

LINE = "0123456789abcdef r 0 2 0 15\n"


def posted(body):
    return {"url": SAVE_URL.decode(), "method": "POST", "body": body}


@given(st.text(), st.sampled_from(["", "7", LINE, "lasting\n"]))
def test_any_body_is_a_call_or_malformed(text, start):
    for function in (SaveOrder, ReadOrder):
        with suppress(MalformedInput):
            assert isinstance(function.read(posted(start + text)), function)


@pytest.mark.parametrize("body", ["", "lasting\n", LINE + "a secret\n", LINE[:-1], LINE * 1_001])
def test_order_cannot_hold_text_or_many_lines(body):
    with pytest.raises(MalformedInput):
        SaveOrder.read(posted(body))


async def test_only_a_python_agent_in_tier_2_saves_an_order():
    context = Mock()
    context.agent.uses_runner = False
    with pytest.raises(ActFailed) as refused:
        await SaveOrder.read(posted(LINE)).perform(context, "")
    assert refused.value.fault.code is FaultCode.NOT_ALLOWED


async def test_saved_lines_are_read_in_pages():
    calls = [SaveOrder.read(posted(start + LINE * 1_000)) for start in ("", "lasting\n") * 4]
    assert [call.lasts for call in calls[:2]] == [False, True]
    context = Mock()
    context.steps.earlier_order = [await call.perform(context, "") for call in calls]
    first = json.loads(await ReadOrder.read(posted("0")).perform(context, ""))
    last = json.loads(await ReadOrder.read(posted(str(first["next"]))).perform(context, ""))
    assert (first["lines"] + last["lines"], last["next"]) == (LINE * 8_000, None)
