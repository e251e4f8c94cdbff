"""`akshi.notify` and `akshi.receive` in the mock host."""

import asyncio
import uuid
from dataclasses import dataclass, field
from decimal import Decimal

import pytest

from tests.sandbox.sdk_guest import guest  # noqa: F401 - a fixture

DAY = 86_400


@dataclass
class Claim:
    number: str


@dataclass
class Repaired:
    job: str
    cost: Decimal


@dataclass
class Stamped:
    job: str
    stamp: uuid.UUID = field(default_factory=uuid.uuid4)


@pytest.fixture
def akshi(guest):  # noqa: F811
    return guest[0]


@pytest.fixture
def testing(guest):  # noqa: F811
    return guest[1]


def test_typed_agent_takes_a_union_and_passes_one_class_to_the_other(akshi, testing):
    runs = []

    @akshi.typed
    def answer(claim: Claim | Repaired) -> str | None:
        if isinstance(claim, Repaired):
            return akshi.notify(claim.job, claim)
        runs.append(claim)
        return str(akshi.receive(claim.number, sender="shop/garage", returns=Repaired).cost + 1)

    agent = akshi.agent(answer)
    host = testing.host()
    assert testing.request(agent, Repaired("7", Decimal("9.10"))) is None
    assert host.notified == [("7", {"job": "7", "cost": "9.10"})]
    known = {(key, "shop/garage"): data for key, data in host.notified}
    host = testing.host(events=lambda key, sender: known[key, sender])
    assert testing.request(agent, Claim("7")) == "10.10"
    assert (len(runs), host.notified, host.calls) == (2, [], [])


def test_silent_event_times_out_on_the_mock_clock(akshi, testing):
    def answer(_task):
        akshi.notify("begun")
        began_ms = akshi.task.now()
        with pytest.raises(TimeoutError, match="no event within"):
            akshi.receive("a", timeout=21 * DAY)
        days = (akshi.task.now() - began_ms) // (1_000 * DAY)
        return f"{days} {akshi.receive('b')} {asyncio.run(akshi.receive_async('c'))}"

    host = testing.host(events=[testing.SILENT, None, 3])
    assert testing.ask(akshi.agent(answer)) == "21 None 3"
    assert host.notified == [("begun", None)]


def test_endless_wait_without_an_event_fails_the_test(akshi, testing):
    testing.host()
    with pytest.raises(testing.Failed, match="pass events="):
        testing.ask(akshi.agent(lambda _task: akshi.receive("a")))
    with pytest.raises(TypeError, match="must be a list"):
        testing.host(events={"a": 1})


def test_generated_default_of_an_event_is_the_same_in_each_run(akshi, testing):
    stamps = []

    def answer(_task):
        stamps.append(akshi.receive("a", returns=Stamped).stamp)
        akshi.sleep(DAY)
        return str(akshi.receive("a", returns=Stamped).stamp)

    testing.host(events=[{"job": "1"}, {"job": "1"}])
    last = testing.ask(akshi.agent(answer))
    assert stamps == [stamps[0]] * 3
    assert last != str(stamps[0])


@pytest.mark.parametrize(
    ("code", "error"),
    [
        ("akshi.notify(7)", "the key must be a string, but got int 7"),
        ("akshi.notify('')", "1 to 256 characters"),
        ("akshi.notify('a', 'é' * 30_000)", "at most 60,000 bytes"),
        ("akshi.notify('a', '\\ud800')", "surrogate"),
        ("akshi.receive('a' * 257)", "1 to 256 characters"),
        ("akshi.receive('a', sender=['shop'])", "the sender must be a string"),
        ("akshi.receive('a', timeout='1')", "a number of seconds"),
        ("akshi.receive('a', returns=int)", "invalid-result: the event: expected an integer"),
    ],
)
def test_bad_argument_or_event_is_refused_with_its_cause(akshi, testing, code, error):
    testing.host(events=["text"])
    with pytest.raises((akshi.Fault, TypeError), match=error):
        eval(code, {"akshi": akshi})


def use_event(name):
    import akshi

    getattr(akshi, name)("a")


@pytest.mark.parametrize("name", ["notify", "receive"])
def test_step_cannot_use_events_since_it_may_be_repeated(akshi, testing, name):
    testing.host(events=[1])
    with pytest.raises(testing.Failed, match=f"a step cannot call akshi.{name}"):
        testing.ask(akshi.agent(lambda _task: akshi.step(use_event, name)))
