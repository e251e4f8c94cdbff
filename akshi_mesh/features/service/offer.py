"""Offer to start the node at boot, at the end of the first `chat` and of `join`."""

import sys
from typing import Final

import click

from akshi_mesh.cli import output
from akshi_mesh.cli.background_node import with_last_config
from akshi_mesh.cli.late_question import LateAnswer, ask_late
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import OperatorError
from akshi_mesh.features.service import commands

QUESTION: Final = "Start the node at boot, as a systemd service?"
_CONSEQUENCE: Final = "after a reboot, the node stays off and sends no reminders"


def offer_boot(session: Session) -> str:
    """Offer the service, or say what to do without it. Return any input but yes or no.

    The node works without the service, so a failure is reported and not raised.
    """
    if commands.unit_path(session.home).exists():
        return ""
    if not commands.has_manager():
        output.note(f"systemd is not available here, so {_CONSEQUENCE}")
        output.hint("after each reboot: akshi-node run --detach")
        return ""
    session = with_last_config(session)
    answer = LateAnswer(is_yes=False)
    try:
        config = session.config()
        commands.require_replaceable(session, config)
        answer = ask_late(QUESTION)
        if answer.is_yes:
            commands.install_unit(session, config)
            return ""
    except click.Abort:  # the dialog has already done its work
        print(file=sys.stderr)
    except OperatorError as failure:
        output.note(str(failure))
        if failure.hint:
            output.hint(failure.hint)
    output.note(_CONSEQUENCE)
    output.hint("to start it at boot: akshi-node service install")
    return answer.other_text
