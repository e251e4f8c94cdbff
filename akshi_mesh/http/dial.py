"""Resolve a hostname, check its addresses, and connect only to those checked addresses."""

import socket
import ssl
from collections.abc import Awaitable, Callable, Sequence
from ipaddress import ip_address
from itertools import chain, zip_longest
from typing import Final

import trio

from sandbox.errors import FaultCode, RequestFailed
from sandbox.rules.endpoint import Address, Url, why_not_public

CONNECT_S: Final = 10.0  # for each address; a reachable one needs at most three round trips
NEXT_ADDRESS_S: Final = 0.25  # the head start of each address over the next; RFC 8305 §5
ADDRESSES_MAX: Final = 8  # addresses tried per host name
THREADS_MAX: Final = 8  # a lookup may hang for half a minute, and must not delay other work

Lookup = Callable[[str], Awaitable[Sequence[str]]]


class NameUnresolved(RequestFailed):
    """A hostname could not be resolved."""


class Resolver:
    """Resolves hostnames with `getaddrinfo` in worker threads, abandoning cancelled lookups."""

    def __init__(self, threads_max: int = THREADS_MAX) -> None:
        self._limiter = trio.CapacityLimiter(threads_max)

    async def __call__(self, host: str) -> Sequence[str]:
        """Return all addresses of `host`, as text. Raises OSError."""
        found = await trio.to_thread.run_sync(
            _getaddrinfo, host, abandon_on_cancel=True, limiter=self._limiter
        )
        return list(dict.fromkeys(found))


def _getaddrinfo(host: str) -> Sequence[str]:
    found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    return [str(address[0]) for *_, address in found]


async def addresses_of(host: str, *, lookup: Lookup, is_private: bool) -> Sequence[Address]:
    """Resolve `host` to IP addresses, which must all be public unless `is_private` is true.

    Raises:
        RequestFailed: The name did not resolve, or one of its addresses is not allowed.
    """
    try:
        texts: Sequence[str] = [str(ip_address(host))]
    except ValueError:
        texts = await _looked_up(host, lookup)
    addresses = []
    for text in texts:
        try:
            address = ip_address(text)
        except ValueError as malformed:
            raise _not_public(host, "the resolver returned an invalid address") from malformed
        # A single forbidden address is an attack or a mistake, so refuse the whole name.
        why = "bound to an interface" if "%" in text else why_not_public(address)
        if why is not None and not (is_private and "%" not in text):
            raise _not_public(host, f"{text} is {why}")
        addresses.append(address)
        if len(addresses) % ADDRESSES_MAX == 0:  # A DNS server can return thousands of addresses.
            await trio.lowlevel.checkpoint()
    return _alternating(addresses)[:ADDRESSES_MAX]


def _alternating(addresses: Sequence[Address]) -> list[Address]:
    """Interleave IPv4 and IPv6 addresses, keeping the first one first (RFC 8305 §4)."""
    first = [address for address in addresses if address.version == addresses[0].version]
    second = [address for address in addresses if address.version != addresses[0].version]
    return [address for address in chain(*zip_longest(first, second)) if address is not None]


async def _looked_up(host: str, lookup: Lookup) -> Sequence[str]:
    try:
        texts = await lookup(host)
    except (OSError, UnicodeError) as failure:
        why = str(getattr(failure, "strerror", None) or "the resolver failed").lower()
        raise NameUnresolved(f"{host} cannot be resolved: {why}") from failure
    if not texts:
        raise NameUnresolved(f"{host} cannot be resolved: no address")
    return texts


def _not_public(host: str, why: str) -> RequestFailed:
    return RequestFailed(
        f"{host} resolves to an address that is not public: {why}; to allow it, prefix its "
        "entry in [agents.endpoints] allowed with 'private'",
        code=FaultCode.NOT_ALLOWED,
    )


async def first_connected(url: Url, addresses: Sequence[Address]) -> trio.socket.SocketType:
    """Race `addresses`, and return the first connection. Happy Eyeballs, RFC 8305 §5."""
    connected: list[trio.socket.SocketType] = []
    errors = ["no address"]

    async def attempt(address: Address, failed: trio.Event) -> None:
        try:
            connected.append(await _connected(address, url.port))
        except (OSError, trio.TooSlowError) as failure:
            errors.append(_why(failure))
            failed.set()
        else:
            nursery.cancel_scope.cancel()

    if len(addresses) == 1:  # Skip the nursery, which costs more than the connection.
        try:
            return await _connected(addresses[0], url.port)
        except (OSError, trio.TooSlowError) as failure:
            raise RequestFailed(f"{url.host} port {url.port}: {_why(failure)}") from failure
    try:
        async with trio.open_nursery() as nursery:
            for address in addresses:
                nursery.start_soon(attempt, address, failed := trio.Event())
                with trio.move_on_after(NEXT_ADDRESS_S):
                    await failed.wait()
        if not connected:
            raise RequestFailed(f"{url.host} port {url.port}: {errors[-1]}")
        return connected.pop(0)
    finally:
        for loser in connected:
            loser.close()


def _why(failure: OSError | trio.TooSlowError) -> str:
    return cause_of(failure) if isinstance(failure, OSError) else "no connection in 10 s"


async def _connected(address: Address, port: int) -> trio.socket.SocketType:
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    connecting = trio.socket.socket(family, socket.SOCK_STREAM)
    try:
        with trio.fail_after(CONNECT_S):
            await connecting.connect((str(address), port))
    except BaseException:
        connecting.close()
        raise
    return connecting


def cause_of(failure: Exception) -> str:
    """Describe a connection failure without including any text from the server."""
    cause = failure if isinstance(failure, OSError) else failure.__cause__
    match cause:
        case ssl.SSLCertVerificationError():
            return f"certificate verification failed: {cause.verify_message}"
        case ssl.SSLError():
            return f"TLS failed: {cause.reason or 'no agreement'}"
        case OSError():
            return (cause.strerror or "the connection broke").lower()
        case _:
            return "the connection was closed"
