"""Erase the contents of tasks on this node, keeping the records that prevent a second run.

This serves `task remove`, the expiry of the owner's conversations, and `agents remove --purge`.
`storage/erasure.py` completes the work. Spec: docs/spec/tasks.md, "Forgetting a conversation".
"""

from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass
from itertools import chain

import trio

from sync.storage.database import Database
from sync.tasks.conversations import received_key, sent_conversation
from sync.tasks.device_context import DeviceContext
from sync.tasks.dropped_turns import DroppedTurn
from sync.tasks.store import TaskStore

# Deletes a feature's data about a task. The arguments are the peer's key and the task id.
EraseTask = Callable[[bytes, bytes], Awaitable[None]]
_END_S = 2.0  # a task that ends without its cleanup is killed after half a second
_CHECK_S = 0.05


async def _erase_nothing(_key: bytes) -> None:
    """Do nothing, for a node whose agents cannot delegate."""


@dataclass(eq=False, repr=False)
class TaskEraser:
    """Erases the stored contents of a deleted conversation's tasks.

    It yields to the event loop between tasks. Erasing is idempotent, so it can be repeated after a
    crash.

    Attributes:
        has_served: returns whether a peer sent a given task, even if its row has been purged.
        erase_workspace: deletes a conversation's files, or returns False if they are in use.
        devices: returns the keys of the owner's other devices.
        erase_delegated: deletes the conversations that a conversation had with other agents.
        abort: ends a sent task without its cleanup, if it runs on this node.
        on_history_erased: called with an agent's name when a history that it could search is
            deleted, possibly inside the deleting transaction.
    """

    database: Database
    store: TaskStore
    me: bytes
    others: Sequence[EraseTask]
    has_served: Callable[[bytes, bytes], bool]
    erase_workspace: Callable[[bytes], Awaitable[bool]]
    devices: Callable[[], Collection[bytes]] = tuple
    erase_delegated: Callable[[bytes], Awaitable[None]] = _erase_nothing
    abort: Callable[[bytes], None] = lambda _task_id: None
    on_history_erased: Sequence[Callable[[str], None]] = ()

    async def erase_sent(self, peer: bytes, task_ids: Sequence[bytes]) -> None:
        """Erase tasks that this node sent to `peer`. An unfinished task keeps its message."""
        for task_id in task_ids:
            task = self.store.sent.get(task_id)
            is_ended = task is None or task.ended_ms is not None
            if is_ended:
                await self._erase_feature_data(peer, task_id)
            with self.database.transaction():
                self.store.sent.erase(task_id)
                self.store.drop_steps(task_id)
                if is_ended and not self.store.questions.offered(task_id):
                    self.store.questions.drop_from(task_id, 0)
            await trio.lowlevel.checkpoint()

    async def erase_received(
        self, peer: bytes, agent: str, context_id: str, named: Sequence[bytes]
    ) -> bool:
        """Erase the conversation that `peer` had with the local `agent`, and return True.

        `named` lists further task IDs that `peer` says belong to the conversation. Return False
        without erasing anything if a task is unfinished, a result is undelivered, or the workspace
        is in use.
        """
        owners = (self.me, *self.devices())
        other = DeviceContext.parse(context_id)
        context = DeviceContext(peer, context_id)
        senders = [peer]
        if other is not None and peer in owners and other.device in owners:
            context = other
            senders = [peer, *owners]
        key = received_key(context.device, agent, context.name)
        copy = sent_conversation(self.me, agent, context.at(self.me), None).key
        # The ids come from the peer, which must not be able to erase anyone else's tasks.
        own = [task_id for task_id in named if self._belongs_to(task_id, senders, agent, context)]
        kept = map(self.store.conversations.task_ids, (key, copy))
        task_ids = list(dict.fromkeys(chain(own, *kept)))
        if not all(map(self.is_delivered, task_ids)) or not await self.erase_workspace(key):
            return False
        await self.erase_delegated(key)
        inner: list[bytes] = []  # subtasks that ran on this node
        for task_id in task_ids:
            sender = self._sender_of(task_id, (peer, *owners))
            if sender == self.me != peer:
                await self.erase_sent(sender, [task_id])
            inner += await self._erase_with_subtasks(sender, task_id)
        await self._delete_conversations_of(inner)
        # If an API client or an agent sent the task, its history has another key.
        await self._delete_conversations_of([id_ for id_ in own if id_.hex() == context_id], peer)
        with self.database.transaction():
            self.store.conversations.delete(copy)
            self.store.conversations.delete(key)
            self._note_history_erased(context.device, agent)
        return True

    async def erase_dropped(self) -> None:
        """Erase the tasks that deleted conversations have left behind.

        A task that is unfinished, or whose result is undelivered, waits for a later call.
        """
        dropped = self.store.conversations.dropped
        turns = dropped.due()
        while turns:
            for turn in turns:
                sent = self.store.sent.get(turn.task_id)
                is_ended = sent is None or sent.ended_ms is not None
                if is_ended and self.is_delivered(turn.task_id):
                    await self._erase_turn(turn)
                    with self.database.transaction():
                        dropped.remove(turn)
                await trio.lowlevel.checkpoint()
            turns = dropped.due(after=turns[-1])

    async def _erase_turn(self, turn: DroppedTurn) -> None:
        task_id = turn.task_id
        if not turn.agent:
            sent = self.store.sent.get(task_id)
            await self.erase_sent(turn.peer if sent is None else sent.peer, [task_id])
        if turn.agent or turn.peer == self.me:  # the task ran here
            sender = self._sender_of(task_id, (turn.peer, *self.devices()))
            await self._delete_conversations_of(await self._erase_with_subtasks(sender, task_id))
        if turn.agent:
            self._note_history_erased(turn.peer, turn.agent)

    async def _delete_conversations_of(self, tasks: Sequence[bytes], peer: bytes = b"") -> None:
        """Delete the conversations and workspaces named after `tasks` of `peer` or this node."""
        keys = self.store.conversations.of_single_tasks(peer or self.me, tasks) if tasks else []
        for key in keys:
            await self.erase_workspace(key)
            with self.database.transaction():
                self.store.conversations.delete(key)
            await trio.lowlevel.checkpoint()

    def _note_history_erased(self, starter: bytes, agent: str) -> None:
        if starter == self.me or starter in self.devices():  # other histories cannot be searched
            for note in self.on_history_erased:
                note(agent)

    def _belongs_to(
        self, task_id: bytes, senders: Sequence[bytes], agent: str, context: DeviceContext
    ) -> bool:
        """Return whether one of `senders` sent this task to `agent` in the conversation `context`.

        `senders[0]` is the node that requested the deletion. If the task has been purged from the
        database, its conversation is unknown. The result is then True if one of `senders` sent the
        task, or if this node requested the deletion.
        """
        task = self.store.received.get(task_id)
        if task is None:
            return senders[0] == self.me or any(
                self.has_served(sender, task_id) for sender in senders
            )
        name = task.context_id or task.id.hex()
        return task.peer in senders and (task.agent, name) == (agent, context.at(task.peer))

    def _sender_of(self, task_id: bytes, candidates: Sequence[bytes]) -> bytes:
        """Return the node that sent a task, or the first candidate if there is no record."""
        if (task := self.store.received.get(task_id)) is not None:
            return task.peer
        if self.store.sent.get(task_id) is not None:
            return self.me
        return next((node for node in candidates if self.has_served(node, task_id)), candidates[0])

    def is_delivered(self, task_id: bytes) -> bool:
        task = self.store.received.get(task_id)
        return task is None or (task.finished_ms is not None and task.outbox is None)

    async def _erase_with_subtasks(self, peer: bytes, task_id: bytes) -> list[bytes]:
        """Erase a received task and its subtasks, and return the ids of the local subtasks."""
        await self._end_cleanups(task_id)
        inner = []
        for other, subtask in self.store.sent.ended_of(task_id):
            await self.erase_sent(other, [subtask])
            if other == self.me and self.is_delivered(subtask):
                inner += [subtask, *await self._erase_with_subtasks(other, subtask)]
        await self._erase_feature_data(peer, task_id)
        with self.database.transaction():
            self.store.running.drop_recording(task_id)
            self.store.drop_steps(task_id)
            if freed := self.store.received.erase(task_id):
                self.store.count(peer, kept_bytes=-freed)
        await trio.lowlevel.checkpoint()
        return inner

    async def _end_cleanups(self, task_id: bytes) -> None:
        """End a finished task's cancelled subtasks, whose cleanups could take days.

        A later round erases those that do not end in time, such as the subtasks on other nodes.
        """
        sent = self.store.sent
        cancelled = [task for task in map(sent.get, sent.open_of(task_id)) if task and task.cancel]
        for subtask in cancelled:
            self.abort(subtask.id)
            with self.database.transaction():
                self.store.conversations.dropped.add_task(subtask.id, subtask.peer, "")
        local = [subtask.id for subtask in cancelled if subtask.peer == self.me]
        with trio.move_on_after(_END_S):
            while not all(map(self.is_delivered, local)):  # noqa: ASYNC110 - that has no event
                await trio.sleep(_CHECK_S)

    async def _erase_feature_data(self, peer: bytes, task_id: bytes) -> None:
        for erase in self.others:
            await erase(peer, task_id)
