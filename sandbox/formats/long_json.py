"""Parse and serialize large JSON incrementally, without blocking the event loop.

The standard library processes a whole document at once: 10 ms for two megabytes of escapes, and 25
ms for VALUES_MAX small values. Here it gets at most PIECE_CHARS at a time, followed by a call to
`settle`. Call these functions from a task that is charged to a `LoopShare`.

    {"choices": [{}, {}, {}, {}, {"text": "a long text, a long text"}]}
    └─ too long ─┘└── a chunk ──┘└ too long ┘└─ a chunk ─┘└ a chunk ┘

This module itself only parses the brackets, commas and quotes of values that exceed one chunk.
"""

import base64
import codecs
import json
import math
import re
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

from sandbox.errors import MalformedInput
from sandbox.formats import guest_json
from sandbox.pacing.rate import settle

PIECE_CHARS: Final = 8_192  # 0.2 ms for small values, 0.75 ms for integers of one digit (measured)
DIGITS_MAX: Final = 20  # enough for 64 bits; integer parsing takes quadratic time
WRITE_DEPTH_MAX: Final = 900  # Python cannot read much deeper values

_WRITTEN_AT_ONCE: Final = 64  # short chunks; 0.2 ms
_BLANKS: Final = re.compile(r"[ \t\n\r]*")
_SCANNED_AT_ONCE: Final = 256  # keys and values; 0.3 ms
_SEPARATOR: Final = re.compile(r"[ \t\n\r]*([,:])[ \t\n\r]*")
_CLOSING: Final = {"[": "]", "{": "}"}
_ESCAPE_CHARS: Final = len(r"\u0000")
_DECODER: Final = json.JSONDecoder(
    parse_int=lambda digits: int(digits) if len(digits) <= DIGITS_MAX else math.inf
)


async def read(data: bytes | bytearray, *, values_max: int = guest_json.VALUES_MAX) -> Any:
    """Parse UTF-8 JSON incrementally. Return None if it is invalid (or is `null`).

    The result matches `json.loads`, with these exceptions:

    - An integer longer than DIGITS_MAX characters becomes `math.inf`, regardless of sign.
    - A number longer than one chunk is invalid.
    - A value longer than one chunk is invalid if nested deeper than `guest_json.DEPTH_MAX`.

    Raises:
        MalformedInput: There are more than about `values_max` values.
    """
    try:
        if len(data) <= min(PIECE_CHARS, values_max):
            return _DECODER.decode(data.decode(errors="surrogatepass"))
        return await _PieceReader(await _decoded(data), values_max).whole()
    except json.JSONDecodeError, UnicodeDecodeError, RecursionError:
        return None


async def write(value: object, *, bytes_max: float = math.inf) -> str:
    """Serialize like `guest_json.write`, but incrementally. Keys must be strings.

    Bytes are written as base64 strings.

    Raises:
        MalformedInput: The value contains invalid Unicode or a non-finite number, is nested deeper
            than WRITE_DEPTH_MAX, or exceeds `bytes_max` bytes in UTF-8.
    """
    pieces = []
    size = 0
    settled_at = 0
    chunks = [guest_json.write(value)] if _is_short(value) else _pieces_of(value)
    for piece in chunks:
        pieces.append(piece)
        size += len(piece.encode())
        if size > bytes_max:
            raise MalformedInput(f"over {bytes_max} bytes as JSON")
        # Once the task is over its time share, every `settle` sleeps, so batch small chunks.
        if size - settled_at >= PIECE_CHARS or len(pieces) % _WRITTEN_AT_ONCE == 0:
            settled_at = size
            await settle()
    return "".join(pieces)


def _is_short(value: object) -> bool:
    """Return whether `value` fits into one chunk, and contains no bytes."""
    values = [value]
    chars = 0
    for item in values:  # the loop appends the members of each container
        if isinstance(item, bytes):
            return False
        if isinstance(item, str):
            chars += len(item)
        elif isinstance(item, dict | list | tuple):
            if len(values) + len(item) > _WRITTEN_AT_ONCE:
                return False
            values += (*item, *item.values()) if isinstance(item, dict) else item
    return chars <= PIECE_CHARS


