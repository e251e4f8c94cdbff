"""Address records reach only nodes that their author trusts and that know the author."""

import secrets
from collections import deque
from dataclasses import replace
from functools import partial
from typing import Any

import pytest
import structlog
import trio.testing
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from akshi_mesh.features.discovery.records import (
    ADDRESSES_MAX,
    DIAL_PAUSE_S,
    GAP_MS,
    POLL_S,
    TABLE,
    TAGS_MAX,
    WAITING_MAX,
    AddressMessage,
    AddressRecord,
    AddressRecords,
)
from akshi_mesh.transport.address import Address, AddressBook
from akshi_mesh.transport.wire import ADDRESS
from identity import cbor
from identity.envelope import ADDRESS_LIFE_MS_MAX, SKEW_MS, Author, Kind, open_envelope, seal
from identity.errors import BadSignature, Expired, FromTheFuture, IdentityError, Malformed
from identity.keys import SigningKey
from identity.trust import Trusted, TrustStore
from sync.storage.database import MEMORY, Database
from tests.raising import expect_format, raises_malformed, suppress_malformed
from tests.vectors.load import vectors

pytestmark = pytest.mark.slow("long")

NOW_MS = 1_800_000_000_000
NETWORK = "akshi"


class World:
    """Nodes that share a clock, and the messages in transit between them."""

    def __init__(self, count: int) -> None:
        self.now_ms = NOW_MS
        self.links: set[frozenset[bytes]] = set()
        self.under_way: deque[tuple[bytes, bytes, bytes]] = deque()
        self.refused: list[IdentityError] = []
        self.sites = [Site(self, number) for number in range(1, count + 1)]
        self.of = {site.me: site for site in self.sites}

    def link(self, one: Site, other: Site) -> None:
        """Open a link between two nodes that trust each other."""
        if frozenset((one.me, other.me)) not in self.links:
            self.links.add(frozenset((one.me, other.me)))
            for site, peer in ((one, other), (other, one)):
                site.linked.add(peer.me)
                site.records.link_up(peer.me)

    def unlink(self, one: Site, other: Site) -> None:
        if frozenset((one.me, other.me)) in self.links:
            self.links.remove(frozenset((one.me, other.me)))
            ends = {one.me, other.me}
            self.under_way = deque(way for way in self.under_way if {way[0], way[1]} != ends)
            for site, peer in ((one, other), (other, one)):
                site.linked.discard(peer.me)
                site.records.link_down(peer.me)

    def deliver(self) -> None:
        while self.under_way:
            sender, receiver, body = self.under_way.popleft()
            try:
                self.of[receiver].records.take(sender, body)
            except IdentityError as refusal:
                self.refused.append(refusal)

    def settle(self) -> None:
        """Poll each node twice: the second poll sends what the first one found."""
        for _ in range(2):
            self.now_ms += GAP_MS
            for site in self.sites:
                site.records.poll()
            self.deliver()


