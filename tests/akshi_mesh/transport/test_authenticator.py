"""Authentication of inbound connections: strangers get no response, and replays change no state."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from trio.testing import MockClock, memory_stream_pair

from akshi_mesh.transport import wire
from akshi_mesh.transport.authenticator import ANSWER_S, INITIATION_S
from akshi_mesh.transport.errors import HandshakeFailed, Stranger, Unanswered
from akshi_mesh.transport.handshake import (
    IK,
    MESSAGE_1_BYTES_MAX,
    MESSAGE_BYTES_MAX,
    VERSIONS,
    Handshake,
    Initiation,
    Initiator,
    Responder,
    invitation_key,
    prologue,
)
from akshi_mesh.transport.limits import (
    GRANT_LOOKS_PER_S_MAX,
    GRANT_LOOKS_PER_SOURCE_MAX,
    HALF_OPEN_MAX,
    LINES_PER_MINUTE_MAX,
    GrantCheckLimit,
)
from akshi_mesh.transport.refusal_policy import OPENINGS_BURST
from identity.errors import IdentityError
from identity.grants import CHAIN_BYTES_MAX, Grant, make_grant, open_grant
from identity.keys import SigningKey, twin, x25519_public
from identity.trust import Right
from sandbox.rules.permissions import Scope
from tests.akshi_mesh.transport.handshake_helpers import read
from tests.akshi_mesh.transport.low_order_points import LOW_ORDER
from tests.akshi_mesh.transport.world import (
    NETWORK,
    WALL_MS,
    Node,
    at,
    key_of,
    start_real,
    start_virtual,
    trusting,
)
from tests.forging import one_bit_off


def framed(message: bytes) -> bytes:
    return len(message).to_bytes(2, "big") + message


def first_message_from(key: SigningKey, to: Node, *, timestamp: int = WALL_MS * 1000) -> bytes:
    dialling = Initiator(key=key, peer=to.pk, network=NETWORK, ephemeral_secret=b"\x44" * 32)
    return framed(dialling.initiate(timestamp))


def forged(key: SigningKey, to: Node, payload: bytes) -> bytes:
    noise = Handshake(
        IK,
        initiator=True,
        prologue=prologue(NETWORK, to.pk),
        static_secret=key.x25519_secret(),
        ephemeral_secret=b"\x45" * 32,
        remote_static=x25519_public(to.pk),
    )
    return framed(noise.write(payload))


@asynccontextmanager
async def running(node: Node) -> AsyncIterator[trio.Nursery]:
    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [node])
        yield nursery
        nursery.cancel_scope.cancel()


async def said(node: Node, nursery: trio.Nursery, data: bytes) -> tuple[bytes, float]:
    """Send `data`, and return what `node` sent before closing, and the elapsed time."""
    ours, theirs = memory_stream_pair()
    nursery.start_soon(node.transport.serve, theirs, "203.0.113.9")
    began = trio.current_time()
    await ours.send_all(data)
    answer = b""
    while chunk := await ours.receive_some():
        answer += chunk
    return answer, trio.current_time() - began


async def test_the_log_does_not_suggest_trusting_a_former_device(autojump_clock):
    alice, bob = Node(1), Node(2)
    async with running(bob) as nursery:
        bob.links.authenticator.former_devices.fill(lambda: {alice.key.public_key: "laptop"})
        await said(bob, nursery, first_message_from(alice.key, bob))
    ((_, note),) = bob.sink.notes
    assert "laptop" in note["why"]
    assert note["hint"] == "akshi-node devices list"


async def test_stranger_is_disconnected_without_response(
    autojump_clock: MockClock,
) -> None:
    """A valid key is not enough. The log shows the operator which DID to trust."""
    alice, bob = Node(1), Node(2)
    async with running(bob) as nursery:
        answer, _ = await said(bob, nursery, first_message_from(alice.key, bob))
    assert answer == b""
    assert bob.sink.events == []
    assert bob.sink.notes == [
        (
            "link.stranger",
            {
                "did": alice.did,
                "source": "203.0.113.9",
                "hint": f"akshi-node trust add {alice.did}",
            },
        )
    ]


async def test_log_lines_about_strangers_are_limited(
    autojump_clock: MockClock,
) -> None:
    bob = Node(2)
    async with running(bob) as nursery:
        for number in [*range(10, 40), *range(10, 40)]:
            answer, _ = await said(bob, nursery, first_message_from(key_of(number), bob))
            await trio.sleep(0.1)
            assert answer == b""
    assert len([name for name, _ in bob.sink.notes if name == "link.stranger"]) == 4


@pytest.mark.job("long")
async def test_flood_of_garbage_and_random_keys_does_not_hide_real_stranger(
    autojump_clock: MockClock,
) -> None:
    """The flood comes from one ISP customer with many addresses, and from a few other sources."""
    bob, knocked = Node(2), list[bytes]()

    async def call(data: bytes, source: str) -> None:
        ours, theirs = memory_stream_pair()
        nursery.start_soon(bob.transport.serve, theirs, source)
        await ours.send_all(data)
        await ours.receive_some()

    async with running(bob) as nursery:
        bob.links.authenticator.on_stranger = lambda peer, _source: knocked.append(peer)
        for number in range(100):
            await call(b"\xff\xff" + bytes(40), f"2001:db8:1:{number:x}::1")
            await call(first_message_from(key_of(number + 3), bob), f"2001:db8:1:{number:x}::1")
            await call(first_message_from(key_of(number + 103), bob), f"198.51.100.{number % 5}")
        await call(first_message_from(key_of(1), bob), "192.0.2.7")
    assert knocked[-1] == key_of(1).public_key


async def test_negated_key_of_trusted_did_is_refused(autojump_clock: MockClock) -> None:
    """It has the same secret and X25519 key, but its DID differs from the trusted one."""
    alice, bob = trusting(1, 2)
    payload = Initiation(twin(alice.pk), WALL_MS * 1000, (1, 1)).encode()
    async with running(bob) as nursery:
        answer, _ = await said(bob, nursery, forged(alice.key, bob, payload))
    assert answer == b""
    assert bob.timestamps.writes == 0
    assert bob.sink.notes[0][0] == "link.stranger"


@pytest.mark.parametrize(
    "data",
    [
        b"GET / HTTP/1.1\r\n\r\n",
        b"\xff\xff" + bytes(600),
        b"\x00\x00",
        b"\x00\xc8" + bytes(200),
        *(framed(point + bytes(150)) for point in LOW_ORDER),
    ],
    ids=lambda data: data[:6].hex(),
)
async def test_invalid_handshakes_get_no_answer(autojump_clock: MockClock, data: bytes) -> None:
    alice, bob = trusting(1, 2)
    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [alice, bob])
        answer, took_s = await said(bob, nursery, data)
        assert (answer, took_s) == (b"", 0.0), "refused by its length, before it is all there"
        alice.dial(bob)
        await bob.sink.wait_up()
        nursery.cancel_scope.cancel()
    assert bob.sink.notes[0][0] == "link.garbled"


async def test_message_1_must_be_complete_within_a_second(autojump_clock: MockClock) -> None:
    """Sending a byte now and then does not extend the deadline."""
    alice, bob = trusting(1, 2)
    ours, theirs = memory_stream_pair()
    async with running(bob) as nursery:
        nursery.start_soon(bob.transport.serve, theirs, "127.0.0.1")
        began = trio.current_time()

        async def dribble() -> None:
            for byte in first_message_from(alice.key, bob):
                await ours.send_all(bytes([byte]))
                await trio.sleep(0.3)

        with pytest.raises(trio.BrokenResourceError):
            await dribble()
        assert trio.current_time() - began == pytest.approx(1.2)
    assert INITIATION_S == 1.0
    assert [facts["why"] for name, facts in bob.sink.notes] == ["the handshake was too slow"]


async def test_a_replayed_message_1_changes_no_state(autojump_clock: MockClock) -> None:
    """This holds for a recorded message that was never used, and for one whose link is up."""
    alice, bob = trusting(1, 2)
    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [alice, bob])
        unused = first_message_from(alice.key, bob, timestamp=WALL_MS * 1000 - 5)
        answer, took_s = await said(bob, nursery, unused)
        assert len(answer) > 100, "a trusted key gets message 2"
        assert took_s == ANSWER_S
        assert (bob.timestamps.writes, bob.sink.events) == (0, [])

        alice.dial(bob)
        await bob.sink.wait_up()
        before = (dict(bob.timestamps.seen), list(bob.sink.events))
        for replay in (unused, first_message_from(alice.key, bob, timestamp=WALL_MS * 1000)):
            answer, _ = await said(bob, nursery, replay)
            assert len(answer) > 100
            assert (bob.timestamps.seen, bob.sink.events) == before
        assert alice.links.send(bob.pk, wire.ENVELOPE, b"still there")
        await bob.sink.wait_messages(1)
        nursery.cancel_scope.cancel()


async def test_replayed_message_1_does_not_consume_peer_rate_limit(
    mock_clock: MockClock,
) -> None:
    """An eavesdropper can replay it from anywhere, faster than the peer may open links."""
    alice, bob = trusting(1, 2)
    async with running(bob):
        seen = Initiation(alice.pk, WALL_MS * 1000, VERSIONS)
        refusals = [bob.links._refusal(seen) for _ in range(2 * OPENINGS_BURST)]
    assert set(refusals) == {None}
    assert mock_clock.current_time() == 0.0


async def test_link_needs_a_ready_message_first(autojump_clock: MockClock) -> None:
    alice, bob = trusting(1, 2)
    ours, theirs = memory_stream_pair()
    dialling = Initiator(key=alice.key, peer=bob.pk, network=NETWORK, ephemeral_secret=b"\x44" * 32)
    async with running(bob) as nursery:
        nursery.start_soon(bob.transport.serve, theirs, "127.0.0.1")
        await ours.send_all(framed(dialling.initiate(WALL_MS * 1000)))
        answer = bytes(await ours.receive_some())
        keys = dialling.settle(answer[2:], WALL_MS)
        await ours.send_all(framed(keys.send.seal(wire.pack(wire.ENVELOPE, b"x"))))
        assert await ours.receive_some() == b""
    assert (bob.timestamps.writes, bob.sink.events) == (0, [])


async def test_trust_is_checked_again_at_the_first_record(
    autojump_clock: MockClock,
) -> None:
    alice, bob = trusting(1, 2)
    ours, theirs = memory_stream_pair()
    dialling = Initiator(key=alice.key, peer=bob.pk, network=NETWORK, ephemeral_secret=b"\x44" * 32)
    async with running(bob) as nursery:
        nursery.start_soon(bob.transport.serve, theirs, "127.0.0.1")
        await ours.send_all(framed(dialling.initiate(WALL_MS * 1000)))
        keys = dialling.settle(bytes(await ours.receive_some())[2:], WALL_MS)
        bob.trusted.clear()
        await ours.send_all(framed(keys.send.seal(wire.pack(wire.READY, b""))))
        assert await ours.receive_some() == b""
    assert (bob.timestamps.writes, bob.sink.events) == (0, [])


async def test_trusted_peer_connects_during_half_open_flood(autojump_clock: MockClock) -> None:
    """200 half-open connections compete for 64 slots. The oldest is evicted for the
    trusted peer.
    """
    alice, bob = trusting(1, 2)
    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [alice, bob])
        loris = []
        for _ in range(200):
            ours, theirs = memory_stream_pair()
            nursery.start_soon(bob.transport.serve, theirs, "127.0.0.1")
            await ours.send_all(b"\x00")
            loris.append(ours)
        await trio.testing.wait_all_tasks_blocked()
        assert len(bob.links.authenticator._half_open) == HALF_OPEN_MAX
        for crowded_out in loris[: 200 - HALF_OPEN_MAX]:
            assert await crowded_out.receive_some() == b""
        assert trio.current_time() == 0.0, "closed to make room, not because it was slow"
        began = trio.current_time()
        alice.dial(bob)
        await bob.sink.wait_up()
        assert trio.current_time() == began, "without waiting for any of them to time out"
        nursery.cancel_scope.cancel()


async def test_flooding_address_is_refused_early(
    autojump_clock: MockClock,
) -> None:
    bob = Node(2)
    async with running(bob) as nursery:
        for _ in range(4):
            ours, theirs = memory_stream_pair()
            nursery.start_soon(bob.transport.serve, theirs, "203.0.113.9")
            await ours.send_all(b"\x00")
        answer, took_s = await said(bob, nursery, b"\x00")
        assert (answer, took_s) == (b"", 0.0)
    assert bob.sink.notes[0][1]["why"] == "too many handshakes at once"


async def test_tcp_listener_disconnects_stranger_without_response() -> None:
    """The same check over real TCP."""
    alice, bob = Node(1), Node(2)
    async with trio.open_nursery() as nursery:
        address = await start_real(nursery, bob)
        with trio.fail_after(60):
            stream = await trio.open_tcp_stream(address.host, address.port)
            await stream.send_all(first_message_from(alice.key, bob))
            assert await stream.receive_some() == b""
            await bob.sink.wait_note("link.stranger")
        await stream.aclose()
        nursery.cancel_scope.cancel()


ALICE, BOB, EVE = key_of(1), key_of(2), key_of(3)
HOUR_MS = 3_600_000


def grant_to(holder: SigningKey, giver: SigningKey = BOB, until_ms: int = WALL_MS + 1_000) -> Grant:
    return make_grant(
        giver,
        holder.public_key,
        rights=[Right.parse("a2a:echo")],
        scope=Scope(),
        network=NETWORK,
        nonce=bytes(16),
        issued_ms=until_ms - HOUR_MS,
        until_ms=until_ms,
    )


class GrantFake:
    """A fake of the node's grant handling, which counts its checks."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self.to_show: dict[bytes, bytes] = {}
        self.looks = 0

    def chain_for(self, peer: bytes) -> bytes:
        return self.to_show.get(peer, b"")

    def why_not(self, peer: bytes, chain: bytes) -> str | None:
        self.looks += 1
        try:
            open_grant(
                chain,
                network=NETWORK,
                now_ms=self._node.wall_ms,
                holder=peer,
                issuer=self._node.pk,
            )
        except IdentityError as refusal:
            return str(refusal)
        return None

    def take(self, peer: bytes, chain: bytes) -> None:
        if self.why_not(peer, chain) is None:
            self._node.trusted.add(peer)


