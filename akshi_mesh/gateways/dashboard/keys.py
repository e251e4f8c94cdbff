"""Show a form again without the keys that were typed into it.

Each key gets a stand-in, such as `••••1•`. The session keeps the key, and it takes the place of its
stand-in when the form comes back.
"""

import re
from collections.abc import Iterator
from typing import Final

from sandbox.rules.secrets import CREDENTIAL_NAME

RANDOM_CHARS_MIN: Final = 20  # such a word with letters and digits is taken for a key
_STAND_IN: Final = re.compile(r"••••[0-9]{1,6}•")
_WORD: Final = re.compile(r"[\w-]+")
_VALUE: Final = re.compile(
    r"""["']?[ \t\n:=,]{1,40}(?:"([^"\n]*)|'([^'\n]*)|((?:Bearer |Basic )?[^\s&"']*))"""
)
_PASSWORD_IN_TEXT: Final = re.compile(r"://[^/:@\s]*:([^/@\s]+)@")


def without_keys(text: str, keys: dict[str, str]) -> str:
    """Return a command, a URL or JSON with stand-ins for its keys, and add these to `keys`.

    >>> without_keys('npx x --api-key abc --dir /tmp {"A_TOKEN": "d e"}', {})
    'npx x --api-key ••••1• --dir /tmp {"A_TOKEN": "••••2•"}'
    """
    spans = sorted((*_key_spans(text), *(one.span(1) for one in _PASSWORD_IN_TEXT.finditer(text))))
    parts = []
    at = 0
    for start, end in spans:
        if end > at:
            start = max(start, at)  # noqa: PLW2901 - two of them overlap
            parts += [text[at:start], stand_in(text[start:end], keys)]
            at = end
    return "".join((*parts, text[at:]))


def stand_in(key: str, keys: dict[str, str]) -> str:
    """Add `key` to `keys`, and return its stand-in."""
    keys[name := f"••••{len(keys) + 1}•"] = key
    return name


def with_keys(text: str, keys: dict[str, str]) -> str:
    """Return `text` with the keys in place of their stand-ins; each is taken out of `keys`."""
    return _STAND_IN.sub(lambda found: keys.pop(found[0], found[0]), text)


def has_stand_in(text: str) -> bool:
    return _STAND_IN.search(text) is not None


def _key_spans(text: str) -> Iterator[tuple[int, int]]:
    at = 0
    while word := _WORD.search(text, at):
        name = word[0].replace("-", "_")
        at = word.end()
        is_name = CREDENTIAL_NAME.search(name[-32:]) or name.lower() == "authorization"
        if is_name and (value := _VALUE.match(text, at)):
            start, end = value.span(value.lastindex or 0)
            if end > start and text[start] not in "<$":  # the example of a README stays
                at = end
                yield start, end
        elif len(name) >= RANDOM_CHARS_MIN and {*name} & {*"0123456789"}:
            yield word.span()
