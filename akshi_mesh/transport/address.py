"""Parse addresses of nodes: URLs whose scheme names the transport, alone or after a DID.

tcp://127.0.0.1:4820   stored and shown as 127.0.0.1:4820
[2001:db8::7]:4820     node.example.org:4820
:4820                  only to listen: all addresses of IPv4 and IPv6
did:key:z6Mk…          did:key:z6Mk…@127.0.0.1:4820

The `AddressBook` collects the known addresses of peers.
"""

import math
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Final, NamedTuple, Self

from akshi_mesh.transport.errors import MalformedAddress
from identity.errors import Malformed
from identity.keys import Did
from sandbox.formats.plain_text import truncate

HOST_LENGTH_MAX: Final = 253  # the longest DNS name
TCP: Final = "tcp"
# The registry of transports. Each is a module in this package that defines `TRANSPORT`.
SCHEMES: Final = (TCP,)
PEERS_MAX: Final = 1_024  # limit on discovered peers in the address book
DIALLED_MAX: Final = 4_096  # addresses whose last dial is remembered
_NAME: Final = re.compile(r"[A-Za-z0-9]([A-Za-z0-9._-]*[A-Za-z0-9])?")
_IPV6: Final = re.compile(r"[0-9A-Fa-f.]*:[0-9A-Fa-f:.]*(%[A-Za-z0-9_.-]+)?")
_PRIVATE_NAMES: Final = (".local", ".lan", ".internal", ".home.arpa")
_PORT: Final = re.compile(r"0|[1-9][0-9]{0,4}")


@dataclass(frozen=True, slots=True, order=True)
class Address:
    """A host and a port. Port 0 means that the system chooses a free port to listen on.

    >>> str(Address.parse("tcp://[::1]:4820"))
    '[::1]:4820'
    """

    host: str
    port: int
    scheme: str = TCP

    def __post_init__(self) -> None:
        if len(self.host) > HOST_LENGTH_MAX:
            raise MalformedAddress(truncate(self.host, 40), why="the host is too long")
        if not (_NAME.fullmatch(self.host) or _IPV6.fullmatch(self.host)):
            raise MalformedAddress(str(self), why="expected host:port")
        if not 0 <= self.port <= 0xFFFF:
            raise MalformedAddress(str(self), why="a port is at most 65535")

    @classmethod
    def parse(cls, text: str) -> Self:
        scheme, has_scheme, place = text.rpartition("://")
        host, separator, port = place.rpartition(":")
        if has_scheme and scheme not in SCHEMES:
            raise MalformedAddress(text, why="expected host:port, without http:// or the like")
        if not separator or not _PORT.fullmatch(port):
            raise MalformedAddress(text, why="expected host:port")
        if ":" in host:
            if not (host.startswith("[") and host.endswith("]")):
                raise MalformedAddress(text, why="write an IPv6 host in brackets")
            host = host[1:-1]
            if ":" not in host:
                raise MalformedAddress(text, why="only write an IPv6 host in brackets")
        return cls(host, int(port), scheme or TCP)

    @property
    def is_local(self) -> bool:
        """Whether this is a loopback address."""
        return self.host.startswith("127.") or self.host in ("::1", "localhost")

    @property
    def is_private(self) -> bool:
        """Whether the address is known to be unreachable from the Internet."""
        try:
            return not ip_address(self.host).is_global
        except ValueError:
            return "." not in self.host or self.host.endswith(_PRIVATE_NAMES)

    def __str__(self) -> str:
        place = f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"
        return place if self.scheme == TCP else f"{self.scheme}://{place}"


class WildcardAddress(Address):
    """A listen-only address: one port on all IPv4 and IPv6 interfaces.

    >>> str(WildcardAddress.parse(":4820"))
    ':4820'
    """

    __slots__ = ()

    def __post_init__(self) -> None:
        if self.host or not 0 <= self.port <= 0xFFFF:
            raise MalformedAddress(str(self), why="a port is at most 65535")


def parse_listening(text: str) -> Address:
    """Parse a listen address: ``HOST:PORT``, or ``:PORT`` for all interfaces."""
    is_port = text.startswith(":") and text.count(":") == 1
    return WildcardAddress.parse(text) if is_port else Address.parse(text)


