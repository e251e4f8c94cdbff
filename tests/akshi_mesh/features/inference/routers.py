"""Build a model router, send it prompts and script its provider's responses."""

import json
from collections.abc import Callable
from typing import Any

import pytest

from akshi_mesh.features.inference.router import Router
from akshi_mesh.features.inference.routes import RouterSpec, RouteSpec
from sandbox.capabilities.inference.answer import ModelAnswer
from sandbox.capabilities.inference.parsing import read_prompt
from sandbox.capabilities.inference.prompt import Prompt
from sandbox.capabilities.inference.route import Price
from sandbox.errors import ActFailed
from sandbox.models.provider_requests import Provider
from sandbox.ports import SecretsPort
from sandbox.rules.budget import Money
from sandbox.rules.endpoint import Url
from tests.akshi_mesh.http.world import (
    NoSecrets,
    Server,
    answer,
)
from tests.sandbox.fakes import arrived

HI = read_prompt(arrived('{"prompt": "hi"}'))
PRICE = Price(Money.parse("1.00USD"), Money.parse("2.00USD"))
KEY = "sk-0123456789abcdefghij"


def stream(*events: object, done: bool = True) -> bytes:
    lines = [f"data: {json.dumps(event)}\n\n" for event in events]
    return answer(("".join(lines) + ("data: [DONE]\n\n" if done else "")).encode())


def delta(text: str, finish: str | None = None) -> dict[str, Any]:
    return {"choices": [{"index": 0, "delta": {"content": text}, "finish_reason": finish}]}


USAGE = {"choices": [], "usage": {"prompt_tokens": 10, "completion_tokens": 5}}
HELLO = stream(delta("hel"), delta("lo"), delta("", "stop"), USAGE)
OLLAMA = answer(
    b'{"message": {"role": "assistant", "content": "hel"}, "done": false}\n'
    b'{"message": {"role": "assistant", "content": "lo"}, "done": true, "done_reason": "stop",'
    b' "prompt_eval_count": 10, "eval_count": 5}\n'
)


def router_of(
    server: Server,
    *,
    provider: Provider = "openai",
    secrets: SecretsPort | None = None,
    price: Price | None = None,
    timeout_s: float = 60.0,
    needs_key: bool = False,
    keep_alive_s: int | None = None,
) -> Router:
    spec = RouteSpec(
        name="small",
        provider=provider,
        base_url=Url.parse(f"{server.url}/v1" if provider == "openai" else server.url),
        model="model-7b",
        max_tokens=100,
        timeout_s=timeout_s,
        price=price,
        needs_key=needs_key,
        keep_alive_s=keep_alive_s,
    )
    return Router(RouterSpec((spec,), "small"), secrets or NoSecrets())


async def ask(
    router: Router, prompt: Prompt = HI, still: Callable[[], str | None] = lambda: None
) -> ModelAnswer:
    return await router.prompt("ann", router.route("ann", prompt), prompt, stop_reason=still)


async def failure_of(
    router: Router, prompt: Prompt = HI, still: Callable[[], str | None] = lambda: None
) -> ActFailed:
    with pytest.raises(ActFailed) as caught:
        await ask(router, prompt, still)
    return caught.value
