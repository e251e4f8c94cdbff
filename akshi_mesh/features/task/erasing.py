"""Delete the texts of tasks at this node, and keep what stops a second run of each.

Spec: docs/spec/tasks.md, "Forgetting a conversation".
"""

from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import chain

import trio

from sync.storage.database import Database
from sync.tasks.conversations import received_key, sent_conversation
from sync.tasks.device_context import DeviceContext
from sync.tasks.store import TaskStore

# Deletes what a feature keeps of a task; it gets the other node and the id of the task.
EraseTask = Callable[[bytes, bytes], Awaitable[None]]


@dataclass(eq=False, repr=False)
class TaskEraser:
    """Erases one task in each turn of the loop. A repeat after a crash does no harm.

    Attributes:
        has_served: returns whether a peer has sent a task, whose row may be purged.
        erase_workspace: deletes the files of a conversation; returns False if they are in use.
        devices: returns the keys of the own devices.
    """

    database: Database
    store: TaskStore
    me: bytes
    others: Sequence[EraseTask]
    has_served: Callable[[bytes, bytes], bool]
    erase_workspace: Callable[[bytes], Awaitable[bool]]
    devices: Callable[[], Collection[bytes]] = tuple

    async def erase_sent(self, peer: bytes, task_ids: Sequence[bytes]) -> None:
        """Erase tasks that this node has sent to `peer`. One that is open loses only its title."""
        for task_id in task_ids:
            task = self.store.sent.get(task_id)
            is_ended = task is None or task.ended_ms is not None
            if is_ended:
                await self._tell_others(peer, task_id)
            with self.overwriting(), self.database.transaction():
                self.store.sent.erase(task_id)
                self.store.steps.drop(task_id)
                if is_ended and not self.store.questions.offered(task_id):
                    self.store.questions.drop_from(task_id, 0)
            await trio.lowlevel.checkpoint()

    async def erase_received(
        self, peer: bytes, agent: str, context_id: str, named: Sequence[bytes]
    ) -> bool:
        """Erase a conversation of `peer`; return False instead if one of its tasks is under way."""
        owners = (self.me, *self.devices())
        other = DeviceContext.parse(context_id)
        context = DeviceContext(peer, context_id)
        senders = [peer]
        if other is not None and peer in owners and other.device in owners:
            context = other
            senders = [peer, *owners]
        key = received_key(context.device, agent, context.name)
        copy = sent_conversation(self.me, agent, context.at(self.me), None).key
        own = [one for one in named if self._is_of(one, senders, agent, context)]
        kept = map(self.store.conversations.task_ids, (key, copy))
        task_ids = list(dict.fromkeys(chain(own, *kept)))
        if not all(map(self._is_delivered, task_ids)) or not await self.erase_workspace(key):
            return False
        inner: list[bytes] = []  # the subtasks that agents of this node have done
        for task_id in task_ids:
            sender = self._sender_of(task_id, (peer, *owners))
            if sender == self.me != peer:
                await self.erase_sent(sender, [task_id])
            inner += await self._erase_with_subtasks(sender, task_id)
        keys = self.store.conversations.of_single_tasks(self.me, inner) if inner else []
        for one in keys:
            await self.erase_workspace(one)
        for one in (*keys, copy, key):
            with self.overwriting(), self.database.transaction():
                self.store.conversations.delete(one)
            await trio.lowlevel.checkpoint()
        return True

    @contextmanager
    def overwriting(self) -> Iterator[None]:
        """Let SQLite overwrite the pages that the block frees."""
        self.database.execute("PRAGMA secure_delete = ON").fetchall()
        try:
            yield
        finally:
            self.database.execute("PRAGMA secure_delete = FAST").fetchall()

    def _is_of(
        self, task_id: bytes, senders: Sequence[bytes], agent: str, context: DeviceContext
    ) -> bool:
        """Return whether one of `senders` has sent a task of `context`; the first one asks."""
        task = self.store.received.get(task_id)
        if task is None:
            return senders[0] == self.me or any(self.has_served(one, task_id) for one in senders)
        name = task.context_id or task.id.hex()
        return task.peer in senders and (task.agent, name) == (agent, context.at(task.peer))

    def _sender_of(self, task_id: bytes, candidates: Sequence[bytes]) -> bytes:
        """Return the node that has sent a task; the first candidate if nothing tells."""
        if (task := self.store.received.get(task_id)) is not None:
            return task.peer
        if self.store.sent.get(task_id) is not None:
            return self.me
        return next((one for one in candidates if self.has_served(one, task_id)), candidates[0])

    def _is_delivered(self, task_id: bytes) -> bool:
        task = self.store.received.get(task_id)
        return task is None or (task.finished_ms is not None and task.outbox is None)

    async def _erase_with_subtasks(self, peer: bytes, task_id: bytes) -> list[bytes]:
        """Erase a received task and its subtasks; return those that have run on this node."""
        inner = []
        for other, subtask in self.store.sent.ended_of(task_id):
            await self.erase_sent(other, [subtask])
            if other == self.me and self._is_delivered(subtask):
                inner += [subtask, *await self._erase_with_subtasks(other, subtask)]
        await self._tell_others(peer, task_id)
        with self.overwriting(), self.database.transaction():
            self.store.running.drop_recording(task_id)
            self.store.steps.drop(task_id)
            if freed := self.store.received.erase(task_id):
                self.store.count(peer, kept_bytes=-freed)
        await trio.lowlevel.checkpoint()
        return inner

    async def _tell_others(self, peer: bytes, task_id: bytes) -> None:
        for erase in self.others:
            with self.overwriting():
                await erase(peer, task_id)
