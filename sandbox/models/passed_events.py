"""Convert a complete provider response into stream events.

This is needed for replayed responses, and for servers that ignore the request to stream.
"""

from collections.abc import Iterator
from typing import Any

from sandbox.formats import guest_json
from sandbox.formats.original import ModelApi
from sandbox.models.protocol import Json


def is_whole(event: Json) -> bool:
    """Return whether `event` is a complete, non-streamed Messages or Responses API result."""
    return event.get("type") == "message" or event.get("object") == "response"


def events_of(api: ModelApi, body: Json) -> Iterator[Json]:
    """Convert a complete model response, `body`, to the events that would have streamed it.

    For chat completions, the final event with the token counts is omitted.
    """
    if api == "messages":
        yield from _of_message(body)
    elif api == "responses":
        for number, event in enumerate(_of_response(body)):
            yield event | {"sequence_number": number}
    else:
        choice = dict(body["choices"][0])
        delta = dict(choice.pop("message"))
        if calls := delta.get("tool_calls"):
            delta["tool_calls"] = [{"index": index, **call} for index, call in enumerate(calls)]
        head = body | {"object": "chat.completion.chunk", "usage": None}
        yield head | {"choices": [{"index": 0, "delta": delta, "finish_reason": None}]}
        yield head | {"choices": [choice | {"delta": {}}]}


def _of_message(body: Json) -> Iterator[Json]:
    end = {key: body.get(key) for key in ("stop_reason", "stop_sequence")}
    yield {"type": "message_start", "message": body | dict.fromkeys(end) | {"content": []}}
    for index, block in enumerate(_objects(body.get("content"))):
        begun = dict(block)
        deltas = []
        for key in ("text", "thinking", "signature"):
            if key in block:
                begun[key] = ""
                deltas.append({"type": f"{key}_delta", key: block[key]})
        if "input" in block:
            begun["input"] = {}
            written = guest_json.write(block["input"])
            deltas.append({"type": "input_json_delta", "partial_json": written})
        yield {"type": "content_block_start", "index": index, "content_block": begun}
        for delta in deltas:
            yield {"type": "content_block_delta", "index": index, "delta": delta}
        yield {"type": "content_block_stop", "index": index}
    yield {"type": "message_delta", "delta": end, "usage": body.get("usage") or {}}
    yield {"type": "message_stop"}


def _of_response(body: Json) -> Iterator[Json]:
    begun: Json = body | {"status": "in_progress", "output": [], "usage": None}
    yield {"type": "response.created", "response": begun}
    for index, item in enumerate(_objects(body.get("output"))):
        at = {"output_index": index, "item_id": item.get("id")}
        kind = item.get("type")
        key = {"function_call": "arguments", "custom_tool_call": "input"}.get(str(kind))
        empty: Json = {"content": []} if kind == "message" else {key: ""} if key else {}
        yield {"type": "response.output_item.added", "output_index": index, "item": item | empty}
        if key:
            yield {"type": f"response.{kind}_{key}.delta", **at, "delta": item.get(key)}
            yield {"type": f"response.{kind}_{key}.done", **at, key: item.get(key)}
        for number, part in enumerate(_objects(item.get("content")) if kind == "message" else ()):
            yield from _of_part(part, at | {"content_index": number})
        yield {"type": "response.output_item.done", "output_index": index, "item": item}
    end = "incomplete" if body.get("status") == "incomplete" else "completed"
    yield {"type": f"response.{end}", "response": body}


def _of_part(part: Json, at: Json) -> Iterator[Json]:
    kind = part.get("type")
    key = "refusal" if "refusal" in part else "text"
    yield {"type": "response.content_part.added", **at, "part": part | {key: ""}}
    yield {"type": f"response.{kind}.delta", **at, "delta": part.get(key), "logprobs": []}
    yield {"type": f"response.{kind}.done", **at, key: part.get(key), "logprobs": []}
    yield {"type": "response.content_part.done", **at, "part": part}


def _objects(value: Any) -> list[Json]:
    return [item for item in value if isinstance(item, dict)] if isinstance(value, list) else []
