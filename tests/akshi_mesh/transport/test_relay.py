"""Two nodes connect through a shared peer, which relays their traffic but cannot read it."""

import math
import random
from collections import deque
from collections.abc import Callable
from itertools import count

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule
from trio.testing import MockClock

from akshi_mesh.transport.address import Address
from akshi_mesh.transport.authenticator import ANSWER_S, INITIATION_S
from akshi_mesh.transport.base import Connection
from akshi_mesh.transport.dialer import DIRECT_S
from akshi_mesh.transport.errors import MalformedRecord, NoAddressAnswers
from akshi_mesh.transport.limits import HALF_OPEN_MAX, HALF_OPEN_PER_SOURCE_MAX
from akshi_mesh.transport.links import SETTLED_S, TICK_S
from akshi_mesh.transport.relay import (
    CIRCUITS_PER_PEER_MAX,
    DATA_BYTES_MAX,
    OPENINGS_BURST,
    OPENINGS_PER_S,
    POOL_BYTES_MAX,
    WAITING_BYTES_MAX,
    WIDE_BYTES_MAX,
    Frame,
    Relay,
    RelayKind,
    RelayStream,
    Send,
)
from akshi_mesh.transport.tcp import CONNECT_S
from akshi_mesh.transport.wire import ENVELOPE, RELAY, SYNC
from sandbox.pacing.rate import LoopShare
from tests.akshi_mesh.transport.world import Line, Node, at, start_virtual, trusting

SECRET = b"nobody between us reads this"


@given(st.binary(max_size=80))
def test_arbitrary_relay_frame_round_trips_or_is_rejected(body: bytes) -> None:
    try:
        frame = Frame.loads(body)
    except MalformedRecord:
        return
    assert frame.dumps() == body


async def line(nursery: trio.Nursery) -> tuple[Node, Node, Node]:
    """Link Alice and Carol to Bob. Neither has the other's address."""
    alice, bob, carol = trusting(1, 2, 3)
    await start_virtual(nursery, [alice, bob, carol])
    for node in (alice, carol):
        node.dial(bob)
    await bob.sink.wait_up(2)
    return alice, bob, carol


async def test_relayed_messages_arrive_encrypted(autojump_clock: MockClock) -> None:
    async with trio.open_nursery() as nursery:
        alice, bob, carol = await line(nursery)
        passed: list[bytes] = []
        take = bob.links._relay.take
        bob.links._relay.take = lambda peer, body: (passed.append(body), take(peer, body))[1]  # type: ignore[method-assign, assignment]
        carol.links.keep(alice.pk)
        await carol.sink.wait_until(lambda: ("up", alice.pk) in carol.sink.events)
        for number in range(300):
            body = SECRET + bytes(1_000) + b"%d" % number
            while not carol.links.send(alice.pk, ENVELOPE if number % 2 else SYNC, body):
                await trio.sleep(0.1)
        await alice.sink.wait_messages(300)
        assert {peer for peer, _, _ in alice.sink.received} == {carol.pk}
        assert sum(map(len, passed)) > 300_000
        assert SECRET not in b"".join(passed)
        assert bob.sink.received == [], "it is nobody's message there"
        (info,) = [info for info in carol.links.links() if info.peer == alice.pk]
        assert info.address == f"through {bob.did}"
        bob.links.forget(alice.pk, "removed")
        await carol.sink.wait_until(lambda: ("down", alice.pk) in carol.sink.events)
        nursery.cancel_scope.cancel()


