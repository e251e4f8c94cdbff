"""The CBOR encoding of JSON arguments between a worker and the node.

The worker parses the guest's JSON text and writes strict CBOR (RFC 8949 §4.2.1): null, true, false,
integers of 64 bits, 64-bit floats, text, arrays, and maps with text keys in order. The node reads
these bytes in one pass whose cost is bounded by their length and by VALUES_MAX. (`identity.cbor`
supports no floats, and its decoder has no such limit while it runs.)

Invalid JSON is sent as UNREADABLE with the reason, so that its call is numbered, recorded and
refused like any other.
"""

import math
import struct
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

from sandbox.errors import MalformedInput, ProtocolBroken
from sandbox.formats import guest_json

VALUES_MAX: Final = 16_384
LONG_VALUES_MAX: Final = 1 << 18  # with `is_long`, for prompts, which are parsed in a thread
LONG_TEXT_BYTES_MAX: Final = 9 << 20
TEXT_BYTES_MAX: Final = 1 << 20  # per non-ASCII string; takes 2 ms to decode
WHY_CHARS_MAX: Final = 200
_UNREADABLE: Final = b"\xf7"  # CBOR's `undefined`
_UINT = 0
_NEGATIVE = 1
_TEXT = 3
_ARRAY = 4
_MAP = 5
_SIMPLE: Final = {0xF4: False, 0xF5: True, 0xF6: None}
_PEEKED_MAX: Final = 8  # keys; an HTTP request has at most seven
_FLOAT: Final = 0xFB
_DOUBLE = struct.Struct(">d")
_LENGTHS: Final = {24: 1, 25: 2, 26: 4, 27: 8}  # number of length bytes after the first byte


def from_text(text: str, *, chars_max: int, is_long: bool = False) -> bytes:
    """Convert an agent's JSON `text` to CBOR, to pass it to a host call. "" means null.

    This runs in the worker. It never raises: errors are encoded in the returned bytes.
    """
    try:
        return dumps(guest_json.read(text, chars_max=chars_max) if text else None, is_long=is_long)
    except MalformedInput as malformed:
        return _UNREADABLE + malformed.why[:WHY_CHARS_MAX].encode("utf-8", "replace")


def is_error(argument: object) -> bool:
    """Return whether `argument` is an error that `from_text` returned instead of a value."""
    return isinstance(argument, bytes) and argument.startswith(_UNREADABLE)


def dumps(value: object, *, is_long: bool = False) -> bytes:
    """Encode a JSON value as canonical CBOR.

    Raises:
        MalformedInput: There are too many values, or a value is not strict JSON.
    """
    parts: list[bytes] = []
    values_max = LONG_VALUES_MAX if is_long else VALUES_MAX
    for count, part in enumerate(_parts(value, guest_json.DEPTH_MAX)):
        if count >= values_max:
            raise MalformedInput(f"JSON has more than {values_max} values")
        parts.append(part)
    return b"".join(parts)


def loads(data: bytes, *, is_long: bool = False) -> Any:
    """Decode a CBOR argument from a worker.

    Raises:
        MalformedInput: The guest's JSON was invalid, or a string is too long.
        ProtocolBroken: A correct worker could not have sent these bytes.
    """
    if data.startswith(_UNREADABLE):
        raise MalformedInput(data[1 : 1 + 4 * WHY_CHARS_MAX].decode("utf-8", "replace"))
    reader = _Reader(data, is_long=is_long)
    try:
        value = reader.value(guest_json.DEPTH_MAX)
    except (IndexError, struct.error, UnicodeDecodeError) as malformed:
        raise ProtocolBroken(
            "worker", why="an argument is truncated or not valid UTF-8"
        ) from malformed
    if reader.at != len(data):
        raise ProtocolBroken("worker", why="bytes after the end of an argument")
    return value


def peek(data: bytes, key: str, bytes_max: int) -> str:
    """Read the string under `key` in the CBOR-encoded object `data`, without decoding the rest.

    Return "" if the key is absent. This takes constant time, because it only looks at the object's
    first few members.

    Raises:
        MalformedInput: The key is not reached within the first few members, a non-string value
            precedes it, or its value is not a string of at most `bytes_max` bytes.
    """
    reader = _Reader(data)
    wanted = _text(key)
    with suppress(IndexError, UnicodeDecodeError, ProtocolBroken):
        pairs = reader.length(_MAP)
        for _ in range(min(pairs, _PEEKED_MAX)):
            spelled = data[reader.at : reader.at + len(wanted)]
            if spelled > wanted:  # keys are in order
                return ""
            reader.skip_text()
            length = reader.skip_text()
            if spelled == wanted and length <= bytes_max:
                return data[reader.at - length : reader.at].decode()
            if spelled == wanted:
                raise MalformedInput(f"{key} exceeds {bytes_max} bytes")
        if pairs <= _PEEKED_MAX:
            return ""
    raise MalformedInput(f"{key} is not among the first string fields of the JSON object")


