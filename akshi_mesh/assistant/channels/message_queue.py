"""Submit the messages in a channel's inbox to its agent, in order and exactly once.

People often send several short messages in a row (a *burst*). In a conversational channel, a
message therefore first *waits* for the rest of its burst, and for the conversation's running tasks.
The waiting messages are then *sealed* into a batch, which becomes one task. The batch is stored
before it is submitted, so that a retry submits the same messages under the same ID. Other channels
seal each message as it arrives.
"""

import json
import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import accumulate, pairwise
from typing import Any, Final, NamedTuple

import trio

from akshi_mesh.assistant.channels.approvals import ChatApprovals
from akshi_mesh.assistant.channels.keys import route_to_question
from akshi_mesh.assistant.channels.messenger import (
    ChatEvent,
    ContentRejected,
    Messenger,
    MessengerFailed,
)
from akshi_mesh.assistant.channels.open_tasks import OpenTasks
from akshi_mesh.assistant.channels.outbound import AnswerCollector
from akshi_mesh.assistant.channels.outbox import ChatOutbox
from akshi_mesh.assistant.channels.parts import event_parts
from akshi_mesh.assistant.channels.rendering import with_hint
from akshi_mesh.assistant.channels.store import ChannelStore, ChatRoute, ChatTask, InboxEntry
from akshi_mesh.assistant.channels.voice import with_transcript
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.errors import OperatorError
from akshi_mesh.features.task import operations as tasks
from identity.blobs import NAMED_BYTES_MAX, blobs_in
from identity.errors import AkshiError
from sandbox.errors import AuditUnavailable
from sandbox.pacing.signal import Signal
from sync.errors import StoreError
from sync.tasks.messages import PARTS_MAX

BURST_S: Final = 0.5  # an app sends the messages of one tap in quick succession
ALBUM_S: Final = 1.5  # an album's messages arrive within about a second
ALBUM_MAX: Final = 10  # Telegram's limit, and also the limit on a batch's files
PAUSE_MS: Final = 300_000  # messages that were written further apart are separate requests
BATCH_MAX: Final = 30  # messages
BATCH_BYTES_MAX: Final = 40_000  # as JSON; leaves room for the note about open requests
# Half of the file quota, because a file that does not fit in the batch has been stored already.
BATCH_FILE_BYTES_MAX: Final = NAMED_BYTES_MAX // 2
QUEUED_MAX: Final = 200  # messages read from the inbox at a time, oldest first
RECHECK_S: Final = 0.2  # how often to check whether a conversation is still busy
ATTEMPTS_MAX: Final = 8  # about two minutes; then a message stops holding up the later ones


class _Queued(NamedTuple):
    entry: InboxEntry
    event: ChatEvent
    route: ChatRoute
    parts: Sequence[dict[str, Any]] = ()  # its content for the task, which `_prepare` adds


@dataclass(slots=True)
class RetryCounter:
    """Counts the failed attempts to handle a message, and decides when to give up on it."""

    count: int = 0

    def notice_or_raise(self, failure: Exception) -> str:
        """Count a failure, and return a notice for the owner if the message should be dropped.

        Re-raise `failure` if the caller should retry. Storage errors are retried indefinitely,
        and refusals are never retried.
        """
        if isinstance(failure, StoreError | AuditUnavailable):
            raise failure
        self.count += 1
        if isinstance(failure, MessengerFailed):
            is_refusal = isinstance(failure, ContentRejected)
        else:
            is_refusal = isinstance(failure, OperatorError | AkshiError)
        if not is_refusal and self.count < ATTEMPTS_MAX:
            raise failure
        self.count = 0
        return with_hint(f"Your message was not passed on: {failure}", getattr(failure, "hint", ""))


