"""Reservations cover what providers bill, and a long conversation can still use its budget."""

import base64
import json
import random
from contextlib import nullcontext, suppress
from dataclasses import replace
from types import SimpleNamespace

import pytest

from akshi_mesh.features.inference import billing
from akshi_mesh.features.inference.billing import CountedPrompts
from sandbox.agent_spec import AgentSpec
from sandbox.errors import ActFailed, FaultCode, MalformedInput
from sandbox.formats.request_size import TOKENS_AN_IMAGE, RequestSize
from sandbox.rules.budget import INFERENCE, Account, Cost, Headroom, Money, SpendPolicy, refusal
from tests.akshi_mesh.features.inference.programs import (
    HI,
    call_of,
    completion,
    message,
    provider,
)

pytestmark = pytest.mark.slow("long")

A_MICRO_A_TOKEN = ('price_in = "1.00USD"', 'price_out = "0.00USD"')
GPT = (
    *('price_in = "5.00USD"', 'price_out = "30.00USD"', 'price_cached = "0.50USD"'),
    'price_cache_write = "6.25USD"',
    'price_tiers = [{ above_tokens = 272000, price_in = "10.00USD", price_out = "45.00USD" }]',
)
PICTURE = base64.b64encode(bytes(90_000)).decode()
RESULT = {"role": "tool", "tool_call_id": "c", "content": "done"}
WORDS = ["", " ", "\x00" * 9, '"\\' * 9, "é€😀", "\n\n", "1", "word "]


def any_value(dice, depth=3):
    kind = dice.randrange(5 if depth else 2)
    if kind < 2:
        return dice.choice(WORDS if kind else [None, True, 7, 1e-7, [], {}])
    if kind == 2:
        return {f"k{at}": any_value(dice, depth - 1) for at in range(dice.randrange(4))}
    return [any_value(dice, depth - 1)] * dice.choice([1, 2, 500] if depth == 1 else [1, 2])


def any_body(dice, api):
    """Return a request with random values in every field that accepts them."""
    name, value, words = "n" * dice.choice([1, 64]), any_value(dice), dice.choice(WORDS) or "x"
    schema, given = {"type": "object", "x": any_value(dice)}, {"x": value}
    if api == "messages":
        tool = {"name": name, "input_schema": schema}
        call = {"type": "tool_use", "id": "c", "name": name, "input": given}
        result = {"type": "tool_result", "tool_use_id": "c", "content": words}
        step = [{"role": "assistant", "content": [call]}, {"role": "user", "content": [result]}]
        form = {"output_config": {"format": {"type": "json_schema", "schema": schema}}}
    elif api == "chat":
        tool = {"type": "function", "function": {"name": name, "parameters": schema}}
        call = {"id": "c", "function": {"name": name, "arguments": json.dumps(given)}}
        step = [{"role": "assistant", "tool_calls": [call]}, RESULT | {"content": words}]
        form = {"response_format": {"type": "json_schema", "json_schema": {"schema": schema}}}
    else:
        tool = {"type": "function", "name": name, "parameters": schema}
        call = {"call_id": "c", "name": name, "arguments": json.dumps(given)}
        result = {"type": "function_call_output", "call_id": "c", "output": words}
        step = [call | {"type": "function_call"}, result]
        form = {"text": {"format": {"type": "json_schema", "schema": schema}}}
    talk = [{"role": role, "content": words} for role in ("assistant", "user")]
    steps = dice.choice([0, 1, 40 if len(str(value)) < 200 else 2])
    turns = [HI | {"novel": value}, *dice.choice([step, talk]) * steps]
    body = {"input" if api == "responses" else "messages": turns, "max_tokens": 9}
    untranslated = {"tools": [tool, {"type": "bash_20250124", "name": "bash"}]}
    extras = [{"tools": [tool]}, form, {"novel": value}, {"metadata": given}, untranslated]
    for extra in dice.sample(extras, dice.randrange(3)):
        body |= extra
    return body


@pytest.mark.parametrize("api", ["chat", "responses", "messages"])
@pytest.mark.parametrize("kind", ["openai", "anthropic", "ollama"])
async def test_reservation_covers_every_byte_sent_to_provider(api, kind):
    dice, extra = random.Random(f"{api} {kind}"), f'extra_body = {{ x = "{"y" * 2_000}" }}'
    more = ('dialect = "plain"', extra, *A_MICRO_A_TOKEN)
    async with provider(lambda _: (400, "no"), kind, "claude" + "m" * 122, *more) as far:
        for _ in range(20):
            far.sizes.clear()
            with suppress(MalformedInput), pytest.raises(ActFailed) as caught:
                await far.ask(api, any_body(dice, api))
            assert caught.value.code is FaultCode.INVALID
            assert all(size <= far.route.ceiling.micro for size in far.sizes)
    assert len(far.bodies) >= 10


