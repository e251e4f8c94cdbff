"""The transport under nats-py: a socket with optional proxy tunnel, TLS and WebSocket layers.

nats-py's own transports do not support proxies, and read without a limit. This one runs on asyncio,
in the `nats_bridge.py` thread.
"""

import asyncio
import socket
import ssl
import time
from collections.abc import Callable, Iterable
from typing import Any, Final, Self

import h11
from nats.aio.transport import Transport
from wsproto import ConnectionType, WSConnection, events

from akshi_mesh.transport.broker_access import BrokerAccess
from akshi_mesh.transport.errors import BrokerLost

CHUNK_BYTES: Final = 32_768
LINE_BYTES_MAX: Final = 65_536  # a large cluster's INFO line is a few thousand bytes
UNSENT_BYTES_MAX: Final = 32 << 20  # above this, the broker is not reading, so disconnect
# This thread competes with the node's event loop for the GIL. After an initial burst, it is limited
# to this fraction of a CPU, whatever the broker sends.
SHARE: Final = 0.5
BURST_S: Final = 0.25
INFO_S: Final = 0.5  # a server that is silent this long expects TLS first, and waits 2 s for it


class LateInfo(BrokerLost):
    """A NATS server's INFO greeting did not arrive in time, and a TLS handshake then failed.

    A silent server is assumed to expect TLS before its greeting. If the handshake fails, the server
    was probably just slow, so the caller reconnects and waits longer for the greeting.
    """


class WatchedSocket(socket.socket):
    """Notes when bytes arrive. Above TLS, nothing shows until a record of 16 KiB is complete."""

    read_at = 0.0  # until the first read

    def recv(self, *arguments: Any) -> bytes:
        self.read_at = time.monotonic()
        return super().recv(*arguments)

    def recv_into(self, *arguments: Any, **options: Any) -> int:
        self.read_at = time.monotonic()
        return super().recv_into(*arguments, **options)


