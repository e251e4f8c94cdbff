"""`agents remove`: list the references to an agent, confirm, and remove it."""

import sys

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents import operations


def remove_agent(session: Session, name: str, *, purges: bool, is_asked: bool) -> None:
    """Remove an agent. `purges` also deletes its data, even if the agent was removed earlier.

    Raises:
        UsageError: there is no such agent, or removal was not confirmed; nothing was changed.
    """
    for reference in session.call(operations.references, name, purge=purges):
        output.note(f"refers to {name}: {reference.what}")
    if is_asked:
        confirm_removal(f"{name} and permanently delete its data" if purges else name)
    done = session.call(operations.remove, name, purge=purges)
    deleted = "".join(f"; deleted: {kind}" for kind in done.purged)
    if done.note:
        output.note(done.note)
    session.answer(done, text=f"{name} was removed{deleted}")
    for reference in done.references:
        if reference.command:
            output.hint(reference.command)
    if purges:
        output.hint("your own copies of its conversations remain: akshi-node task conversations")
    else:
        output.hint(f"to also delete its data: akshi-node agents remove {name} --purge")


def confirm_removal(what: str) -> None:
    """Prompt for confirmation. Raises if the user declines or there is no terminal."""
    if not sys.stdin.isatty():
        raise UsageError(f"to remove {what}, add --yes")
    click.confirm(f"Remove {what}? Its unfinished tasks will fail.", abort=True, err=True)
