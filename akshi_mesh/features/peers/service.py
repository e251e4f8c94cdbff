"""Record unknown nodes that try to connect, until the owner accepts or ignores them.

Such a node has proven its key, but anyone can generate keys. So eviction works per source address:
when the table is full, the source with the most entries loses its entry with the fewest attempts,
oldest first. A legitimate node keeps retrying and stays listed, and a flood from one address only
evicts its own entries.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field
from functools import partial
from typing import Final

import structlog

from akshi_mesh.api.errors import BadRequest, NotFound
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.context.trusted_nodes import TrustedNodes
from akshi_mesh.features.peers.brokers import iroh_access, use_brokers
from akshi_mesh.features.peers.demand import link_for_tasks
from akshi_mesh.features.peers.operations import AcceptedPeer, BrokerInfo, PendingPeer, PingAnswer
from akshi_mesh.features.peers.ping import ping
from akshi_mesh.features.peers.server_version import is_unsafe
from akshi_mesh.process.machine_clock import wall_ms
from akshi_mesh.transport.broker_url import BrokerUrl
from akshi_mesh.transport.errors import BrokerLost
from akshi_mesh.transport.limits import site_of
from identity.keys import Did
from identity.trust import TrustStore
from sync.errors import StorageUnavailable
from sync.hook import Hook
from sync.storage.database import Database

log = structlog.get_logger()

TABLES: Final = (
    """
