"""Parse and edit JSON with comments and trailing commas, as used in editor settings."""

import json
import re
from collections.abc import Sequence
from typing import Any, Final

# Unterminated strings and comments also match, which keeps scanning linear.
_COMMENT: Final = re.compile(r'("(?:[^"\\\n]|\\.)*"?)|//[^\r\n]*|/\*(?:[^*]|\*+[^*/])*(?:\*+/?)?')
_LAST_COMMA: Final = re.compile(r'("(?:[^"\\\n]|\\.)*"?)|,\s*(?=[}\]])')
_MEMBER: Final = re.compile(r'[\s,]*("(?:[^"\\\n]|\\.)*")\s*:\s*')
_DECODER: Final = json.JSONDecoder()


def read(text: str) -> Any:
    """Parse JSON with comments and trailing commas. Raises ValueError or RecursionError."""
    return json.loads(_blanked(_LAST_COMMA, _blanked(_COMMENT, text)))


def with_value(text: str, keys: Sequence[str], value: object) -> str:
    """Set the value at the path `keys`, preserving the rest of `text` exactly.

    >>> print(with_value('{"a": 1 /* mine */}', ["a"], 2))
    {"a": 2 /* mine */}

    Raises:
        ValueError, RecursionError: `text`, or a value on the way, is not an object.
    """
    plain = _blanked(_LAST_COMMA, _blanked(_COMMENT, text))
    if not plain.strip():
        return with_value(text + ("\n" if text.strip() else "") + "{}\n", keys, value)
    json.loads(plain)
    line_end = "\r\n" if "\r\n" in text else "\n"
    unit = found[1] if (found := re.search(r'\n([ \t]+)"', plain)) else "  "

    def written(item: object, depth: int) -> str:
        return json.dumps(item, indent=unit, ensure_ascii=False).replace(
            "\n", line_end + unit * depth
        )

    start = len(plain) - len(plain.lstrip())
    end = len(plain.rstrip())
    for depth, key in enumerate(keys, 1):
        if plain[start] != "{":
            raise ValueError("expected a JSON object")
        members = _members(plain, start)
        if key not in members:
            for inner in reversed(keys[depth:]):
                value = {inner: value}
            added = f"{line_end}{unit * depth}{json.dumps(key)}: {written(value, depth)}"
            added += "," if members else line_end + unit * (depth - 1)
            return text[: start + 1] + added + text[start + 1 :]
        start, end = members[key]
    return text[:start] + written(value, len(keys)) + text[end:]


def _members(plain: str, start: int) -> dict[str, tuple[int, int]]:
    """Return the start and end offsets of each value in the object at `start`."""
    found = {}
    at = start + 1
    while member := _MEMBER.match(plain, at):
        at = _DECODER.raw_decode(plain, member.end())[1]
        found[json.loads(member[1])] = (member.end(), at)
    return found


def _blanked(pattern: re.Pattern[str], text: str) -> str:
    """Replace matches outside strings with spaces, so that all offsets stay the same."""
    return pattern.sub(lambda found: found[1] or re.sub(r"[^\n]", " ", found[0]), text)
