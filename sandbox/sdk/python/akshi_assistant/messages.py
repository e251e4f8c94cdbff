"""Convert A2A messages to prompt messages, and measure and shorten prompt messages."""

import json
import re
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from akshi._host import _is_library_value, _plain
from akshi_values import IMAGE_TYPES, Json, Message, Parts, is_earlier, is_file

SHORT_CHARS = 1_000  # shorter results are never truncated to fit the context window
_MESSAGE_BYTES = 16  # what a chat template adds to each message
_IMAGE_BYTES = 4_000  # an image takes about as many tokens as this much text
_FILE = ("raw", "url")  # the content keys of a file part
_CUT = "\n(the rest is too long for you)"


def message_of(parts: Parts, metadata: Json, *, reads: bool) -> Json:
    """Convert A2A parts to one user message for a prompt, without their images.

    Files other than images appear only by name. They are labeled "attached" if `reads` is true,
    which means that the model gets their text separately, and "not shown" otherwise. If a chat has
    merged several messages, `metadata` says where they start, and a blank line separates them.
    """
    starts = metadata.get("messageStarts")
    messages: list[list[str]] = [[]]
    for at, part in enumerate(parts):
        if isinstance(starts, list) and at in starts:
            messages.append([])
        texts = messages[-1]
        if is_earlier(part) or is_image(part):
            continue
        if "text" in part:
            texts.append(part["text"])
        elif "data" in part:
            texts.append(text_of(part["data"]))
        else:
            texts.append(
                f"(attached: {file_label(part)})" if reads else f"({file_label(part)}, not shown)"
            )
    return user_message("\n\n".join("\n".join(texts) for texts in messages if texts))


def file_label(part: Json) -> str:
    return f"a file {part.get('filename', '')} {part.get('mediaType', '')}"


def user_message(text: str) -> Json:
    return {"role": "user", "content": text or "(no text)"}


def text_of(value: Any) -> str:
    if value is None:
        return "Done."
    return (
        value
        if isinstance(value, str)
        else json.dumps(value, ensure_ascii=False, default=_for_json)
    )


def _for_json(value: object) -> object:
    with suppress(TypeError):
        if _is_library_value(value):
            return _plain(value)
    return str(value)


def text_of_message(message: Message, *, reads: bool) -> str:
    """Return a message's text, data and file names as one string."""
    parts = [
        {key: value for key, value in part.items() if key not in _FILE} for part in message.parts
    ]
    return str(message_of(parts, message.metadata, reads=reads)["content"])


def unread_notice(parts: Parts) -> str:
    """Return a notice listing the non-image attachments in `parts`, which are not read."""
    names = [
        str(part.get("filename") or part.get("mediaType") or "a file")
        for part in parts
        if part.keys() & _FILE and not (is_earlier(part) or is_image(part))
    ]
    return f"Not read: {', '.join(names)}; this agent reads no attachments" if names else ""


def is_image(part: Json) -> bool:
    return bool(is_file(part) and part.get("mediaType") in IMAGE_TYPES)


def blob_size_bytes(url: str) -> int:
    """Return the size of the blob at `url`, which has the form `akshi-blob:KIND/CID/SIZE`."""
    return int(url.rpartition("/")[2])


def encoded(value: object) -> bytes:
    return json.dumps(value, ensure_ascii=False).encode(errors="replace")


def size_of(messages: Iterable[Json]) -> int:
    """Estimate how much of a model's context window `messages` take, in bytes of text."""
    size = 0
    for message in messages:
        size += _MESSAGE_BYTES + len(message["content"].encode(errors="replace"))
        size += _IMAGE_BYTES * len(message.get("images", ()))
        size += len(message.get("reasoning_content", ""))
        for call in message.get("tool_calls", ()):
            size += _MESSAGE_BYTES + len(encoded([call["name"], call["arguments"]]))
    return size


def shortened(text: str, chars_max: int) -> str:
    """Return `text` with its content truncated to `chars_max`, or unchanged if that saves nothing.

    The `<outside>` tags that mark a tool result as untrusted are preserved.
    """
    opening = re.search(r"^<outside (\w+) .*\n", text, re.MULTILINE)
    end = text.rfind(f"\n</outside {opening[1]}>") if opening else -1
    start = opening.end() if opening and end >= 0 else 0
    end = end if end >= 0 else len(text)
    if end - start <= chars_max + len(_CUT):
        return text
    return f"{text[: start + chars_max]}{_CUT}{text[end:]}"


def halve_longest_result(messages: Iterable[Json]) -> bool:
    """Halve the longest tool result in `messages`, in place. Return whether it got shorter."""
    results = [message for message in messages if message["role"] == "tool"]
    longest = max(results, key=lambda result: len(result["content"]), default=None)
    if longest is None or len(longest["content"]) < SHORT_CHARS:
        return False
    before = len(longest["content"])
    longest["content"] = shortened(longest["content"], before // 2)
    return len(longest["content"]) < before
