"""Ask a yes-or-no question that an earlier release's dialog did not have.

A script or user who knows the older dialog types the next input, such as a first chat message,
where this question now appears. That input must be neither lost nor taken for consent.
"""

import select
import sys
from dataclasses import dataclass

import click


@dataclass(frozen=True, slots=True)
class LateAnswer:
    """The answer. `other_text` is a typed line that was not yes or no, for the caller to use."""

    is_yes: bool
    other_text: str = ""


def ask_late(question: str) -> LateAnswer:
    """Ask `question`, to which Enter means yes.

    Input that is already waiting was meant for whatever follows the dialog. In that case, nothing
    is asked or read, and the answer is no.
    """
    is_typed_ahead, _, _ = select.select([sys.stdin], [], [], 0)
    if is_typed_ahead:
        return LateAnswer(is_yes=False)
    typed = click.prompt(f"{question} [Y/n]", default="yes", show_default=False, err=True).strip()
    if typed.lower() in ("y", "yes", ""):
        return LateAnswer(is_yes=True)
    return LateAnswer(is_yes=False, other_text="" if typed.lower() in ("n", "no") else typed)