def host() -> tuple[Node, GrantFake]:
    bob = Node(2)
    bob.grants = grants = GrantFake(bob)
    return bob, grants


def first_message_with(chain: bytes, key: SigningKey = ALICE) -> bytes:
    dialling = Initiator(
        key=key, peer=BOB.public_key, network=NETWORK, ephemeral_secret=b"\x44" * 32
    )
    return framed(dialling.initiate(WALL_MS * 1000, chain))


async def test_valid_grant_admits_stranger(autojump_clock: MockClock) -> None:
    alice, (bob, _) = Node(1, trusted={BOB.public_key}), host()
    alice.grants = shows = GrantFake(alice)
    shows.to_show[bob.pk] = grant_to(ALICE).raw
    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [alice, bob])
        alice.dial(bob)
        await bob.sink.wait_up()
        # When trust expires, as a grant does, the link closes within a second.
        bob.trusted.clear()
        began = trio.current_time()
        await bob.sink.wait_down()
        assert trio.current_time() - began <= 1.0
        nursery.cancel_scope.cancel()


BAD = {
    "for somebody else": grant_to(EVE).raw,
    "from somebody else": grant_to(ALICE, EVE).raw,
    "over": grant_to(ALICE, until_ms=WALL_MS).raw,
    "another signature": one_bit_off(grant_to(ALICE).raw),
    "no grant at all": b"\x80" * 400,
    "as long as may be": bytes(CHAIN_BYTES_MAX),
}


