"""Model providers on loopback that reject a conversation's history by the real ones' rules.

A test sets `reply` before each prompt: a text, or a list of (tool, arguments). Each provider adds
its own reasoning data and call IDs. No rule was checked against a real provider; each names its
source. `strict_providers.py` has the rules about everything but the history.
"""

import hashlib
import itertools
import json
import re
from contextlib import contextmanager

from tests import strict_providers
from tests.http_server import LoopbackServer, QuietHandler
from tests.strict_providers import BASES, Refused, refuse_if

# name: provider, model
MODELS = {
    "gpt": ("openai", "gpt-4.1"),
    "responses": ("openai", "gpt-6-astra"),
    "claude": ("anthropic", "claude-opus-5-5"),
    "new-claude": ("anthropic", "claude-opus-5-9"),
    "gemini": ("gemini", "gemini-3-flash-preview"),
    "deepseek": ("deepseek", "deepseek-v4-pro"),
    "ollama": ("ollama", "qwen3"),
    "local": ("xai", "kimi"),  # a server without rules of its own, but with unusual IDs
}
GEMINI_SIGNATURES = {"c2lnbmVk", "skip_thought_signature_validator"}
THOUGHT = "Let me think. " * 600  # 8 KB
_numbers = itertools.count()


def check_pairs(steps):
    """Check a list of (call IDs, IDs of the results that follow them).

    Source: the tool-calling guides of OpenAI and Claude: each call has one result, right after it.
    """
    for calls, results in steps:
        refuse_if(sorted(calls) != sorted(results), "each call needs exactly one result")


def chat_steps(messages):
    steps = []
    for message in messages:
        if message["role"] == "tool":
            steps[-1][1].append(message.get("tool_call_id"))
        else:
            steps.append(([call.get("id") for call in message.get("tool_calls") or ()], []))
    return steps


def check_chat(provider, body):
    messages = body["messages"]
    steps = chat_steps(messages)
    check_pairs(steps)
    ids = [call_id for calls, _ in steps for call_id in calls]
    answers = [message for message in messages if message["role"] == "assistant"]
    if provider == "openai":
        # Source: public error reports, such as microsoft/autogen issue 6377.
        refuse_if(any(len(call_id) > 40 for call_id in ids), "tool_calls.id: string too long")
    if provider == "deepseek" and body.get("tools"):
        # Source: DeepSeek's guide to thinking mode: with tools, all earlier reasoning goes back.
        # NousResearch/hermes-agent pull request 17341: V4 Pro rejects an empty string.
        has_reasoning = all(answer.get("reasoning_content") for answer in answers)
        refuse_if(not has_reasoning, "The reasoning_content must be passed back to the API.")
    if provider == "gemini":
        # Source: Gemini's docs on thought signatures: the first call of each step in the current
        # turn needs its signature, or the documented placeholder.
        start = max(at for at, message in enumerate(messages) if message["role"] == "user")
        for message in messages[start:]:
            for call in message.get("tool_calls", ())[:1]:
                google = call.get("extra_content", {}).get("google", {})
                is_signed = google.get("thought_signature") in GEMINI_SIGNATURES
                refuse_if(not is_signed, "Function call is missing a thought_signature")


def chat(provider, body, reply):
    check_chat(provider, body)
    delta = {"content": reply}
    if not isinstance(reply, str):
        calls = []
        for index, (name, arguments) in enumerate(reply):
            call_id = f"call_{next(_numbers)}"
            if provider == "xai":  # as Kimi's template numbers them, in each reply anew
                call_id = f"functions.{name}:{index}" + "x" * 30 * index
            function = {"name": name, "arguments": json.dumps(arguments)}
            calls.append({"index": index, "id": call_id, "type": "function", "function": function})
        if provider == "gemini":
            calls[0]["extra_content"] = {"google": {"thought_signature": "c2lnbmVk"}}
        delta = {"tool_calls": calls}
    thought = {"reasoning_content": THOUGHT} if provider in {"deepseek", "xai"} else {}
    head = {"id": "c1", "object": "chat.completion.chunk", "created": 1, "model": body["model"]}
    for piece, finish in (({"role": "assistant"} | thought, None), (delta, None), ({}, "stop")):
        yield head | {"choices": [{"index": 0, "delta": piece, "finish_reason": finish}]}
    yield "[DONE]"


