"""The SDK's sleeps and timeouts, and its requests to several agents."""

import asyncio
import json
import math
from datetime import timedelta
from decimal import Decimal
from types import SimpleNamespace

import pytest

from tests.sandbox.sdk_guest import guest

__all__ = ["guest"]

IN_SECONDS = [
    "akshi.sleep(value)",
    "asyncio.run(akshi.sleep_async(value))",
    "akshi.task.ask('?', timeout=value)",
    "akshi.approval('PO-1', timeout=value)",
    "akshi.a2a.request('self/shop', {}, timeout=value)",
    "akshi.a2a.request_all(['self/shop'], {}, timeout=value)",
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


def test_request_sends_files_after_its_data(guest):
    akshi, testing = guest
    host = testing.host(agents={"self/shop": lambda data: data})
    photo = akshi.files.part(b"dent", "car.jpg")
    assert akshi.a2a.request("self/shop", {"quote": 1}, files=[photo]) == {"quote": 1}
    assert json.loads(host.calls[0][1][1]) == [{"data": {"quote": 1}}, photo]


def test_request_all_returns_each_result_or_error_in_the_order_of_the_targets(guest):
    akshi, testing = guest

    def refuse(_):
        raise akshi.Rejected("closed")

    shops = {"a/shop": lambda _: "19.90", "b/shop": refuse, "c/shop": lambda _: "cheap"}
    testing.host(agents=shops)
    answers = akshi.a2a.request_all(["d/shop", *shops, "a/shop"], {}, returns=Decimal, timeout=60)
    assert [(shop, getattr(answer, "code", answer)) for shop, answer in answers.items()] == [
        ("d/shop", "not-allowed"),
        ("a/shop", Decimal("19.90")),
        ("b/shop", "rejected"),
        ("c/shop", "invalid-result"),
    ]


@pytest.mark.parametrize(
    ("call", "error", "words"),
    [
        ("request_all('a/shop', {})", TypeError, "a list"),
        ("request_all([f'a/{n}' for n in range(257)], {})", ValueError, "at most 256"),
        ("request_all(['a/shop'], {}, files=[b'dent'])", TypeError, "files.part"),
        ("request('a/shop', {}, files={'raw': ''})", TypeError, "files.part"),
        ("request('a/shop', {}, files=[{'text': 'dent'}])", TypeError, "files.part"),
    ],
)
def test_request_with_bad_arguments_sends_nothing(guest, call, error, words):
    akshi, testing = guest
    host = testing.host()
    with pytest.raises(error, match=words):
        eval(f"akshi.a2a.{call}", {"akshi": akshi})
    assert host.calls == []


def test_request_all_without_the_capability_raises(guest):
    akshi, testing = guest
    testing.host()
    assert akshi.a2a.request_all([], {}) == {}
    with pytest.raises(akshi.Fault, match="capability-denied"):
        akshi.a2a.request_all(["a/shop"], {})


def test_request_all_times_out_for_a_silent_agent(guest):
    akshi, testing = guest
    host = testing.host(agents={"a/shop": testing.SILENT, "b/shop": lambda _: 7})
    answers = akshi.a2a.request_all(["a/shop", "b/shop"], {}, timeout=86_400)
    assert (type(answers["a/shop"]), answers["b/shop"]) == (TimeoutError, 7)
    assert [name for name, _ in host.calls].count("a2a.cancel") == 1


@pytest.mark.parametrize(
    ("host", "body", "code"),
    [
        ("journal.akshi.internal", "\ud800", "invalid"),
        ("journal.akshi.internal", "x" * (1 << 20), "invalid"),
        ("journal.akshi.internal", "x", "capability-denied"),
        ("shop.example", "\ud800", "capability-denied"),
    ],
    ids=["surrogate", "size", "readable", "ordinary host"],
)
def test_unreadable_call_of_a_reserved_url_names_the_cause(guest, host, body, code):
    akshi, _ = guest
    denial = SimpleNamespace(code=SimpleNamespace(name="CAPABILITY_DENIED"), why="no capability")

    def fetch(_request):
        raise akshi._host.Err(denial)

    request = json.dumps({"url": f"http://{host}/append", "method": "POST", "body": body})
    with pytest.raises(akshi.Fault) as refused:
        akshi._host.runtime.call(fetch, request)
    assert refused.value.code == code