async def test_relay_needs_trust_and_the_setting(
    autojump_clock: MockClock,
) -> None:
    async with trio.open_nursery() as nursery:
        alice, bob, carol = await line(nursery)
        bob.links.pass_on(allowed=False)
        carol.links.keep(alice.pk)
        await trio.sleep(60)
        assert ("up", alice.pk) not in carol.sink.events
        bob.links.pass_on(allowed=True)
        alice.trusted.discard(carol.pk)  # Bob's trust is not transitive
        await trio.sleep(60)
        assert ("up", carol.pk) not in alice.sink.events
        alice.trusted.add(carol.pk)
        await alice.sink.wait_until(lambda: ("up", carol.pk) in alice.sink.events)
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("answer", [b"", b"\x00\x20" + bytes(32)])
async def test_relay_is_used_when_stranger_answers_at_peer_address(
    autojump_clock: MockClock, answer: bytes
) -> None:
    """Addresses are unverified: others may have suggested one, or taken over the peer's old one."""

    async def answer_and_close(stream: trio.abc.Stream, _host: str) -> None:
        await stream.send_all(answer)
        await stream.aclose()

    async with trio.open_nursery() as nursery:
        alice, bob, carol = await line(nursery)
        bob.transport.serve = answer_and_close  # type: ignore[method-assign]
        carol.dial(alice, at(bob))
        await trio.sleep(60)
        assert ("up", alice.pk) in carol.sink.events
        nursery.cancel_scope.cancel()


async def test_relayed_link_upgrades_to_direct_without_gap(
    autojump_clock: MockClock,
) -> None:
    """One side learns an address of the other, which does not respond at first."""
    async with trio.open_nursery() as nursery:
        alice, _, carol = await line(nursery)
        carol.links.keep(alice.pk)
        await carol.sink.wait_until(lambda: ("up", alice.pk) in carol.sink.events)
        carol.addresses.suggest(alice.pk, Address("node", 99, "memory"), source="peers")
        await trio.sleep(60)
        assert not carol.links.is_neighbour(alice.pk)
        assert carol.sink.downs == []
        carol.addresses.suggest(alice.pk, at(alice), source="peers", pause_s=30.0)
        assert carol.addresses.to_dial(alice.pk, trio.current_time()) == (at(alice),), "in vain"
        await carol.sink.wait_until(lambda: carol.links.is_neighbour(alice.pk))
        await trio.sleep(1)
        assert alice.links.is_neighbour(carol.pk)
        for node, other in ((alice, carol), (carol, alice)):
            events = [what for what, peer in node.sink.events if peer == other.pk]
            assert events == ["up", "down", "up"]
            assert node.sink.notes == [], "nobody takes it for a second node with this key"
        nursery.cancel_scope.cancel()


async def test_dead_address_does_not_delay_a_relayed_link(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Behind NAT, the first address times out. The second one is used later."""
    async with trio.open_nursery() as nursery:
        alice, _, carol = await line(nursery)
        dead, dial = Address("node", 99, "memory"), carol.transport.dial

        async def dial_slowly(peer: bytes, address: Address) -> Connection:
            if address == dead:
                await trio.sleep(CONNECT_S)
                raise NoAddressAnswers("no connection")
            return await dial(peer, address)

        monkeypatch.setattr(carol.transport, "dial", dial_slowly)
        carol.addresses.suggest(alice.pk, dead, at(alice), source="peers")
        began = trio.current_time()
        await carol.links.reach(alice.pk)
        assert not carol.links.is_neighbour(alice.pk)
        assert trio.current_time() - began == DIRECT_S
        await carol.sink.wait_until(lambda: carol.links.is_neighbour(alice.pk))
        assert trio.current_time() - began < DIRECT_S + SETTLED_S + TICK_S + CONNECT_S
        nursery.cancel_scope.cancel()


@pytest.mark.job("long")
async def test_relayed_link_survives_fast_sender_and_slow_receiver(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """5 MB take 2 s on the receiver's connection."""
    monkeypatch.setattr(
        "akshi_mesh.transport.links.LoopShare", lambda **_: LoopShare(burst_ms=math.inf)
    )
    alice, bob, carol = trusting(1, 2, 3)
    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [alice, bob, carol])
        alice.transport.line, carol.transport.line = Line(0.12), Line(0.01, 2.5e6)
        for node in (alice, carol):
            node.dial(bob)
        await bob.sink.wait_up(2)
        await alice.links.reach(carol.pk)
        await carol.sink.wait_up(2)
        for pair in ((alice, bob), (bob, carol), (alice, carol)):
            for node, other in (pair, pair[::-1]):
                node.links.widen(other.pk)
        began = trio.current_time()
        for _ in range(100):
            while not alice.links.send(carol.pk, SYNC, bytes(50_000)):
                await alice.sink.heard.wait()
                assert not alice.sink.downs
        await carol.sink.wait_until(lambda: len(carol.sink.received) == 100 or carol.sink.downs)
        assert not carol.sink.downs
        assert trio.current_time() - began < 3.5
        nursery.cancel_scope.cancel()


