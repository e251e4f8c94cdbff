"""Links through an in-memory broker that modifies, repeats, drops and forges messages."""

import contextlib
import math
import random
from collections.abc import AsyncIterator, Callable

import pytest
import trio
from trio.testing import MockClock

from akshi_mesh.transport import brokers
from akshi_mesh.transport.broker_access import BrokerAccess
from akshi_mesh.transport.broker_url import BrokerUrl
from akshi_mesh.transport.circuit import ABSENT, DIALLER, BrokerMessage, LinkSubject, subject_name
from akshi_mesh.transport.duplicate_nodes import DuplicateNodeDetector, NodeRun
from akshi_mesh.transport.errors import BrokerLost, MalformedAddress, NoAddressAnswers, Unanswered
from akshi_mesh.transport.wire import SYNC
from tests.akshi_mesh.transport.world import Node, at, start_virtual, trusting

URL = BrokerUrl.parse("nats://broker.test")


class MemoryBroker:
    """A broker that passes each message through `change` before delivery."""

    def __init__(self) -> None:
        self.seen: list[BrokerMessage] = []
        self.change: Callable[[bytes], list[bytes]] = lambda data: [data]
        self.connections: list[MemoryConnection] = []
        self.login_s = 0.0

    @contextlib.asynccontextmanager
    async def connect(self, access: BrokerAccess, subject: str) -> AsyncIterator[object]:
        if self.login_s:
            await trio.sleep(self.login_s)
        self.connections.append(MemoryConnection(self, access.url, subject.removesuffix("*.*")))
        try:
            yield (connection := self.connections[-1])
        finally:
            self.connections.remove(connection)

    def deliver(self, delivery: BrokerMessage) -> bool:
        found = [
            connection
            for connection in self.connections
            if delivery.subject.startswith(connection.prefix)
        ]
        for connection in found:
            connection.put.send_nowait(delivery)
        return bool(found)


class MemoryConnection:
    payload_bytes_max, refusal = 512, ""
    lag_s = 0.0

    def __init__(self, broker: MemoryBroker, url: BrokerUrl, prefix: str) -> None:
        self.broker, self.url, self.prefix = broker, url, prefix
        self.put, self.get = trio.open_memory_channel[BrokerMessage](math.inf)

    def publish(self, subject: str, data: bytes, reply: str = "") -> None:
        assert len(data) <= self.payload_bytes_max
        self.broker.seen.append(BrokerMessage(subject, data))
        for changed in self.broker.change(data):
            if not self.broker.deliver(BrokerMessage(subject, changed)) and reply:
                self.broker.deliver(BrokerMessage(reply, b"", ABSENT))

    async def receive(self) -> list[BrokerMessage]:
        return [await self.get.receive()]


@pytest.fixture
def broker(monkeypatch: pytest.MonkeyPatch) -> MemoryBroker:
    made = MemoryBroker()

    async def load() -> object:
        return made.connect

    monkeypatch.setattr(brokers, "load_client", load)
    return made


async def linked(nursery: trio.Nursery, *urls: BrokerUrl) -> list[Node]:
    alice, bob = nodes = trusting(1, 2)
    await start_virtual(nursery, nodes)
    for node in nodes:
        node.links.use_brokers(urls or [URL])
    alice.links.keep(bob.pk)
    await alice.sink.wait_up()
    await bob.sink.wait_up()
    return nodes


def bodies(node: Node) -> list[bytes]:
    return [body for _, _, body in node.sink.received]


async def test_broker_sees_no_plaintext_and_is_not_a_direct_peer(
    nursery: trio.Nursery, autojump_clock: MockClock, broker: MemoryBroker
) -> None:
    """Two servers of one cluster deliver each frame twice."""
    alice, bob = await linked(nursery, URL, BrokerUrl.parse("nats://second.test"))
    alice.links.send(bob.pk, SYNC, b"marzipan" * 500)
    await trio.sleep(60)
    assert (bodies(bob), bob.sink.downs) == ([b"marzipan" * 500], [])
    assert not any(b"marzipan" in delivery.data for delivery in broker.seen)
    assert (alice.links.neighbours(), alice.links.host_of(bob.pk)) == ([], None)