def _pieces_of(value: object) -> Iterator[str]:
    """Yield the JSON for `value` in chunks."""
    # Use an explicit stack. With `yield from`, each chunk would pass through every level.
    levels = [_level_of(value)]
    while levels:
        part = next(levels[-1], None)
        if part is None:
            levels.pop()
        elif isinstance(part, str):
            yield part
        elif len(levels) > WRITE_DEPTH_MAX:
            raise MalformedInput("nested too deeply to encode as JSON")
        else:
            levels.append(part)


def _level_of(value: object) -> Iterator[str | Iterator[Any]]:
    """Yield the JSON text of `value` in chunks, with an iterator in place of each nested item."""
    if isinstance(value, str) and len(value) > PIECE_CHARS:
        yield '"'
        for at in range(0, len(value), PIECE_CHARS):
            yield guest_json.write(value[at : at + PIECE_CHARS])[1:-1]
        yield '"'
    elif isinstance(value, bytes):
        yield '"'
        for at in range(0, len(value), 3 * PIECE_CHARS):  # three bytes need no padding
            yield base64.b64encode(value[at : at + 3 * PIECE_CHARS]).decode()
        yield '"'
    elif isinstance(value, dict) and value:
        for number, (key, member) in enumerate(value.items()):
            yield "," if number else "{"
            yield _level_of(key)
            yield ":"
            yield _level_of(member)
        yield "}"
    elif isinstance(value, list | tuple) and value:
        for number, member in enumerate(value):
            yield "," if number else "["
            yield _level_of(member)
        yield "]"
    else:
        yield guest_json.write(value)


async def _decoded(data: bytes | bytearray) -> deque[str]:
    """Decode UTF-8 `data` into a queue of short strings.

    One large string would be wasteful: a single emoji makes Python use four bytes per character for
    the whole string.
    """
    decoder = codecs.getincrementaldecoder("utf-8")("surrogatepass")
    pieces = []
    for at in range(0, len(data), PIECE_CHARS):
        await settle()
        pieces.append(decoder.decode(data[at : at + PIECE_CHARS]))
    return deque((*pieces, decoder.decode(b"", final=True)))


