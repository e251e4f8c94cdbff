"""Detect when the owner's tasks ask a question, or finish after running for a long time.

This covers tasks sent from this node and from the owner's other devices, which may be offline by
then. Tasks sent by this node's agents and API clients are ignored. Those from another device's
agents and clients are reported, but their text is not quoted.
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
from sandbox.capabilities.labels import LabelPort
from sync.errors import UnknownTask
from sync.tasks.conversations import MESSAGES_MAX, Conversation, sent_conversation
from sync.tasks.delegated import is_delegated_name
from sync.tasks.states import TaskState
from sync.tasks.views import TaskView, TaskViews

WATCHED_MAX: Final = 64  # the newest open tasks; polling them takes a few milliseconds
CONTEXT_CHARS_MAX: Final = 200  # maximum length of a conversation name in a link


@dataclass(eq=False)
class TaskEventPoller:
    """Detects task events by comparing the open tasks with the previous poll.

    Attributes:
        devices: returns the keys of the owner's other nodes.
        has_private_data: returns whether a local task may have read private data.
    """

    views: TaskViews
    _: KW_ONLY
    me: bytes
    devices: Callable[[], Collection[bytes]]
    name_of: Callable[[bytes], str]
    has_private_data: Callable[[TaskView], bool]
    _asked: dict[bytes, str] = field(default_factory=dict)  # open tasks, with their question's id

    def poll(self, *, long_s: float, details: bool = False) -> Iterator[tuple[NotifyEvent, bool]]:
        """Yield `(event, is_open)` for each task change since the last poll.

        `is_open` is False when an agent's question no longer needs a reply.

        Without `details`, a question or title that may contain private data is not quoted.
        """
        before = self._asked
        self._asked = {}
        open_ids = self.views.lists.open_of_owner(self.devices(), limit=WATCHED_MAX)
        for task_id in dict.fromkeys((*before, *open_ids)):
            with suppress(UnknownTask):  # it was deleted
                view = self.views.get(task_id)
                question = self.views.question(view)
                asked = question.id if question else ""
                if task_id in open_ids:
                    self._asked[task_id] = asked
                if asked != before.get(task_id, ""):
                    if before.get(task_id):
                        yield self.event("question", view, ""), False
                    if question:
                        yield self._question(view, question.message, details=details), True
                if is_long(view, long_s) and not self.is_git_request(view):
                    how = (
                        "has finished" if view.state is TaskState.COMPLETED else "could not finish"
                    )
                    yield self.titled("end", view, how, details=details), True

    def _question(self, view: TaskView, message: str, *, details: bool) -> NotifyEvent:
        is_private = self.may_be_private(view)
        if is_private and not details:
            return self.event("question", view, "has a question for you")
        event = self.event("question", view, f"asks you: {_text_of(message)}")
        return replace(event, is_private=is_private)

    def may_be_private(self, view: TaskView) -> bool:
        """Return whether text from the task may contain private data."""
        # A remote node does not report its task's label, so assume that the text is private.
        return not self._is_here(view) or self.has_private_data(view)

    def _is_here(self, view: TaskView) -> bool:
        return view.role == "received" or view.peer == self.me

    def event(self, kind: Event, view: TaskView, what: str) -> NotifyEvent:
        """Return an event whose sentence is the agent's name followed by `what`."""
        agent = view.agent
        if view.state is TaskState.REJECTED and not self._is_by_owner(view):
            agent = "an agent"  # the sender may have made the name up
        who = agent if self._is_here(view) else f"{agent} on {self.name_of(view.peer)}"
        return NotifyEvent(kind, view.id.hex(), agent, f"{who} {what}", self._path(view))

    def titled(self, kind: Event, view: TaskView, what: str, *, details: bool) -> NotifyEvent:
        """Like `event`, but add the task's title. One that a program wrote needs `details`."""
        is_private = not self._is_by_owner(view)
        if is_private and not details:
            return self.event(kind, view, f"{what} a task")
        return replace(self.event(kind, view, f"{what} “{view.title}”"), is_private=is_private)

    def _is_by_owner(self, view: TaskView) -> bool:
        """Return whether the owner wrote the task, and not an agent or client on their device."""
        if view.role == "sent":
            return True
        is_delegated = is_delegated_name(view.context_id)
        return not is_delegated and self.views.of_own_device(view.id) is not None

    def _conversation(self, view: TaskView) -> Conversation | None:
        found = self.views.continued_by(view.id)
        return self.views.conversations.get(sent_conversation(*found, None).key) if found else None

    def is_git_request(self, view: TaskView) -> bool:
        """Return whether the task is a git checkout or push, which the user is already watching."""
        conversation = self._conversation(view)
        return conversation is not None and any(
            is_git_message(json.loads(stored.message))
            for stored in self.views.conversations.messages(conversation.key, MESSAGES_MAX)
            if (stored.task_id, stored.kind) == (view.id, "task")
        )

    def _path(self, view: TaskView) -> str:
        """Return the dashboard path of the task's chat, or of the task if it has no chat."""
        conversation = self._conversation(view)
        if not conversation or len(conversation.context_id) > CONTEXT_CHARS_MAX:
            return f"/tasks/{view.id.hex()}"
        target = conversation.peer
        name = conversation.context_id
        node = self.name_of(target) if view.pool or target == self.me else Did(target)
        return f"/chat/{node}/{view.agent}?c={quote(name, '')}"


def has_private_data(labels: LabelPort, view: TaskView) -> bool:
    """Return whether a local task may have read private data. If that is unknown, assume so."""
    spec = labels.spec_of(view.agent)
    if spec is None or spec.labels is None:
        return spec is None or spec.reaches_private_data
    stored = labels.of_task(view.id)
    return stored is None or bool(stored.label.private)


def is_long(view: TaskView, long_s: float) -> bool:
    """Return whether the task finished after at least `long_s` seconds, and was not cancelled."""
    if view.ended_ms is None or view.state is TaskState.CANCELED:
        return False
    return view.ended_ms - view.created_ms >= long_s * 1_000


def _text_of(message: str) -> str:
    return " ".join(part["text"] for part in json.loads(message)["parts"] if "text" in part)
