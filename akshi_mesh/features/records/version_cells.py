"""The column of an export that tells an import which version of its record each row showed.

A version is hex, and a spreadsheet rounds one that has only digits, or digits and one `e`. So the
cell starts with a letter.
"""

import re
from typing import Final

VERSION_COLUMN: Final = "_version"
_CELL: Final = re.compile(r"v?([0-9a-f]{32})")  # `records list --json` has no letter


def version_cell(version: str) -> str:
    return f"v{version}"


def version_in(cell: object) -> str:
    """Return the version in a cell, or "". Other programs also have a column with this name."""
    found = _CELL.fullmatch(cell.strip().lower()) if isinstance(cell, str) else None
    return found[1] if found else ""
