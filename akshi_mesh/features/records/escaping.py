"""The apostrophes that keep a spreadsheet from running exported text as a formula.

Text that could start a formula gets one. So does text that already starts with one, which makes the
rule reversible. Quotes count only at the start of a cell, so a spreadsheet that expects another
delimiter ignores most of them, and starts a cell at each delimiter or line break within a value.
The same rule therefore applies at those places.
"""

import re
from typing import Final

# A spreadsheet may skip leading whitespace, and may read the fullwidth signs as the ASCII ones.
_NEEDS_APOSTROPHE: Final = re.compile(r"[\s'=+@\ufeff\uff1d\uff0b\uff0d\uff20-]")
_NEGATIVE_DECIMAL: Final = re.compile(r"-[0-9]+(?:\.[0-9]+)?")  # a `Decimal`, and never a formula
_INNER: Final = re.compile(r"""([,;\t\r\n])(['"]*[=+@\uff1d\uff0b\uff0d\uff20-])""")
_INNER_ESCAPED: Final = re.compile(r"""([,;\t\r\n])'(['"]*[=+@\uff1d\uff0b\uff0d\uff20-])""")


def escaped(text: str) -> str:
    text = _INNER.sub(r"\1'\2", text)
    return f"'{text}" if _needs_apostrophe(text) else text


def unescaped(cell: str, *, is_export: bool = False) -> str:
    """Reverse `escaped`. Unless the file `is_export`, a text such as 'tis keeps its apostrophe."""
    if "'" not in cell:
        return cell
    if cell[0] == "'" and (is_export or _needs_apostrophe(cell[1:])):
        cell = cell[1:]
    return _INNER_ESCAPED.sub(r"\1\2", cell)


def _needs_apostrophe(text: str) -> bool:
    return bool(_NEEDS_APOSTROPHE.match(text)) and not _NEGATIVE_DECIMAL.fullmatch(text)
