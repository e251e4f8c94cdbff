"""Streams between real `Links`, over in-memory connections and in virtual time."""

import math
import random
from contextlib import suppress
from functools import partial

import pytest
import trio

from akshi_mesh.transport import link, links, wire
from akshi_mesh.transport.errors import BUG, MalformedRecord
from akshi_mesh.transport.streams import frames, multiplexer, quota
from akshi_mesh.transport.streams.errors import StreamRefused, StreamReset
from akshi_mesh.transport.streams.frames import StreamFrame, pack_frame
from akshi_mesh.transport.streams.splice import splice
from sandbox.pacing.rate import LoopShare
from tests.akshi_mesh.transport.stream_helpers import greet
from tests.akshi_mesh.transport.world import Line, start_virtual, trusting

DATA = random.Random(0).randbytes(300_000)
STALL = b'{"service": "stall"}'


async def echo(stream):
    async for data in stream:
        await stream.send_all(data)


async def stall(_stream):
    await trio.sleep_forever()


async def flood(stream):
    while True:
        await stream.send_all(DATA)


def allow(_stream):
    pass


@pytest.fixture
async def nodes(nursery, monkeypatch):
    """Three nodes that are not linked yet, and that offer the services above."""
    # Real CPU time must not become virtual time.
    monkeypatch.setattr(links, "LoopShare", partial(LoopShare, burst_ms=math.inf))
    nodes = trusting(1, 2, 3)
    await start_virtual(nursery, nodes)
    for node in nodes:
        node.sink.on_up = partial(greet, node)
        for handle in (echo, stall, flood):
            node.links.streams.serve(handle.__name__, handle=handle, check=allow)
    return nodes


async def open_stream(client, server, service):
    client.dial(server)
    return await client.links.streams.open(server.pk, service)


async def read_all(stream):
    return b"".join([data async for data in stream])


async def assert_echoes(stream, data=DATA):
    async def send():
        await stream.send_all(data)
        await stream.send_eof()

    with trio.fail_after(60):
        async with stream, trio.open_nursery() as nursery:
            nursery.start_soon(send)
            assert await read_all(stream) == data


async def send_frame(client, server, *frame):
    while not client.links.send(server.pk, wire.STREAM, pack_frame(*frame)):
        await trio.sleep(0.001)


async def test_data_and_half_close_arrive(nodes, autojump_clock):
    alice, bob, _ = nodes
    stream = await open_stream(alice, bob, "echo")
    await assert_echoes(stream)
    await trio.sleep(1)
    assert stream.failure is None
    assert not alice.links.streams.has_streams(bob.pk)
    assert not bob.links.streams.has_streams(alice.pk)


async def test_the_first_response_takes_one_round_trip(nodes, autojump_clock):
    alice, bob, _ = nodes
    alice.transport.line = Line(0.1)
    stream = await open_stream(alice, bob, "echo")
    with trio.fail_after(0.11):
        await assert_echoes(stream, b"hello")


async def test_offline_peers_and_unknown_services_are_refused(nodes, autojump_clock):
    alice, bob, carol = nodes
    with pytest.raises(StreamRefused, match="offline"):
        await alice.links.streams.open(carol.pk, "echo")
    with pytest.raises(StreamRefused, match="does not offer"):
        await read_all(await open_stream(alice, bob, "unknown"))


async def test_withdrawing_a_permission_ends_streams_and_refuses_new_ones(nodes, autojump_clock):
    alice, bob, _ = nodes
    permitted = {alice.pk}

    def check(stream):
        if stream.peer not in permitted:
            raise StreamRefused("not permitted")

    bob.links.streams.serve("guarded", handle=echo, check=check)
    stream = await open_stream(alice, bob, "guarded")
    await stream.send_all(b"hello")
    assert await stream.receive_some() == b"hello"
    permitted.clear()
    with trio.fail_after(1.5), pytest.raises(StreamReset, match="not permitted"):
        await stream.receive_some()
    assert not stream.is_refused
    second = await open_stream(alice, bob, "guarded")
    with trio.fail_after(0.1), pytest.raises(StreamRefused, match="not permitted"):
        await second.receive_some()


