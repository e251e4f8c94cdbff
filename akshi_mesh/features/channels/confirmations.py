"""Deliver the node's confirmations to a chat.

A confirmation is the node's own report that a task has changed something, such as a reminder, or
that a fallback model is answering. The outbox key of each message identifies the confirmations in
it, so that none is sent twice.
"""

from collections import deque
from collections.abc import Iterator, Sequence
from typing import Final

import trio

from akshi_mesh.api.errors import NotFound
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.channels.outbox import ChatOutbox
from akshi_mesh.features.channels.rendering import TextSpan, approval_messages, verbatim
from akshi_mesh.features.channels.store import ChannelStore, ChatTask
from akshi_mesh.features.task import operations as tasks
from akshi_mesh.features.task.operations import Confirmation
from sandbox.pacing.signal import Signal
from sync.errors import UnknownTask

ENDED_MAX: Final = 16  # finished tasks to keep checking for late confirmations


class ChatConfirmations:
    """Adds the confirmations of a conversational channel's tasks to its outbox."""

    def __init__(self, node: NodeContext, store: ChannelStore, outbox: ChatOutbox) -> None:
        self._node = node
        self._store = store
        self._outbox = outbox
        self._ended: deque[ChatTask] = deque(maxlen=ENDED_MAX)
        self._changed = Signal()

    async def fetch(self, task: ChatTask) -> list[Confirmation]:
        if not self._store.row.is_conversational:
            return []
        try:
            return await self._node.call(tasks.confirmations, task.id)
        except (NotFound, UnknownTask):
            return []

    def add(self, task: ChatTask, confirmations: Sequence[Confirmation]) -> None:
        """Add the confirmations that are not in the outbox yet, in the caller's transaction."""
        changes: list[Confirmation] = []
        for confirmation in confirmations:
            if confirmation.condition:
                self._add_message(f"condition {confirmation.condition}", task, [confirmation])
            elif self._store.by_key(_key(task, confirmation)) is None:
                changes.append(confirmation)
            else:
                # A message is keyed by its last change, so the earlier changes were sent as well.
                changes.clear()
        if changes:
            self._add_message(_key(task, changes[-1]), task, changes)

    async def collect(self, task: ChatTask) -> None:
        self.add(task, await self.fetch(task))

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

    def _add_message(self, key: str, task: ChatTask, confirmations: Sequence[Confirmation]) -> None:
        messages = approval_messages(_spans(confirmations), self._outbox.limits)
        self._outbox.add_texts(key, messages, context_id=task.context_id, is_silent=True)


def _key(task: ChatTask, confirmation: Confirmation) -> str:
    return f"changes {task.id} to-{confirmation.number}"


def _spans(confirmations: Sequence[Confirmation]) -> Iterator[TextSpan]:
    for index, confirmation in enumerate(confirmations):
        yield TextSpan(f"\n{confirmation.text}" if index else confirmation.text)
        if confirmation.quote:
            yield TextSpan("\n")
            yield verbatim(f"│ {confirmation.quote}")
