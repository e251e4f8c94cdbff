"""The `target` of an approval request for a schedule.

Nodes store and exchange targets, so the format and its nouns must not change.
"""

import re
from typing import Final

_NOUNS: Final = {"remind": "reminder", "run": "scheduled task", "watch": "watcher"}
_TARGET: Final = re.compile(r"(reminder|scheduled task|watcher) [\w-]+: (.+)", re.DOTALL)


def format_target(kind: str, name: str, text: str) -> str:
    """Identify a schedule in the `target` of an approval request."""
    return f"{_NOUNS[kind]} {name}: {text}"


def parse_target(target: str) -> tuple[str, str] | None:
    """Return the noun and the text in a result of `format_target`, or None for any other string.

    >>> parse_target(format_target("run", "r1", "Water: plants"))
    ('scheduled task', 'Water: plants')
    """
    found = _TARGET.fullmatch(target)
    return (found[1], found[2]) if found else None
