"""TCP proxies between the nodes of a testnet, so that a link can be cut without root.

Each node dials each peer through a proxy of its own. The nodes need no test mode: to them, a cut
link is a connection that closes and an address that no longer works.
"""

import contextlib
import resource
from collections.abc import Iterator
from concurrent.futures import Future
from functools import partial

import trio
from anyio.from_thread import BlockingPortal, start_blocking_portal

# The largest testnet has 992 proxies with up to three sockets each. The usual limit is 1,024.
OPEN_FILES = 4_096


class LinkProxies:
    """TCP proxies between testnet nodes, which let a test cut and restore their connections.

    The methods are synchronous. The proxies run on an event loop in another thread.
    """

    def __init__(self, portal: BlockingPortal) -> None:
        self._portal = portal
        self._servers: dict[tuple[str, str], Future[None]] = {}
        self._cut: set[frozenset[str]] = set()
        self._connections: dict[trio.CancelScope, frozenset[str]] = {}

    def add(self, source: str, target: str, address: str) -> str:
        """Start a proxy to `target` at `address`, and return the address for `source` to dial.

        This replaces any earlier proxy from `source` to `target`.
        """
        (listener,) = self._portal.call(partial(trio.open_tcp_listeners, 0, host="127.0.0.1"))
        forward = partial(self._forward, frozenset((source, target)), address)
        if previous := self._servers.get((source, target)):
            previous.cancel()
        server = self._portal.start_task_soon(trio.serve_listeners, forward, [listener])
        self._servers[source, target] = server
        return f"127.0.0.1:{listener.socket.getsockname()[1]}"

    def cut(self, first: str, second: str) -> None:
        """Close all connections between two nodes, and reject new ones."""
        self._portal.call(self._disconnect, frozenset((first, second)))

    def heal(self, first: str, second: str) -> None:
        """Accept connections between two nodes again."""
        self._portal.call(self._cut.discard, frozenset((first, second)))

    def is_cut(self, first: str, second: str) -> bool:
        return frozenset((first, second)) in self._cut

    def close(self) -> None:
        for server in self._servers.values():
            server.cancel()

    def _disconnect(self, pair: frozenset[str]) -> None:
        self._cut.add(pair)
        for scope, ends in self._connections.items():
            if ends == pair:
                scope.cancel()

    async def _forward(self, pair: frozenset[str], address: str, client: trio.SocketStream) -> None:
        host, _, port = address.rpartition(":")
        if pair in self._cut:
            return
        with trio.CancelScope() as scope:
            self._connections[scope] = pair
            try:
                server = await trio.open_tcp_stream(host, int(port))
                async with server, trio.open_nursery() as nursery:
                    nursery.start_soon(_copy, client, server, scope)
                    nursery.start_soon(_copy, server, client, scope)
            except OSError:
                return  # The target is down. Returning closes the client's connection.
            finally:
                del self._connections[scope]


async def _copy(
    source: trio.SocketStream, sink: trio.SocketStream, scope: trio.CancelScope
) -> None:
    with contextlib.suppress(trio.BrokenResourceError):
        async for data in source:
            await sink.send_all(data)
    scope.cancel()


@contextlib.contextmanager
def running_proxies() -> Iterator[LinkProxies]:
    """Yield an empty set of proxies, and close all of them when the block exits."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = OPEN_FILES if hard == resource.RLIM_INFINITY else min(OPEN_FILES, hard)
    if 0 <= soft < wanted:
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
    with (
        start_blocking_portal("trio") as portal,
        contextlib.closing(LinkProxies(portal)) as proxies,
    ):
        yield proxies
