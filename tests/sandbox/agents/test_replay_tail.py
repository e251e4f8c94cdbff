"""Which calls a paused task forgets."""

import random

import pytest

from sandbox.agents.replay_tail import ReplayTail
from sandbox.errors import Fault, FaultCode
from sandbox.gate import read_request
from sandbox.hostcall import Call

GET = ("http-fetch.fetch", ('{"url": "https://a.test/"}',))
POST = ("http-fetch.fetch", ('{"url": "https://a.test/", "method": "POST"}',))
CALLS = {
    "now": (("task.now", ()), "1"),
    "sleep": (("task.wait", (9_000,)), ""),
    "ask": (("task.ask", ('[{"text": "?"}]',)), "null"),
    "get": (GET, "{}"),
    "post": (POST, "{}"),
    "refused": (POST, Fault(FaultCode.UNAVAILABLE, "")),
    "denied": (POST, Fault(FaultCode.APPROVAL_DENIED, "")),
    "lost": (POST, Fault(FaultCode.UNKNOWN, "")),
}
NEVER_AGAIN = {"ask", "post", "denied", "lost"}


def kept(script):
    """Return the calls that stay. `NAME(` begins a step, `)` ends it, and `!` fails it."""
    tail = ReplayTail()
    calls = []
    for word in script.split():
        if word.endswith("("):
            tail.begin_step(0, word, first=len(calls))
        elif word in (")", "!"):
            tail.end_step(0, has_failed=word == "!")
        else:
            call, answer = CALLS[word]
            tail.begin_call(len(calls))
            tail.end_call(read_request(Call.of_guest(len(calls), *call)), answer, has_waited=False)
            calls.append(word)
    return " ".join(calls[: tail.last_lasting(before=tail.first_to_make_again()) + 1])


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("now post now now", "now post"),
        ("post get", "post get"),
        ("post sleep now", "post sleep"),
        ("post now refused now", "post"),
        ("post denied", "post denied"),
        ("post refused get", "post refused get"),
        ("ask pay( get ! now", "ask"),
        ("ask pay( get ) now", "ask get"),
        ("ask pay( post get !", "ask post get"),
        ("ask pay( get ! sleep", "ask get sleep"),
        ("ask pay( refused ! sleep now pay( refused ! now", "ask"),
        ("ask pay( post ! sleep pay( refused !", "ask post sleep"),
        ("ask look( get ! sleep pay( get !", "ask get sleep"),
        ("ask pay( get ! get pay( get !", "ask get get"),
    ],
)
def test_only_the_failed_or_passing_calls_at_the_end_are_forgotten(script, expected):
    assert kept(script) == expected


def test_call_that_has_acted_or_was_answered_by_a_person_is_never_forgotten():
    chance = random.Random(1)
    for _ in range(1_000):
        words = chance.choices([*CALLS, "pay(", "pay(", "look(", ")", "!", "!"], k=10)
        stays = [word for word in kept(" ".join(words)).split() if word in NEVER_AGAIN]
        assert stays == [word for word in words if word in NEVER_AGAIN], words
