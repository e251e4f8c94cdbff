"""The question that every command asks before it erases entries or records."""

import json
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import Refused
from sandbox.formats.plain_text import truncate

if TYPE_CHECKING:
    from akshi_mesh.features.records.operations import ErasureEffect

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


def note_effects(session: Session, journal: str, places: Sequence[str]) -> None:
    """Say what erasing the patches at `places` would do to their records."""
    from akshi_mesh.features.records import operations as records
    from sync.journal.erasures import ERASED_MAX

    if len(places) > ERASED_MAX:
        output.note(f"{len(places):,} entries change records, too many to show their effect")
    elif places:
        for effect in session.call(records.erasure_effects, journal, places):
            output.note(_effect_line(effect))


def _effect_line(effect: ErasureEffect) -> str:
    changes = ", ".join(
        f"{change['field']}: {_shown(change['before'])} -> {_shown(change['after'])}"
        for change in effect["changes"]
    )
    line = f"record {effect['id']!r} {effect['outcome']}"
    return f"{line} ({truncate(changes, TEXT_CHARS_SHOWN)})" if changes else line


def _shown(value: object) -> str:
    return "no value" if value is None else json.dumps(value, ensure_ascii=False)
