"""Links between nodes, over loopback TCP and over memory streams in virtual time."""

import errno
import socket
import threading
from functools import partial
from typing import NoReturn

import pytest
import trio
from trio.testing import MockClock

from akshi_mesh.transport.address import Address
from akshi_mesh.transport.base import Connection
from akshi_mesh.transport.errors import BUG, NoAddressAnswers
from akshi_mesh.transport.handshake import TIMESTAMP_AHEAD_MAX, TIMESTAMP_MAX
from akshi_mesh.transport.reconnect_policy import PAUSE_MAX_S, REFUSED_PAUSE_MAX_S, REPLACED
from akshi_mesh.transport.tcp import LOOKUPS_MAX, NameLookups, TcpStream, _connect
from akshi_mesh.transport.wire import ENVELOPE, SYNC
from identity.errors import AkshiError
from tests.akshi_mesh.transport.world import WALL_MS, Node, at, start_real, start_virtual, trusting

pytestmark = pytest.mark.slow("long")


async def test_hanging_dns_lookups_do_not_use_shared_thread_pool(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The DNS server never responds, and each dial times out before its thread ends."""
    is_over = threading.Event()

    def hang(
        host: object, _port: object, _family: int, _type: int, _proto: int, flags: int
    ) -> None:
        if flags & socket.AI_NUMERICHOST:
            raise socket.gaierror(socket.EAI_NONAME, "no address")
        is_over.wait()

    monkeypatch.setattr(socket, "getaddrinfo", hang)
    trio.socket.set_custom_hostname_resolver(NameLookups())
    try:
        for number in range(LOOKUPS_MAX + 2):
            with trio.move_on_after(0.01):
                await trio.open_tcp_stream(f"peer{number}.example", 4820)
        assert trio.to_thread.current_default_thread_limiter().borrowed_tokens == 0
    finally:
        is_over.set()


async def test_two_nodes_exchange_messages_over_loopback() -> None:
    """Messages arrive in order, attributed to their sender."""
    alice, bob = trusting(1, 2)
    async with trio.open_nursery() as nursery:
        address = await start_real(nursery, bob)
        await start_real(nursery, alice)
        alice.dial(bob, address)
        with trio.fail_after(60):
            await alice.sink.wait_up()
            await bob.sink.wait_up()
            for number in range(100):
                assert alice.links.send(bob.pk, ENVELOPE, b"task %d" % number)
            assert bob.links.send(alice.pk, SYNC, b"frontier")
            await bob.sink.wait_messages(100)
            await alice.sink.wait_messages(1)
        nursery.cancel_scope.cancel()
    assert bob.sink.received == [(alice.pk, ENVELOPE, b"task %d" % n) for n in range(100)]
    assert alice.sink.received == [(bob.pk, SYNC, b"frontier")]


async def test_two_nodes_exchange_messages_in_virtual_time(autojump_clock: MockClock) -> None:
    """The same code over memory streams."""
    alice, bob = trusting(1, 2)
    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [alice, bob])
        alice.dial(bob)
        await alice.sink.wait_up()
        await bob.sink.wait_up()
        assert alice.links.send(bob.pk, ENVELOPE, b"hello")
        await bob.sink.wait_messages(1)
        nursery.cancel_scope.cancel()
    assert bob.sink.received == [(alice.pk, ENVELOPE, b"hello")]


async def test_dial_to_distrusting_peer_logs_hint_once_and_recovers(
    autojump_clock: MockClock,
) -> None:
    """Only one side trusts the other. Both operators are told what to do."""
    alice, bob = trusting(1, 2)
    bob.trusted.clear()
    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [alice, bob])
        alice.dial(bob)
        facts = await alice.sink.wait_note("link.unreached")
        assert facts["why"] == (
            "no answer: it may not trust this node, or be in a network other than 'akshi'"
        )
        assert facts["hint"] == f"on the other machine: akshi-node trust add {alice.did}"
        [info] = alice.links.links()
        assert info.last_failure == facts["why"]
        assert info.state == "waiting"
        assert (await bob.sink.wait_note("link.stranger"))["did"] == alice.did
        bob.trusted.add(alice.pk)
        began = trio.current_time()
        await alice.sink.wait_up()
        assert trio.current_time() - began < PAUSE_MAX_S
        [info] = alice.links.links()
        assert (info.state, info.last_failure, info.dialled_by_us) == ("up", None, True)
        assert (await alice.sink.wait_note("link.unreached")) == facts, "said once"
        assert len(alice.sink.notes) == 1
        nursery.cancel_scope.cancel()


async def test_reach_returns_link_or_raises_reason(autojump_clock: MockClock) -> None:
    """`reach` dials immediately, even during a backoff, and tries the newest address first."""
    alice, bob = trusting(1, 2)
    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [alice, bob])
        nowhere = Address("node", 99, "memory")
        alice.addresses.suggest(bob.pk, nowhere, source="peers", pause_s=30.0)
        for _ in range(2):
            with pytest.raises(NoAddressAnswers, match="connection refused"):
                await alice.links.reach(bob.pk)
            assert trio.current_time() == 0.0
        dial, began = alice.transport.dial, trio.Event()

        async def dial_slowly(peer: bytes, address: Address) -> Connection:
            if address == nowhere:
                began.set()
                await trio.sleep(5)
            return await dial(peer, address)

        alice.transport.dial = dial_slowly  # type: ignore[method-assign]
        alice.links.forget(bob.pk, "to begin anew")
        alice.addresses.suggest(bob.pk, nowhere, source="trust")
        alice.links.keep(bob.pk)
        await began.wait()
        alice.addresses.suggest(bob.pk, at(bob), source="operator")
        await alice.links.reach(bob.pk)
        assert trio.current_time() == 0.0
        await alice.links.reach(bob.pk)
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("reason", "who"),
    [
        (errno.ECONNREFUSED, "on the other machine: akshi-node run"),
        (errno.ENETUNREACH, "this machine"),
        (errno.EHOSTUNREACH, "the other machine is on"),
    ],
)
async def test_connection_error_hint_says_which_machine_to_check(
    reason: int, who: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(_host: str, _port: int) -> None:
        raise OSError(reason, "")

    monkeypatch.setattr(trio, "open_tcp_stream", fail)
    with pytest.raises(NoAddressAnswers) as failure:
        await _connect(Address("192.0.2.7", 4820))
    assert who in (failure.value.hint or "")


@pytest.mark.parametrize("platform", ["darwin", "linux"])
async def test_only_macos_mentions_the_local_network_permission(platform, monkeypatch):
    async def fail(_host, _port):
        raise OSError(errno.EHOSTUNREACH, "")

    monkeypatch.setattr(trio, "open_tcp_stream", fail)
    monkeypatch.setattr("sys.platform", platform)
    with pytest.raises(NoAddressAnswers) as failure:
        await _connect(Address("192.168.1.7", 4820))
    assert ("Local Network" in failure.value.hint) == (platform == "darwin")


@pytest.mark.parametrize("host", ["::1%a..b", f"::1%{'a' * 64}"])
async def test_invalid_host_name_fails_only_its_dial(host: str) -> None:
    with pytest.raises(NoAddressAnswers):
        await _connect(Address(host, 4820))


def bug(*_: object, **__: object) -> NoReturn:
    raise ZeroDivisionError


@pytest.mark.parametrize("place", ["dial", "handshake", "link_up", "message"])
async def test_handler_bug_closes_one_connection_and_node_redials(
    place: str, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    alice, bob, carol = trusting(1, 2, 3)
    bugs = alice.sink.bugs = bob.sink.bugs = []
    bob.trusted.remove(carol.pk)  # no relay
    bob.sink.on_up = lambda peer: None if bob.links.send(peer, ENVELOPE, b"odd") else bug()
    owner, name = {
        "dial": (alice.timestamps, "next_timestamp"),
        "handshake": (bob.timestamps, "accept"),
        "link_up": (alice.sink, "on_up"),
        "message": (alice.sink, "on_message"),
    }[place]
    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [alice, bob, carol])
        carol.dial(alice)
        await alice.sink.wait_up()
        with monkeypatch.context() as patch:
            patch.setattr(owner, name, bug)
            alice.dial(bob)
            await trio.sleep(60)
        assert {peer for peer, _ in bugs} == {None if place == "handshake" else bob.pk}
        times = sorted({at for _, at in bugs})  # a dial also tries a relay
        assert times[-1] - times[-2] > 2 * (times[1] - times[0]), "it backs off"
        assert (BUG in alice.sink.downs) == (place in {"link_up", "message"})
        await trio.sleep(2 * PAUSE_MAX_S)
        assert alice.links.is_neighbour(bob.pk)
        assert carol.sink.downs == []
        nursery.cancel_scope.cancel()


async def test_reach_fails_for_peer_without_address_or_relay(autojump_clock: MockClock) -> None:
    alice, bob, carol = trusting(1, 2, 3)
    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [alice, bob])
        alice.dial(bob)
        await alice.sink.wait_up()
        with (
            trio.fail_after(10),
            pytest.raises(NoAddressAnswers, match="the peer has no known address"),
        ):
            await alice.links.reach(carol.pk)
        nursery.cancel_scope.cancel()


async def test_failed_dial_is_ignored_after_peer_connects_inbound(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    alice, bob = trusting(1, 2)
    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [alice, bob])

        async def failing_dial(_peer: bytes, _address: Address) -> Connection:
            await trio.sleep(5)
            raise NoAddressAnswers("no connection")

        monkeypatch.setattr(alice.transport, "dial", failing_dial)
        alice.dial(bob)
        await trio.sleep(1)
        bob.dial(alice)
        await trio.sleep(10)
        (info,) = alice.links.links()
        assert (info.state, info.last_failure) == ("up", None)
        nursery.cancel_scope.cancel()


async def test_a_peer_that_is_trusted_again_is_linked_within_twenty_seconds(
    autojump_clock: MockClock,
) -> None:
    """This holds after any period of distrust, after short-lived links, and after a ban."""
    alice, bob = trusting(1, 2)
    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [alice, bob])
        alice.dial(bob)
        for count in range(1, 8):
            await alice.sink.wait_up(count)
            bob.links.ban(alice.pk, for_s=3_600, why="a bad signature")
            bob.trusted.clear()
            bob.links.forget(alice.pk, "it is no longer trusted")
            await trio.sleep(300)
            bob.trusted.add(alice.pk)
            began = trio.current_time()
            await alice.sink.wait_up(count + 1)
            assert trio.current_time() - began <= REFUSED_PAUSE_MAX_S
        nursery.cancel_scope.cancel()


async def test_node_probes_peers_after_suspend(
    autojump_clock: MockClock,
) -> None:
    alice, bob = trusting(1, 2)
    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [alice, bob])
        alice.dial(bob)
        await alice.sink.wait_up()
        (before,) = alice.links.links()
        alice.slept_s = 3_600
        await trio.sleep(10)
        (after,) = alice.links.links()
        assert after.bytes_received > before.bytes_received, "it answered"
        assert alice.sink.downs == []
        nursery.cancel_scope.cancel()


async def test_stale_handshake_timestamp_recovers_on_second_connection(
    autojump_clock: MockClock,
) -> None:
    """The initiator's clock went back a day, and its peer remembers the later timestamp."""
    alice, bob = trusting(1, 2)
    bob.timestamps.accept(alice.pk, alice.timestamps.clock_us + TIMESTAMP_AHEAD_MAX)
    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [alice, bob])
        alice.dial(bob)
        await alice.sink.wait_up()
        assert trio.current_time() == 0.0
        nursery.cancel_scope.cancel()
    assert alice.sink.notes == []
    assert bob.timestamps.seen[alice.pk] == alice.timestamps.clock_us + TIMESTAMP_AHEAD_MAX + 1


