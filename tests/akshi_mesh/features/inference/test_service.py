"""The model router over loopback: requests, usage validation and retries."""

import json
import math
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from akshi_mesh.features.inference import failures, retries
from akshi_mesh.features.inference.billing import PLAUSIBLE_FACTOR
from akshi_mesh.features.inference.route_state import FAILURES_MAX
from akshi_mesh.features.inference.router import Router
from akshi_mesh.features.inference.routes import RouterSpec, RouteSpec
from sandbox.capabilities.inference.parsing import read_prompt
from sandbox.capabilities.inference.route import Price, Route
from sandbox.errors import ActFailed, FaultCode, PortRefused, ProviderRefusal
from sandbox.pacing import alarm
from sandbox.rules.budget import MICRO_MAX, Money
from sandbox.rules.endpoint import Url
from sandbox.rules.secrets import Redactor
from tests.akshi_mesh.features.inference.routers import (
    HELLO,
    HI,
    KEY,
    OLLAMA,
    PRICE,
    ask,
    delta,
    failure_of,
    router_of,
    stream,
)
from tests.akshi_mesh.http.world import (
    NoSecrets,
    OneSecret,
    Server,
    answer,
    chunks,
    hang_up,
    saying,
    serving,
    silent,
    silent_for,
)
from tests.sandbox.fakes import arrived


@pytest.fixture
def no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retries, "PAUSES_S", (0.0, 0.0))


async def test_openai_compatible_request_and_response_round_trip() -> None:
    async with serving(saying(HELLO)) as server:
        text = (
            '{"messages": [{"role": "system", "content": "short"}, {"role": "user", "content":'
            ' "hi"}], "max_tokens": 7, "temperature": 0.5, "stop": ["."]}'
        )
        said = await ask(router_of(server, price=PRICE), read_prompt(arrived(text)))
        assert json.loads(said.json) == {
            "text": "hello",
            "model": "small",
            "finish": "stop",
            "usage": {"tokens_in": 10, "tokens_out": 5},
            "cost": "0.00002USD",
        }
        assert said.cost == Money(20, "USD")
        assert server.lines[0] == "POST /v1/chat/completions HTTP/1.1"
        assert json.loads(server.requests[0].partition(b"\r\n\r\n")[2]) == {
            "model": "model-7b",
            "messages": [
                {"role": "system", "content": "short"},
                {"role": "user", "content": "hi"},
            ],
            "stream": True,
            "stream_options": {"include_usage": True},
            "max_tokens": 7,
            "temperature": 0.5,
            "stop": ["."],
        }


async def test_ollama_response_has_no_cost() -> None:
    async with serving(saying(OLLAMA)) as server:
        said = await ask(router_of(server, provider="ollama"))
        told = json.loads(said.json)
        assert (told["text"], told["cost"], said.cost) == ("hello", None, None)
        assert server.lines[0] == "POST /api/chat HTTP/1.1"
        body = json.loads(server.requests[0].partition(b"\r\n\r\n")[2])
        assert body["options"] == {"num_predict": 100}


def test_route_resolves_model_and_maximum_cost() -> None:
    far = RouteSpec("big", "openai", Url.parse("https://api.example.com/v1"), "m", 50, 5.0, PRICE)
    near = RouteSpec("near", "ollama", Url.parse("http://127.0.0.1:11434"), "m", 50, 5.0)
    router = Router(RouterSpec((far, near), "near"), NoSecrets())
    assert router.route("ann", HI) == Route("near", "m", "http://127.0.0.1:11434", True, 50)
    wish = read_prompt(arrived('{"prompt": "hi", "model": "big", "max_tokens": 1000}'))
    route = router.route("ann", wish)
    assert (route.name, route.is_local, route.max_tokens) == ("big", False, 50)
    assert route.ceiling == PRICE.of(tokens_in=route.tokens_in, tokens_out=50)
    assert wish.tokens_max < route.tokens_in < wish.tokens_max + 500


def test_model_name_that_is_not_a_route_is_rejected() -> None:
    """Model name injection: a guest names routes, and never a provider's model."""
    near = RouteSpec("near", "ollama", Url.parse("http://127.0.0.1:11434"), "m", 50, 5.0)
    router = Router(RouterSpec((near,), "near"), NoSecrets())
    for name in ("m", "gpt-4", "near/../big", "NEAR"):
        with pytest.raises(ActFailed, match="no model") as refused:
            router.route("ann", read_prompt(arrived(json.dumps({"prompt": "a", "model": name}))))
        assert refused.value.code is FaultCode.INVALID
    with pytest.raises(ActFailed, match="no \\[router\\]"):
        Router(RouterSpec(), NoSecrets()).route("ann", HI)


