"""Connections to a PostgreSQL server: dialing, the login and cancel requests."""

import socket
import ssl
import struct
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from typing import Final

import trio

from sandbox.pacing.socket_stream import FastSocketStream
from sandbox.postgres.address import DatabaseAddress, DatabaseTls, is_loopback
from sandbox.postgres.authentication import ServerChannel
from sandbox.postgres.errors import (
    DatabaseFailure,
    DatabaseLoginFailed,
    DatabaseUnreachable,
    protocol_violation,
)
from sandbox.postgres.login import (
    FinishedLogin,
    query,
    read_opening,
    receive_exactly,
    start_session,
)
from sandbox.postgres.messages import message
from sandbox.postgres.roles import RIGHTS_QUERY, RoleRights
from sandbox.postgres.startup import TLS_REQUEST, DriverStartup
from sandbox.postgres.tls import DatabaseTlsStream, tls_context

__all__ = ["DatabaseSession", "inspect_role", "log_in", "read_opening"]

LOGIN_TIMEOUT_S: Final = 30.0  # a hosted server may have to wake up first
CANCEL_TIMEOUT_S: Final = 5.0
# Notice a server that vanished within two minutes, and keep NAT mappings of idle connections alive.
_KEEPALIVE: Final = {"TCP_KEEPIDLE": 60, "TCP_KEEPINTVL": 10, "TCP_KEEPCNT": 6}
_NO_SETTINGS: Final = DriverStartup()


class DatabaseSession:
    """A connection that is ready for its first query.

    Attributes:
        stream: The stream to the server.
        greeting: The bytes to send to the driver before relaying.
        key: The cancel key that the driver gets. The server does not accept it.
    """

    def __init__(
        self,
        address: DatabaseAddress,
        tls: ssl.SSLContext | None,
        connected: socket.socket,
        stream: trio.abc.Stream,
        login: FinishedLogin,
    ) -> None:
        self._address = address
        self._tls = tls
        self._socket = connected
        # A host name may stand for several servers, and only this one knows the key.
        self._ip: str = connected.getpeername()[0]
        self._server_key = login.server_key
        self.stream = stream
        self.greeting = login.greeting
        self.key = login.key
        self.checks_password = login.checks_password

    def close(self) -> None:
        """Close the connection at once. A running statement continues, unless it is cancelled.

        This resets the connection. After an orderly close, the kernel would still send what it has
        buffered, and the server would start the next statement of a pipeline.
        """
        if self._socket.fileno() < 0:
            return
        with suppress(OSError):  # some systems refuse options once the server has hung up
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        trio.lowlevel.notify_closing(self._socket)
        self._socket.close()

    async def cancel(self) -> bool:
        """Ask the server to stop the running statement, and return whether it took the request.

        This works after `close`. It waits until the server hangs up, as libpq does, because a
        request that arrived later could stop the next statement.
        """
        if self._server_key is None:
            return False
        with suppress(DatabaseFailure), _talking_to(self._address, CANCEL_TIMEOUT_S):
            with closing(FastSocketStream(await _dial(self._ip, self._address.port))) as tcp:
                stream = await _start_tls(tcp, self._address, self._tls) if self._tls else tcp
                await stream.send_all(self._server_key.request())
                with suppress(trio.BrokenResourceError):
                    await stream.receive_some(1)
                return True
        return False


async def log_in(
    address: DatabaseAddress, password: str, startup: DriverStartup = _NO_SETTINGS
) -> DatabaseSession:
    """Connect, log in and check the role. The caller must close the session.

    Raises:
        DatabaseFailure: With a cause for the driver, and a hint for the owner.
    """
    timeout_s = address.connect_timeout_s or LOGIN_TIMEOUT_S
    with ExitStack() as on_failure, _talking_to(address, timeout_s):
        tls = None
        if address.tls is not DatabaseTls.OFF:
            tls = await trio.to_thread.run_sync(tls_context, address, abandon_on_cancel=True)
        connected = await _dial(address.host, address.port)
        tcp = FastSocketStream(connected)
        on_failure.callback(tcp.close)
        _keep_alive(connected)
        # A resolver could send "localhost" elsewhere, and could send any other name here.
        is_local = address.is_loopback and is_loopback(connected.getpeername()[0])
        stream: trio.abc.Stream = tcp
        binding = b""
        if tls:
            stream = encrypted = await _start_tls(tcp, address, tls)
            binding = encrypted.binding()
        channel = ServerChannel(is_local or address.tls is DatabaseTls.VERIFY_FULL, binding)
        login = await start_session(stream, channel, address, password, startup)
        session = DatabaseSession(address, tls, connected, stream, login)
        on_failure.pop_all()
        return session


async def inspect_role(address: DatabaseAddress, password: str) -> RoleRights:
    """Try the login, and return the role's rights. Raises as `log_in` does."""
    session = await log_in(address, password)
    with closing(session), _talking_to(address, LOGIN_TIMEOUT_S):
        rows = await query(session.stream, RIGHTS_QUERY)
        await session.stream.send_all(message(b"X", b""))
    return RoleRights.parse(address.user, rows, checks_password=session.checks_password)


@contextmanager
def _talking_to(address: DatabaseAddress, timeout_s: float) -> Iterator[None]:
    """Limit the time, and turn the network's errors into `DatabaseUnreachable`."""
    hint = f"check that PostgreSQL runs at {address.host_and_port}, and that this node may reach it"
    try:
        with trio.fail_after(timeout_s):
            yield
    except trio.TooSlowError:
        why = f"the database server did not answer within {timeout_s:g} s"
        raise DatabaseUnreachable(why, hint=hint) from None
    except trio.BrokenResourceError:
        raise DatabaseUnreachable("the database server closed the connection", hint=hint) from None
    except socket.gaierror:
        raise DatabaseUnreachable("could not find the database server's host", hint=hint) from None
    except OSError:
        raise DatabaseUnreachable("could not connect to the database server", hint=hint) from None


async def _dial(host: str, port: int) -> socket.socket:
    tcp = await trio.open_tcp_stream(host, port)
    return socket.socket(fileno=tcp.socket.detach())


def _keep_alive(connected: socket.socket) -> None:
    connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in _KEEPALIVE.items():
        if hasattr(socket, name):
            connected.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


async def _start_tls(
    tcp: FastSocketStream, address: DatabaseAddress, context: ssl.SSLContext
) -> DatabaseTlsStream:
    await tcp.send_all(message(b"", TLS_REQUEST))
    answer = await receive_exactly(tcp, 1)
    if answer == b"N":
        raise DatabaseLoginFailed(
            "the database server does not offer TLS",
            hint="turn on ssl on the server; on a network that you trust, use sslmode=disable",
        )
    if answer != b"S":
        raise protocol_violation("an invalid answer to the request for TLS")
    stream = DatabaseTlsStream(tcp, context, address.host)
    try:
        await stream.handshake()
    except ssl.SSLCertVerificationError as failure:
        raise DatabaseLoginFailed(
            "could not verify the database server's certificate",
            hint=f"{failure.verify_message.rstrip('.')}: use the host name in the certificate, "
            "and for a private CA, add sslrootcert=FILE to the URL",
        ) from None
    except ssl.SSLError:
        raise DatabaseLoginFailed(
            "the TLS handshake with the database server failed",
            hint="check that the server supports TLS 1.2 or later; see its log",
        ) from None
    return stream