TOMORROW = WALL_MS * 1_000 + TIMESTAMP_AHEAD_MAX


@pytest.mark.parametrize("highest", [TOMORROW + 1, TIMESTAMP_MAX - 1, TIMESTAMP_MAX])
async def test_peer_cannot_raise_our_timestamps_far(
    autojump_clock: MockClock, highest: int
) -> None:
    """The claimed value would be stored, and no later timestamp could exceed it."""
    alice, bob = trusting(1, 2)
    bob.timestamps.accept(alice.pk, highest)
    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [alice, bob])
        alice.dial(bob)
        facts = await alice.sink.wait_note("link.unreached")
        assert "days ahead of our clock" in str(facts["why"])
        assert "date" in str(facts["hint"])
        nursery.cancel_scope.cancel()
    assert alice.timestamps.sent[bob.pk] == alice.timestamps.clock_us


@pytest.mark.parametrize("order", [(1, 2), (2, 1)])
async def test_simultaneous_connections_become_one_link(
    autojump_clock: MockClock, order: tuple[int, int]
) -> None:
    """The link that the smaller key dialed survives and carries messages."""
    nodes = {node.number: node for node in trusting(1, 2)}
    first, second = nodes[order[0]], nodes[order[1]]
    smaller = min(nodes.values(), key=lambda node: node.pk)
    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [first, second])
        first.dial(second)
        second.dial(first)
        await trio.sleep(60)
        for node, other in ((first, second), (second, first)):
            [info] = node.links.links()
            assert (info.state, info.dialled_by_us) == ("up", node is smaller)
            assert node.links.send(other.pk, ENVELOPE, b"hello")
            await other.sink.wait_messages(1)
            ups = [what for what, _ in node.sink.events if what == "up"]
            assert len(ups) == len(node.sink.downs) + 1
        nursery.cancel_scope.cancel()


