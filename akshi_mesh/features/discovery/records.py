"""Find a trusted peer that has moved, through mutual peers.

    bob ── record ──▶ carol ── record ──▶ alice
                        ▲────── tags ───────┘

Each node signs a record of its addresses and sends it to its trusted peers. It asks them for the
records of peers that it has no direct link to.

A query does not identify those peers. It has an opaque tag for each, which only that peer and the
querying node can compute. A node's record lists the tags of the nodes that it trusts. So a record
only reaches nodes that know its author and that the author trusts, and no one else learns who knows
whom.

A record only suggests addresses: whoever answers there must still prove the peer's key.

Spec: docs/spec/addresses.md.
"""

import hashlib
from collections import Counter, deque
from collections.abc import Callable, Collection, Iterator
from dataclasses import KW_ONLY, dataclass
from ipaddress import IPv4Address, IPv6Address, ip_address
from itertools import chain, filterfalse, islice
from typing import Annotated, ClassVar, Final, NamedTuple, Protocol

import structlog
import trio
from nacl.bindings import crypto_scalarmult

from akshi_mesh.context.trusted_nodes import TrustedNodes
from akshi_mesh.process.containment import contained
from akshi_mesh.transport.address import Address, AddressBook
from akshi_mesh.transport.wire import ADDRESS, BODY_BYTES_MAX
from identity import envelope
from identity.cbor import Length, Packed, Record
from identity.envelope import ADDRESS_LIFE_MS_MAX, SKEW_MS, Author, Kind
from identity.errors import IdentityError, Malformed
from identity.keys import Did, SigningKey, x25519_public
from identity.trust import TrustStore
from sandbox.pacing.ticks import wait_tick
from sync.errors import StorageUnavailable
from sync.storage.database import Database

log = structlog.get_logger()

TABLE: Final = """
CREATE TABLE IF NOT EXISTS address_records (
    author BLOB PRIMARY KEY,
    data BLOB NOT NULL
) STRICT, WITHOUT ROWID
"""
SOURCE: Final = "peers"  # the source label in the address book
ADDRESSES_MAX: Final = 4  # dialing each can take 5 s
TAG_BYTES: Final = 16
TAGS_MAX: Final = 256  # peers per record or query
HOST_LENGTH_MAX: Final = 45  # the longest IPv6 address
SEEN_MAX: Final = 2  # public addresses observed by peers: one per IP family
GAP_MS: Final = 10_000  # minimum interval between an author's records; others are ignored
RENEW_MS: Final = 24 * 3_600_000
POLL_S: Final = 10.0  # interval between checks for address changes
DIAL_PAUSE_S: Final = 30.0  # limits dials, because a record could point at a victim
WAITING_MAX: Final = 256  # messages for a peer whose link is full; then the oldest is dropped
_TAG: Final = b"akshi address"


@dataclass(frozen=True, slots=True)
class AddressRecord(Record):
    """The body of a signed message that lists the addresses at which its author can be reached.

    Attributes:
        readers: opaque IDs of the nodes to which other peers may forward this record.
    """

    BYTES_MAX: ClassVar = 8_192
    FORMAT: ClassVar = "envelope"

    addresses: Annotated[tuple[Address, ...], 1, Length(1, ADDRESSES_MAX)]
    readers: Annotated[tuple[bytes, ...], 2, Packed(TAG_BYTES), Length(0, TAGS_MAX)]

    def check(self) -> None:
        for address in self.addresses:
            if parse_ip(address.host) is None or not address.port:
                raise ValueError(f"expected an IP address and a port, not {address}")


@dataclass(frozen=True, slots=True)
class AddressMessage(Record):
    """A message in which peers exchange node addresses, if `[discovery] peers` is enabled.

    Attributes:
        record: a signed address record.
        wanted: opaque IDs of the peers whose records the sender wants, now and when they change.
        seen_at: the IP address from which the receiver has connected to the sender.
    """

    BYTES_MAX: ClassVar = BODY_BYTES_MAX

    record: Annotated[bytes | None, 1] = None
    wanted: Annotated[tuple[bytes, ...] | None, 2, Packed(TAG_BYTES), Length(0, TAGS_MAX)] = None
    seen_at: Annotated[str | None, 3, Length(1, HOST_LENGTH_MAX)] = None


