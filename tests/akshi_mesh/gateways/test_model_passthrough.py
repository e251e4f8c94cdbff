"""Requests from the official clients pass through a node to strict mock providers."""

import json
import urllib.error
import urllib.request
from contextlib import ExitStack
from dataclasses import dataclass
from unittest.mock import patch

import anthropic
import openai
import pytest

from sandbox.models.protocol import LONG_BODY_BYTES_MAX
from tests import strict_providers as strict
from tests.attacks.jail_helpers import SYSTEM_PYTHON
from tests.promises import world
from tests.sandbox.runtimes.native_world import needs_jail

pytestmark = pytest.mark.slow("extended")

KEY = "sk-test-7Qf3Lm9Zx2Vb8Nc4Kd6Hs1Jw5Tg0Ry"
PRICES = ('price_in = "1.00USD"', 'price_out = "10.00USD"', 'api_key = "${MODEL_KEY}"')
MARK = {"cache_control": {"type": "ephemeral"}}
NEW = {"novel_setting": {"depth": 3}}
SKY = [{"role": "user", "content": "Sky?"}]
ORDERED = {"type": "object", "properties": {"zone": {}, "city": {}, "url": {}}}
AGENT = """
import json, sys, urllib.request
for line in json.loads(sys.stdin.read()):
    path, body = line
    request = urllib.request.Request("http://akshi.internal/v1/" + path, json.dumps(body).encode())
    with urllib.request.urlopen(request) as answer:
        print(answer.headers["akshi-max-tokens"], answer.read().count(b'"novelty"') > 0)
"""


@dataclass
class Passing:
    node: object
    providers: strict.Providers
    ending: ExitStack

    def clients(self, name, spend="90.00USD/day"):
        made = self.node.must("client", "add", name, *ALLOWED, "--budget", spend, "--json").objects[
            0
        ]
        url, more = (
            made["mcp_url"].removesuffix("/mcp"),
            {"api_key": made["token"], "max_retries": 0},
        )
        pair = (
            openai.OpenAI(base_url=f"{url}/v1", **more),
            anthropic.Anthropic(base_url=url, **more),
        )
        return [self.ending.enter_context(client.with_options(timeout=120)) for client in pair]

    def changes(self, sent):
        """Return the fields that differ between what the client sent and the provider received."""
        got = self.providers.bodies[-1]
        return {
            key: got.get(key)
            for key in got.keys() | sent.keys()
            if json.dumps(got.get(key)) != json.dumps(sent.get(key))  # including key order
        }

    def paid(self, name):
        paid = self.node.must("spend", "payments", "--json").objects
        return sorted(payment["amount"] for payment in paid if payment["agent"] == f"client.{name}")


ROUTES = {
    "claude": ("anthropic", "claude-sonnet-5"),
    "haiku": ("anthropic", "claude-haiku-3"),
    "gpt": ("openai", "gpt-5.6"),
    "router": ("openrouter", "google/gemini-3-flash-preview"),
    "closed": ("xai", "grok-4", "pass_through = false"),
    "capped": ("anthropic", "claude-sonnet-5", "max_tokens = 2000"),
}
ALLOWED = [word for name in ROUTES for word in ("--allow", f"inference:{name}")]


@pytest.fixture(scope="module")
def passing():
    with ExitStack() as ending:
        providers = ending.enter_context(strict.serving_providers(KEY))
        parent = ending.enter_context(world.directory())
        ending.enter_context(patch.dict("os.environ", MODEL_KEY=KEY))
        (folder := parent / "program").mkdir()
        (folder / "agent.py").write_text(AGENT)
        config = '[clients]\nport = 0\n[router]\ndefault_route = "capped"\n'
        config += "".join(
            providers.route(name, *settings, *PRICES) for name, settings in ROUTES.items()
        )
        if not needs_jail.args[0]:
            config += f'[[agents]]\nname = "native"\ntier = 2\nsource = "{folder}"\n'
            config += f'command = ["{SYSTEM_PYTHON}", "agent.py"]\n'
            config += 'capabilities.inference = true\nspend.daily = "5.00USD"\n'
        node = world.node(parent, "ada", config)
        ending.enter_context(world.running(node))
        yield Passing(node, providers, ending)


