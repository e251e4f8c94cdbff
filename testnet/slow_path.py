"""A network path with a limited rate, for trying nodes on slow links without root.

All connections on one path share its rate. Its buffer is unbounded, so a sender gets no
backpressure, as behind a modem with a large buffer. It works in real and in virtual time.
"""

import contextlib
import math
from collections.abc import AsyncIterator
from typing import Final

import trio

from testnet.workload import LinkShape

PACKET_BYTES: Final = 1_400
STEP_S: Final = 0.02  # on a fast path, the packets of this period are delivered together


class SlowPath:
    """Carries bytes between pairs of streams, and counts them in `carried_bytes`.

    `shape` may be changed at any time.
    """

    def __init__(self, shape: LinkShape) -> None:
        self.shape = shape
        self.carried_bytes = 0
        self._free_at = [0.0, 0.0]  # when each direction can take the next packet
        self._connections: set[trio.CancelScope] = set()
        self._is_cut = False

    def cut(self) -> None:
        """Close all connections, losing what is on its way, and refuse new ones until `heal`."""
        self._is_cut = True
        for scope in self._connections:
            scope.cancel()

    def heal(self) -> None:
        self._is_cut = False

    async def carry(self, near: trio.abc.Stream, far: trio.abc.Stream) -> None:
        """Connect two streams until either of them ends, and then close both."""
        async with near, far, trio.open_nursery() as nursery:
            if self._is_cut:
                return
            scope = nursery.cancel_scope
            self._connections.add(scope)
            for direction, (source, sink) in enumerate([(near, far), (far, near)]):
                sent, arriving = trio.open_memory_channel[tuple[float, bytes]](math.inf)
                nursery.start_soon(self._send, source, sent, direction)
                nursery.start_soon(self._deliver, arriving, sink, scope)
        self._connections.discard(scope)

    @contextlib.asynccontextmanager
    async def proxy(self, address: str) -> AsyncIterator[str]:
        """Forward TCP connections over this path to `address`, and yield the address to dial."""
        host, _, port = address.rpartition(":")

        async def forward(near: trio.SocketStream) -> None:
            with contextlib.suppress(OSError):  # the target is down
                await self.carry(near, await trio.open_tcp_stream(host, int(port)))

        listeners = await trio.open_tcp_listeners(0, host=host)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.serve_listeners, forward, listeners)
            yield f"{host}:{listeners[0].socket.getsockname()[1]}"
            nursery.cancel_scope.cancel()

    async def _send(
        self,
        source: trio.abc.Stream,
        sent: trio.MemorySendChannel[tuple[float, bytes]],
        direction: int,
    ) -> None:
        with sent, contextlib.suppress(trio.BrokenResourceError):
            while True:
                step_bytes = max(PACKET_BYTES, int(STEP_S * self.shape.bytes_per_s))
                data = await source.receive_some(step_bytes)
                if not data:
                    return
                begin_at = max(self._free_at[direction], trio.current_time())
                self._free_at[direction] = begin_at + len(data) / self.shape.bytes_per_s
                await trio.sleep_until(self._free_at[direction])
                self.carried_bytes += len(data)
                sent.send_nowait((trio.current_time() + self.shape.round_trip_s / 2, bytes(data)))

    @staticmethod
    async def _deliver(
        arriving: trio.MemoryReceiveChannel[tuple[float, bytes]],
        sink: trio.abc.Stream,
        connection: trio.CancelScope,
    ) -> None:
        with contextlib.suppress(trio.BrokenResourceError):
            async for due_at, data in arriving:
                await trio.sleep_until(due_at)
                await sink.send_all(data)
        connection.cancel()
