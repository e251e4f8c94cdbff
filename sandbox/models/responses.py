"""Serve OpenAI's Responses API by translating it to `inference.prompt`.

The node is stateless here, so each request must contain all messages. Server-side tools are
refused, because they would bypass the gate.
"""

import hashlib
from collections.abc import Iterator
from typing import Any, Final

from sandbox.errors import MalformedInput
from sandbox.models.openai import (
    ROLES,
    choice_of,
    custom_input,
    custom_names,
    effort_of,
    form_of,
    image_in,
    tool_of,
    write_error,
)
from sandbox.models.protocol import (
    CUT_OFF,
    EMPTY,
    FILTERED,
    Answer,
    ArgumentReader,
    Event,
    Json,
    ModelProtocol,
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

_TEXTS: Final = ("input_text", "output_text", "text")  # not a set: a type may be unhashable
_OPTIONAL: Final = ("web_search", "tool_search", "image_generation")
_NAME_CHARS_MAX: Final = 64  # the tool name limit that all providers accept
_ADDED: Final = "additional_tools"
_INCOMPLETE: Final = {  # finish reason -> `incomplete_details.reason`
    **dict.fromkeys(CUT_OFF, "max_output_tokens"),
    **dict.fromkeys(FILTERED, "content_filter"),
}


def read_responses(body: object) -> ModelRequest:
    """Parse the body of `POST /responses`. `read_prompt` validates the values later.

    Raises:
        MalformedInput: The request is malformed, or uses an unsupported feature.
    """
    body = table_of(body, "body")
    for key in ("previous_response_id", "conversation", "background"):
        if body.get(key):
            raise MalformedInput(f"{key}: this node does not store conversations")
    refuse_keys(body, "prompt")
    given = body.get("input")
    items = (
        [{"role": "user", "content": given}] if isinstance(given, str) else list_of(body, "input")
    )
    if body.get("instructions"):
        items = [{"role": "system", "content": body["instructions"]}, *items]
    form = table_of(table_of(body.get("text") or {}, "text").get("format") or {}, "format")
    optional = optional_tools(body)
    tools, grouped = _flattened(
        [tool for tool in _offered(body) if tool.get("type") not in optional]
    )
    prompt: Json = {
        "messages": _messages(items),
        "model": model_of(body),
        "max_tokens": body.get("max_output_tokens"),
        "temperature": body.get("temperature"),
        "tools": [tool_of(tool.get("type"), tool) for tool in tools] or None,
        "tool_choice": _choice(body.get("tool_choice")) if tools else None,
        "parallel_tool_calls": body.get("parallel_tool_calls") if tools else None,
        "reasoning_effort": effort_of(body),
        **form_of(form.get("type", "text"), form, "format"),
    }
    return ModelRequest(
        without_none(prompt),
        is_streamed=body.get("stream") is True,
        custom_tools=custom_names(tools, prompt["tools"] or ()),
        grouped_tools=grouped,
    )


def optional_tools(body: Json) -> tuple[str, ...]:
    """Return the types of provider-side tools, such as web search, to drop instead of refuse.

    Codex includes these tools by default, but works without them. They are only dropped if the
    request also offers tools that the client runs itself; otherwise the result is empty.
    """
    has_own = any(
        tool.get("type") in ("function", "custom", "namespace") for tool in _offered(body)
    )
    return _OPTIONAL if has_own else ()


def _offered(body: Json) -> list[Json]:
    items = [] if isinstance(body.get("input"), str) else list_of(body, "input")
    holders = (body, *(item for item in items if table_of(item, "input").get("type") == _ADDED))
    return [table_of(tool, "tools") for holder in holders for tool in list_of(holder, "tools")]


def _flattened(offered: list[Json]) -> tuple[list[Json], dict[str, Json]]:
    """Flatten OpenAI's tool namespaces.

    Return the tools, and a map back to their original names.
    """
    tools = []
    grouped = {}
    for entry in offered:
        if entry.get("type") != "namespace":
            tools.append(entry)
            continue
        for tool in (table_of(member, "tools") for member in list_of(entry, "tools")):
            place = {"namespace": entry.get("name"), "name": tool.get("name")}
            if not all(isinstance(part, str) for part in place.values()):
                raise MalformedInput("tools: a tool namespace and each tool in it must have a name")
            grouped[name := _flat_name(place)] = place
            tools.append(tool | {"name": name})
    return tools, grouped


def _flat_name(item: Json) -> Any:
    """Return a single name for a tool and its namespace, shortened with a hash if too long.

    A tool without a namespace, or in the namespace `functions`, keeps its name.
    """
    namespace = item.get("namespace")
    name = item.get("name")
    if not isinstance(namespace, str) or not isinstance(name, str) or namespace == "functions":
        return name  # Codex's instructions refer to `functions` tools without a prefix
    flat = f"{namespace}__{name}"
    if len(flat) <= _NAME_CHARS_MAX:
        return flat
    mark = hashlib.sha256(flat.encode(errors="replace")).hexdigest()[:8]
    return f"t{mark}_{flat[len(mark) + 2 - _NAME_CHARS_MAX :]}"


def _messages(items: list[Any]) -> list[Json]:
    """Convert input items to messages, merging each turn's text, reasoning and tool calls."""
    messages = list[Json]()
    arguments = ArgumentReader()
    states: dict[int, object] = {}  # reasoning state, by message index
    state = None
    for item in (table_of(entry, "input") for entry in items):
        match item.get("type", "message"):
            case "message":
                role = item.get("role")
                _add(messages, _message(ROLES.get(str(role), role), item.get("content")))
            case "function_call" | "custom_tool_call":
                if not messages or messages[-1]["role"] != "assistant":
                    messages.append({"role": "assistant", "content": ""})
                messages[-1].setdefault("tool_calls", []).append(_call(item, arguments))
                if state is not None:
                    states[len(messages) - 1] = state
                    state = None
            case "function_call_output" | "custom_tool_call_output":
                result = _message("tool", item.get("output"))
                messages.append(result | {"tool_call_id": item.get("call_id")})
            case "reasoning":
                state = item.get("encrypted_content")
            case kind if kind != _ADDED:
                raise MalformedInput(f"input: this node does not support {str(kind)[:40]}")
    for place, state in states.items():
        restore_state(messages[place], state, arguments)
    return messages


def _message(role: object, content: object) -> Json:
    text, images = _content(content)
    return {"role": role, "content": text or EMPTY} | ({"images": images} if images else {})


def _add(messages: list[Json], message: Json) -> None:
    """Append `message` to a conversation.

    Assistant text that directly follows a message with only tool calls is merged into that message
    instead.
    """
    last = messages[-1] if messages else {}
    if message["role"] == "assistant" and "tool_calls" in last and not last["content"]:
        last["content"] = message["content"]
    else:
        messages.append(message)


def _call(item: Json, arguments: ArgumentReader) -> Json:
    call = {"id": item.get("call_id"), "name": _flat_name(item)}
    if item["type"] == "custom_tool_call":
        return call | {"arguments": {"input": item.get("input")}}
    return call | {"arguments": arguments.read(str(item.get("arguments") or ""))}


def _content(content: object) -> tuple[str, list[Json]]:
    """Return the text and the images of an item."""
    if content is None or isinstance(content, str):
        return content or "", []
    if not isinstance(content, list):
        raise MalformedInput("content: expected a string, or an array of parts")
    texts = []
    images = []
    for part in (table_of(entry, "content") for entry in content):
        if part.get("type") in _TEXTS and isinstance(part.get("text"), str):
            texts.append(part["text"])
        elif part.get("type") == "refusal":
            texts.append(str(part.get("refusal")))
        elif part.get("type") == "input_image":
            images.append(image_in(part.get("image_url")))
        else:
            raise MalformedInput(
                f"content: a part must be text or an image, not {str(part.get('type'))[:40]}"
            )
    return "\n\n".join(texts), images


def _choice(choice: object) -> object:
    if not isinstance(choice, dict):
        return choice
    return choice_of(choice.get("type"), choice | {"name": _flat_name(choice)})


class ResponsesWriter(ModelWriter):
    """Formats a model's response for OpenAI's Responses API."""

    def __init__(self, id: str, created_s: int, request: ModelRequest) -> None:
        super().__init__(id, created_s, request)
        self._number = 0  # the next event's sequence number

    def whole(self, answer: Answer) -> Json:
        reason = _INCOMPLETE.get(answer["finish"])
        return {
            **self._head("incomplete" if reason else "completed"),
            "incomplete_details": {"reason": reason} if reason else None,
            "output": self._items(answer),
            "usage": _usage(answer),
        }

    def _begin(self) -> Iterator[Event]:
        yield self._event("response.created", response=self._head("in_progress"))

    def _begin_text(self) -> Iterator[Event]:
        yield self._event("response.output_item.added", output_index=0, item=self._message([]))
        yield self._event("response.content_part.added", **self._place(0), part=_text_part(""))

    def _text(self, part: str) -> Event:
        return self._event("response.output_text.delta", **self._place(0), delta=part, logprobs=[])

    def _finish(self, answer: Answer) -> Iterator[Event]:
        whole = self.whole(answer)
        for index, item in enumerate(whole["output"]):
            if item["type"] == "message":
                yield from self._rest_of_message(item)
            elif item["type"] == "reasoning":
                yield self._event("response.output_item.added", output_index=index, item=item)
            else:
                yield from self._call_events(index, item)
            yield self._event("response.output_item.done", output_index=index, item=item)
        yield self._event(f"response.{whole['status']}", response=whole)

    def _rest_of_message(self, item: Json) -> Iterator[Event]:
        if not self._sent_chars:
            yield self._event("response.output_item.added", output_index=0, item=self._message([]))
        for number, part in enumerate(item["content"]):
            place = self._place(number)
            kind = part["type"]
            key = "refusal" if kind == "refusal" else "text"
            if number or not self._sent_chars:
                yield self._event("response.content_part.added", **place, part=part | {key: ""})
            if kind == "refusal":
                yield self._event("response.refusal.delta", **place, delta=part[key])
                yield self._event("response.refusal.done", **place, refusal=part[key])
            else:
                yield self._event("response.output_text.done", **place, text=part[key], logprobs=[])
            yield self._event("response.content_part.done", **place, part=part)

    def _call_events(self, index: int, call: Json) -> Iterator[Event]:
        key = "input" if call["type"] == "custom_tool_call" else "arguments"
        begun = call | {key: "", "status": "in_progress"}
        yield self._event("response.output_item.added", output_index=index, item=begun)
        name = f"response.{call['type']}_{key}"
        place = {"output_index": index, "item_id": call["id"]}
        yield self._event(f"{name}.delta", **place, delta=call[key])
        yield self._event(f"{name}.done", **place, name=call["name"], **{key: call[key]})

    def _event(self, kind: str, **facts: Any) -> Event:
        self._number += 1
        return kind, {"type": kind, "sequence_number": self._number - 1, **facts}

    def _place(self, part: int) -> Json:
        return {"item_id": f"msg_{self._id}", "output_index": 0, "content_index": part}

    def _items(self, answer: Answer) -> list[Json]:
        """Return the output items. The message is first, because its text is streamed first."""
        calls = [self._call(*pair) for pair in enumerate(answer.get("tool_calls", ()))]
        parts = [_text_part(answer["text"])] if answer["text"] else []
        if "refusal" in answer:
            parts.append({"type": "refusal", "refusal": answer["refusal"]})
        items = [self._message(parts or [_text_part("")])] if parts or not calls else []
        if state := state_of(answer):
            item = {"id": f"rs_{self._id}", "type": "reasoning", "summary": []}
            items.append(item | {"encrypted_content": state})
        return items + calls

    def _message(self, parts: list[Json]) -> Json:
        """Build the message item. Without `parts`, it is marked as in progress."""
        return {
            "id": f"msg_{self._id}",
            "type": "message",
            "role": "assistant",
            "status": "completed" if parts else "in_progress",
            "content": parts,
        }

    def _call(self, number: int, call: Json) -> Json:
        item = {"call_id": call["id"], "name": call["name"], "status": "completed"}
        item |= self._request.grouped_tools.get(call["name"], {})
        if call["name"] in self._request.custom_tools:
            item |= {"type": "custom_tool_call", "input": custom_input(call["arguments"])}
            return {"id": f"ctc_{self._id}{number}", **item}
        item |= {"type": "function_call", "arguments": call["arguments"]}
        return {"id": f"fc_{self._id}{number}", **item}

    def _head(self, status: str) -> Json:
        return {
            "id": f"resp_{self._id}",
            "object": "response",
            "created_at": self._created_s,
            "model": self._request.model,
            "status": status,
            "output": [],
            "parallel_tool_calls": self._request.prompt.get("parallel_tool_calls", True),
            "tool_choice": "auto",
            "tools": [],
            "error": None,
            "incomplete_details": None,
            "instructions": None,
            "metadata": {},
        }


def _text_part(text: str) -> Json:
    return {"type": "output_text", "text": text, "annotations": [], "logprobs": []}


def _usage(answer: Answer) -> Json | None:
    tokens_in = answer["usage"]["tokens_in"]
    tokens_out = answer["usage"]["tokens_out"]
    if tokens_in is None or tokens_out is None:
        return None
    return {
        "input_tokens": tokens_in,
        "input_tokens_details": {"cached_tokens": answer["usage"].get("tokens_cached", 0)},
        "output_tokens": tokens_out,
        "output_tokens_details": {"reasoning_tokens": 0},
        "total_tokens": tokens_in + tokens_out,
    }


RESPONSES: Final = ModelProtocol("responses", read_responses, ResponsesWriter, write_error)
