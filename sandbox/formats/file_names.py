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
        letter
        if unicodedata.category(letter)[0] in "LMN"  # letters, combining marks and numbers
        or letter in punctuation
        or JOINER.match(name, at)
        else filler
        for at, letter in enumerate(name)
    )


def portable(name: str) -> str:
    """Return a form of one path component that Android and Windows can store.

    >>> portable("Call 10:30"), portable("Trip: what to pack?"), portable("aux")
    ('Call 10.30', 'Trip what to pack', 'aux_')
    """
    name = re.sub(r"(?<=\d):(?=\d)", ".", name)
    name = re.sub(r'[<>:"|?* ]+', " ", name).strip(" ").rstrip(". ")
    return _DEVICE.sub(r"\1_", unicodedata.normalize("NFC", name))
