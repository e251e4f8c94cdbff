"""Strict mocks of each provider, through the helper process or the node's own decoder.

All tests share one router in a background thread, because its helper process takes seconds to
start.
"""

import base64
import json
import os
import signal
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any, Literal

import pytest
import trio

from akshi_mesh.features.inference import side_process
from akshi_mesh.features.inference.router import Router
from sandbox.capabilities.inference.ask_model import on_text
from sandbox.capabilities.inference.parsing import read_prompt
from sandbox.errors import ActFailed, FaultCode, ModelRefused, ProviderRefusal, first_of
from sandbox.pacing import alarm
from sandbox.runtimes.native import side_program
from sandbox.runtimes.native.program import NativeJail
from tests import strict_providers as strict
from tests.akshi_mesh.features.inference.routers import KEY, USAGE, delta, stream
from tests.akshi_mesh.features.inference.routes import route_at, spec_of
from tests.akshi_mesh.features.inference.side_loop import loop_with_side_process
from tests.akshi_mesh.http.world import NoSecrets, OneSecret, answer, saying, serving
from tests.promises.world import children, proc_status, wait_until
from tests.sandbox.sdk_guest import guest as guest  # noqa: PLC0414 - a fixture

pytestmark = pytest.mark.slow("extended", first=True)

ALL = [
    ("openai", "gpt-4.1"),
    ("openai", "gpt-6-astra"),
    ("azure", "production"),
    ("anthropic", "claude-opus-5-5"),
    ("gemini", "gemini-3-flash-preview"),
    ("xai", "grok-4"),
    ("openrouter", "google/gemini-3-flash-preview"),
    ("deepseek", "deepseek-reasoner"),
    ("ollama", "qwen3"),
]
PRICES = ('price_in = "10.00USD"', 'price_out = "20.00USD"', 'price_cached = "1.00USD"')
SKY = {"prompt": "Sky?"}


class Models:
    """Sends prompts to one route at a time."""

    def __init__(self, side, providers, token):
        self.side, self.providers, self._token = side, providers, token

    def run(self, function, *arguments):
        return trio.from_thread.run(function, *arguments, trio_token=self._token)

    def router(self, text, secrets=None):
        router = Router(spec_of(text), secrets or NoSecrets())
        router.side = self.side
        return router

    def of(self, provider, model, *more):
        return self.router(self.providers.route("it", provider, model, *more))

    def ask(self, router, table, **more):
        return self.run(partial(ask, router, table, **more))

    def refusal(self, router, table):
        with pytest.raises(ModelRefused) as caught:
            self.ask(router, table)
        return caught.value

    def problem(self, case, router_for):
        async def asking(provider, model, table):
            try:
                return await ask(router_for(provider, model), table)
            except ActFailed as failure:
                return {"error": failure.why}

        return self.run(strict.problem_of, case, asking)

    @property
    def body(self):
        return self.providers.bodies[-1]


async def ask(router, table, *, pieces=None, allowed=lambda: None):
    prompt = read_prompt(table)
    on_text.set(None if pieces is None else pieces.append)
    said = await router.prompt("ann", router.route("ann", prompt), prompt, stop_reason=allowed)
    return json.loads(said.json)


@pytest.fixture(scope="module")
def models():
    with strict.serving_providers() as providers, loop_with_side_process() as (side, token):
        yield Models(side, providers, token)


@pytest.mark.parametrize("case", strict.CASES)
def test_strict_provider_case_passes(models, case):
    assert models.problem(case, models.of) is None


@pytest.mark.parametrize("case", [name for name in strict.CASES if name != "GPT 429"])
def test_strict_provider_case_passes_with_protocol_only_route(models, case):
    """Earlier releases wrote such routes, and users write them for gateways."""

    def router_for(provider, model):
        protocol = provider if provider in {"anthropic", "ollama"} else "openai"
        routers.append(models.router(route_at(models.providers.url(provider), protocol, model)))
        return routers[-1]

    routers = []
    assert models.problem(case, router_for) is None
    assert not any(router.states["it"].workarounds for router in routers)


