"""One end of a stream, and the set of streams that share a link.

Outgoing frames are not queued. A stream records what it has to send, and `LinkStreams` asks the
waiting streams in turn for one frame each while the link has room.
"""

from collections import OrderedDict
from collections.abc import Callable, Mapping
from typing import Any, Final

import trio

from akshi_mesh.transport.streams import frames
from akshi_mesh.transport.streams.errors import StreamRefused, StreamReset
from akshi_mesh.transport.streams.frames import StreamFrame, pack_frame
from akshi_mesh.transport.streams.quota import FIRST_WINDOW_BYTES, StreamQuota, StreamSlot
from sandbox.pacing.signal import Signal

CREDIT_STEP_BYTES: Final = FIRST_WINDOW_BYTES // 2
CREDIT_BYTES_MAX: Final = 1 << 32
GROWTH_FACTOR: Final = 2  # a window triples per round trip, which outpaces the link's own window
READ_BYTES: Final = 65_536
CLOSED: Final = "the connection was closed"


class LinkStreams:
    """Tracks the byte streams on one peer connection, and sends their frames in round-robin order.

    `send` queues a frame, and returns False if the connection's queue is full.

    Attributes:
        waiting: the send queue. It maps a stream ID to a stream that has frames to send, or to the
            final frame of an aborted stream.
    """

    def __init__(self, peer: bytes, send: Callable[[bytes], bool]) -> None:
        self.peer = peer
        self.streams: dict[bytes, LinkStream] = {}
        self.waiting: OrderedDict[bytes, LinkStream | bytes] = OrderedDict()
        self._send = send
        self._unsent: bytes | None = None  # the frame that did not fit into the link

    def schedule(self, stream_id: bytes, source: LinkStream | bytes) -> None:
        """Queue a stream or its final frame for sending, replacing any entry for `stream_id`."""
        self.waiting[stream_id] = source
        if self._unsent is None:
            self.flush()

    def flush(self) -> None:
        """Send frames until none is left or the link is full."""
        frame = self._unsent or self._next_frame()
        while frame is not None and self._send(frame):
            frame = self._next_frame()
        self._unsent = frame

    def _next_frame(self) -> bytes | None:
        while self.waiting:
            stream_id, source = self.waiting.popitem(last=False)
            if isinstance(source, bytes):
                return source
            if frame := source.next_frame():
                self.waiting[stream_id] = source
                return frame
        return None


