"""Listen on loopback, and forward each connection to a port in a jail."""

import errno
import socket
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from typing import Final

import trio

from akshi_mesh.features.forward.host_check import LOOPBACK_NAMES, HostCheck
from akshi_mesh.features.forward.operations import ForwardEvent, ForwardState
from akshi_mesh.features.forward.routes import OwnPort, PeerPort
from akshi_mesh.process.late_address import is_missing
from akshi_mesh.transport.streams.errors import StreamReset
from akshi_mesh.transport.streams.splice import abort

CONNECTIONS_MAX: Final = 100  # below a peer's limit of streams; more wait in the backlog
EVENTS_MAX: Final = 16  # a caller that does not read misses further events
RETRY_S: Final = 2.0
REPEAT_S: Final = 30.0  # a browser retries constantly, so a repeated failure is not reported


def listen_on_loopback(port: int) -> list[trio.socket.SocketType]:
    """Listen on `port` at 127.0.0.1 and, if available, ::1. Raises OSError.

    Binding both addresses keeps other processes from intercepting connections to `localhost`.
    """
    addresses = {socket.AF_INET: "127.0.0.1"}
    if not is_missing("::1"):
        addresses[socket.AF_INET6] = "::1"
    listeners = []
    with ExitStack() as opened:
        for family, host in addresses.items():
            listener = opened.enter_context(socket.socket(family))
            if sys.platform == "linux":  # on macOS, this could shadow another server's port
                listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.bind((host, port))
            listener.listen()
            port = listener.getsockname()[1]
            listeners.append(trio.socket.from_stdlib_socket(listener))
        opened.pop_all()
    return listeners


class ForwardedPort:
    """Forwards connections from a local port to a port in an agent's jail.

    Forwarding resumes after a network outage or a restart of the jail.

    Attributes:
        events: a channel of status updates for the caller.
        scope: cancel it to close the port and its connections.
    """

    def __init__(
        self,
        listeners: Sequence[trio.socket.SocketType],
        route: PeerPort | OwnPort,
        is_reserved_host: Callable[[str], bool],
    ) -> None:
        self.scope = trio.CancelScope()
        self._reports, self.events = trio.open_memory_channel[ForwardEvent](EVENTS_MAX)
        self._listeners = listeners
        self._route = route
        self._is_reserved_host = is_reserved_host
        self._port = listeners[0].getsockname()[1]
        host = next(name for name in LOOPBACK_NAMES if not is_reserved_host(name))
        self._url = f"http://{host}:{self._port}"
        self._slots = trio.Semaphore(CONNECTIONS_MAX)
        self._confirmed = trio.Event()
        self._interruption = ""
        self._last_failure = ""
        self._repeat_at = 0.0

    async def run(self) -> None:
        """Accept and forward connections until cancelled.

        The first status update on `events` is `listening` if the port in the jail is reachable, and
        otherwise `interrupted`.
        """
        with self.scope, self._reports, ExitStack() as opened:
            for listener in self._listeners:
                opened.enter_context(listener)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._hold)
                await self._confirmed.wait()
                for listener in self._listeners:
                    nursery.start_soon(self._accept, listener, nursery)

    async def _hold(self) -> None:
        while True:
            try:
                await self._route.hold(self._on_ready)
            except StreamReset as failure:
                if str(failure) != self._interruption:
                    self._interruption = str(failure)
                    self._report("interrupted", self._interruption)
            await trio.sleep(RETRY_S)

    def _on_ready(self) -> None:
        self._report("resumed" if self._confirmed.is_set() else "listening")
        self._interruption = ""
        self._confirmed.set()

    async def _accept(self, listener: trio.socket.SocketType, nursery: trio.Nursery) -> None:
        while True:
            # Wait first, so that an unused listener does not hold a slot.
            await trio.lowlevel.wait_readable(listener)
            await self._slots.acquire()
            try:
                connected, _ = await listener.accept()
            except OSError as failure:
                self._slots.release()
                if failure.errno != errno.ECONNABORTED:
                    self._report_failure(f"could not accept a connection: {failure.strerror}")
                    await trio.sleep(RETRY_S)
            else:
                nursery.start_soon(self._carry, connected)

    async def _carry(self, connected: trio.socket.SocketType) -> None:
        host_check = HostCheck(self._is_reserved_host)
        with suppress(OSError):  # the client may be gone already
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        try:
            await self._route.carry(connected, host_check)
        except StreamReset as failure:
            self._report_failure(str(failure))
        finally:
            abort(connected)  # has no effect if the connection ended normally
            self._slots.release()
        if host_check.refusal:
            self._report_failure(host_check.refusal)

    def _report_failure(self, why: str) -> None:
        now = trio.current_time()
        if not self._interruption and (why != self._last_failure or now >= self._repeat_at):
            self._last_failure = why
            self._repeat_at = now + REPEAT_S
            self._report("connection-failed", why)

    def _report(self, state: ForwardState, why: str = "") -> None:
        with suppress(trio.WouldBlock):
            self._reports.send_nowait(ForwardEvent(state, self._url, self._port, why))