A, B, C = (letter * 32 for letter in (b"a", b"b", b"c"))


class AnyTraffic(RuleBasedStateMachine):
    """Relayed data arrives complete and in order, or its circuit closes at both ends.

    This holds for any traffic and any backpressure, and the relay's memory stays bounded.
    """

    circuits = st.integers(0, 3).map(lambda number: bytes([number]) * 16)
    ends = st.sampled_from([(A, C), (C, A)])

    def __init__(self) -> None:
        super().__init__()
        self.room = {A: 3, C: 3}
        self.said: dict[bytes, deque[Frame]] = {A: deque(), C: deque()}
        self.open: set[bytes] = set()
        self.sent: dict[tuple[bytes, bytes], bytes] = {}
        self.got: dict[tuple[bytes, bytes], bytes] = {}
        self.relay = Relay(
            me=B,
            send=self.send,
            is_neighbour={A, C}.__contains__,
            accept=lambda _: None,
            passes_on=True,
            entropy=random.Random(1).randbytes,
            clock_s=count().__next__,
        )

    def send(self, peer: bytes, message_type: int, body: bytes) -> bool:
        assert message_type == RELAY
        if not self.room[peer]:
            return False
        self.room[peer] -= 1
        frame = Frame.loads(body)
        if frame.kind is RelayKind.DATA:
            place = peer, frame.circuit
            self.got[place] = self.got.get(place, b"") + frame.rest
        elif frame.kind is RelayKind.CLOSE:
            self.open.discard(frame.circuit)
        return True

    @rule(ends=ends, circuit=circuits)
    def begin(self, ends: tuple[bytes, bytes], circuit: bytes) -> None:
        is_ending = any(circuit in waiting for waiting in self.relay._waiting.values())
        if is_ending or (A, circuit) in self.relay._passages:
            return  # the previous circuit with this id must drain first
        one, other = ends
        self.relay.take(one, Frame(RelayKind.OPEN, circuit, other).dumps())
        self.open.add(circuit)
        for end in (A, C):
            self.sent[end, circuit] = self.got[end, circuit] = b""

    @rule(ends=ends, circuit=circuits, size=st.integers(1, DATA_BYTES_MAX), times=st.integers(1, 9))
    def data(self, ends: tuple[bytes, bytes], circuit: bytes, size: int, times: int) -> None:
        one, other = ends
        for number in range(times):
            if (one, circuit) not in self.relay._passages:
                return
            piece = bytes([number]) * size
            self.sent[other, circuit] += piece
            self.relay.take(one, Frame(RelayKind.DATA, circuit, piece).dumps())

    @rule(peer=st.sampled_from([A, C]), room=st.integers(0, 40))
    def makes_room(self, peer: bytes, room: int) -> None:
        self.room[peer] = room
        self.relay.has_room(peer)

    @rule(peer=st.sampled_from([A, C]))
    def lose(self, peer: bytes) -> None:
        self.relay.lost(peer)
        assert not self.relay._passages

    @invariant()
    def in_order_and_bounded(self) -> None:
        for place, data in self.got.items():
            assert self.sent[place].startswith(data)
        for circuits in self.relay._waiting.values():
            assert all(len(queue.data) <= WIDE_BYTES_MAX for queue in circuits.values())
            assert len(circuits) <= 2 * CIRCUITS_PER_PEER_MAX
        assert len(self.relay._passages) <= 2 * CIRCUITS_PER_PEER_MAX


TestAnyTraffic = pytest.mark.job("long")(AnyTraffic.TestCase)
TestAnyTraffic.settings = settings(stateful_step_count=30, deadline=None)