class Site:
    """One node; it is its own `TrustForRecords` and `LinksForRecords`."""

    def __init__(self, world: World, number: int) -> None:
        self.world = world
        self.key = SigningKey.from_seed(bytes([number]) * 32)
        self.me = self.key.public_key
        self.address = Address(f"10.0.0.{number}", 4820)
        self.hosts: dict[bytes, str] = {}
        self.store = TrustStore()
        self.linked: set[bytes] = set()
        self.is_full = False
        self.has_network = True
        self.proofs = 0
        self.database = Database.open(MEMORY, schemas=(TABLE,))
        self.start()

    def start(self, *, is_on: bool = True) -> None:
        """Restart the node with the same database."""
        self.book = AddressBook()
        self.records = AddressRecords(
            self.database,
            is_on=is_on,
            key=self.key,
            author=Author(self.key, network=NETWORK, nonce=partial(secrets.token_bytes, 16)),
            network=NETWORK,
            trust=self,
            links=self,
            linked=self.linked,
            send=self.send,
            addresses=self.book,
            reached_at=lambda: (self.address,) if self.has_network else (),
            wall_ms=self.now_ms,
            clock_s=lambda: self.world.now_ms / 1_000,
        )
        self.records.restore()

    def send(self, peer: bytes, message_type: int, body: bytes) -> bool:
        assert message_type == ADDRESS
        assert peer in self.linked
        if not self.is_full:
            self.world.under_way.append((self.me, peer, body))
        return not self.is_full

    def lookup(self, public_key: bytes) -> Trusted | None:
        return self.store.lookup(public_key, self.now_ms())

    def now_ms(self) -> int:
        return self.world.now_ms

    def is_neighbour(self, peer: bytes) -> bool:
        return peer in self.linked

    def host_of(self, peer: bytes) -> str | None:
        return self.hosts.get(peer, "192.0.2.1") if peer in self.linked else None

    def probe(self) -> None:
        self.proofs += 1

    def trust(self, *others: Site) -> None:
        for other in others:
            self.store = self.store.add(other.me)

    def distrust(self, other: Site) -> None:
        before, self.store = self.store, self.store.remove(other.me)
        self.records.changed(before, self.store)

    def knows(self, other: Site) -> tuple[Address, ...]:
        """Return the addresses that this node has for `other`."""
        return self.book.addresses(other.me, self.world.now_ms / 1_000)

    def sealed(self, *addresses: str, issued_ms: int | None = None, **changed: Any) -> bytes:
        """Return a record signed by this node, with arbitrary content."""
        issued_ms = self.now_ms() if issued_ms is None else issued_ms
        fields = {
            "kind": Kind.ADDRESS,
            "body": AddressRecord(tuple(map(Address.parse, addresses)), ()).encode(),
            "network": NETWORK,
            "nonce": secrets.token_bytes(16),
            "issued_ms": issued_ms,
            "expires_ms": issued_ms + ADDRESS_LIFE_MS_MAX,
        }
        return seal(self.key, **{**fields, **changed})[1]


def three() -> tuple[World, Site, Site, Site]:
    """Return alice, bob and carol, who trust each other; carol is linked to both."""
    world = World(3)
    alice, bob, carol = world.sites
    for site in world.sites:
        site.trust(*(other for other in world.sites if other is not site))
    world.link(alice, carol)
    world.link(bob, carol)
    world.settle()
    return world, alice, bob, carol


def test_peer_that_has_moved_is_found_through_a_common_peer() -> None:
    world, alice, bob, _ = three()
    assert alice.knows(bob) == (bob.address,)
    bob.address = Address("10.9.9.9", 4821)
    world.settle()
    assert alice.knows(bob) == (bob.address,)
    assert world.refused == []
    assert [site.proofs for site in world.sites] == [0, 1, 0], "links of the old address are dead"


def test_machine_without_a_network_keeps_its_last_record() -> None:
    """Otherwise, it would announce that it is unreachable as soon as it reconnects."""
    world, alice, bob, _ = three()
    bob.has_network = False
    world.settle()
    assert alice.knows(bob) == (bob.address,)
    assert bob.proofs == 0


def test_stored_record_survives_restart_until_it_expires() -> None:
    world, alice, bob, _ = three()
    world.unlink(*world.sites[::2])
    alice.start()
    assert alice.knows(bob) == (bob.address,)
    world.now_ms += ADDRESS_LIFE_MS_MAX
    assert alice.knows(bob) == ()
    alice.start()
    assert alice.database.value("SELECT count(*) FROM address_records") == 0, "it has expired"


@pytest.mark.parametrize("who", [0, 1])
def test_record_is_relayed_only_under_mutual_trust(who: int) -> None:
    """Carol passes nothing on if bob does not trust alice, or if alice does not know bob."""
    world = World(3)
    alice, bob, carol = world.sites
    for truster, other in ((alice, carol), (carol, alice), (bob, carol), (carol, bob)):
        truster.trust(other)
    (alice, bob)[who].trust((bob, alice)[who])
    world.link(alice, carol)
    world.link(bob, carol)
    world.settle()
    assert alice.records._kept.keys() == {alice.me, carol.me}
    assert bob.records._kept.keys() == {bob.me, carol.me}


def test_node_with_discovery_off_sends_and_stores_nothing() -> None:
    world, alice, bob, carol = three()
    world.unlink(alice, carol)
    carol.start(is_on=False)
    world.link(alice, carol)
    assert [receiver for _, receiver, _ in world.under_way] == [carol.me]
    world.deliver()
    assert carol.records._wanted == {}
    assert carol.knows(bob) == ()


