"""The question that every command asks before it erases entries or records."""

import sys
from typing import Final

import click

from akshi_mesh.errors import Refused

TEXT_CHARS_SHOWN: Final = 200  # of each entry in the preview above the question


def confirm_erasure(question: str) -> None:
    """Raise Refused unless a user at a terminal answers yes."""
    if not (sys.stdin.isatty() and click.confirm(question, err=True)):
        why = "nothing was erased, because the erasure was not confirmed"
        raise Refused(why, hint="to erase without a question, add --yes")
