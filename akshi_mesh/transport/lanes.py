"""The send and receive queues of a link, with flow control for each lane. No I/O.

Each lane has a window of 64 KiB. Sending uses up the window, and the receiver returns credit after
it has handled the messages. So slow handling of sync never delays tasks. A full send queue refuses
messages, and reports when they would fit.

The sender adapts to the network path in both directions (`pace.py`). On a fast path, the receiver
may widen the window of sync to 2 MiB. On a slow path, the sender uses only a part of each window,
and splits its messages into fragments, so that pings and other links never wait long behind them.

Spec: docs/spec/handshake.md §6.
"""

from collections import deque
from collections.abc import Sequence
from typing import Final

from akshi_mesh.transport.errors import MalformedRecord
from akshi_mesh.transport.pace import Pace, SlowStart
from akshi_mesh.transport.wire import (
    BODY_BYTES_MAX,
    CREDIT_BYTES,
    CREDIT_THRESHOLD_BYTES,
    FRAGMENT,
    HEADER_BYTES,
    HELLO,
    LANES,
    RELAY,
    STREAM,
    SYNC_LANE,
    WIDE_WINDOW_BYTES,
    WINDOW_BYTES,
    fragmented_type,
    lane_of,
    pack,
    pack_credit,
)

QUEUE_BYTES_MAX: Final = 65_536  # per lane; about one full record
# Streams have their own quota in the sync lane's queue. Otherwise a download would keep that queue
# full, and other messages would be rejected for as long as it lasts.
STREAM_QUEUE_BYTES_MAX: Final = 66_000  # four full frames
TURN_MESSAGES_MAX: Final = 256  # messages in one delivery, even if they are small
FRAGMENT_BYTES_MIN: Final = 1_024  # a smaller fragment is not worth a record
UNFINISHED_MAX: Final = 3  # fragmented messages: one in each lane, and one that is relayed
# A stream frame above this size is data, which is only copied. It counts as a small message, so
# that the frames of a record share one delivery and one credit.
_BULK_BYTES: Final = 8_192
_BULK_COST_BYTES: Final = 1_024
_PONGS_MAX: Final = 64  # queued PONGs; more pings get no answer
_CREDIT_MESSAGE_BYTES: Final = HEADER_BYTES + CREDIT_BYTES