@pytest.mark.parametrize("what", BAD)
async def test_invalid_grant_gets_no_answer(what: str, autojump_clock: MockClock) -> None:
    bob, _ = host()
    async with running(bob) as nursery:
        answer, took_s = await said(bob, nursery, first_message_with(BAD[what]))
    assert answer == b""
    assert took_s < 1
    assert (bob.timestamps.writes, bob.sink.events, bob.trusted) == (0, [], set())
    name, facts = bob.sink.notes[0]
    assert name == "link.stranger"
    assert facts["did"] == str(ALICE.did)
    assert facts["why"]


async def test_replayed_grant_is_not_stored(autojump_clock: MockClock) -> None:
    """Message 1 may be a replay, so nothing is stored until the first record decrypts."""
    bob, _ = host()
    async with running(bob) as nursery:
        answer, _ = await said(bob, nursery, first_message_with(grant_to(ALICE).raw))
        assert len(answer) > 100
    assert (bob.timestamps.writes, bob.sink.events, bob.trusted) == (0, [], set())


async def test_grant_expiring_before_first_record_is_refused(
    autojump_clock: MockClock,
) -> None:
    bob, _ = host()
    ours, theirs = memory_stream_pair()
    dialling = Initiator(
        key=ALICE, peer=BOB.public_key, network=NETWORK, ephemeral_secret=b"\x44" * 32
    )
    async with running(bob) as nursery:
        nursery.start_soon(bob.transport.serve, theirs, "127.0.0.1")
        await ours.send_all(framed(dialling.initiate(WALL_MS * 1000, grant_to(ALICE).raw)))
        keys = dialling.settle(bytes(await ours.receive_some())[2:], WALL_MS)
        bob.wall_ms += 1_000
        await ours.send_all(framed(keys.send.seal(wire.pack(wire.READY, b""))))
        assert await ours.receive_some() == b""
    assert (bob.timestamps.writes, bob.sink.events) == (0, [])


