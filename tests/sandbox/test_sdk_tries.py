"""Which failures of a step get another try, on the mock host, whose sleeps take no time."""

import asyncio
import json

import pytest

from tests.sandbox.sdk_guest import guest  # noqa: F401 - a fixture

OK = json.dumps({"status": 200, "headers": {}, "url": "", "body": ""})
REPORTS = []


@pytest.fixture
def akshi(request):
    request.getfixturevalue("guest")
    import akshi

    akshi.repeatable(within=86_400)(pay)
    return akshi


def book(*methods):
    import akshi

    akshi.journal.append("tried", "once")
    akshi.task.attach({"text": "receipt"})
    for method in methods:
        if method == "give up":
            raise akshi.Rejected("no")
        if method == "lock":
            return asyncio.Lock()
        akshi.http.fetch("https://a.example/", method=method)
    return "done"


def pay(*methods):
    return book(*methods)


def run(akshi, function, methods, faults):
    """Run a step whose requests fail with `faults`, of which the last repeats.

    Return the task's texts, the number of requests, and the seconds that have passed.
    """
    import akshi_testing

    requests = []

    def fetch(request):
        requests.append(request)
        if fault := faults[min(len(requests), len(faults)) - 1]:
            raise akshi_testing.Refusal(fault, "the note")
        return OK

    def answer(_task):
        try:
            return akshi.step(function, *methods)
        except akshi.Fault as fault:
            return "leaked" if "approval-denied: the note" in fault.why else fault.code
        except (akshi.StepFailed, akshi.Rejected) as error:
            return type(error).__name__

    akshi_testing.host({"http-fetch.fetch": fetch}, journal=True)
    began_ms = akshi.task.now()
    reply = akshi_testing._run_task(akshi.agent(answer), "did:key:zTest", {}, [])
    assert len(akshi.journal.read()[0]) == 1
    assert [part["text"] for part in reply[1:]] == ["receipt"]
    return reply[0]["text"], len(requests), (akshi.task.now() - began_ms) / 1_000


@pytest.mark.parametrize(
    ("function", "methods", "faults", "text", "requests"),
    [
        (book, ["POST"], ["unavailable", "unavailable", ""], "done", 3),
        (book, ["GET", "POST"], ["", "unavailable", ""], "done", 4),
        (book, ["POST", "GET"], ["", "unavailable", ""], "unavailable", 2),
        (book, ["POST"], ["unknown", ""], "unknown", 1),
        (book, ["POST"], ["not-allowed", ""], "not-allowed", 1),
        (pay, ["POST", "GET"], ["", "unavailable", ""], "done", 4),
        (pay, ["POST"], ["unknown", "rate-limited", ""], "done", 3),
        (pay, ["POST"], ["approval-denied", ""], "approval-denied", 1),
        (pay, ["POST"], ["budget-exceeded", ""], "budget-exceeded", 1),
        (pay, ["POST"], ["unknown", "approval-denied"], "unknown", 2),
        (pay, ["POST", "give up"], ["unknown", ""], "Rejected", 2),
        (pay, ["POST", "lock"], [""], "StepFailed", 1),
    ],
)
def test_step_is_repeated_only_if_that_is_safe(akshi, function, methods, faults, text, requests):
    assert run(akshi, function, methods, faults)[:2] == (text, requests)


def reject_with_a_long_report():
    import akshi

    REPORTS.append("written")
    akshi.task.attach({"text": "x" * (600 << 10)})
    raise akshi.Rejected("no")


def test_rejection_that_cannot_be_stored_is_not_repeated(akshi):
    import akshi_testing

    akshi.repeatable(within=10)(reject_with_a_long_report)
    akshi_testing.host()
    with pytest.raises(akshi.StepFailed, match="could not be stored"):
        akshi_testing.ask(akshi.agent(lambda _: akshi.step(reject_with_a_long_report)))
    assert len(REPORTS) == 1


def test_outage_is_raised_after_a_minute(akshi):
    text, _, passed_s = run(akshi, book, ["POST"], ["unavailable"])
    assert text == "unavailable"
    assert passed_s > 45


@pytest.mark.parametrize(
    ("first", "code"), [("unavailable", "unavailable"), ("unknown", "unknown")]
)
def test_last_error_does_not_hide_an_earlier_doubt(akshi, first, code):
    akshi.repeatable(within=7.9)(pay)
    text, requests, _ = run(akshi, pay, ["POST"], [first, "unavailable"])
    assert (text, requests) == (code, 3)


@pytest.mark.parametrize(
    ("within", "error"), [("1d", TypeError), (0, ValueError), (-1, ValueError)]
)
def test_within_must_be_a_positive_number(akshi, within, error):
    with pytest.raises(error, match="within must be"):
        akshi.repeatable(within=within)
