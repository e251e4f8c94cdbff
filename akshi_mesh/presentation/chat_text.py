"""Escape and measure text as messengers display it.

Channels use this module to split messages, and `UndoableTurns` to predict that changes fit in one.
"""

import re
from typing import Final

from akshi_mesh.presentation.exact import numeric_escape

QUOTE_MARK: Final = "│"  # starts each line of an agent's text within a message from the node
LINE_CHARS: Final = 100  # Delta Chat counts a longer line as several
# Delta Chat Desktop shows `[label](url)` without its URL, and `<url>` without its brackets.
_LINK_SYNTAX: Final = re.compile(r"(?<=\])\(|<(?=[^\s<>:@]*[:@])")


def quoted_line(line: str) -> str:
    """Mark a line as an agent's text, so that it cannot pass for the node's own."""
    return f"{QUOTE_MARK} {line}"


def escape_link_syntax(text: str) -> str:
    """Escape the characters that would make Delta Chat hide part of `text`."""
    return _LINK_SYNTAX.sub(lambda found: numeric_escape(found[0]), text)


def utf16_units(text: str) -> int:
    """Return the length of `text` in UTF-16 code units, in which message limits are given."""
    return len(text.encode("utf-16-le")) // 2
