"""Recognize tool calls that a model wrote as text, because its server did not parse them.

Small models often wrap a call in the wrong tag, such as `<tools>` instead of `<tool_call>`, use
Python's quotes, or close one brace too many. Only a reply that consists of nothing but calls
counts, so an answer that quotes one stays an answer.
"""

import json
import re
from collections.abc import Container
from typing import Final

TEXT_CHARS_MAX: Final = 64 << 10  # a longer reply is not parsed, since that would block the loop
_START_CHARS_MAX: Final = 64  # after this much text, the opening tags must have given way to JSON
_TAG: Final = re.compile(r"<[|/]?\w{1,20}\|?>|\[TOOL_CALLS\]|```json|```")
# An unclosed string runs to the end of the text, which keeps the search linear.
_STRING_LITERAL: Final = re.compile(r"""(?s)"(?:[^"\\]|\\.)*"?|'((?:[^'\\]|\\.)*)'?""")
_TAGS_MAX: Final = 3  # before the JSON, and again after it


def may_become_calls(text: str) -> bool:
    """Return whether a reply that starts with `text` could still turn out to be tool calls."""
    if len(text) > _START_CHARS_MAX:
        start = _after_tags(text[: 2 * _START_CHARS_MAX]).removeprefix("[").lstrip()
        return len(text) <= TEXT_CHARS_MAX and start.startswith("{")
    return text.lstrip()[:1] in ("", "{", "[", "<", "`")


def calls_in(text: str, offered: Container[str]) -> list[tuple[str, str]]:
    """Return the name and JSON arguments of each call, if `text` only calls `offered` tools.

    >>> calls_in('<tools> {"name": "add", "arguments": {"a": 1}}', {"add"})
    [('add', '{"a": 1}')]
    """
    if len(text) > TEXT_CHARS_MAX:
        return []
    text = _after_tags(text)
    if text.startswith(("{'", "[{'")):
        text = _STRING_LITERAL.sub(_double_quoted, text)
    try:
        value, end = json.JSONDecoder(strict=False).raw_decode(text)
        calls = [_read_call(call) for call in (value if isinstance(value, list) else [value])]
    except ValueError, RecursionError:
        return []
    # Only closing tags and one surplus brace may follow the JSON.
    is_whole = not _after_tags(text[end:].removeprefix("}"))
    return calls if is_whole and all(name in offered for name, _ in calls) else []


def _after_tags(text: str) -> str:
    """Strip the leading tags, code fences and whitespace from `text`."""
    for _ in range(_TAGS_MAX):
        text = text.lstrip()
        if tag := _TAG.match(text):
            text = text[tag.end() :]
    return text.lstrip()


def _double_quoted(string: re.Match[str]) -> str:
    """Convert a single-quoted match of `_STRING_LITERAL` to a JSON string."""
    if string[1] is None:  # it already has double quotes
        return string[0]
    return '"' + string[1].replace("\\'", "'").replace('"', '\\"') + '"'


def _read_call(call: object) -> tuple[str, str]:
    # A tool's definition has `parameters` too, but also a description.
    if isinstance(call, dict) and "description" not in call:
        name = call.get("name")
        arguments = call.get("arguments", call.get("parameters"))
        if isinstance(name, str) and isinstance(arguments, dict):
            return name, json.dumps(arguments)
    raise ValueError("not a tool call")
