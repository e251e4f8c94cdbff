"""Run a live link: one trio task writes, two take turns reading, and one delivers sync messages.

The writer packs all queued messages into one record, sends it, and repeats. Messages queued during
a write share the next record, so an idle link sends immediately and a busy link sends large
records. The first message after a pause bypasses the writer task, which saves 4 µs (measured). A
cancelled write can leave half a record in the stream, so a link's tasks are only cancelled to close
it.

    stream ─▶ read ─▶ first lane ─▶ deliver (control, tasks)     no task switch
                  └─▶ sync lane ──▶ deliver (sync)               one task switch per record
    stream ◀─ write ◀─ outbox ◀─ send                            one task switch per record
"""

import errno
import math
import time
import types
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Generator
from typing import Any, Final

import trio

from akshi_mesh.transport.base import Connection, Messages
from akshi_mesh.transport.errors import LinkLost, MalformedRecord
from akshi_mesh.transport.lanes import ReceiveQueue, SendQueue
from akshi_mesh.transport.pace import DELAY_S, crossing_s
from akshi_mesh.transport.transit import Transit
from akshi_mesh.transport.wire import (
    BYE,
    CREDIT,
    CREDIT_THRESHOLD_BYTES,
    FIRST_LANE,
    HELLO,
    LANES,
    LAST_TRANSPORT_TYPE,
    PAYLOAD_BYTES_MAX,
    PING,
    PONG,
    READY,
    REASON_BYTES_MAX,
    SYNC_LANE,
    WIDEN,
    WINDOW_BYTES,
    pack,
    unpack_credit,
)
from sandbox.formats.plain_text import replace_unprintable
from sandbox.pacing.rate import TURN_MS, LoopShare
from sandbox.pacing.socket_stream import FastSocketStream
from sandbox.pacing.time_slice import time_slice

PING_AFTER_S: Final = 20.0  # idle time before a ping is sent
QUIET_CHECK_S: Final = 5.0  # on a quiet link, a ping follows a message sent after this idle time
PINGS_KEPT: Final = 5
MEASURE_S: Final = 20.0  # the age at which the round-trip time is measured again
SILENT_S: Final = 30.0  # idle time before the link is closed, 10 s after the ping
# A peer or broker passes on only whole frames, which share its path with other traffic. At
# 8 kbit/s, one frame can take 90 s behind the relay's own work.
SILENT_WHILE_RELAYING_S: Final = 150.0
AWAKE_S: Final = 5.0  # ping timeout after this machine resumes from suspend
WRITE_S: Final = 10.0  # how long a write may block without credit, plus `crossing_s` of its record
LIFE_S: Final = 24 * 3600.0
LIFE_WITH_STREAMS_S: Final = 7 * LIFE_S  # streams end with their link, so its renewal waits
HELLO_S: Final = 5.0  # as long as the answer in a handshake may take
BYE_S: Final = 0.2
NOW_AGAIN_S: Final = 0.000_1  # messages within this time share a record
# Bytes delivered per call. Other tasks run between calls, so that credit can be sent.
_TURN_BYTES: Final = 16_384
_TASKS_TURN_BYTES: Final = 65_536  # a whole group of short tasks
# The CPU time for one delivery. If it takes longer, the next deliveries are smaller. Messages in
# one delivery share a transaction, so a peer that has work for this node gets the longer time.
_TURN_S: Final = TURN_MS / 1_000
_USEFUL_TURN_S: Final = 0.002
_TASKS_TURN_S: Final = 0.015  # the same for the lane of tasks
_CHUNK_BYTES: Final = 65_536
# The share of the event loop that one peer may use while other tasks have work.
SHARE: Final = 0.1
CLOSED_THERE: Final = "the peer closed it: "
# The errors that the kernel reports when it gives up on unacknowledged data.
_TIMEOUTS: Final = (errno.ETIMEDOUT, errno.EHOSTUNREACH, errno.ENETUNREACH)
_PING_MESSAGE: Final = pack(PING, b"")
_PONG_MESSAGE: Final = pack(PONG, b"")


