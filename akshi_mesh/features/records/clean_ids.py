"""The form in which IDs that look the same are equal."""

import re
import unicodedata
from typing import Final

_INVISIBLE: Final = "\u200b\u2060\ufeff\u200e\u200f\xad"
_SPACES: Final = "\xa0\u2007\u202f"
_PLAINER: Final = str.maketrans(_SPACES, " " * len(_SPACES), _INVISIBLE)
_WHOLE_FLOAT: Final = re.compile(r"(-?[0-9]+)\.0")  # pandas writes 17 so, if its column has a gap


def clean_id(record_id: str, *, keeps_fraction: bool = False) -> str:
    """Return an ID in NFC, without surrounding spaces, invisible characters and a final ".0"."""
    if not record_id.isascii():
        record_id = unicodedata.normalize("NFC", record_id.translate(_PLAINER))
    record_id = record_id.strip()
    whole = None if keeps_fraction else _WHOLE_FLOAT.fullmatch(record_id)
    return whole[1] if whole else record_id