@pytest.mark.parametrize(("provider", "model"), [*ALL, ("kimi", "kimi-k3")])
def test_schema_keeps_its_choices_unless_the_provider_refuses_them(models, guest, provider, model):
    def rate(stars: Literal[1, 2], mood: Literal["", "glad"], details: Any):
        pass

    schema = import_module("akshi_assistant").tool_of(rate).schema
    tools = [{"name": "rate", "description": "Rate it.", "inputSchema": schema}]
    if provider == "kimi":
        router = models.router(route_at(models.providers.url(provider), "openai", model))
    else:
        router = models.of(provider, model)
    for table in ({"tools": tools}, {"schema": schema}):
        models.ask(router, SKY | table)
        sent = json.dumps(models.body).replace(" ", "")
        assert ("[1,2]" in sent, "oneof1,2" in sent) == ("gemini" not in model, "gemini" in model)


@pytest.mark.parametrize(("provider", "model"), ALL)
def test_tools_over_several_turns_keep_the_reasoning(models, provider, model):
    router = models.of(provider, model)
    messages = [
        {"role": "user", "content": 'call weather {"city": "A"}\ncall weather {"city": "B"}'}
    ]
    cities = []
    while (said := models.ask(router, {"messages": messages, **strict.TOOLS}))["tool_calls"]:
        (call,) = said["tool_calls"]
        call["arguments"] = json.loads(call["arguments"])
        cities.append(call["arguments"]["city"])
        state = {key: said[key] for key in said.keys() & {"reasoning_content", "extra_content"}}
        messages.append({"role": "assistant", "tool_calls": [call], **state})
        messages.append({"role": "tool", "tool_call_id": call["id"], "content": "sunny"})
    assert (cities, said["text"]) == (["A", "B"], "It is sunny")
    assert models.body["model"] == model


@pytest.mark.parametrize(("provider", "model"), [*ALL, ("openai", "gpt-5.5-pro")])
def test_photo_of_five_megabytes_arrives(models, provider, model):
    photo = {"raw": base64.b64encode(b"\xff" * 5_000_000).decode(), "mediaType": "image/jpeg"}
    small = {"raw": base64.b64encode(bytes(60)).decode(), "mediaType": "image/png"}
    message = {"role": "user", "content": "What?", "images": [photo, small]}
    said = models.ask(models.of(provider, model), {"messages": [message]})
    assert said["text"] == "5000060 bytes"
    models.providers.bodies.clear()


@pytest.mark.parametrize(("provider", "model"), ALL)
def test_text_is_streamed_and_all_tokens_are_booked(models, provider, model):
    pieces = []
    said = models.ask(models.of(provider, model, *PRICES), SKY, pieces=pieces)
    assert "".join(pieces) == said["text"] == strict.TEXT
    # 40 uncached tokens, 960 cached, and 320 including reasoning. Ollama reports no cache.
    assert said["cost"] == ("0.0164USD" if provider == "ollama" else "0.00776USD")


@pytest.mark.parametrize(("provider", "model"), ALL)
@pytest.mark.parametrize("form", [{"schema": strict.DAYS}, {"json_object": True}])
def test_structured_output_works_with_each_provider(models, provider, model, form):
    said = models.ask(models.of(provider, model), {"prompt": "As JSON?", **form})
    assert json.loads(said["text"]) == {"days": 3}
    if "json_object" in form and provider != "anthropic":
        wanted = models.body.get("response_format") or models.body["format"]
        assert wanted in ({"type": "json_object"}, "json")


@pytest.mark.parametrize(("provider", "model"), [*ALL, ("anthropic", "claude-haiku-4-5")])
def test_strict_tools_and_reasoning_effort_reach_provider(models, provider, model):
    tool = {**strict.TOOLS["tools"][0], "strict": True}
    wishes = {"tools": [tool], "parallel_tool_calls": False, "reasoning_effort": "low"}
    models.ask(models.of(provider, model), {"prompt": "Oslo?", **wishes})
    sent = json.dumps(models.body)
    assert '"strict": true' in sent
    assert '"low"' in sent or '"budget_tokens": 1024' in sent
    is_single = (
        '"parallel_tool_calls": false' in sent or '"disable_parallel_tool_use": true' in sent
    )
    assert is_single or provider == "ollama"  # there the node keeps only the first call


