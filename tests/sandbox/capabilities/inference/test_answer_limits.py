"""A prompt's token limit follows the budget, and approval covers everything that is sent."""

import json
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from sandbox.agents.task_context import TaskContext
from sandbox.capabilities.base import Unreadable
from sandbox.capabilities.inference.answer import (
    AskedCall,
    ModelAnswer,
    answer_of,
    answer_of_vectors,
)
from sandbox.capabilities.inference.ask_model import AskModel
from sandbox.capabilities.inference.route import Price, Route
from sandbox.errors import ActFailed
from sandbox.formats.original import Original, PassedRequest
from sandbox.formats.request_size import RequestSize
from sandbox.gate import read_request
from sandbox.hostcall import Call
from sandbox.rules.budget import Headroom, Money
from tests.sandbox.fakes import FakeNode, asked, spec, task

PROMPT = '{"prompt":"hi"}'
PASSED = PassedRequest(
    "chat", {}, {}, ("web",), None, RequestSize(9), 0, (), (), "all of it", "ab", False
)


def euros(micro):
    return Money(micro, "EUR")


def paid(tokens=32_768, *, each=1, **more):
    """Return a route on which each output token costs `each` micro-euros."""
    route = Route("big", "m", "https://m.org", False, tokens, euros(each * tokens))
    return replace(route, ceiling_for=lambda count: euros(each * count), **more)


def program_request(prompt, passed):
    call = Call.of_guest(0, "inference.prompt", (prompt,))
    return read_request(replace(call, original=Original(passed, None))).call


@pytest.mark.parametrize(
    ("room", "wanted", "tokens"),
    [
        (Headroom(), None, 32_768),
        (Headroom(today=70_000), None, 16_384),  # a quarter of what is left
        (Headroom(today=70_000), 32_768, 32_768),  # half, if the prompt sets its own limit
        (Headroom(3_000, 3_000), None, 3_000),
        (Headroom(5, 5), None, 1_024),  # which the budget then refuses
    ],
)
def test_max_tokens_is_lowered_to_fit_the_budget(room, wanted, tokens):
    route = paid(wanted_tokens=wanted).within(room)
    assert (route.max_tokens, route.ceiling) == (tokens, euros(tokens))


def test_prompt_caching_is_dropped_before_max_tokens_is_lowered():
    marked = paid(4_096, each=2, plain=paid(4_096), cache_percent=200)
    assert marked.within(Headroom(9_000, 9_000)).cache_percent == 200
    short = marked.within(Headroom(5_000, 5_000))
    assert (short.cache_percent, short.max_tokens) == (0, 4_096)


def test_cache_write_price_is_a_percentage_unless_route_sets_it():
    price = Price(euros(100), euros(500), tiers=((9, Price(euros(200), euros(500))),))
    assert price.with_writes(0) == price
    marked = price.with_writes(125)
    assert (marked.million_written, marked.tiers[0][1].million_written) == (euros(125), euros(250))
    own = replace(price, million_written=euros(110))
    assert [own.with_writes(percent).million_written for percent in (125, 200)] == [
        euros(110),
        euros(200),
    ]


def test_approval_shows_the_passthrough_request_if_that_is_sent():
    assert program_request(PROMPT, PASSED).shown_arguments == ("all of it",)
    assert program_request(PROMPT, None).shown_arguments == (PROMPT,)
    without_prompt = program_request("{}", PASSED)
    assert without_prompt.shown_arguments == ("all of it",)
    assert without_prompt.prompt.original.problem
    assert isinstance(program_request("{}", None), Unreadable)


def test_audit_record_and_answer_report_lowered_limit_and_dropped_fields():
    route = paid(2_000, wanted_tokens=9_000, is_passed=True)
    ports = SimpleNamespace(models=SimpleNamespace(route=lambda *_: route))
    facts = dict(program_request(PROMPT, PASSED).preview("writer", ports).facts)
    assert facts == {"passed": "ab", "left_out": "web", "max_tokens": "2000, not 9000"}
    counts = {"tokens_in": 1, "tokens_out": 1}
    assert answer_of(text="", route=route, finish="", cost=None, **counts)["max_tokens"] == 2_000


async def test_prompt_is_sent_with_the_token_limit_that_was_reserved():
    async def prompt(_agent, route, _prompt, **_):
        return ModelAnswer(str(route.max_tokens), None)

    host = FakeNode().host_context()
    host.ports = replace(host.ports, models=SimpleNamespace(route=lambda *_: paid(), prompt=prompt))
    context = TaskContext(host.agent_context(spec()), task())
    opened = context.open(asked(0, "inference.prompt", (PROMPT,)))
    opened.reserved = euros(5_000)
    assert await opened.perform("big") == "5000"


async def test_prompt_costing_more_than_its_reservation_is_not_sent():
    host = FakeNode().host_context()
    host.ports = replace(host.ports, models=SimpleNamespace(route=lambda *_: paid(each=5)))
    context = TaskContext(host.agent_context(spec()), task())
    opened = context.open(asked(0, "inference.prompt", (PROMPT,)))
    opened.reserved = euros(5_000)
    with pytest.raises(ActFailed, match="costs more than was reserved"):
        await opened.perform("big")