async def test_duplicate_key_report_is_attributed_to_peer(
    autojump_clock: MockClock,
) -> None:
    """An operator who believed it might discard a good key."""
    alice, bob = trusting(1, 2)
    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [alice, bob])
        alice.dial(bob)
        await bob.sink.wait_up()
        (live,) = bob.links._live.values()
        live.link.close(REPLACED)
        claimed = await alice.sink.wait_note("node.key_shared")
        assert str(claimed["why"]).startswith(
            "the peer says: two running nodes use the key of this node"
        )
        assert str(claimed["hint"]).startswith("if you have copied the home, ")
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("does_joiner_dial", [True, False])
async def test_invitation_between_linked_peers_is_not_a_duplicate_key(
    autojump_clock: MockClock, does_joiner_dial: bool
) -> None:
    joiner, inviter = trusting(1, 2)
    caller, called = (joiner, inviter) if does_joiner_dial else (inviter, joiner)
    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [joiner, inviter])
        caller.dial(called)
        await trio.sleep(100)
        await joiner.links.dialer.dial_once(inviter.pk, (at(inviter),))
        await trio.sleep(100)
        assert "key_shared" not in str(joiner.sink.notes + inviter.sink.notes)
        assert joiner.links.info(inviter.pk).state == "up"

        inviter.links.close(joiner.pk, REPLACED)  # a later report is still believed
        await joiner.sink.wait_note("node.key_shared")
        nursery.cancel_scope.cancel()


