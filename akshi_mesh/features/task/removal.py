"""Erase one finished task for `task remove ID`. Spec: docs/spec/tasks.md.

A task without a context ID is a conversation named after its own ID, so peers only need the message
that `forgetting.py` sends. A task in a longer conversation is only erased together with it,
because later turns, summaries and the workspace may repeat its content.
"""

import shlex
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, NamedTuple

import trio

from akshi_mesh.api.errors import BadRequest, Denied, NotFound
from akshi_mesh.features.task.conversations import ANSWER_S, AUDIT_KEEPS, OwnConversations
from akshi_mesh.features.task.operations import Forgotten
from sync.tasks.conversations import Conversation, sent_conversation
from sync.tasks.pools import node_of, tag_of

CHECK_S: Final = 0.05


class _Task(NamedTuple):
    id: bytes
    peer: bytes
    agent: str
    is_sent: bool
    context_id: str = ""  # empty if the task's row has expired


@dataclass(eq=False, repr=False)
class TaskRemover:
    """Serves the owner, for the tasks that this node sent or received."""

    kept: OwnConversations
    task_id: Callable[[str], bytes]  # see `TaskService.task_id`
    find_receipts: Callable[[str], list[tuple[bytes, bytes, str, bool]]]

    def __post_init__(self) -> None:
        self._forgetting = self.kept.forgetting
        self._eraser = self._forgetting.eraser
        self._store = self._eraser.store
        self._table = self._store.conversations

    async def remove(self, prefix: str, conversation: str | None) -> Forgotten:
        """Erase a task. One that has a conversation only goes with it, if the owner names it."""
        task = self._find(prefix)
        holders = await self._conversations_with(task)
        name = task.context_id or (holders[0].context_id if holders else task.id.hex())
        task_ids = {task.id}.union(*(self._table.task_ids(holder.key) for holder in holders))
        is_named = name != task.id.hex()
        is_turn = bool(holders) and (is_named or len(task_ids) > 1)
        if conversation not in (None, name):
            raise BadRequest(f"task {prefix} is not part of the conversation {conversation[:40]!r}")
        if is_turn and conversation is None:
            raise Denied(
                f"task {prefix} is part of a conversation, which can only be deleted as a whole",
                hint=f"akshi-node task remove {prefix} --conversation {shlex.quote(name)}",
            )
        for holder in holders if is_turn and task.is_sent else ():
            if holder.key == sent_conversation(holder.peer, task.agent, name, None).key:
                if not is_named:  # the sender's copy of the conversation starts after this task
                    self._require_finished(task.id)
                    with self._forgetting.mesh.transaction(fsync=True):
                        self._table.dropped.add_task(task.id, task.peer, "")
                return await self.kept.forget(f"{node_of(holder.peer)}/{task.agent}", name)
        for task_id in task_ids:
            self._require_finished(task_id)
        with trio.move_on_after(ANSWER_S):  # a sender acknowledges results with a short delay
            while not all(map(self._eraser.is_delivered, task_ids)):  # noqa: ASYNC110 - that has no event
                await trio.sleep(CHECK_S)
        await self._erase_here(task, holders, is_named=is_named)
        # With any other name, the peer would delete the owner's conversation of that name.
        why = await self._erase_there(task, may_ask=task.is_sent and not (is_named or is_turn))
        return Forgotten(name, len(task_ids), not why, why, AUDIT_KEEPS)

    def _find(self, prefix: str) -> _Task:
        try:
            view = self._forgetting.mesh.tasks.views.get(self.task_id(prefix))
        except NotFound:
            # A task's receipt and its agent's history outlive its row.
            found = {
                bytes.fromhex(row.context_id): (row.peer, row.agent, row.peer == self._eraser.me)
                for row in self._table.unnamed(prefix.lower())
            }
            found |= {row[0]: row[1:] for row in self.find_receipts(prefix)}
            if not found:
                raise
            task_id, rest = found.popitem()
            if found:
                raise BadRequest(
                    f"several task ids start with {prefix}; give more digits"
                ) from None
            return _Task(task_id, *rest)
        return _Task(view.id, view.peer, view.agent, view.role == "sent", view.context_id)

    async def _conversations_with(self, task: _Task) -> list[Conversation]:
        holders = []
        for candidate in self._table.candidates(task.agent, task.context_id or task.id.hex()):
            # Later turns can use a task's ID as their context, whose history may omit that task.
            is_same_peer = candidate.peer == task.peer or tag_of(candidate.peer)
            continues = is_same_peer and candidate.context_id == task.id.hex()
            if continues or self._table.has_task(candidate.key, task.id):
                holders.append(candidate)
            await trio.lowlevel.checkpoint()
        return holders

    def _require_finished(self, task_id: bytes) -> None:
        sent = self._store.sent.get(task_id)
        received = self._store.received.get(task_id)
        if (sent and sent.ended_ms is None) or (received and received.finished_ms is None):
            short = task_id.hex()[:8]
            may_cancel = sent or self._store.running.why_held(task_id)
            hint = (
                f"akshi-node task cancel {short}" if may_cancel else f"akshi-node task get {short}"
            )
            raise Denied(f"nothing was erased: task {short} has not finished", hint=hint)
        if sent and sent.origin_task:  # a replay of the parent reads the result again
            self._require_finished(sent.origin_task)

    async def _erase_here(
        self, task: _Task, holders: list[Conversation], *, is_named: bool
    ) -> None:
        keys = {holder.key for holder in holders}
        received = self._store.received.get(task.id)
        if received and not is_named:  # a failed task has no history, but may have a workspace
            keys.add(received.conversation_key)
        for key in keys:
            if not await self._eraser.erase_workspace(key):
                raise Denied("the task's workspace is in use", hint="akshi-node workspace list")
            await self._eraser.erase_delegated(key)
        with self._forgetting.mesh.transaction(fsync=True):
            self._table.dropped.add_task(task.id, task.peer, "" if task.is_sent else task.agent)
            for holder in holders:
                self._table.dropped.add(holder.key)
                self._table.delete(holder.key, even_if_closed=True)

    async def _erase_there(self, task: _Task, *, may_ask: bool) -> str:
        """Ask the task's other node to erase it, and return why a copy remains, if one does."""
        if task.peer == self._eraser.me:
            return ""
        if may_ask:
            key = self._forgetting.forget_task(task.peer, task.agent, task.id)
            return "; ".join(map(self.kept.why_kept, await self._forgetting.wait(key, ANSWER_S)))
        peer = self.kept.name_of(task.peer)
        why = f"{peer} keeps its copy until this command is run there"
        if not self._eraser.is_delivered(task.id):
            why += "; it has not received the result, which stays here with the task's files"
            why += " for up to an hour after it is delivered or expires"
        return why
