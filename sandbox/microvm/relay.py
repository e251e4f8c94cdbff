"""Multiplex a program's pipes and TCP connections over its microVM's single channel.

    frame = kind (1 byte) | number (4 bytes) | length (2 bytes) | payload; big-endian

Streams 0, 1 and 2 are the program's stdio. The guest opens odd-numbered streams and the host
even-numbered ones. Each direction has a flow control window, as in HTTP/2 (RFC 9113 §5.2), so a
slow reader does not block other streams. A hostile peer can make us buffer at most `STREAMS_MAX`
windows plus `UNSENT_BYTES_MAX`, 20 MiB in total.
"""

import contextlib
import enum
import os
import select
import socket
import struct
from collections.abc import Callable, Collection
from typing import Final

HEAD: Final = struct.Struct("!BIH")
ADDRESS: Final = struct.Struct("!4sH")
LOOPBACK: Final = "127.0.0.1"
WINDOW_BYTES: Final = 32 << 10
STREAMS_MAX: Final = 512  # additional connections from the peer are closed immediately
UNSENT_BYTES_MAX: Final = 4 << 20  # only reached if the peer writes but never reads
_PAUSE_BYTES: Final = 256 << 10  # backpressure: above this backlog, only the channel is read
_READ_BYTES: Final = 64 << 10


class Opcode(enum.IntEnum):
    """The types of message between the host and a microVM. The first four carry a stream ID."""

    OPEN = 1  # connect to the `ADDRESS` in the payload
    DATA = 2
    CREDIT = 3  # a window update; the payload is a 4-byte count
    END = 4  # no more data in this direction
    NAME = 5  # a DNS message; the number is the port of the client
    ALIVE = 6  # from the guest; the number is 1 once the program listens on its A2A port
    EXIT = 7  # from the guest; the number is the program's exit code


class MachineLost(Exception):
    """The other end of the microVM channel exited, hung, or violated the protocol."""


class _Stream:
    """The local end of a pipe or connection that is relayed between the host and the microVM."""

    def __init__(self, descriptor: int, *, reads: bool, writes: bool) -> None:
        os.set_blocking(descriptor, False)
        self.descriptor = descriptor
        self.reads = reads  # true until the descriptor reaches EOF
        self.writes = writes  # true until the peer has sent END and all data is delivered
        self.has_ended = not writes  # whether the peer has sent END
        self.credit = WINDOW_BYTES
        self.undelivered = bytearray()


