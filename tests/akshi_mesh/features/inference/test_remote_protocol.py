"""The messages of remote models, and a borrower whose lender is silent or sends nonsense."""

import json
import random
from contextlib import suppress
from dataclasses import replace

import pytest
import trio

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.features.inference.config import RouteConfig
from akshi_mesh.features.inference.remote import wire
from akshi_mesh.features.inference.remote.offers import covers_price, describe, propose_borrowed
from akshi_mesh.features.inference.remote.requests import read_request, write_request
from akshi_mesh.features.inference.router import Router
from akshi_mesh.features.inference.routes import RouterSpec
from sandbox.capabilities.inference.parsing import read_prompt
from sandbox.capabilities.inference.route import Price, Route
from sandbox.errors import ActFailed, FaultCode, MalformedInput
from sandbox.models.traits import ModelTraits
from sandbox.rules.budget import Money
from tests.akshi_mesh.http.world import NoSecrets

DOLLAR = Money.parse("1USD")
ROUTE = Route("far", "big", "node:server", is_local=False, max_tokens=9)
CALL = {"id": "c", "name": "add", "arguments": {"a": 1}, "extra_content": {"signature": "s"}}
CHAT = {
    "messages": [
        {"role": "user", "content": "hi", "images": [{"raw": "AAAA", "mediaType": "image/png"}]},
        {"role": "assistant", "tool_calls": [CALL], "reasoning_content": "r", "extra_content": {}},
        {"role": "tool", "tool_call_id": "c", "content": "2"},
    ],
    "tools": [{"name": "add", "description": "Add.", "inputSchema": {"type": "object"}}],
    "tool_choice": {"name": "add"},
    "parallel_tool_calls": False,
    "temperature": 0,
    "stop": ["."],
    "schema": {"type": "string"},
    "strict": False,
    "reasoning_effort": "low",
    "max_tokens": 9,
}
ANSWER = {
    "text": "hi",
    "finish": "stop",
    "usage": {"tokens_in": 1, "tokens_out": 2},
    "cost": "0.000003USD",
    "tool_calls": [CALL | {"arguments": "{}"}],
    "reasoning_content": "r",
    "extra_content": {"state": 1},
    "max_tokens": 5,
}
ERROR = {"fault": "invalid", "message": "no", "status": 400, "code": "", "param": ""}


class ScriptedLender(trio.abc.ReceiveStream):
    """A stream that delivers `messages`, and then stays silent."""

    def __init__(self, *messages):
        self.chunks = [wire.pack_message(json.dumps(message)) for message in messages]
        self.received = b""
        config = RouteConfig(
            "far", "openai", "big", node="server", price_in=DOLLAR, price_out=DOLLAR
        )
        self.router = Router(RouterSpec((config.spec(),), "far"), NoSecrets())
        self.router.open_stream = self.open

    async def open(self, *_):
        return self

    async def receive_some(self, max_bytes=None):
        return self.chunks.pop(0) if self.chunks else await trio.sleep_forever()

    async def send_all(self, data):
        self.received += data

    async def aclose(self):
        pass

    async def ask(self):
        prompt = read_prompt(CHAT)
        self.route = self.router.route("ann", prompt)
        return await self.router.prompt("ann", self.route, prompt, stop_reason=lambda: None)


def mutate(value, dice):
    """Return `value` with one of its parts replaced by an arbitrary JSON value."""
    if not value or not isinstance(value, dict | list) or dice.random() < 0.1:
        return dice.choice([None, True, -1, 1e999, "", "x\ud800", [], [[]], {}, {"a": [1e999]}])
    changed = value.copy()
    key = dice.choice(list(value) if isinstance(value, dict) else range(len(value)))
    changed[key] = mutate(value[key], dice)
    return changed


@pytest.mark.parametrize(
    "table",
    [
        CHAT,
        {"embed": ["a"], "dimensions": 2},
        {"prompt": "a", "json_object": True, "max_tokens": 9},
    ],
)
def test_prompt_reaches_the_lender_unchanged(table):
    prompt = read_prompt(table)
    route = replace(ROUTE, restrictions={"inference_geo": "us"})
    request = json.loads(json.dumps(write_request(prompt, None, route, effort=None)))
    received, _ = read_request(request, model="big", id="1", created_s=1)
    assert read_prompt(received) == replace(prompt, model="big")
    assert received.original.restrictions == route.restrictions


