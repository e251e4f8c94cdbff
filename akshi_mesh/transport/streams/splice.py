"""Copy bytes in both directions between a socket and a stream, preserving half-close and resets."""

import socket
import struct
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import trio

from akshi_mesh.transport.streams.stream import READ_BYTES, LinkStream

DRAIN_S: Final = 5.0  # after a stream fails, the time for the socket to take what had arrived
_NO_LINGER: Final = struct.pack("ii", 1, 0)

# Inspects data from the socket. Returns what to forward now, or raises OSError to abort.
Screen = Callable[[bytes], bytes]


async def splice(
    stream: trio.abc.HalfCloseableStream,
    connected: trio.socket.SocketType,
    *,
    screen: Screen = bytes,
) -> None:
    """Copy data both ways between `stream` and the socket `connected`, then close both.

    Each chunk read from the socket passes through the filter `screen` before it is sent.

    Copying ends when both directions reach EOF, or either side fails. Connection errors are not
    raised. If `stream` is a `LinkStream` that failed, its `failure` attribute is set to the reason
    before the socket closes.
    """
    await _Splice(stream, connected, screen).run()


def abort(connected: trio.socket.SocketType) -> None:
    """Close a TCP connection with RST, so that a truncated response does not look complete."""
    with suppress(OSError):
        connected.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)
    connected.close()


@dataclass(eq=False, repr=False)
class _Splice:
    stream: trio.abc.HalfCloseableStream
    connected: trio.socket.SocketType
    screen: Screen

    def __post_init__(self) -> None:
        self._scope = trio.CancelScope()
        self._has_socket_failed = False
        self._is_delivered = False  # the socket has taken all of the stream's data
        self._delivery_ended = trio.Event()

    async def run(self) -> None:
        try:
            with self._scope:
                async with trio.open_nursery() as nursery:
                    if isinstance(self.stream, LinkStream):
                        nursery.start_soon(self._stop_after, self.stream.failed)
                    nursery.start_soon(self._copy_to_socket)
                    await self._copy_to_stream()
                    await self._delivery_ended.wait()
                    self._scope.cancel()
        finally:
            if self._is_delivered:
                self.connected.close()
            else:
                abort(self.connected)
            await trio.aclose_forcefully(self.stream)

    async def _stop_after(self, failed: trio.Event) -> None:
        await failed.wait()
        with trio.move_on_after(DRAIN_S):
            await self._delivery_ended.wait()
        self._scope.cancel()

    async def _copy_to_stream(self) -> None:
        try:
            while data := await self.connected.recv(READ_BYTES):
                await self.stream.send_all(self.screen(data))
            # The kernel reports a reset only once. If a write got it, this EOF is not a real one.
            if not self._has_socket_failed:
                await self.stream.send_eof()
        except OSError, trio.ClosedResourceError:
            self._scope.cancel()
        except trio.BrokenResourceError:
            pass  # the other direction still delivers what has arrived

    async def _copy_to_socket(self) -> None:
        try:
            while data := await self.stream.receive_some(READ_BYTES):
                unsent = memoryview(data)
                while unsent:
                    unsent = unsent[await self.connected.send(unsent) :]
            self.connected.shutdown(socket.SHUT_WR)
            self._is_delivered = True
        except OSError:
            # Keep reading: a server may have responded before it stopped accepting the request.
            self._has_socket_failed = True
        except trio.BrokenResourceError, trio.ClosedResourceError:
            self._scope.cancel()
        self._delivery_ended.set()