class Link:
    """A live link over an authenticated connection. ``await link.run()`` returns when it closes.

    Args:
        connection: the connection to the peer; `run` closes its stream.
        deliver: handles messages in order; they count as in flight until it returns. It may return
            messages after the first as unhandled, which are then delivered again.
        on_room: called when a lane that refused a message has space again.
        share: this peer's share of the event loop.

    """

    def __init__(
        self,
        connection: Connection,
        *,
        deliver: Callable[[list[tuple[int, bytes]]], Coroutine[Any, Any, Messages | None]],
        on_room: Callable[[], None],
        share: LoopShare | None = None,
    ) -> None:
        self._share = share or LoopShare(share=SHARE)
        self._stream = stream = connection.stream
        self._send_now = stream.send_now if isinstance(stream, FastSocketStream) else None
        self._is_direct = connection.is_direct
        self._on_slow = connection.on_slow
        self._writer = connection.writer
        self._reader = connection.reader
        self._deliver = deliver
        self._on_room = on_room
        self._outbox = SendQueue()
        self._inbox = ReceiveQueue()
        self._turn_bytes = [_TURN_BYTES] * LANES
        self._queued = Wakeup()
        self._turn = Wakeup()
        self._wrote_now_at = 0.0
        self._unsent = b""
        self._is_reading = self._is_delivering = False
        self._sync_arrived = Wakeup()
        self._scope = trio.CancelScope()
        self._why: str | None = None
        self._sends_bye = False
        self._began = self._received_at = trio.current_time()
        self._write_began: float | None = None
        self._write_s = WRITE_S  # the timeout of that write
        self._credited_at = -math.inf
        self._partial_since: float | None = None
        self._transit = Transit()
        self._quiet_s: float | None = None
        self._has_sent = False  # since the last tick
        self._pings_unanswered = 0
        self._pinged = False
        self._pinged_at: float | None = None  # when the outstanding ping was sent
        self._bytes_at_ping = 0  # `bytes_received` at that time
        self._silence_s = 0.0  # the longest idle period since that ping
        self._measure_at = -math.inf
        self._round_trips: deque[float] = deque(maxlen=PINGS_KEPT)
        self._pong: trio.Event | None = None  # only while `measure` waits
        self.is_broken = False  # the link ended with a network error or timeout
        self.has_stalled = False  # it timed out with unacknowledged messages
        self.bytes_sent = 0
        self.bytes_received = 0
        self._arrived = connection.arrived

    @property
    def age_s(self) -> float:
        return trio.current_time() - self._began

    @property
    def round_trip_s(self) -> float | None:
        """The minimum round-trip time of recent pings, which filters out processing delays."""
        return min(self._round_trips, default=None)

    @property
    def is_open(self) -> bool:
        return self._why is None

    @property
    def is_busy(self) -> bool:
        """Whether a message is known to be on its way, in either direction."""
        return self._outbox.is_busy or self._inbox.is_busy or self._reader.is_partial

    @property
    def _silent_s_max(self) -> float:
        return SILENT_WHILE_RELAYING_S if not self._is_direct and self.is_busy else SILENT_S

    @property
    def is_room_for_streams(self) -> bool:
        """Whether the current call of `on_room` concerns nothing but streams."""
        return self._outbox.is_room_for_streams

    def is_in_transit(self, sent_at: float) -> bool:
        """Return whether a message that was queued at `sent_at`, or its answer, may still arrive.

        Ask before repeating a request. After True, ask again a second or more later.
        """
        # Bytes in flight count as sent, but still need time to cross.
        crossing_bytes = min(self._outbox.in_flight, LANES * WINDOW_BYTES)
        moved_bytes = self.bytes_sent + self.bytes_received - crossing_bytes
        now = trio.current_time()
        return sent_at >= self._began and self._transit.is_pending(
            sent_at, now, moved_bytes=moved_bytes
        )

    def start_slowly(self) -> None:
        """Send little until the path has proven to be fast."""
        self._outbox.start_slowly()

    def send(self, message_type: int, body: bytes, *, has_more: bool = False) -> bool:
        """Queue a message for the peer. Return False if the queue is full or the link is closing.

        Pass `has_more` if further messages follow immediately, so that they are written together.
        """
        if not self.is_open or not self._outbox.put(message_type, body):
            return False
        self._has_sent = True
        if not has_more and self._send_now and self._write_began is None and not self._unsent:
            now = trio.current_time()
            if now - self._wrote_now_at >= NOW_AGAIN_S and self._write_now(self._send_now, now):
                return True
        self._queued.wake()
        return True

    def widen(self) -> None:
        """Let the peer send more journal sync data before it has to wait for an acknowledgment."""
        if self._inbox.widen():
            self._send_transport(pack(WIDEN, b""))

    def close(self, why: str, *, send_bye: bool = True) -> None:
        """End the link. Send the reason to the peer if that is possible without waiting."""
        if self.is_open:
            self._why = why
            self._sends_bye = send_bye
            self._scope.cancel()

    def tick(self, now: float, *, has_streams: bool = False, quiet_s: float | None = None) -> None:
        """Send a keepalive ping if one is due, and close the link if it is unresponsive or too old.

        Call this about once a second. With `has_streams`, a longer maximum age applies. `quiet_s`
        is the keepalive interval if the link is quiet.
        """
        if self._quiet_s and not quiet_s:
            self._ping(now)  # the silence so far was agreed, and must not close the link
        self._quiet_s = quiet_s
        is_busy = self.is_busy
        moved_bytes = self.bytes_sent + self.bytes_received
        is_pinging = self._pings_unanswered > 0
        if self._transit.tick(now, moved_bytes=moved_bytes, is_busy=is_busy, is_pinging=is_pinging):
            self._ping(now)
        silent_s = now - self._received_at
        silent_s_max = self._silent_s_max
        record_s = silent_s_max + crossing_s(self._reader.buffered_bytes)
        write_began = math.inf if self._write_began is None else self._write_began
        if now - max(write_began, self._credited_at) >= self._write_s:
            self._break(f"the peer read no data for {self._write_s:.0f} s")
        elif self._partial_since is not None and now - self._partial_since >= record_s:
            self._break("a record arrived too slowly; a link needs 8 kbit/s", send_bye=True)
        elif silent_s >= silent_s_max and (self._pinged or not quiet_s):
            self._break(f"silent for {silent_s_max:.0f} s")
        elif now - self._began >= (LIFE_WITH_STREAMS_S if has_streams else LIFE_S):
            self.close("closed after 24 h; reconnecting")
        elif not self._pinged and self._is_ping_due(now, silent_s):
            self._ping(now)
        self._has_sent = False

    def _is_ping_due(self, now: float, silent_s: float) -> bool:
        if not self._quiet_s or self.is_busy or not self._round_trips:
            return silent_s >= PING_AFTER_S or now >= self._measure_at
        # A quiet link may have died unnoticed, and new work must not wait for the next keepalive.
        return silent_s >= (QUIET_CHECK_S if self._has_sent else self._quiet_s)

    def _break(self, why: str, *, is_timeout: bool = True, send_bye: bool = False) -> None:
        if self.is_open:
            self.is_broken = True
            self.has_stalled = is_timeout and self._outbox.is_unconfirmed
            self.close(why, send_bye=send_bye)

    def probe(self, now: float) -> None:
        """Ping immediately with a short timeout, for use after a suspend or network change."""
        self._ping(now)
        self._received_at = min(self._received_at, now - self._silent_s_max + AWAKE_S)

    async def measure(self) -> float | None:
        """Return the round-trip time of a ping, or None if the link ends first."""
        if self.is_open:
            pong = self._pong = self._pong or trio.Event()
            if self._pinged_at is None:  # a second ping would spoil the timing of the first
                self._ping(trio.current_time())
            await pong.wait()
        return self._round_trips[-1] if self.is_open else None

    def _end_measuring(self) -> None:
        if self._pong is not None:
            self._pong.set()
            self._pong = None

    def _ping(self, now: float) -> None:
        self._note_ping(now)
        self._send_transport(_PING_MESSAGE)

    def _note_ping(self, now: float) -> None:
        if self._quiet_s and not self._pinged:
            # Discount the agreed silence, so that this ping gets the usual time for its answer.
            self._received_at = max(self._received_at, now if self.is_busy else now - PING_AFTER_S)
        self._pinged = True
        self._pings_unanswered += 1
        self._bytes_at_ping = self.bytes_received
        self._silence_s = 0.0
        self._pinged_at = now
        self._measure_at = now + MEASURE_S

    async def exchange_hellos(self, hello: bytes) -> bytes | None:
        """Before `run`, send `hello` and return the peer's, or None if the link has ended.

        `run` still delivers the peer's hello, and anything that arrived with it.
        """
        first_lane = self._inbox.queues[FIRST_LANE]

        async def exchange() -> None:
            self._outbox.put(HELLO, hello)
            self._write_began = now = trio.current_time()
            await self._stream.send_all(self._next_record(now))
            self._write_began = None
            await self._dispatch_early()
            while not first_lane:
                await self._read()
            if first_lane[0][0] != HELLO:
                raise MalformedRecord("the first message on the link is not HELLO")

        with trio.move_on_after(HELLO_S) as timeout:
            await self._until_lost(exchange)
        if timeout.cancelled_caught:
            self.close(f"the peer sent no HELLO within {HELLO_S:.0f} s")
        return first_lane[0][1] if self.is_open else None

    def undelivered_sync(self) -> list[tuple[int, bytes]]:
        """Return the messages that wait in the sync lane. Its window limits their size."""
        return list(self._inbox.queues[SYNC_LANE])

    async def run(self) -> str:
        """Run the link until it ends, and return the reason. Errors of `deliver` propagate."""
        try:
            with self._scope:
                await trio.lowlevel.checkpoint_if_cancelled()  # a write would prevent the BYE
                await self._until_lost(self._dispatch_early)
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._until_lost, self._write)
                    nursery.start_soon(self._until_lost, self._serve)
                    nursery.start_soon(self._until_lost, self._serve)
                    nursery.start_soon(self._until_lost, self._serve_sync)
            # After a partially written record, the peer could not parse a BYE.
            if self._sends_bye and self._write_began is None and not self._unsent:
                await self._send_bye()
        finally:
            self._why = self._why or "the node is stopping"
            self._end_measuring()
            await trio.aclose_forcefully(self._stream)
        return self._why

    async def _until_lost(self, half: Callable[[], Awaitable[None]]) -> None:
        try:
            await half()
        except LinkLost as lost:
            self.close(str(lost), send_bye=False)
        except MalformedRecord as failure:
            self.close(str(failure))
        except trio.BrokenResourceError as failure:
            is_timeout = getattr(failure.__cause__, "errno", None) in _TIMEOUTS
            if is_timeout:
                self._break("the other machine has acknowledged nothing")
            else:
                self._break("the connection broke", is_timeout=False)

    async def _write(self) -> None:
        while True:
            now = trio.current_time()
            record = self._unsent or self._next_record(now)
            self._unsent = b""
            if record:
                self._write_began = now
                wait_s = WRITE_S if self._is_direct else SILENT_WHILE_RELAYING_S
                self._write_s = wait_s + crossing_s(len(record))
                await self._stream.send_all(record)
                self._write_began = None
            if self._outbox.has_room_again():
                self._on_room()  # may queue more messages
                await trio.lowlevel.checkpoint()  # `send_all` yields only if it has to wait
            elif not record:
                await self._queued.wait()

    def _write_now(self, send_now: Callable[[bytes], int], now: float) -> bool:
        """Write queued messages directly to the connection, instead of waking the writer task.

        Return True if nothing is left to send. The writer task sends whatever remains, and any
        message queued in the next NOW_AGAIN_S seconds. This method never awaits, so cancellation
        cannot leave an encrypted record half written.
        """
        self._wrote_now_at = now
        record = self._next_record(now)
        sent = send_now(record) if record else 0
        self._unsent = record[sent:]
        return not (self._unsent or self._outbox.is_waiting)

    def _next_record(self, now: float) -> bytes:
        if self._outbox.wants_ping(now, is_pinging=self._pinged_at is not None):
            self._note_ping(now)
            messages = _PING_MESSAGE
        else:
            messages = self._outbox.take(PAYLOAD_BYTES_MAX, now)
        if not messages:
            return b""
        record = self._writer.seal(messages, now)
        self.bytes_sent += len(record)
        return record

    async def _dispatch_early(self) -> None:
        """Handle the messages that arrived together with the end of the handshake."""
        self._dispatch(self._arrived)
        self._arrived = []

    async def _serve(self) -> None:
        """Read from the connection, and pass control and task messages to their handler.

        Two tasks run this method. If the handler blocks in one, the other takes over reading, so
        flow control and pings are still processed. A handler that does not block costs no task
        switch.
        """
        while True:
            while self._is_reading:
                await self._turn.wait()
            self._is_reading = has_turn = True

            def pass_turn() -> None:
                nonlocal has_turn
                if has_turn:
                    self._is_reading = has_turn = False
                    self._turn.wake()

            while has_turn:
                if self._is_delivering or not self._inbox.queues[FIRST_LANE]:
                    await self._read()
                else:
                    self._is_delivering = True
                    await self._deliver_lane(FIRST_LANE, pass_turn)
                    self._is_delivering = False

    async def _serve_sync(self) -> None:
        # The peer's HELLO and its first journal message may both have arrived with the handshake,
        # and trio starts tasks in a random order. Let `_serve` deliver the HELLO first, because it
        # may get the peer refused.
        await trio.lowlevel.checkpoint()
        while True:
            while not self._inbox.queues[SYNC_LANE]:
                await self._sync_arrived.wait()
            await self._deliver_lane(SYNC_LANE, lambda: None)

    async def _read(self) -> None:
        await self._share.settle()  # not reading applies backpressure to the peer
        reader = self._reader
        data = b""
        if not reader.has_record:
            data = bytes(await self._stream.receive_some(_CHUNK_BYTES))
            if not data:
                raise LinkLost("the peer closed the connection")
        now = trio.current_time()
        if self._pinged_at is not None:
            self._silence_s = max(self._silence_s, now - max(self._received_at, self._pinged_at))
        self._received_at = now
        self._pinged = False
        self.bytes_received += len(data)
        began_s = time.thread_time()
        # Many small records are expensive. Decrypt for half the time slice, and leave the other
        # half for dispatching.
        messages = reader.feed(data, is_late=time_slice(_TURN_S / 2))
        if self._partial_since is not None:
            self._note_delay(now - self._partial_since)
        if not reader.is_partial:
            self._partial_since = None
        elif messages or self._partial_since is None:
            self._partial_since = now
        self._dispatch(messages)
        self._share.charge(1_000 * (time.thread_time() - began_s))

    def _note_delay(self, delay_s: float) -> None:
        if delay_s >= DELAY_S and self._on_slow is not None:
            self._on_slow()
            self._on_slow = None

    def _dispatch(self, messages: list[tuple[int, bytes]]) -> None:
        arrived = self._inbox.arrived
        for message_type, body in messages:
            if message_type > LAST_TRANSPORT_TYPE:
                arrived(message_type, body)
            else:
                self._handle_transport(message_type, body)
        if self._inbox.queues[SYNC_LANE]:
            self._sync_arrived.wake()

    def _handle_transport(self, message_type: int, body: bytes) -> None:
        if message_type == CREDIT:
            lane, amount = unpack_credit(body)
            self._outbox.granted(lane, amount, self._received_at)
            if amount >= CREDIT_THRESHOLD_BYTES:  # tiny credits must not keep a write alive
                self._credited_at = self._received_at
            # Usually credit arrives with an answer, and no message waits for it.
            if self._outbox.is_waiting or self._outbox.has_refused:
                self._queued.wake()
        elif message_type == PING:
            self._send_transport(_PONG_MESSAGE)
        elif message_type == PONG:
            self._handle_pong()
        elif message_type == WIDEN:
            self._outbox.widen(self.round_trip_s)
            if self._measure_at == -math.inf:  # pacing needs a round-trip time
                self._ping(self._received_at)
        elif message_type == BYE:
            raise LinkLost(f"{CLOSED_THERE}{_readable(body)}")
        elif message_type == READY:
            raise MalformedRecord("unexpected second READY message")

    def _handle_pong(self) -> None:
        self._pings_unanswered = max(self._pings_unanswered - 1, 0)
        if self._pinged_at is None:
            return
        self._round_trips.append(trip_s := self._received_at - self._pinged_at)
        self._note_delay(trip_s)
        self._pinged_at = None
        self._end_measuring()
        if pace := self._outbox.pace:
            behind = self.bytes_received - self._bytes_at_ping
            pace.pong(trip_s, self._received_at, behind_bytes=behind, silence_s=self._silence_s)

    def _send_transport(self, message: bytes) -> None:
        self._outbox.put_transport(message)
        self._queued.wake()

    async def _deliver_lane(self, lane: int, on_wait: Callable[[], None]) -> None:
        """Pass all messages in the receive queue `lane` to the handler, and acknowledge them.

        `on_wait` is called if the handler has to wait.
        """
        inbox = self._inbox
        while inbox.queues[lane]:
            if self._why is not None:  # deliver nothing after the end of the link
                await trio.lowlevel.checkpoint()
            began_s = time.perf_counter()
            messages, size = inbox.take(lane, self._turn_bytes[lane])
            if messages:
                used_s, rest = await self._deliver_timed(messages, on_wait)
            else:  # there were only fragments
                used_s = time.perf_counter() - began_s
                rest = None
            self._share.charge(1_000 * used_s)
            if rest:
                size -= inbox.put_back(lane, rest)
            if self._was_too_long(lane, used_s, len(messages)):
                self._turn_bytes[lane] = max(size // 4, 1)
            else:
                bytes_max = _TASKS_TURN_BYTES if self._has_tasks(lane) else _TURN_BYTES
                self._turn_bytes[lane] = min(self._turn_bytes[lane] * 2, bytes_max)
            inbox.handled(lane, size)
            if self._outbox.handled(lane, size):
                self._queued.wake()
            if inbox.queues[lane]:
                await trio.lowlevel.checkpoint()
                await self._share.settle()

    def _has_tasks(self, lane: int) -> bool:
        return lane == FIRST_LANE and self._share.takes_idle_time()

    def _was_too_long(self, lane: int, used_s: float, count: int) -> bool:
        """Return whether a batch of `count` messages that took `used_s` seconds was too slow."""
        if used_s > _USEFUL_TURN_S:
            return used_s > _TASKS_TURN_S or not self._has_tasks(lane)
        return used_s > _TURN_S and count > 1 and not self._share.takes_idle_time()

    async def _deliver_timed(
        self, messages: list[tuple[int, bytes]], on_wait: Callable[[], None]
    ) -> tuple[float, Messages | None]:
        """Pass `messages` to the handler, and return (CPU time used, messages left unhandled).

        The time is measured only until the handler first blocks, at which point `on_wait` is
        called.
        """
        began_s = time.thread_time()
        used_s = 0.0

        def waits() -> None:
            nonlocal used_s
            used_s = time.thread_time() - began_s
            on_wait()

        rest = await noticing(self._deliver(messages), waits)
        return used_s or time.thread_time() - began_s, rest

    async def _send_bye(self) -> None:
        assert self._why is not None, "BYE follows close()"
        message = pack(BYE, self._why.encode()[:REASON_BYTES_MAX])
        with trio.move_on_after(BYE_S):
            try:
                await self._stream.send_all(self._writer.seal(message, trio.current_time()))
            except trio.BrokenResourceError:
                return  # the peer has closed already


def _readable(text: bytes) -> str:
    """Decode untrusted text from a peer, replacing control characters."""
    shown = text.decode("utf-8", "replace")
    return replace_unprintable(shown, "�")


class Wakeup:
    """Lets one task sleep until it is woken. `wake` does nothing if no task is waiting.

    Wake-ups are not remembered, so the task must check its condition before it waits. This is three
    times as fast as `trio.lowlevel.ParkingLot`.
    """

    __slots__ = ("_sleeper",)

    def __init__(self) -> None:
        self._sleeper: trio.lowlevel.Task | None = None

    def wake(self) -> None:
        if self._sleeper is not None:
            trio.lowlevel.reschedule(self._sleeper)
            self._sleeper = None

    async def wait(self) -> None:
        assert self._sleeper is None, "only one task may wait"
        self._sleeper = trio.lowlevel.current_task()
        await trio.lowlevel.wait_task_rescheduled(self._abort)

    def _abort(self, _raise_cancel: object) -> trio.lowlevel.Abort:
        self._sleeper = None
        return trio.lowlevel.Abort.SUCCEEDED


@types.coroutine
def noticing[ResultT](
    awaited: Coroutine[Any, Any, ResultT], on_wait: Callable[[], None]
) -> Generator[Any, Any, ResultT]:
    """Await `awaited` in the current task, and call `on_wait` if it suspends.

    This generator only forwards values between the coroutine and trio's scheduler. It needs no
    `throw` handling, because trio delivers even errors with `send`.
    """
    try:
        trap = awaited.send(None)
        on_wait()
        while True:
            trap = awaited.send((yield trap))
    except StopIteration as end:
        result: ResultT = end.value
        return result
