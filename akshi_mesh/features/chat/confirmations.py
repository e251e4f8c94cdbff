"""Print the node's confirmations of what a chat's tasks have changed, and of fallback models."""

import sys
from contextlib import suppress

from akshi_mesh.api.errors import NotFound
from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.features.task import operations as tasks


class ConfirmationPrinter:
    """Prints each confirmation once to stderr, if the chat is interactive."""

    def __init__(self, session: Session, *, is_interactive: bool) -> None:
        self._session = session
        self._is_on = is_interactive and not session.as_json
        self.is_attended = self._is_on and sys.stderr.isatty()
        self._shown: set[str] = set()

    def show(self, task_id: str) -> None:
        if not self._is_on:
            return
        with suppress(NotFound):  # the task was deleted, or the node is older than this command
            for confirmation in self._session.call(tasks.confirmations, task_id):
                # A lasting condition, such as a model's outage, is shown once for all tasks.
                key = confirmation.condition or f"{task_id} {confirmation.number}"
                if key not in self._shown:
                    self._shown.add(key)
                    output.note("\n".join(filter(None, (confirmation.text, confirmation.quote))))
