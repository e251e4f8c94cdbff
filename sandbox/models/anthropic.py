"""Serve Anthropic's Messages API by translating it to `inference.prompt`.

Optional hints (`top_p`, `top_k`, `cache_control` …) are ignored. Server-side tools are refused,
because they would bypass the gate.
"""

from collections.abc import Iterator
from typing import Any, Final

from sandbox.capabilities.inference.parsing import read_prompt
from sandbox.errors import MalformedInput
from sandbox.formats import guest_json, json_cbor
from sandbox.hostcall import PROMPT_BYTES_MAX
from sandbox.models.protocol import (
    CUT_OFF,
    EMPTY,
    FILTERED,
    Answer,
    ArgumentReader,
    Event,
    Json,
    ModelProtocol,
    ModelRefusal,
    ModelRequest,
    ModelWriter,
    list_of,
    model_of,
    refuse_keys,
    restore_state,
    state_of,
    table_of,
    without_none,
)
from sandbox.models.provider_refusals import TOO_LONG

_TOO_LONG: Final = "prompt is too long"  # clients match this phrase to compact their history
_EFFORTS: Final = ((4_096, "low"), (16_384, "medium"))  # thinking budget thresholds; above is high
_BYTES_A_TOKEN: Final = 3  # English has about 4, code and other languages fewer
_TOKENS_AN_IMAGE: Final = 1_600  # for a downscaled photo, per Anthropic's documentation
_CHOICES: Final = {"auto": "auto", "any": "required", "none": "none"}
_KINDS: Final = {
    400: "invalid_request_error",
    401: "authentication_error",
    402: "billing_error",
    403: "permission_error",
    404: "not_found_error",
    413: "request_too_large",
    422: "invalid_request_error",
    429: "rate_limit_error",
    529: "overloaded_error",
}


def read_messages(body: object) -> ModelRequest:
    """Parse the body of `POST /messages`.

    This checks the structure; `read_prompt` checks values.

    Raises:
        MalformedInput: The request is malformed, or uses an unsupported feature.
    """
    body = table_of(body, "body")
    refuse_keys(body, "mcp_servers", "container")
    reader = ArgumentReader()
    messages = [
        message for item in list_of(body, "messages") for message in _messages(item, reader)
    ]
    system, _ = _content(body.get("system"))
    if system:
        messages.insert(0, {"role": "system", "content": system})
    output = table_of(body.get("output_config") or {}, "output_config")
    form = output.get("format") or body.get("output_format")
    choice = table_of(body.get("tool_choice") or {}, "tool_choice") if body.get("tools") else {}
    prompt: Json = {
        "messages": messages,
        "model": model_of(body),
        "max_tokens": body.get("max_tokens"),
        "temperature": body.get("temperature"),
        "stop": body.get("stop_sequences") or None,
        "tools": [_tool(table_of(tool, "tools")) for tool in list_of(body, "tools")] or None,
        "tool_choice": _choice(choice) if choice else None,
        "parallel_tool_calls": False if choice.get("disable_parallel_tool_use") else None,
        "reasoning_effort": output.get("effort") or _effort(body.get("thinking")),
        "schema": None if form is None else table_of(form, "format").get("schema"),
    }
    return ModelRequest(without_none(prompt), is_streamed=body.get("stream") is True)


