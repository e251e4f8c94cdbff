"""Every request of a native agent passes the real gate. tests/frameworks uses real clients."""

import json
from typing import Any
from unittest.mock import AsyncMock, patch

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st

from identity.trust import Capability
from sandbox.capabilities.inference.answer import ModelAnswer, answer_of_vectors
from sandbox.capabilities.inference.ask_model import on_text
from sandbox.errors import ActFailed, FaultCode
from sandbox.formats import guest_json
from sandbox.pacing.keep_alive import COMMENT, send_stream
from sandbox.rules.endpoint import EndpointRule
from sandbox.runtimes.native.loopback.endpoints import Endpoints
from sandbox.runtimes.native.loopback.last_prompt import LastPrompt
from sandbox.runtimes.native.loopback.server import WebRequest
from sandbox.runtimes.native.loopback.tools import TOOLS, example_of
from tests.sandbox.fakes import spec
from tests.sandbox.runtimes.loopback.endpoint_client import SERVER, Files, Inside
from tests.sandbox.runtimes.native_world import Parrot

SAID = [{"role": "user", "content": "hi"}]
PROMPT = {"model": "gpt-9", "max_tokens": 9, "stream": True, "messages": SAID, "input": SAID}
MESSAGE = {"message": {"parts": [{"text": "hi"}]}}
MODEL_PATHS = ["/v1/chat/completions", "/v1/responses", "/v1/messages"]


async def test_model_details_require_the_inference_capability(nursery):
    model = json.loads((await Inside(nursery).ask("/v1/models/a%2Fb")).body)
    assert (model["id"], model["context_window"], model["max_output_tokens"]) == ("a/b", 8000, 2000)
    assert (await Inside(nursery, capabilities=frozenset()).ask("/v1/models/a")).status == 403


@pytest.mark.parametrize("streams", [True, False])
@pytest.mark.parametrize("path", MODEL_PATHS)
async def test_last_prompt_error_is_kept_until_a_prompt_succeeds(nursery, path, streams):
    inside, prompt = Inside(nursery), PROMPT | {"stream": streams}
    lost = AsyncMock(side_effect=ActFailed(FaultCode.UNKNOWN, "its answer was lost"))
    with patch.object(inside.ports.models, "prompt", lost):
        await inside.ask(path, prompt)
    await inside.ask("/v1/messages/count_tokens", PROMPT)
    assert "its answer was lost" in inside.last.why
    await inside.ask(path, prompt)
    assert not inside.last.why
    await inside.ask("/v1/embeddings", {"input": 5})
    assert not inside.last.why
    await inside.ask(path, {"model": "m"})
    assert inside.last.why


@pytest.mark.parametrize(
    ("api", "end", "fails"),
    [
        ("responses", {"finish": "length"}, True),
        ("responses", {"passed": {"incomplete_details": {"reason": "max_output_tokens"}}}, True),
        ("responses", {"passed": {"incomplete_details": None}}, False),
        # With this API, the agent continues or reports the reason.
        ("chat", {"finish": "length"}, False),
    ],
)
def test_truncated_responses_api_answer_is_a_failure(api, end, fails):
    (last := LastPrompt()).answered(api, {"model": "m", "finish": "", **end})
    assert ("was cut off" in last.why) is fails


async def test_each_endpoint_names_the_missing_capability(
    nursery: trio.Nursery,
) -> None:
    inside = Inside(nursery, capabilities=frozenset())
    for capability, response in (
        *[("inference", await inside.ask(path, PROMPT)) for path in MODEL_PATHS],
        ("inference", await inside.ask("/v1/embeddings", {"model": "m", "input": "a"})),
        ("inference", await inside.ask("/v1/models", host="api.openai.com")),
        ("a2a", await inside.ask("/a2a/self/reader/.well-known/agent-card.json")),
        ("http_fetch", await inside.ask("/", host="example.org")),
    ):
        assert response.status == 403
        assert f"has no capability {capability}".encode() in response.body
    assert "no capability a2a" in await inside.rpc("/a2a/self/reader", "SendMessage", MESSAGE)
    assert "no capability mcp" in await inside.rpc("/mcp/files", "tools/list", {})
    assert "no capability mcp" in await inside.tool("/mcp/files", "read", {})
    for name, function in TOOLS.items():
        if function.capability is not None:
            said = await inside.tool("/mcp", name, example_of(name))
            assert f"no capability {function.capability}" in said


