"""Test nodes with a recording sink, in-memory timestamps and a simulated network."""

import math
import random
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import ClassVar, NoReturn

import trio
from trio.testing import memory_stream_pair

from akshi_mesh.transport.address import Address, AddressBook
from akshi_mesh.transport.authenticator import Authenticator
from akshi_mesh.transport.base import (
    Connection,
    GrantExchange,
    InvitationExchange,
    NoGrants,
    NoInvitations,
)
from akshi_mesh.transport.dialer import load_transports
from akshi_mesh.transport.errors import NoAddressAnswers
from akshi_mesh.transport.links import Links
from identity.keys import SigningKey

NETWORK = "akshi"
WALL_MS = 1_800_000_000_000


def key_of(number: int) -> SigningKey:
    return SigningKey.from_seed(bytes([number]) * 32)


class MemoryTimestamps:
    """An in-memory timestamp store that counts its writes."""

    def __init__(self, clock_us: int = WALL_MS * 1000) -> None:
        self.clock_us = clock_us
        self.sent: dict[bytes, int] = {}
        self.seen: dict[bytes, int] = {}
        self.writes = 0

    def next_timestamp(self, peer: bytes, *, above: int) -> int:
        self.sent[peer] = max(self.clock_us, self.sent.get(peer, 0) + 1, above + 1)
        return self.sent[peer]

    def accept(self, peer: bytes, timestamp: int) -> bool:
        if timestamp <= self.seen.get(peer, 0):
            return False
        self.seen[peer] = timestamp
        self.writes += 1
        return True

    def highest(self, peer: bytes) -> int:
        return self.seen.get(peer, 0)


class RecordingSink:
    """A sink that records messages, and can be slowed down for one message type."""

    def __init__(self) -> None:
        self.events: list[tuple[str, bytes]] = []
        self.downs: list[str] = []
        self.notes: list[tuple[str, dict[str, str | int | float]]] = []
        self.received: list[tuple[bytes, int, bytes]] = []
        self.bugs: list[tuple[bytes | None, float]] | None = None  # None: a bug fails the test
        self.heard = trio.Event()
        self.hold: dict[int, trio.Event] = {}
        self.on_message: Callable[[bytes, int, bytes], None] = lambda *_: None
        self.on_up: Callable[[bytes], None] = lambda _: None

    def link_up(self, peer: bytes) -> None:
        self._happened("up", peer)
        self.on_up(peer)

    def link_down(self, peer: bytes, why: str) -> None:
        self.downs.append(why)
        self._happened("down", peer)

    def link_room(self, peer: bytes) -> None:
        self._happened("room", peer)

    async def messages(self, peer: bytes, messages: Sequence[tuple[int, bytes]]) -> None:
        for message_type, body in messages:
            if message_type in self.hold:
                await self.hold[message_type].wait()
            self.received.append((peer, message_type, body))
            self.on_message(peer, message_type, body)
            self._wake()

    def report_link_bug(self, peer: bytes | None, bug: Exception) -> None:
        if self.bugs is None:
            raise bug
        self.bugs.append((peer, trio.current_time()))
        self._wake()

    def note(self, event: str, **facts: str | int | float) -> None:
        self.notes.append((event, facts))
        self._wake()

    async def wait_until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            await self.heard.wait()

    async def wait_up(self, count: int = 1) -> None:
        await self.wait_until(lambda: sum(what == "up" for what, _ in self.events) >= count)

    async def wait_down(self, count: int = 1) -> None:
        await self.wait_until(lambda: len(self.downs) >= count)

    async def wait_messages(self, count: int) -> None:
        await self.wait_until(lambda: len(self.received) >= count)

    async def wait_note(self, event: str) -> dict[str, str | int | float]:
        await self.wait_until(lambda: any(name == event for name, _ in self.notes))
        return next(facts for name, facts in self.notes if name == event)

    def _happened(self, what: str, peer: bytes) -> None:
        self.events.append((what, peer))
        self._wake()

    def _wake(self) -> None:
        self.heard.set()
        self.heard = trio.Event()


@dataclass
class Line:
    """A network path with adjustable latency and bandwidth, and an unbounded buffer."""

    trip_s: float
    bytes_per_s: float = math.inf

    def lay(self, nursery: trio.Nursery) -> tuple[trio.abc.Stream, trio.abc.Stream]:
        """Return the two ends."""
        (left, near), (far, right) = memory_stream_pair(), memory_stream_pair()
        nursery.start_soon(self._carry, near, far)
        nursery.start_soon(self._carry, far, near)
        return left, right

    async def _carry(self, source: trio.abc.Stream, sink: trio.abc.Stream) -> None:
        sent, on_the_way = trio.open_memory_channel[tuple[float, bytes]](math.inf)

        async def arrive() -> None:
            async for at, data in on_the_way:
                await trio.sleep_until(at)
                await sink.send_all(data)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(arrive)
            free_at = 0.0
            while data := await source.receive_some(1 << 16):
                free_at = max(free_at, trio.current_time()) + len(data) / self.bytes_per_s
                sent.send_nowait((free_at + self.trip_s / 2, bytes(data)))


