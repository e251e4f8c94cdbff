"""Let a task that has begun wait beyond its signed expiry, until day 30.

    sent ──── must begin ────▶ signed expiry ──── may wait ────▶ `extends_to_ms`

Signing the later time would be simpler. But a receiver remembers every task until its signed
expiry, and at most 100,000 for each peer, so a peer could then send only 3,333 tasks a day. The
later time therefore travels as a *mark* in the message's metadata. Both nodes store it in the
column `extends_to_ms`, and copy it to `expires_ms` only when the task outlives its signed expiry.

A copy of the envelope that arrives after the signed expiry can never start the task. It only asks
the receiver whether it still has the task. See docs/spec/tasks.md, "Lifetime".
"""

import json
import re
from dataclasses import replace
from typing import Final

from identity.envelope import Envelope, own_payload
from sync.errors import MalformedTask
from sync.hook import Hook
from sync.tasks.dialogue import NODE_KEY
from sync.tasks.events import TaskLimits
from sync.tasks.messages import TaskBody, check_message, split_traceparent, with_traceparent
from sync.tasks.rows import ReceivedTask, SentTask
from sync.tasks.states import DeliveryStatus
from sync.tasks.store import TaskStore

# Nodes compare this reason of a result, so it must not be reworded.
ARRIVED_LATE: Final = "expired before it arrived"
LOST: Final = "the peer accepted the task, but no longer has it; it may have been done"
_KEY: Final = "extendsTo"  # within NODE_KEY
# The mark is added and removed as text, like the trace context. The rest of the message then keeps
# its exact bytes, so its hash is the same with and without the mark. The first group is what had to
# be opened for the mark: the metadata, the node's part of the metadata, or nothing.
_MARK: Final = re.compile(
    r'(,"metadata":\{"akshi":\{|,"akshi":\{|,)"extendsTo":([1-9][0-9]{0,15})\}\}\}\Z'
)
_MARK_CHARACTERS_MAX: Final = 64
_PEERS_MAX: Final = 256  # peers whose support is cached; the cache is cleared when full


def with_mark(message: str, extends_to_ms: int) -> str:
    """Mark a Message that this node has built, before its trace context is added."""
    mark = f'"{_KEY}":{extends_to_ms}}}}}}}'
    if not message.endswith("}}"):  # `metadata` is the message's last field
        return f'{message[:-1]},"metadata":{{"{NODE_KEY}":{{{mark}'
    if _ends_with_node_metadata(message):
        return f"{message[:-3]},{mark}"
    return f'{message[:-2]},"{NODE_KEY}":{{{mark}'


def split_mark(message: str) -> tuple[str, int]:
    """Split a validated Message into (the message without its mark, the mark's time or 0)."""
    bare, traceparent = split_traceparent(message)
    found = _MARK.search(bare, max(0, len(bare) - _MARK_CHARACTERS_MAX))
    if found is None or (found[1] == "," and not _ends_with_node_metadata(bare)):
        return message, 0
    bare = bare[: found.start()] + "}" * (3 - found[1].count("{"))
    return with_traceparent(bare, traceparent) if traceparent else bare, int(found[2])


def _ends_with_node_metadata(message: str) -> bool:
    if f'"{NODE_KEY}"' not in message:  # most messages need no parsing
        return False
    return list(json.loads(message).get("metadata", ()))[-1:] == [NODE_KEY]


def without_mark(body: TaskBody, envelope: Envelope, limits: TaskLimits) -> tuple[TaskBody, int]:
    """Return a validated task without its mark, and the `extends_to_ms` for its row."""
    message, marked_ms = split_mark(body.message)
    if not marked_ms:
        return body, 0
    assert envelope.expires_ms is not None, "task envelopes always expire"
    extends_to_ms = min(marked_ms, envelope.issued_ms + limits.life_ms_max)
    is_valid = body.placement is None and extends_to_ms > envelope.expires_ms
    return replace(body, message=message), extends_to_ms if is_valid else 0


def has_mark(envelope: Envelope) -> bool:
    """Return whether a TASK envelope, whose body may be malformed, has the mark."""
    try:
        message = TaskBody.decode(envelope.body).message
        check_message(message)
    except MalformedTask:
        return False
    return bool(split_mark(message)[1])


