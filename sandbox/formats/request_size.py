"""The most tokens that a request to a model can have, whether it passes or is translated.

    head     message 1    message 2    message 3    loose fields
    └─────── a prefix ────────────┘

A token has a byte or more, so each byte of the request counts as one. A conversation repeats its
last request as a prefix. Each prefix has a digest, by which the provider's count of it is found.
"""

import hashlib
import json
from collections import deque
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final

# Providers scale images down, so their tokens do not follow from their bytes. The most expensive
# published case is gpt-4o-mini with 2,833 tokens and 5,667 for each of up to 8 tiles.
TOKENS_AN_IMAGE: Final = 50_000
TOKENS_FOR_TOOLS: Final = 1_024  # providers explain the use of tools in a few hundred
PREFIXES_MAX: Final = 256  # one step adds an answer, and the results of at most 128 calls
_MARKS: Final = frozenset({"cache_control", "prompt_cache_breakpoint"})
# With a space behind each comma and colon, as chat templates write a schema. The keys of a message
# have more bytes than the 3 to 12 tokens that published templates add to it.
_ENCODER: Final = json.JSONEncoder(ensure_ascii=False)


@dataclass(frozen=True, slots=True)
class RequestSize:
    """An upper limit for the tokens of a request, without the fields that its route adds.

    Attributes:
        tokens_max: of the whole request.
        prefixes: the digest of each, with its part of `tokens_max`. The last has all messages.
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
    """Return the size of a request. Its parts are JSON values.

    Args:
        head: all beside the messages that may change the count, such as tools.
        messages: each with the tokens that it has beyond its bytes, such as those of images.
        loose_tokens: those that belong to no prefix.
        has_many_values: work slower, so that other threads run between two values.
    """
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
    """Return a JSON value as it counts."""
    text = "".join(_ENCODER.iterencode(value)) if has_many_values else _ENCODER.encode(value)
    return text.encode(errors="surrogatepass")


def _without_marks(message: object) -> object:
    """Return a message as later requests repeat it: its mark for the cache has moved on by then."""
    if not isinstance(message, dict):
        return message
    found = _unmarked(message)
    if isinstance(parts := found.get("content"), list):
        found["content"] = [_unmarked(one) if isinstance(one, dict) else one for one in parts]
    match found.get("content"):
        case [{"type": "text", "text": str(text), **rest}] if not rest:
            found["content"] = text
    return found


def _unmarked(table: Mapping[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in table.items() if key not in _MARKS}
