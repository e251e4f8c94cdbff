"""Finish the body of a request, whoever has encoded it: check it, adapt it, and add its images.

Encoders get a short mark in the place of each image. So megabytes are neither parsed nor copied
to the side process, and they join the body only as bytes.
"""

import base64
from collections.abc import Iterator, Mapping, Set
from dataclasses import replace
from typing import Any, Final

from sandbox.capabilities.inference import Prompt, PromptImage, Route, Table
from sandbox.errors import RequestFailed
from sandbox.formats import guest_json
from sandbox.models.provider_refusals import ErrorBody

Json = dict[str, Any]
LIMITS: Final = ("max_tokens", "max_completion_tokens", "max_output_tokens")
NONCE_BYTES: Final = 18  # a multiple of three, so that all marks begin alike in base64
MARK_END_CHARS: Final = 4  # the number of the image: three bytes
# Hints, without which an answer is still right: the node cuts the text at a `stop` itself.
_DROPPED: Final = ("temperature", "stop", "stop_sequences", "stream_options")
_RENAMED: Final = {"max_tokens": "max_completion_tokens", "max_completion_tokens": "max_tokens"}
# Other fields could multiply the cost, keep a conversation, or make the provider act.
_FIELDS: Final = frozenset(
    {
        *("messages", "input", "instructions", "system", "tools", "tool_choice"),
        *("parallel_tool_calls", "response_format", "text", "output_config", "include", "usage"),
        *("thinking", "reasoning", "reasoning_effort", *LIMITS, *_DROPPED),
    }
)
_ITEMS: Final = (None, "message", "function_call", "function_call_output", "reasoning")
_PARTS: Final = (
    *("text", "input_text", "output_text", "refusal", "tool_use", "tool_result"),
    *("thinking", "redacted_thinking", "reasoning_text"),
)


def without_images(prompt: Prompt, nonce: bytes) -> tuple[Prompt, dict[str, str]]:
    """Return `prompt` with a mark for each image, and the images by their marks."""
    images: dict[str, str] = {}

    def marked(image: PromptImage) -> PromptImage:
        mark = base64.b64encode(nonce + len(images).to_bytes(3)).decode()
        images[mark] = image.base64
        return PromptImage(image.media_type, mark)

    messages = (
        replace(one, images=tuple(map(marked, one.images))) if one.images else one
        for one in prompt.messages
    )
    return replace(prompt, messages=tuple(messages)), images


def written(body: Table, images: Mapping[str, str], *, is_long: bool = False) -> bytes:
    """Return `body` as JSON, with each image once in the place of its mark."""
    text = guest_json.write(body, is_long=is_long)
    left = dict(images)
    if not left:
        return text.encode()
    start = next(iter(left))[:-MARK_END_CHARS]
    first, *others = text.split(start)
    pieces = [first]
    for other in others:
        mark = start + other[:MARK_END_CHARS]
        pieces += (left.pop(mark, mark), other[MARK_END_CHARS:])
    return b"".join(map(str.encode, pieces))


def checked(body: object, route: Route, *, is_responses: bool) -> Json:
    """Return the body that the side process has written, as far as the gate has allowed it.

    Raises:
        RequestFailed: it could cost more than was reserved, or make the provider fetch or act.
    """
    if not isinstance(body, dict):
        raise RequestFailed("a request that is not an object")
    limits = [body[key] for key in LIMITS if key in body]
    if not limits or not all(type(one) is int and 0 < one <= route.max_tokens for one in limits):
        raise RequestFailed("a request without the limit of its route")
    if any(one.get("type") not in (None, "function", "custom") for one in _tables(body, "tools")):
        raise RequestFailed("a request with a tool of the provider")
    for item in (*_tables(body, "messages"), *_tables(body, "input")):
        if item.get("type") not in _ITEMS or not all(map(_is_inline, _parts(item))):
            raise RequestFailed("a request that refers to something outside")
    fixed = {"model": route.model, "stream": True}
    if is_responses:
        fixed["store"] = False  # else OpenAI keeps the conversation for 30 days
    return {key: value for key, value in body.items() if key in _FIELDS} | fixed


def _tables(holder: Json, key: str) -> list[Json]:
    found = holder.get(key)
    if found is None or isinstance(found, str):
        return []
    if not isinstance(found, list) or not all(isinstance(one, dict) for one in found):
        raise RequestFailed(f"a request with odd {key}")
    return found


def _parts(item: Json) -> Iterator[Json]:
    for part in (*_tables(item, "content"), *_tables(item, "output")):
        yield part
        yield from _tables(part, "content")


def _is_inline(part: Json) -> bool:
    match part:
        case {"type": "image", "source": {"type": "base64"}}:
            return True
        case {"type": "image_url", "image_url": {"url": str(url)}}:
            return url.startswith("data:")
        case {"type": "input_image", "image_url": str(url)}:
            return url.startswith("data:")
    return part.get("type") in _PARTS


def merged(body: Table, extra: Table) -> Json:
    """Return `body` with the fields of `extra`; tables of both are merged.

    >>> merged({"options": {"seed": 1}}, {"options": {"top_k": 2}})
    {'options': {'seed': 1, 'top_k': 2}}
    """
    found = dict(body)
    for key, value in extra.items():
        are_tables = isinstance(value, dict) and isinstance(found.get(key), dict)
        found[key] = merged(found[key], value) if are_tables else value
    return found


def workaround_for(refusal: ErrorBody, fields: Set[str], workarounds: Set[str]) -> str | None:
    """Return the refused one of `fields`, if a request may drop or rename it; else None."""
    param = refusal.facts.param
    is_new = param in fields and param not in workarounds and _RENAMED.get(param) not in workarounds
    return param if is_new and refusal.is_unsupported and param in {*_DROPPED, *_RENAMED} else None


def with_workarounds(body: Table, workarounds: Set[str]) -> Json:
    """Return `body` with the fields in `workarounds` renamed or dropped."""
    return {
        _RENAMED[key] if key in workarounds else key: value
        for key, value in body.items()
        if key not in workarounds or key in _RENAMED
    }
