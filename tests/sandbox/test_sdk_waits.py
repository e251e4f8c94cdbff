"""The SDK's sleeps and timeouts, and its requests to several agents."""

import asyncio
import math
from datetime import timedelta
from decimal import Decimal

import pytest

from tests.sandbox.sdk_guest import guest

__all__ = ["guest"]

IN_SECONDS = [
    "akshi.sleep(value)",
    "asyncio.run(akshi.sleep_async(value))",
    "akshi.task.ask('?', timeout=value)",
    "akshi.approval('PO-1', timeout=value)",
    "akshi.a2a.request('self/shop', {}, timeout=value)",
]
IN_MILLISECONDS = ["akshi.task.wait(value)", "akshi.task.next(value)", "akshi.a2a.wait([], value)"]


@pytest.mark.parametrize(
    ("seconds", "sent_ms"),
    [(1.5, 1_500), (Decimal(2), 2_000), (0, 0), (-3, 0), (math.inf, (1 << 32) - 1)],
)
def test_sleep_waits_for_its_seconds(guest, seconds, sent_ms):
    akshi, testing = guest
    host = testing.host({"task.wait": lambda _: ""})
    akshi.sleep(seconds)
    asyncio.run(akshi.sleep_async(seconds))
    assert host.calls == [("task.wait", (sent_ms,))] * 2


@pytest.mark.parametrize("call", IN_SECONDS)
@pytest.mark.parametrize(
    ("value", "error"), [("7d", TypeError), (timedelta(7), TypeError), (math.nan, ValueError)]
)
def test_duration_that_is_not_seconds_is_refused_before_any_call(guest, call, value, error):
    akshi, testing = guest
    host = testing.host()
    with pytest.raises(error, match="a number of seconds, but got"):
        eval(call, {"akshi": akshi, "asyncio": asyncio, "value": value})
    assert host.calls == []


@pytest.mark.parametrize("call", IN_MILLISECONDS)
@pytest.mark.parametrize("value", ["7d", timedelta(7), 1.5, -1, 1 << 32, None])
def test_duration_that_is_not_milliseconds_is_refused_before_any_call(guest, call, value):
    akshi, testing = guest
    host = testing.host()
    with pytest.raises(TypeError, match="milliseconds"):
        eval(call, {"akshi": akshi, "value": value})
    assert host.calls == []


@pytest.mark.parametrize(
    ("summary", "data", "cause"),
    [
        ("PO-\ud800", None, "surrogate"),
        ("PO-1", {"note": "\udfff"}, "surrogate"),
        ("PO-1", "x" * (2 << 20), "at most 16384 bytes"),
        ("x" * (2 << 20), None, "at most 16384 bytes"),
    ],
    ids=["summary", "data", "large data", "large summary"],
)
def test_decision_that_cannot_be_sent_names_the_cause(guest, summary, data, cause):
    akshi, testing = guest
    host = testing.host()
    with pytest.raises(akshi.Fault, match=cause) as refused:
        akshi.approval(summary, data=data)
    assert (refused.value.code, host.calls) == ("invalid", [])