def reserved(far, api, body, agent="ann", room=Headroom(today=0)):  # noqa: B008 - it is frozen
    return far.router.route(agent, call_of(api, body)[1].prompt).within(room).tokens_in


async def test_reservation_covers_schemas_images_and_tool_references():
    bash = {"type": "bash_20250124", "name": "bash"}
    odd = {"name": "odd", "input_schema": {"type": "object", "x": [[]] * 20_000}}
    source = {"type": "base64", "media_type": "image/png", "data": PICTURE}
    found = [{"type": "tool_reference", "tool_name": "odd"}] * 3
    async with provider(lambda _: message(), "anthropic", "m", *A_MICRO_A_TOKEN) as far:

        def tokens(*content, **tool):
            turns = [{"role": "user", "content": list(content) or "hi"}]
            return reserved(far, "messages", {"messages": turns, "tools": [bash, odd | tool]})

        least = tokens()
        assert 80_000 + 2_048 + 1_024 < least < 84_000
        assert 0 < tokens({"type": "image", "source": source}) - least - TOKENS_AN_IMAGE < 300
        loaded = tokens({"type": "tool_result", "content": found}, defer_loading=True)
        assert 0 < loaded - least - 3 * 80_000 < 1_000
        shown = [{"role": "user", "content": [{"type": "image", "source": source}]}]
        await far.ask("messages", {"messages": shown, "max_tokens": 9})
        await far.ask("chat", {"messages": [HI | {"content": [image_url(PICTURE)]}]})
    assert min(far.sizes) > far.route.tokens_in


def image_url(data):
    return {"type": "image_url", "image_url": {"url": f"data:image/png;base64,{data}"}}


class Caching:
    """A provider that counts one token per four bytes, and caches the last request."""

    def __init__(self, answer, factor=1):
        self.answer, self.factor, self.cached, self.billed = answer, factor, 0, []

    def __call__(self, body):
        tokens = len(json.dumps(body["messages"])) // 4
        cached, self.cached = self.cached, tokens
        self.billed.append(self.factor * (cached * 0.5 + (tokens - cached) * 6.25 + 200 * 30))
        cost = {"cost": self.billed[-1] / 1e6} if self.factor > 1 else {}
        if self.answer is message:
            cache = {"cache_read_input_tokens": cached}
            cache["cache_creation_input_tokens"] = tokens - cached
            return message(input_tokens=0, output_tokens=200, **cache, **cost)
        details = {"cached_tokens": cached, "cache_write_tokens": tokens - cached}
        counts = {"prompt_tokens": tokens, "completion_tokens": 200}
        return completion(prompt_tokens_details=details, **counts, **cost)


async def spend_all(far, api):
    """Return each step's reservation, the total booked, and the reason for the final refusal."""
    policy, turns, ceilings, spent = SpendPolicy(Money.parse("5.00USD")), [], [], 0
    while True:
        text = f"{len(turns)} " + "word " * 1_800
        last = [{"type": "text", "text": text, "cache_control": {"type": "ephemeral"}}]
        body = {"messages": [*turns, HI | {"content": last}], "metadata": {"user_id": str(spent)}}
        room = Headroom(policy.daily.micro - spent, policy.daily.micro - spent)
        read = call_of(api, body)
        ceiling = far.router.route("ann", read[1].prompt).within(room).ceiling
        account = Account((Money(spent, "USD"),))
        if why := refusal(policy, account, Cost(ceiling, INFERENCE, ""), killed=False):
            return ceilings, spent, why[1]
        await far.send(*read, room)
        ceilings.append(ceiling.micro)
        spent += far.cost.micro
        turns += [HI | {"content": text}, {"role": "assistant", "content": "fine"}]