def test_removed_peer_gets_no_new_record_and_its_own_is_deleted() -> None:
    world, alice, bob, carol = three()
    bob.distrust(alice)
    bob.address = Address("10.9.9.9", 4821)
    world.settle()
    assert alice.knows(bob) == (Address("10.0.0.2", 4820),)
    assert bob.knows(alice) == ()
    assert bob.me not in bob.book._found
    stored = bob.database.rows("SELECT author FROM address_records")
    assert {author for (author,) in stored} == {bob.me, carol.me}


def test_record_of_untrusted_node_is_not_stored() -> None:
    """A peer forwards a record that was not requested."""
    world, alice, bob, carol = three()
    stranger = Site(world, 9)
    alice.records.take(carol.me, AddressMessage(stranger.sealed("10.0.0.9:4820")).encode())
    assert alice.records._kept.keys() == {alice.me, bob.me, carol.me}


def test_record_is_not_relayed_after_it_or_trust_expires() -> None:
    world, alice, bob, carol = three()
    for ended in ("trust", "record"):
        world.unlink(alice, carol)
        world.now_ms += ADDRESS_LIFE_MS_MAX if ended == "record" else GAP_MS
        until_ms = world.now_ms if ended == "trust" else None
        carol.store = carol.store.remove(bob.me).add(bob.me, until_ms=until_ms)
        alice.records._kept.pop(bob.me, None)
        world.link(alice, carol)
        world.deliver()
        assert bob.me not in alice.records._kept
        assert world.refused == []


def test_replayed_older_record_is_ignored() -> None:
    """A hostile peer replays an earlier record."""
    world, alice, bob, carol = three()
    old = carol.records._kept[bob.me].data
    bob.address = Address("10.9.9.9", 4821)
    world.settle()
    alice.records.take(carol.me, AddressMessage(old).encode())
    assert alice.knows(bob) == (bob.address,)


def test_records_from_one_author_are_rate_limited() -> None:
    """This bounds the messages that one author causes, and the addresses that it can announce."""
    world, alice, bob, _ = three()
    taken = set()
    for number in range(200):
        world.now_ms += GAP_MS // 10
        data = bob.sealed(f"10.1.{number}.1:1")
        alice.records.take(bob.me, AddressMessage(data).encode())
        taken.add(alice.knows(bob))
    assert len(taken) == 20, "one for every ten"


LOOPBACK = ("127.0.0.1:22", "[::1]:22", "[::ffff:127.0.0.1]:22")
NOT_A_MACHINE = ("224.0.0.1:80", "0.0.0.0:80", "255.255.255.255:80")


@pytest.mark.parametrize(
    "address", [*LOOPBACK, *NOT_A_MACHINE, "169.254.169.254:80", "[fe80::1]:80"]
)
def test_remote_record_with_loopback_or_special_address_is_ignored(address: str) -> None:
    """This includes link-local addresses, where services often need no password."""
    world, alice, bob, carol = three()
    world.now_ms += GAP_MS
    before = alice.knows(bob)
    data = bob.sealed("10.0.0.7:4820", address)
    alice.records.take(carol.me, AddressMessage(data).encode())
    assert alice.knows(bob) == before


def test_loopback_address_is_accepted_from_peer_on_same_machine() -> None:
    world, alice, bob, carol = three()
    world.now_ms += GAP_MS
    alice.hosts[carol.me] = "127.0.0.1"
    alice.records.take(carol.me, AddressMessage(bob.sealed("127.0.0.1:4821")).encode())
    assert alice.knows(bob) == (Address("127.0.0.1", 4821),)


def test_dials_to_address_are_rate_limited_across_peers() -> None:
    world, alice, *others = three()
    world.now_ms += GAP_MS
    for other in others:
        data = other.sealed("198.51.100.1:443")
        alice.records.take(other.me, AddressMessage(data).encode())
    now_s = world.now_ms // 1_000
    seconds = range(now_s, now_s + 300)
    dials = sum(len(alice.book.to_dial(other.me, now)) for now in seconds for other in others)
    assert dials == 300 / DIAL_PAUSE_S


