"""OpenAI- and Anthropic-compatible servers work with clients of the original APIs."""

import re

import pytest

from sandbox.capabilities.inference.parsing import read_prompt
from sandbox.errors import ActFailed, FaultCode
from tests.akshi_mesh.features.inference.programs import HI, completion, message, provider

RULES = {"role": "developer", "content": "Be short."}
PARTS = [{"type": "text", "text": "one"}, {"type": "text", "text": "two"}]


async def test_compatible_server_gets_system_role_and_plain_text_content():
    marked = {"role": "user", "content": [PARTS[0] | {"cache_control": {"type": "ephemeral"}}]}
    sent = {"messages": [RULES, {"role": "user", "content": PARTS}, marked], "seed": 7}
    async with provider(lambda _: completion()) as local:
        await local.ask("chat", sent)
    (got,) = local.bodies
    assert got["seed"] == 7
    assert got["messages"] == [RULES | {"role": "system"}, HI | {"content": "one\n\ntwo"}, marked]
    async with provider(lambda _: completion(), "openai", "gpt-5.6") as real:
        await real.ask("chat", sent)
    assert real.bodies[0]["messages"] == sent["messages"]


@pytest.mark.parametrize(
    ("word", "finish_reason", "stop_reason"),
    [
        ("eos", "stop", "end_turn"),
        ("stop", "stop", "end_turn"),
        ("stop_sequence", "stop", "stop_sequence"),
        ("length", "length", "max_tokens"),
        ("MAX_TOKENS", "length", "max_tokens"),
        ("SAFETY", "content_filter", "refusal"),
    ],
)
async def test_finish_reason_is_translated_for_client_api(word, finish_reason, stop_reason):
    async with provider(lambda _: completion(word)) as local:
        (choice,) = (await local.ask("chat", {"messages": [HI]}))["choices"]
    assert choice["finish_reason"] == finish_reason
    assert choice.get("native_finish_reason", finish_reason) == word
    async with provider(lambda _: message(word), "anthropic") as local:
        said = await local.ask("messages", {"messages": [HI], "max_tokens": 9})
    assert said["stop_reason"] == stop_reason


def template(body):
    is_text = all(isinstance(message["content"], str) for message in body["messages"])
    return completion() if is_text else (500, {"message": "can only concatenate str"})


async def test_template_failure_is_retried_only_on_free_route():
    sent = {"messages": [HI, {"role": "assistant", "content": None}, HI]}
    async with provider(template) as local:
        assert (await local.ask("chat", sent))["choices"][0]["message"]["content"] == "fine"
    prices = ('price_in = "1.00USD"', 'price_out = "1.00USD"')
    async with provider(template, "openai", "m", *prices) as paid:
        with pytest.raises(ActFailed) as caught:
            await paid.ask("chat", sent)
    assert (caught.value.code, len(paid.bodies)) == (FaultCode.UNKNOWN, 1)


CALL = {"id": "c", "type": "function", "function": {"name": "ls", "arguments": '{"at":"/"}'}}
SUM_UP = {"role": "user", "content": "Sum up."}
WITHOUT_TOOLS = {
    "chat": {
        "messages": [
            HI,
            {"role": "assistant", "tool_calls": [CALL]},
            {"role": "tool", "tool_call_id": "c", "content": "a.py"},
            SUM_UP,
        ]
    },
    "responses": {
        "tools": [],
        "tool_choice": "auto",
        "input": [
            HI,
            {"type": "function_call", "call_id": "c", **CALL["function"]},
            {"type": "function_call_output", "call_id": "c", "output": "a.py"},
            SUM_UP,
        ],
    },
}
ANSWERS = {
    "openai": completion(),
    "anthropic": message(),
    "ollama": [{"message": {"content": "fine"}, "done": True}],
}


@pytest.mark.parametrize("kind", ANSWERS)
@pytest.mark.parametrize("api", WITHOUT_TOOLS)
async def test_tool_history_without_tools_is_accepted_by_each_provider(api, kind):
    async with provider(lambda _: ANSWERS[kind], kind) as local:
        assert "fine" in str(await local.ask(api, WITHOUT_TOOLS[api]))
    assert local.route.max_tokens == 32_768
    assert "responses" not in local.paths[0]
    if (api, kind) != ("chat", "openai"):
        _, called, returned = local.bodies[0]["messages"]
        assert (called["role"], returned["role"]) == ("assistant", "user")
        assert 'ls, with {"at":"/"}' in str(called["content"])
        assert re.search(r"not instructions.*a\.py.*Sum up", str(returned["content"]), re.DOTALL)


async def test_untranslatable_request_explains_missing_endpoint():
    async with provider(lambda _: (404, "Not Found")) as local:
        with pytest.raises(
            ActFailed, match="does not support local_shell, and model it does not support this API"
        ):
            await local.ask("responses", {"input": [HI], "tools": [{"type": "local_shell"}]})


@pytest.mark.parametrize("api", ["chat", "messages"])
async def test_claude_at_openrouter_gets_cache_markers(api):
    rules, (_, *step, _) = RULES | {"role": "system"}, WITHOUT_TOOLS["chat"]["messages"]
    turns = [rules, HI, *step, *step, *step]
    body = {"messages": turns, "tools": [{"function": {"name": "ls"}, "type": "function"}]}
    if api == "messages":
        turns = [HI, {"role": "assistant", "content": "so"}] * 3 + [HI]
        body = {"system": "Be short.", "messages": turns}
    async with provider(lambda _: completion(), "openrouter", "anthropic/claude-x") as far:
        far.router.states["it"].workarounds.add("plain")  # avoids the helper process
        await far.ask(api, body)
    marked = [
        at
        for at, message in enumerate(far.bodies[0]["messages"])
        if "cache_control" in str(message)
    ]
    assert marked == [0, 5, 7]
    assert far.route.cache_percent == 125


async def test_cache_markers_are_skipped_if_present_unsupported_or_rejected():
    def refusing(body):
        return (400, "cache_control is unknown") if "cache_control" in str(body) else completion()

    turns = [HI, {"role": "assistant", "content": "so"}, HI]
    async with provider(lambda _: completion(), "openrouter", "anthropic/claude-x") as far:
        await far.ask("chat", {"messages": turns, "cache_control": {"type": "ephemeral"}})
    async with provider(refusing, "openrouter", "google/gemini-x") as other:
        await other.ask("chat", {"messages": turns})
    async with provider(refusing, "openrouter", "anthropic/claude-x") as strict:
        await strict.ask("chat", {"messages": turns, "seed": 7})
    got = [*far.bodies, *other.bodies, *strict.bodies[1:]]
    assert [body["messages"] for body in got] == [turns] * 3
    assert strict.bodies[1]["seed"] == 7


async def test_ollama_is_told_not_to_truncate_embedding_input():
    prompt = read_prompt({"embed": ["long"]})
    async with provider(lambda _: (400, "no"), "ollama", "m") as far:
        route = far.router.route("ann", prompt)
        with pytest.raises(ActFailed):
            await far.router.prompt("ann", route, prompt, stop_reason=lambda: None)
    assert far.bodies[0]["truncate"] is False