@pytest.mark.parametrize(
    ("api", "kind"), [("chat", "openai"), ("messages", "anthropic"), ("messages", "openai")]
)
@pytest.mark.job("extended")
async def test_a_long_cached_conversation_uses_most_of_its_budget(api, kind):
    script = Caching(message if kind == "anthropic" else completion)
    async with provider(script, kind, "m", *GPT) as far:
        ceilings, spent, why = await spend_all(far, api)
    assert 3_500_000 < sum(script.billed) <= spent <= 5_000_000
    assert ceilings[-1] > script.cached * 6.25  # the cache may have expired
    assert why.endswith(f"USD, and {Money(5_000_000 - spent, 'USD')} is left")


async def test_a_higher_price_is_booked_and_then_reserved():
    script = Caching(completion, factor=9)
    async with provider(script, "openai", "m", *GPT) as far:
        ceilings, spent, _ = await spend_all(far, "chat")
    assert sum(script.billed) <= spent <= min(sum(script.billed) + len(ceilings), 5_000_000)
    assert all(bill <= most for bill, most in zip(script.billed[1:], ceilings[1:], strict=True))
    assert far.router.states["it"].billing.percent in {900, 901}


@pytest.mark.parametrize(
    ("stated", "cost", "percent"),
    [
        ({"cost": 0.012}, "0.012USD", 400),
        ({"cost": 0.001}, "0.003USD", 100),
        ({"cost": 0.003001}, "0.003001USD", 100),
        ({"cost_in_usd_ticks": 60_000_000}, "0.006USD", 200),
        ({"cost": 0.003, "cost_details": {"upstream_inference_cost": 0.003}}, "0.003USD", 100),
        (
            {"cost": 0.0003, "is_byok": True, "cost_details": {"upstream_inference_cost": 0.006}},
            "0.0063USD",
            210,
        ),
        ({"cost": 0.09}, "0.09USD", 1_600),
        *(({"cost": odd}, "0.003USD", 100) for odd in (-1, "9", True, 1e300, [1], float("nan"))),
    ],
    ids=str,
)
async def test_provider_reported_cost_is_booked_if_higher(stated, cost, percent):
    said = completion(prompt_tokens=0, completion_tokens=100, **stated)
    async with provider(lambda _: said, "openai", "m", *GPT) as far:
        with suppress(ActFailed):  # a client cannot be sent NaN in JSON
            await far.ask("messages", {"messages": [HI]})
    assert (str(far.cost), far.router.states["it"].billing.percent) == (cost, percent)


@pytest.mark.parametrize(("currency", "factor"), [("USD", billing.PLAUSIBLE_FACTOR), ("EUR", 1)])
async def test_reported_cost_without_token_counts_is_capped_and_usd_only(currency, factor):
    prices = [price.replace("USD", currency) for price in GPT]
    async with provider(lambda _: completion(cost=900), "openai", "m", *prices) as far:
        await far.ask("chat", {"messages": [HI]})
    assert far.cost == Money(factor * far.route.ceiling.micro, currency)


@pytest.mark.parametrize(
    ("more", "costs", "tiers"),
    [
        ((), [7_500, 3_000, 3_000], ["auto", "default", "flex"]),
        (('extra_body = { service_tier = "priority" }',), [3_000] * 3, ["priority"] * 3),
    ],
)
async def test_default_service_tier_is_requested_after_costlier_tier_is_billed(more, costs, tiers):
    def project(body):
        tier = body["service_tier"].replace("auto", "priority")
        events = completion(prompt_tokens=0, completion_tokens=100)
        return [event | {"service_tier": tier} for event in events]

    async with provider(project, "openai", "m", *more, *GPT) as far:
        for tier, cost in zip(("auto", "auto", "flex"), costs, strict=True):
            await far.ask("chat", {"messages": [HI], "service_tier": tier})
            assert far.cost.micro == cost
    assert [body["service_tier"] for body in far.bodies] == tiers


LONG = HI | {"content": "x" * 50_000}
NEXT = [LONG, {"role": "assistant", "content": "fine"}, HI]


def counting(body):
    if "odd" in body:
        return 400, "no such field"
    return completion(prompt_tokens=100, completion_tokens=1)