async def test_removed_peer_is_disconnected_and_not_redialled(autojump_clock: MockClock) -> None:
    """After its trust is removed, the peer gets no reason and cannot reconnect."""
    alice, bob = trusting(1, 2)
    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [alice, bob])
        alice.dial(bob)
        await bob.sink.wait_up()
        bob.trusted.clear()
        bob.links.forget(alice.pk, "trust was removed")
        assert bob.sink.downs == ["trust was removed"]
        assert not bob.links.send(alice.pk, ENVELOPE, b"x")
        assert bob.links.links() == []
        await alice.sink.wait_down()
        assert alice.sink.downs == ["the peer closed the connection"]
        await trio.sleep(100)
        assert bob.sink.events == [("up", alice.pk), ("down", alice.pk)]
        alice.links.forget(bob.pk, "done")
        count = len(alice.sink.notes)
        await trio.sleep(100)
        assert len(alice.sink.notes) == count
        nursery.cancel_scope.cancel()


async def test_trust_that_expires_closes_the_link_within_a_second(
    autojump_clock: MockClock,
) -> None:
    alice, bob = trusting(1, 2)
    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [alice, bob])
        alice.dial(bob)
        await bob.sink.wait_up()
        await trio.sleep(7.5)
        bob.trusted.clear()
        expired_at = trio.current_time()
        await bob.sink.wait_down()
        assert trio.current_time() - expired_at <= 1.0
        assert bob.sink.downs == ["it is no longer trusted"]
        nursery.cancel_scope.cancel()


async def test_a_peer_we_do_not_trust_is_not_dialled(autojump_clock: MockClock) -> None:
    alice, bob = trusting(1, 2)
    alice.trusted.clear()
    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [alice, bob])
        alice.dial(bob)
        facts = await alice.sink.wait_note("link.unreached")
        assert facts["hint"] == f"akshi-node trust add {bob.did}"
        nursery.cancel_scope.cancel()
    assert bob.sink.notes == []


async def test_banned_peer_is_told_ban_duration(autojump_clock: MockClock) -> None:
    """After three bad signatures, both the close and later refusals give the reason."""
    alice, bob = trusting(1, 2)
    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [alice, bob])
        alice.dial(bob)
        await bob.sink.wait_up()
        bob.links.ban(alice.pk, for_s=600, why="3 bad signatures")
        facts = await alice.sink.wait_note("link.unreached")
        assert alice.sink.downs == ["the peer closed it: 3 bad signatures"]
        assert facts["why"] == "the peer has banned this node for 600 s"
        assert (await bob.sink.wait_note("link.refused"))["why"] == "refused: banned"
        bob.dial(alice)
        assert (await bob.sink.wait_note("link.unreached"))[
            "why"
        ] == "this node has banned the peer"
        await alice.sink.wait_up(2)
        assert trio.current_time() == pytest.approx(600, abs=2)
        nursery.cancel_scope.cancel()