class StreamRelay:
    """Multiplexes pipes and connections over one channel between the host and a microVM.

    Each side has one instance, and calls `turn` in a loop.

    Args:
        channel: A read-write descriptor.
        ports: The local loopback ports that the peer may connect to.
        on_frame: Handles the frames that do not belong to a stream.
    """

    def __init__(
        self,
        channel: int,
        *,
        is_guest: bool,
        ports: Collection[int],
        on_frame: Callable[[Opcode, int, bytes], None],
    ) -> None:
        os.set_blocking(channel, False)
        self.readers: dict[int, Callable[[], None]] = {}  # called when the descriptor is readable
        self.listeners: list[socket.socket] = []  # their connections go to the other end
        self.streams: dict[int, _Stream] = {}
        self._channel = channel
        self._ports = ports
        self._on_frame = on_frame
        self._next = 3 if is_guest else 4
        self._received = bytearray()
        self._unsent = bytearray()

    @property
    def has_output(self) -> bool:
        """Return whether the program's standard output or error is still open."""
        return 1 in self.streams or 2 in self.streams

    def add_pipe(self, number: int, descriptor: int, *, reads: bool) -> None:
        """Relay a pipe as stream `number`. The relay closes it when the stream ends."""
        self.streams[number] = _Stream(descriptor, reads=reads, writes=not reads)

    def send(self, kind: Opcode, number: int, payload: bytes = b"") -> None:
        """Queue a frame for the other end of the channel.

        Raises `MachineLost` if the other end has stopped reading and the queue is full.
        """
        if len(self._unsent) > UNSENT_BYTES_MAX:
            raise MachineLost("the other end of the microVM channel stopped reading")
        self._unsent += HEAD.pack(kind, number, len(payload)) + payload

    def turn(self, timeout_s: float) -> None:
        """Run one iteration of the I/O loop. Raises `MachineLost`."""
        ready = self._wait(timeout_s)
        for number, stream in list(self.streams.items()):
            if stream.descriptor in ready:
                self._deliver(number, stream)
                self._collect(number, stream)
                self._settle(number, stream)
        for descriptor, read in list(self.readers.items()):
            if descriptor in ready:
                read()
        for listener in self.listeners:
            if listener.fileno() in ready:
                self._accept(listener)
        try:
            if self._unsent:
                with contextlib.suppress(BlockingIOError):
                    del self._unsent[: os.write(self._channel, self._unsent)]
            data = os.read(self._channel, _READ_BYTES)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if not data:
            raise MachineLost("the channel was closed")
        self.feed(data)

    def feed(self, data: bytes) -> None:
        """Handle bytes received from the other end. Raises `MachineLost` on a protocol error."""
        self._received += data
        while len(self._received) >= HEAD.size:
            kind, number, length = HEAD.unpack_from(self._received)
            if not Opcode.OPEN <= kind <= Opcode.EXIT or length > WINDOW_BYTES:
                raise MachineLost("the other end of the microVM channel sent a malformed frame")
            end = HEAD.size + length
            if len(self._received) < end:
                return
            payload = bytes(self._received[HEAD.size : end])
            del self._received[:end]
            self._handle(Opcode(kind), number, payload)

    def _wait(self, timeout_s: float) -> Collection[int]:
        waiting = select.poll()
        waiting.register(self._channel, select.POLLIN | (select.POLLOUT if self._unsent else 0))
        if len(self._unsent) < _PAUSE_BYTES:
            # Half of the limit, because the other end may close a stream later than this one.
            has_room = len(self.streams) < STREAMS_MAX // 2
            for descriptor in self.readers:
                waiting.register(descriptor, select.POLLIN)
            for listener in self.listeners if has_room else ():
                waiting.register(listener, select.POLLIN)
        for stream in self.streams.values():
            events = select.POLLOUT if stream.undelivered else 0
            if self._may_collect(stream):
                events |= select.POLLIN
            if events:
                waiting.register(stream.descriptor, events)
        return dict(waiting.poll(max(timeout_s, 0) * 1_000))

    def _handle(self, kind: Opcode, number: int, payload: bytes) -> None:
        if kind > Opcode.END:
            self._on_frame(kind, number, payload)
        elif kind is Opcode.OPEN:
            self._connect(number, payload)
        elif (stream := self.streams.get(number)) is None:
            return  # the stream was closed while the frame was in flight
        elif kind is Opcode.CREDIT:
            if (credit := stream.credit + int.from_bytes(payload)) > WINDOW_BYTES:
                raise MachineLost(
                    "the other end of the microVM channel acknowledged data that was never sent"
                )
            stream.credit = credit
        elif stream.has_ended or len(stream.undelivered) + len(payload) > WINDOW_BYTES:
            raise MachineLost(
                "the other end of the microVM channel sent more than the stream's window allows"
            )
        else:
            stream.undelivered += payload
            stream.has_ended = kind is Opcode.END
            self._settle(number, stream)

    def _connect(self, number: int, payload: bytes) -> None:
        is_free = number > 2 and number % 2 != self._next % 2 and number not in self.streams
        if not is_free or len(payload) != ADDRESS.size:
            raise MachineLost("the other end of the microVM channel sent a malformed frame")
        address, port = ADDRESS.unpack(payload)
        if address[0] != 127 or port not in self._ports:
            raise MachineLost(
                "the other end of the microVM channel tried to connect to an address that "
                "is not the node"
            )
        if len(self.streams) < STREAMS_MAX:
            with contextlib.suppress(OSError), socket.socket() as connection:
                connection.setblocking(False)
                connection.connect_ex((socket.inet_ntoa(address), port))  # errors surface on read
                self._add(number, connection)
                return
        self.send(Opcode.END, number)

    def _accept(self, listener: socket.socket) -> None:
        listener.setblocking(False)
        with contextlib.suppress(BlockingIOError, ConnectionError):  # the client has gone
            connection, _ = listener.accept()
            address, port = connection.getsockname()
            self._add(self._next, connection)
            self.send(Opcode.OPEN, self._next, ADDRESS.pack(socket.inet_aton(address), port))
            self._next += 2

    def _add(self, number: int, connection: socket.socket) -> None:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.streams[number] = _Stream(connection.detach(), reads=True, writes=True)

    def _may_collect(self, stream: _Stream) -> bool:
        return stream.reads and stream.credit > 0 and len(self._unsent) < _PAUSE_BYTES

    def _collect(self, number: int, stream: _Stream) -> None:
        if not self._may_collect(stream):
            return
        try:
            data = os.read(stream.descriptor, stream.credit)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        stream.credit -= len(data)
        stream.reads = bool(data)
        self.send(Opcode.DATA if data else Opcode.END, number, data)

    def _deliver(self, number: int, stream: _Stream) -> None:
        if not stream.undelivered:
            return
        try:
            count = os.write(stream.descriptor, stream.undelivered)
        except BlockingIOError:
            return
        except OSError:
            # The reader is gone, but a response may be pending, so only discard the data.
            count = len(stream.undelivered)
        del stream.undelivered[:count]
        self.send(Opcode.CREDIT, number, count.to_bytes(4))

    def _settle(self, number: int, stream: _Stream) -> None:
        """Propagate a half-close, and close the stream once both directions have ended."""
        if stream.writes and stream.has_ended and not stream.undelivered:
            stream.writes = False
            if stream.reads:
                connection = socket.socket(fileno=stream.descriptor)
                with contextlib.suppress(OSError):  # it is closed already
                    connection.shutdown(socket.SHUT_WR)
                connection.detach()
        if not stream.reads and not stream.writes:
            os.close(stream.descriptor)
            del self.streams[number]