async def test_a_lost_link_resets_its_streams(nodes, autojump_clock):
    alice, bob, _ = nodes
    stream = await open_stream(alice, bob, "stall")
    await trio.sleep(1)
    bob.links.close(alice.pk, "maintenance")
    with pytest.raises(StreamReset, match="the link was lost"):
        await stream.send_all(DATA)
    assert not stream.is_refused
    await assert_echoes(await open_stream(alice, bob, "echo"))
    assert not bob.links.streams.has_streams(alice.pk)


async def test_service_exception_resets_only_its_stream(nodes, autojump_clock):
    alice, bob, _ = nodes

    async def broken(_stream):
        raise KeyError("secret")

    bob.sink.bugs = []
    bob.links.streams.serve("broken", handle=broken, check=allow)
    stream = await open_stream(alice, bob, "broken")
    await stream.failed.wait()
    assert (stream.failure, len(bob.sink.bugs), bob.sink.downs) == (BUG, 1, [])


async def test_a_stalled_reader_blocks_only_its_own_stream(nodes, autojump_clock):
    alice, bob, _ = nodes
    stalled = await open_stream(alice, bob, "flood")
    await assert_echoes(await open_stream(alice, bob, "echo"))
    await trio.sleep(1)
    assert len(await stalled.receive_some(1 << 30)) == quota.FIRST_WINDOW_BYTES


async def test_bulk_stream_does_not_starve_other_traffic(nodes, nursery, autojump_clock):
    alice, bob, _ = nodes
    alice.transport.line = Line(0.1, bytes_per_s=2e6)
    nursery.start_soon(read_all, await open_stream(alice, bob, "flood"))
    await trio.sleep(1.5)
    with trio.fail_after(0.3):
        assert bob.links.send(alice.pk, wire.ENVELOPE, b"task")
        await alice.sink.wait_messages(1)
    with trio.fail_after(1):
        assert bob.links.send(alice.pk, wire.SYNC, bytes(wire.SENT_BODY_BYTES_MAX))
        await alice.sink.wait_messages(2)
        await assert_echoes(await open_stream(alice, bob, "echo"), b"hello")


async def test_stream_window_grows_on_high_latency_link(nodes, autojump_clock):
    alice, bob, _ = nodes
    alice.transport.line = Line(0.1)
    stream = await open_stream(alice, bob, "flood")
    received_bytes = 0
    with trio.fail_after(1.5):  # a fixed window would take 6 s
        while received_bytes < 4e6:
            received_bytes += len(await stream.receive_some())


@pytest.mark.parametrize(
    "sent",
    [
        [(StreamFrame.DATA, bytes(frames.DATA_BYTES_MAX))] * 4 + [(StreamFrame.DATA, b"x")],
        [(StreamFrame.END, b""), (StreamFrame.DATA, b"x")],
        [(StreamFrame.CREDIT, b"\xff" * 4)],
        [(StreamFrame.OPEN, STALL)],
    ],
)
async def test_protocol_violation_resets_stream(nodes, autojump_clock, sent):
    alice, bob, _ = nodes
    stream = await open_stream(alice, bob, "stall")
    for kind, payload in sent:
        await send_frame(alice, bob, kind, stream._id, payload)
    with trio.fail_after(1), pytest.raises(StreamReset, match="protocol error"):
        await stream.receive_some()
    assert not bob.links.streams._served


async def test_stream_flood_is_capped_and_other_peers_are_served(nodes, autojump_clock):
    alice, bob, carol = nodes
    await open_stream(alice, bob, "stall")
    for number in range(3_000):
        await send_frame(alice, bob, StreamFrame.OPEN, number.to_bytes(8), STALL)
        if number % 200 == 0:
            await trio.sleep(0.01)
    await assert_echoes(await open_stream(carol, bob, "echo"))
    await assert_echoes(await bob.links.streams.open(alice.pk, "echo"))
    assert len(bob.links.streams._served) == quota.PEER_STREAMS_MAX
    alice.links.close(bob.pk, "done")
    await trio.sleep(1)
    await assert_echoes(await open_stream(alice, bob, "echo"))