class _PieceReader:
    """Incremental parser for one JSON document. Methods advance `_at`, or raise JSONDecodeError."""

    def __init__(self, unread: deque[str], values_max: int) -> None:
        self._unread = unread
        self._window = ""  # the part of the text that begins at `_window_at`
        self._window_at = 0
        self._at = 0
        self._values = 0
        self._values_max = values_max

    async def whole(self) -> Any:
        value = await self._value(depth=0)
        if await self._next_char():
            raise _malformed()
        return value

    async def _value(self, depth: int) -> Any:
        first = await self._next_char()
        piece = self._piece()
        with suppress(json.JSONDecodeError):
            value, end = _DECODER.raw_decode(piece)
            self._count_values_in(piece[:end])
            self._at += end
            return value
        # The value is malformed, or longer than one chunk.
        self._count_values_in("")  # an empty string counts as one value
        self._at += 1
        if first == '"':
            return await self._rest_of_string()
        if first in _CLOSING and depth < guest_json.DEPTH_MAX:
            return await self._rest_of_members(first, depth + 1)
        raise _malformed()

    async def _rest_of_string(self) -> str:
        parts = []
        while piece := self._piece():
            await settle()
            part, taken, has_ended = _string_in(piece)
            parts.append(part)
            self._at += taken
            if has_ended:
                return "".join(parts)
        raise _malformed()

    async def _rest_of_members(self, opening: str, depth: int) -> Any:
        """Parse the rest of an array or object, after its `opening` bracket."""
        closing = _CLOSING[opening]
        found: Any = [] if opening == "[" else {}
        add = found.extend if opening == "[" else found.update
        if await self._take(closing):
            return found
        singly_until = 0  # the end of a chunk whose members could not be parsed together
        while True:
            await self._next_char()
            if self._at >= singly_until and (members := self._short_members(opening)):
                add(members)
            else:
                if self._at >= singly_until:  # avoid rescanning this chunk for each member
                    singly_until = self._at + PIECE_CHARS
                add(await self._member(opening, depth))
            if await self._take(closing):
                return found
            if not await self._take(","):
                raise _malformed()

    def _short_members(self, opening: str) -> Any:
        """Parse the array or object members that end within the next chunk of input.

        Return them as a list or dict, which may be empty. `opening` is the container's bracket.
        """
        piece = self._piece()
        closing = _CLOSING[opening]
        members = piece.rpartition(",")[0]
        try:
            found = _DECODER.decode(opening + members + closing)
        except json.JSONDecodeError:  # that comma is inside a member
            members = _whole_members(piece)
            found = _DECODER.decode(opening + members + closing)
        self._count_values_in(members)
        self._at += len(members)
        return found

    async def _member(self, opening: str, depth: int) -> Any:
        """Parse the next member, and return it in a single-element list or dict."""
        value = await self._value(depth)
        if opening == "[":
            return [value]
        if not isinstance(value, str) or not await self._take(":"):
            raise _malformed()
        return {value: await self._value(depth)}

    async def _take(self, char: str) -> bool:
        """Skip `char` if it is next, and return True if it was."""
        is_next = await self._next_char() == char
        if is_next:
            self._at += 1
        return is_next

    async def _next_char(self) -> str:
        """Skip whitespace and peek at the next character. Return "" at the end."""
        while True:
            await settle()
            piece = self._piece()
            blanks = _BLANKS.match(piece)
            assert blanks is not None, "the pattern matches an empty text"
            if not blanks[0]:
                return piece[:1]
            self._at += blanks.end()

    def _piece(self) -> str:
        while self._unread and self._at + PIECE_CHARS > self._window_at + len(self._window):
            self._window = self._window[self._at - self._window_at :] + self._unread.popleft()
            self._window_at = self._at
        offset = self._at - self._window_at
        return self._window[offset : offset + PIECE_CHARS]

    def _count_values_in(self, text: str) -> None:
        self._values += guest_json.values_in(text.encode(errors="replace"))
        if self._values > self._values_max:
            raise MalformedInput(f"the JSON document has over {self._values_max} values")


def _whole_members(piece: str) -> str:
    """Return a prefix of the JSON text `piece` that has only complete array or object members.

    The caller can parse that prefix in one call. Parsing members one at a time is much slower,
    because the event loop rate limiter may sleep after each of them.
    """
    at = end = 0
    with suppress(json.JSONDecodeError):
        for _ in range(_SCANNED_AT_ONCE):
            separator = _SEPARATOR.match(piece, _DECODER.raw_decode(piece, at)[1])
            if separator is None:
                break
            at = separator.end()
            end = separator.start(1) if separator[1] == "," else end
    return piece[:end]


def _malformed() -> json.JSONDecodeError:
    return json.JSONDecodeError("invalid JSON", "", 0)


def _string_in(piece: str) -> tuple[str, int, bool]:
    """Decode a chunk of a JSON string into (text, characters consumed, whether it ended).

    An incomplete escape or surrogate pair at the end is left for the next chunk.
    """
    for length in range(len(piece), max(0, len(piece) - 2 * _ESCAPE_CHARS), -1):
        try:
            text, end = _DECODER.raw_decode(f'"{piece[:length]}"')
        except json.JSONDecodeError:
            continue
        if end < length + 2:  # the closing quote came from the chunk, not from us
            return text, end - 1, True
        is_escaped = text[-1] != piece[length - 1]
        if "\ud800" <= text[-1] <= "\udbff" and is_escaped and len(text) > 1:  # high surrogate
            return text[:-1], length - _ESCAPE_CHARS, False
        return text, length, False
    raise _malformed()
