"""Delete a conversation on both of its nodes. Spec: docs/spec/tasks.md.

A deletion request is stored first, and is *settled* once its tasks have ended. It is then sent to
the peer, with backoff and on every new link, until the peer confirms it.
"""

import json
import math
import secrets
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass, replace
from typing import Annotated, ClassVar, Final, NamedTuple, NoReturn

import trio

from akshi_mesh.features.task.erasing import TaskEraser
from akshi_mesh.process.containment import contained
from akshi_mesh.process.machine_clock import settled
from akshi_mesh.storage.erasure import Erasure
from identity.cbor import Length, Packed, Record
from identity.envelope import ID_BYTES
from sandbox.pacing.backoff import Backoff
from sandbox.pacing.signal import Signal
from sync.clock import Moment
from sync.engine import SyncEngine
from sync.tasks.conversations import KEPT_MS, Conversation, sent_conversation
from sync.tasks.delegated import is_delegated_elsewhere
from sync.tasks.messages import NAME_CHARACTERS_MAX
from sync.tasks.pools import tag_of
from sync.tasks.receiver import BY_OWNER, BY_SENDER

FORGET: Final = 0x3E  # the message type
SCHEMA: Final = (
    """
    CREATE TABLE IF NOT EXISTS forget_requests (
        id BLOB PRIMARY KEY,
        key BLOB NOT NULL,  -- of the conversation at this node
        peer BLOB NOT NULL,
        asked_ms INTEGER NOT NULL,
        is_settled INTEGER NOT NULL,
        body BLOB NOT NULL
    ) STRICT
    """,
    "CREATE INDEX IF NOT EXISTS forget_requests_of ON forget_requests (key)",
)
TASKS_MAX: Final = 64  # per request
REQUEST_ID_BYTES: Final = 16
PAUSE_S: Final = 0.05  # between rounds, so that a peer cannot keep the node busy
ERASURE_S: Final = 2.0  # how long a response waits for the files; the command waits 3 s for it
RETRY: Final = Backoff(0.1, 300.0)


@dataclass(frozen=True, slots=True)
class ForgetMessage(Record):
    """A peer-to-peer request to delete a conversation, or the response to such a request.

    `is_done` is None in a request. In a response, it says whether the conversation was deleted.
    """

    BYTES_MAX: ClassVar = 4_096
    FORMAT: ClassVar = "forget"

    id: Annotated[bytes, 1, Length(REQUEST_ID_BYTES)]
    agent: Annotated[str, 2, Length(1, NAME_CHARACTERS_MAX)]
    context_id: Annotated[str, 3, Length(1, NAME_CHARACTERS_MAX)]
    task_ids: Annotated[tuple[bytes, ...], 4, Packed(ID_BYTES), Length(0, TASKS_MAX)]
    is_done: Annotated[bool | None, 5] = None


class _Request(NamedTuple):
    peer: bytes
    is_settled: bool
    message: ForgetMessage