@dataclass(frozen=True, slots=True, order=True)
class PeerAddress:
    """A peer's DID and optional network address, written as ``DID[@HOST:PORT]``."""

    peer: Did
    address: Address | None = None

    @classmethod
    def parse(cls, text: str) -> Self:
        did, separator, address = text.partition("@")
        try:
            peer = Did.parse(did)
        except Malformed as failure:
            raise MalformedAddress(text, why=failure.why) from failure
        return cls(peer, Address.parse(address) if separator else None)

    def __str__(self) -> str:
        return f"{self.peer}@{self.address}" if self.address else str(self.peer)


class _Suggestion(NamedTuple):
    addresses: tuple[Address, ...]
    until: float
    pause_s: float


_NOTHING: Final = _Suggestion((), math.inf, 0.0)


class AddressBook:
    """The known network addresses of peers, from the configuration, the operator and discovery.

    For each peer, the book keeps the addresses that each source reported last, and the most
    recently reported are tried first. Being listed here does not make a peer trusted.
    """

    def __init__(self) -> None:
        self._found: dict[bytes, dict[str, _Suggestion]] = {}  # by peer, then source
        self._ends: dict[bytes, float] = {}  # expiry, for peers with no permanent address
        self._dialled: dict[Address, float] = {}  # last dial of each rate-limited address
        self._listeners: list[Callable[[bytes], None]] = []

    def listen(self, changed: Callable[[bytes], None]) -> None:
        """Call `changed` with a peer each time that its addresses change."""
        self._listeners.append(changed)

    def suggest(
        self,
        peer: bytes,
        *addresses: Address | None,
        source: str,
        until: float = math.inf,
        pause_s: float = 0.0,
    ) -> None:
        """Replace the addresses of `peer` that came from `source`. None values are ignored.

        The addresses expire at `until`, on trio's clock. Each is dialed at most once every
        `pause_s` seconds, even if it is listed for several peers.
        """
        found = self._found.setdefault(peer, {})
        known = found.pop(source, _NOTHING)
        new = _Suggestion(tuple(filter(None, addresses)), until, pause_s)
        if new.addresses:
            found[source] = new
        elif not found:
            del self._found[peer]
        self._make_room(peer)
        if new.addresses != known.addresses or (new.addresses and until != known.until):
            for changed in self._listeners:
                changed(peer)

    def addresses(self, peer: bytes, now: float) -> tuple[Address, ...]:
        """Return the distinct addresses of `peer` that have not expired at `now`."""
        return tuple(dict.fromkeys(address for _, address in self._valid(peer, now)))

    def to_dial(self, peer: bytes, now: float) -> tuple[Address, ...]:
        """Return the addresses at which `peer` may be dialed now, and record the attempt.

        A rate-limited address is omitted if it was dialed too recently.
        """
        due = dict[Address, None]()
        for suggestion, address in self._valid(peer, now):
            if suggestion.pause_s and address not in due:
                if now - self._dialled.get(address, -math.inf) < suggestion.pause_s:
                    continue
                self._dialled.pop(address, None)
                self._dialled[address] = now
                if len(self._dialled) > DIALLED_MAX:
                    del self._dialled[next(iter(self._dialled))]
            due[address] = None
        return tuple(due)

    def clear_rate_limits(self, peer: bytes) -> None:
        """Lift the rate limit pauses on `peer`'s addresses, for a dial that the owner requested."""
        for suggestion in self._found.get(peer, {}).values():
            for address in suggestion.addresses:
                self._dialled.pop(address, None)

    def sources_of(self, peer: bytes, address: str) -> set[str]:
        """Return where this `address` of `peer` came from, such as configuration or discovery."""
        found = self._found.get(peer, {}).items()
        return {source for source, entry in found if address in map(str, entry.addresses)}

    def _valid(self, peer: bytes, now: float) -> Iterator[tuple[_Suggestion, Address]]:
        for suggestion in reversed(self._found.get(peer, {}).values()):
            if now < suggestion.until:
                for address in suggestion.addresses:
                    yield suggestion, address

    def _make_room(self, peer: bytes) -> None:
        """Record when `peer`'s addresses expire, and keep the address book within PEERS_MAX.

        If it is too large, the peer whose addresses expire first is removed.
        """
        self._ends[peer] = max(
            (entry.until for entry in self._found.get(peer, {}).values()), default=math.inf
        )
        if self._ends[peer] == math.inf:  # addresses set by the owner are never evicted
            del self._ends[peer]
        if len(self._ends) > PEERS_MAX:
            first = min(self._ends, key=self._ends.__getitem__)
            del self._ends[first], self._found[first]