async def test_an_older_link_is_replaced_only_by_a_live_one(autojump_clock: MockClock) -> None:
    """The peer restarted, and this node has not noticed yet."""
    alice, bob = trusting(1, 2)
    again = Node(1, trusted={bob.pk}, timestamps=alice.timestamps)
    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [alice, bob])
        alice.dial(bob)
        await bob.sink.wait_up()
        await start_virtual(nursery, [again])
        again.links = again.make({2: bob.transport})
        await nursery.start(partial(again.links.run, listen=None))
        again.dial(bob)
        await bob.sink.wait_up(2)
        assert bob.sink.downs == ["replaced by a newer link"]
        assert bob.links.send(alice.pk, ENVELOPE, b"to the new one")
        await again.sink.wait_messages(1)
        nursery.cancel_scope.cancel()


async def test_dial_uses_first_address_that_reaches_peer(
    autojump_clock: MockClock,
) -> None:
    alice, bob, eve = trusting(1, 2, 3)
    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [alice, bob, eve])
        alice.dial(bob, Address("127.0.0.1", 99), at(eve), at(bob))
        await alice.sink.wait_up()
        assert alice.links.links()[0].address == str(at(bob))
        nursery.cancel_scope.cancel()


async def test_another_node_at_the_address_is_refused(autojump_clock: MockClock) -> None:
    """Eve does not have Bob's key, so she can neither decrypt message 1 nor respond."""
    alice, bob, eve = trusting(1, 2, 3)
    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [alice, bob, eve])
        alice.dial(bob, at(eve))
        facts = await alice.sink.wait_note("link.unreached")
        assert str(facts["why"]).startswith("no answer: ")
        nursery.cancel_scope.cancel()
    assert eve.sink.events == []


@pytest.mark.parametrize("answer", [bytes(32), bytes(200), b"\xff" * 3, b""])
async def test_garbage_handshake_response_fails_dial_with_reason(
    autojump_clock: MockClock, answer: bytes
) -> None:
    alice, bob = trusting(1, 2)

    async def speak_nonsense(stream: trio.abc.Stream, _host: str) -> None:
        await stream.receive_some()
        await stream.send_all(len(answer).to_bytes(2, "big") + answer)
        await trio.sleep(1)
        await stream.aclose()

    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [alice, bob])
        bob.transport.serve = speak_nonsense  # type: ignore[method-assign]
        alice.dial(bob)
        why = (await alice.sink.wait_note("link.unreached"))["why"]
        assert why == f"something other than {bob.did} answered at {at(bob)}"
        nursery.cancel_scope.cancel()


async def test_dial_to_silent_peer_times_out(autojump_clock: MockClock) -> None:
    alice, bob = trusting(1, 2)

    async def never_respond(_stream: trio.abc.Stream, _host: str) -> None:
        await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [alice, bob])
        bob.transport.serve = never_respond  # type: ignore[method-assign]
        alice.dial(bob)
        await trio.sleep(1)
        assert alice.links.links()[0].state == "dialling"
        assert (await alice.sink.wait_note("link.unreached"))["why"] == "no answer within 5 s"
        nursery.cancel_scope.cancel()


async def test_removed_peer_cancels_a_running_dial(autojump_clock: MockClock) -> None:
    alice, bob = trusting(1, 2)

    async def never_respond(_stream: trio.abc.Stream, _host: str) -> None:
        await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, [alice, bob])
        bob.transport.serve = never_respond  # type: ignore[method-assign]
        alice.dial(bob)
        await trio.sleep(1)
        alice.links.forget(bob.pk, "never mind")
        await trio.sleep(100)
        assert (alice.sink.notes, alice.links.links()) == ([], [])
        nursery.cancel_scope.cancel()


async def test_node_does_not_connect_to_itself() -> None:
    alice = Node(1)
    with pytest.raises(AkshiError, match="cannot connect to itself"):
        alice.links.keep(alice.pk)


async def test_port_in_use_error_suggests_listen_option() -> None:
    alice, bob = trusting(1, 2)
    async with trio.open_nursery() as nursery:
        address = await start_real(nursery, alice)
        with pytest.RaisesGroup(
            pytest.RaisesExc(AkshiError, match="address already in use")
        ) as refused:
            await bob.links.run(listen=address)
        assert "--listen" in (refused.value.exceptions[0].hint or "")
        nursery.cancel_scope.cancel()