@pytest.mark.parametrize(
    ("model", "wish", "param"),
    [
        ("claude-3-haiku", {"tools": [{**strict.TOOLS["tools"][0], "strict": True}]}, "strict"),
        ("claude-sonnet-5", {"schema": strict.ANY_KEYS, "strict": True}, "strict"),
        ("claude-haiku-4-5", {"reasoning_effort": "high", "max_tokens": 99}, "reasoning_effort"),
    ],
)
def test_unsupported_parameter_is_rejected_by_name(models, model, wish, param):
    before = len(models.providers.bodies)
    refused = models.refusal(models.of("anthropic", model), SKY | wish)
    assert (refused.code, refused.provider.param) == (FaultCode.INVALID, param)
    assert param in refused.why
    assert len(models.providers.bodies) == before


@pytest.mark.parametrize(
    ("provider", "model", "more"),
    [
        ("openai", "gpt-7", ()),
        ("openai", "gpt-6.4-sol", ()),
        ("anthropic", "claude-opus-6-5-5", ()),
        ("azure", "production", ('like = "gpt-5.6"',)),
    ],
)
def test_unknown_model_inherits_rules_of_similar_model(models, provider, model, more):
    before = len(models.providers.bodies)
    table = {"prompt": "Oslo?", "temperature": 0, **strict.FORCED}
    assert models.ask(models.of(provider, model, *more), table)["tool_calls"]
    assert [body["model"] for body in models.providers.bodies[before:]] == [model]
    assert models.body.get("store") is (None if provider == "anthropic" else False)


@pytest.mark.parametrize(
    ("provider", "model", "table", "workarounds"),
    [
        ("openai", "gpt-6-luna", {"stop": [" END"]}, {"max_tokens", "temperature", "stop"}),
        ("azure", "production", {}, {"temperature"}),
        ("azure", "production", strict.TOOLS, {"temperature", "responses"}),
    ],
)
def test_rejected_parameter_workaround_is_remembered(models, provider, model, table, workarounds):
    more = ['dialect = "plain"'] if provider == "openai" else []
    router = models.router(route_at(models.providers.url(provider), provider, model, *more))
    counts, pieces = [], []
    for _ in range(2):
        before = len(models.providers.bodies)
        said = models.ask(router, SKY | {"temperature": 0, **table}, pieces=pieces)
        counts.append(len(models.providers.bodies) - before)
    assert (router.states["it"].workarounds, counts) == (workarounds, [len(workarounds) + 1, 1])
    if "stop" in table:
        assert (said["text"], "".join(pieces)) == ("Blue.", "Blue.Blue.")


def test_route_adds_extra_body_and_reasoning_effort(models):
    more = ('reasoning_effort = "low"', "[router.routes.extra_body]", 'service_tier = "flex"')
    router = models.of("openai", "gpt-5.6", *more)
    models.ask(router, SKY)
    assert (models.body["service_tier"], models.body["reasoning_effort"]) == ("flex", "low")
    models.ask(router, SKY | {"reasoning_effort": "high"})
    assert models.body["reasoning_effort"] == "high"
    more = ("num_ctx = 32768", "extra_body = { options = { seed = 7 }, shift = true }")
    models.ask(models.of("ollama", "qwen3", *more), SKY)
    assert models.body["options"] == {"num_predict": 4096, "num_ctx": 32768, "seed": 7}
    assert (models.body["truncate"], models.body["shift"]) == (False, True)
    models.ask(models.of("ollama", "qwen3", 'omit_fields = ["shift"]'), SKY)
    assert (models.body["truncate"], "shift" in models.body) == (False, False)
    assert "keep_alive" not in models.body