async def test_grant_checks_for_strangers_are_limited(autojump_clock: MockClock) -> None:
    bob, grants = host()
    count = GRANT_LOOKS_PER_SOURCE_MAX + 3
    async with running(bob) as nursery:
        for number in range(count):
            key = SigningKey.from_seed(bytes([99, number]) + bytes(30))
            assert (await said(bob, nursery, first_message_with(grant_to(EVE).raw, key)))[0] == b""
    assert grants.looks == GRANT_LOOKS_PER_SOURCE_MAX
    assert count < LINES_PER_MINUTE_MAX


def test_grant_checks_are_limited_by_address_and_in_total() -> None:
    looks = GrantCheckLimit()
    assert sum(looks.may_look("a", 0.0) for _ in range(20)) == GRANT_LOOKS_PER_SOURCE_MAX
    assert looks.may_look("a", 1.0)
    assert not looks.may_look("a", 1.0)
    crowd = sum(looks.may_look(str(number), 1.0) for number in range(3 * GRANT_LOOKS_PER_S_MAX))
    assert crowd <= GRANT_LOOKS_PER_S_MAX
    assert looks.may_look(None, 2.0), "loopback shares only the ration of all"


def test_grant_is_checked_only_after_the_key_is_proved() -> None:
    """A message that fails to decrypt triggers no grant check."""
    asked: list[bytes] = []

    def is_granted(key: bytes, _chain: bytes) -> bool:
        asked.append(key)
        return True

    message = bytearray(first_message_with(grant_to(ALICE).raw)[2:])
    message[-1] ^= 1
    listener = Responder(key=BOB, network=NETWORK, ephemeral_secret=b"\x32" * 32)
    with pytest.raises(HandshakeFailed):
        listener.read(
            bytes(message),
            is_trusted=lambda _: False,
            asks_name=lambda _: True,
            asks_grant=lambda: True,
            is_granted=is_granted,
        )
    assert asked == []


