"""When to dial, and which of two links to keep."""

import math
import random

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from akshi_mesh.transport.address import Address, AddressBook
from akshi_mesh.transport.reconnect_policy import (
    BOTH_DIALLED_S,
    DIALS_PER_S_MAX,
    PAUSE_FIRST_S,
    PAUSE_MAX_S,
    STABLE_S,
    AddressSuggested,
    Adopt,
    CancelDial,
    CloseLink,
    Dial,
    DialEnded,
    Effect,
    Event,
    LinkClosed,
    LinkOpened,
    NeighboursChanged,
    PeerForgotten,
    PeerWanted,
    ReconnectPolicy,
)
from identity.errors import AkshiError

ME, LOWER, HIGHER = b"m" * 32, b"a" * 32, b"z" * 32
AT = (Address("127.0.0.1", 4820),)
BOTH = "both dialled, the other link stays"


class NoJitter:
    def random(self) -> float:
        return 1.0


def book(*peers: bytes) -> AddressBook:
    """Return a book that knows these peers."""
    addresses = AddressBook()
    for peer in peers:
        addresses.suggest(peer, AT[0], source="test")
    return addresses


def policy(*peers: bytes) -> ReconnectPolicy:
    return ReconnectPolicy(ME, NoJitter(), book(*(peers or (LOWER, HIGHER))))


def kept_and_dialling(peer: bytes = HIGHER, now: float = 0.0) -> ReconnectPolicy:
    machine = policy()
    machine.handle(PeerWanted(peer), now)
    assert machine.wake(now) == [Dial(peer, AT)]
    return machine


def test_wanted_peer_is_dialed_immediately_and_only_once() -> None:
    machine = kept_and_dialling()
    assert machine.is_dialling(HIGHER)
    assert machine.handle(PeerWanted(HIGHER), 1.0) == []
    assert machine.deadline == math.inf
    assert machine.handle(LinkOpened(HIGHER, 1, True), 2.0) == [Adopt(HIGHER, 1)]
    assert not machine.is_dialling(HIGHER)
    assert machine.deadline == math.inf


def test_policy_does_not_dial_the_node_itself() -> None:
    with pytest.raises(AkshiError, match="cannot connect to itself"):
        policy().handle(PeerWanted(ME), 0.0)


def test_peer_is_dialed_only_while_it_has_an_address() -> None:
    addresses = AddressBook()
    machine = ReconnectPolicy(ME, NoJitter(), addresses)
    machine.handle(PeerWanted(HIGHER), 0.0)
    assert machine.deadline == math.inf
    machine.handle(LinkOpened(HIGHER, 1, False), 0.0)
    machine.handle(LinkClosed(HIGHER, 1), 1.0)
    assert machine.deadline == math.inf
    addresses.suggest(HIGHER, AT[0], source="test", until=3.0)
    machine.handle(AddressSuggested(HIGHER), 2.0)
    assert machine.wake(2.0) == [Dial(HIGHER, AT)]
    machine.handle(DialEnded(HIGHER), 3.0)
    assert machine.deadline == math.inf, "the address holds no more"


def test_address_suggestion_does_not_shorten_backoff() -> None:
    machine = kept_and_dialling()
    machine.handle(DialEnded(HIGHER, pause_s=5.0), 0.0)
    machine.handle(AddressSuggested(HIGHER), 1.0)
    assert machine.deadline == 5.0
    machine.handle(PeerWanted(HIGHER), 1.0)
    assert machine.deadline == 1.0, "but its owner does"


def test_only_peers_that_are_wanted_are_dialled() -> None:
    """Discovery may suggest any peer, but only trusted peers are dialed."""
    machine = policy()
    assert machine.handle(AddressSuggested(HIGHER), 0.0) == []
    assert (machine.deadline, machine.peers()) == (math.inf, [])


def test_address_with_a_pause_is_dialled_rarely() -> None:
    addresses = AddressBook()
    machine = ReconnectPolicy(ME, NoJitter(), addresses)
    addresses.suggest(HIGHER, AT[0], source="peers", pause_s=30.0)
    machine.handle(PeerWanted(HIGHER), 0.0)
    dials, now = [], 0.0
    while now < 60.0:
        dials += [now] * len(machine.wake(now))
        machine.handle(DialEnded(HIGHER), now)
        assert machine.deadline > now
        now = machine.deadline
    assert dials[0] == 0.0
    assert 30.0 <= dials[1] <= 30.0 + PAUSE_MAX_S
    assert len(dials) == 2


