"""When a paired browser is removed, warn that its device may still receive notifications."""

from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.errors import OperatorError
from akshi_mesh.features.notify.config import NotifyConfig


def note_webhook(session: Session) -> None:
    try:
        config = session.last_config().section(NotifyConfig)
    except OperatorError:  # an invalid configuration must not fail the removal
        return
    if config.webhook is not None:
        output.note("a subscribed device still gets notifications; choose a new address")
        is_ntfy = config.format == "text"
        output.hint(
            "akshi-node notify set --ntfy URL" if is_ntfy else "akshi-node notify set --webhook URL"
        )