@pytest.fixture(scope="module")
def clients(passing):
    return passing.clients("program")


@pytest.mark.parametrize("is_streamed", [False, True])
def test_messages_api_passes_through_in_both_directions(passing, clients, is_streamed):
    sent = {
        "model": "claude",
        "max_tokens": 32_000,
        "system": [{"type": "text", "text": "Be short.", **MARK}],
        "tools": [{"name": "weather", "input_schema": ORDERED, **MARK}],
        "messages": [
            {"role": "user", "content": [{"type": "text", "text": "Oslo?", **MARK, **NEW}]}
        ],
        "metadata": {"user_id": "ann"},
    }
    betas = {"anthropic-beta": "interleaved-thinking-2025-05-14,mcp-client-2025-11-20"}

    def ask():
        more = {"extra_body": NEW, "extra_headers": betas}
        if not is_streamed:
            return clients[1].messages.create(**sent, **more)
        with clients[1].messages.stream(**sent, **more) as stream:
            return stream.get_final_message()

    said = ask()
    assert passing.changes(sent | NEW) == {"model": "claude-sonnet-5", "stream": True}
    assert passing.providers.last_headers["anthropic-beta"] == "interleaved-thinking-2025-05-14"
    thought, call = said.content
    assert (thought.signature, call.input) == (strict.SEAL, {"city": "Oslo"})
    assert (said.model, said.novelty) == ("claude", strict.NOVEL["novelty"])
    assert (said.usage.cache_read_input_tokens, said.usage.output_tokens) == (960, 320)
    result = {"type": "tool_result", "tool_use_id": call.id, "content": "sunny"}
    sent["messages"] += [
        {"role": "assistant", "content": said.content},
        {"role": "user", "content": [result]},
    ]
    assert ask().content[-1].text == "It is sunny"


@pytest.mark.parametrize("is_streamed", [False, True])
def test_chat_completions_pass_through_in_both_directions(passing, clients, is_streamed):
    sent = {"model": "gpt", "messages": SKY, "max_completion_tokens": 32_000, "seed": 7}
    sent |= {"logit_bias": {"50256": -100}, "prompt_cache_key": "one", "verbosity": "low"}
    if is_streamed:
        with clients[0].chat.completions.stream(**sent, extra_body=NEW) as stream:
            said = stream.get_final_completion()
    else:
        said = clients[0].chat.completions.create(**sent, extra_body=NEW)
        assert (said.usage.completion_tokens_details.reasoning_tokens, said.cost) == (
            300,
            "0.0042USD",
        )
    usage = {"stream_options": {"include_usage": True}}
    assert passing.changes(sent | NEW) == {"model": "gpt-5.6", "stream": True, **usage}
    assert (said.choices[0].message.content, said.model) == (strict.TEXT, "gpt")
    assert said.novelty == strict.NOVEL["novelty"]


@pytest.mark.parametrize("is_streamed", [False, True])
def test_responses_api_passes_through_without_provider_search_tools(passing, clients, is_streamed):
    own = [{"type": "function", "name": "weather", "parameters": ORDERED}]
    added = {"type": "additional_tools", "role": "developer", "tools": own}
    search = [{"type": "web_search"}, {"type": "tool_search"}]
    sent = {"model": "gpt", "top_logprobs": 2, "include": ["reasoning.encrypted_content"]}
    sent |= {"tools": own + search, "input": [added | {"tools": search + own}, *SKY]}
    said = clients[0].responses.create(**sent, stream=is_streamed, extra_body=NEW)
    said = list(said)[-1].response if is_streamed else said
    assert passing.changes(sent | NEW) == {
        **{"model": "gpt-5.6", "stream": True, "store": False, "max_output_tokens": 32_768},
        **{"tools": own, "input": [added, *SKY]},
    }
    assert (said.output[0].encrypted_content, said.output[1].name) == (strict.SEAL, "weather")
    assert (said.model, said.novelty) == ("gpt", strict.NOVEL["novelty"])