def test_peer_without_addresses_is_reached_through_a_relay() -> None:
    machine = policy(LOWER)
    machine.handle(PeerWanted(HIGHER), 0.0)
    machine.handle(NeighboursChanged(exist=True), 1.0)
    assert machine.deadline == 1.0 + PAUSE_MAX_S, "first it may dial us"
    assert machine.wake(machine.deadline) == [Dial(HIGHER, ())]
    machine.handle(DialEnded(HIGHER), 4.0)
    assert machine.deadline <= 4.0 + PAUSE_MAX_S
    machine.handle(NeighboursChanged(exist=False), 4.0)
    assert machine.deadline == math.inf


def test_backoff_doubles_up_to_limit_and_respects_ban() -> None:
    machine = kept_and_dialling()
    pauses, now = [], 0.0
    for _ in range(12):
        machine.handle(DialEnded(HIGHER), now)
        pauses.append(machine.deadline - now)
        now = machine.deadline
        assert machine.wake(now) == [Dial(HIGHER, AT)]
    assert pauses[:4] == pytest.approx([PAUSE_FIRST_S * n for n in (1, 2, 4, 8)])
    assert pauses[-1] == pytest.approx(PAUSE_MAX_S)
    machine.handle(DialEnded(HIGHER, pause_s=600.0), now)
    assert machine.deadline == now + 600.0


def test_dials_to_unreachable_peers_are_limited() -> None:
    many = [bytes([number]) * 32 for number in range(1, 101)]
    machine, now = policy(*many), 0.0
    for peer in many:
        machine.handle(PeerWanted(peer), now)
    dials = 0
    while now < 60.0:
        for effect in machine.wake(now):
            assert isinstance(effect, Dial)
            dials += now >= 30.0
            machine.handle(DialEnded(effect.peer), now)
        now = machine.deadline
    assert dials == pytest.approx(30 * DIALS_PER_S_MAX, rel=0.4)


def test_backoff_resets_only_after_stable_link() -> None:
    """A peer that accepts and then disconnects counts as down."""
    machine, now = kept_and_dialling(), 0.0
    for number in range(8):
        machine.handle(LinkOpened(HIGHER, number, True), now)
        machine.handle(LinkClosed(HIGHER, number), now + 1.0)
        now = machine.deadline
        machine.wake(now)
    assert now > 8 + PAUSE_FIRST_S * (1 + 2 + 4 + 8 + 16) + 2 * PAUSE_MAX_S
    machine.handle(LinkOpened(HIGHER, 99, True), now)
    machine.handle(LinkClosed(HIGHER, 99), now + STABLE_S)
    assert machine.deadline == now + STABLE_S + PAUSE_FIRST_S


@pytest.mark.parametrize(("peer", "ours_stays"), [(HIGHER, True), (LOWER, False)])
@pytest.mark.parametrize("ours_first", [True, False])
def test_simultaneous_dials_keep_the_link_of_the_smaller_key(
    peer: bytes, ours_stays: bool, ours_first: bool
) -> None:
    machine = kept_and_dialling(peer)
    first, second = (True, False) if ours_first else (False, True)
    assert machine.handle(LinkOpened(peer, 1, first), 1.0) == [Adopt(peer, 1)]
    effects = machine.handle(LinkOpened(peer, 2, second), 1.0 + BOTH_DIALLED_S)
    if second is ours_stays:
        assert effects == [CloseLink(1, BOTH), Adopt(peer, 2)]
    else:
        assert effects == [CloseLink(2, BOTH)]


@pytest.mark.parametrize("dialled_by_us", [True, False])
def test_newer_link_replaces_the_older(dialled_by_us: bool) -> None:
    machine = kept_and_dialling()
    machine.handle(LinkOpened(HIGHER, 1, True), 0.0)
    later = 1.0 if dialled_by_us else BOTH_DIALLED_S + 0.1
    effects = machine.handle(LinkOpened(HIGHER, 2, dialled_by_us), later)
    assert effects == [CloseLink(1, "replaced by a newer link"), Adopt(HIGHER, 2)]
    machine.handle(LinkClosed(HIGHER, 1), later)
    assert machine.deadline == math.inf, "the end of the older one is no reason to dial"


def test_removing_peer_closes_its_link_and_cancels_its_dial() -> None:
    machine = kept_and_dialling()
    machine.handle(LinkOpened(HIGHER, 1, False), 0.0)
    effects = machine.handle(PeerForgotten(HIGHER, "removed"), 1.0)
    assert effects == [CancelDial(HIGHER), CloseLink(1, "removed")]
    assert machine.handle(LinkClosed(HIGHER, 1), 1.0) == []
    assert machine.handle(DialEnded(HIGHER), 1.0) == []
    assert machine.handle(PeerForgotten(HIGHER, "again"), 1.0) == []
    assert (machine.deadline, machine.peers()) == (math.inf, [])