@dataclass(eq=False, repr=False)
class ForgetService:
    """Sends and serves requests to delete conversations. Implements `LinkObserver`."""

    eraser: TaskEraser
    mesh: SyncEngine
    _: KW_ONLY
    erasure: Erasure
    send: Callable[[bytes, bytes], object]  # queues a message for a peer, or starts connecting
    clock: Callable[[], Moment]

    def __post_init__(self) -> None:
        self._db = self.eraser.database
        self._store = self.eraser.store
        self._asked: dict[bytes, ForgetMessage] = {}  # the latest request from each linked peer
        self._done: dict[bytes, bytes] = {}  # the id of the last request that each peer confirmed
        self._work = Signal()
        self._changed = Signal()
        self._rounds = 0  # retries since the backoff was last reset
        self._next_s = 0.0  # when our own requests are due
        self._may_wait = True  # False if no request is stored, which saves a query per task

    # --- for the owner ----------------------------------------------------------------------------

    async def forget(self, conversation: Conversation) -> int | None:
        """Delete a conversation locally, and store deletion requests for the agent's node.

        Returns the number of its tasks, or None if the conversation does not exist.
        """
        key = conversation.key
        target = conversation.peer
        store = self._store
        sent = store.sent.of_conversation(target, conversation.agent, conversation.context_id)
        # The task rows of an already deleted conversation remain, but without titles.
        is_known = any((task := store.sent.get(task_id)) and task.title for task_id in sent)
        is_unrecorded = store.conversations.get(key) is None and not is_known
        if is_unrecorded and not is_delegated_elsewhere(conversation.context_id):
            return None
        home = store.orders.home_of(key) or target
        by_peer: dict[bytes, list[bytes]] = {home: []} if is_unrecorded else {}
        for task_id in dict.fromkeys((*store.conversations.task_ids(key), *sent)):
            task = store.sent.get(task_id)
            by_peer.setdefault(home if task is None else task.peer, []).append(task_id)
        with self.mesh.transaction(fsync=True):
            for peer, task_ids in by_peer.items():
                self._store_requests(conversation, peer, task_ids)
                for task_id in filter(store.sent.get, task_ids):
                    self.mesh.after_commit(self.mesh.tasks.abort(task_id, BY_SENDER, self.clock()))
                for open_task in filter(None, map(self.mesh.tasks.views.of_own_device, task_ids)):
                    abort = self.mesh.tasks.receiver.abort
                    self.mesh.after_commit(abort(open_task, BY_OWNER, self.clock()))
            store.conversations.delete(key)
        self._retry_now()
        for peer, task_ids in by_peer.items():
            await self.eraser.erase_sent(peer, task_ids)
        return sum(map(len, by_peer.values()))

    def abort(self, task_id: bytes) -> None:
        """Cancel a task that is being erased. If it runs on this node, it gets no cleanup."""
        with self.mesh.transaction():
            self.mesh.after_commit(self.mesh.tasks.abort(task_id, BY_SENDER, self.clock()))

    def forget_task(self, peer: bytes, agent: str, task_id: bytes) -> bytes:
        """Ask `peer` to erase a task without a context ID, and return the key for `wait`."""
        conversation = sent_conversation(peer, agent, task_id.hex(), None)
        if not self.waits_for(conversation.key):
            with self.mesh.transaction(fsync=True):
                self._store_requests(conversation, peer, [task_id])
        self._retry_now()
        return conversation.key

    def waits_for(self, key: bytes) -> list[bytes]:
        """Return the public keys of the nodes that have not yet deleted the conversation `key`."""
        sql = "SELECT DISTINCT peer FROM forget_requests WHERE key = ?"
        return [row[0] for row in self._db.rows(sql, (key,))] if self._may_wait else []

    async def wait(self, key: bytes, wait_s: float) -> list[bytes]:
        """Wait up to `wait_s` for nodes to delete a conversation. Return those that have not."""
        if peers := self.waits_for(key):
            self._retry_now()
        with trio.move_on_after(wait_s):
            while peers:
                await self._changed.watch().wait()
                peers = self.waits_for(key)
        return peers

    # --- on links ---------------------------------------------------------------------------------

    def take(self, peer: bytes, body: bytes) -> None:
        """Handle a deletion request or response from `peer`. Raises Malformed."""
        message = ForgetMessage.decode(body)
        if message.is_done is None:
            self._asked[peer] = message
        elif message.is_done:
            self._done[peer] = message.id
        self._work.notify()

    def link_up(self, _peer: bytes) -> None:
        if self._may_wait:
            self._retry_now()

    def link_room(self, _peer: bytes) -> None:
        """Do nothing when a link can send again, because unsent requests are retried on a timer."""

    def link_down(self, peer: bytes) -> None:
        self._asked.pop(peer, None)

    async def run(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> NoReturn:
        """Serve peers' deletion requests and retry our own, until cancelled."""
        task_status.started()
        while True:
            with contained("conversation.kept"):
                await self._round()
            await trio.sleep(PAUSE_S)
            with trio.move_on_at(self._next_s):
                await self._work.wait()

    # --- inside -----------------------------------------------------------------------------------

    def _retry_now(self) -> None:
        self._rounds = 0
        self._next_s = 0.0
        self._may_wait = True
        self._work.notify()

    def _store_requests(self, conversation: Conversation, peer: bytes, ids: list[bytes]) -> None:
        for start in range(0, max(len(ids), 1), TASKS_MAX):
            id_ = secrets.token_bytes(REQUEST_ID_BYTES)
            batch = tuple(ids[start : start + TASKS_MAX])
            body = ForgetMessage(id_, conversation.agent, conversation.context_id, batch).encode()
            row = id_, conversation.key, peer, self.clock().wall_ms, body
            self._db.execute("INSERT INTO forget_requests VALUES (?, ?, ?, ?, 0, ?)", row)

    async def _round(self) -> None:
        is_due = self._next_s <= trio.current_time()
        if is_due:
            self._rounds += 1
            self._next_s = trio.current_time() + RETRY.pause_s(self._rounds)
        for peer, id_ in list(self._done.items()):
            del self._done[peer]
            for request in self._requests("peer = ? AND id = ? AND is_settled", peer, id_):
                await self._finish(request)
        if is_due:
            await self._send_requests()
        for peer in list(self._asked):
            if message := self._asked.pop(peer, None):
                is_done = await self._erase(peer, message)
                if is_done and peer in self.eraser.devices():
                    await self.erasure.finish(ERASURE_S)
                elif is_done:
                    self.erasure.note_erasure()
                    self.erasure.finish_soon()
                self.send(peer, replace(message, is_done=is_done).encode())

    async def _send_requests(self) -> None:
        """Send each peer its next request to delete a conversation whose tasks have all ended.

        A peer without such a request gets one whose task it has been told to cancel, because that
        ends the task's cleanup or pause.
        """
        if self._db.value("SELECT 1 FROM forget_requests LIMIT 1") is None:
            self._next_s = math.inf
            self._may_wait = False
            return
        # After `KEPT_MS` a peer has deleted the conversation anyway, unless it is the owner's.
        owners = json.dumps([key.hex() for key in (self.eraser.me, *self.eraser.devices())])
        with self._db.transaction():
            self._db.execute(
                "DELETE FROM forget_requests WHERE asked_ms < ?"
                " AND lower(hex(peer)) NOT IN (SELECT value FROM json_each(?))",
                (settled(self.clock().wall_ms) - KEPT_MS, owners),
            )
        asked: set[bytes] = set()
        early: dict[bytes, ForgetMessage] = {}
        for request in self._requests("true"):
            await trio.lowlevel.checkpoint()
            peer = request.peer
            if not await self._settle(request):
                if peer != self.eraser.me and self._has_cancelled_task(request):
                    early.setdefault(peer, request.message)
                continue
            if peer in asked:
                continue
            # A pool tag means that no member ever received these tasks.
            if peer == self.eraser.me or tag_of(peer):
                if tag_of(peer) or await self._erase(peer, request.message):
                    await self._finish(request)
            else:
                asked.add(peer)
                self.send(peer, request.message.encode())
        for peer in early.keys() - asked:
            self.send(peer, early[peer].encode())

    def _has_cancelled_task(self, request: _Request) -> bool:
        tasks = filter(None, map(self._store.sent.get, request.message.task_ids))
        return any(task.ended_ms is None and task.cancel_outbox is None for task in tasks)

    def _requests(self, condition: str, *params: bytes) -> list[_Request]:
        sql = f"SELECT peer, is_settled, body FROM forget_requests WHERE {condition}"  # noqa: S608
        rows = self._db.rows(sql, params)
        return [_Request(peer, bool(flag), ForgetMessage.decode(body)) for peer, flag, body in rows]

    async def _settle(self, request: _Request) -> bool:
        """Erase the local tasks of a conversation that is being deleted, and return True.

        Return False instead while a task is unfinished or its cancellation is still being sent.
        """
        if request.is_settled:
            return True
        task_ids = request.message.task_ids
        tasks = filter(None, map(self._store.sent.get, task_ids))
        if any(task.ended_ms is None or task.cancel_outbox is not None for task in tasks):
            return False
        await self.eraser.erase_sent(request.peer, task_ids)
        with self._db.transaction():
            sql = "UPDATE forget_requests SET is_settled = 1 WHERE id = ?"
            self._db.execute(sql, (request.message.id,))
        return True

    async def _erase(self, peer: bytes, asked: ForgetMessage) -> bool:
        for task_id in asked.task_ids:
            task = self._store.received.get(task_id)
            if task and task.peer == peer and task.cancel and task.finished_ms is None:
                with self.mesh.transaction():
                    abort = self.mesh.tasks.receiver.abort
                    self.mesh.after_commit(abort(task, BY_SENDER, self.clock()))
            await trio.lowlevel.checkpoint()
        return await self.eraser.erase_received(peer, asked.agent, asked.context_id, asked.task_ids)

    async def _finish(self, request: _Request) -> None:
        # A result may have arrived late.
        await self.eraser.erase_sent(request.peer, request.message.task_ids)
        with self._db.transaction():
            self._db.execute("DELETE FROM forget_requests WHERE id = ?", (request.message.id,))
        self.erasure.finish_soon()
        self._changed.notify()
        self._retry_now()