def test_thousands_of_messages_and_8_mib_pass(passing, clients):
    turn = [{"role": "assistant", "content": "x" * 4_096}, {"role": "user", "content": "y" * 4_096}]
    sent = {"model": "claude", "max_tokens": 50, "messages": [*SKY, *turn * 1_024]}
    assert clients[1].messages.create(**sent).content[-1].text == strict.TEXT
    assert passing.changes(sent).keys() == {"model", "stream"}


def test_context_length_error_is_relayed_from_provider(clients):
    long = [{"role": "user", "content": "too long"}]
    with pytest.raises(anthropic.BadRequestError) as caught:
        clients[1].messages.create(model="claude", max_tokens=5_000, messages=long)
    assert caught.value.body["error"]["message"] == strict.TOO_LONG
    with pytest.raises(openai.BadRequestError, match="maximum context length is 8192") as caught:
        clients[0].chat.completions.create(model="gpt", messages=long, stream=True)
    assert caught.value.code == "context_length_exceeded"


@pytest.mark.parametrize(("model", "limit"), [("capped", 2_000), ("haiku", 8_192)])
@pytest.mark.parametrize("stream", [False, True])
def test_lowered_max_tokens_is_reported_in_header(passing, clients, model, limit, stream):
    create = clients[1].messages.with_raw_response.create
    raw = create(model=model, max_tokens=32_000, messages=SKY, stream=stream)
    raw.http_response.read()
    assert (
        int(raw.headers["akshi-max-tokens"]) == passing.providers.bodies[-1]["max_tokens"] == limit
    )


@pytest.mark.job("processes")
def test_small_budget_lowers_max_tokens_and_is_enforced(passing):
    _, claude = passing.clients("poor", "0.02USD/day")
    claude.messages.create(model="claude", max_tokens=32_000, messages=SKY)
    assert 1_900 < passing.providers.bodies[-1]["max_tokens"] < 2_000
    long = "x" * 20_000
    claude.messages.create(model="claude", max_tokens=9, messages=SKY, extra_body={"x": long})
    assert "x" not in passing.providers.bodies[-1]
    with pytest.raises(anthropic.APIStatusError, match="budget_exceeded"):
        claude.messages.create(model="claude", max_tokens=9, messages=SKY, system=long)


@pytest.mark.parametrize(("model", "spend"), [("capped", "0.032"), ("claude", "0.052")])
def test_cache_markers_are_dropped_when_budget_is_tight(passing, model, spend):
    """Markers make input 25% more expensive. Release 0.2 set none, and dropped a client's."""
    gpt, claude = passing.clients(f"tight-{model}", f"{spend}USD/day")
    rules = "x" * 10_000
    if model == "claude":
        system = [{"type": "text", "text": rules, **MARK}]
        claude.messages.create(model=model, max_tokens=4_096, system=system, messages=SKY)
    else:
        messages = [{"role": "system", "content": rules}, *SKY]
        gpt.chat.completions.create(model=model, messages=messages)
    got = passing.providers.bodies[-1]
    assert got["max_tokens"] == {"capped": 2_000, "claude": 4_096}[model]
    assert "cache_control" not in json.dumps(got)


def test_writes_to_the_cache_are_booked_by_their_lifetime(passing):
    _, claude = passing.clients("cached")
    for ttl in ("5m", "1h"):
        first = {
            "type": "text",
            "text": "first",
            "cache_control": {"type": "ephemeral", "ttl": ttl},
        }
        claude.messages.create(
            model="claude", max_tokens=999, messages=[{**SKY[0], "content": [first]}]
        )
    assert passing.paid("cached") == ["0.00444USD", "0.00516USD"]