@pytest.mark.parametrize(
    ("change", "arrive"),
    [
        (lambda data: [data[:-1] + bytes([data[-1] ^ 1])], []),
        (lambda _: [], []),
        (lambda data: [data, data], [b"first"]),
        (lambda data: [data, (int.from_bytes(data[:4]) + 1).to_bytes(4) + data[4:]], [b"first"]),
    ],
    ids=["changed", "dropped", "repeated", "renumbered"],
)
async def test_tampered_frame_closes_link_and_reconnect_works(
    nursery: trio.Nursery,
    autojump_clock: MockClock,
    broker: MemoryBroker,
    change: Callable[[bytes], list[bytes]],
    arrive: list[bytes],
) -> None:
    alice, bob = await linked(nursery)
    await trio.sleep(0.01)

    def once(data: bytes) -> list[bytes]:
        broker.change = lambda data: [data]
        return change(data)

    broker.change = once
    alice.links.send(bob.pk, SYNC, b"first")
    with trio.fail_after(120):
        await bob.sink.wait_down()
        await alice.sink.wait_up(2)
    alice.links.send(bob.pk, SYNC, b"second")
    await trio.sleep(1)
    assert bodies(bob) in ([*arrive, b"second"], [b"second"])


async def test_a_replayed_circuit_opens_no_link(
    nursery: trio.Nursery, autojump_clock: MockClock, broker: MemoryBroker
) -> None:
    alice, bob = await linked(nursery)
    alice.links.send(bob.pk, SYNC, b"pay")
    await bob.sink.wait_messages(1)
    recorded = list(broker.seen)
    alice.links.forget(bob.pk, "done")
    await bob.sink.wait_down()
    for delivery in recorded:
        broker.deliver(delivery)
    await trio.sleep(30)
    assert bodies(bob) == [b"pay"]
    assert [what for what, _ in bob.sink.events] == ["up", "down"]


async def test_broker_flood_is_rate_limited_and_keeps_link_up(
    nursery: trio.Nursery, autojump_clock: MockClock, broker: MemoryBroker
) -> None:
    alice, bob = await linked(nursery)
    chance, before = random.Random(1), len(broker.seen)
    for _ in range(3_000):
        name, circuit = subject_name(chance.randbytes(32)), chance.randbytes(8).hex()
        subject = str(LinkSubject(subject_name(bob.pk), name, circuit))
        number = chance.choice((DIALLER, 7)).to_bytes(4)
        broker.deliver(
            BrokerMessage(subject[: chance.choice((70, 200))], number + chance.randbytes(9))
        )
    alice.links.send(bob.pk, SYNC, b"still here")
    await trio.sleep(2)
    assert (bodies(bob), bob.sink.downs) == ([b"still here"], [])
    assert len(broker.seen) - before <= brokers.ALL_OPENINGS_PER_S + 10
    assert len(bob.sink.notes) <= 10


@pytest.mark.usefixtures("broker")
async def test_absent_and_distrusting_peers_give_different_errors(
    nursery: trio.Nursery,
    autojump_clock: MockClock,
) -> None:
    alice, bob = nodes = trusting(1, 2)
    bob.trusted.clear()
    await start_virtual(nursery, nodes)
    alice.links.use_brokers([URL])
    with pytest.raises(NoAddressAnswers, match="the peer is not at the broker"):
        await alice.links.reach(bob.pk)
    bob.links.use_brokers([URL])
    with pytest.raises(Unanswered, match="may not trust"):
        await alice.links.reach(bob.pk)


@pytest.mark.parametrize(("login_s", "waited_s"), [(1, 1), (math.inf, brokers.ARRIVAL_S)])
async def test_startup_waits_for_slow_broker_but_times_out_on_silent_one(
    nursery: trio.Nursery,
    autojump_clock: MockClock,
    broker: MemoryBroker,
    login_s: float,
    waited_s: float,
) -> None:
    broker.login_s = login_s
    (alice,) = nodes = trusting(1)
    await start_virtual(nursery, nodes)
    began = trio.current_time()
    alice.links.use_brokers([URL])
    await alice.links.brokers.wait_for_attempt()
    assert trio.current_time() - began == waited_s
    assert bool(broker.connections) == (login_s == waited_s)


