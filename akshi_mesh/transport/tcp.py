"""Connect nodes over TCP.

TCP_NODELAY is enabled. Without it, each response waits 88 ms for a delayed ACK.

A path can silently drop large packets, as a tunnel with the wrong MTU does. So after a link breaks,
the next one uses a small maximum segment size in both directions.
"""

import errno
import math
import os
import socket
import sys
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from ipaddress import ip_address
from typing import Any, Final, NoReturn

import trio

from akshi_mesh.transport.address import Address, WildcardAddress
from akshi_mesh.transport.authenticator import Authenticator
from akshi_mesh.transport.base import Connection
from akshi_mesh.transport.dialer import MakeTransport
from akshi_mesh.transport.errors import (
    ELSEWHERE,
    LOCAL_NETWORK_PERMISSION,
    AddressMissing,
    HostUnreachable,
    NoAddressAnswers,
    PortClosed,
)
from identity.errors import AkshiError
from sandbox.formats.hints import RunOn
from sandbox.pacing.socket_stream import FastSocketStream

CONNECT_S: Final = 5.0
LOOKUPS_MAX: Final = 16  # concurrent DNS lookups; each can block a thread for 30 s
_LOOK: Final = f"check that the address is right, and that the other machine is on; {ELSEWHERE}"
_MISSING: Final = (errno.EADDRNOTAVAIL, errno.ENODEV)
# TCP_USER_TIMEOUT, which allows about six transmissions of a segment. ACKs come from the peer's
# kernel, so a busy node does not trigger it.
UNACKNOWLEDGED_S: Final = 8
SMALL_SEGMENT_BYTES: Final = 1_200  # with its headers, it fits the smallest MTU of IPv6
SMALL_FOR_S: Final = 600.0  # how long to use small segments for an address after its link broke


class TcpTransport:
    """The `Transport` for addresses such as 192.0.2.7:4820."""

    def __init__(self, authenticator: Authenticator) -> None:
        self._authenticator = authenticator
        self._small_until: dict[Address, float] = {}

    async def listen(
        self,
        address: Address,
        accept: Callable[[Connection], Awaitable[None]],
        *,
        task_status: trio.TaskStatus[Address] = trio.TASK_STATUS_IGNORED,
    ) -> NoReturn:
        """Accept connections at `address`; if its port is 0, the system chooses one.

        Raises:
            AddressMissing: this machine has no such address.
            AkshiError: the address cannot be used for another reason.
        """

        async def serve(stream: trio.SocketStream) -> None:
            try:
                source = stream.socket.getpeername()[0]
                caller = TcpStream(stream)
            except OSError:  # the caller has gone already
                await trio.aclose_forcefully(stream)
                return
            connection = await self._authenticator.admit(caller, source)
            if connection is not None:
                await accept(
                    replace(connection, own_host=caller.own_host, on_slow=caller.note_slow)
                )

        try:
            listeners = await _open_listeners(address)
        except OSError as failure:
            hint = "choose another address: akshi-node run --detach --listen HOST:PORT --keep"
            is_missing = isinstance(failure, socket.gaierror) or failure.errno in _MISSING
            kind = AddressMissing if is_missing else AkshiError
            raise kind(f"cannot listen on {address}: {_why(failure)}", hint=hint) from failure
        host, port = listeners[0].socket.getsockname()[:2]
        task_status.started(Address(host, port) if address.host else WildcardAddress("", port))
        await trio.serve_listeners(serve, listeners)

    async def dial(self, peer: bytes, address: Address) -> Connection:
        is_small = trio.current_time() < self._small_until.get(address, 0.0)
        connect = partial(_connect, address, has_small_segments=is_small)
        connection = await self._authenticator.dial(peer, connect, str(address))
        assert isinstance(connection.stream, TcpStream), "it is the result of `connect`"
        own_host = connection.stream.own_host
        on_broken = partial(self._note_broken, address) if own_host else None
        return replace(
            connection, own_host=own_host, on_broken=on_broken, on_slow=connection.stream.note_slow
        )

    def _note_broken(self, address: Address) -> None:
        now = trio.current_time()
        self._small_until = {
            known: until for known, until in self._small_until.items() if now < until
        }
        self._small_until[address] = now + SMALL_FOR_S


TRANSPORT: Final[MakeTransport] = TcpTransport


class NameLookups(trio.abc.HostnameResolver):
    """Resolves peers' hostnames using a separate thread limit.

    If the DNS server does not respond, each dial leaves a blocked thread behind. With the shared
    limit, those would starve the node's commands of threads.
    """

    def __init__(self) -> None:
        self._limiter = trio.CapacityLimiter(LOOKUPS_MAX)

    async def getaddrinfo(  # noqa: PLR0917 - the parameters of `socket.getaddrinfo`
        self,
        host: bytes | None,
        port: bytes | str | int | None,
        family: int = 0,
        type: int = 0,
        proto: int = 0,
        flags: int = 0,
    ) -> list[Any]:
        ask = partial(socket.getaddrinfo, host, port, family, type, proto, flags)
        return await trio.to_thread.run_sync(ask, abandon_on_cancel=True, limiter=self._limiter)

    async def getnameinfo(
        self, sockaddr: tuple[str, int] | tuple[str, int, int, int], flags: int
    ) -> tuple[str, str]:
        ask = partial(socket.getnameinfo, sockaddr, flags)
        return await trio.to_thread.run_sync(ask, abandon_on_cancel=True, limiter=self._limiter)


