"""An agent's profile picks the route for prompts without a model, and records the reason."""

import json
from dataclasses import replace

import pytest
import trio

from akshi_mesh.features.inference import failures, retries
from akshi_mesh.features.inference.config import RouteProfile
from akshi_mesh.features.inference.route_state import PAUSE_S
from akshi_mesh.features.inference.router import Router
from akshi_mesh.features.inference.routes import RouterSpec, RouteSpec
from sandbox.agents.attempt import Attempt
from sandbox.capabilities.inference.answer import ModelAnswer
from sandbox.capabilities.inference.parsing import read_prompt
from sandbox.errors import ActFailed, FaultCode, ModelRefused, ProviderRefusal
from sandbox.hostcall import Call
from sandbox.rules.budget import Money
from sandbox.rules.endpoint import Url
from tests.akshi_mesh.features.inference.routers import HELLO, HI, PRICE
from tests.akshi_mesh.http.world import NoSecrets, Server, saying, serving
from tests.sandbox.agents.fake_spend import EUR, FakeSpend
from tests.sandbox.fakes import FakeNode, spec, task

SMALL = RouteSpec("small", "openai", Url.parse("http://127.0.0.1:1"), "m", 50, 60.0)
BIG = replace(SMALL, name="big", price=PRICE)
PROFILE = RouteProfile("small", fallback="big")


def router_of(profile: RouteProfile, small: Server | None = None) -> Router:
    near = replace(SMALL, base_url=Url.parse(small.url)) if small else SMALL
    router = Router(RouterSpec((near, BIG), "big"), NoSecrets())
    router.change(RouterSpec((near, BIG), "big"), {"ann": profile})
    return router


def chosen(router: Router, agent: str = "ann") -> tuple[str, str]:
    route = router.route(agent, HI)
    return route.name, route.why


async def ask(router: Router) -> ModelAnswer:
    return await router.prompt("ann", router.route("ann", HI), HI, stop_reason=lambda: None)


async def test_profile_applies_only_to_its_agent_when_no_model_is_named() -> None:
    router = router_of(PROFILE)
    assert chosen(router) == ("small", "preferred")
    assert chosen(router, "bob") == ("big", "")
    named = read_prompt({"prompt": "hi", "model": "big"})
    assert router.route("ann", named).name == "big"


async def test_unavailable_model_is_skipped_temporarily(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: trio.testing.MockClock
) -> None:
    monkeypatch.setattr(retries, "PAUSES_S", ())
    router = router_of(PROFILE)

    async def refuse(*_: object, **__: object) -> None:
        raise ActFailed(FaultCode.UNAVAILABLE, "it is not there")

    monkeypatch.setattr(router, "ask", refuse)
    with pytest.raises(ActFailed):
        await ask(router)
    assert chosen(router) == ("big", "small is unavailable")
    with pytest.raises(ActFailed):
        await ask(router)
    assert chosen(router) == ("small", "preferred, as big is unavailable, too")
    await trio.sleep(PAUSE_S)
    assert chosen(router) == ("small", "preferred")


async def test_model_that_is_removed_and_added_again_starts_without_its_failures(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    router = router_of(PROFILE)

    async def refuse(*_: object, **__: object) -> None:
        raise ActFailed(FaultCode.UNAVAILABLE, "it is not there")

    monkeypatch.setattr(router, "ask", refuse)
    with pytest.raises(ActFailed):
        await ask(router)
    router.change(RouterSpec((BIG,)))
    router.change(RouterSpec((replace(SMALL, model="other"), BIG)), {"ann": PROFILE})
    assert chosen(router) == ("small", "preferred")


async def test_slow_model_is_skipped_for_fallback(mock_clock) -> None:
    async def answer_in_two_seconds(stream, request):
        mock_clock.jump(2)
        return await saying(HELLO)(stream, request)

    async with serving(answer_in_two_seconds) as server:
        router = router_of(replace(PROFILE, max_latency_ms=2_001), server)
        await ask(router)
        assert chosen(router) == ("small", "preferred")
        impatient = replace(PROFILE, max_latency_ms=1_999)
        router.change(RouterSpec((SMALL, BIG), "big"), {"ann": impatient})
        assert chosen(router) == ("big", "small took 2.0 s")


async def test_an_expensive_prompt_goes_to_the_fallback() -> None:
    ceiling = router_of(PROFILE).route("bob", HI).ceiling
    assert ceiling is not None
    for limit, name in ((ceiling, "big"), (Money(ceiling.micro - 1, "USD"), "small")):
        router = router_of(RouteProfile("big", fallback="small", max_cost=limit))
        assert chosen(router)[0] == name
    euros = RouteProfile("big", fallback="small", max_cost=Money.parse("9EUR"))
    assert chosen(router_of(euros)) == ("small", f"big could cost {ceiling}")


@pytest.mark.parametrize("has_budget", [True, False])
async def test_failed_prompt_uses_fallback_only_with_budget(
    monkeypatch: pytest.MonkeyPatch, has_budget: bool
) -> None:
    monkeypatch.setattr(retries, "PAUSES_S", ())
    async with serving(saying(HELLO)) as server:
        big = replace(BIG, base_url=Url.parse(server.url))
        router = Router(RouterSpec(), NoSecrets())
        router.change(RouterSpec((SMALL, big)), {"ann": PROFILE})  # nothing listens on port 1
        node = FakeNode()
        host_context = node.host_context()
        host_context.ports = replace(host_context.ports, models=router, spend=FakeSpend())
        budget = replace(EUR, daily=Money.parse("9USD")) if has_budget else None
        agent = host_context.agent_context(spec(name="ann", spend=budget))
        attempt = Attempt(agent, replace(task(), agent="ann"))
        said = await attempt.answer(Call.of_guest(0, "inference.prompt", ('{"prompt":"hi"}',)))
    routes = [record.fact("route") for record in node.state.audit]
    if has_budget:
        assert json.loads(str(said))["model"] == "big"
        assert routes == ["small: preferred", "big: small is unavailable", ""]
    else:
        assert "small" in str(said)
        assert (routes, server.requests) == (["small: preferred", ""], [])


@pytest.mark.parametrize(
    ("failure", "why"),
    [
        (ModelRefused(FaultCode.UNAVAILABLE, "sk-1", ProviderRefusal(401)), "key (HTTP 401)"),
        (ModelRefused(FaultCode.UNAVAILABLE, "sk-1", ProviderRefusal(429)), "quota (HTTP 429)"),
        (failures.ProviderUnreachable("sk-1", None), "is unreachable"),
    ],
)
async def test_answer_of_the_fallback_names_the_outage(monkeypatch, autojump_clock, failure, why):
    router = router_of(PROFILE)
    is_failing = True

    async def answer(_agent, _state, route, *_, **__):
        if route.name == "small" and is_failing:
            raise failure
        return ModelAnswer("{}", None)

    async def takeover():
        await trio.sleep(PAUSE_S)
        try:
            return (await ask(router)).takeover
        except ActFailed:
            return (await ask(router)).takeover

    monkeypatch.setattr(router, "ask", answer)
    first = await takeover()
    assert (first.preferred, first.fallback) == ("small", "big")
    assert first.why.endswith(why)
    assert [await takeover() for _ in range(8)] == [first] * 8
    is_failing = False
    assert await takeover() is None
    is_failing = True
    assert (await takeover()).outage_id != first.outage_id
