"""Embeddings have the same format for every provider."""

import json
from typing import Any

import pytest

from sandbox.capabilities.inference.parsing import TEXTS_MAX, read_prompt
from sandbox.errors import ActFailed, FaultCode, MalformedInput
from sandbox.models.provider_requests import Provider
from sandbox.rules.budget import Money
from tests.akshi_mesh.features.inference.routers import PRICE, ask, failure_of, router_of
from tests.akshi_mesh.http.world import answer, saying, serving

TWO = read_prompt({"embed": ["one", "two"], "model": "small"})
FIRST, SECOND = "AACAPwAAAEA=", "AABAQAAAgEA="  # 1 and 2, 3 and 4
USAGE = {"prompt_tokens": 1_000, "total_tokens": 1_000}
NUMBERS = [[1.0, 2.0], [3.0, 4.0]]


def openai(first: object, second: object) -> Any:
    data = [{"index": 1, "embedding": second}, {"index": 0, "embedding": first}]
    return {"object": "list", "data": data, "usage": USAGE}


@pytest.mark.parametrize(
    ("provider", "said", "path"),
    [
        ("openai", openai(FIRST, SECOND), "/v1/embeddings"),
        ("openai", openai(*NUMBERS), "/v1/embeddings"),
        ("ollama", {"embeddings": NUMBERS, "prompt_eval_count": 1_000}, "/api/embed"),
    ],
)
@pytest.mark.parametrize("indent", [None, 1])
async def test_every_provider_gives_the_same_vectors(
    provider: Provider, said: Any, path: str, indent: int | None
) -> None:
    async with serving(saying(answer(json.dumps(said, indent=indent).encode()))) as server:
        got = await ask(router_of(server, provider=provider, price=PRICE), TWO)
        assert json.loads(got.json) == {
            "embeddings": [FIRST, SECOND],
            "model": "small",
            "usage": {"tokens_in": 1_000, "tokens_out": 0},
            "cost": "0.001USD",
        }
        assert got.cost == Money.parse("0.001USD")
        assert server.lines[0] == f"POST {path} HTTP/1.1"
        sent = json.loads(server.requests[0].partition(b"\r\n\r\n")[2])
        assert (sent["model"], sent["input"]) == ("model-7b", ["one", "two"])
        assert sent.get("truncate") is (False if provider == "ollama" else None)


@pytest.mark.parametrize(
    "data",
    [
        [{"embedding": FIRST}, {"embedding": SECOND, "index": 1}],  # Gemini
        [{"embedding": SECOND, "index": 1}, {"embedding": FIRST}],
        [{"embedding": FIRST, "index": None}, {"embedding": SECOND, "index": None}],
    ],
)
async def test_embedding_response_may_omit_index_and_usage(data):
    async with serving(saying(answer(json.dumps({"data": data}).encode()))) as server:
        router = router_of(server, price=PRICE)
        got = await ask(router, TWO)
        assert json.loads(got.json)["embeddings"] == [FIRST, SECOND]
        assert got.cost == router.route("ann", TWO).ceiling


@pytest.mark.parametrize(
    "said",
    [
        {},
        {"data": []},
        {"data": [{"index": 0, "embedding": FIRST}]},  # one of two
        openai(FIRST, "no base64"),
        openai(FIRST, "AAA="),  # half a number
        openai(FIRST, [1.0, "x"]),
        openai(FIRST, [1e300]),
        openai(FIRST, None),
        {"data": [{"embedding": FIRST}, {"embedding": SECOND, "index": "1"}]},
        {"data": [FIRST, SECOND]},
        {"embeddings": 7},
    ],
)
async def test_incomplete_embedding_response_is_unknown_and_not_retried(said: object) -> None:
    async with serving(saying(answer(json.dumps(said).encode()))) as server:
        failure = await failure_of(router_of(server, price=PRICE), TWO)
        assert failure.code is FaultCode.UNKNOWN
        assert len(server.requests) == 1


async def test_provider_without_embeddings_gets_no_request() -> None:
    async with serving(saying()) as server:
        with pytest.raises(ActFailed, match="does not support embeddings"):
            await ask(router_of(server, provider="anthropic"), TWO)
        assert server.requests == []


@pytest.mark.parametrize(
    "wrong",
    [
        {"embed": []},
        {"embed": ["x"] * (TEXTS_MAX + 1)},
        {"embed": [""]},
        {"embed": "x"},
        {"embed": ["x"], "prompt": "x"},
    ],
)
def test_invalid_embed_input_is_rejected(wrong: Any) -> None:
    with pytest.raises(MalformedInput, match="embed"):
        read_prompt(wrong)


async def test_ollama_keeps_an_embedding_model_as_long_as_its_route_says() -> None:
    async with serving(saying(answer(json.dumps({"embeddings": NUMBERS}).encode()))) as server:
        await ask(router_of(server, provider="ollama", keep_alive_s=60), TWO)
        assert json.loads(server.requests[0].partition(b"\r\n\r\n")[2])["keep_alive"] == "60s"