def responses(_provider, body, reply):
    given = body["input"]
    calls, results = (
        [item["call_id"] for item in given if item.get("type") == kind]
        for kind in ("function_call", "function_call_output")
    )
    check_pairs([(calls, results)])
    # Source: public error reports, such as experientiallabs/experiential pull request 801.
    refuse_if(any(len(call_id) > 64 for call_id in calls), "call_id: string too long")
    for item in given:
        # Source: OpenAI's reasoning guide: without `store`, an item is its encrypted content.
        is_foreign = item.get("type") == "reasoning" and item.get("encrypted_content") != THOUGHT
        refuse_if(is_foreign, "The encrypted content could not be verified.")
    items = [{"type": "reasoning", "id": f"rs_{next(_numbers)}", "summary": []}]
    items[0]["encrypted_content"] = THOUGHT
    for name, arguments in [] if isinstance(reply, str) else reply:
        number = next(_numbers)
        call = {"type": "function_call", "id": f"fc_{number}", "call_id": f"call_{number}"}
        items.append(call | {"name": name, "arguments": json.dumps(arguments)})
    whole = {"id": "resp_1", "object": "response", "created_at": 1, "model": body["model"]}
    whole |= {"output": [], "tools": [], "tool_choice": "auto", "parallel_tool_calls": True}
    yield {"type": "response.created", "response": whole | {"status": "in_progress"}}
    for index, item in enumerate(items):
        yield {"type": "response.output_item.added", "output_index": index, "item": item}
        yield {"type": "response.output_item.done", "output_index": index, "item": item}
    if isinstance(reply, str):
        place = {"output_index": 1, "item_id": "msg_1", "content_index": 0, "logprobs": []}
        yield {"type": "response.output_text.delta", "delta": reply, **place}
    yield {"type": "response.completed", "response": whole | {"status": "completed"}}


def blocks_of(content):
    """Return a Claude message's blocks, without what the signature does not cover."""
    blocks = [{"type": "text", "text": content}] if isinstance(content, str) else content
    return [{key: block[key] for key in block if key != "cache_control"} for block in blocks]


def signature_after(body, messages):
    prefix = [blocks_of(body.get("system", [])), blocks_of(body.get("tools", []))]
    prefix += [blocks_of(message["content"]) for message in messages]
    return hashlib.sha256(json.dumps(prefix, sort_keys=True).encode()).hexdigest()


def check_anthropic(body):
    # Source: Claude's docs on forcing tool use and on thinking, for Opus 5.5.
    refuse_if((body.get("tool_choice") or {}).get("type") in {"any", "tool"}, "tool_choice")
    refuse_if((body.get("thinking") or {}).get("type") == "disabled", "thinking is always on")
    messages = body["messages"]
    ids = []
    for at, message in enumerate(messages):
        blocks = blocks_of(message["content"])
        # Source: public error reports.
        refuse_if(any(block.get("text", "x").strip() == "" for block in blocks), "empty text")
        calls = [block["id"] for block in blocks if block["type"] == "tool_use"]
        # Source: Claude's guide to parallel tool use: all results go first, in one message.
        following = blocks_of(messages[at + 1]["content"]) if calls else []
        check_pairs([(calls, [block.get("tool_use_id") for block in following[: len(calls)]])])
        ids += calls
        for block in blocks:
            # Source: Claude's docs on preserved thinking: a block is bound to the system prompt,
            # the tools and all messages before it.
            if block["type"] == "thinking":
                is_stale = block["signature"] != signature_after(body, messages[:at])
                refuse_if(is_stale, "The `thinking` block is bound to a different conversation.")
    # Source: public error reports, such as maximhq/bifrost issue 5097 and trycua/cua issue 524.
    refuse_if(len(set(ids)) < len(ids), "`tool_use` ids must be unique")
    is_valid = all(re.fullmatch(r"[a-zA-Z0-9_-]+", call_id) for call_id in ids)
    refuse_if(not is_valid, "tool_use.id: String should match pattern")


