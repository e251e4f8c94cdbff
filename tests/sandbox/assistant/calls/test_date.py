"""An assistant learns the date, and the owner's time zone only if it has a `timezone` setting."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from sandbox.capabilities.base import Allow
from sandbox.errors import FaultCode
from sandbox.ports import RunTerms
from tests.sandbox.assistant.calls.calls import (
    ASSISTANT,
    context_of,
    request_to,
    result_of,
    verdict_on,
)

DATE = request_to("date")
TIMES = request_to("message-times")


def storage():
    return Mock(local_zone_name=lambda: "Owner/Home", message_times=lambda _task: {"current": 0})


def test_date_is_refused_without_a_timezone_setting():
    assert verdict_on(DATE, context_of()) == Allow()
    refused = verdict_on(DATE, context_of(replace(ASSISTANT, timezone="")))
    assert refused.code is FaultCode.NOT_ALLOWED


@pytest.mark.parametrize(
    ("terms", "zone"),
    [(None, "UTC"), (RunTerms("", 0), "UTC"), (RunTerms("Asia/Tokyo", 0), "Asia/Tokyo")],
)
async def test_scheduled_run_gets_the_date_in_the_zone_of_its_schedule(terms, zone):
    context = context_of(run_terms=lambda _id: terms)
    assert f"Today is Friday, 2027-01-15. The time zone is {zone} " in await result_of(
        DATE, context
    )


async def test_local_zone_is_named_by_the_node():
    context = context_of(replace(ASSISTANT, timezone="local"), assistant=storage())
    assert "The time zone is Owner/Home " in await result_of(DATE, context)


@pytest.mark.parametrize(
    ("timezone", "text"), [("Asia/Tokyo", "Thursday 1 January 1970, 09:00, Asia/Tokyo"), ("", "")]
)
async def test_message_times_reveal_a_zone_only_with_a_timezone_setting(timezone, text):
    context = context_of(replace(ASSISTANT, timezone=timezone), assistant=storage())
    assert await result_of(TIMES, context) == {"current": [0, text]}
