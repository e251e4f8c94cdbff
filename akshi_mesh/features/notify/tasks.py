"""Find the owner's tasks that ask back, and those that end after a long time.

They are the tasks that the owner has sent here, and those that came from a device of the owner: the
laptop may be closed by then. Tasks that agents and programs send are left out.
"""

import json
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field, replace
from typing import Final
from urllib.parse import quote

from akshi_mesh.features.notify.config import Event
from akshi_mesh.features.notify.message import NotifyEvent
from akshi_mesh.presentation.git_turns import is_git_message
from identity.keys import Did
from sync.errors import UnknownTask
from sync.tasks.conversations import MESSAGES_MAX, Conversation, sent_conversation
from sync.tasks.states import TaskState
from sync.tasks.views import TaskView, TaskViews

WATCHED_MAX: Final = 64  # of the newest open tasks; one poll of them takes some milliseconds
CONTEXT_CHARS_MAX: Final = 200  # of a conversation's name in a link


@dataclass(eq=False)
class TaskEventPoller:
    """Compares the open tasks with those of the last poll.

    Attributes:
        views: the tasks of this node.
        me: its key.
        devices: returns the keys of the owner's other nodes.
        name_of: returns the name of a node.
        has_private_data: returns whether a task of an agent of this node has read any.
    """

    views: TaskViews
    _: KW_ONLY
    me: bytes
    devices: Callable[[], Collection[bytes]]
    name_of: Callable[[bytes], str]
    has_private_data: Callable[[bytes], bool]
    _asked: dict[bytes, str] = field(default_factory=dict)  # open tasks, with their question's id

    def poll(self, *, long_s: float, details: bool = False) -> Iterator[tuple[NotifyEvent, bool]]:
        """Yield what has changed, each with True; or with False if a question is over.

        Without `details`, a question that may have private data is not quoted.
        """
        before = self._asked
        self._asked = {}
        open_ids = self.views.open_of_owner(self.devices(), limit=WATCHED_MAX)
        for task_id in dict.fromkeys((*before, *open_ids)):
            with suppress(UnknownTask):  # it was deleted
                view = self.views.get(task_id)
                question = self.views.question(view)
                asked = question.id if question else ""
                if task_id in open_ids:
                    self._asked[task_id] = asked
                if asked != before.get(task_id, ""):
                    if before.get(task_id):
                        yield self._event("question", view, ""), False
                    if question:
                        yield self._question(view, question.message, details=details), True
                if _is_long(view, long_s) and not self._is_git_request(view):
                    how = (
                        "has finished" if view.state is TaskState.COMPLETED else "could not finish"
                    )
                    yield self._event("end", view, f"{how} “{view.title}”"), True

    def _question(self, view: TaskView, message: str, *, details: bool) -> NotifyEvent:
        # Another node does not tell a person's node what a task has read.
        is_private = not self._is_here(view) or self.has_private_data(view.id)
        if is_private and not details:
            return self._event("question", view, "has a question for you")
        event = self._event("question", view, f"asks you: {_text_of(message)}")
        return replace(event, is_private=is_private)

    def _is_here(self, view: TaskView) -> bool:
        return view.role == "received" or view.peer == self.me

    def _event(self, kind: Event, view: TaskView, said: str) -> NotifyEvent:
        who = view.agent if self._is_here(view) else f"{view.agent} on {self.name_of(view.peer)}"
        return NotifyEvent(kind, view.id.hex(), view.agent, f"{who} {said}", self._path(view))

    def _conversation(self, view: TaskView) -> Conversation | None:
        found = self.views.continued_by(view.id)
        return self.views.conversations.get(sent_conversation(*found, None).key) if found else None

    def _is_git_request(self, view: TaskView) -> bool:
        """Return True for a checkout or a push, whose command waits for it at a terminal."""
        kept = self._conversation(view)
        return kept is not None and any(
            is_git_message(json.loads(stored.message))
            for stored in self.views.conversations.messages(kept.key, MESSAGES_MAX)
            if (stored.task_id, stored.kind) == (view.id, "task")
        )

    def _path(self, view: TaskView) -> str:
        """Return the page of the task's conversation, where one can reply; else its own page."""
        kept = self._conversation(view)
        if not kept or len(kept.context_id) > CONTEXT_CHARS_MAX:
            return f"/tasks/{view.id.hex()}"
        target = kept.peer
        name = kept.context_id
        node = self.name_of(target) if view.pool or target == self.me else Did(target)
        return f"/chat/{node}/{view.agent}?c={quote(name, '')}"


def _is_long(view: TaskView, long_s: float) -> bool:
    """Return True if the task has ended after `long_s`, and nobody has cancelled it."""
    if view.ended_ms is None or view.state is TaskState.CANCELED:
        return False
    return view.ended_ms - view.created_ms >= long_s * 1_000


def _text_of(message: str) -> str:
    return " ".join(part["text"] for part in json.loads(message)["parts"] if "text" in part)