class LinkStream(trio.abc.HalfCloseableStream):
    """This node's end of a byte stream to a peer. One task may read while another writes.

    Reads and writes raise `StreamReset` after a failure, or its subclass `StreamRefused` if the
    service read nothing. Data that arrived before a remote failure is still returned first.
    """

    def __init__(
        self,
        link: LinkStreams,
        stream_id: bytes,
        request: Mapping[str, Any],
        quota: StreamQuota,
        slot: StreamSlot,
    ) -> None:
        self.peer = link.peer
        self.request = request  # the name of the service, under "service", and its arguments
        self.is_incoming = slot.is_incoming
        self.failure: str | None = None  # the reason why the stream ended early
        self.is_refused = False  # it failed before the service had read any data
        self.failed = trio.Event()
        self.scope = trio.CancelScope()  # runs the service's handler, and is cancelled on failure
        self._link = link
        self._id = stream_id
        self._quota = quota
        self._slot = slot
        self._is_closed = False

        self._is_open_due = not self.is_incoming
        self._unsent = memoryview(b"")
        self._send_credit_bytes = FIRST_WINDOW_BYTES
        self._is_ending = False
        self._has_sent_end = False
        self._sent = Signal()

        self._unread = bytearray()
        self._receive_credit_bytes = FIRST_WINDOW_BYTES
        self._owed_bytes = 0  # read by the application, but not yet returned as credit
        self._was_read = False
        self._has_received_end = False
        self._received = Signal()

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await trio.lowlevel.checkpoint()
        self._raise_if_ended()
        if self._is_ending:
            raise trio.ClosedResourceError("cannot send after send_eof")
        if self._unsent:
            raise trio.BusyResourceError("another task is sending on this stream")
        self._unsent = memoryview(data)
        try:
            self._link.schedule(self._id, self)
            while self._unsent:
                self._raise_if_ended()
                await self._sent.wait()
        finally:
            self._unsent = memoryview(b"")

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.checkpoint()
        while not self._send_credit_bytes:
            self._raise_if_ended()
            await self._sent.wait()

    async def send_eof(self) -> None:
        await trio.lowlevel.checkpoint()
        self._is_ending = True
        while not self._has_sent_end:
            self._raise_if_ended()
            self._link.schedule(self._id, self)
            await self._sent.wait()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        await trio.lowlevel.checkpoint()
        while not self._unread:
            if self._has_received_end:
                return b""
            self._raise_if_ended()
            await self._received.wait()
        data = bytes(self._unread[: max_bytes or READ_BYTES])
        del self._unread[: len(data)]
        self._was_read = True
        self._owed_bytes += len(data)
        if self._owed_bytes >= CREDIT_STEP_BYTES and self.failure is None:
            self._link.schedule(self._id, self)
        return data

    def reset(self, reason: str) -> None:
        """End both directions now, and send `reason` to the peer."""
        if self.failure is None and not self._is_closed:
            self.fail(reason, is_refused=self.is_incoming and not self._was_read)
            kind = StreamFrame.REFUSE if self.is_refused else StreamFrame.RESET
            if not self._is_open_due:
                frame = pack_frame(kind, self._id, frames.pack_reason(reason))
                self._link.schedule(self._id, frame)

    def close(self) -> None:
        """Release the stream. This resets it unless both sides have sent EOF."""
        if self._is_closed:
            return
        if not (self._has_sent_end and self._has_received_end):
            self.reset(CLOSED)
        if self.failure is None:
            self._leave_link()
        self._is_closed = True
        self._has_received_end = False  # discarded data must not look like EOF
        self._unread.clear()
        self._quota.release(self._slot)

    async def aclose(self) -> None:
        self.close()
        await trio.lowlevel.checkpoint()

    def _raise_if_ended(self) -> None:
        if self._is_closed:
            raise trio.ClosedResourceError
        if self.failure is not None:
            raise StreamRefused(self.failure) if self.is_refused else StreamReset(self.failure)

    # --- for the multiplexer ----------------------------------------------------------------------

    def fail(self, reason: str, *, is_refused: bool = False) -> None:
        """Mark the stream as failed, without notifying the peer. `close` must still be called."""
        self.failure = reason
        self.is_refused = is_refused or self._is_open_due
        self._leave_link()
        self.failed.set()
        self.scope.cancel()
        self._sent.notify()
        self._received.notify()

    def _leave_link(self) -> None:
        del self._link.streams[self._id]
        self._link.waiting.pop(self._id, None)

    def handle_frame(self, kind: int, payload: bytes) -> None:
        """Apply a frame from the peer. Never blocks, so a slow reader does not stall the link."""
        match kind:
            case StreamFrame.DATA if self._has_received_end:
                self.reset("protocol error: data after the end of the stream")
            case StreamFrame.DATA if len(payload) > self._receive_credit_bytes:
                self.reset("protocol error: data beyond the flow-control window")
            case StreamFrame.DATA:
                self._receive_credit_bytes -= len(payload)
                self._unread += payload
                self._received.notify()
            case StreamFrame.CREDIT:
                self._add_credit(int.from_bytes(payload))
            case StreamFrame.END:
                self._has_received_end = True
                self._received.notify()
            case StreamFrame.RESET | StreamFrame.REFUSE:
                self.fail(frames.unpack_reason(payload), is_refused=kind == StreamFrame.REFUSE)
            case StreamFrame.OPEN:
                self.reset("protocol error: the stream is already open")

    def _add_credit(self, credit_bytes: int) -> None:
        self._send_credit_bytes += credit_bytes
        if self._send_credit_bytes > CREDIT_BYTES_MAX:
            self.reset("protocol error: too much flow-control credit")
        elif self._unsent:
            self._link.schedule(self._id, self)
        else:
            self._sent.notify()

    def next_frame(self) -> bytes | None:
        """Return the next frame that this stream can send, and count it as sent."""
        if self._is_open_due:
            self._is_open_due = False
            return pack_frame(StreamFrame.OPEN, self._id, frames.pack_request(self.request))
        if self._owed_bytes >= CREDIT_STEP_BYTES:
            return self._credit_frame()
        if self._unsent and self._send_credit_bytes:
            data = self._unsent[: min(frames.SENT_BYTES_MAX, self._send_credit_bytes)]
            self._unsent = self._unsent[len(data) :]
            self._send_credit_bytes -= len(data)
            if not self._unsent:
                self._sent.notify()
            return pack_frame(StreamFrame.DATA, self._id, data)
        if self._is_ending and not (self._unsent or self._has_sent_end):
            self._has_sent_end = True
            self._sent.notify()
            return pack_frame(StreamFrame.END, self._id)
        return None

    def _credit_frame(self) -> bytes:
        credit_bytes = self._owed_bytes
        self._owed_bytes = 0
        if len(self._unread) < FIRST_WINDOW_BYTES:  # a larger window would not help a slow reader
            credit_bytes += self._quota.grow(self._slot, GROWTH_FACTOR * credit_bytes)
        self._receive_credit_bytes += credit_bytes
        return pack_frame(StreamFrame.CREDIT, self._id, credit_bytes.to_bytes(frames.CREDIT_BYTES))
