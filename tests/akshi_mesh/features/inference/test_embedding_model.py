"""Which model handles `vectors` prompts, and therefore sees the owner's documents."""

import json
from types import SimpleNamespace

import pytest

from akshi_mesh.features.inference.config import RouteConfig, RouterConfig
from akshi_mesh.features.inference.encoder import EncoderRoute
from akshi_mesh.features.inference.router import Router
from sandbox.capabilities.inference.parsing import read_prompt
from sandbox.errors import ActFailed
from sandbox.rules.budget import Money

FREE = {"price_in": Money(0, "USD"), "price_out": Money(0, "USD")}
TALKER = RouteConfig("talker", "ollama", "llama3.2")
ASKED = read_prompt({"embed": ["one"], "model": "vectors"})


def router_of(*routes: RouteConfig) -> Router:
    return Router(RouterConfig(routes=routes).spec, secrets=None)


def test_local_embedding_model_is_detected_by_name_and_is_not_default() -> None:
    router = router_of(RouteConfig("near", "ollama", "all-minilm"), TALKER)
    assert (router.vector_model, router.route("ann", ASKED).name) == ("all-minilm", "near")
    assert router.route("ann", read_prompt({"prompt": "hello"})).name == "talker"


def test_remote_embedding_model_needs_explicit_opt_in() -> None:
    router = router_of(RouteConfig("far", "gemini", "text-embedding-004", **FREE))
    assert router.vector_model == ""
    with pytest.raises(ActFailed, match="no model vectors"):
        router.route("ann", ASKED)
    router = router_of(RouteConfig("far", "gemini", "any", vectors=True, **FREE))
    assert router.route("ann", ASKED).name == "far"


async def test_local_encoder_is_used_when_no_route_embeds() -> None:
    router = router_of(TALKER)
    router.encoder = EncoderRoute(SimpleNamespace(name="mini#1f", vectors=lambda _: [[1.0, 2.0]]))
    answer = await router.prompt("ann", router.route("ann", ASKED), ASKED, stop_reason=str)
    assert json.loads(answer.json)["embeddings"] == ["AACAPwAAAEA="]
    assert router.route("ann", read_prompt({"embed": ["one"]})).name == "talker"