def test_requests_that_need_workarounds_still_succeed(passing, clients):
    create, weather = clients[0].chat.completions.create, {"name": "weather", "parameters": ORDERED}
    said = create(model="gpt", messages=SKY, max_tokens=500, temperature=0)
    assert said.choices[0].message.content == strict.TEXT
    for model in ("gpt", "router"):  # one needs /responses for tools; one needs its state back
        asked = {"model": model, "tools": [{"type": "function", "function": weather}]}
        calls = create(messages=SKY, **asked).choices[0].message.tool_calls
        result = {"role": "tool", "tool_call_id": calls[0].id, "content": "sunny"}
        said = create(messages=[*SKY, {"role": "assistant", "tool_calls": calls}, result], **asked)
        assert said.choices[0].message.content == "It is sunny"


def test_route_can_disable_pass_through(passing, clients):
    clients[0].chat.completions.create(model="closed", messages=SKY, seed=7, extra_body=NEW)
    assert not passing.providers.bodies[-1].keys() & {"seed", *NEW}


def test_a_translated_conversation_uses_the_cache_of_claude(passing, clients):
    turns = [*SKY, {"role": "assistant", "content": "Blue."}] * 2
    clients[0].chat.completions.create(model="claude", messages=SKY)
    assert "cache_control" not in json.dumps(passing.providers.bodies[-1])
    clients[0].chat.completions.create(model="claude", messages=turns + SKY)
    marked = [
        "cache_control" in json.dumps(message)
        for message in passing.providers.bodies[-1]["messages"]
    ]
    assert marked == [False, False, True, False, True]


@pytest.mark.job("processes")
def test_secret_is_blocked_in_every_field_and_header(passing):
    chat, claude = passing.clients("sly")
    count = len(passing.providers.bodies)
    for hidden in ({"novel": [{"deep": KEY}]}, {"metadata": {KEY: "in a name"}}):
        with pytest.raises(openai.PermissionDeniedError, match="contains the secret"):
            chat.chat.completions.create(model="gpt", messages=SKY, extra_body=hidden)
    header = {"anthropic-beta": KEY}
    with pytest.raises(anthropic.PermissionDeniedError, match="contains the secret"):
        claude.messages.create(model="claude", max_tokens=9, messages=SKY, extra_headers=header)
    assert len(passing.providers.bodies) == count


def test_costly_fields_are_dropped_and_listed_in_header(passing, clients):
    costly = {"service_tier": "priority", "best_of": 20, "Max_Tokens": 10**6}
    create = clients[0].chat.completions.with_raw_response.create
    raw = create(model="gpt", messages=SKY, extra_body=costly)
    assert set(raw.headers["akshi-left-out"].split(", ")) == costly.keys()
    assert not passing.providers.bodies[-1].keys() & costly.keys()


@needs_jail
def test_native_agent_requests_pass_through(passing):
    bodies = {
        "messages": {"model": "any-claude", "max_tokens": 32_000, "messages": SKY},
        "chat/completions": {"model": "gpt", "messages": SKY},
        "responses": {"model": "gpt", "input": "Sky?"},
    }
    asked = [
        (path, body | NEW | {"stream": s}) for path, body in bodies.items() for s in (False, True)
    ]
    said = passing.node.must("task", "send", "self/native", json.dumps(asked))
    assert said.out.split() == ["2000", "True"] * 2 + ["None", "True"] * 4
    assert all(body.items() >= NEW.items() for body in passing.providers.bodies[-6:])


def test_oversized_body_gets_error_that_names_limit(clients):
    """This client only reads the response after it has sent the whole body."""
    program = clients[0]
    headers = {"authorization": f"Bearer {program.api_key}"}
    request = urllib.request.Request(
        f"{program.base_url}chat/completions", bytes(60 << 20), headers
    )
    with pytest.raises(urllib.error.HTTPError) as caught:
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request)
    with caught.value as answer:
        assert (answer.status, str(LONG_BODY_BYTES_MAX) in answer.read().decode()) == (400, True)
