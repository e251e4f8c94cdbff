"""Sanitize file names while keeping the letters of every script."""

import re
import unicodedata
from typing import Final

# A zero-width joiner or non-joiner next to a non-ASCII character, as Persian, Indic scripts and
# emoji need. Between ASCII letters, it could only make two different names look the same.
JOINER: Final = re.compile(r"(?<=[^\x00-\x7f])[\u200c\u200d]|[\u200c\u200d](?=[^\x00-\x7f])")
# The device names that Windows reserves, even with a suffix.
_DEVICE: Final = re.compile(r"(?i)^(con|prn|aux|nul|com\d|lpt\d)(?= *(?:\.|$))")


def with_letters_only(name: str, punctuation: str, filler: str = "_") -> str:
    """Return `name` in NFC, with `filler` replacing all but letters, digits and `punctuation`.

    >>> with_letters_only("Ka\u0308se: किराया", " ")
    'Käse_ किराया'
    """
    name = unicodedata.normalize("NFC", name)
    return "".join(
        letter if letter in punctuation or _is_in_word(name, at) else filler
        for at, letter in enumerate(name)
    )


def for_saving(name: str, punctuation: str) -> str:
    """Return a name that another party chose, with "_" in place of each unsafe character.

    Words and non-ASCII punctuation stay, and are not normalized. Of the other characters, only
    `punctuation` stays, which excludes path separators, line breaks and bidirectional overrides.

    >>> for_saving("../किराया・2\u202e.pdf", ".")
    '.._किराया・2_.pdf'
    """
    return "".join(
        letter if letter in punctuation or _is_in_word(name, at) or _is_native(letter) else "_"
        for at, letter in enumerate(name)
    )


def _is_in_word(name: str, at: int) -> bool:
    # Unlike `\w`, this includes combining marks, which many scripts use for vowels.
    return unicodedata.category(name[at])[0] in "LMN" or bool(JOINER.match(name, at))


def _is_native(letter: str) -> bool:
    """Return whether `letter` is non-ASCII punctuation that no normalization turns into ASCII."""
    is_punctuation = not letter.isascii() and unicodedata.category(letter)[0] == "P"
    return is_punctuation and unicodedata.is_normalized("NFKC", letter)


def portable(name: str) -> str:
    """Return a form of one path component that Android and Windows can store.

    >>> portable("Call 10:30"), portable("Trip: what to pack?"), portable("aux")
    ('Call 10.30', 'Trip what to pack', 'aux_')
    """
    name = re.sub(r"(?<=\d):(?=\d)", ".", name)
    name = re.sub(r'[<>:"|?* ]+', " ", name).strip(" ").rstrip(". ")
    return _DEVICE.sub(r"\1_", unicodedata.normalize("NFC", name))
