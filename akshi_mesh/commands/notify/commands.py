"""The `notify set`, `notify test` and `notify off` commands."""

from typing import Annotated

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.arguments import given_text
from akshi_mesh.cli.derived import operation_command
from akshi_mesh.cli.parameters import Option
from akshi_mesh.cli.session import Session, command
from akshi_mesh.errors import UsageError
from akshi_mesh.features.notify import operations
from akshi_mesh.features.notify.operations import SentTest


def register(app: click.Group) -> None:
    command(app, "set")(set_)
    operation_command(app, operations.test, _print_sent)
    operation_command(app, operations.off, lambda done: output.print_lines(done["note"]))


def set_(
    session: Session,
    *,
    ntfy: Annotated[
        str | None, Option(metavar="URL", help="The URL of an ntfy topic; - reads it from stdin.")
    ] = None,
    webhook: Annotated[
        str | None, Option(metavar="URL", help="A URL to POST JSON to; - reads it from stdin.")
    ] = None,
    name: Annotated[
        str | None, Option(help="This node's name in notifications. Defaults to the host name.")
    ] = None,
    details: Annotated[
        bool, Option(help="Quote request arguments and private text. The receiver can read them.")
    ] = False,
) -> None:
    """Set up ntfy or a webhook, and send a test.

    You are then notified when a request needs approval, an agent asks a question, a long task
    finishes, or an unattended task fails. Nothing is saved unless the test succeeds.

    Example: akshi-node notify set --ntfy https://ntfy.example.net/akshi-7f3a9c1e
    """
    if bool(ntfy) == bool(webhook):
        hint = "akshi-node notify set --ntfy URL"
        raise UsageError("expected either --ntfy URL or --webhook URL", hint=hint)
    sent = session.call(
        operations.set_,
        given_text(ntfy or webhook or ""),
        format="text" if ntfy else "json",
        name=name,
        details=details,
    )
    if session.as_json:
        output.print_json(sent)
    else:
        _print_sent(sent)


def _print_sent(sent: SentTest) -> None:
    output.print_lines(f"sent a test to {' and '.join(sent.places)}")
    if not sent.has_link:
        output.note("notifications have no link until your phone can reach the dashboard")
        output.hint("akshi-node dashboard pair --url https://NAME")
