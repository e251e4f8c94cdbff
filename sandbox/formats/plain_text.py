"""Shorten and clean text that others wrote, for a message or a record.

`presentation/escape.py` prepares text for a terminal. Code that runs in a guest has its own copies.
"""


def truncate(text: str, chars_max: int) -> str:
    """Return at most `chars_max` characters of `text`; a text that was cut ends with "…".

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
