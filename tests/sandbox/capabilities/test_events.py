"""The host calls for events check what any agent may send them."""

import json
import random
from unittest.mock import MagicMock

import pytest

from sandbox.capabilities.base import Unreadable
from sandbox.capabilities.events import DATA_BYTES_MAX, AwaitEvent, Notify, TakeEvent
from sandbox.rules.labels import Carrier
from tests.sandbox.fakes import asked

VALUES = ["", "a", "a" * 257, "\ud800", "did:key:z#1", None, True, -1, 5, 1.5, 1 << 32, [], {}]


def posted(path, body):
    text = json.dumps(body)
    request = {"url": f"http://task.akshi.internal/{path}", "method": "POST", "body": text}
    return asked(0, "http-fetch.fetch", (json.dumps(request),)).call


@pytest.mark.parametrize(
    ("path", "kind", "fields"),
    [
        ("notify", Notify, ("key", "data")),
        ("take-event", TakeEvent, ("key", "sender")),
        ("await-event", AwaitEvent, ("key", "party", "timeout_ms")),
    ],
)
def test_any_body_is_a_valid_call_or_unreadable(path, kind, fields):
    chance = random.Random(path)
    calls = [posted(path, value) for value in VALUES]
    for _ in range(500):
        names = [name for name in (*fields, "party", "other") if chance.random() < 0.5]
        names = fields if chance.random() < 0.7 else names
        calls.append(posted(path, {name: chance.choice(VALUES + ["k"] * 5) for name in names}))
    assert {type(call) for call in calls} == {kind, Unreadable}
    assert all(1 <= len(call.key.encode()) <= 256 for call in calls if type(call) is kind)


def test_notifier_cannot_name_its_party_or_exceed_the_size():
    largest = {"key": "\0" * 256, "data": "a" * (DATA_BYTES_MAX - 2)}
    assert isinstance(posted("notify", largest), Notify)
    for more in ({"party": "did:key:z"}, {"data": largest["data"] + "a"}, {"data": "a" * 70_000}):
        assert isinstance(posted("notify", largest | more), Unreadable)


def test_audit_log_gets_neither_the_key_nor_the_token():
    assert Notify("secret", "1").target == TakeEvent("secret").target == ""
    assert AwaitEvent("secret", "did:key:z/client.ed#ab", None).target == "did:key:z/client.ed"


async def test_notify_stores_the_event_and_tells_nothing():
    call, context = Notify("key", "[1]"), MagicMock()
    assert await call.perform(context, "") == "null"
    context.ports.events.add.assert_called_once_with(context.task, "key", "[1]")
    assert call.decoded_texts == ("key", "[1]")


async def test_only_the_first_take_checks_the_writes_and_resolves_the_sender():
    context = MagicMock(number=4, wall_ms=lambda: 9)
    port = context.ports.events
    port.party_of.return_value = "did"
    port.take.side_effect = [None, "[1]"]
    first, second = TakeEvent("key", sender="shop"), TakeEvent("key", party="did")
    assert json.loads(await first.perform(context, "")) == {"party": "did", "now_ms": 9}
    assert json.loads(await second.perform(context, "")) == {"data": [1], "call": 4}
    context.require_may_leave.assert_called_once_with()
    port.party_of.assert_called_once_with(context.task, "shop")
    port.take.assert_called_with(context.task, "did", "key")
    assert second.flow(None, context).carrier is Carrier.EVENT


@pytest.mark.parametrize(
    ("has_event", "is_given_up", "result"),
    [(True, False, "true"), (False, False, "null"), (False, True, "true")],
)
async def test_wait_is_null_only_at_its_timeout(has_event, is_given_up, result):
    async def wait_until(poll, terms, *, begin):
        begin()
        assert (terms.timeout_ms, terms.is_open_ended, terms.is_for_person) == (5, True, True)
        return poll()

    async def unless_given_up(wait):
        return None if is_given_up else await wait()

    context = MagicMock(wait_until=wait_until, unless_given_up=unless_given_up)
    context.ports.events.has.return_value = has_event
    call = AwaitEvent("key", "did", 5)
    assert await call.perform(context, "") == result
    context.ports.events.take.assert_not_called()
    call.answered(context, result)
    context.extend_deadline.assert_called_once_with()