class _Quota:
    """Limits the queued bytes of one kind of message, and remembers what it has refused."""

    __slots__ = ("bytes_max", "queued_bytes", "refused_bytes")

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.queued_bytes = 0
        self.refused_bytes = 0  # the size of the largest refused message

    def claim(self, size: int) -> bool:
        if self.queued_bytes + size > self.bytes_max:
            self.refused_bytes = max(self.refused_bytes, size)
            return False
        self.queued_bytes += size
        return True

    def has_room_again(self) -> bool:
        # Senders try again at once. If their message still did not fit, it would be refused and
        # retried in an endless loop.
        needed_bytes = max(self.refused_bytes, self.bytes_max // 2)
        if not self.refused_bytes or self.queued_bytes + needed_bytes > self.bytes_max:
            return False
        self.refused_bytes = 0
        return True


_Queue = deque[tuple[bytes, _Quota]]  # packed messages, with the quotas that they count against


class _SendLane:
    """The queued and the unacknowledged messages of one lane.

    Relayed messages take turns with this node's own. They carry another link's pings, which must
    not wait for a full queue to cross a slow path.
    """

    def __init__(self) -> None:
        self.own: _Queue = deque()
        self.relayed: _Queue = deque()
        self._is_relays_turn = False
        self.in_flight = 0  # sent bytes for which there is no credit yet
        self.flight_max = WINDOW_BYTES
        self.slow_start: SlowStart | None = None

    @property
    def next_queue(self) -> _Queue:
        """The queue whose turn it is. It is only empty if the whole lane is."""
        return (self.relayed or self.own) if self._is_relays_turn else (self.own or self.relayed)

    @property
    def is_slow(self) -> bool:
        return self.slow_start is not None and self.slow_start.window_bytes < WINDOW_BYTES

    def take(self, out: list[bytes], budget: int, now: float) -> int:
        """Move as many messages to `out` as `budget` and flow control allow; return their size."""
        allowed = paced = min(budget, self.flight_max - self.in_flight)
        if self.slow_start is not None and self.is_slow:
            paced = min(allowed, self.slow_start.record_bytes(self.in_flight))
        spent = 0
        while queue := self.next_queue:
            message, quota = queue[0]
            # The peer must be able to read a HELLO before it knows anything about this node.
            is_hello = message[0] == HELLO
            room = (allowed if is_hello else paced) - spent
            if len(message) <= room:
                queue.popleft()
                quota.queued_bytes -= len(message)
            elif self.is_slow and not is_hello and room >= FRAGMENT_BYTES_MIN:
                end = room - 1  # a fragment also has the message's type
                queue[0] = pack(message[0], message[end:]), quota
                quota.queued_bytes -= end - HEADER_BYTES
                message = pack(FRAGMENT, message[:1] + message[HEADER_BYTES:end])
            else:
                break
            out.append(message)
            spent += len(message)
            self._is_relays_turn = queue is self.own
        self.in_flight += spent
        if spent and self.slow_start is not None:
            self.slow_start.sent(self.in_flight, now)
        return spent


class SendQueue:
    """The outgoing messages of a peer connection, ordered by priority.

    Transport messages, such as pings, go first. Two queues (lanes) with separate flow control
    follow: one for control and task messages, then one for journal sync.
    """

    def __init__(self) -> None:
        self.pace: Pace | None = None  # limits unacknowledged sync bytes, once the window is wide
        self.is_room_for_streams = False  # `has_room_again` last reported space only for them
        self._is_draining = False  # sync is paused until the path has drained
        self._transport: deque[bytes] = deque(maxlen=_PONGS_MAX)
        self._lanes = tuple(_SendLane() for _ in range(LANES))
        self._lane_quotas = tuple(_Quota(QUEUE_BYTES_MAX) for _ in range(LANES))
        self._type_quotas = {STREAM: _Quota(STREAM_QUEUE_BYTES_MAX), RELAY: _Quota(QUEUE_BYTES_MAX)}
        self._refusing: set[_Quota] = set()
        self._handled = [0] * LANES  # received bytes for which the peer has no new credit yet

    @property
    def is_waiting(self) -> bool:
        """Whether any message is queued, even if flow control is holding it back."""
        first, sync = self._lanes
        is_queued = bool(self._transport or first.own or sync.own or sync.relayed)
        return is_queued or max(self._handled) >= CREDIT_THRESHOLD_BYTES

    @property
    def in_flight(self) -> int:
        """The sent bytes for which there is no credit yet, in both lanes."""
        return sum(lane.in_flight for lane in self._lanes)

    @property
    def is_unconfirmed(self) -> bool:
        """Whether any application message is still queued or unacknowledged."""
        return any(lane.next_queue or lane.in_flight for lane in self._lanes)

    @property
    def is_busy(self) -> bool:
        """Whether any application message is still queued, or the peer owes credit."""
        return any(
            lane.next_queue or lane.in_flight >= CREDIT_THRESHOLD_BYTES for lane in self._lanes
        )

    def start_slowly(self) -> None:
        """Assume a slow path."""
        for lane in self._lanes:
            lane.slow_start = SlowStart()

    def put(self, message_type: int, body: bytes) -> bool:
        """Queue an application message. Return False if the queue for its type is full."""
        number = lane_of(message_type)
        quota = self._type_quotas.get(message_type) or self._lane_quotas[number]
        message = pack(message_type, body)
        if not quota.claim(len(message)):
            self._refusing.add(quota)
            return False
        lane = self._lanes[number]
        queue = lane.relayed if message_type == RELAY else lane.own
        queue.append((message, quota))
        return True

    def put_transport(self, message: bytes) -> None:
        """Queue a transport message before all others."""
        self._transport.append(message)

    def handled(self, lane: int, size: int) -> bool:
        """Record that the node has processed `size` bytes from the receive queue `lane`.

        Return whether to acknowledge them now, which lets the peer send more.
        """
        self._handled[lane] += size
        return self._handled[lane] >= CREDIT_THRESHOLD_BYTES

    def widen(self, round_trip_s: float | None) -> None:
        """Record that the peer enlarged its flow control window for journal sync messages."""
        self.pace = self.pace or Pace(bytes_min=WINDOW_BYTES, round_trip_s=round_trip_s)

    def wants_ping(self, now: float, *, is_pinging: bool) -> bool:
        """Return whether to send a ping now, on its own, to measure the round-trip time.

        Call this before each `take`. When a measurement is due, journal sync data is held back
        until most of it is acknowledged, so that the ping does not wait behind it.
        """
        pace = self.pace
        lane = self._lanes[SYNC_LANE]
        if pace is None or not (lane.own or lane.relayed):
            return False
        message, _ = lane.next_queue[0]
        needed_bytes = min(lane.in_flight + len(message), WIDE_WINDOW_BYTES)
        is_held = lane.flight_max < needed_bytes and not lane.is_slow
        self._is_draining = not is_pinging and (self._is_draining or (is_held and pace.is_due(now)))
        if not self._is_draining or lane.in_flight >= CREDIT_THRESHOLD_BYTES:
            return False
        self._is_draining = False
        lane.flight_max = min(lane.flight_max, pace.begin_measuring(now))
        return True

    def granted(self, number: int, amount: int, now: float = 0) -> None:
        """Record that the peer acknowledged `amount` bytes of the lane `number`, allowing more.

        Raises:
            MalformedRecord: the peer acknowledged more bytes than were sent.
        """
        lane = self._lanes[number]
        lane.in_flight -= amount
        if lane.in_flight < 0:
            raise MalformedRecord(
                "the peer returned flow-control credit for data that was never sent"
            )
        if lane.slow_start is not None:
            lane.slow_start.granted(amount, now)
        if number == SYNC_LANE and self.pace is not None:
            lane.flight_max = min(self.pace.flight_bytes_max(amount, now), WIDE_WINDOW_BYTES)

    def take(self, budget: int, now: float = 0) -> bytes:
        """Dequeue up to `budget` bytes of messages to encrypt and send together, possibly none."""
        if not self.is_waiting:
            return b""
        out: list[bytes] = []
        while self._transport and len(self._transport[0]) <= budget:
            budget -= len(self._transport[0])
            out.append(self._transport.popleft())
        first_of_node = len(out)
        for number, lane in enumerate(self._lanes):
            if (lane.own or lane.relayed) and not (number == SYNC_LANE and self._is_draining):
                budget -= lane.take(out, budget, now)
        # Add credit if a record is sent anyway, or if enough bytes were handled.
        for number, handled in enumerate(self._handled):
            is_due = out or handled >= CREDIT_THRESHOLD_BYTES
            if handled and is_due and budget >= _CREDIT_MESSAGE_BYTES:
                budget -= _CREDIT_MESSAGE_BYTES
                out.insert(first_of_node, pack_credit(number, handled))
                self._handled[number] = 0
        return b"".join(out)

    @property
    def has_refused(self) -> bool:
        """Whether `put` has refused a message for which `has_room_again` has reported no room."""
        return bool(self._refusing)

    def has_room_again(self) -> bool:
        """Return whether senders can resume, after `put` refused a message for lack of space.

        This returns True once, when that queue is at most half full and the message would fit.
        """
        if not self._refusing:
            return False
        drained = {quota for quota in self._refusing if quota.has_room_again()}
        self._refusing -= drained
        self.is_room_for_streams = drained == {self._type_quotas[STREAM]}
        return bool(drained)


class ReceiveQueue:
    """A peer's received but unhandled messages, in one queue per traffic class (lane)."""

    def __init__(self) -> None:
        self.queues: tuple[deque[tuple[int, bytes]], ...] = tuple(deque() for _ in range(LANES))
        self._unhandled = [0] * LANES  # bytes, queued or taken
        self._windows = [WINDOW_BYTES] * LANES
        self._unfinished: dict[int, bytearray] = {}  # the fragments so far, by message type

    @property
    def is_busy(self) -> bool:
        """Whether any message has partly arrived, or waits for its handler."""
        return bool(self._unfinished) or any(self._unhandled)

    def widen(self) -> bool:
        """Enlarge the receive window for journal sync. Return False if it was already enlarged."""
        before = self._windows[SYNC_LANE]
        self._windows[SYNC_LANE] = WIDE_WINDOW_BYTES
        return before < WIDE_WINDOW_BYTES

    def arrived(self, message_type: int, body: bytes) -> None:
        """Queue a received message in its lane.

        Raises:
            MalformedRecord: the peer sent more than its flow control window allows.
        """
        lane = lane_of(fragmented_type(body) if message_type == FRAGMENT else message_type)
        self._unhandled[lane] += HEADER_BYTES + len(body)
        if self._unhandled[lane] > self._windows[lane]:
            raise MalformedRecord(
                "the peer has more data in flight than its flow-control credit allows"
            )
        self.queues[lane].append((message_type, body))

    def take(self, lane: int, budget: int) -> tuple[list[tuple[int, bytes]], int]:
        """Dequeue about `budget` bytes from queue `lane`; return whole messages and the size.

        The size includes fragments, which are kept until the rest of their message arrives.

        Raises:
            MalformedRecord: the fragments exceed a limit.
        """
        queue = self.queues[lane]
        size = 0
        messages: list[tuple[int, bytes]] = []
        for _ in range(min(len(queue), TURN_MESSAGES_MAX)):
            message_type, body = queue[0]
            # The credit for fragments cannot be taken back, so a joined message must not reach
            # `put_back`. Handlers always consume the first message.
            if size >= budget or (messages and message_type in self._unfinished):
                break
            # Conversely, a message that is put back must not be joined to later fragments.
            if messages and message_type == FRAGMENT:
                break
            queue.popleft()
            size += HEADER_BYTES + len(body)
            if message_type == STREAM and len(body) > _BULK_BYTES:
                budget += len(body) - _BULK_COST_BYTES
            if message_type == FRAGMENT:
                self._extend(body[0], body[1:])
                continue
            if message_type in self._unfinished:
                self._extend(message_type, body)
                body = bytes(self._unfinished.pop(message_type))
            messages.append((message_type, body))
        return messages, size

    def _extend(self, message_type: int, data: bytes) -> None:
        body = self._unfinished.setdefault(message_type, bytearray())
        body.extend(data)
        if len(body) > BODY_BYTES_MAX or len(self._unfinished) > UNFINISHED_MAX:
            raise MalformedRecord("the fragmented messages are too long or too many")

    def put_back(self, lane: int, messages: Sequence[tuple[int, bytes]]) -> int:
        """Put unhandled messages back at the front of queue `lane`; return their size in bytes."""
        self.queues[lane].extendleft(reversed(messages))
        return sum(HEADER_BYTES + len(body) for _, body in messages)

    def handled(self, lane: int, size: int) -> None:
        """Free `size` bytes of a lane's receive window, after the node has handled them."""
        self._unhandled[lane] -= size