def _parts(value: Any, depth_left: int) -> Iterator[bytes]:
    """Yield a JSON value's canonical CBOR encoding, one scalar or container header at a time."""
    match value:
        case None:
            yield b"\xf6"
        case bool():
            yield b"\xf5" if value else b"\xf4"
        case int():
            yield _head(_UINT, value) if value >= 0 else _head(_NEGATIVE, -1 - value)
        case float():
            if not math.isfinite(value):
                raise MalformedInput("JSON contains a number that is not finite")
            yield bytes([_FLOAT]) + _DOUBLE.pack(value)
        case str():
            yield _text(value)
        case list() | dict() if not depth_left:
            raise MalformedInput(f"JSON is nested deeper than {guest_json.DEPTH_MAX} levels")
        case list():
            yield _head(_ARRAY, len(value))
            for item in value:
                yield from _parts(item, depth_left - 1)
        case dict():
            yield _head(_MAP, len(value))
            for key, item in sorted((_text(key), item) for key, item in value.items()):
                yield key
                yield from _parts(item, depth_left - 1)
        case _:
            raise AssertionError(f"JSON has no {type(value).__name__}")


def _text(text: str) -> bytes:
    try:
        data = text.encode()
    except UnicodeEncodeError as malformed:
        raise MalformedInput("a string is not valid Unicode") from malformed
    return _head(_TEXT, len(data)) + data


def _head(kind: int, number: int) -> bytes:
    if number < 24:
        return bytes([kind << 5 | number])
    for info, length in _LENGTHS.items():
        if number < 1 << 8 * length:
            return bytes([kind << 5 | info]) + number.to_bytes(length, "big")
    raise MalformedInput("an integer exceeds 64 bits")


class _Reader:
    """Decodes values from left to right, reading each byte once."""

    def __init__(self, data: bytes, *, is_long: bool = False) -> None:
        self.at = 0
        self._data = data
        self._left = self._values_max = LONG_VALUES_MAX if is_long else VALUES_MAX
        self._text_bytes_max = LONG_TEXT_BYTES_MAX if is_long else TEXT_BYTES_MAX

    def value(self, depth_left: int) -> Any:
        first = self._data[self.at]
        self.at += 1
        self._count()
        if first in _SIMPLE:
            return _SIMPLE[first]
        if first == _FLOAT:
            return self._float()
        kind = first >> 5
        number = self._number(first & 31)
        if kind == _UINT:
            return number
        if kind == _NEGATIVE:
            return -1 - number
        if kind == _TEXT:
            return self._text(number)
        if kind not in (_ARRAY, _MAP) or not depth_left:
            raise ProtocolBroken(
                "worker", why="an argument is nested too deeply or has a non-JSON type"
            )
        if kind == _ARRAY:
            return [self.value(depth_left - 1) for _ in range(number)]
        return self._map(number, depth_left - 1)

    def length(self, kind: int) -> int:
        """Read a CBOR header with the major type `kind`, and return its length field."""
        first = self._data[self.at]
        self.at += 1
        if first >> 5 != kind:
            raise ProtocolBroken("worker", why="a CBOR value has an unexpected type")
        return self._number(first & 31)

    def skip_text(self) -> int:
        """Skip a string, and return its length."""
        length = self.length(_TEXT)
        self.at += length
        return length

    def _map(self, length: int, depth_left: int) -> dict[str, Any]:
        table: dict[str, Any] = {}
        before = b""
        for _ in range(length):
            self._count()
            began = self.at
            first = self._data[began]
            self.at += 1
            if first >> 5 != _TEXT:
                raise ProtocolBroken("worker", why="a CBOR map key is not a string")
            key = self._text(self._number(first & 31))
            encoded_key = self._data[began : self.at]
            if encoded_key <= before:
                raise ProtocolBroken("worker", why="a CBOR map has keys out of order")
            before = encoded_key
            table[key] = self.value(depth_left)
        return table

    def _count(self) -> None:
        self._left -= 1
        if self._left < 0:
            raise ProtocolBroken(
                "worker", why=f"an argument has more than {self._values_max} values"
            )

    def _number(self, info: int) -> int:
        if info < 24:
            return info
        length = _LENGTHS.get(info)
        if length is None:
            raise ProtocolBroken("worker", why="a CBOR item has an indefinite or reserved length")
        number = int.from_bytes(self._take(length), "big")
        if number < (24 if length == 1 else 1 << 4 * length):
            raise ProtocolBroken("worker", why="a CBOR integer is not in its shortest form")
        return number

    def _text(self, length: int) -> str:
        data = self._take(length)
        if length > self._text_bytes_max and not data.isascii():
            raise MalformedInput(f"a string exceeds {self._text_bytes_max} bytes")
        return data.decode()

    def _float(self) -> float:
        (number,) = _DOUBLE.unpack(self._take(_DOUBLE.size))
        if not math.isfinite(number):
            raise ProtocolBroken("worker", why="an argument contains a number that is not finite")
        return float(number)

    def _take(self, length: int) -> bytes:
        taken = self._data[self.at : self.at + length]
        if len(taken) != length:
            raise IndexError
        self.at += length
        return taken