@pytest.mark.usefixtures("broker")
async def test_a_direct_address_replaces_the_broker(
    nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    alice, bob = await linked(nursery)
    assert alice.links.links()[0].address == f"through {URL}"
    alice.addresses.suggest(bob.pk, at(bob), source="test")
    await trio.sleep(15)
    assert (alice.links.neighbours(), bob.links.neighbours()) == ([bob.pk], [alice.pk])


async def test_newer_duplicate_node_stands_by_until_older_one_stops(
    nursery: trio.Nursery, autojump_clock: MockClock, broker: MemoryBroker
) -> None:
    alice, bob = await linked(nursery)
    copy = Node(bob.number, bob.trusted, wall_ms=bob.wall_ms + 1)
    await start_virtual(nursery, [copy])
    copy.links.use_brokers([URL])
    await trio.sleep(100)
    alice.links.send(bob.pk, SYNC, b"once")
    await trio.sleep(1)
    assert (bodies(bob), bodies(copy), copy.links.brokers.sessions) == ([b"once"], [], [])
    assert "only this one works" in str(bob.links.brokers.errors()[URL])
    assert "only the other one works" in str(copy.links.brokers.errors()[URL])
    bob.links.use_brokers([])
    await trio.sleep(20)
    assert copy.links.brokers.errors() == {URL: None}
    await copy.sink.wait_up()


async def test_replayed_or_forged_probe_response_cannot_force_standby(autojump_clock) -> None:
    def watch(seed: bytes, started_ms: int) -> DuplicateNodeDetector:
        return DuplicateNodeDetector(NodeRun(seed, started_ms=started_ms), "ME", found=lambda: None)

    earlier, former, node = (watch(bytes(32), started_ms) for started_ms in (1, 2, 3))
    probes, chance = [], random.Random(1)
    for detector in (former, node):
        with trio.move_on_after(1):
            await detector.run(lambda _subject, data: probes.append(data))
    recorded, fresh = map(earlier.take, probes)
    stranger = NodeRun(b"x" * 32, started_ms=0)
    wrong = [recorded, *probes, stranger.sealed(fresh[:-16])]
    wrong += [fresh[:at] + bytes([fresh[at] ^ 1]) + fresh[at + 1 :] for at in range(len(fresh))]
    for data in (*wrong, *(chance.randbytes(size) for size in range(100))):
        node.take(data)
    assert not node.has_copy
    node.take(fresh)
    assert node.is_on_standby


class Crowd:
    """A `MemberExchange` that accepts every chain."""

    has_fleets = True

    def __init__(self, node: Node) -> None:
        self.take = lambda peer, _chain: node.trusted.add(peer)
        self.own_chain, self.exchanges_membership_with = lambda: bytes(540), lambda _peer: True
        self.why_not = lambda _peer, _chain: None


@pytest.mark.usefixtures("broker")
async def test_fifty_members_link_to_one_node_at_once(
    nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    hub, *members = nodes = [Node(number) for number in range(1, 52)]
    await start_virtual(nursery, nodes)
    for node in nodes:
        node.links.authenticator.members.fill(lambda crowd=Crowd(node): crowd)  # noqa: B008
        node.links.may_dial.fill(lambda _: True)
        node.links.use_brokers([URL])
    await trio.sleep(1)
    async with trio.open_nursery() as dials:  # `reach` fails if its first attempt does
        for member in members:
            dials.start_soon(member.links.reach, hub.pk)
    await hub.sink.wait_up(50)


def test_broker_url_round_trips_or_is_rejected_without_leaking_password() -> None:
    chance, read = random.Random(1), 0
    pieces = ["host", ":", "4222", "0", "/", "[::1]", ".", " ", "\n", "?", "hunter2@", "é"]
    for _ in range(2_000):
        scheme = chance.choice(["nats://", "wss://", "http://", ""])
        text = scheme + "".join(chance.choices(pieces, k=chance.randrange(4)))
        try:
            url = BrokerUrl.parse(text)
        except MalformedAddress as refusal:
            assert "hunter2" not in str(refusal)  # noqa: PT017 - either result is right
        else:
            assert BrokerUrl.parse(str(url)) == url
            read += 1
    assert read > 50


async def test_dial_waits_until_congested_connection_has_drained(
    nursery: trio.Nursery, autojump_clock: MockClock, broker: MemoryBroker
) -> None:
    alice, bob = nodes = trusting(1, 2)
    await start_virtual(nursery, nodes)
    for node in nodes:
        node.links.use_brokers([URL])
    await trio.sleep(1)
    for connection in broker.connections:
        connection.lag_s = 30
    alice.links.keep(bob.pk)
    await trio.sleep(60)
    assert all(message.subject.endswith(".copy") for message in broker.seen)
    for connection in broker.connections:
        connection.lag_s = 0
    await alice.sink.wait_up()


async def test_metered_node_spares_its_broker_until_there_is_work(
    nursery: trio.Nursery, autojump_clock: MockClock, broker: MemoryBroker
) -> None:
    alice, bob = nodes = trusting(1, 2)
    await start_virtual(nursery, nodes)
    attempts = []

    def unreachable(url: BrokerUrl) -> BrokerAccess:
        attempts.append(url)
        raise BrokerLost("could not connect")

    alice.links.brokers.access = unreachable
    for node in nodes:
        node.links.set_metered(is_on=True)
        node.links.use_brokers([URL])
    await trio.sleep(200)
    assert len(attempts) == 6
    assert len(broker.seen) == 1  # Bob's first probe for a duplicate
    alice.links.brokers.access = BrokerAccess
    alice.links.need(bob.pk)
    with trio.fail_after(3):
        await bob.sink.wait_up()