def between(
    send: Send, accepted: list[RelayStream], clock_s: Callable[[], float] | None = None
) -> Relay:
    """Return the relay of B, whose direct peers are A and C. Time passes between circuits."""
    return Relay(
        me=B,
        send=send,
        is_neighbour={A, C}.__contains__,
        accept=accepted.append,
        passes_on=True,
        entropy=random.Random(1).randbytes,
        clock_s=clock_s or count(step=2).__next__,
    )


def test_circuits_of_each_neighbour_are_limited() -> None:
    accepted: list[RelayStream] = []
    relay = between(lambda *_: True, accepted)
    for number in range(CIRCUITS_PER_PEER_MAX + 10):
        relay.take(A, Frame(RelayKind.OPEN, bytes([number]) * 16, C).dumps())
    assert len(relay._passages) == 2 * CIRCUITS_PER_PEER_MAX
    relay.take(C, Frame(RelayKind.OPEN, b"c" * 16, A).dumps())
    assert (A, b"c" * 16) in relay._passages
    relay.take(A, Frame(RelayKind.OPEN, b"x" * 16, B).dumps())
    assert [stream.via for stream in accepted] == [A]


def test_circuit_openings_per_peer_and_target_are_rate_limited() -> None:
    """The target accepts only a few concurrent handshakes from the relay, whoever starts them."""
    relay = between(lambda *_: True, [], clock_s=lambda: 0.0)
    for number in range(HALF_OPEN_MAX):
        circuit = bytes([number]) * 16
        relay.take(A, Frame(RelayKind.OPEN, circuit, C).dumps())
        if number >= OPENINGS_BURST:
            assert (A, circuit) not in relay._passages
        else:
            relay.take(A, Frame(RelayKind.CLOSE, circuit).dumps())
    # A trusted peer can send message 1 and then stall.
    assert OPENINGS_PER_S * (INITIATION_S + ANSWER_S) < HALF_OPEN_PER_SOURCE_MAX


def test_keys_of_one_sponsor_share_circuit_limit() -> None:
    """Keys cost nothing, and each circuit's buffer takes memory."""
    keys = [bytes([number]) * 32 for number in range(100, 110)]
    relay = Relay(
        me=B,
        send=lambda *_: True,
        is_neighbour={A, C, *keys}.__contains__,
        accept=lambda _: None,
        passes_on=True,
        entropy=random.Random(1).randbytes,
        sponsor_of=lambda peer: keys[0] if peer in keys else peer,
        clock_s=count(step=2).__next__,
    )
    for number, key in enumerate(keys * 10):
        relay.take(key, Frame(RelayKind.OPEN, bytes([number]) * 16, C).dumps())
    assert len(relay._passages) == 2 * CIRCUITS_PER_PEER_MAX
    relay.take(A, Frame(RelayKind.OPEN, b"a" * 16, C).dumps())
    assert (A, b"a" * 16) in relay._passages
    relay.lost(keys[0])
    relay.take(keys[1], Frame(RelayKind.OPEN, b"b" * 16, C).dumps())
    assert (C, b"b" * 16) in relay._passages


@pytest.mark.parametrize("kind", [RelayKind.OPEN, RelayKind.DATA])
@pytest.mark.parametrize("to", [B, C, b"nobody" + bytes(26)])
async def test_relay_queue_of_a_slow_neighbour_is_limited(kind: RelayKind, to: bytes) -> None:
    accepted: list[RelayStream] = []
    relay = between(lambda *_: False, accepted)
    for number in range(1_000):
        circuit = number.to_bytes(16)
        if kind is RelayKind.OPEN:
            relay.take(A, Frame(RelayKind.OPEN, circuit, to).dumps())
            relay.take(A, Frame(RelayKind.DATA, circuit, bytes(DATA_BYTES_MAX)).dumps())
            relay.take(A, Frame(RelayKind.CLOSE, circuit).dumps())
        else:
            relay.take(A, Frame(RelayKind.DATA, circuit, to).dumps())
        while accepted:
            await accepted.pop().aclose()
    waiting = [queue for circuits in relay._waiting.values() for queue in circuits.values()]
    assert len(waiting) <= 2 * CIRCUITS_PER_PEER_MAX
    assert not relay._ends
    assert not relay._passages


