"""Print the node's confirmations of what a chat's tasks have changed, and of fallback models."""

import sys
import time

from akshi_mesh.api.errors import NotFound
from akshi_mesh.cli import output
from akshi_mesh.cli.session import Session
from akshi_mesh.features.chat import operations as chat
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.task.operations import Confirmation


class ConfirmationPrinter:
    """Prints each confirmation once to stderr, if the chat is interactive.

    Attributes:
        is_attended: Whether the confirmations reach a terminal, where the owner will see them.
    """

    def __init__(self, session: Session, target: str, *, is_interactive: bool) -> None:
        self._session = session
        self._target = target
        self._is_enabled = is_interactive and not session.as_json
        self.is_attended = self._is_enabled and sys.stderr.isatty()
        self._shown: set[str] = set()
        self._since_s: dict[str, float] = {}  # when a task's first waiting confirmation was seen

    def is_due(self, task_id: str, *, will_block: bool) -> bool:
        """Return whether to print a running task's confirmations now, instead of at its end.

        `will_block` means that the chat is about to prompt, and can print nothing until the user
        answers. A change that is shown in full, in place of an approval, is then due at once.
        """
        waiting = self._waiting(task_id)
        if not waiting:
            return False
        waited_s = time.monotonic() - self._since_s.setdefault(task_id, time.monotonic())
        return waited_s >= chat.CONFIRM_S or (will_block and any(item.lines for item in waiting))

    def show(self, task_id: str) -> None:
        """Print a task's new confirmations, and tell the agent's node that they were shown."""
        waiting = self._waiting(task_id)
        self._since_s.pop(task_id, None)
        self._shown.update(_key(task_id, item) for item in waiting)
        for item in waiting:
            # `note` marks every line after the first as quoted.
            sentence, quoted = chat.confirmation_parts(item)
            output.note("\n".join((sentence, *quoted)))
        if any(item.can_undo for item in waiting):
            output.hint("to undo this turn's changes: /undo")
        if self.is_attended and (number := chat.last_to_report(waiting)):
            self._session.call(chat.mark_shown, self._target, task_id, number)

    def _waiting(self, task_id: str) -> list[Confirmation]:
        if not self._is_enabled:
            return []
        try:
            listed = self._session.call(tasks.confirmations, task_id)
        except NotFound:  # the task was deleted
            return []
        return [item for item in listed if _key(task_id, item) not in self._shown]


def _key(task_id: str, confirmation: Confirmation) -> str:
    # A lasting condition, such as a model's outage, is shown once for all tasks.
    return confirmation.condition or f"{task_id} {confirmation.number}"