def test_grant_with_negated_trusted_key_is_refused() -> None:
    """One secret has two DIDs. A peer that is trusted under one cannot connect under the other."""
    chain = grant_to(ALICE).raw
    bob = Node(2)
    message = forged(ALICE, bob, Initiation(twin(ALICE.public_key), 1, (1, 1), chain).encode())[2:]
    listener = Responder(key=BOB, network=NETWORK, ephemeral_secret=b"\x32" * 32)
    with pytest.raises(Stranger):
        listener.read(
            message,
            is_trusted=lambda key: key == ALICE.public_key,
            asks_name=lambda _: True,
            asks_grant=lambda: True,
            is_granted=lambda _key, _chain: True,
        )


def test_message_without_a_grant_causes_no_check() -> None:
    asks: list[str] = []

    def asks_grant() -> bool:
        asks.append("asked")
        return True

    listener = Responder(key=BOB, network=NETWORK, ephemeral_secret=b"\x32" * 32)
    with suppress(Stranger):
        listener.read(
            first_message_with(b"")[2:],
            is_trusted=lambda _: False,
            asks_name=lambda _: False,
            asks_grant=asks_grant,
        )
    assert asks == []


@given(st.binary(min_size=1, max_size=600))
def test_grant_is_sent_unchanged(chain: bytes) -> None:
    initiation = Initiation(ALICE.public_key, 7, (1, 1), chain)
    assert Initiation.decode(initiation.encode()) == initiation
    assert read(first_message_with(chain)[2:], ALICE.public_key).grant == chain


def test_longest_grant_chain_fits_in_message_1() -> None:
    assert len(first_message_with(bytes(CHAIN_BYTES_MAX))) - 2 <= MESSAGE_1_BYTES_MAX
    assert len(first_message_with(b"")) - 2 <= MESSAGE_BYTES_MAX