def fill(relay: Relay, sender: bytes, to: bytes, number: int, size: int) -> bytes:
    """Open a circuit, send `size` bytes, and return the circuit's id."""
    circuit = number.to_bytes(16)
    relay.take(sender, Frame(RelayKind.OPEN, circuit, to).dumps())
    for _ in range(size // DATA_BYTES_MAX):
        relay.take(sender, Frame(RelayKind.DATA, circuit, bytes(DATA_BYTES_MAX)).dumps())
    return circuit


def test_circuit_closes_when_buffer_exceeds_wide_window() -> None:
    relay = between(lambda *_: False, [])
    assert (A, fill(relay, A, C, 1, WIDE_BYTES_MAX)) in relay._passages
    broken = fill(relay, A, C, 2, WIDE_BYTES_MAX + DATA_BYTES_MAX)
    assert (A, broken) not in relay._passages
    assert relay._waiting[C][broken].data == b""
    assert relay._waiting[C][broken].is_over
    assert relay._waiting[A][broken].is_over


@pytest.mark.parametrize("closes", [False, True])
def test_peer_that_never_reads_cannot_exhaust_shared_buffer_pool(closes: bool) -> None:
    relay = between(lambda *_: False, [])
    honest = fill(relay, C, A, 99, WIDE_BYTES_MAX)
    for number in range(20):
        circuit = fill(relay, A, C, number, WIDE_BYTES_MAX * 3 // 4)
        if closes:
            relay.take(A, Frame(RelayKind.CLOSE, circuit).dumps())
        held = [
            len(queue.data) for waiting in relay._waiting.values() for queue in waiting.values()
        ]
        assert sum(max(0, size - WAITING_BYTES_MAX) for size in held) <= POOL_BYTES_MAX
    assert (C, honest) in relay._passages
    relay.lost(A)
    relay.lost(C)
    assert not relay._wide


async def test_closed_circuit_accepts_no_data() -> None:
    accepted: list[RelayStream] = []
    relay = between(lambda *_: True, accepted)
    circuit = bytes(16)
    relay.take(A, Frame(RelayKind.OPEN, circuit, B).dumps())
    for _ in range(100):
        relay.take(A, Frame(RelayKind.DATA, circuit, bytes(DATA_BYTES_MAX)).dumps())
    assert len(accepted[0]._arrived) <= WAITING_BYTES_MAX + DATA_BYTES_MAX


async def test_reused_circuit_id_is_a_new_circuit() -> None:
    accepted: list[RelayStream] = []
    relay = between(lambda *_: True, accepted)
    for _ in range(3):
        relay.take(A, Frame(RelayKind.OPEN, bytes(16), B).dumps())
    first, second, third = accepted
    assert await first.receive_some() == await second.receive_some() == b""
    await first.aclose()
    relay.take(A, Frame(RelayKind.DATA, bytes(16), b"hi").dumps())
    assert await third.receive_some() == b"hi"


def test_circuit_id_in_use_by_another_peer_is_refused() -> None:
    said: list[tuple[bytes, bytes]] = []

    def send(peer: bytes, _: int, body: bytes) -> bool:
        said.append((peer, body))
        return True

    relay = between(send, [])
    ours = relay.open(C, b"d" * 32)
    relay.take(A, Frame(RelayKind.OPEN, ours._circuit, C).dumps())
    assert said[1:] == [(A, Frame(RelayKind.CLOSE, ours._circuit).dumps())]


def test_reopened_broken_circuit_can_be_closed() -> None:
    """The sender chooses circuit ids, so it may reuse one at any time."""
    relay, circuit = between(lambda *_: False, []), bytes(16)
    open_, close = (
        Frame(RelayKind.OPEN, circuit, C).dumps(),
        Frame(RelayKind.CLOSE, circuit).dumps(),
    )
    data = Frame(RelayKind.DATA, circuit, bytes(DATA_BYTES_MAX)).dumps()
    relay.take(A, open_)
    while relay._passages:
        relay.take(C, data)
    relay.lost(C)
    relay.take(A, open_)
    relay.take(C, close)
    relay.take(A, close)
    assert not relay._passages