class MemoryTransport:
    """In-memory streams between the nodes of `network`. An address's port is the node's number."""

    scheme: ClassVar = "memory"
    line: Line | None = None  # used for outbound connections

    def __init__(self, network: dict[int, MemoryTransport], authenticator: Authenticator) -> None:
        self._network = network
        self._authenticator = authenticator

    async def listen(
        self,
        address: Address,
        accept: Callable[[Connection], Awaitable[None]],
        *,
        task_status: trio.TaskStatus[Address] = trio.TASK_STATUS_IGNORED,
    ) -> NoReturn:
        self._accept = accept
        self._network[address.port] = self
        async with trio.open_nursery() as self._callers:
            task_status.started(address)
            await trio.sleep_forever()
        raise AssertionError("unreachable")

    async def dial(self, peer: bytes, address: Address) -> Connection:
        async def connect() -> trio.abc.Stream:
            if address.port not in self._network:
                raise NoAddressAnswers(f"{address}: connection refused")
            other = self._network[address.port]
            ours, theirs = self.line.lay(other._callers) if self.line else memory_stream_pair()
            other._callers.start_soon(other.serve, theirs, "127.0.0.1")
            return ours

        return await self._authenticator.dial(peer, connect, str(address))

    async def serve(self, stream: trio.abc.Stream, source: str) -> None:
        connection = await self._authenticator.admit(stream, source)
        if connection is not None:
            await self._accept(connection)


@dataclass
class Node:
    """The `Links` of one key, with its trusted peers and recorded events."""

    number: int
    trusted: set[bytes] = field(default_factory=set)
    timestamps: MemoryTimestamps = field(default_factory=MemoryTimestamps)
    wall_ms: int = WALL_MS
    grants: GrantExchange = field(default_factory=NoGrants)
    invitations: InvitationExchange = field(default_factory=NoInvitations)
    slept_s: float = 0.0
    sponsors: dict[bytes, bytes] = field(default_factory=dict)
    addresses: AddressBook = field(default_factory=AddressBook)

    def __post_init__(self) -> None:
        self.key = key_of(self.number)
        self.pk = self.key.public_key
        self.did = str(self.key.did)
        self.sink = RecordingSink()
        self.links = self.make({})

    def dial(self, other: Node, *addresses: Address) -> None:
        """Keep a link to `other`, at these addresses in order, or in memory by default."""
        for address in reversed(addresses or (at(other),)):
            self.addresses.suggest(other.pk, address, source=str(address))
        self.links.keep(other.pk)

    def make(self, network: dict[int, MemoryTransport]) -> Links:
        def in_memory(authenticator: Authenticator) -> MemoryTransport:
            self.transport = MemoryTransport(network, authenticator)
            return self.transport

        links = Links(
            key=self.key,
            network=NETWORK,
            addresses=self.addresses,
            transports={**load_transports(), MemoryTransport.scheme: in_memory},
            is_trusted=lambda peer: peer in self.trusted,
            timestamps=self.timestamps,
            sink=self.sink,
            wall_ms=lambda: self.wall_ms,
            random=random.Random(self.number),
            grants=self.grants,
            slept_s=lambda: self.slept_s,
            sponsor_of=lambda peer: self.sponsors.get(peer, peer),
        )
        links.authenticator.invitations.fill(lambda: self.invitations)
        return links


def trusting(*numbers: int) -> list[Node]:
    """Nodes that all trust each other."""
    nodes = [Node(number) for number in numbers]
    for node in nodes:
        node.trusted = {other.pk for other in nodes if other is not node}
    return nodes


async def start_virtual(nursery: trio.Nursery, nodes: list[Node]) -> None:
    """Run the nodes in one in-memory network. A node's port is its number."""
    network: dict[int, MemoryTransport] = {}
    for node in nodes:
        node.links = node.make(network)
        await nursery.start(partial(node.links.run, listen=at(node)))


def at(node: Node) -> Address:
    return Address("node", node.number, MemoryTransport.scheme)


async def start_real(nursery: trio.Nursery, node: Node) -> Address:
    """Run the node on a free loopback port."""
    address = await nursery.start(partial(node.links.run, listen=Address("127.0.0.1", 0)))
    assert isinstance(address, Address)
    return address
