"""The `mail` commands."""

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.derived import operation_command
from akshi_mesh.features.mail import operations
from akshi_mesh.presentation import human


def register(app: click.Group) -> None:
    operation_command(app, operations.status, _print_status)


def _print_status(status: operations.MailStatus) -> None:
    output.print_lines(*(box.words for box in status.boxes))
    for stall in status.stalls:
        output.print_lines(f"stalled at {stall.url}: {stall.why}")
        output.hint(stall.hint)
    if not status.boxes:
        output.print_lines("no mail: no broker is connected")
        output.hint("akshi-node peers brokers")
    if status.unposted:
        output.print_lines(f"mail for {human.plural(status.unposted, 'peer')} is not posted yet")
    elif status.boxes:
        output.print_lines("all outgoing mail is posted")