def test_inbound_only_peer_is_forgotten_when_link_closes() -> None:
    machine = policy()
    machine.handle(LinkOpened(HIGHER, 1, False), 0.0)
    assert machine.peers() == [HIGHER]
    machine.handle(LinkClosed(HIGHER, 1), 50.0)
    assert machine.peers() == []


def test_failed_dial_is_ignored_while_link_is_up() -> None:
    machine = kept_and_dialling()
    machine.handle(LinkOpened(HIGHER, 1, False), 0.0)
    machine.handle(DialEnded(HIGHER), 1.0)
    assert machine.deadline == math.inf
    assert not machine.is_dialling(HIGHER)


class ReconnectMachine(RuleBasedStateMachine):
    """Each peer has one link and one dial at most, and a wanted peer without a link gets dialed."""

    peers = st.sampled_from([LOWER, HIGHER])

    def __init__(self) -> None:
        super().__init__()
        self.now, self.numbers = 0.0, 0
        self.policy = ReconnectPolicy(ME, random.Random(1), book(LOWER, HIGHER))
        self.dialling: set[bytes] = set()
        self.live: dict[int, bytes] = {}
        self.current: dict[bytes, int] = {}
        self.wanted: set[bytes] = set()

    def tell(self, event: Event) -> None:
        self.perform(self.policy.handle(event, self.now))

    def perform(self, effects: list[Effect]) -> None:
        for effect in effects:
            match effect:
                case Dial(peer, addresses):
                    assert peer in self.wanted
                    assert peer not in self.dialling | set(self.current)
                    assert addresses == AT
                    self.dialling.add(peer)
                case CancelDial(peer):
                    self.dialling.remove(peer)
                case Adopt(peer, link):
                    assert peer not in self.current
                    self.current[peer] = link
                case CloseLink(link, _):
                    peer = self.live.pop(link)
                    if self.current.get(peer) == link:
                        del self.current[peer]

    @rule(peer=peers)
    def keep(self, peer: bytes) -> None:
        self.wanted.add(peer)
        self.tell(PeerWanted(peer))

    @rule(peer=peers)
    def forget(self, peer: bytes) -> None:
        self.wanted.discard(peer)
        self.tell(PeerForgotten(peer, "x"))
        assert peer not in self.current

    @rule(peer=peers, succeeds=st.booleans())
    def dial_ends(self, peer: bytes, succeeds: bool) -> None:
        if peer in self.dialling:
            self.dialling.remove(peer)
            if succeeds:
                self.open(peer, True)
            else:
                self.tell(DialEnded(peer))

    @rule(peer=peers)
    def dialled_by_peer(self, peer: bytes) -> None:
        self.open(peer, False)

    def open(self, peer: bytes, dialled_by_us: bool) -> None:
        self.numbers += 1
        self.live[self.numbers] = peer
        self.tell(LinkOpened(peer, self.numbers, dialled_by_us))

    @rule(number=st.integers(0, 5))
    def link_ends(self, number: int) -> None:
        if self.live:
            link = list(self.live)[number % len(self.live)]
            peer = self.live.pop(link)
            if self.current.get(peer) == link:
                del self.current[peer]
            self.tell(LinkClosed(peer, link))

    @rule(pause_s=st.sampled_from([0.01, 0.5, 9.0, 40.0]))
    def wait(self, pause_s: float) -> None:
        self.now += pause_s
        self.perform(self.policy.wake(self.now))
        assert self.policy.deadline > self.now

    @invariant()
    def every_wanted_peer_is_linked_dialled_or_due(self) -> None:
        assert set(self.live.values()) == set(self.current), "two links of one peer"
        idle = self.wanted - self.dialling - set(self.current)
        assert (self.policy.deadline < math.inf) == bool(idle)
        assert self.policy.deadline <= self.now + PAUSE_MAX_S or not idle
        assert set(self.policy.peers()) == self.wanted | set(self.current)


TestReconnectMachine = pytest.mark.job("long")(ReconnectMachine.TestCase)
TestReconnectMachine.settings = settings(stateful_step_count=40, deadline=None)


def test_many_peers_are_all_dialed_in_batches() -> None:
    book = AddressBook()
    policy = ReconnectPolicy(bytes(32), random.Random(1), book)
    peers = [number.to_bytes(32) for number in range(1, 151)]
    for peer in peers:
        book.suggest(peer, Address("host", 1), source="trust")
        policy.handle(PeerWanted(peer), 0.0)
    groups = [policy.wake(policy.deadline) for _ in range(3)]
    assert [len(group) for group in groups] == [64, 64, 22]
    assert [dial for group in groups for dial in group] == [
        Dial(peer, (Address("host", 1),)) for peer in peers
    ]
