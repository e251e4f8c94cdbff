"""Deliver the node's confirmations to a chat.

A confirmation is the node's own report that a task has changed something, such as a reminder, or
that a fallback model is answering. The changes of one task are sent together when it ends, unless
that takes too long. A message's outbox key identifies its confirmations, so none is sent twice.
"""

from collections import deque
from collections.abc import Iterable, Sequence
from itertools import groupby, takewhile
from typing import Final

import trio

from akshi_mesh.api.errors import NotFound
from akshi_mesh.assistant.channels.keys import changes_key
from akshi_mesh.assistant.channels.messenger import ChatText, MessengerLimits
from akshi_mesh.assistant.channels.outbox import ChatOutbox
from akshi_mesh.assistant.channels.rendering import TextSpan, approval_messages, verbatim
from akshi_mesh.assistant.channels.store import ChannelStore, ChatTask
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.chat import operations as chat
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.task.operations import Confirmation
from akshi_mesh.presentation.chat_text import QUOTE_MARK
from sandbox.pacing.signal import Signal
from sync.errors import UnknownTask

ENDED_MAX: Final = 16  # finished tasks to keep checking for late confirmations
CHECK_S: Final = 2.0  # between checks of a running task, which can change with every token
# A running task may go unchecked for 5 s, so its changes fall due that much earlier.
DUE_S: Final = chat.CONFIRM_S - 5.0


class ChatConfirmations:
    """Adds the confirmations of a conversational channel's tasks to its outbox."""

    def __init__(self, node: NodeContext, store: ChannelStore, outbox: ChatOutbox) -> None:
        self._node = node
        self._store = store
        self._outbox = outbox
        self._ended: deque[ChatTask] = deque(maxlen=ENDED_MAX)
        self._changed = Signal()
        self._next_check_s: dict[str, float] = {}  # by the ID of an open task
        self._due_s: dict[str, float] = {}  # when an open task's unsent changes must be sent

    async def fetch(self, task: ChatTask) -> list[Confirmation]:
        """Return a task's confirmations, or none if it is gone or the channel does not show any."""
        if not self._store.row.is_conversational:
            return []
        try:
            return await self._node.call(tasks.confirmations, task.id)
        except NotFound, UnknownTask:
            return []

    def add(self, task: ChatTask, confirmations: Sequence[Confirmation]) -> None:
        """Add the confirmations that are not in the outbox yet, in the caller's transaction."""
        self.reset_timers(task)
        for notice in confirmations:
            if notice.condition:  # such as a model's outage, which every affected task reports
                messages = confirmation_messages([notice.text], self._outbox.limits)
                key = f"condition {notice.condition}"
                self._outbox.add_texts(key, messages, context_id=task.context_id, is_silent=True)
        if changes := self._unsent(task, confirmations):
            self._add_changes(task, changes)

    def reset_timers(self, task: ChatTask) -> None:
        """Stop timing a task that has nothing left to send."""
        self._next_check_s.pop(task.id, None)
        self._due_s.pop(task.id, None)

    async def collect(self, task: ChatTask) -> None:
        """Add a task's new confirmations to the outbox now."""
        self.add(task, await self.fetch(task))

    async def collect_if_due(self, task: ChatTask) -> None:
        """Add an unfinished task's changes once the first of them has waited for `DUE_S`."""
        now_s = trio.current_time()
        if task.id in self._due_s:
            if now_s >= self._due_s[task.id]:
                await self.collect(task)
        elif now_s >= self._next_check_s.get(task.id, now_s):
            self._next_check_s[task.id] = now_s + CHECK_S
            if self._unsent(task, await self.fetch(task)):
                self._due_s[task.id] = now_s + DUE_S

    def keep_following(self, task: ChatTask) -> None:
        """Keep checking a finished task if it ran on another device.

        Such a task's result can arrive before its last confirmations.
        """
        row = self._store.row
        if row.is_conversational and not row.agent.startswith(f"{self._node.did}/"):
            self._ended.append(task)
            self._changed.notify()

    async def collect_late(self) -> None:
        """Check each recently ended task once, then wait until one may have changed."""
        ended = list(self._ended)
        async with trio.open_nursery() as nursery:
            if ended:  # this starts first, so that a change during the checks is not missed
                await nursery.start(self._notify_on_change, ended)
            for task in ended:
                await self.collect(task)
            await self._changed.wait()
            nursery.cancel_scope.cancel()

    async def _notify_on_change(
        self, ended: list[ChatTask], *, task_status: trio.TaskStatus[None]
    ) -> None:
        task_status.started()
        await self._node.router.wait_changed(bytes.fromhex(task.id) for task in ended)
        self._changed.notify()

    def _unsent(self, task: ChatTask, confirmations: Sequence[Confirmation]) -> list[Confirmation]:
        """Return the changes that follow the last one in the outbox."""
        changes = [item for item in confirmations if not item.condition]
        unsent = takewhile(lambda change: not self._ends_message(task, change), reversed(changes))
        return list(unsent)[::-1]

    def _ends_message(self, task: ChatTask, change: Confirmation) -> bool:
        return any(
            self._store.by_key(changes_key(task.id, change.number, is_undoable=is_undoable))
            for is_undoable in (False, True)
        )

    def _add_changes(self, task: ChatTask, changes: Sequence[Confirmation]) -> None:
        limits = self._outbox.limits
        is_undoable = any(change.can_undo for change in changes)
        key = changes_key(task.id, changes[-1].number, is_undoable=is_undoable)
        lines = chat.confirmation_lines(changes)
        last: dict[str, object] = {}  # extra content for the last message
        if is_undoable:
            if limits.has_buttons:
                last["buttons"] = {"Undo": chat.undo_command(task.id)}
            else:
                lines.append("To undo, reply to this message with /undo")
        if number := chat.last_to_report(changes):
            last["shown"] = (task.id, number)  # the outbox calls `mark_shown` after delivery
        messages = confirmation_messages(lines, limits)
        self._outbox.add_texts(key, messages, context_id=task.context_id, is_silent=True, last=last)


def confirmation_messages(lines: Iterable[str], limits: MessengerLimits) -> list[ChatText]:
    """Render the result of `confirmation_lines`, so that no client reads markup in it.

    This takes plain lines, because a post of unshown changes has nothing else.
    """
    spans = []
    for is_quoted, group in groupby(lines, key=lambda line: line.startswith(QUOTE_MARK)):
        text = "\n".join(group)
        spans += [TextSpan("\n"), verbatim(text) if is_quoted else TextSpan(text)]
    return approval_messages(spans[1:], limits)  # without the leading newline