async def test_refused_connection_is_unreachable() -> None:
    alice, bob = trusting(1, 2)
    async with trio.open_nursery() as nursery:
        await start_real(nursery, alice)
        alice.dial(bob, Address("127.0.0.1", 9))
        with trio.fail_after(60):
            facts = await alice.sink.wait_note("link.unreached")
        assert facts["why"] == "127.0.0.1:9: connection refused"
        assert facts["hint"].startswith("on the other machine: akshi-node run --detach; if it runs")
        assert "--listen 127.0.0.1:9 --keep" in facts["hint"]
        [info] = alice.links.links()
        assert info.next_try_s is not None, "the next dial is planned"
        nursery.cancel_scope.cancel()


async def test_both_ends_of_tcp_link_set_nodelay() -> None:
    """Without TCP_NODELAY, a comparable product loses 88 ms per round trip."""
    alice, bob = trusting(1, 2)
    async with trio.open_nursery() as nursery:
        alice.dial(bob, await start_real(nursery, bob))
        await start_real(nursery, alice)
        with trio.fail_after(60):
            await alice.sink.wait_up()
            await bob.sink.wait_up()
        for node in (alice, bob):
            [live] = node.links._live.values()
            assert isinstance(live.link._stream, TcpStream)
            assert live.link._stream._socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
        nursery.cancel_scope.cancel()


async def test_a_peer_that_vanishes_is_dialled_again() -> None:
    """The TCP connection breaks, the policy redials, and messages flow again."""
    alice, bob = trusting(1, 2)
    async with trio.open_nursery() as nursery:
        await start_real(nursery, alice)
        with trio.fail_after(60):
            async with trio.open_nursery() as brief:
                address = await start_real(brief, bob)
                alice.dial(bob, address)
                await bob.sink.wait_up()
                brief.cancel_scope.cancel()
            await alice.sink.wait_down()
            assert bob.sink.downs == ["the node is stopping"]
            bob.links = bob.make({})
            await nursery.start(partial(bob.links.run, listen=address))
            await alice.sink.wait_up(2)
            assert alice.links.send(bob.pk, ENVELOPE, bytes(60_000))
            await bob.sink.wait_messages(1)
        nursery.cancel_scope.cancel()


async def test_heavy_two_way_tcp_traffic_arrives_complete_and_in_order() -> None:
    """This exercises full queues, partial writes, credit and both lanes."""
    alice, bob = trusting(1, 2)
    sizes = [1, 300, 5_000, 60_000]

    async def pour(node: Node, peer: bytes, kind: int) -> None:
        for number in range(400):
            body = b"%d|" % number + bytes(sizes[number % 4])
            while not node.links.send(peer, kind, body):
                await node.sink.heard.wait()

    async with trio.open_nursery() as nursery:
        alice.dial(bob, await start_real(nursery, bob))
        await start_real(nursery, alice)
        with trio.fail_after(60):
            await alice.sink.wait_up()
            await bob.sink.wait_up()
            async with trio.open_nursery() as pouring:
                for kind in (ENVELOPE, SYNC):
                    pouring.start_soon(pour, alice, bob.pk, kind)
                    pouring.start_soon(pour, bob, alice.pk, kind)
            await alice.sink.wait_messages(800)
            await bob.sink.wait_messages(800)
        nursery.cancel_scope.cancel()
    for node in (alice, bob):
        for kind in (ENVELOPE, SYNC):
            numbers = [int(body.split(b"|")[0]) for _, k, body in node.sink.received if k == kind]
            assert numbers == list(range(400))


async def test_keys_of_one_sponsor_share_cpu_budget(autojump_clock: MockClock) -> None:
    """Keys cost nothing, so a peer could otherwise get one share of the event loop per key."""
    alice, bob, carol, dave = nodes = trusting(1, 2, 3, 4)
    alice.sponsors = {carol.pk: bob.pk}
    async with trio.open_nursery() as nursery:
        await start_virtual(nursery, nodes)
        for node in (bob, carol, dave):
            node.dial(alice)
        await alice.sink.wait_up(3)
        shares = {live.peer: live.link._share for live in alice.links._live.values()}
        nursery.cancel_scope.cancel()
    assert shares[carol.pk]._budget is shares[bob.pk]._budget
    assert shares[dave.pk]._budget is not shares[bob.pk]._budget