class NatsWire(Transport):
    """A nats-py transport over a connected socket, with proxy, TLS and WebSocket support."""

    def __init__(
        self, connected: WatchedSocket, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self.socket = connected
        self.check: Callable[[], None] = lambda: None  # before each read; may raise OSError
        self.is_encrypted = False  # whether `open` has established TLS with the broker
        self.written_bytes = 0
        self._reader = reader
        self._writer = writer
        self._websocket: WSConnection | None = None
        self._unread = b""  # what followed the last line
        self._debt_s = 0.0
        self._paced_at = time.monotonic(), time.thread_time()

    @classmethod
    async def over(cls, connected: WatchedSocket) -> Self:
        """Wrap a connected socket, taking ownership of it."""
        return cls(connected, *await asyncio.open_connection(sock=connected))

    async def open(self, access: BrokerAccess, *, info_s: float | None) -> None:
        """Set up the proxy, TLS and WebSocket layers that precede the broker's INFO line.

        For tls://, nats-py normally starts TLS after that line. If nothing arrives within `info_s`,
        the server is assumed to expect TLS first.
        """
        url = access.url
        if access.proxy is not None:
            if access.proxy.scheme == "https":
                await self._writer.start_tls(access.tls(), server_hostname=access.proxy.host)
            await self._tunnel(str(url.address), access.proxy_login)
        if url.scheme == "wss":
            await self._writer.start_tls(access.tls(), server_hostname=url.address.host)
            self.is_encrypted = True
        if url.is_websocket:
            await self._upgrade(str(url.address), url.path or "/")
        elif url.has_tls:
            try:
                self._unread = await asyncio.wait_for(self._reader.read(CHUNK_BYTES), info_s)
            except TimeoutError:
                await self._start_tls_first(access)

    async def _start_tls_first(self, access: BrokerAccess) -> None:
        try:
            await self._writer.start_tls(access.tls(), server_hostname=access.url.address.host)
        except ssl.SSLCertVerificationError:
            raise
        except OSError as failure:
            raise LateInfo(
                "the broker does not begin the connection with a TLS handshake"
            ) from failure
        self.is_encrypted = True

    async def _tunnel(self, end: str, login: str | None) -> None:
        """Ask the proxy to connect to `end`. RFC 9110 §9.3.6."""
        http = h11.Connection(h11.CLIENT)
        headers = [("Host", end), ("Proxy-Authorization", login)] if login else [("Host", end)]
        self._writer.write(http.send(h11.Request(method="CONNECT", target=end, headers=headers)))
        http.receive_data(await self._reader.readuntil(b"\r\n\r\n"))
        try:
            response = http.next_event()
        except h11.RemoteProtocolError as malformed:
            raise BrokerLost(
                "could not open a tunnel: the proxy does not speak HTTP"
            ) from malformed
        assert isinstance(response, h11.Response | h11.InformationalResponse), (
            "the head is complete"
        )
        status = str(response.status_code)
        if status == "407" and login:
            hint = (
                "store USER:PASSWORD again, as the secret of [proxy]: akshi-node secrets set NAME"
            )
            raise BrokerLost("the proxy refuses the login", hint=hint)
        if status == "407":
            hint = 'write secret = "proxy" under [proxy], reload, and: akshi-node secrets set proxy'
            raise BrokerLost("the proxy wants a login", hint=hint)
        if not status.startswith("2"):
            hint = "many proxies allow only port 443: use a broker at wss://HOST:443"
            raise BrokerLost(f"could not open a tunnel: the proxy answers {status!r}", hint=hint)

    async def _upgrade(self, host: str, path: str) -> None:
        websocket = WSConnection(ConnectionType.CLIENT)
        self._writer.write(websocket.send(events.Request(host, path)))
        websocket.receive_data(await self._reader.readuntil(b"\r\n\r\n"))
        if not isinstance(next(websocket.events(), None), events.AcceptConnection):
            hint = (
                "check that this is the port in the `websocket` section of the nats-server "
                "configuration"
            )
            raise BrokerLost("the server does not speak WebSocket", hint=hint)
        self._websocket = websocket

    async def connect(self, uri: Any, buffer_size: int, connect_timeout: int) -> None:
        """Do nothing, because the socket is already connected when nats-py calls this."""

    async def connect_tls(
        self,
        uri: Any,
        ssl_context: ssl.SSLContext,
        buffer_size: int,  # noqa: ARG002 - nats-py's name
        connect_timeout: int,  # noqa: ARG002 - interface
    ) -> None:
        self._unread = b""  # discard plaintext, so it cannot be injected into the TLS stream
        await self._writer.start_tls(ssl_context, server_hostname=uri)

    def write(self, payload: bytes) -> None:
        transport = self._writer.transport
        if transport.is_closing():
            return
        self.written_bytes += len(payload)
        if transport.get_write_buffer_size() > UNSENT_BYTES_MAX:
            transport.abort()
        elif self._websocket is None:
            transport.write(payload)
        else:
            transport.write(self._websocket.send(events.BytesMessage(payload)))

    def writelines(self, payload: Iterable[bytes]) -> None:
        self.write(b"".join(payload))

    async def read(self, buffer_size: int = CHUNK_BYTES) -> bytes:  # noqa: ARG002 - nats-py's name
        self.check()
        data = self._unread
        self._unread = b""
        while not data:
            await self._pace()
            data = await self._reader.read(CHUNK_BYTES)
            if not data:
                raise ConnectionResetError("the broker closed the connection")
            if self._websocket is not None:
                data = self._unwrap(self._websocket, data)
        return data

    def _unwrap(self, websocket: WSConnection, data: bytes) -> bytes:
        websocket.receive_data(data)
        parts: list[bytes] = []
        for event in websocket.events():
            if isinstance(event, events.BytesMessage):
                parts.append(bytes(event.data))
            elif isinstance(event, events.Ping):
                if self._writer.transport.get_write_buffer_size() < CHUNK_BYTES:
                    self._writer.write(websocket.send(event.response()))
            elif isinstance(event, events.CloseConnection):
                self.close()
                break
        return b"".join(parts)

    async def _pace(self) -> None:
        wall_s, used_s = self._paced_at
        now = (time.monotonic(), time.thread_time())
        self._paced_at = now
        self._debt_s = max(0.0, self._debt_s + now[1] - used_s - (now[0] - wall_s) * SHARE)
        if self._debt_s > BURST_S:
            await asyncio.sleep((self._debt_s - BURST_S) / SHARE)

    async def readline(self) -> bytes:
        data = b""
        while b"\n" not in data:
            if len(data) > LINE_BYTES_MAX:
                raise ConnectionAbortedError("the broker sent a line that is too long")
            data += await self.read()
        line, end, self._unread = data.partition(b"\n")
        return line + end

    async def drain(self) -> None:
        """Do nothing, because flow control and UNSENT_BYTES_MAX already limit the write buffer."""

    def close(self) -> None:
        self._writer.transport.abort()

    async def wait_closed(self) -> None:
        await asyncio.sleep(0)  # the loop closes the socket in its next turn

    def at_eof(self) -> bool:
        return False  # `read` raises instead

    def __bool__(self) -> bool:
        return True