def count_tokens(body: object) -> tuple[str, Json]:
    """Handle `POST /messages/count_tokens`, and return the model name and the response body.

    The count is estimated from the size, since asking a provider would disclose the prompt. Raises
    `MalformedInput`, like `read_messages`.
    """
    request = read_messages(body)
    argument = json_cbor.dumps(request.prompt, is_long=True)
    prompt = read_prompt(request.prompt)
    text_bytes = len(argument) - prompt.images_bytes
    if text_bytes > PROMPT_BYTES_MAX:
        raise MalformedInput(f"JSON exceeds {PROMPT_BYTES_MAX} bytes, excluding images")
    images = sum(len(message.images) for message in prompt.messages)
    return request.model, {"input_tokens": text_bytes // _BYTES_A_TOKEN + images * _TOKENS_AN_IMAGE}


def _effort(thinking: object) -> str | None:
    """Map a `thinking` setting to the nearest reasoning effort, or None for the default."""
    thinking = table_of(thinking or {}, "thinking")
    if thinking.get("type") == "disabled":
        return "none"
    budget = thinking.get("budget_tokens")
    if not isinstance(budget, int):
        return None
    return next((effort for below, effort in _EFFORTS if budget < below), "high")


def _messages(item: object, reader: ArgumentReader) -> Iterator[Json]:
    """Split an Anthropic message into one message per tool result, plus one for the rest."""
    item = table_of(item, "messages")
    role = item.get("role")
    content = item.get("content")
    rest: list[Any] = []
    calls: list[Json] = []
    state = None
    for block in content if isinstance(content, list) else ():
        match table_of(block, "content").get("type"):
            case "tool_result":
                yield _result(block)
            case "tool_use":
                call = {key: block.get(key) for key in ("id", "name")}
                calls.append({**call, "arguments": block.get("input")})
            case "redacted_thinking":
                state = block.get("data")
            case kind if kind != "thinking":  # only the original provider can use thinking blocks
                rest.append(block)
    text, images = _content(rest if isinstance(content, list) else content)
    message: Json = {"role": role, "content": text}
    if images:
        message["images"] = images
        message["content"] = text or EMPTY
    if calls:
        message["tool_calls"] = calls
        restore_state(message, state, reader)
    if len(message) > 2 or text:
        yield message


def _result(block: Json) -> Json:
    text, images = _content(block.get("content"))
    text = f"The tool reports an error: {text}" if block.get("is_error") else text
    result = {"role": "tool", "tool_call_id": block.get("tool_use_id"), "content": text or EMPTY}
    return result | ({"images": images} if images else {})


def _content(content: object) -> tuple[str, list[Json]]:
    """Return the text and the images of a message, a system prompt or the result of a tool."""
    if content is None or isinstance(content, str):
        return content or "", []
    if not isinstance(content, list):
        raise MalformedInput("content: expected a string, or an array of blocks")
    texts = []
    images = []
    for block in content:
        kind = block.get("type") if isinstance(block, dict) else None
        if kind == "text" and isinstance(block.get("text"), str):
            texts.append(block["text"])
        elif kind == "image":
            source = table_of(block.get("source"), "source of an image")
            if source.get("type") != "base64":
                # The provider would fetch a URL, outside the gate.
                raise MalformedInput("source: expected an image in base64")
            images.append({"raw": source.get("data"), "mediaType": source.get("media_type")})
        else:
            known = "text, image, tool_use or tool_result"
            raise MalformedInput(f"content: a block must be {known}, not {str(kind)[:40]}")
    return "\n\n".join(texts), images


def _tool(item: Json) -> Json:
    if item.get("type", "custom") != "custom":
        raise MalformedInput(
            f"tools: {str(item['type'])[:40]}: provider-side tools are not supported"
        )
    return {
        "name": item.get("name"),
        "description": item.get("description") or item.get("name"),
        "inputSchema": item.get("input_schema"),
        **without_none({"strict": item.get("strict")}),
    }


def _choice(choice: Json) -> object:
    if choice.get("type") == "tool":
        return {"name": choice.get("name")}
    return _CHOICES.get(str(choice.get("type")), choice)


class MessageWriter(ModelWriter):
    """Formats a model's response for the Anthropic Messages API."""

    def whole(self, answer: Answer) -> Json:
        blocks: list[Json] = [{"type": "text", "text": answer["text"]}] if answer["text"] else []
        blocks += _blocks_after_the_text(answer)
        return {**self._head(), "content": blocks, **_end(answer), "usage": _usage(answer)}

    def _begin(self) -> Iterator[Event]:
        end = {"stop_reason": None, "stop_sequence": None}
        usage = {"input_tokens": 0, "output_tokens": 0}  # known at the end
        yield _event(
            "message_start", message={**self._head(), "content": [], **end, "usage": usage}
        )

    def _begin_text(self) -> Iterator[Event]:
        yield _event("content_block_start", index=0, content_block={"type": "text", "text": ""})

    def _text(self, part: str) -> Event:
        delta = {"type": "text_delta", "text": part}
        return _event("content_block_delta", index=0, delta=delta)

    def _finish(self, answer: Answer) -> Iterator[Event]:
        if self._sent_chars:
            yield _event("content_block_stop", index=0)
        for index, block in enumerate(_blocks_after_the_text(answer), min(self._sent_chars, 1)):
            begun = block
            delta = None
            if block["type"] == "tool_use":
                begun = block | {"input": {}}
                arguments = guest_json.write(block["input"])
                delta = {"type": "input_json_delta", "partial_json": arguments}
            elif block["type"] == "text":
                begun = block | {"text": ""}
                delta = {"type": "text_delta", "text": block["text"]}
            yield _event("content_block_start", index=index, content_block=begun)
            if delta is not None:
                yield _event("content_block_delta", index=index, delta=delta)
            yield _event("content_block_stop", index=index)
        yield _event("message_delta", delta=_end(answer), usage=_usage(answer))
        yield _event("message_stop")

    def _head(self) -> Json:
        return {
            "id": f"msg_{self._id}",
            "type": "message",
            "role": "assistant",
            "model": self._request.model,
        }


def _event(name: str, **facts: object) -> Event:
    return name, {"type": name, **facts}


def _blocks_after_the_text(answer: Answer) -> Iterator[Json]:
    if "refusal" in answer:
        yield {"type": "text", "text": answer["refusal"]}
    if state := state_of(answer):
        yield {"type": "redacted_thinking", "data": state}
    for call in answer.get("tool_calls", ()):
        use = {"type": "tool_use", "id": call["id"], "name": call["name"]}
        yield use | {"input": _input(call["arguments"])}


def _input(arguments: str) -> Json:
    """Parse a model's tool call `arguments` into the `input` object of a `tool_use` block.

    If the string is not a JSON object, return `{"arguments": arguments}`.
    """
    try:
        found = ArgumentReader().read(arguments)
    except MalformedInput:
        found = None
    return found if isinstance(found, dict) else {"arguments": arguments}


def _end(answer: Answer) -> Json:
    """Map any provider's finish reason to Anthropic's `stop_reason`."""
    reason = "tool_use" if answer.get("tool_calls") else "end_turn"
    if answer["finish"] in CUT_OFF:
        reason = "max_tokens"
    elif answer["finish"] in FILTERED or "refusal" in answer:
        reason = "refusal"
    return {"stop_reason": reason, "stop_sequence": None}


def _usage(answer: Answer) -> Json:
    usage = answer["usage"]
    cached = usage.get("tokens_cached", 0)  # Anthropic excludes these from input_tokens
    tokens_in = max(0, (usage["tokens_in"] or 0) - cached)
    counts = {"input_tokens": tokens_in, "output_tokens": usage["tokens_out"] or 0}
    return counts | ({"cache_read_input_tokens": cached} if cached else {})


def write_error(refusal: ModelRefusal) -> Json:
    """Build an Anthropic-style error body. We add `code`, which Anthropic clients ignore."""
    code = refusal.provider.code if refusal.provider else ""
    message = refusal.message
    if code == TOO_LONG and _TOO_LONG not in message:
        message = f"{_TOO_LONG}: {message}"
    error = {"type": _KINDS.get(refusal.status, "api_error"), "message": message}
    return {"type": "error", "error": error | ({"code": code} if code else {})}


MESSAGES: Final = ModelProtocol("messages", read_messages, MessageWriter, write_error)