def test_a_peer_that_does_not_read_its_refusals_loses_the_link():
    streams = multiplexer.Multiplexer(
        send=lambda *_: False, reach=None, start=None, sponsor_of=bytes, on_bug=None
    )
    streams.link_up(b"peer")
    for number in range(multiplexer.WAITING_MAX + 1):
        streams.handle_message(b"peer", pack_frame(StreamFrame.OPEN, number.to_bytes(8), STALL))
    with pytest.raises(MalformedRecord):
        streams.handle_message(b"peer", pack_frame(StreamFrame.OPEN, b"one more", STALL))


def test_the_quota_bounds_each_peer_and_the_node():
    limits = quota.StreamQuota()
    for _ in range(2):  # the second round shows that everything was released
        slots = []
        for peer in range(6):
            with suppress(StreamRefused):
                for _ in range(1_000):
                    slots.append(limits.admit(bytes([peer]), is_incoming=True))
        growth = [limits.grow(slot, 1 << 30) for slot in slots]
        assert len(slots) == quota.NODE_STREAMS_MAX + 2 * quota.GUARANTEED_STREAMS
        assert max(growth) == quota.STREAM_GROWTH_BYTES_MAX
        assert sum(growth[: quota.PEER_STREAMS_MAX]) == quota.PEER_GROWTH_BYTES_MAX
        assert sum(growth) == quota.NODE_GROWTH_BYTES_MAX
        for slot in slots:
            limits.release(slot)


async def test_renewing_a_link_waits_for_its_streams(nodes, autojump_clock, monkeypatch):
    alice, bob, _ = nodes
    monkeypatch.setattr(link, "LIFE_S", 5)
    stream = await open_stream(alice, bob, "echo")
    await trio.sleep(10)
    await assert_echoes(stream)
    with trio.fail_after(2):
        await alice.sink.wait_down()


async def test_a_relayed_link_becomes_direct_only_after_its_streams(nodes, autojump_clock):
    alice, bob, carol = nodes
    alice.dial(carol)
    bob.dial(carol)
    await carol.sink.wait_up(2)
    stream = await alice.links.streams.open(bob.pk, "echo")
    alice.dial(bob)
    await trio.sleep(2 * links.SETTLED_S)
    assert not alice.links.is_neighbour(bob.pk)
    await assert_echoes(stream)
    await trio.sleep(2)
    assert alice.links.is_neighbour(bob.pk)


@pytest.mark.parametrize("is_complete", [True, False])
async def test_tcp_client_can_detect_truncated_response(
    nodes, nursery, autojump_clock, is_complete
):
    alice, bob, _ = nodes
    response = DATA[: quota.FIRST_WINDOW_BYTES]

    async def respond(stream):
        await stream.send_all(response)
        if not is_complete:
            stream.reset("interrupted")

    bob.links.streams.serve("respond", handle=respond, check=allow)
    stream = await open_stream(alice, bob, "respond")
    await stream.failed.wait()
    autojump_clock.autojump_threshold = math.inf  # no timeout may fire during real I/O
    [listener] = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with listener, await trio.open_tcp_stream(*listener.socket.getsockname()) as client:
        accepted = await listener.accept()
        nursery.start_soon(splice, stream, accepted.socket)
        if is_complete:
            assert await read_all(client) == response
        else:
            with pytest.raises(trio.BrokenResourceError):
                await read_all(client)


def test_arbitrary_stream_frame_parses_or_raises_protocol_error():
    dice = random.Random(0)
    pieces = [b"", STALL, b"[" * 2_000, b"\xff", b"1234", b'{"service":"\\ud800"}', b"\x1b\n"]
    for _ in range(1_000):
        header = bytes([dice.randrange(8)]) + dice.randbytes(dice.choice([0, 7, 8, 8, 8]))
        body = header + b"".join(dice.choices(pieces, k=dice.randrange(3)))
        with suppress(MalformedRecord, StreamRefused):
            kind, stream_id, payload = frames.unpack_frame(body)
            assert pack_frame(kind, stream_id, payload) == body
            assert frames.unpack_reason(payload).isprintable()
            assert frames.unpack_request(payload) == {"service": "stall"}
