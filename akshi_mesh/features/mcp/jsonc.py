"""JSON with comments and trailing commas, as editors keep it: read it, or set one value in it."""

import json
import re
from collections.abc import Sequence
from typing import Any, Final

# A string or comment without its end matches, too, so that no character is read twice.
_COMMENT: Final = re.compile(r'("(?:[^"\\\n]|\\.)*"?)|//[^\r\n]*|/\*(?:[^*]|\*+[^*/])*(?:\*+/?)?')
_LAST_COMMA: Final = re.compile(r'("(?:[^"\\\n]|\\.)*"?)|,\s*(?=[}\]])')
_MEMBER: Final = re.compile(r'[\s,]*("(?:[^"\\\n]|\\.)*")\s*:\s*')
_DECODER: Final = json.JSONDecoder()


def read(text: str) -> Any:
    """Return the value of `text`. Raises ValueError or RecursionError."""
    return json.loads(_blanked(_LAST_COMMA, _blanked(_COMMENT, text)))


def with_value(text: str, keys: Sequence[str], value: object) -> str:
    """Return `text` with `value` under `keys`; all other characters stay.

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

    def written(one: object, depth: int) -> str:
        return json.dumps(one, indent=unit, ensure_ascii=False).replace(
            "\n", line_end + unit * depth
        )

    start = len(plain) - len(plain.lstrip())
    end = len(plain.rstrip())
    for depth, key in enumerate(keys, 1):
        if plain[start] != "{":
            raise ValueError("it holds no object")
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
    """Return where the value of each key begins and ends, for the object at `start`."""
    found = {}
    at = start + 1
    while member := _MEMBER.match(plain, at):
        at = _DECODER.raw_decode(plain, member.end())[1]
        found[json.loads(member[1])] = (member.end(), at)
    return found


def _blanked(pattern: re.Pattern[str], text: str) -> str:
    """Replace the matches that are not strings by blanks, so that all else keeps its place."""
    return pattern.sub(lambda found: found[1] or re.sub(r"[^\n]", " ", found[0]), text)