def anthropic(_provider, body, reply):
    check_anthropic(body)
    message = {"id": "msg_1", "type": "message", "role": "assistant", "model": body["model"]}
    usage = {"input_tokens": 9, "output_tokens": 9}
    yield {"type": "message_start", "message": message | {"content": [], "usage": usage}}
    signature = signature_after(body, body["messages"])
    thinking = {"type": "thinking", "thinking": THOUGHT, "signature": ""}
    blocks = [(thinking, {"type": "signature_delta", "signature": signature})]
    if isinstance(reply, str):
        blocks.append(({"type": "text", "text": ""}, {"type": "text_delta", "text": reply}))
    for name, arguments in [] if isinstance(reply, str) else reply:
        call = {"type": "tool_use", "id": f"toolu_{next(_numbers)}", "name": name, "input": {}}
        blocks.append((call, {"type": "input_json_delta", "partial_json": json.dumps(arguments)}))
    for index, (block, delta) in enumerate(blocks):
        yield {"type": "content_block_start", "index": index, "content_block": block}
        yield {"type": "content_block_delta", "index": index, "delta": delta}
        yield {"type": "content_block_stop", "index": index}
    end = {"stop_reason": "end_turn" if isinstance(reply, str) else "tool_use"}
    yield {"type": "message_delta", "delta": end, "usage": usage}
    yield {"type": "message_stop"}


def ollama(_provider, body, reply):
    for message in body["messages"]:
        # Source: Ollama's docs on tool calling: arguments are objects, and results name their tool.
        calls = message.get("tool_calls", ())
        are_objects = all(isinstance(call["function"]["arguments"], dict) for call in calls)
        refuse_if(not are_objects, "cannot unmarshal string into arguments")
        refuse_if(message["role"] == "tool" and "tool_name" not in message, "no tool_name")
    said = {"role": "assistant", "content": reply, "thinking": THOUGHT}
    if not isinstance(reply, str):  # its calls have no IDs
        calls = [{"function": {"name": name, "arguments": given}} for name, given in reply]
        said |= {"content": "", "tool_calls": calls}
    yield {"message": said, "done": True, "done_reason": "stop"}


APIS = {"completions": chat, "responses": responses, "messages": anthropic, "chat": ollama}


class _Handler(QuietHandler):
    disable_nagle_algorithm = True

    def do_POST(self):
        server = self.server
        text = self.read_body().decode()
        _, provider, *_, last = self.path.partition("?")[0].split("/")
        server.last_request = text
        status = 200
        try:
            words = "This model's maximum context length was exceeded."
            refuse_if(len(text) > server.window_chars, words, "messages", "context_length_exceeded")
            events = APIS[last](provider, json.loads(text), server.reply)
            api = strict_providers.APIS[last]
            data = "".join(strict_providers.framed(event, api) for event in events).encode()
        except Refused as refused:
            server.rejections.append(f"{provider}: {refused.error['message']}")
            status = refused.status
            data = json.dumps({"type": "error", "error": refused.error}).encode()
        self.send_body(status, data, "text/event-stream")


class HistoryProviders(LoopbackServer):
    """All providers at one port. `rejections` has the reason for each rejected request."""

    def __init__(self):
        super().__init__(_Handler)
        self.reset()

    def reset(self):
        self.reply = "Yes"
        self.window_chars = 1 << 30
        self.rejections = []
        self.last_request = ""

    @property
    def routes(self):
        """All of MODELS as lines of runtime.toml. They have prices, so prompts are reserved for."""
        lines = []
        for name, (provider, model) in MODELS.items():
            url = f"{self.url}{BASES[provider]}"
            values = {"name": name, "provider": provider, "model": model, "base_url": url}
            values |= {"price_in": "1.00USD", "price_out": "1.00USD"}
            values |= {"dialect": "openai"} if provider == "openai" else {}
            lines += ["[[router.routes]]", *(f'{key} = "{value}"' for key, value in values.items())]
        return "\n".join([*lines, ""])


@contextmanager
def serving_history_providers():
    with HistoryProviders() as server:
        yield server
