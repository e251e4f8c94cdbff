"""Prompts and embeddings."""

import base64
import json
import struct
from collections.abc import Iterator, Sequence
from typing import Any

from akshi_values import Json, Reply, ToolCall
from wit_world.imports import inference as _inference

from akshi._files import files
from akshi._host import _joined, runtime
from akshi._http import _letters
from akshi._turns import _async


class inference:
    """Call language models. This needs the `inference` capability."""

    @staticmethod
    def prompt(
        prompt: str | Sequence[tuple[str, str] | Json],
        *,
        model: str | None = None,
        max_tokens: int | None = None,
        temperature: float | None = None,
        stop: Sequence[str] = (),
        tools: Sequence[Json] = (),
        schema: Json | None = None,
        images: Sequence[Json] = (),
        tool_choice: str | Json | None = None,
        parallel_tool_calls: bool | None = None,
        reasoning_effort: str | None = None,
        strict: bool | None = None,
        json_object: bool = False,
        stream: bool = False,
    ) -> Reply:
        """Send a prompt to a model, and return its reply.

        Args:
            prompt: A string, or a list of messages. Each message is a `(role, content)` tuple with
                the role "system", "user" or "assistant", or a dict as in docs/spec/agent-abi.md.
            model: The name of a route configured on the node. By default, the node chooses.
            max_tokens: The maximum number of output tokens.
            temperature: The sampling temperature, from 0 to 2.
            stop: Up to four stop sequences.
            tools: Tool definitions, each with `name`, `description` and `inputSchema`. Requested
                calls are returned in `Reply.tool_calls`; use `Assistant` to run them automatically.
            schema: A JSON schema for the reply.
            images: Images to attach to the last message. These, and the images inside messages,
                may be items from `task.files`.
            tool_choice: "auto", "none", "required", or `{"name": ...}` to force one tool.
            parallel_tool_calls: Pass False to allow at most one tool call per reply.
            reasoning_effort: How much the model should reason, such as "low" or "high".
            strict: Ask the provider to guarantee that the reply matches `schema`.
            json_object: Require a JSON object of any shape. Cannot be combined with `schema`.
            stream: Stream the reply's text to the task's sender as it is generated.
        """
        if isinstance(prompt, str) and not images:
            request: Json = {"prompt": prompt}
        else:
            request = {"messages": _messages(prompt, images)}
        more = {
            "model": model,
            "max_tokens": max_tokens,
            "temperature": temperature,
            "schema": schema,
            "stop": list(stop) or None,
            "tools": list(tools) or None,
            "tool_choice": tool_choice,
            "parallel_tool_calls": parallel_tool_calls,
            "reasoning_effort": reasoning_effort,
            "strict": strict,
            "json_object": json_object or None,
            "stream": stream or None,
        }
        request |= {key: value for key, value in more.items() if value is not None}
        answer = json.loads(runtime.call(_inference.prompt, _joined(_pieces(request))))
        used = answer.get("usage") or {}
        reply = Reply(
            answer["text"],
            answer["model"],
            answer["finish"],
            used.get("tokens_in"),
            used.get("tokens_out"),
            answer.get("cost"),
            [ToolCall.read(call) for call in answer.get("tool_calls", ())],
            answer.get("reasoning_content"),
            answer.get("extra_content"),
            answer.get("refusal"),
            answer.get("context_nearly_full", False),
        )
        arguments = [call.arguments for call in reply.tool_calls]
        written = _letters(f"{reply.text} {json.dumps(arguments, ensure_ascii=False)}")
        if b"akshiinternal" in written:
            runtime.state().suspect_replies.add(written)
        return reply

    @staticmethod
    def embed(texts: Sequence[str], *, model: str | None = None) -> list[tuple[float, ...]]:
        """Return an embedding vector for each of up to 16 strings."""
        request = {"embed": list(texts)} | ({} if model is None else {"model": model})
        answer = json.loads(runtime.call(_inference.prompt, json.dumps(request)))
        found = map(base64.b64decode, answer["embeddings"])
        return [struct.unpack(f"<{len(vector) // 4}f", vector) for vector in found]

    prompt_async = staticmethod(_async(prompt))
    embed_async = staticmethod(_async(embed))


def _messages(prompt: str | Sequence[tuple[str, str] | Json], images: Sequence[Json]) -> list[Json]:
    given: Sequence[Any] = [("user", prompt)] if isinstance(prompt, str) else prompt
    messages: list[Json] = [
        {"role": item[0], "content": item[1]} if isinstance(item, tuple) else dict(item)
        for item in given
    ]
    for message in messages:
        if shown := [*message.get("images", ()), *(images if message is messages[-1] else ())]:
            message["images"] = list(map(files.image, shown))
    return messages


def _pieces(table: Json) -> Iterator[str]:
    """Serialize the prompt `table` as JSON, yielding the text in fragments.

    This saves memory, because `json.dumps` would make three copies of each image.
    """
    key = next((key for key in ("messages", "images", "raw") if key in table), None)
    value = table.get(key or "")
    is_plain = isinstance(value, str) and '"' not in value and "\\" not in value
    if not is_plain and not (isinstance(value, list) and all(type(item) is dict for item in value)):
        yield json.dumps(table)
        return
    rest = {name: field for name, field in table.items() if name != key}
    yield json.dumps({**rest, key: "" if is_plain else []})[:-2]
    if isinstance(value, str):
        yield from (value, '"}')
        return
    for number, member in enumerate(value or ()):
        yield from ("," if number else "", *_pieces(member))
    yield "]}"