async def test_token_count_is_reused_only_for_same_prefix_and_agent():
    tool = {"type": "function", "function": {"name": "add"}}
    first = LONG | {"content": [{"type": "text", "text": LONG["content"]}, image_url("AAAA")]}
    other = first | {"content": [first["content"][0], image_url("BBBB")]}
    for api_route in ((), ("pass_through = false",)):
        async with provider(counting, "openai", "m", *api_route, *A_MICRO_A_TOKEN) as far:
            await far.ask("chat", {"messages": [first]})
            body = {"messages": [first, *NEXT[1:]], "max_tokens": 7, "user": "u" * 3_000}
            assert reserved(far, "chat", body) < 4_000
            assert reserved(far, "chat", body, "bob") > 100_000
            assert reserved(far, "chat", body | {"tools": [tool]}) > 100_000
            assert reserved(far, "chat", {"messages": [other, *NEXT[1:]]}) > 100_000
            assert reserved(far, "chat", {"messages": [HI, first]}) > 100_000
            assert reserved(far, "chat", {"messages": [first, LONG]}) > 50_000


async def test_token_count_of_original_request_does_not_cover_translation():
    """The provider may have ignored a field that the translation turns into text."""
    refused = {"messages": [*NEXT[:2], HI | {"odd": 1}]}

    def script(body):
        return counting(body["messages"][-1])

    async with provider(script, "openai", "m", *A_MICRO_A_TOKEN) as far:
        await far.ask("chat", {"messages": [LONG]})
        with pytest.raises(ActFailed, match="than was reserved; try again") as caught:
            await far.ask("chat", refused, Headroom(100_000, 100_000))
        assert (caught.value.code, len(far.bodies)) == (FaultCode.UNAVAILABLE, 2)
        await far.ask("chat", refused, Headroom(100_000, 100_000))
    async with provider(script, "openai", "m", *A_MICRO_A_TOKEN) as far:
        await far.ask("chat", {"messages": [LONG]})
        await far.ask("chat", refused)  # a large budget reserves for both forms
        assert far.route.tokens_in > 50_000


async def test_request_larger_than_reservation_is_not_sent():
    async with provider(counting, "openai", "m", *A_MICRO_A_TOKEN) as far:
        prompt = replace(call_of("chat", {"messages": [LONG]})[1].prompt, original=None)
        prompt = replace(prompt, counted_size=RequestSize(9))
        with pytest.raises(ActFailed, match="than was reserved"):
            await far.router.prompt(
                "ann", far.router.route("ann", prompt), prompt, stop_reason=lambda: None
            )
    assert not far.bodies


async def test_request_is_not_sent_if_price_rose_since_reservation():
    body, said = {"messages": [HI]}, completion(prompt_tokens=10, completion_tokens=1, cost=0.00009)
    async with provider(lambda _: said, "openai", "m", *A_MICRO_A_TOKEN) as far:
        _, call = call_of("chat", body)
        context = SimpleNamespace(
            reserved=far.router.route("ann", call.prompt).ceiling,
            agent=AgentSpec("ann", ""),
            task=SimpleNamespace(agent="ann"),
            ports=SimpleNamespace(models=far.router, conversations=None, run_terms=None),
            paying=nullcontext,
            wait_with_clock_paused=lambda work: work,
            still_wanted=lambda: None,
            still_paying=lambda: None,
            late_settlement=lambda: None,
        )
        await call.perform(context, "it")  # the response reports nine times the price
        with pytest.raises(ActFailed, match="now costs more than was reserved"):
            await call.perform(context, "it")
    assert len(far.bodies) == 1


def test_only_latest_token_counts_are_cached():
    counted = CountedPrompts()
    sizes = [RequestSize(99, ((b"%d" % at, 50),)) for at in range(billing.COUNTS_MAX + 1)]
    for size in (*sizes[:-1], sizes[0], sizes[-1]):
        counted.note("plain", size, 20)
    assert [counted.excess("plain", size) for size in sizes[:3]] == [30, 0, 30]
    counted.note("plain", sizes[0], 70)
    assert counted.excess("plain", sizes[0]) == 0


@pytest.mark.parametrize(
    ("geo", "settings", "cost"),
    [
        ("us", (), 110),
        ("global", (), 100),
        ("not_available", (), 100),
        ("us", ('extra_body = { inference_geo = "us" }',), 100),
    ],
)
async def test_default_region_surcharge_is_booked_and_then_reserved(geo, settings, cost):
    events = message(input_tokens=0, output_tokens=100, inference_geo=geo)
    prices = ('price_in = "0.00USD"', 'price_out = "1.00USD"')
    async with provider(lambda _: events, "anthropic", "m", *prices, *settings) as far:
        for _ in range(2):
            await far.ask("messages", {"messages": [HI], "max_tokens": 100})
            assert far.cost.micro == cost
    assert far.route.ceiling.micro == cost
