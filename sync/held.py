"""Outgoing messages that wait: for the fsync of their commit, or for room on their link."""

from collections import deque
from collections.abc import Callable
from typing import Final

from sync.journal.messages import SendSync
from sync.tasks.events import SendEnvelope

Send = SendEnvelope | SendSync
# The limit per peer while the disk is stalled. It exceeds a full window of maximum-size envelopes.
HELD_BYTES_MAX: Final = 8 << 20
# Per peer and message type. This is 4 MiB of journal entries, more than a peer requests at a time.
ANSWERS_WAITING_MAX: Final = 80


class HeldMessages:
    """Per-peer queues of outgoing messages that wait until a database commit has been fsynced."""

    def __init__(self) -> None:
        self._queues: dict[bytes, deque[tuple[int, Send]]] = {}
        self._bytes: dict[bytes, int] = {}

    def __contains__(self, peer: bytes) -> bool:
        return peer in self._queues

    def add(self, message: Send, *, until: int) -> bool:
        """Queue `message` until the database is on disk up to the position `until`.

        Return False if the queue is full.
        """
        size = self._bytes.get(message.peer, 0) + _size_of(message)
        if size > HELD_BYTES_MAX:
            return False
        self._bytes[message.peer] = size
        self._queues.setdefault(message.peer, deque()).append((until, message))
        return True

    def take(self, flushed: int) -> list[Send]:
        """Remove and return the messages that may now be sent, in order for each peer.

        `flushed` is the position up to which the database is on disk.
        """
        released = []
        for peer, queue in list(self._queues.items()):
            while queue and queue[0][0] <= flushed:
                released.append(queue.popleft()[1])
                self._bytes[peer] -= _size_of(released[-1])
            if not queue:
                self.drop(peer)
        return released

    def drop(self, peer: bytes) -> None:
        """Discard the messages for a peer whose link closed."""
        self._queues.pop(peer, None)
        self._bytes.pop(peer, None)


class WaitingAnswers:
    """Per-peer queues of the receipts and journal responses that a full link has refused.

    Dropping an answer would make the peer wait, and then repeat a message that may be large.
    """

    def __init__(self) -> None:
        self._queues: dict[bytes, dict[int, deque[bytes]]] = {}  # by peer and message type

    def add(self, peer: bytes, message_type: int, body: bytes) -> None:
        """Queue an answer, unless ANSWERS_WAITING_MAX are waiting already."""
        queue = self._queues.setdefault(peer, {}).setdefault(message_type, deque())
        if len(queue) < ANSWERS_WAITING_MAX:
            queue.append(body)

    def send(self, peer: bytes, send: Callable[[bytes, int, bytes], bool]) -> None:
        """Pass the answers for `peer` to `send`, in order for each type, until it refuses them."""
        for message_type, queue in self._queues.get(peer, {}).items():
            while queue and send(peer, message_type, queue[0]):
                queue.popleft()

    def drop(self, peer: bytes) -> None:
        """Discard the answers for a peer whose link closed."""
        self._queues.pop(peer, None)


def _size_of(message: Send) -> int:
    return len(message.data if isinstance(message, SendEnvelope) else message.body)
