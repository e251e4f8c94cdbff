"""Offer to start the node at boot, at the end of the first `chat`, of `join` and of `restore`."""

import sys
from typing import Final

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.background_node import with_last_config
from akshi_mesh.cli.session import Session
from akshi_mesh.commands.service import commands, wsl
from akshi_mesh.errors import OperatorError

QUESTION: Final = "Start the node at boot, as a systemd service?"
WSL_QUESTION: Final = "Start the node with WSL, as a systemd service?"
_CONSEQUENCE: Final = "after a reboot, the node stays off and sends no reminders"


def offer_boot(session: Session) -> None:
    """Offer to install the systemd service, or explain what to do without it.

    The node works without the service, so a failure is reported and not raised.
    """
    if commands.unit_path(session.home).exists():
        return
    if not commands.has_manager():
        output.note(f"systemd is not available here, so {_CONSEQUENCE}")
        output.hint("after each reboot: akshi-node run --detach")
        return
    session = with_last_config(session)
    try:
        config = session.config()
        commands.require_replaceable(session, config)
        if click.confirm(WSL_QUESTION if wsl.is_wsl() else QUESTION, default=True, err=True):
            commands.install_unit(session, config)
            return
    except click.Abort:  # Ctrl-C only declines, because the calling command has succeeded
        print(file=sys.stderr)
    except OperatorError as failure:
        output.note(str(failure))
        if failure.hint:
            output.hint(failure.hint)
    output.note(_CONSEQUENCE)
    output.hint("to run it as a service: akshi-node service install")