def test_any_request_is_rejected_or_goes_to_the_permitted_model():
    dice = random.Random(0)
    body = {"model": "private", "messages": [{"role": "user", "content": "hi"}], "max_tokens": 9}
    translated = {"prompt": body, "restrictions": {"provider": {"only": ["a"]}}}
    passed = {"api": "messages", "body": body, "headers": {"anthropic-beta": "x"}}
    models = set()
    for valid in [translated, passed] * 200:
        if isinstance(request := mutate(valid, dice), dict):
            with suppress(MalformedInput):
                models.add(read_request(request, model="big", id="1", created_s=1)[0]["model"])
    assert models == {"big"}


async def test_answer_reaches_the_agent_unchanged(autojump_clock):
    answer = await ScriptedLender({}, {"text": "h"}, {}, {"answer": ANSWER}).ask()
    assert json.loads(answer.json) == ANSWER | {"model": "far"}


async def test_any_response_yields_an_answer_or_a_fault(autojump_clock):
    dice = random.Random(0)
    outcomes = set()
    for valid in [{"answer": ANSWER}, {"error": ERROR, "retry_after_s": 1}] * 200:
        try:
            outcomes.add(
                json.loads((await ScriptedLender({}, mutate(valid, dice)).ask()).json)["model"]
            )
        except ActFailed as failure:
            assert failure.why.isprintable()  # noqa: PT017 - a failure is one of the valid outcomes
            outcomes.add(failure.code)
    assert outcomes == {"far", FaultCode.UNKNOWN, FaultCode.INVALID, FaultCode.UNAVAILABLE}


async def test_oversized_message_is_not_buffered(autojump_clock):
    lender = ScriptedLender({})
    lender.chunks.append(b"\xff" * 4)
    with pytest.raises(ActFailed, match="a message exceeds"):
        await lender.ask()


async def test_stated_cost_is_capped(autojump_clock):
    lender = ScriptedLender({}, {"answer": ANSWER | {"cost": "1000USD"}})
    assert (await lender.ask()).cost.micro == 16 * lender.route.ceiling.micro


async def test_silent_lender_is_unavailable_and_gets_no_paid_prompt(autojump_clock):
    lender = ScriptedLender()
    with pytest.raises(ActFailed, match="offline") as raised, trio.fail_after(10):
        await lender.ask()
    assert (raised.value.code, lender.received) == (FaultCode.UNAVAILABLE, b"")


async def test_lender_cannot_choose_an_address_or_a_key(autojump_clock):
    offered = {"provider": "openai", "base_url": "http://x", "api_key": "${KEY}", "local": True}
    lender = ScriptedLender({}, {"models": ["big"], "route": offered | {"node": "other"}})
    proposed = await propose_borrowed(
        lender.open, "server", "big", name=None, settings={}, names=()
    )
    assert proposed.route == {"name": "big", "node": "server", "model": "big", "provider": "openai"}


async def test_context_window_comes_from_the_lender(autojump_clock):
    traits = ModelTraits(40_000, 2_000, takes_images=True)
    info = describe(RouteConfig("big", "ollama", "m").spec(), traits)
    assert (
        await ScriptedLender({}, {"models": ["big"], **info}).router.traits("ann", "far") == traits
    )


@pytest.mark.parametrize(
    "prices", [None, [], ["1USD"], ["1USD", "0.99USD"], ["1EUR", "1EUR"], [1, {}]]
)
def test_lower_or_malformed_prices_do_not_cover_the_lenders(prices):
    assert not covers_price(prices, Price(DOLLAR, DOLLAR))


async def test_lender_cannot_opt_in_to_receiving_documents(autojump_clock):
    lender = ScriptedLender({}, {"models": ["big"], "route": {"vectors": True}})
    with pytest.raises(BadRequest, match="embedding model"):
        await propose_borrowed(lender.open, "server", "big", name=None, settings={}, names=())