@pytest.mark.parametrize("provider", ["openai", "gemini"])
@pytest.mark.parametrize(
    ("model", "text", "facts"),
    [
        ("gpt-4.1", "too long", ProviderRefusal(400, "context_length_exceeded", "messages")),
        ("gpt-4.1", "no money", ProviderRefusal(429, "insufficient_quota", "", 2)),
        ("missing", "Sky?", ProviderRefusal(404, "model_not_found")),
    ],
)
def test_provider_error_keeps_status_and_shows_text_only_to_owner(
    models, provider, model, text, facts
):
    router = models.of(provider, model, "local = false", *PRICES)
    before = len(models.providers.bodies)
    refused = models.refusal(router, {"prompt": text})
    assert refused.provider == facts
    assert len(models.providers.bodies) == before + 1
    known = f"{facts.code}, {facts.param}".removesuffix(", ")
    assert refused.why == f"the provider of model it returned {facts.status}: {known}"
    assert router.states["it"].problem.startswith(f"returned {facts.status} ({known}): ")
    assert router.states["it"].problem.endswith(("tokens.", "quota.", "exist."))


def test_retry_after_beyond_route_timeout_is_returned_to_caller(models, monkeypatch):
    monkeypatch.setattr(strict, "WAIT_S", 61)
    refused = models.refusal(models.of("gemini", "m", "timeout_secs = 60"), {"prompt": "busy long"})
    assert refused.provider == ProviderRefusal(429, "rate_limit_exceeded", "", 61)


def talking(models, talk, model, table=SKY, *, provider="openai", **more):
    """Prompt a server that runs `talk`. Return the response, the server and the router."""

    async def run():
        async with serving(talk) as server:
            secrets = OneSecret(KEY, server.url)
            router = models.router(route_at(server.url, provider, model, *PRICES), secrets)
            return await ask(router, table, **more), server, router

    try:
        return models.run(run)
    except ExceptionGroup as group:
        raise first_of(group) from None


def test_nonconforming_gateway_switches_route_to_plain_decoder(models):
    whole = {"type": "message", "content": [{"type": "text", "text": "hi"}], "stop_reason": "x"}
    talk = saying(answer(json.dumps(whole).encode()))
    said, server, router = talking(models, talk, "claude-sonnet-5", provider="anthropic")
    assert (said["text"], len(server.requests), router.states["it"].workarounds) == (
        "hi",
        1,
        {"plain"},
    )


def test_gateway_without_responses_api_falls_back_to_chat(models):
    talk = saying(answer(status="404 Not Found"), stream(delta("hi", "stop")))
    said, server, _ = talking(models, talk, "gpt-5.6", SKY | strict.TOOLS)
    assert said["text"] == "hi"
    assert [request.split()[1] for request in server.requests] == [
        b"/responses",
        b"/chat/completions",
    ]


def test_truncated_stream_fails_as_unknown(models):
    with pytest.raises(ActFailed) as caught:
        talking(models, saying(stream(delta("hel"), done=False)), "gpt-5.6")
    assert caught.value.code is FaultCode.UNKNOWN


@pytest.mark.job("stories")
def test_side_process_gets_no_key_even_if_the_provider_echoes_it(models, monkeypatch):
    sent, frame = [], side_process.frame
    monkeypatch.setattr(
        side_process, "frame", lambda *parts: sent.append(parts[2]) or frame(*parts)
    )
    said, server, _ = talking(models, saying(stream(delta(f"it is {KEY}", "stop"))), "gpt-5.6")
    assert server.headers["authorization"] == f"Bearer {KEY}"
    assert b"it is" in b"".join(sent)
    assert KEY.encode() not in b"".join(sent) + json.dumps(said).encode()


def chunk(text, finish=None):
    head = {"id": "c", "object": "chat.completion.chunk", "created": 1, "model": "m"}
    return b"data: " + json.dumps(head | delta(text, finish)).encode() + b"\n\n"


def slowly(pieces, then):
    """Start a response, wait until its text reaches `pieces`, call `then`, and finish."""

    async def talk(connection, _request):
        await connection.send_all(b"HTTP/1.1 200 OK\r\n\r\n" + chunk("word " * 200))
        with trio.fail_after(60):
            while not pieces:
                await trio.sleep(0.01)
        await then()
        usage = b"data: " + json.dumps(USAGE).encode() + b"\n\n"
        await connection.send_all(chunk("end", "stop") + usage + b"data: [DONE]\n\n")
        return False

    return talk