def test_each_capability_has_an_endpoint_or_tools_with_valid_examples() -> None:
    served = {
        Capability.INFERENCE,
        Capability.MCP,
        *(function.capability for function in TOOLS.values()),
    }
    assert served == {None, *Capability}
    for name, function in TOOLS.items():
        function.read(**example_of(name))


async def test_capabilities_are_exposed_as_mcp_tools(nursery: trio.Nursery) -> None:
    inside = Inside(nursery, capabilities=frozenset({Capability.JOURNAL}))
    listed = (await inside.rpc("/mcp", "tools/list", {}))["tools"]
    assert {tool["name"].partition("_")[0] for tool in listed} == {"task", "journal"}
    await inside.tool("/mcp", "journal_append", {"text": "milk", "tag": "note"})
    assert "milk" in await inside.tool("/mcp", "journal_read", {"after": "", "limit": 5})
    for limit in (-1, 1 << 32, True, "5"):
        said = await inside.tool("/mcp", "journal_read", {"after": "", "limit": limit})
        assert said == 'expected arguments like {"after":"","limit":20}'


@pytest.mark.parametrize(
    "url",
    [
        "http://assistant.akshi.internal/save-notes",
        "http://blobs.akshi.internal/1/0",
        "http://reader.akshi.internal/part",
        "http://cancel.akshi.internal/",
    ],
)
async def test_fetch_tool_refuses_the_urls_that_the_node_answers_itself(nursery, url):
    request = {"url": url, "method": "POST", "body": "a"}
    said = await Inside(nursery).tool("/mcp", "http_fetch_fetch", {"request": request})
    assert "reserved for the node" in said


async def test_only_listed_tools_of_servers_are_called(nursery: trio.Nursery) -> None:
    inside = Inside(nursery)
    listed = await inside.rpc("/mcp", "tools/list", {}, host="tools.example.org")
    assert listed["tools"] == [{"name": "read"}]
    assert await inside.tool("/mcp/files", "read", {"page": 3}) == '{"page":3}'
    assert "erase is not in the tools" in await inside.tool("/mcp/files", "erase", {})
    assert "has no MCP server other" in await inside.tool("/mcp/other", "read", {})


async def test_large_image_result_of_a_tool_reaches_the_program(nursery: trio.Nursery) -> None:
    shot = {"content": [{"type": "image", "data": "AAAA" * 500_000, "mimeType": "image/png"}]}
    inside = Inside(nursery)
    with patch.object(Files, "call_tool", AsyncMock(return_value=json.dumps(shot))):
        assert await inside.rpc("/mcp/files", "tools/call", {"name": "read"}) == shot


async def test_only_listed_agents_get_tasks(nursery: trio.Nursery) -> None:
    inside, path = Inside(nursery), "/a2a/friend/reader"
    assert "not in [agents.peers]" in await inside.rpc("/a2a/friend/boss", "SendMessage", MESSAGE)
    at_once = MESSAGE | {"configuration": {"returnImmediately": True}}
    sent = (await inside.rpc(path, "SendMessage", at_once))["task"]
    assert sent["status"] == {"state": "TASK_STATE_WORKING"}
    assert [parts for _, parts in inside.node.state.sent] == ['[{"text":"hi"}]']
    await inside.rpc(path, "CancelTask", {"id": sent["id"]})
    assert inside.node.state.cancelled == [sent["id"]]
    inside.node.ended[sent["id"]] = '{"status":"ended"}'
    assert (await inside.rpc(path, "GetTask", {"id": sent["id"]}))["status"] == "ended"
    assert "not sent by this task" in await inside.rpc(path, "GetTask", {"id": "f" * 64})