@pytest.mark.parametrize(
    ("changed", "error"),
    [
        ({"network": "other"}, BadSignature),
        ({"issued_ms": NOW_MS - 2, "expires_ms": NOW_MS - 1}, Expired),
        ({"issued_ms": NOW_MS + 2 * SKEW_MS}, FromTheFuture),
        ({"kind": Kind.ATTESTATION}, Malformed),
        ({"body": b"\xa0"}, Malformed),
    ],
)
def test_invalid_record_is_rejected_without_blocking_later_ones(
    changed: dict[str, Any], error: type[IdentityError]
) -> None:
    world, alice, bob, carol = three()
    with pytest.raises(error) as refused:
        alice.records.take(carol.me, AddressMessage(bob.sealed("10.0.0.7:1", **changed)).encode())
    expect_format(refused.value, "envelope")
    bob.address = Address("10.9.9.9", 4821)
    world.settle()
    assert alice.knows(bob) == (bob.address,)


def test_new_records_are_accepted_after_fast_clocks_are_corrected() -> None:
    """All clocks were a year ahead, and are then corrected."""
    world, alice, bob, _ = three()
    world.now_ms -= 365 * 24 * 3_600_000
    bob.address = Address("10.9.9.9", 4821)
    world.settle()
    assert alice.knows(bob)[0] == bob.address


def test_record_includes_public_address_observed_by_peers() -> None:
    """A cloud machine listens on a private address behind its provider's NAT."""
    world, _, bob, carol = three()
    for host in ("8.8.8.8", "192.168.1.1", "127.0.0.1"):
        world.unlink(bob, carol)
        carol.hosts[bob.me] = host
        world.link(bob, carol)
        world.settle()
        seen = (Address(host, bob.address.port),) if host == "8.8.8.8" else ()
        assert carol.knows(bob) == (bob.address, *seen)


@pytest.mark.parametrize("zone", ["a..b", "a b", "eth0"])
def test_ipv6_address_with_zone_is_rejected(zone: str) -> None:
    """A zone is free text. Bob would sign it for alice, who may not trust its source."""
    world, alice, bob, carol = three()
    bob.records.take(carol.me, AddressMessage(seen_at=f"2600::1%{zone}").encode())
    world.settle()
    assert alice.knows(bob) == (bob.address,)
    body = cbor.dumps({1: [f"[2600::1%{zone}]:4820"], 2: b""})
    with raises_malformed("envelope"):
        alice.records.take(carol.me, AddressMessage(carol.sealed("10.0.0.7:1", body=body)).encode())


def test_records_queue_while_link_is_full() -> None:
    world, alice, bob, carol = three()
    carol.is_full = True
    for number in range(WAITING_MAX + 10):
        bob.address = Address("10.9.9.9", 5000 + number)
        world.settle()
    assert len(carol.records._waiting[alice.me]) <= WAITING_MAX
    carol.is_full = False
    carol.records.link_room(alice.me)
    world.deliver()
    assert alice.knows(bob) == (bob.address,)
    assert carol.records._waiting == {}


def test_reader_list_is_capped_for_node_with_many_peers() -> None:
    world = World(1)
    (site,) = world.sites
    for number in range(TAGS_MAX + 1):
        site.store = site.store.add(SigningKey.from_seed(number.to_bytes(32)).public_key)
    site.records.poll()
    assert len(site.records._kept[site.me].record.readers) == TAGS_MAX


@given(st.binary(max_size=300))
def test_record_decoder_round_trips_or_rejects_arbitrary_bytes(data: bytes) -> None:
    for record, what in ((AddressRecord, "envelope"), (AddressMessage, "cbor")):
        with suppress_malformed(what):
            assert record.decode(data).encode() == data


hosts = st.ip_addresses().map(str) | st.sampled_from(["node.example.org", "::ffff:1.2.3.4"])


@given(st.lists(st.tuples(hosts, st.integers(0, 0xFFFF)), min_size=1, max_size=ADDRESSES_MAX))
def test_record_accepts_only_ip_addresses_with_port(places: list[tuple[str, int]]) -> None:
    """A host name would let the author make this node query any DNS server."""
    record = AddressRecord(tuple(Address(host, port) for host, port in places), (b"t" * 16,))
    is_good = all(port and host != "node.example.org" for host, port in places)
    if is_good:
        assert AddressRecord.decode(record.encode()) == record
    else:
        with raises_malformed("envelope"):
            AddressRecord.decode(record.encode())


