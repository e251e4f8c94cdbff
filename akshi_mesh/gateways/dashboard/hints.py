"""Separate the commands in a hint from its prose, so that each can be copied as it is."""

import re
from typing import Final

from akshi_mesh.presentation.diagnostics import with_home_options

# A command follows a colon or starts the hint, and ends at a semicolon or comma outside quotes.
_COMMAND: Final = re.compile(r"""(?:^|(?<=: ))(akshi-node (?:'[^']*'|"[^"]*"|[^;,'"])+)[;,]? ?""")


def runnable(text: str) -> str:
    """Make this node's commands in `text` work from any folder."""
    return with_home_options(text, absolute=True)


def hint_parts(hint: str) -> list[tuple[str, bool]]:
    """Split `hint` into (text, is_command) pairs. This node's commands get its `--home`.

    >>> hint_parts("on b, run: akshi-node status; then wait")
    [('on b, run: ', False), ('akshi-node status', True), ('then wait', False)]
    """
    parts = _COMMAND.split(runnable(hint))
    return [(part, index % 2 == 1) for index, part in enumerate(parts) if part]
