"""`agents remove`: show what refers to an agent, ask, and remove it."""

import sys

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents import operations


def remove_agent(session: Session, name: str, *, purges: bool, is_asked: bool) -> None:
    """Remove an agent; `purges` deletes its data, also if it was removed before.

    Raises:
        UsageError: there is no such agent, or nobody has agreed; nothing was changed.
    """
    for one in session.call(operations.references, name, purge=purges):
        output.note(f"refers to {name}: {one.what}")
    if is_asked:
        confirm_removal(f"{name}, and its data for good" if purges else name)
    done = session.call(operations.remove, name, purge=purges)
    deleted = "".join(f"; deleted: {kind}" for kind in done.purged)
    if done.note:
        output.note(done.note)
    session.answer(done, text=f"{name} is removed{deleted}")
    for one in done.references:
        if one.command:
            output.hint(one.command)
    if not purges:
        output.hint(f"to delete its data, too: akshi-node agents remove {name} --purge")


def confirm_removal(what: str) -> None:
    """Raise unless a person at the terminal agrees."""
    if not sys.stdin.isatty():
        raise UsageError(f"to remove {what}, add --yes")
    click.confirm(f"Remove {what}? Its unfinished tasks fail.", abort=True, err=True)
