"""The question that every command asks before it erases entries or records."""

import sys
from pathlib import Path
from typing import Final

import click

from akshi_mesh.errors import Refused

TERMINAL: Final = Path("/dev/tty")
TEXT_CHARS_SHOWN: Final = 200  # of each entry in the preview above the question


def confirm_erasure(question: str, *, is_piped: bool = False) -> None:
    """Raise Refused unless a user at a terminal answers yes.

    `is_piped` means that standard input carried the command's data, and so cannot have the answer.
    """
    if sys.stdin.isatty():
        is_confirmed = click.confirm(question, err=True)
    else:
        is_confirmed = is_piped and _confirm_on_terminal(question)
    if not is_confirmed:
        why = "nothing was erased, because the erasure was not confirmed"
        raise Refused(why, hint="to erase without a question, add --yes")


def _confirm_on_terminal(question: str) -> bool:
    """Ask on the controlling terminal, unless nobody would see the question."""
    if not sys.stderr.isatty():
        return False
    try:
        with TERMINAL.open(encoding="utf-8", errors="replace") as terminal:
            click.echo(f"{question} [y/N]: ", err=True, nl=False)
            return terminal.readline().strip().lower() in {"y", "yes"}
    except OSError:
        return False