@pytest.mark.parametrize("breaks", [False, True])
@pytest.mark.parametrize("path", MODEL_PATHS)
async def test_text_is_streamed_while_the_model_generates(
    nursery: trio.Nursery, path: str, breaks: bool, autojump_clock: trio.testing.MockClock
) -> None:
    inside = Inside(nursery)

    class Slow(Parrot):
        async def prompt(self, *given: Any, **named: Any) -> ModelAnswer:
            await trio.sleep(15)
            on_text.get()("user")
            await trio.sleep(15)
            if breaks:
                raise ActFailed(FaultCode.UNKNOWN, "it broke off")
            return await super().prompt(*given, **named)

    inside.ports.models = Slow()
    before, first, rest = (await inside.ask(path, PROMPT)).body.split(COMMENT)
    assert (before, b'"user"' in first) == (b"", True)
    assert (b"it broke off" if breaks else b'": hi"') in rest


async def test_embedding_response_size_is_limited(nursery: trio.Nursery) -> None:
    class Embedder(Parrot):
        async def prompt(self, agent: str, route: Any, prompt: Any, **_: Any) -> ModelAnswer:
            vectors = ["A" * 4_096] * len(prompt.embed)
            return ModelAnswer(
                guest_json.write(answer_of_vectors(vectors, route=route, tokens_in=1, cost=None)),
                None,
            )

    inside = Inside(nursery)
    inside.ports.models = Embedder()
    some = await inside.ask("/v1/embeddings", {"model": "m", "input": ["a"] * 17})
    assert len(json.loads(some.body)["data"]) == 17
    many = await inside.ask("/v1/embeddings", {"model": "m", "input": ["a"] * 64})
    assert b"send 32 inputs" in many.body


async def test_allowlisted_provider_host_is_not_redirected_to_node_models(
    nursery: trio.Nursery,
) -> None:
    inside = Inside(nursery, endpoints=(EndpointRule.parse("GET api.openai.com"),))
    assert "OPENAI_BASE_URL" not in inside.endpoints.environment
    assert (await inside.ask("/v1/models", host="api.openai.com")).body.startswith(b"GET https")


WORDS = st.sampled_from(
    ["message", "parts", "configuration", "id", "name", "arguments", "text", "_meta"]
)
VALUES = st.recursive(
    st.none() | st.integers() | st.sampled_from(["", "\ud800", "read", *TOOLS]),
    lambda below: st.lists(below, max_size=2) | st.dictionaries(WORDS, below, max_size=3),
    max_leaves=6,
)


@settings(max_examples=40)
@given(st.dictionaries(WORDS, VALUES))
def test_arbitrary_rpc_params_get_a_response(params: object) -> None:
    async def ask() -> None:
        async with trio.open_nursery() as nursery:
            inside = Inside(nursery, peers_allowed=())
            for path in ("/mcp", "/mcp/files", "/a2a/self/%ff"):
                for method in ("initialize", "tools/call", "SendMessage", "GetTask", "CancelTask"):
                    assert await inside.rpc(path, method, params)
            nursery.cancel_scope.cancel()

    trio.run(ask)


@pytest.mark.parametrize("is_coding", [True, False])
async def test_only_a_coding_agent_gets_progress_during_a_slow_call(autojump_clock, is_coding):
    async def slow_call(*_):
        await trio.sleep(125)
        return '{"content": []}'

    settings = {"protocol": "acp", "workspace": "/srv/shop"} if is_coding else {}
    endpoints = Endpoints(spec(mcp_servers=(SERVER,), tier=2, command=("a",), **settings), list)
    assert "tools.example.org" not in str(endpoints.environment)
    params = {"name": "read", "_meta": {"progressToken": 0}}
    body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params})
    accept = (("accept", "application/json, text/event-stream"),)
    request = WebRequest("http", "akshi.internal", 80, "POST", "/mcp/files", accept, body.encode())
    response = await endpoints.respond(request, AsyncMock(call=slow_call))
    assert bool(response.events) == is_coding
    if is_coding:
        send = AsyncMock()
        await send_stream(response.events, begin=AsyncMock(), send=send, sign=b"")
        *notes, last = (json.loads(call.args[0].split(b"data:")[1]) for call in send.call_args_list)
        assert [note["params"]["progress"] for note in notes] == list(range(1, 13))
        assert last["result"] == {"content": []}
