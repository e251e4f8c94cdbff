"""Model timeouts measure silence, and a prompt that the node cancels is not a model failure."""

import json
import math
from dataclasses import replace

import pytest
import trio

from akshi_mesh.features.inference.config import RouteConfig, RouterConfig
from akshi_mesh.features.inference.route_state import FAILURES_MAX, PAUSE_S
from akshi_mesh.features.inference.routes import RouterSpec
from akshi_mesh.features.inference.timeouts import Timeouts
from sandbox.errors import FaultCode
from sandbox.pacing import alarm
from sandbox.rules.budget import Money
from sandbox.rules.endpoint import Url
from tests.akshi_mesh.features.inference.routers import HELLO, HI, ask, delta, failure_of, router_of
from tests.akshi_mesh.http.world import answer, serving, silent

WORD = b'data: {"choices": [{"delta": {"content": "la"}}]}\n\n'
THOUGHT = b'data: {"choices": [{"delta": {"reasoning_content": "hm"}}]}\n\n'
ROLE = b'data: {"choices": [{"delta": {"role": "assistant", "content": ""}}]}\n\n'
PINGS = [b": processing\n\n", b'event: ping\ndata: {"type": "ping"}\n\n']
LOCAL = RouteConfig("m", "openai", "small", Url.parse("http://127.0.0.1:1/v1"))
CENT = Money.parse("0.01USD")
FAR = replace(LOCAL, base_url=Url.parse("https://example.org/v1"), price_in=CENT, price_out=CENT)


@pytest.mark.parametrize(
    ("route", "request_bytes", "pieces", "ends_s", "key"),
    [
        (LOCAL, 100, [], 600, "silence_secs"),
        (LOCAL, 100, [WORD] * 50, 5_600, "silence_secs"),
        (LOCAL, 100, [THOUGHT] * 50, 5_600, "silence_secs"),
        (LOCAL, 10_240, [], 1_200, "silence_secs"),
        (LOCAL, 10_240, [ROLE], 1_300, "silence_secs"),
        (LOCAL, 10_240, [WORD], 700, "silence_secs"),
        (LOCAL, 1 << 20, [], 4_200, "silence_secs"),
        (FAR, 1 << 20, [], 120, "silence_secs"),
        (FAR, 100, PINGS * 50, 600, "silence_secs"),
        (replace(FAR, model="gpt-5"), 100, [], 600, "silence_secs"),
        (replace(FAR, model="deepseek-v4-pro"), 100, [], 600, "silence_secs"),
        (replace(LOCAL, silence_secs=300), 100, [WORD], 400, "silence_secs"),
        (replace(LOCAL, timeout_secs=250), 10_240, [WORD] * 50, 250, "timeout_secs"),
        (replace(LOCAL, timeout_secs=900), 100, [], 900, "timeout_secs"),
    ],
)
async def test_request_times_out_by_silence_or_total_limit(
    autojump_clock, route, request_bytes, pieces, ends_s, key
):
    """The model sends a chunk every 100 s, and then goes silent."""
    timeouts = Timeouts(route.spec(), HI, start_s=1)
    with timeouts.scope:
        timeouts.begin(request_bytes)
        for piece in pieces:
            await trio.sleep(100)
            timeouts.heard(piece)
        await trio.sleep_forever()
    assert trio.current_time() == ends_s
    assert key in timeouts.why


def test_route_silence_limit_overrides_router_timeout():
    routes = (LOCAL, replace(LOCAL, name="patient", silence_secs=600))
    specs = RouterConfig(timeout_secs=30, routes=routes).spec.routes
    assert [spec.timeout_s for spec in specs] == [30, math.inf]


async def test_slow_stream_completes_unless_total_timeout_is_set(mock_clock):
    mock_clock.rate = 1.0

    async def writes(stream, request):
        await stream.send_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n")
        for _ in range(10):
            await stream.send_all(WORD)
            await trio.testing.wait_all_tasks_blocked(0.01)
            mock_clock.jump(30)
        await stream.send_all(f"data: {json.dumps(delta('', 'stop'))}\n\n".encode())
        return False

    async with serving(writes) as server:
        router = router_of(server, timeout_s=math.inf)
        assert json.loads((await ask(router)).json)["text"] == "la" * 10
        spec = replace(router.states["small"].spec, timeout_s=120)
        router.change(RouterSpec((spec,), "small"))
        assert "in 120 s (timeout_secs)" in (await failure_of(router)).why


class Cancels:
    """A server that causes each prompt to be cancelled, until it is given responses."""

    def __init__(self):
        self.why, self.answers = None, []

    async def talk(self, stream, request):
        if self.answers:
            await stream.send_all(self.answers.pop(0))
            return False
        self.why = "the task is being cancelled"
        alarm.ring()
        return await silent(stream, request)

    async def cancel_one(self, router):
        self.why = None
        assert (await failure_of(router, still=lambda: self.why)).code is FaultCode.UNKNOWN


async def test_cancelled_prompts_do_not_trip_circuit_breaker():
    model = Cancels()
    async with serving(model.talk) as server:
        router = router_of(server)
        for _ in range(FAILURES_MAX):
            await model.cancel_one(router)
        model.answers = [HELLO]
        assert json.loads((await ask(router)).json)["text"] == "hello"


async def test_cancelled_probe_lets_next_prompt_probe_again(mock_clock):
    mock_clock.rate, model = 1.0, Cancels()
    model.answers = [answer(status="404 Not Found")] * FAILURES_MAX
    async with serving(model.talk) as server:
        router = router_of(server)
        for _ in range(FAILURES_MAX):
            await failure_of(router)
        mock_clock.jump(PAUSE_S)
        await model.cancel_one(router)
        model.answers = [HELLO]
        assert json.loads((await ask(router)).json)["text"] == "hello"
