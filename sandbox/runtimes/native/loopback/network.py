"""Accept DNS queries and TCP connections from a native agent's network namespace."""

import socket
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final, NoReturn, Self

import trio

from sandbox.kernel import libc
from sandbox.models.protocol import LONG_BODY_BYTES_MAX
from sandbox.pacing.rate import LoopShare
from sandbox.runtimes.native.loopback.certificates import Authority
from sandbox.runtimes.native.loopback.models import LONG_PATHS
from sandbox.runtimes.native.loopback.names import QUERY_BYTES_MAX, NameServer
from sandbox.runtimes.native.loopback.server import (
    LOOPBACK,
    REQUESTS_MAX,
    Destination,
    LongBodies,
    Respond,
    serve_connection,
)

CONNECTIONS_MAX: Final = 128  # concurrent connections per process; others have to wait
_SOCKETS_MAX: Final = 64


class JailSockets:
    """The sockets that the launcher created in an agent's network namespace."""

    def __init__(self, descriptors: list[int]) -> None:
        made = [trio.socket.from_stdlib_socket(socket.socket(fileno=fd)) for fd in descriptors]
        self.names, self.way_in, *self.listeners = made

    @classmethod
    def receive(cls, channel: socket.socket) -> Self | None:
        """Receive the sockets that the launcher sent over `channel` before it started the agent.

        Return None if the launcher died first, for example because the host ran out of memory.
        """
        channel.setblocking(False)
        try:
            _, descriptors, _, _ = socket.recv_fds(channel, 1, _SOCKETS_MAX)
        except BlockingIOError:
            return None
        return cls(descriptors)

    def close(self) -> None:
        """Close the sockets, which would otherwise keep the network namespace alive."""
        for sock in (self.names, self.way_in, *self.listeners):
            sock.close()


@dataclass(eq=False, repr=False)
class ProgramNetwork:
    """Serves DNS and HTTP for one agent process, and charges the event loop time to `share`.

    `serve_postgres` takes over each connection for whose host and port `is_for_postgres` is true.
    """

    authority: Authority
    respond: Respond
    share: LoopShare
    is_relayed: bool = False  # the program runs in a microVM
    serve_postgres: Callable[[trio.socket.SocketType, str], Awaitable[None]] | None = None
    is_for_postgres: Callable[[str, int], bool] = lambda _host, _port: False

    def __post_init__(self) -> None:
        self._names = NameServer()
        self._connections = trio.CapacityLimiter(CONNECTIONS_MAX)
        self._turns = trio.CapacityLimiter(REQUESTS_MAX)
        self._long = LongBodies(LONG_PATHS, LONG_BODY_BYTES_MAX, streams_others=True)
        self._making = trio.Lock()
        self._maker: trio.socket.SocketType | None = None
        self._made = trio.Event()
        self._accepted: list[trio.socket.SocketType] = []

    @property
    def connections(self) -> int:
        """The number of connections that the program has open."""
        return self._connections.borrowed_tokens

    def make_room(self, tasks: int) -> None:
        """Size the limits on concurrent connections and requests for `tasks` running tasks.

        Each limit is its default plus one per task, except that the connection limit never shrinks.
        """
        self._connections.total_tokens = max(
            self._connections.total_tokens, CONNECTIONS_MAX + tasks
        )
        self._turns.total_tokens = REQUESTS_MAX + tasks

    async def new_socket(self, sockets: JailSockets) -> trio.socket.SocketType:
        """Return a new socket that can connect to the agent. The caller must close it.

        The node cannot enter the agent's network namespace. However, a socket accepted there
        belongs to that namespace, and can connect elsewhere once it has been disconnected.
        """
        async with self._making:
            self._maker = sockets.way_in
            self._made = trio.Event()
            try:
                await self._maker.connect((LOOPBACK, sockets.listeners[0].getsockname()[1]))
                await self._made.wait()
                made = self._accepted.pop()
                libc.disconnect(made.fileno())
                return made
            finally:
                self._maker = None
                while self._accepted:
                    self._accepted.pop().close()
                libc.disconnect(sockets.way_in.fileno())

    async def run(self, sockets: JailSockets) -> NoReturn:
        """Serve DNS queries and HTTP connections until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._answer_names, sockets.names)
            for listener in sockets.listeners:
                nursery.start_soon(self._accept, listener, nursery)
        raise AssertionError("unreachable: the server runs until it is cancelled")

    async def _answer_names(self, names: trio.socket.SocketType) -> None:
        while True:
            await self.share.settle()
            query, sender = await names.recvfrom(QUERY_BYTES_MAX + 1)
            with self.share:
                answer = self._names.answer(query)
            if answer is not None:
                await names.sendto(answer, sender)

    async def _accept(self, listener: trio.socket.SocketType, nursery: trio.Nursery) -> None:
        while True:
            await self.share.settle()
            await self._connections.acquire_on_behalf_of(slot := object())
            connected, peer = await listener.accept()
            # `new_socket` connects to this listener in order to obtain the accepted socket.
            if self._maker is not None and peer == self._maker.getsockname():
                self._connections.release_on_behalf_of(slot)
                self._accepted.append(connected)
                self._made.set()
            else:
                nursery.start_soon(self._serve, connected, slot)

    async def _serve(self, connected: trio.socket.SocketType, slot: object) -> None:
        try:
            address, port = connected.getsockname()
            host = self._names.name_of(address) or address
            if self.serve_postgres is not None and self.is_for_postgres(host, port):
                await self.serve_postgres(connected, host)
                return
            to = Destination(host, port, lambda: self.authority.context(host))
            await serve_connection(
                connected,
                to,
                self.respond,
                self.share,
                self._turns,
                long=self._long,
                is_relayed=self.is_relayed,
            )
        finally:
            self._connections.release_on_behalf_of(slot)
