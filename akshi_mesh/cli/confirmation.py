"""Let code outside the command line ask the user a question."""

import sys
from collections.abc import Callable
from functools import partial

import click


def terminal_confirmation() -> Callable[[str], bool] | None:
    """Return a function that asks for a yes or a no, or None if there is no terminal."""
    return partial(click.confirm, default=False, err=True) if sys.stdin.isatty() else None