async def test_oversized_message_1_is_rejected(autojump_clock: MockClock) -> None:
    bob, _ = host()
    async with running(bob) as nursery:
        answer, _ = await said(bob, nursery, framed(bytes(MESSAGE_1_BYTES_MAX + 1)))
    assert answer == b""
    assert "too long" in str(bob.sink.notes[0][1]["why"])


SECRET = b"s" * 16
INVITATION = invitation_key(SECRET).public_key


class InvitationFake:
    """A fake of the node's invitations: it has one, for the first joiner."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self.used_by: bytes | None = None
        self.secret = b""
        self.looks = 0

    def secret_for(self, _peer: bytes) -> bytes:
        return self.secret

    def why_not(self, peer: bytes, invitation: bytes) -> str | None:
        self.looks += 1
        is_free = invitation == INVITATION and self.used_by in (None, peer)
        return None if is_free else "its invitation is not known here"

    def take(self, peer: bytes, invitation: bytes) -> None:
        if self.why_not(peer, invitation) is None:
            self.used_by = peer
            self._node.trusted.add(peer)


def inviting() -> tuple[Node, InvitationFake]:
    bob = Node(2)
    bob.invitations = invitations = InvitationFake(bob)

    def greet(peer: bytes) -> None:
        bob.links.send(peer, wire.HELLO, b"hello")

    bob.sink.on_up = greet
    return bob, invitations


def message_with(secret: bytes, key: SigningKey = ALICE) -> bytes:
    dialling = Initiator(
        key=key, peer=BOB.public_key, network=NETWORK, ephemeral_secret=b"\x44" * 32
    )
    return framed(dialling.initiate(WALL_MS * 1000, secret=secret))


async def test_invitation_admits_only_one_stranger(autojump_clock: MockClock) -> None:
    alice, eve, (bob, invitations) = Node(1), Node(3), inviting()
    for node in (alice, eve):
        node.invitations = theirs = InvitationFake(node)
        theirs.secret = SECRET
    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [alice, eve, bob])
        assert await alice.links.dialer.dial_once(bob.pk, (at(bob),)) == str(at(bob))
        assert bob.trusted == {alice.pk}
        with pytest.raises(Unanswered):
            await eve.links.dialer.dial_once(bob.pk, (at(bob),))
        nursery.cancel_scope.cancel()
    assert (bob.trusted, invitations.used_by) == ({alice.pk}, alice.pk)


async def test_joiner_with_wrong_secret_gets_no_response(autojump_clock: MockClock) -> None:
    bob, _ = inviting()
    async with running(bob) as nursery:
        answer, took_s = await said(bob, nursery, message_with(b"t" * 16))
    assert answer == b""
    assert took_s < 1
    assert (bob.timestamps.writes, bob.sink.events, bob.trusted) == (0, [], set())
    assert bob.sink.notes[0][0] == "link.stranger"
    assert bob.sink.notes[0][1]["why"] == "its invitation is not known here"


async def test_replayed_message_does_not_consume_invitation(autojump_clock: MockClock) -> None:
    bob, invitations = inviting()
    async with running(bob) as nursery:
        answer, _ = await said(bob, nursery, message_with(SECRET))
        assert len(answer) > 100
    assert (invitations.used_by, bob.trusted) == (None, set())


async def test_invitation_secret_guesses_are_rate_limited(autojump_clock: MockClock) -> None:
    bob, invitations = inviting()
    async with running(bob) as nursery:
        for number in range(GRANT_LOOKS_PER_SOURCE_MAX + 3):
            key = SigningKey.from_seed(bytes([99, number]) + bytes(30))
            assert (await said(bob, nursery, message_with(bytes([number]) * 16, key)))[0] == b""
    assert invitations.looks == GRANT_LOOKS_PER_SOURCE_MAX


def test_invitation_proof_is_bound_to_one_handshake() -> None:
    """An attacker who learns a proof, for example with the listener's stolen key, cannot
    reuse it.
    """
    listener = Responder(key=BOB, network=NETWORK, ephemeral_secret=b"\x32" * 32)
    proof = read(message_with(SECRET)[2:], ALICE.public_key).proof
    assert proof[:32] == INVITATION
    stolen = Initiation(EVE.public_key, 1, (1, 1), proof=proof)
    with pytest.raises(HandshakeFailed, match="another handshake"):
        listener.read(
            forged(EVE, Node(2), stolen.encode())[2:],
            is_trusted=lambda _: False,
            asks_name=lambda _: True,
            asks_grant=lambda: True,
            is_invited=lambda _key, _invitation: True,
        )
