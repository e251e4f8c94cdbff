"""List the unknown nodes that want to connect, and accept or ignore them."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Literal

from akshi_mesh.api.operation import Operations
from akshi_mesh.api.options import ALLOW
from akshi_mesh.api.shapes import Done

if TYPE_CHECKING:
    from akshi_mesh.features.peers.service import PeersService


@dataclass(frozen=True, slots=True)
class PendingPeer:
    """An unknown node that has tried to connect. It has proven its key, and got no answer.

    Attributes:
        source: the IP address that it came from last, or ``through DID``.
        knocks: the number of its attempts, counted at most once in 10 minutes.
    """

    did: str
    source: str
    first_ms: int
    last_ms: int
    knocks: int
    state: Literal["pending", "ignored"]


@dataclass(frozen=True, slots=True)
class AcceptedPeer:
    """A node that is trusted now, with its rights here; it connects by itself."""

    did: str
    name: str | None
    allow: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class BrokerInfo:
    """A broker of this node; `why` and `hint` are empty if it works.

    Attributes:
        version: that of nats-server; empty without a connection.
        is_unsafe: anybody can end this version at a WebSocket port, or a port for leaf nodes.
    """

    url: str
    why: str
    hint: str
    version: str = ""
    is_unsafe: bool = False


operations = Operations("peers")


@operations.reads()
async def brokers(peers: "PeersService") -> list[BrokerInfo]:
    """List the brokers of this node, and what is wrong with them.

    Example: akshi-node peers brokers
    """
    return peers.brokers()


@operations.reads()
async def pending(peers: "PeersService") -> list[PendingPeer]:
    """List the unknown nodes that want to connect.

    The last one comes first, and the ignored ones follow.

    Example: akshi-node peers pending
    """
    return peers.pending()


@operations.changes()
async def accept(
    peers: "PeersService",
    who: Annotated[str, "The DID, or at least its last 10 characters."],
    *,
    name: Annotated[str | None, "Name for the node."] = None,
    allow: Annotated[Sequence[str], ALLOW] = (),
) -> AcceptedPeer:
    """Trust a node that wants to connect.

    Example: akshi-node peers accept 4GqeyvT7mK --name carol
    """
    return peers.accept(who, name=name, allow=allow)


@operations.changes()
async def ignore(peers: "PeersService", who: str) -> Done:
    """Hide a node that wants to connect, even if it tries again. You can still accept it.

    Example: akshi-node peers ignore 7bWcQ3hNz8
    """
    return {"note": f"ignored: {peers.ignore(who)}"}
