"""A running link, with what `links.py` needs to know about its network path and its use."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from akshi_mesh.transport.address import Address
from akshi_mesh.transport.base import Connection
from akshi_mesh.transport.iroh_relay import IrohStream
from akshi_mesh.transport.link import Link
from akshi_mesh.transport.relay import WIDE_BYTES_MAX, RelayStream
from akshi_mesh.transport.wire import ADDRESS, HELLO, SYNC

# How many links through NATS brokers may be wide. nats-server drops a client with 64 MB pending.
WIDE_AT_BROKERS_MAX: Final = 4
MAINTENANCE_TYPES: Final = frozenset({HELLO, SYNC, ADDRESS})  # these never trigger a dial

_DIGEST_BYTES_MAX: Final = 64  # an idle link only carries journal digests, up to this size


@dataclass(slots=True, eq=False)
class LiveLink:
    """A link that runs over `connection`: directly, through a peer, or through a broker.

    A *circuit* is a connection that a peer relays. A link or circuit is *wide* if it has the larger
    flow control window; see `widen`. Times are on trio's clock.
    """

    connection: Connection
    link: Link
    dialled_by_us: bool
    upgrade_at: float  # the next attempt to replace this link, if it is not direct
    used_at: float  # time of the last message other than maintenance traffic
    is_wide_at_broker: bool = False

    @property
    def peer(self) -> bytes:
        return self.connection.peer

    @property
    def via(self) -> bytes | None:
        """The peer that relays the link, if any."""
        stream = self.connection.stream
        return stream.via if isinstance(stream, RelayStream) else None

    @property
    def is_direct(self) -> bool:
        return self.connection.is_direct

    @property
    def is_direct_over_iroh(self) -> bool:
        stream = self.connection.stream
        return isinstance(stream, IrohStream) and stream.is_direct

    @property
    def host(self) -> str | None:
        """The host at the other end, or None unless the connection is direct."""
        if not self.is_direct:
            return None
        address = self.connection.address  # an incoming connection's address has no port
        return Address.parse(address).host if self.dialled_by_us else address

    def widen(self, all_links: Iterable[LiveLink]) -> None:
        """Enlarge the flow control window for journal sync, if the network path can buffer it."""
        stream = self.connection.stream
        if isinstance(stream, RelayStream):
            stream.unread_bytes_max = WIDE_BYTES_MAX
            self.link.widen()
        elif self.is_direct or isinstance(stream, IrohStream):
            self.link.widen()
        # Any other link runs through a NATS broker, which has to buffer the data in flight.
        elif sum(other.is_wide_at_broker for other in all_links) < WIDE_AT_BROKERS_MAX:
            self.is_wide_at_broker = True
            self.link.widen()


def is_activity(message_type: int, body: bytes) -> bool:
    """Return whether a message counts as activity, which keeps an on-demand link open."""
    if message_type == SYNC:
        return len(body) > _DIGEST_BYTES_MAX
    return message_type not in MAINTENANCE_TYPES