@pytest.mark.parametrize(
    ("room", "reserved"),
    [
        (Headroom(6_000, 24_000), 6_000),
        (Headroom(5_999, 24_000), 2_000),
        (Headroom(6_000, 23_999), 2_000),
    ],
)
def test_wide_ceiling_is_reserved_only_up_to_a_quarter_of_daily_budget(room, reserved):
    route = paid(2_000, wide=paid(2_000, each=3), why="the default").within(room)
    assert (route.ceiling, route.why, route.wide) == (euros(reserved), "the default", None)


def test_audit_record_names_provider_restrictions():
    route = paid(restrictions={"provider": {"zdr": True}})
    ports = SimpleNamespace(models=SimpleNamespace(route=lambda *_: route))
    facts = program_request(PROMPT, None).preview("writer", ports).facts
    assert facts == (("restrictions", "provider"),)


def test_whole_prompt_is_kept_only_if_the_approval_request_abridges_it():
    assert program_request(PROMPT, None).unabridged() == b""
    long = json.dumps({"prompt": "word " * 40_000})
    assert json.loads(program_request(long, None).unabridged()) == json.loads(long)
    assert program_request(PROMPT, replace(PASSED, unabridged="whole")).unabridged() == b"whole"


def test_audit_record_lists_dropped_fields_only_if_there_are_any():
    ports = SimpleNamespace(models=SimpleNamespace(route=lambda *_: paid(is_passed=True)))
    call = program_request(PROMPT, replace(PASSED, left_out=()))
    assert call.preview("writer", ports).facts == (("passed", "ab"),)


@pytest.mark.parametrize("is_crowded", [False, True])
def test_answer_says_whether_the_context_is_nearly_full(is_crowded):
    route = Mock(is_lowered=False, is_crowded=is_crowded)
    answer = answer_of(text="", route=route, finish="", cost=None, tokens_in=1, tokens_out=1)
    assert answer.get("context_nearly_full", False) is is_crowded


@pytest.mark.parametrize(
    ("tokens", "room", "lowered"),
    [
        (8_192, Headroom(today=4 * 8_192), 8_192),
        (5_000, Headroom(today=100), 4_096),
        (500, Headroom(at_once=500), 500),
        (500, Headroom(at_once=5), 500),
    ],
)
def test_limit_is_lowered_no_further_than_necessary_and_never_raised(tokens, room, lowered):
    assert paid(tokens).within(room).max_tokens == lowered


def test_limit_that_was_requested_is_not_reported_as_lowered():
    assert not paid(100, wanted_tokens=100).is_lowered


@pytest.mark.parametrize(
    ("plain_micro", "own_micro", "name"), [(9, 99, "plain"), (None, 99, "plain"), (99, 99, "big")]
)
def test_plain_variant_replaces_a_route_only_if_it_fits_the_budget(plain_micro, own_micro, name):
    route = Route("big", "m", "https://m.org", False, 100, euros(own_micro))
    plain = replace(route, name="plain", ceiling=plain_micro and euros(plain_micro))
    assert replace(route, plain=plain).within(Headroom(at_once=10)).name == name


def facts_of(call, route):
    ports = SimpleNamespace(models=SimpleNamespace(route=lambda *_: route))
    return dict(call.preview("writer", ports).facts)


def test_audit_record_says_why_a_route_was_chosen():
    assert facts_of(program_request(PROMPT, PASSED), paid(why="cheap")) == {"route": "big: cheap"}


def test_prompt_of_an_agent_is_never_passed_through():
    call = asked(0, "inference.prompt", (PROMPT,)).call
    assert facts_of(call, paid(is_passed=True)) == {}
    assert call.unabridged() == b""


def test_long_facts_are_truncated():
    call = program_request(PROMPT, replace(PASSED, left_out=("a" * 300,)))
    facts = facts_of(call, paid(is_passed=True, restrictions={"b" * 300: 1}))
    assert (facts["left_out"], facts["restrictions"]) == ("a" * 200, "b" * 200)


def test_risk_covers_the_fields_of_a_passthrough_request():
    assert asked(0, "inference.prompt", (PROMPT,)).call.risk_fields == ("inference.prompt",)
    call = program_request(PROMPT, replace(PASSED, fields=("inference.web",)))
    assert call.risk_fields == ("inference.prompt", "inference.web")


def test_first_reason_why_a_request_cannot_be_translated_is_kept():
    original = Original(PASSED, None)
    original.problem = "it has audio"
    AskModel.of_program(Unreadable("it has no prompt"), original)
    assert original.problem == "it has audio"


def test_answer_omits_what_the_model_did_not_send_and_repairs_duplicate_ids():
    calls = [AskedCall("c1", "add", "{}")] * 2
    counts = {"tokens_in": 1, "tokens_out": 1}
    answer = answer_of(text="", route=paid(), finish="", cost=None, tool_calls=calls, **counts)
    assert answer.keys() == {"text", "model", "finish", "usage", "cost", "tool_calls"}
    assert [call["id"] for call in answer["tool_calls"]] == ["c1", "call-1"]
    assert answer["cost"] is None
    assert answer_of_vectors([], route=paid(), tokens_in=1, cost=None)["cost"] is None
