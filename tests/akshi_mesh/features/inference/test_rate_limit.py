"""Many prompts for a provider with a rate limit, on virtual time."""

import pytest
import trio

from akshi_mesh.features.inference import retries
from akshi_mesh.features.inference.exchange import Exchange
from sandbox.errors import ActFailed
from sandbox.models.provider_refusals import ProviderRefused, read_refusal
from tests.akshi_mesh.features.inference.routers import HELLO, ask, router_of
from tests.akshi_mesh.http.world import Server, answer, saying, serving


class LimitedProvider:
    """Accepts `limit` requests in any `window_s` seconds."""

    def __init__(self, monkeypatch, limit, window_s=1, answer_s=0.1):
        self.limit = limit
        self.accepted = []
        self.refused = 0
        self.router = router_of(Server(port=1))

        async def run(exchange):
            await trio.sleep(0.05)
            now_s = trio.current_time()
            if sum(at_s > now_s - window_s for at_s in self.accepted) >= self.limit:
                self.refused += 1
                raise ProviderRefused(read_refusal(429, {}, retry_after_s=window_s))
            self.accepted.append(now_s)
            exchange.on_accepted()
            await trio.sleep(answer_s)
            exchange.received.finish = "stop"

        monkeypatch.setattr(Exchange, "run", run)

    async def send(self, count, jobs):
        """Return the number of prompts that failed, and the time that all of them took."""
        failures = []
        window = trio.CapacityLimiter(jobs)
        began_s = trio.current_time()

        async def prompt():
            async with window:
                try:
                    await ask(self.router)
                except ActFailed as failure:
                    failures.append(failure)

        async with trio.open_nursery() as nursery:
            for _ in range(count):
                nursery.start_soon(prompt)
        return len(failures), trio.current_time() - began_s


@pytest.mark.parametrize(
    ("limit", "window_s", "answer_s", "jobs"),
    [(2, 1, 0.1, 8), (2, 1, 0.1, 64), (2, 1, 30, 150), (1, 5, 0.1, 64), (50, 30, 1, 150)],
)
async def test_route_slows_down_and_all_prompts_complete(
    autojump_clock, monkeypatch, limit, window_s, answer_s, jobs
):
    provider = LimitedProvider(monkeypatch, limit, window_s, answer_s)
    failed, took_s = await provider.send(150, jobs)
    assert (failed, len(provider.accepted)) == (0, 150)
    assert took_s < 1.6 * 150 * window_s / limit + answer_s
    assert provider.refused < jobs + 40


async def test_provider_that_accepts_nothing_still_fails_soon(autojump_clock, monkeypatch):
    failed, took_s = await LimitedProvider(monkeypatch, 0).send(64, 64)
    assert failed == 64
    assert took_s < 10


async def test_route_regains_its_speed(autojump_clock, monkeypatch):
    provider = LimitedProvider(monkeypatch, 2)
    await provider.send(20, 20)
    provider.limit = 1_000
    await provider.send(150, 64)
    assert await provider.send(64, 64) == (0, pytest.approx(0.15, abs=0.5))


async def test_accepted_response_keeps_the_route_paced(monkeypatch):
    monkeypatch.setattr(retries, "PAUSES_S", (0.01, 0.01))
    async with serving(saying(*[answer(status="429 Too Many Requests"), HELLO] * 3)) as server:
        router = router_of(server)
        for _ in range(3):
            await ask(router)
    assert router.states["small"].pacer.is_pacing
