"""A stream over a connected socket, with less overhead than `trio.SocketStream`."""

import socket
from collections.abc import Awaitable, Callable
from typing import Final

import trio

_CHUNK_BYTES: Final = 65_536


class FastSocketStream(trio.abc.Stream):
    """A socket stream that avoids unnecessary checkpoints, and can also send synchronously.

    Reads wait before receiving, which saves a failed system call and an event loop step. Writes try
    to send first, and only wait if necessary. For a worker, this saves 40 µs per task and 20 µs per
    host call. Only one task may read and one may write at a time, which is not checked.
    """

    def __init__(self, connected: socket.socket) -> None:
        self._socket = connected
        self._socket.setblocking(False)

    def send_now(self, data: bytes) -> int:
        """Send without waiting, and return the number of sent bytes.

        A broken stream raises no error here; `send_all` does.
        """
        try:
            return self._socket.send(data)
        except OSError:
            return 0

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        view = memoryview(data)
        while view:
            try:
                view = view[self._socket.send(view) :]
            except BlockingIOError:
                await self._wait(trio.lowlevel.wait_writable)
            except OSError as failure:
                raise trio.BrokenResourceError from failure

    async def wait_send_all_might_not_block(self) -> None:
        await self._wait(trio.lowlevel.wait_writable)

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        while True:
            await self._wait(trio.lowlevel.wait_readable)
            try:
                return self._socket.recv(max_bytes or _CHUNK_BYTES)
            except BlockingIOError:  # spurious wakeup
                continue
            except OSError as failure:
                raise trio.BrokenResourceError from failure

    def close(self) -> None:
        """Close the stream; a waiting task gets `trio.ClosedResourceError`."""
        if self._socket.fileno() >= 0:
            trio.lowlevel.notify_closing(self._socket)
            self._socket.close()

    async def aclose(self) -> None:
        self.close()
        await trio.lowlevel.checkpoint()

    async def _wait(self, wait: Callable[[socket.socket], Awaitable[None]]) -> None:
        if self._socket.fileno() < 0:
            raise trio.ClosedResourceError
        await wait(self._socket)