def test_spec_vectors_match_encoded_records() -> None:
    """The example in docs/spec/addresses.md."""
    ours = vectors("addresses")
    bob, alice = (SigningKey.from_seed(bytes.fromhex(ours[f"{who}_seed"])) for who in "ba")
    world = World(2)
    for site, key, other in ((world.sites[0], bob, alice), (world.sites[1], alice, bob)):
        site.key, site.me = key, key.public_key
        site.start()
        tag = site.records._tag(other.public_key, author=bob.public_key)
        assert tag.hex() == ours["tag"]
    record = bytes.fromhex(ours["record"])
    opened = open_envelope(record, network=NETWORK, me=None, now_ms=ours["now_ms"])
    assert opened.author == bob.public_key
    body = AddressRecord((Address("192.0.2.7", 4820),), (bytes.fromhex(ours["tag"]),))
    assert AddressRecord.decode(opened.body) == body
    assert AddressMessage(record).encode().hex() == ours["given"]
    assert AddressMessage(wanted=body.readers).encode().hex() == ours["asked"]
    assert AddressMessage(seen_at="198.51.100.9").encode().hex() == ours["seen"]


indexes = st.integers(0, 3)


class AnyMesh(RuleBasedStateMachine):
    """Nodes move, crash, link, trust and distrust each other, in any order."""

    def __init__(self) -> None:
        super().__init__()
        self.world = World(4)
        self.sites = self.world.sites

    @rule(one=indexes, other=indexes)
    def trust(self, one: int, other: int) -> None:
        if one != other:
            self.sites[one].trust(self.sites[other])

    @rule(one=indexes, other=indexes)
    def distrust(self, one: int, other: int) -> None:
        if self.sites[one].store.get(self.sites[other].me):
            self.world.unlink(self.sites[one], self.sites[other])
            self.sites[one].distrust(self.sites[other])

    @rule(one=indexes, other=indexes)
    def link(self, one: int, other: int) -> None:
        if self._are_friends(self.sites[one], self.sites[other]):
            self.world.link(self.sites[one], self.sites[other])

    @rule(one=indexes, other=indexes)
    def unlink(self, one: int, other: int) -> None:
        self.world.unlink(self.sites[one], self.sites[other])

    @rule(who=indexes, port=st.integers(1, 9))
    def move(self, who: int, port: int) -> None:
        self.sites[who].address = replace(self.sites[who].address, port=port)

    @rule(who=indexes)
    def crash(self, who: int) -> None:
        for other in self.sites:
            self.world.unlink(self.sites[who], other)
        self.sites[who].start()

    @rule(ms=st.sampled_from([1_000, GAP_MS, ADDRESS_LIFE_MS_MAX]))
    def wait(self, ms: int) -> None:
        self.world.now_ms += ms

    @rule(who=indexes)
    def poll(self, who: int) -> None:
        self.sites[who].records.poll()

    @rule()
    def deliver(self) -> None:
        self.world.deliver()

    @rule()
    def settle(self) -> None:
        """A node knows the address of each trusted node that shares a direct peer with it."""
        self.world.settle()
        for reader in self.sites:
            for other in self.sites:
                common = [site for site in self.sites if {reader.me, other.me} <= site.linked]
                if common and self._are_friends(reader, other):
                    assert reader.knows(other) == (other.address,)

    @invariant()
    def nobody_keeps_a_record_of_a_node_that_it_does_not_trust(self) -> None:
        for site in self.sites:
            others = site.records._kept.keys() - {site.me}
            assert all(site.store.get(author) for author in others)

    def _are_friends(self, one: Site, other: Site) -> bool:
        return bool(one.store.get(other.me) and other.store.get(one.me))


test_any_mesh = AnyMesh.TestCase


async def test_exception_while_loading_or_polling_is_logged_and_loop_continues(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    (site,) = World(1).sites
    site.records.poll()  # stores its own record
    for name in ("_open", "poll"):
        monkeypatch.setattr(site.records, name, lambda *_: 1 / 0)
    with structlog.testing.capture_logs() as lines, trio.move_on_after(1.5 * POLL_S):
        await site.records.run()
    assert [line["event"] for line in lines] == 3 * ["discovery.bug"]
