"""Relayed responses are redacted, can be replayed from storage, and can be interrupted."""

import json
import random
from contextlib import suppress

import pytest
import trio

from akshi_mesh.features.inference.config import RouterConfig
from akshi_mesh.features.inference.relay import AnswerRelay, PassedExchange
from akshi_mesh.features.inference.router import Router
from sandbox.capabilities.inference.ask_model import AskModel, on_text
from sandbox.errors import ActFailed, FaultCode, RequestFailed
from sandbox.models import anthropic, openai, responses
from sandbox.models.programs import ProgramRequest
from sandbox.models.provider_answers import PartialAnswer
from sandbox.models.provider_refusals import ProviderRefused
from sandbox.pacing import alarm
from sandbox.rules.secrets import Redactor, Search, Watch
from tests import strict_providers as strict
from tests.akshi_mesh.features.inference.config_text import read
from tests.akshi_mesh.http.world import NoSecrets

KEY = "sk-test-7Qf3Lm9Zx2Vb8Nc4Kd6Hs1Jw5Tg0Ry"
SEARCH = Search([Watch.over("key", KEY.encode())])
ASK = [{"role": "user", "content": "Sky?"}]
BODY = {"model": "claude-sonnet-5", "messages": ASK, "max_tokens": 9, "stream": True}
MOCKS = {
    openai.CHAT: lambda **more: strict.chat("xai", BODY | more),
    anthropic.MESSAGES: lambda **more: strict.anthropic("anthropic", BODY | more),
    responses.RESPONSES: lambda **more: strict.responses(
        "openai", {"model": "gpt-5.6", "input": ASK, **more}
    ),
}
EACH = pytest.mark.parametrize("protocol", MOCKS, ids=lambda one: one.api)


def request_of(protocol):
    return ProgramRequest(protocol, BODY | {"input": ASK}, id="1", created_s=1)


async def relayed(protocol, events):
    """Return the lines that the client receives, and the complete response."""
    asked, lines, received = request_of(protocol), [], PartialAnswer()

    async def clean(text):
        await trio.lowlevel.checkpoint()
        return Redactor(SEARCH).text(text)

    class Pieces:
        def __aiter__(self):
            self.left = iter(events)
            return self

        async def __anext__(self):
            if (event := next(self.left, None)) is None:
                raise StopAsyncIteration
            return (event if isinstance(event, str) else strict.framed(event, None)).encode()

    original = asked.original
    passage = PassedExchange(
        original.passed, original, lines.append, lambda: [Redactor(SEARCH)], clean
    )
    await AnswerRelay(passage, "it", received).read(Pieces())
    return "".join(lines + original.last_events), received.passed


def pieces_in(lines):
    events = [json.loads(line[6:]) for line in lines.splitlines() if line.startswith("data: ")]
    deltas = [(event.get("choices") or [event])[0].get("delta") or {} for event in events]
    return [
        delta if isinstance(delta, str) else delta.get("content", delta.get("text"))
        for delta in deltas
    ]


@EACH
async def test_secret_split_across_events_is_redacted(protocol, monkeypatch):
    monkeypatch.setattr(strict, "pieces_for", lambda *_: ["It is ", *KEY, " or", " so"])
    lines, whole = await relayed(protocol, MOCKS[protocol]())
    assert "".join(filter(None, pieces_in(lines))) == "It is [redacted] or so"
    assert "It is [redacted] or so" in json.dumps(whole)
    assert KEY not in lines + json.dumps(whole)


@EACH
@pytest.mark.parametrize("more", [{}, {"tools": [{"name": "weather"}]}], ids=["text", "call"])
async def test_a_stored_answer_is_streamed_again(protocol, more):
    _, whole = await relayed(protocol, MOCKS[protocol](**more))
    lines = request_of(protocol).end(
        {"passed": whole, "cost": None}, lambda v: json.dumps(v).encode()
    )
    _, again = await relayed(protocol, [lines.decode()])
    assert whole.items() <= again.items()
    # From a server that does not stream.
    _, unstreamed = await relayed(protocol, [json.dumps(whole)])
    assert whole.items() <= unstreamed.items()


@pytest.mark.parametrize(
    ("protocol", "event"),
    [
        (openai.CHAT, {"choices": [{"index": 1, "delta": {"content": "more"}}]}),
        (anthropic.MESSAGES, {"type": "content_block_start", "content_block": {"type": "mcp_x"}}),
        (responses.RESPONSES, {"type": "added", "item": {"type": "web_search_call"}}),
    ],
)
async def test_extra_choice_or_provider_side_tool_fails_relay(protocol, event):
    with pytest.raises(RequestFailed, match=r"more than one choice|provider-side tool"):
        await relayed(protocol, [event, *MOCKS[protocol]()])


@pytest.mark.job("long")
@EACH
async def test_corrupted_stream_yields_response_or_known_error(protocol):
    dice = random.Random(30)

    def spoiled(value):
        if dice.random() < 0.04:
            return dice.choice([None, 1, "x", [], {}, [1], [{}], {"x": []}])
        if isinstance(value, dict):
            return {key: spoiled(item) for key, item in value.items()}
        return [spoiled(item) for item in value] if isinstance(value, list) else value

    for number in range(200):
        events = MOCKS[protocol](tools=[{"name": "weather"}] * (number % 2))
        with suppress(RequestFailed, ProviderRefused):
            _, whole = await relayed(
                protocol, [f"data: {json.dumps(spoiled(e))}\n\n" for e in events]
            )
            assert whole is None or isinstance(whole, dict)


async def test_kill_switch_stops_relayed_response(nursery):
    why = None

    async def endless(stream):
        await stream.receive_some()
        event = b'data: {"choices": [{"delta": {"content": "on "}}]}\n\n'
        await stream.send_all(b"HTTP/1.1 200 OK\r\n\r\n" + event)
        await trio.sleep_forever()

    def halt(_lines):
        nonlocal why
        why = "kill_switch"
        alarm.ring()

    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    await nursery.start(trio.serve_listeners, endless, [listener])
    url = f"http://127.0.0.1:{listener.socket.getsockname()[1]}/v1"
    route = f'name = "claude-sonnet-5"\nprovider = "openai"\nmodel = "m"\nbase_url = "{url}"'
    router = Router(read(f"[[router.routes]]\n{route}").section(RouterConfig).spec, NoSecrets())
    asked = request_of(openai.CHAT)
    prompt = AskModel.of_program(AskModel.read(asked.prompt), asked.original).prompt
    on_text.set(halt)
    with pytest.raises(ActFailed, match="kill_switch") as caught:
        await router.prompt("ann", router.route("ann", prompt), prompt, stop_reason=lambda: why)
    assert (caught.value.code, asked.original.is_relayed) == (FaultCode.UNKNOWN, True)
