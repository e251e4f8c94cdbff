"""Truncate and sanitize untrusted text for messages and records.

Escaping for a terminal is done separately, in `akshi_mesh`.
"""


def truncate(text: str, chars_max: int) -> str:
    """Shorten `text` to at most `chars_max` characters, ending with "…" if truncated.

    >>> truncate("sunny", 5), truncate("sunny and warm", 5)
    ('sunny', 'sunn…')
    """
    return text if len(text) <= chars_max else text[: chars_max - 1] + "…"


def replace_unprintable(text: str, replacement: str = " ") -> str:
    r"""Return `text` with `replacement` for each control character, line break and the like.

    >>> replace_unprintable("a\nb\u202e"), replace_unprintable("a\x1b[2J", "")
    ('a b ', 'a[2J')
    """
    if text.isprintable():
        return text
    return "".join(character if character.isprintable() else replacement for character in text)