class TaskLifetimes:
    """Decides which sent and received tasks outlive their signed expiry, and extends their rows.

    Attributes:
        peer_lacks_support: Returns whether a peer is known to ignore the mark.
    """

    def __init__(self, store: TaskStore) -> None:
        self.peer_lacks_support: Hook[[bytes], bool] = Hook(lambda _peer: False)
        self._store = store
        self._lacks_support: dict[bytes, bool] = {}  # saves two queries for each task

    def is_ignored_by(self, peer: bytes) -> bool:
        if peer not in self._lacks_support:
            if len(self._lacks_support) >= _PEERS_MAX:
                self.forget_support()
            self._lacks_support[peer] = self.peer_lacks_support(peer)
        return self._lacks_support[peer]

    def forget_support(self) -> None:
        """Clear the cache of `is_ignored_by`, after a hello or a rollback."""
        self._lacks_support.clear()

    def as_hashed_by_peer(self, task: SentTask) -> SentTask:
        """Return `task` with the content hash that its receiver has, for the audit's receipts.

        A peer that was unknown when the task was marked may count the mark as content. The two
        nodes would then seem to disagree about the request.
        """
        if task.outbox is None or not self.is_ignored_by(task.peer):
            return task._replace(body_hash=task.peers_hash) if task.peers_hash else task
        signed = self._store.outbox.get(task.peer, task.outbox)
        assert signed is not None, "an unfinished task is in the outbox"
        _, body = own_payload(signed.data)
        return task._replace(body_hash=TaskBody.decode(body).hash(body))

    def extend_sent(self, task: SentTask) -> bool:
        """Extend an overdue task that its peer is known to have. Return whether it was extended."""
        if task.extends_to_ms <= task.expires_ms:
            return False
        # A node that sent the task to itself needs no receipt.
        if not has_arrived(task) and self._store.received.get(task.id) is None:
            return False
        self._store.sent.set_expiry(task.id, task.extends_to_ms)
        return True

    def extended(self, task: ReceivedTask, now_ms: int, *, is_running: bool) -> ReceivedTask:
        """Return the row of `task`, after extending it if it has outlived its signed expiry."""
        if task.expires_ms > now_ms:
            return task
        expires_ms = received_expiry_ms(task, self._store, is_running=is_running)
        if expires_ms > task.expires_ms:
            self._store.received.set_expiry(task.id, expires_ms)
        return task._replace(expires_ms=expires_ms)


def sent_expiry_ms(task: SentTask) -> int:
    """Return when a sent task expires, which is later once its peer is known to have it."""
    if task.ended_ms is not None or task.extends_to_ms <= task.expires_ms:
        return task.expires_ms
    return task.extends_to_ms if has_arrived(task) else task.expires_ms


def has_arrived(task: SentTask) -> bool:
    """Return whether a sent task is known to have been stored by its receiver."""
    # A question or a progress update can overtake the receipt.
    return task.status is DeliveryStatus.ACKNOWLEDGED or task.progress_count > 0


def received_expiry_ms(task: ReceivedTask, store: TaskStore, *, is_running: bool) -> int:
    """Return when a received task expires, which is later once it has begun."""
    if task.finished_ms is not None or task.cancel or task.extends_to_ms <= task.expires_ms:
        return task.expires_ms
    has_begun = (
        is_running
        or store.parked.find(task.id) is not None
        or store.running.last_call(task.id) >= 0
    )
    return task.extends_to_ms if has_begun else task.expires_ms


def lock_limit_ms(task: ReceivedTask, now_ms: int, limits: TaskLimits) -> int | None:
    """Return how long an attempt may hold its agent's database lock, or None if until it expires.

    The lock blocks the agent's other tasks, so it gets only the time that a signed expiry gives.
    """
    if not task.extends_to_ms:
        return None
    is_extended = task.expires_ms >= task.extends_to_ms
    return limits.life_ms if is_extended else max(limits.life_ms, task.expires_ms - now_ms)


def subtask_expiry_ms(parent: ReceivedTask, attempt_expires_ms: int) -> int | None:
    """Return `NewTask.expires_ms` for a subtask: its parent's signed expiry, or the default."""
    if not parent.extends_to_ms or parent.cancel:  # the subtasks of a cleanup share its days
        return attempt_expires_ms
    return parent.expires_ms if parent.expires_ms < parent.extends_to_ms else None