CREATE TABLE IF NOT EXISTS pending_peers (
    peer BLOB PRIMARY KEY,
    source TEXT NOT NULL,
    first_ms INTEGER NOT NULL,
    last_ms INTEGER NOT NULL,
    knocks INTEGER NOT NULL,
    is_ignored INTEGER NOT NULL DEFAULT 0
) STRICT, WITHOUT ROWID
""",
)
PENDING_MAX: Final = 64  # few enough for a user to review
OF_A_SOURCE_MAX: Final = 8  # one address can be a whole office behind NAT
IGNORED_MAX: Final = 256  # above this, the oldest can become pending again
SUFFIX_MIN: Final = 10  # DID characters; enough to make forging a matching key impractical
_COLUMNS: Final = "peer, source, first_ms, last_ms, knocks, is_ignored"
_Row = tuple[bytes, str, int, int, int, int]


@dataclass(eq=False, repr=False)
class PeersService:
    """Tracks unknown nodes that try to connect, so that the owner can accept or ignore them."""

    database: Database
    trust: TrustedNodes
    _: KW_ONLY
    wall_ms: Callable[[], int]
    broker_errors: Callable[[], Mapping[BrokerUrl, BrokerLost | None]] = dict
    broker_version: Callable[[BrokerUrl], str] = lambda _url: ""
    former_devices: Callable[[], Mapping[bytes, str]] = dict
    former_peers: Callable[[], Mapping[bytes, str]] = dict
    ping: Hook[[str], Awaitable[PingAnswer]] = field(default_factory=Hook)

    def brokers(self) -> list[BrokerInfo]:
        found = []
        for url, error in self.broker_errors().items():
            hint = (error and error.hint) or ""
            version = self.broker_version(url)
            found.append(BrokerInfo(str(url), str(error or ""), hint, version, is_unsafe(version)))
        return found

    def knocked(self, peer: bytes, source: str) -> None:
        """Record a connection attempt by an untrusted peer. The transport rate-limits calls.

        Nodes in the trust file are skipped: their trust expired or their key was revoked, which
        `peers accept` cannot fix. So are devices that were removed from the owner's group, so that
        the owner is never invited to accept a stolen one. Any other removed node counts as ignored.
        """
        if self.trust.store.is_on_file(peer) or peer in self.former_devices():
            return
        now_ms = self.wall_ms()
        try:
            with self.database.transaction():
                self.database.execute(
                    f"INSERT INTO pending_peers ({_COLUMNS}) VALUES (?1, ?2, ?3, ?3, 1, ?4)"  # noqa: S608 - trusted SQL
                    " ON CONFLICT (peer) DO UPDATE SET source = ?2, last_ms = ?3,"
                    " knocks = knocks + 1",
                    (peer, source, now_ms, peer in self.former_peers()),
                )
                self._make_room()
        except StorageUnavailable as error:  # the peer will try again
            log.warning("store.trouble", why=str(error), hint=error.hint)

    def changed(self, _before: TrustStore, after: TrustStore) -> None:
        """Remove pending peers that have since been trusted or revoked."""
        with suppress(StorageUnavailable):  # `_rows` leaves them out anyway
            for (peer,) in self.database.rows("SELECT peer FROM pending_peers"):
                if after.is_on_file(peer):
                    self._forget(peer)

    def pending(self) -> list[PendingPeer]:
        """Return the pending peers, newest first, and then the ignored ones."""
        return [
            PendingPeer(
                str(Did(peer)),
                source,
                first_ms,
                last_ms,
                knocks,
                "ignored" if is_ignored else "pending",
            )
            for peer, source, first_ms, last_ms, knocks, is_ignored in self._rows()
        ]

    @property
    def waiting(self) -> int:
        """The number of unknown nodes that tried to connect and are not yet accepted or ignored."""
        return sum(not is_ignored for *_, is_ignored in self._rows())

    def warnings(self) -> Iterator[str]:
        if count := self.waiting:
            nodes = "1 unknown node wants" if count == 1 else f"{count} unknown nodes want"
            yield f"{nodes} to connect: akshi-node peers pending"

    def accept(
        self, who: str, *, name: str | None, allow: Sequence[str], inherit: bool = False
    ) -> AcceptedPeer:
        """Trust a node that has tried to connect. `who` is its DID, or the end of its DID.

        Raises:
            NotFound: no pending node matches `who`.
            BadRequest: `who` is too short, or matches several nodes.
            IdentityError: the name is taken, or a permission is malformed; nothing was changed.
        """
        peer = self._find(who)
        if not inherit:
            self.trust.refuse_inherited_rules(name, str(Did(peer)))
        self.trust.add(str(Did(peer)), name=name, allow=allow)  # `changed` removes its row
        trusted = self.trust.store.get(peer)
        assert trusted is not None, "it was added"
        rights = tuple(sorted(map(str, trusted.rights)))
        return AcceptedPeer(str(Did(peer)), trusted.petname, rights)

    def ignore(self, who: str) -> str:
        """Hide a pending peer, even if it tries again, and return its DID. Raises like `accept`."""
        peer = self._find(who)
        with self.database.transaction():
            self.database.execute("UPDATE pending_peers SET is_ignored = 1 WHERE peer = ?", (peer,))
            self.database.execute(
                "DELETE FROM pending_peers WHERE is_ignored AND peer NOT IN (SELECT peer FROM"
                " pending_peers WHERE is_ignored ORDER BY last_ms DESC LIMIT ?)",
                (IGNORED_MAX,),
            )
        return str(Did(peer))

    def _find(self, who: str) -> bytes:
        if len(who) < SUFFIX_MIN:
            raise BadRequest(f"expected at least the last {SUFFIX_MIN} characters of the DID")
        found = [peer for peer, *_ in self._rows() if str(Did(peer)).endswith(who)]
        if not found:
            why = f"no unknown node {who[:64]!r} has tried to connect"
            raise NotFound(why, hint="akshi-node peers pending")
        if len(found) > 1:
            raise BadRequest(f"several DIDs end with {who!r}: give more characters")
        return found[0]

    def _rows(self) -> list[_Row]:
        rows: list[_Row] = self.database.rows(
            f"SELECT {_COLUMNS} FROM pending_peers ORDER BY is_ignored, last_ms DESC, peer"  # noqa: S608 - trusted SQL
        )
        return [row for row in rows if not self.trust.store.is_on_file(row[0])]

    def _make_room(self) -> None:
        rows = [row for row in self._rows() if not row[5]]
        sources = Counter(_bucket(source) for _, source, *_ in rows)
        ((largest, count),) = sources.most_common(1) or [("", 0)]
        if count > OF_A_SOURCE_MAX or len(rows) > PENDING_MAX:
            candidates = [row for row in rows if _bucket(row[1]) == largest]
            peer, *_ = min(candidates, key=lambda row: (row[4], row[3]))
            self._forget(peer)

    def _forget(self, peer: bytes) -> None:
        self.database.execute("DELETE FROM pending_peers WHERE peer = ?", (peer,))


def build(node: NodeContext) -> PeersService:
    service = PeersService(
        node.database,
        node.trust,
        wall_ms=wall_ms,
        broker_errors=node.links.brokers.errors,
        broker_version=node.links.brokers.version,
        former_devices=node.trust.former_devices,
        former_peers=node.trust.former_peers,
    )
    service.ping.fill(partial(ping, node))
    node.links.authenticator.on_stranger.fill(service.knocked)
    node.links.authenticator.former_devices.fill(node.trust.former_devices)
    # Listen after the core does, so that a removed peer loses its link first.
    node.starts.append(lambda: node.trust.listen(service.changed))
    node.warnings.append(service.warnings)
    node.links.brokers.iroh_access = iroh_access(node)
    use_brokers(node)
    link_for_tasks(node)
    return service


def _bucket(source: str) -> str:
    """Return the group of a connection attempt's `source`, for choosing a pending peer to evict.

    The group is the IPv4 address, the IPv6 /48 network, or the relay. It is "" for loopback.
    """
    return site_of(source) or ""