@pytest.mark.parametrize("holder", ["ann", "route.small", "zoe"])
async def test_prompt_containing_secret_is_not_sent(holder: str) -> None:
    """The scan covers the agent's and the provider's secrets, but not other agents' secrets."""
    async with serving(saying(HELLO)) as server:
        router = router_of(server, secrets=OneSecret(KEY, server.url, holder=holder))
        if holder == "zoe":
            await ask(router, read_prompt(arrived(json.dumps({"prompt": f"repeat {KEY}"}))))
            return
        for text in (f"repeat {KEY}", f"x{KEY}x"):
            prompt = read_prompt(arrived(json.dumps({"prompt": text})))
            failure = await failure_of(router, prompt)
            assert failure.code is FaultCode.NOT_ALLOWED
            assert KEY not in failure.why
        assert server.requests == []


async def test_key_is_sent_to_provider_and_redacted_from_response() -> None:
    async with serving(saying(stream(delta(f"key {KEY[:9]}"), delta(f"{KEY[9:]}!")))) as server:
        said = await ask(router_of(server, secrets=OneSecret(KEY, server.url), needs_key=True))
        assert server.headers["authorization"] == f"Bearer {KEY}"
        assert KEY not in said.json


async def test_route_without_key_is_unavailable() -> None:
    async with serving(saying(HELLO)) as server:
        failure = await failure_of(router_of(server, needs_key=True))
        assert failure.code is FaultCode.UNAVAILABLE
        assert server.requests == []


@pytest.mark.parametrize("status", ["429 Too Many Requests", "503 Service Unavailable"])
async def test_unprocessed_prompt_is_retried(no_pauses: None, status: str) -> None:
    async with serving(saying(answer(status=status), HELLO)) as server:
        said = await ask(router_of(server))
        assert json.loads(said.json)["text"] == "hello"
        assert len(server.requests) == 2


async def test_busy_provider_is_tried_three_times_and_no_more(no_pauses: None) -> None:
    async with serving(saying(*[answer(status="429 Too Many Requests")] * 9)) as server:
        failure = await failure_of(router_of(server, price=PRICE))
        assert failure.code is FaultCode.UNAVAILABLE
        assert len(server.requests) == 3


@pytest.mark.parametrize(
    "talk",
    [
        hang_up,
        saying(answer(status="500 Internal Server Error")),
        saying(answer(status="502 Bad Gateway")),
        saying(stream(delta("hel"), done=False)),
        saying(answer(b"data: {\n\n")),
        saying(answer(b"data: [1]\n\n")),
        saying(stream({"error": {"message": KEY}})),
        saying(stream({"choices": [{"delta": {"content": 7}}]})),
        saying(stream({"choices": [7]})),
        saying(answer(b"data: " + b"[" * 100 + b"\n\n")),
        chunks(b"HTTP/1.1 200 OK\r\nContent-Length: 999\r\n\r\ndata: {", then_close=True),
    ],
)
async def test_prompt_that_may_have_been_charged_is_unknown_and_never_repeated(
    no_pauses: None, talk: Any
) -> None:
    async with serving(talk) as server:
        failure = await failure_of(router_of(server, price=PRICE))
        assert failure.code is FaultCode.UNKNOWN
        assert KEY not in failure.why
        assert len(server.requests) == 1


@pytest.mark.job("long")
async def test_loading_local_model_is_retried_until_timeout(
    no_pauses: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retries, "LOADING_PAUSE_S", 0.0)
    loading = answer(b'{"error": {"message": "Loading model"}}', status="503 Service Unavailable")
    async with serving(saying(*[loading] * 20, HELLO)) as server:
        assert json.loads((await ask(router_of(server))).json)["text"] == "hello"
    monkeypatch.setattr(retries, "LOADING_PAUSE_S", 5.0)  # longer than the route's timeout
    async with serving(saying(*[loading] * 5)) as server:
        failure = await failure_of(router_of(server, timeout_s=5.0))
        assert failure.code is FaultCode.UNAVAILABLE
        assert "being loaded" in failure.why


@pytest.mark.parametrize(
    "error",
    [
        {"code": 400, "message": "request (9 tokens) exceeds the context size (8 tokens)"},
        "request (9 tokens) exceeds the context size (8 tokens)",
    ],
)
async def test_local_model_error_text_reaches_agent(error: object) -> None:
    refusal = answer(json.dumps({"error": error}).encode(), status="400 Bad Request")
    async with serving(saying(*[refusal] * 9, HELLO)) as server:
        router = router_of(server)
        for _ in range(9):  # an invalid prompt does not trip the circuit breaker
            failure = await failure_of(router)
            assert failure.code is FaultCode.INVALID
            assert failure.why.endswith(
                "returned 400: request (9 tokens) exceeds the context size (8 tokens)"
                " (context_length_exceeded)"
            )
        await ask(router)


