"""Try the link to a peer, and accept or ignore the unknown nodes that want to connect."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Final, Literal

from akshi_mesh.api.operation import Operations
from akshi_mesh.api.options import ALLOW, INHERIT
from akshi_mesh.api.shapes import Done

if TYPE_CHECKING:
    from akshi_mesh.features.peers.service import PeersService


@dataclass(frozen=True, slots=True)
class PendingPeer:
    """An untrusted node that tried to connect, and that the owner can accept or ignore.

    The node proved that it owns its key. This node did not respond to it.

    Attributes:
        source: its latest IP address, or ``through DID`` for a relayed attempt.
        knocks: the number of its connection attempts, counted at most once every 10 minutes.
    """

    did: str
    source: str
    first_ms: int
    last_ms: int
    knocks: int
    state: Literal["pending", "ignored"]


@dataclass(frozen=True, slots=True)
class AcceptedPeer:
    """A newly trusted node and its permissions. It will reconnect automatically."""

    did: str
    name: str | None
    allow: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class BrokerInfo:
    """The status of a configured broker.

    Attributes:
        why: the connection error; empty if the broker works.
        hint: a suggested fix for that error, or empty.
        version: the nats-server version; empty if not connected.
        is_unsafe: whether anyone can crash this version through its WebSocket or leaf node port.
    """

    url: str
    why: str
    hint: str
    version: str = ""
    is_unsafe: bool = False


@dataclass(frozen=True, slots=True)
class PingAnswer:
    """A peer's response to a ping.

    Attributes:
        path: `directly` with the address, or `through` a peer, broker or relay.
        why: why work does not get through although the peer responds, or empty.
        hint: a suggested fix for that, or empty.
    """

    did: str
    name: str
    round_trip_ms: float
    path: str
    why: str
    hint: str


PING_S: Final = 20.0  # enough to try two silent addresses and a relay
operations = Operations("peers")


@operations.changes(timeout_s=PING_S + 10)
async def ping(peers: PeersService, name: Annotated[str, "The peer's name or DID."]) -> PingAnswer:
    """Try the link to a peer.

    Shows its round-trip time and path, or why it fails.

    Example: akshi-node peers ping bob
    """
    return await peers.ping(name)


@operations.reads()
async def brokers(peers: PeersService) -> list[BrokerInfo]:
    """List this node's brokers and any connection problems.

    Example: akshi-node peers brokers
    """
    return peers.brokers()


@operations.reads()
async def pending(peers: PeersService) -> list[PendingPeer]:
    """List the unknown nodes that want to connect.

    The most recent comes first, and ignored nodes come last.

    Example: akshi-node peers pending
    """
    return peers.pending()


@operations.changes()
async def accept(
    peers: PeersService,
    who: Annotated[str, "The DID, or at least its last 10 characters."],
    *,
    name: Annotated[str | None, "Name for the node."] = None,
    allow: Annotated[Sequence[str], ALLOW] = (),
    inherit: Annotated[bool, INHERIT] = False,
) -> AcceptedPeer:
    """Trust a node that wants to connect.

    Example: akshi-node peers accept 4GqeyvT7mK --name carol
    """
    return peers.accept(who, name=name, allow=allow, inherit=inherit)


@operations.changes()
async def ignore(peers: PeersService, who: str) -> Done:
    """Hide a node that wants to connect, even if it tries again. You can still accept it.

    Example: akshi-node peers ignore 7bWcQ3hNz8
    """
    return {"note": f"ignored: {peers.ignore(who)}"}