class TcpStream(FastSocketStream):
    """A TCP connection to a peer.

    `own_host` is the local IP address, or None if that is loopback or has an IPv6 zone (`%eth0`).
    """

    def __init__(self, stream: trio.SocketStream) -> None:
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        host: str = stream.socket.getsockname()[0]
        own = ip_address(host)
        has_zone = own.version == 6 and own.is_link_local
        self.own_host = None if own.is_loopback or has_zone else host
        if not own.is_loopback and hasattr(socket, "TCP_USER_TIMEOUT"):  # only Linux has it
            stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 1_000 * UNACKNOWLEDGED_S)
        super().__init__(socket.socket(fileno=stream.socket.detach()))

    def note_slow(self) -> None:
        """Leave timeouts to the link, because ACKs can wait long behind the peer's data."""
        if hasattr(socket, "TCP_USER_TIMEOUT"):
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 0)


async def _open_listeners(address: Address) -> list[trio.SocketListener]:
    """Listen on `address`. Without a host, use the same port on IPv4 and, if available, IPv6."""
    if address.host:
        return await trio.open_tcp_listeners(address.port, host=address.host)
    listeners = await trio.open_tcp_listeners(address.port, host="0.0.0.0")  # noqa: S104 - as asked
    try:
        listeners += await trio.open_tcp_listeners(listeners[0].socket.getsockname()[1], host="::")
    except OSError as failure:
        if failure.errno not in (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL):
            listeners[0].socket.close()
            raise
    return listeners


async def _connect(address: Address, *, has_small_segments: bool = False) -> TcpStream:
    connect = _open_with_small_segments if has_small_segments else trio.open_tcp_stream
    try:
        with trio.fail_after(CONNECT_S):
            stream = await connect(address.host, address.port)
    except trio.TooSlowError as failure:
        raise HostUnreachable(
            f"{address}: no connection within {CONNECT_S:.0f} s",
            hint=f"check that the machine is on, and that its firewall lets port {address.port} in",
            is_private=address.is_private,
        ) from failure
    except OSError as failure:
        raise _failure(_why(failure), address) from failure
    except UnicodeError as failure:  # the resolver refuses an empty or a long label in this way
        raise NoAddressAnswers(f"{address}: not a valid host name", hint=_LOOK) from failure
    return TcpStream(stream)


async def _open_with_small_segments(host: str, port: int) -> trio.SocketStream:
    """Like `trio.open_tcp_stream`, but set a small TCP_MAXSEG before connecting."""
    places = await trio.socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    failure: OSError | None = None
    for family, kind, protocol, _, place in places:
        with (
            trio.move_on_after(CONNECT_S / len(places) if len(places) > 1 else math.inf),
            ExitStack() as unless_connected,
        ):
            try:
                dialling = unless_connected.enter_context(
                    trio.socket.socket(family, kind, protocol)
                )
                with suppress(OSError):  # macOS allows only less than its own 512 bytes
                    dialling.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, SMALL_SEGMENT_BYTES)
                await dialling.connect(place)
            except OSError as refusal:
                failure = refusal
            else:
                unless_connected.pop_all()
                return trio.SocketStream(dialling)
    if failure is None:
        raise trio.TooSlowError
    raise failure


def _failure(why: str, address: Address) -> NoAddressAnswers:
    """Build the error and hint for a TCP connection that failed with the message `why`."""
    hint = _LOOK
    if why == os.strerror(errno.EHOSTUNREACH).lower():
        if sys.platform == "darwin" and address.is_private:
            hint = f"{LOCAL_NETWORK_PERMISSION}; {hint}"
        return HostUnreachable(f"{address}: {why}", hint=hint, is_private=address.is_private)
    if why == os.strerror(errno.ECONNREFUSED).lower():
        # The machine is up, but its node is stopped or listens elsewhere, such as on loopback.
        listen = address if address.is_local else WildcardAddress("", address.port)
        again = f"if it runs, start it again with --listen {listen} --keep"
        hint = f"{RunOn.OTHER_MACHINE} akshi-node run --detach; {again}"
        return PortClosed(f"{address}: {why}", hint=hint)
    if why == os.strerror(errno.ENETUNREACH).lower():
        hint = f"connect this machine to its network; {ELSEWHERE}"
    return NoAddressAnswers(f"{address}: {why}", hint=hint)


def _why(failure: OSError) -> str:
    # If a name has several addresses, their errors are in a group that caused the OSError.
    cause = failure.__cause__
    if isinstance(cause, BaseExceptionGroup):
        first = cause.exceptions[0]
        failure = first if isinstance(first, OSError) else failure
    known = failure.errno is not None and failure.errno > 0
    return os.strerror(failure.errno).lower() if known and failure.errno else str(failure).lower()