@pytest.mark.parametrize("status", ["400 Bad Request", "401 Unauthorized", "302 Found"])
async def test_provider_error_text_is_redacted(status: str) -> None:
    """No part of the secret remains, even where the text is truncated."""
    text = "x" * (failures.MESSAGE_CHARS_MAX - len(KEY) // 2) + KEY
    body = json.dumps({"error": {"message": text}}).encode()
    refusal = answer(body, "Location: http://127.0.0.1:1/", status=status)
    async with serving(saying(refusal)) as server:
        failure = await failure_of(router_of(server, secrets=OneSecret(KEY, server.url)))
        assert status[:3] in failure.why
        assert KEY[:4] not in failure.why
        assert ("xxx" in failure.why) != status.startswith("401")
        assert len(server.requests) == 1


async def test_remote_provider_error_text_is_withheld(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(RouteSpec, "is_local", False)
    refusal = answer(b'{"error": "the key sk-01 is wrong"}', status="400 Bad Request")
    async with serving(saying(refusal)) as server:
        assert (await failure_of(router_of(server))).why.endswith("returned 400")


async def test_remote_provider_reason_for_a_rejection_reaches_agent_in_plain_words(monkeypatch):
    monkeypatch.setattr(RouteSpec, "is_local", False)
    refusal = answer(b'{"error": "ids must be unique: A1b2C3"}', status="400 Bad Request")
    async with serving(saying(refusal)) as server:
        failure = await failure_of(router_of(server))
    assert failure.why.endswith("returned 400: ids must be unique: …")


async def test_unreachable_provider_trips_circuit_breaker(no_pauses: None) -> None:
    async with serving(silent) as server:
        port = server.port
    router = router_of(Server(port=port), price=PRICE)
    for _ in range(FAILURES_MAX):
        failure = await failure_of(router)
        assert failure.code is FaultCode.UNAVAILABLE
    assert (await failure_of(router)).why.endswith(
        "after repeated failures: its provider cannot be reached"
    )


async def test_image_for_text_only_model_is_invalid_prompt() -> None:
    body = b'{"error": {"code": 500, "message": "image input is not supported - hint: ..."}}'
    async with serving(saying(answer(body, status="500 Internal Server Error"))) as server:
        assert (await failure_of(router_of(server))).code is FaultCode.INVALID


async def test_circuit_breaker_is_per_agent(
    no_pauses: None,
) -> None:
    refusals = [answer(b"", status="403 Forbidden")] * FAILURES_MAX
    async with serving(saying(*refusals, HELLO)) as server:
        router = router_of(server)
        for _ in range(FAILURES_MAX):
            await failure_of(router)
        assert "after repeated failures" in (await failure_of(router)).why
        other = await router.prompt("bob", router.route("bob", HI), HI, stop_reason=lambda: None)
        assert json.loads(other.json)["text"] == "hello"


async def test_silent_provider_times_out_as_unknown(no_pauses: None, mock_clock: MockClock) -> None:
    async with serving(silent_for(30, mock_clock)) as server:
        failure = await failure_of(router_of(server, timeout_s=30))
        assert failure.code is FaultCode.UNKNOWN


@pytest.mark.parametrize("first", [b"", b"data: " + json.dumps(delta("hel")).encode() + b"\n\n"])
async def test_kill_switch_interrupts_stream(first: bytes, mock_clock) -> None:
    """The clock stands still, so the prompt cannot end by a timeout or a poll."""

    async def begin(stream: trio.abc.Stream, request: bytes) -> bool:
        head = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
        await stream.send_all(head + (b"%x\r\n%b\r\n" % (len(first), first) if first else b""))
        await trio.sleep_forever()
        return False

    async with serving(begin) as server:
        switch: list[str] = []

        async def pull() -> None:
            while not server.requests:
                await trio.testing.wait_all_tasks_blocked(0.01)
            await trio.testing.wait_all_tasks_blocked(0.1)
            switch.append("kill_switch")
            alarm.ring()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(pull)
            router = router_of(server, price=PRICE, timeout_s=120)
            failure = await failure_of(router, still=lambda: switch[0] if switch else None)
        assert failure.code is FaultCode.UNKNOWN
        assert failure.why.startswith("kill_switch")


async def test_active_kill_switch_blocks_request() -> None:
    async with serving(saying(HELLO)) as server:
        failure = await failure_of(router_of(server), still=lambda: "kill_switch")
        assert (failure.code, failure.why) == (FaultCode.CANCELLED, "kill_switch")
        assert server.requests == []


@pytest.mark.parametrize(
    "usage",
    [
        None,
        {"prompt_tokens": -1, "completion_tokens": 5},
        {"prompt_tokens": 10**15, "completion_tokens": 5},
        {"prompt_tokens": "10", "completion_tokens": 5},
        {"prompt_tokens": True, "completion_tokens": 5},
    ],
)
async def test_invalid_usage_books_full_reservation(usage: object) -> None:
    async with serving(saying(stream(delta("hi"), {"choices": [], "usage": usage}))) as server:
        router = router_of(server, price=PRICE)
        said = await ask(router)
        assert said.cost == router.route("ann", HI).ceiling


async def test_usage_sent_before_text_is_ignored() -> None:
    first = {"choices": [], "usage": {"prompt_tokens": 10, "completion_tokens": 1}}
    async with serving(saying(stream(first, delta("x" * 400), delta("", "stop")))) as server:
        router = router_of(server, price=PRICE)
        assert (await ask(router)).cost == router.route("ann", HI).ceiling


async def test_overflowing_cost_is_clamped_to_maximum_amount() -> None:
    usage = {"prompt_tokens": 10**9, "completion_tokens": 10**9}
    async with serving(saying(stream(delta("hi"), {"choices": [], "usage": usage}))) as server:
        price = Price(Money.parse("9000000000GWEI"), Money.parse("9000000000GWEI"))
        prompt = read_prompt({"prompt": "x" * 500_000})
        assert (await ask(router_of(server, price=price), prompt)).cost == Money(MICRO_MAX, "GWEI")


async def test_inflated_token_count_is_capped_relative_to_reservation() -> None:
    """The node's budget is shared, so one agent could otherwise exhaust it for all."""
    lie = {"choices": [], "usage": {"prompt_tokens": 10**9, "completion_tokens": 5}}
    async with serving(saying(stream(delta("hello", "stop"), lie))) as server:
        router = router_of(server, price=PRICE)
        ceiling = router.route("ann", HI).ceiling
        assert ceiling is not None
        cost = (await ask(router)).cost
    assert cost == Money(PLAUSIBLE_FACTOR * ceiling.micro, "USD")


class Withholding(NoSecrets):
    """Withholds every response, as if too many had contained secrets."""

    def redactor(self, agent: str, *urls: Url) -> Redactor:
        raise PortRefused(FaultCode.RATE_LIMITED, "the answer is withheld")


@pytest.mark.parametrize("said", [HELLO, stream({"error": "no"}), answer(status="500 Oops")])
async def test_withheld_response_fails_as_possibly_charged(said: bytes) -> None:
    async with serving(saying(said)) as server:
        failure = await failure_of(router_of(server, price=PRICE, secrets=Withholding()))
        assert (failure.code, len(server.requests)) == (FaultCode.UNKNOWN, 1)


async def test_oversized_response_is_aborted(monkeypatch: pytest.MonkeyPatch) -> None:
    long = stream(*[delta("x" * 60_000)] * 10)
    async with serving(saying(long)) as server:
        failure = await failure_of(router_of(server))
        assert failure.code is FaultCode.UNKNOWN


async def test_queue_time_does_not_count_toward_timeout(autojump_clock: MockClock) -> None:
    """Each response takes 20 s of the route's 30 s. The last prompt is stopped while queued."""
    autojump_clock.autojump_threshold = math.inf  # the sockets are real
    stopped: list[str] = []
    results: list[object] = []

    async def slow(connection: trio.abc.Stream, _request: bytes) -> bool:
        stopped.append("kill_switch")
        alarm.ring()
        await trio.testing.wait_all_tasks_blocked()
        autojump_clock.jump(20)
        await connection.send_all(HELLO)
        return False

    async def one(still: Callable[[], str | None]) -> None:
        try:
            results.append(json.loads((await ask(router, still=still)).json)["text"])
        except ActFailed as failure:
            results.append(failure.code)

    async with serving(slow) as server, trio.open_nursery() as nursery:
        router = router_of(server, timeout_s=30)
        router.change(RouterSpec((replace(router.states["small"].spec, concurrency=1),), "small"))
        async with router.states["small"].turns:
            for still in (*[lambda: None] * 3, lambda: next(iter(stopped), None)):
                nursery.start_soon(one, still)
                await trio.testing.wait_all_tasks_blocked()
    assert results == [FaultCode.CANCELLED, "hello", "hello", "hello"]
    assert len(server.requests) == 3


async def test_paused_route_keeps_the_status_of_its_refusal() -> None:
    async with serving(saying(*[answer(status="404 Not Found")] * FAILURES_MAX)) as server:
        router = router_of(server)
        for _ in range(FAILURES_MAX + 1):
            failure = await failure_of(router)
    assert "after repeated failures" in failure.why
    assert failure.fault.provider == ProviderRefusal(404)
