"""Connect nodes over TCP.

TCP_NODELAY is on: without it, each answer waits 88 ms for a delayed ACK.
"""

import contextlib
import errno
import os
import socket
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from ipaddress import ip_address
from typing import Any, Final, NoReturn

import trio

from akshi_mesh.transport.address import Address
from akshi_mesh.transport.authenticator import Authenticator
from akshi_mesh.transport.base import Connection
from akshi_mesh.transport.dialer import MakeTransport
from akshi_mesh.transport.errors import ELSEWHERE, AddressMissing, NoAddressAnswers
from identity.errors import AkshiError
from sandbox.pacing.socket_stream import FastSocketStream

CONNECT_S: Final = 5.0
LOOKUPS_MAX: Final = 16  # of names at the same time; each may block a thread for half a minute
_LOOK: Final = f"see that the address is right, and that the other machine is on; {ELSEWHERE}"
_MISSING: Final = (errno.EADDRNOTAVAIL, errno.ENODEV)
# Addresses for documentation (RFC 5737, RFC 3849): the default route leads there.
_IPV4: Final = (socket.AF_INET, "192.0.2.1")
_IPV6: Final = (socket.AF_INET6, "2001:db8::1")
_WILDCARDS: Final = {"0.0.0.0": (_IPV4,), "::": (_IPV4, _IPV6)}  # noqa: S104 - only compared


def reached_at(bound: Address) -> tuple[Address, ...]:
    """Return the addresses at which other machines may reach a listener at `bound`.

    For a wildcard, these are the addresses from which this machine reaches others. Without a route
    to other networks, they are all addresses that other machines on the local network can use.
    """
    if bound.host not in _WILDCARDS:
        return (bound,)
    found = []
    for family, elsewhere in _WILDCARDS[bound.host]:
        with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((elsewhere, 9))  # finds the route, and sends nothing
            found.append(Address(probe.getsockname()[0], bound.port))
    return tuple(found) or tuple(Address(host, bound.port) for host in _on_this_network(bound.host))


def _on_this_network(wildcard: str) -> Iterator[str]:
    from ifaddr import get_adapters  # only few machines need it

    for adapter in get_adapters():
        for entry in adapter.ips:
            address = ip_address(entry.ip if isinstance(entry.ip, str) else entry.ip[0])
            is_wanted = address.version == 4 or wildcard == "::"
            if is_wanted and not address.is_loopback and not address.is_link_local:
                yield str(address)


class TcpTransport:
    """The `Transport` for addresses such as 192.0.2.7:4820."""

    def __init__(self, authenticator: Authenticator) -> None:
        self._authenticator = authenticator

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
                await accept(connection)

        try:
            listeners = await trio.open_tcp_listeners(address.port, host=address.host)
        except OSError as failure:
            hint = "choose another address: akshi-node run --listen HOST:PORT --keep"
            is_missing = isinstance(failure, socket.gaierror) or failure.errno in _MISSING
            kind = AddressMissing if is_missing else AkshiError
            raise kind(f"cannot listen on {address}: {_why(failure)}", hint=hint) from failure
        task_status.started(Address(*listeners[0].socket.getsockname()[:2]))
        await trio.serve_listeners(serve, listeners)

    async def dial(self, peer: bytes, address: Address) -> Connection:
        return await self._authenticator.dial(peer, partial(_connect, address), str(address))


TRANSPORT: Final[MakeTransport] = TcpTransport


class NameLookups(trio.abc.HostnameResolver):
    """Resolves the host names of peers in threads of its own.

    If the DNS server does not answer, each attempt to connect leaves a thread behind. Otherwise
    they would use up all threads of the node, and its commands would wait for them.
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
    """A TCP connection."""

    def __init__(self, stream: trio.SocketStream) -> None:
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        super().__init__(socket.socket(fileno=stream.socket.detach()))


async def _connect(address: Address) -> TcpStream:
    try:
        with trio.fail_after(CONNECT_S):
            stream = await trio.open_tcp_stream(address.host, address.port)
    except trio.TooSlowError as failure:
        raise NoAddressAnswers(
            f"{address}: no connection within {CONNECT_S:.0f} s",
            hint=f"see that the machine is on, and that its firewall lets port {address.port} in",
        ) from failure
    except OSError as failure:
        why = _why(failure)
        raise NoAddressAnswers(f"{address}: {why}", hint=_remedy(why, address)) from failure
    except UnicodeError as failure:  # the resolver refuses an empty or a long label in this way
        raise NoAddressAnswers(f"{address}: not a host", hint=_LOOK) from failure
    return TcpStream(stream)


def _remedy(why: str, address: Address) -> str:
    if why == os.strerror(errno.ECONNREFUSED).lower():
        # A machine that refuses is on. Its node is not, or listens elsewhere, such as on loopback.
        wildcard = "::" if ":" in address.host else "0.0.0.0"  # noqa: S104 - only advice
        listen = address if address.is_local else Address(wildcard, address.port)
        again = f"if it runs, start it again with --listen {listen} --keep"
        return f"on the other machine: akshi-node run; {again}"
    if why == os.strerror(errno.ENETUNREACH).lower():
        return f"connect this machine to its network; {ELSEWHERE}"
    return _LOOK


def _why(failure: OSError) -> str:
    # If a name has several addresses, their errors are in a group that caused the OSError.
    cause = failure.__cause__
    if isinstance(cause, BaseExceptionGroup):
        first = cause.exceptions[0]
        failure = first if isinstance(first, OSError) else failure
    known = failure.errno is not None and failure.errno > 0
    return os.strerror(failure.errno).lower() if known and failure.errno else str(failure).lower()
