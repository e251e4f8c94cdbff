"""An upper bound on the tokens in a model request, whether passed through or translated.

    head     message 1    message 2    message 3    loose fields
    └─────── a prefix ────────────┘

A token is at least one byte, so each byte counts as a token. Each request in a conversation starts
with the previous one, so we hash every prefix to look up the provider's exact count for it.
"""

import json
from collections import deque
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final

# Providers scale images down, so their tokens do not follow from their bytes. The most expensive
# published case is gpt-4o-mini with 2,833 tokens and 5,667 for each of up to 8 tiles.
TOKENS_AN_IMAGE: Final = 50_000
TOKENS_FOR_TOOLS: Final = 1_024  # providers add a few hundred tokens of tool instructions
PREFIXES_MAX: Final = 256  # one step adds a response and at most 128 tool results
_MARKS: Final = frozenset({"cache_control", "prompt_cache_breakpoint"})
# Keep the space after commas and colons, as chat templates do for schemas. A message's JSON keys
# already cover the 3 to 12 tokens that published templates add per message.
_ENCODER: Final = json.JSONEncoder(ensure_ascii=False)


@dataclass(frozen=True, slots=True)
class RequestSize:
    """An upper bound on a model request's tokens, excluding fields that the node adds later.

    Attributes:
        tokens_max: The bound for the whole request.
        prefixes: A (hash, token bound) pair for the request up to and including each of its last
            PREFIXES_MAX messages. The hash is used to look up the provider's exact token count, if
            that prefix was sent as an earlier request.
    """

    tokens_max: int
    prefixes: tuple[tuple[bytes, int], ...] = ()


def size_of(
    head: object,
    messages: Iterable[tuple[object, int]],
    *,
    loose_tokens: int,
    has_many_values: bool = False,
) -> RequestSize:
    """Compute an upper bound on a model request's input tokens, counting one per byte of JSON.

    Args:
        head: Everything except the messages that can affect the count, such as tools.
        messages: Pairs of a message and its extra tokens, such as for images.
        loose_tokens: Extra tokens, such as the overhead for tools, that count toward the total but
            not toward `RequestSize.prefixes`.
        has_many_values: Use a slower encoder that lets other threads run.
    """
    import hashlib  # not in the zygote, where OpenSSL would add 15 mappings to every fork

    data = bytes_of(head, has_many_values=has_many_values)
    digest = hashlib.sha256(data)
    tokens = len(data)
    prefixes = deque[tuple[bytes, int]](maxlen=PREFIXES_MAX)
    for message, hidden_tokens in messages:
        data = bytes_of(message, has_many_values=has_many_values)
        tokens += len(data) + len(", ") + hidden_tokens
        if (same := _without_marks(message)) != message:
            data = bytes_of(same, has_many_values=has_many_values)
        digest.update(data + b"\0")
        prefixes.append((digest.digest(), tokens))
    return RequestSize(tokens + loose_tokens, tuple(prefixes))


def bytes_of(value: object, *, has_many_values: bool = False) -> bytes:
    """Serialize a JSON value in the form used for token estimates."""
    text = "".join(_ENCODER.iterencode(value)) if has_many_values else _ENCODER.encode(value)
    return text.encode(errors="surrogatepass")


def _without_marks(message: object) -> object:
    """Remove a message's prompt cache breakpoints, which move from one request to the next."""
    if not isinstance(message, dict):
        return message
    found = _unmarked(message)
    if isinstance(parts := found.get("content"), list):
        found["content"] = [_unmarked(part) if isinstance(part, dict) else part for part in parts]
    match found.get("content"):
        case [{"type": "text", "text": str(text), **rest}] if not rest:
            found["content"] = text
    return found


def _unmarked(table: Mapping[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in table.items() if key not in _MARKS}