class _Kept(NamedTuple):
    data: bytes
    issued_ms: int
    expires_ms: int
    record: AddressRecord


class LinksForRecords(Protocol):
    """The link manager methods that `AddressRecords` needs."""

    def is_neighbour(self, peer: bytes) -> bool: ...

    def host_of(self, peer: bytes) -> str | None: ...

    def probe(self) -> None: ...


@dataclass(eq=False, repr=False)
class AddressRecords:
    """The address records of this node and of its trusted peers.

    Attributes:
        is_on: the `[discovery] peers` setting. If False, no records are sent, stored or served.
        linked: a live view of the connected peers.
        send: queues a message for a peer; returns False if its link is full.
        reached_at: returns the addresses at which others reach this node.
        clock_s: returns the monotonic time that the address book uses.
    """

    database: Database
    _: KW_ONLY
    is_on: bool
    key: SigningKey
    author: Author
    network: str
    trust: TrustedNodes
    links: LinksForRecords
    linked: Collection[bytes]
    send: Callable[[bytes, int, bytes], bool]
    addresses: AddressBook
    reached_at: Callable[[], Collection[Address]]
    wall_ms: Callable[[], int]
    clock_s: Callable[[], float] = trio.current_time

    def __post_init__(self) -> None:
        self._me = self.key.public_key
        self._secret = self.key.x25519_secret()
        self._kept: dict[bytes, _Kept] = {}  # by author, including this node
        self._shared: dict[bytes, bytes] = {}  # the shared secret for each peer's tags
        self._asked: tuple[bytes, ...] = ()  # the tags that this node last requested
        self._wanted: dict[bytes, frozenset[bytes]] = {}  # the tags that each peer requested
        self._seen: dict[bytes, str] = {}  # this node's IP address as each peer sees it
        self._waiting: dict[bytes, deque[bytes]] = {}

    def restore(self) -> None:
        """Load the stored records and add their addresses to the address book."""
        for author, data in self.database.rows("SELECT author, data FROM address_records"):
            with contained("discovery.bug", exc_info=True):
                try:
                    self._kept[author] = self._open(data)
                except IdentityError:  # expired, or from another network
                    self._forget(author)
                else:
                    self._suggest(author)

    async def run(self) -> None:
        """Exchange address records until cancelled. Returns immediately if disabled."""
        self.restore()
        while self.is_on:
            for peer in {*self._readers(), *self._missed()} - self._shared.keys():
                self._secret_with(peer)  # takes 0.1 ms
                await trio.lowlevel.checkpoint()
            with contained("discovery.bug", exc_info=True):
                self.poll()
            await wait_tick(POLL_S)

    def poll(self) -> None:
        """Publish this node's addresses if they changed, and request unconnected peers'
        addresses.
        """
        self._renew()
        wanted = tuple(sorted(self._tag(peer, author=peer) for peer in self._missed()))
        if wanted != self._asked:
            self._asked = wanted
            for peer in self._present():
                self._send_or_queue(peer, AddressMessage(wanted=wanted))

    def changed(self, _before: TrustStore, after: TrustStore) -> None:
        """Delete the stored addresses of nodes that are missing from the new trust store,
        `after`.
        """
        for author in self._kept.keys() - {self._me}:
            if after.get(author) is None:
                del self._kept[author]
                self._forget(author)
                self.addresses.suggest(author, source=SOURCE)

    # --- links ------------------------------------------------------------------------------------

    def link_up(self, peer: bytes) -> None:
        """Start exchanging addresses with a newly connected peer.

        Send it this node's address record, the list of records that this node wants, and the peer's
        IP address as seen from here.
        """
        if not self.is_on or not self._trusts(peer):
            return
        own = self._kept.get(self._me)
        seen_at = _public(self.links.host_of(peer))
        record = own.data if own else None
        self._send_or_queue(peer, AddressMessage(record, self._asked, seen_at))

    def link_room(self, peer: bytes) -> None:
        """Send the messages that were queued while `peer`'s link was full."""
        waiting = self._waiting.get(peer, ())
        while waiting and self.send(peer, ADDRESS, waiting[0]):
            waiting.popleft()
        if not waiting:
            self._waiting.pop(peer, None)

    def link_down(self, peer: bytes) -> None:
        for of_links in (self._wanted, self._seen, self._waiting):
            of_links.pop(peer, None)

    def take(self, peer: bytes, body: bytes) -> None:
        """Handle an address exchange message from `peer`.

        Raises:
            IdentityError: the message or its address record is malformed, forged or expired.
        """
        if not self.is_on or not self._trusts(peer):
            return
        message = AddressMessage.decode(body)
        if message.seen_at is not None and _public(message.seen_at):
            self._seen[peer] = message.seen_at
        if message.wanted is not None:
            self._wanted[peer] = frozenset(message.wanted)
            for author in list(self._kept):
                self._pass_on(author, peer)
        if message.record is not None:
            self._take_record(peer, message.record)

    # --- records ----------------------------------------------------------------------------------

    def _take_record(self, giver: bytes, data: bytes) -> None:
        author = envelope.peek(data).author
        before = self._kept.get(author)
        if not self._trusts(author) or (before and before.data == data):
            return
        new = self._open(data)
        if before and not self._follows(new.issued_ms, before):
            return  # stale, or issued too soon after the last one
        if not all(self._may_dial(address, giver) for address in new.record.addresses):
            return
        self._keep(author, new)
        self._suggest(author)
        log.info("discovery.told", did=str(Did(author)), by=str(Did(giver)))
        for peer in list(self._wanted):
            self._pass_on(author, peer)

    def _follows(self, issued_ms: int, before: _Kept) -> bool:
        """Return whether an address record issued at `issued_ms` replaces the stored `before`.

        The new record must be at least GAP_MS newer. However, a stored record that is dated in the
        future came from a wrong clock, so any record replaces it.
        """
        is_ahead = before.issued_ms > self.wall_ms() + SKEW_MS
        return is_ahead or issued_ms >= before.issued_ms + GAP_MS

    def _may_dial(self, address: Address, giver: bytes) -> bool:
        """Return whether it is safe to dial `address`, which this node got from the peer
        `giver`.
        """
        ip = parse_ip(address.host)
        if ip is None or ip.is_loopback:  # only valid between nodes on one machine
            host = self.links.host_of(giver)
            there = parse_ip(host) if host else None
            return ip is not None and there is not None and there.is_loopback
        return not (ip.is_link_local or ip.is_multicast or ip.is_unspecified or ip.is_reserved)

    def _pass_on(self, author: bytes, peer: bytes) -> None:
        """Forward the addresses of node `author` to `peer`, if it asked and `author` allows it."""
        kept = self._kept[author]
        if author in (peer, self._me) or self._wanted[peer].isdisjoint(kept.record.readers):
            return
        if self._trusts(author) and kept.expires_ms > self.trust.now_ms():
            self._send_or_queue(peer, AddressMessage(kept.data))

    def _renew(self) -> None:
        """Sign and publish this node's address record if it has changed or is due for renewal."""
        addresses = self._own_addresses()
        if not addresses:
            return  # not listening, or currently offline
        readers = sorted(self._tag(peer, author=self._me) for peer in self._readers())
        record = AddressRecord(addresses, tuple(readers))
        now_ms = self.wall_ms()
        before = self._kept.get(self._me)
        if before:
            is_valid = now_ms < before.issued_ms + RENEW_MS
            if not self._follows(now_ms, before) or (before.record == record and is_valid):
                return
        until_ms = now_ms + ADDRESS_LIFE_MS_MAX
        _, data = self.author.seal(
            Kind.ADDRESS, record.encode(), issued_ms=now_ms, expires_ms=until_ms
        )
        self._keep(self._me, _Kept(data, now_ms, until_ms, record))
        if before and before.record.addresses != record.addresses:
            self.links.probe()  # links over the old address die silently
        for peer in self._present():
            self._send_or_queue(peer, AddressMessage(data))

    def _own_addresses(self) -> tuple[Address, ...]:
        """Return where this node listens, and the public addresses at which peers see it."""
        here = [address for address in self.reached_at() if parse_ip(address.host)]
        if here and not here[0].is_local:
            count = Counter(self._seen.values())
            seen = sorted(count, key=lambda host: (-count[host], host))[:SEEN_MAX]
            here += [Address(host, here[0].port) for host in seen]
        return tuple(dict.fromkeys(here))[:ADDRESSES_MAX]

    def _open(self, data: bytes) -> _Kept:
        opened = envelope.open_envelope(
            data,
            network=self.network,
            me=None,
            now_ms=self.wall_ms(),
            clock_high_ms=self.trust.now_ms(),
        )
        if opened.kind is not Kind.ADDRESS:
            raise Malformed("envelope", f"expected an address record, not kind {opened.kind.value}")
        assert opened.expires_ms is not None, "address envelopes always expire"
        record = AddressRecord.decode(opened.body)
        return _Kept(data, opened.issued_ms, opened.expires_ms, record)

    def _keep(self, author: bytes, new: _Kept) -> None:
        self._kept[author] = new
        try:
            with self.database.transaction():
                self.database.execute(
                    "INSERT OR REPLACE INTO address_records VALUES (?, ?)", (author, new.data)
                )
        except StorageUnavailable as error:  # the next record will be stored instead
            log.warning("store.trouble", why=str(error), hint=error.hint)

    def _forget(self, author: bytes) -> None:
        try:
            with self.database.transaction():
                self.database.execute("DELETE FROM address_records WHERE author = ?", (author,))
        except StorageUnavailable as error:  # `restore` retries the deletion
            log.warning("store.trouble", why=str(error), hint=error.hint)

    def _suggest(self, author: bytes) -> None:
        kept = self._kept[author]
        if self.is_on and author != self._me:
            life_s = (kept.expires_ms - self.trust.now_ms()) / 1_000
            self.addresses.suggest(
                author,
                *kept.record.addresses,
                source=SOURCE,
                until=self.clock_s() + life_s,
                pause_s=DIAL_PAUSE_S,
            )

    # --- peers ------------------------------------------------------------------------------------

    def _trusts(self, peer: bytes) -> bool:
        """Return whether `peer` has a valid entry in the trust file.

        A peer that only has temporary access through a signed grant does not count.
        """
        return self.trust.store.get(peer) is not None and self.trust.lookup(peer) is not None

    def _peers(self) -> Iterator[bytes]:
        """Yield trusted peers, starting with those that have a stored address record.

        The others come last because they may have been gone for a long time.
        """
        others = (
            entry.public_key for entry in self.trust.store if entry.public_key not in self._kept
        )
        keys = chain(sorted(self._kept), others)
        return (key for key in keys if key != self._me and self._trusts(key))

    def _readers(self) -> list[bytes]:
        return list(islice(self._peers(), TAGS_MAX))

    def _missed(self) -> list[bytes]:
        return list(islice(filterfalse(self.links.is_neighbour, self._peers()), TAGS_MAX))

    def _present(self) -> Iterator[bytes]:
        return filter(self._trusts, list(self.linked))

    def _send_or_queue(self, peer: bytes, message: AddressMessage) -> None:
        body = message.encode()
        waiting = self._waiting.get(peer)
        if waiting is None and self.send(peer, ADDRESS, body):
            return
        self._waiting.setdefault(peer, deque(maxlen=WAITING_MAX)).append(body)

    def _tag(self, peer: bytes, *, author: bytes) -> bytes:
        """Return an opaque ID for the address record of the node `author`.

        The ID is a keyed hash that only this node and `peer` can compute.
        """
        secret = self._secret_with(peer)
        return hashlib.blake2b(author, key=secret, digest_size=TAG_BYTES, person=_TAG).digest()

    def _secret_with(self, peer: bytes) -> bytes:
        if peer not in self._shared:
            self._shared[peer] = crypto_scalarmult(self._secret, x25519_public(peer))
        return self._shared[peer]


def parse_ip(host: str) -> IPv4Address | IPv6Address | None:
    """Parse `host` as an IP address, or return None for a hostname.

    Also returns None for an address with a zone, which is free text and meaningless on another
    machine.
    """
    if "%" in host:
        return None
    try:
        address = ip_address(host)
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address


def _public(host: str | None) -> str | None:
    """Return `host` if it is a globally routable IP address, otherwise None."""
    address = parse_ip(host) if host else None
    return str(address) if address is not None and address.is_global else None