def test_kill_switch_stops_stream_through_helper_process(models):
    pieces, switch = [], []

    async def pull():
        switch.append("kill_switch")
        alarm.ring()
        await trio.sleep_forever()

    allowed = partial(max, switch, default=None)
    with pytest.raises(ActFailed, match="kill_switch") as caught:
        talking(models, slowly(pieces, pull), "gpt-5.6", pieces=pieces, allowed=allowed)
    assert caught.value.code is FaultCode.UNKNOWN


def innermost(pid):
    return innermost(below[0]) if (below := children(pid)) else pid


def test_side_process_is_jailed_and_sees_only_its_package(models):
    models.ask(models.of("openai", "gpt-4.1"), SKY)
    assert not models.side.no_jail
    pid = innermost(models.side.pid)
    assert proc_status(pid)["Seccomp"] == "2"
    assert Path(f"/proc/{pid}/ns/net").readlink() != Path("/proc/self/ns/net").readlink()
    project = Path(f"/proc/{pid}/root{Path(strict.__file__).parents[1]}")
    assert (project / "akshi_mesh").is_dir()
    assert not (project / "pyproject.toml").exists()


def test_watchdog_kills_stalled_helper_without_losing_response(models, monkeypatch):
    """The next prompt starts a new helper, here as on a host without a jail."""
    pieces = []

    async def stall():
        os.kill(innermost(models.side.pid), signal.SIGSTOP)
        monkeypatch.setattr(side_process, "STALL_S", 0.1)

    said, server, _ = talking(models, slowly(pieces, stall), "gpt-5.6", pieces=pieces)
    assert (said["text"], len(server.requests)) == ("word " * 200 + "end", 1)
    assert said["cost"] == "0.0002USD"
    monkeypatch.undo()
    monkeypatch.setattr(side_program, "probe", lambda: NativeJail(None, "no landlock"))
    monkeypatch.setenv("OPENAI_API_KEY", KEY)
    monkeypatch.setattr(models.side, "needs_jail", False)
    assert models.ask(models.of("openai", "gpt-4.1"), SKY)["text"] == strict.TEXT
    assert models.side.no_jail == "no landlock"
    assert KEY not in Path(f"/proc/{models.side.pid}/environ").read_text()
    os.kill(models.side.pid, signal.SIGKILL)  # the tests that follow get a jailed one
    wait_until(lambda: models.side.pid is None, "the end of the side process")


@pytest.mark.parametrize(("line", "is_marked"), [("", True), ("prompt_cache = false", False)])
def test_claude_prompt_with_tools_gets_cache_marker(models, line, is_marked):
    models.ask(models.of("anthropic", "claude-sonnet-5", line), SKY | strict.TOOLS)
    assert ("cache_control" in models.body["messages"][-1]["content"][-1]) == is_marked


def test_request_inflated_by_library_is_sent_plain_on_paid_route(models):
    """For Gemini, the library inlines every schema reference."""
    wide = {"type": "string", "description": "x" * 2_000}
    fields = {f"f{at}": {"$ref": "#/$defs/wide"} for at in range(50)}
    schema = {"type": "object", "properties": fields, "$defs": {"wide": wide}}
    table = SKY | {"tools": [{"name": "weather", "description": "Tell.", "inputSchema": schema}]}
    models.ask(models.of("openrouter", "google/gemini-3-flash-preview"), table)
    assert len(json.dumps(models.body)) > 100_000
    router = models.of("openrouter", "google/gemini-3-flash-preview", *PRICES)
    models.ask(router, table)
    assert len(json.dumps(models.body)) < router.route("ann", read_prompt(table)).tokens_in
    assert not router.states["it"].workarounds


async def test_prompt_is_refused_if_the_helper_lacks_the_required_jail(monkeypatch, nursery):
    monkeypatch.setattr(side_program, "probe", lambda: NativeJail(None, "no landlock"))
    side = side_process.SideProcess()
    await nursery.start(side.run)
    for _ in range(2):
        with (
            side.line("openai", b"{}") as line,
            pytest.raises(side_process.SideProcessLost, match=r"no landlock.*minimum"),
        ):
            await line.receive()
    assert side.pid is None
