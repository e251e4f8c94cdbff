"""The conversions and refusals of `akshi.step`, which every host applies."""

import asyncio
import functools
import json
import uuid
from dataclasses import dataclass
from decimal import Decimal

import pytest

from tests.sandbox.sdk_guest import guest  # noqa: F401 - a fixture

ran = []


@dataclass
class Stock:
    left: int
    price: Decimal


@pytest.fixture
def akshi(request):
    request.getfixturevalue("guest")
    import akshi
    import akshi_testing

    akshi_testing.host()
    ran.clear()
    return akshi


def read_stock(_item: Unknown) -> "Stock":  # noqa: F821, UP037 - only the result's type matters
    return Stock(7, Decimal("3.50"))


def give(value):
    ran.append(value)
    return value


def unsupported_type() -> asyncio.Lock:
    ran.append(1)


def not_data():
    return object()


async def doubled(number: int) -> int:
    return 2 * number


def throw(name):
    import akshi

    own = type("Own", (akshi.Rejected,), {})
    errors = {"Fault": akshi.Fault("unavailable", "no"), "Own": own("no"), "OSError": OSError("no")}
    raise errors.get(name) or getattr(akshi, name)("no")


def reserve() -> str:
    import akshi

    key = str(uuid.uuid4())
    akshi.http.fetch("https://a.example/reserve", method="POST", body=key)
    akshi.journal.append("reserved", key)
    akshi.task.attach(akshi.files.part(b"label", "label.txt"))
    ran.append(key)
    return key


def test_mock_host_skips_a_finished_step_after_a_decision_and_keeps_its_work(akshi):
    import akshi_testing

    async def answer(_task):
        key = await akshi.step_async(reserve)
        await akshi.approval_async(f"order {key}")
        return akshi.step(give, key)

    response = json.dumps({"status": 200, "headers": {}, "url": "", "body": ""})
    akshi_testing.host({"http-fetch.fetch": lambda _: response}, journal=True, approves=True)
    reply = akshi_testing._run_task(akshi.agent(answer), "did:key:zTest", {}, [])
    key = reply[0]["text"]
    assert ran == [key, key]
    assert reply[1]["filename"] == "label.txt"
    assert [entry.text for entry in akshi.journal.read()[0]] == [key]


def test_mock_host_finds_a_step_whose_arguments_differ_after_a_decision(akshi):
    import akshi_testing

    def answer(_task):
        akshi.step(give, str(uuid.uuid4()))
        akshi.approval("order")
        return "booked"

    akshi_testing.host(approves=True)
    with pytest.raises(akshi_testing.Failed) as failed:
        akshi_testing.ask(akshi.agent(answer))
    assert failed.value.code == "nondeterministic"


def test_result_keeps_its_types(akshi):
    assert akshi.step(read_stock, "tea") == Stock(7, Decimal("3.50"))
    assert akshi.step(give, (1, Decimal("2.5"))) == (1, Decimal("2.5"))


def test_async_form_takes_both_kinds_of_function(akshi):
    assert asyncio.run(akshi.step_async(doubled, 2)) == 4
    assert asyncio.run(akshi.step_async(give, 2)) == 2
    with pytest.raises(TypeError, match="step_async"):
        akshi.step(doubled, 2)


def test_function_must_have_a_name_of_its_own(akshi):
    def nested():
        ran.append(1)

    for function in (lambda: ran.append(1), nested, functools.partial(give, 1), ran.clear):
        with pytest.raises(TypeError, match="top level"):
            akshi.step(function)
    assert not ran


def test_step_with_an_unsupported_argument_or_return_type_does_not_run(akshi):
    with pytest.raises(TypeError, match="identify"):
        akshi.step(give, object())
    with pytest.raises(TypeError, match="must return data"):
        akshi.step(unsupported_type)
    assert not ran


def test_result_that_cannot_be_stored_fails_the_step(akshi):
    with pytest.raises(akshi.StepFailed, match="the step ran"):
        akshi.step(not_data)


@pytest.mark.parametrize(
    ("raised", "caught"),
    [
        *((name, name) for name in ("Rejected", "BadInput", "GiveUp", "Fault")),
        ("Own", "Rejected"),
        ("OSError", "StepFailed"),
    ],
)
def test_exception_is_the_one_that_a_replay_would_raise(akshi, raised, caught):
    with pytest.raises(getattr(akshi, caught), match=r"no$") as failed:
        akshi.step(throw, raised)
    assert type(failed.value).__name__ == caught
