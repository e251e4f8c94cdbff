"""Strict JSON for untrusted guests and servers, with size limits and compact output.

In addition to the rules of `identity.strict_json`, nesting is limited to 32 levels.

Two megabytes can contain a million values, which would block the event loop for 250 ms. `is_costly`
detects that in 2 ms, and `long_json` parses incrementally instead.
"""

import json
import re
import sys
from typing import Any

from identity import strict_json
from identity.errors import Malformed
from sandbox.errors import MalformedInput

DEPTH_MAX = 32  # nesting limit for guest JSON; A2A messages need 5
VALUES_MAX = 65_536  # for servers: 25 ms to read, and the same to write
PARTS_MAX = 64  # per message
IDS_MAX = 256  # tasks to wait for at the same time
PARTS_BYTES_MAX = 48 * 1024  # keeps the envelope below 60 KiB

_BRACKETS = re.compile(rb"[\[\]{}]")
_CONTENT = frozenset({"text", "raw", "url", "data"})
_TEXT_KEYS = frozenset({"text", "raw", "url", "filename", "mediaType"})
_PART_KEYS = _CONTENT | _TEXT_KEYS | {"metadata"}


# Reused, because `json.dumps` with options builds a new encoder on every call.
_ENCODER = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), allow_nan=False)


def read(text: str, *, chars_max: int = PARTS_BYTES_MAX) -> Any:
    """Parse `text` as strict JSON.

    Raises:
        MalformedInput: It is invalid, or longer than `chars_max`.
    """
    if len(text) > chars_max:
        raise MalformedInput(f"JSON exceeds {chars_max} characters")
    check_depth(text)
    try:
        return strict_json.loads(text)
    except Malformed as failure:
        raise MalformedInput(failure.why) from failure


def write(value: object, *, is_long: bool = False) -> str:
    """Serialize `value` as compact JSON.

    Set `is_long` when serializing a large value in a background thread. It selects a slower encoder
    that lets other threads take the GIL.

    Raises:
        MalformedInput: The value contains invalid Unicode or a non-finite number.
    """
    try:
        text = "".join(_ENCODER.iterencode(value)) if is_long else _ENCODER.encode(value)
        text.encode()
    except ValueError as failure:  # includes UnicodeEncodeError
        raise MalformedInput(
            "JSON contains invalid Unicode or a number that is not finite"
        ) from failure
    return text


def rounding_problem(text: str) -> str:
    """Describe the first number in the valid JSON `text` that `read` rounds, or return ""."""
    numbers: list[str] = []
    json.loads(text, parse_float=numbers.append)
    return next(filter(None, map(rounding_of, numbers)), "")


def rounding_of(digits: str) -> str:
    """Describe how a float would change a JSON number, or return "" if it would not."""
    may_round = len(digits) > sys.float_info.dig or "e" in digits.lower()
    if may_round and (sent := repr(float(digits))) != digits:
        from decimal import Context

        exact = Context(prec=len(digits) + len(sent), traps=[]).create_decimal
        if exact(digits) != exact(sent):
            remedy = "put it in quotes to keep every digit, or write that float"
            return f"{digits[:60]} would be rounded to the float {sent}; {remedy}"
    return ""


def is_costly(data: bytes) -> bool:
    """Return whether parsing a JSON text would block the loop for too long."""
    return len(data) > VALUES_MAX and values_in(data) > VALUES_MAX


def values_in(data: bytes) -> int:
    r"""Estimate the number of values in the JSON text `data`, without parsing it.

    If there are more than VALUES_MAX, the estimate may be too low. Pass exactly the bytes that will
    be parsed: an extra quote before them would make values look like string contents.

    >>> values_in(b'{"a, b": [1, 2, "\\", [,"]}')
    5
    """
    plain = _without_escapes(data)
    strings = plain.count(b'"') // 2
    if strings > VALUES_MAX:
        return strings
    return sum(map(_outside_strings(plain).count, (b",", b"[", b"{"))) + 1


def _without_escapes(data: bytes) -> bytes:
    return data.replace(rb"\\", b"").replace(rb"\"", b"") if b"\\" in data else data


def _outside_strings(plain: bytes) -> bytes:
    """Remove the strings from escape-free JSON. An unterminated string runs to the end."""
    return b"".join(plain.split(b'"')[::2])


def check_depth(text: str) -> None:
    """Raise MalformedInput if brackets nest deeper than DEPTH_MAX. Takes linear time."""
    if text.count("[") + text.count("{") <= DEPTH_MAX:
        return
    depth = 0
    plain = _without_escapes(text.encode("utf-8", "surrogatepass"))
    for bracket in _BRACKETS.finditer(_outside_strings(plain)):
        depth += 1 if bracket[0] in b"[{" else -1
        if depth > DEPTH_MAX:
            raise MalformedInput(f"JSON is nested deeper than {DEPTH_MAX} levels")
        if depth < 0:  # `values_in` counts only opening brackets, so nothing else limits these
            raise MalformedInput("JSON has an unmatched closing bracket")


def read_answer(text: str) -> str:
    """Validate and compact an agent's result: an array of parts, or `{"parts": …}`."""
    answer = read(text)
    if isinstance(answer, dict) and answer.keys() == {"parts"}:
        return f'{{"parts":{check_parts(answer["parts"])}}}'
    return check_parts(answer)


def check_parts(parts: object) -> str:
    """Validate an array of A2A 1.0 parts, and return it as compact JSON.

    Raises:
        MalformedInput: It is too long, or not 1 to 64 objects that each have exactly one of text,
            raw, url and data.
    """
    if not isinstance(parts, list) or not 1 <= len(parts) <= PARTS_MAX:
        raise MalformedInput(f"expected an array of 1 to {PARTS_MAX} parts as the message content")
    for part in parts:
        if not isinstance(part, dict):
            raise MalformedInput("a message part must be an object")
        if len(_CONTENT & part.keys()) != 1:
            raise MalformedInput("a message part must have exactly one of text, raw, url and data")
        if part.keys() - _PART_KEYS:
            raise MalformedInput("a message part has a key that A2A does not define")
        for key in _TEXT_KEYS & part.keys():
            if not isinstance(part[key], str):
                raise MalformedInput(f"{key} of a message part must be a string")
        if not isinstance(part.get("metadata", {}), dict):
            raise MalformedInput("metadata of a message part must be an object")
    compact = write(parts)
    if len(compact.encode()) > PARTS_BYTES_MAX:
        raise MalformedInput(f"the message parts exceed {PARTS_BYTES_MAX} bytes")
    return compact


def check_ids(ids: object) -> tuple[str, ...]:
    """Validate an array of task ids (64 lowercase hex digits each), and remove duplicates.

    Raises:
        MalformedInput: `ids` is not an array of at most IDS_MAX task ids.
    """
    if not isinstance(ids, list) or len(ids) > IDS_MAX:
        raise MalformedInput(f"expected an array of at most {IDS_MAX} task ids")
    for id in ids:
        check_id(id)
    return tuple(dict.fromkeys(ids))


def check_id(id: object) -> str:
    """Return `id` if it is a valid task id."""
    if not isinstance(id, str) or len(id) != 64 or id.strip("0123456789abcdef"):
        raise MalformedInput("a task id must be 64 hexadecimal digits")
    return id