@dataclass(eq=False, repr=False)
class MessageQueue:
    """Batches and submits the inbox messages whose conversation has been chosen (`ChatRoute`)."""

    node: NodeContext
    store: ChannelStore
    outbox: ChatOutbox
    answers: AnswerCollector
    approvals: ChatApprovals
    _added: Signal = field(default_factory=Signal)
    _removed: Signal = field(default_factory=Signal)
    _attempts: RetryCounter = field(default_factory=RetryCounter)
    _submitting: trio.CancelScope = field(default_factory=trio.CancelScope)  # /stop cancels this

    def __post_init__(self) -> None:
        self._open_tasks = OpenTasks(self.node, self.store, self.answers, self.approvals)
        self._burst_end_s = trio.current_time() + BURST_S  # a restart may have cut a burst in two

    def on_added(self, event: ChatEvent) -> None:
        """Extend the current burst, and wake the queue. Call this once `event` has its route."""
        self._burst_end_s = trio.current_time() + (ALBUM_S if event.album else BURST_S)
        self._added.notify()

    async def wait_for_sealed(self) -> None:
        """Wait until all sealed messages have left the inbox. Their tasks may already exist."""
        while any(not queued.route.is_waiting for queued in self._queued()):
            await self._removed.wait()

    async def drop_waiting(self, stop: ChatEvent) -> None:
        """Drop the waiting messages because of the command `stop`, and tell the owner."""
        await self.wait_for_sealed()
        self._submitting.cancel()
        with self.store.database.transaction():
            if count := self.store.drop_routed():
                what = "1 waiting message" if count == 1 else f"{count} waiting messages"
                self.outbox.say(f"dropped {stop.key}", f"Dropped {what}.")

    async def submit_next(self, messenger: Messenger) -> None:
        """Wait until a batch is due, and submit it.

        A batch that keeps failing is dropped, with a notice to the owner. Until then, this raises
        the failure and the batch stays queued, so that the caller can retry after a delay.
        """
        with trio.CancelScope() as self._submitting:
            batch = await self._prepare(messenger, await self._next_batch())
            if batch:
                try:
                    await self._submit(batch)
                except Exception as failure:
                    await self._drop_or_raise(batch, failure)
        self._attempts.count = 0
        self._removed.notify()

    def _queued(self) -> list[_Queued]:
        return [
            _Queued(entry, ChatEvent.from_json(entry.event), entry.route)
            for entry in self.store.inbox(QUEUED_MAX, is_routed=True)
            if entry.route is not None
        ]

    async def _next_batch(self) -> list[_Queued]:
        """Wait for a batch to submit. Messages that are already sealed come first."""
        while True:
            queue = self._queued()
            if sealed := [queued for queued in queue if not queued.route.is_waiting]:
                key = sealed[0].route.batch_key
                return [queued for queued in sealed if queued.route.batch_key == key]
            if trio.current_time() < self._burst_end_s and 0 < len(queue) <= BATCH_MAX:
                await trio.sleep_until(self._burst_end_s)
                continue
            # Each conversation waits only for its own tasks.
            for context_id in dict.fromkeys(queued.route.context_id for queued in queue):
                batch = _first_batch(queue, context_id)
                if any(route_to_question(self.store, queued.event.reply_to) for queued in batch):
                    return batch  # the task refuses it if the question has been closed
                if await self._open_tasks.is_asking(batch[0].route):
                    return batch
                if not await self._open_tasks.is_busy(context_id):
                    # Any question that these messages followed has been closed.
                    as_task = ChatRoute(context_id, is_waiting=True)
                    return [queued._replace(route=as_task) for queued in batch]
            with trio.move_on_after(RECHECK_S if queue else math.inf):
                await self._added.wait()

    async def _prepare(self, messenger: Messenger, batch: Sequence[_Queued]) -> list[_Queued]:
        """Return the leading messages of `batch` that fit in one task, with their parts.

        A message that is dropped because it cannot be downloaded or transcribed is left out.
        """
        prepared: list[_Queued] = []
        for queued in batch:
            try:
                entry = await with_transcript(
                    self.node, self.store, self.outbox, messenger, queued.entry
                )
                event = ChatEvent.from_json(entry.event)
                parts = await event_parts(self.node, self.store, messenger, event)
            except Exception as failure:
                await self._drop_or_raise([queued], failure)
                continue
            message = _Queued(entry, event, queued.route, parts)
            # A sealed batch may have been submitted already, so it is never split.
            if prepared and queued.route.is_waiting and not _fits([*prepared, message]):
                break
            prepared.append(message)
        return prepared

    async def _drop_or_raise(self, batch: Sequence[_Queued], failure: Exception) -> None:
        """Drop `batch` and tell the owner, or re-raise `failure` if it should be retried."""
        await trio.lowlevel.checkpoint()  # /stop may have dropped the messages
        notice = self._attempts.notice_or_raise(failure)
        with self.store.database.transaction():
            self.outbox.say(f"reply {batch[0].event.key}", notice)
            for queued in batch:
                self.store.mark_handled(queued.entry.number)

    async def _seal(self, batch: Sequence[_Queued]) -> ChatRoute:
        route = batch[0].route._replace(is_waiting=False, batch_key=batch[0].event.key)
        await trio.lowlevel.checkpoint()  # /stop may have dropped the messages
        with self.store.database.transaction():
            for queued in batch:
                self.store.set_route(queued.entry._replace(route=route))
        return route

    async def _submit(self, batch: Sequence[_Queued]) -> None:
        """Send `batch` to the agent, and replace it in the store with its task."""
        route = await self._seal(batch) if batch[0].route.is_waiting else batch[0].route
        task = await self._send(batch, route)
        opened = ChatTask(task["id"], route.context_id, batch[-1].event.message_id)
        with self.store.database.transaction():
            self.store.open_task(opened)
            for queued in batch:
                self.store.mark_handled(queued.entry.number)
        self._open_tasks.start_timing(opened)
        self.answers.changed.notify()

    async def _send(self, batch: Sequence[_Queued], route: ChatRoute) -> tasks.TaskInfo:
        """Start a task, or reply to its question. The message ID makes this idempotent."""
        row = self.store.row
        key = route.batch_key or batch[0].event.key
        message_id = f"{row.messenger}:{row.account}:{row.owner}:{key}"
        messages = [queued.parts for queued in batch]
        if route.batch_key and not route.task_id:
            note = await self._open_tasks.open_requests_note(route.context_id)
            messages = [note, *messages] if note else messages
        # The index of the first part of each message after the first.
        starts = list(accumulate(map(len, messages[:-1])))
        message: dict[str, Any] = {
            "parts": [part for parts in messages for part in parts],
            "message_id": message_id,
            "metadata": {"messageStarts": starts} if starts else None,
        }
        if route.task_id:
            return await self.node.call(
                tasks.reply, route.task_id, question_id=route.question_id, **message
            )
        return await self.node.call(
            tasks.send,
            row.agent,
            context_id=route.context_id,
            is_lasting=True,
            is_attended=bool(row.is_trusted and row.is_conversational),
            # A batch's parts can differ on a retry, so only the ID identifies it.
            given_id=message_id if route.batch_key else None,
            **message,
        )


def _first_batch(queue: Sequence[_Queued], context_id: str) -> list[_Queued]:
    """Return a conversation's oldest message, and the later ones that can share its task."""
    own = [queued for queued in queue if queued.route.context_id == context_id]
    batch = own[:1]
    for earlier, later in pairwise(own[:BATCH_MAX]):
        file_count = sum(len(queued.event.files) for queued in (*batch, later))
        if (
            later.route.is_switch
            or later.route.task_id != earlier.route.task_id
            or later.route.question_id != earlier.route.question_id
            or later.event.at_ms - earlier.event.at_ms > PAUSE_MS
            or file_count > ALBUM_MAX
        ):
            break
        batch.append(later)
    return batch


def _fits(batch: Sequence[_Queued]) -> bool:
    """Return whether `batch` fits in one task, leaving one part for the open requests."""
    parts = [part for queued in batch for part in queued.parts]
    encoded = json.dumps(parts, ensure_ascii=False)
    return (
        len(parts) < PARTS_MAX
        and len(encoded.encode()) <= BATCH_BYTES_MAX
        and sum(blob.size for blob in blobs_in(encoded)) <= BATCH_FILE_BYTES_MAX
    )
