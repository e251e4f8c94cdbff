"""Mask API keys when a submitted form is displayed again.

Each key is replaced with a placeholder such as `••••1•`. The session stores the real key and
substitutes it when the form is resubmitted.
"""

import re
from collections.abc import Iterator
from typing import Final

from sandbox.rules.secrets import CREDENTIAL_NAME

RANDOM_CHARS_MIN: Final = 20  # a word this long that contains a digit is treated as a key
_PLACEHOLDER: Final = re.compile(r"••••[0-9]{1,6}•")
_WORD: Final = re.compile(r"[\w-]+")
_VALUE: Final = re.compile(
    r"""["']?[ \t\n:=,]{1,40}(?:"([^"\n]*)|'([^'\n]*)|((?:Bearer |Basic )?[^\s&"']*))"""
)
_PASSWORD_IN_TEXT: Final = re.compile(r"://[^/:@\s]*:([^/@\s]+)@")


def without_keys(text: str, keys: dict[str, str]) -> str:
    """Replace the API keys in a command, URL or JSON with placeholders, recorded in `keys`.

    >>> without_keys('npx x --api-key abc --dir /tmp {"A_TOKEN": "d e"}', {})
    'npx x --api-key ••••1• --dir /tmp {"A_TOKEN": "••••2•"}'
    """
    spans = sorted(
        (*_key_spans(text), *(match.span(1) for match in _PASSWORD_IN_TEXT.finditer(text)))
    )
    parts = []
    at = 0
    for start, end in spans:
        if end > at:
            start = max(start, at)  # noqa: PLW2901 - two of them overlap
            parts += [text[at:start], placeholder(text[start:end], keys)]
            at = end
    return "".join((*parts, text[at:]))


def placeholder(key: str, keys: dict[str, str]) -> str:
    """Return a placeholder to display instead of an API key, and store the mapping in `keys`."""
    keys[name := f"••••{len(keys) + 1}•"] = key
    return name


def with_keys(text: str, keys: dict[str, str]) -> str:
    """Replace placeholders in `text` with their API keys, removing each from `keys`."""
    return _PLACEHOLDER.sub(lambda found: keys.pop(found[0], found[0]), text)


def has_placeholder(text: str) -> bool:
    return _PLACEHOLDER.search(text) is not None


def _key_spans(text: str) -> Iterator[tuple[int, int]]:
    at = 0
    while word := _WORD.search(text, at):
        name = word[0].replace("-", "_")
        at = word.end()
        is_name = CREDENTIAL_NAME.search(name[-32:]) or name.lower() == "authorization"
        if is_name and (value := _VALUE.match(text, at)):
            start, end = value.span(value.lastindex or 0)
            if end > start and text[start] not in "<$":  # keep examples such as <TOKEN> or $TOKEN
                at = end
                yield start, end
        elif len(name) >= RANDOM_CHARS_MIN and {*name} & {*"0123456789"}:
            yield word.span()
