"""An established link: flow control, timeouts, rekeying and canceled writes."""

import time
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import replace

import pytest
import trio
from trio.testing import (
    MemoryReceiveStream,
    MemorySendStream,
    MockClock,
    lockstep_stream_pair,
    memory_stream_pair,
)

from akshi_mesh.transport import link as link_module
from akshi_mesh.transport import wire
from akshi_mesh.transport.base import THROUGH
from akshi_mesh.transport.handshake import Cipher
from akshi_mesh.transport.link import Link
from akshi_mesh.transport.wire import RecordReader, RecordWriter
from sandbox.pacing.rate import BURST_MS
from tests.akshi_mesh.transport.link_pair import ONE, TWO, met

Deliver = Callable[[int, bytes], Awaitable[None]]
Stream = trio.StapledStream[MemorySendStream, MemoryReceiveStream]


async def drop(*_: object) -> None:
    """A consumer that discards all messages."""


def each(deliver: Deliver) -> Callable[[Sequence[tuple[int, bytes]]], Coroutine[None, None, None]]:
    """Adapt a per-message consumer to take batches."""

    async def deliver_all(messages: Sequence[tuple[int, bytes]]) -> None:
        for message_type, body in messages:
            await deliver(message_type, body)

    return deliver_all


def pair(
    deliver: Deliver, *, records_max: int = 1 << 20, on_room: Callable[[], None] = lambda: None
) -> tuple[Link, Link]:
    """Return two links connected in memory. `deliver` receives what the first one sends."""
    left, right = memory_stream_pair()
    ours = Link(met(left, ONE, TWO, records_max=records_max), deliver=drop, on_room=on_room)
    theirs = Link(met(right, TWO, ONE), deliver=each(deliver), on_room=lambda: None)
    return ours, theirs


def raw() -> tuple[Link, Stream, RecordWriter, RecordReader]:
    """Return a link whose other end the test drives directly."""
    left, right = memory_stream_pair()
    link = Link(met(left, ONE, TWO), deliver=drop, on_room=lambda: None)
    return link, right, RecordWriter(Cipher(TWO), 0.0), RecordReader(Cipher(ONE))


async def ended(link: Link) -> str:
    with trio.fail_after(200):
        return await link.run()


async def test_a_slow_sync_consumer_never_blocks_tasks(autojump_clock: MockClock) -> None:
    """Sync stalls when its window is full, while tasks continue."""
    tasks, syncs, never = [], 0, trio.Event()

    async def deliver(message_type: int, body: bytes) -> None:
        nonlocal syncs
        if message_type == wire.SYNC:
            syncs += 1
            await never.wait()
        tasks.append(body)

    ours, theirs = pair(deliver)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(ours.run)
        nursery.start_soon(theirs.run)
        accepted = 0
        for _ in range(5):
            while ours.send(wire.SYNC, bytes(1_000)):
                accepted += 1
            await trio.testing.wait_all_tasks_blocked()
        assert accepted == 65 + 65, "one window in flight, one queue full"
        for number in range(300):
            assert ours.send(wire.ENVELOPE, b"%d" % number + bytes(1_000))
            await trio.testing.wait_all_tasks_blocked()
        assert len(tasks) == 300
        assert syncs == 1
        nursery.cancel_scope.cancel()


async def test_a_slow_task_consumer_never_blocks_pings_or_sync(
    autojump_clock: MockClock,
) -> None:
    never, syncs = trio.Event(), []

    async def deliver(message_type: int, body: bytes) -> None:
        if message_type == wire.ENVELOPE:
            await never.wait()
        syncs.append(body)

    ours, theirs = pair(deliver)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(ours.run)
        nursery.start_soon(theirs.run)
        ours.send(wire.ENVELOPE, b"stuck")
        for number in range(200):
            assert ours.send(wire.SYNC, bytes(1_000))
            await trio.testing.wait_all_tasks_blocked()
            assert len(syncs) == number + 1
        for _ in range(100):
            await trio.sleep(1)
            ours.tick(trio.current_time())
        assert ours.send(wire.SYNC, b"alive")
        nursery.cancel_scope.cancel()


async def test_blocked_sender_is_notified_when_queue_has_space(autojump_clock: MockClock) -> None:
    rooms = 0

    def on_room() -> None:
        nonlocal rooms
        rooms += 1

    ours, theirs = pair(drop, on_room=on_room)
    while ours.send(wire.ENVELOPE, bytes(1_000)):
        pass
    async with trio.open_nursery() as nursery:
        nursery.start_soon(ours.run)
        nursery.start_soon(theirs.run)
        await trio.testing.wait_all_tasks_blocked()
        assert rooms == 1
        assert ours.send(wire.ENVELOPE, bytes(1_000))
        nursery.cancel_scope.cancel()


async def test_messages_queued_during_a_write_leave_in_one_record(
    autojump_clock: MockClock,
) -> None:
    link, other, _, reader = raw()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(link.run)
        for number in range(50):
            link.send(wire.ENVELOPE, b"%d" % number)
        data = await other.receive_some()
        assert int.from_bytes(data[:2], "big") == len(data) - 2, "exactly one record"
        assert len(reader.feed(data)) == 50
        nursery.cancel_scope.cancel()


async def test_message_order_survives_rekeying(autojump_clock: MockClock) -> None:
    got: list[bytes] = []

    async def deliver(_message_type: int, body: bytes) -> None:
        got.append(body)

    ours, theirs = pair(deliver, records_max=3)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(ours.run)
        nursery.start_soon(theirs.run)
        for number in range(100):
            ours.send(wire.ENVELOPE, b"%d" % number)
            await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert got == [b"%d" % number for number in range(100)]


async def test_a_cancelled_write_closes_the_link(autojump_clock: MockClock) -> None:
    """Half of a record may have been sent, so no more bytes may follow."""
    link, other, _, _ = raw()
    assert isinstance(other, trio.StapledStream)
    left = link._stream
    written: list[bytes] = []

    class Stuck(trio.abc.Stream):
        async def send_all(self, data: bytes | bytearray | memoryview) -> None:
            written.append(bytes(data)[:5])
            await trio.sleep_forever()

        async def wait_send_all_might_not_block(self) -> None:
            raise AssertionError("not used")

        async def receive_some(self, max_bytes: int | None = None) -> bytes | bytearray:
            return await left.receive_some(max_bytes)

        async def aclose(self) -> None:
            await left.aclose()

    link._stream = Stuck()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(link.run)
        link.send(wire.ENVELOPE, b"half of this")
        await trio.testing.wait_all_tasks_blocked()
        link.close("stop")
        assert await other.receive_some() == b""
    assert len(written) == 1, "no farewell after a partial write"
    assert not link.send(wire.ENVELOPE, b"more")


async def test_immediate_send_never_interleaves_with_write_in_progress(
    autojump_clock: MockClock,
) -> None:
    """The first message after a pause is sent immediately, but never inside another record."""
    link, _, _, reader = raw()
    out: list[bytes] = []

    def take_half(data: bytes) -> int:
        out.append(data[: len(data) // 2])
        return len(data) // 2

    link._send_now = take_half
    await trio.sleep(1)
    link._write_began = 0.5
    assert link.send(wire.ENVELOPE, b"while the writer writes")
    link._write_began = None
    link._unsent = b"what the socket did not take"
    assert link.send(wire.ENVELOPE, b"while a rest waits")
    assert out == []
    link._unsent = b""
    assert link.send(wire.ENVELOPE, b"now")
    await trio.sleep(1)
    assert link.send(wire.ENVELOPE, b"later")
    assert len(out) == 1
    bodies = [body for _, body in reader.feed(out[0] + link._unsent)]
    assert bodies == [b"while the writer writes", b"while a rest waits", b"now"]


async def test_both_ends_report_first_close_reason(autojump_clock: MockClock) -> None:
    ours, theirs = pair(drop)
    whys = []

    async def hold(link: Link) -> None:
        whys.append(await link.run())

    async with trio.open_nursery() as nursery:
        nursery.start_soon(hold, ours)
        nursery.start_soon(hold, theirs)
        await trio.testing.wait_all_tasks_blocked()
        ours.close("both dialled")
        ours.close("a second reason is no reason")
    assert sorted(whys) == ["both dialled", "the peer closed it: both dialled"]


async def test_close_reason_is_escaped(
    autojump_clock: MockClock,
) -> None:
    link, other, writer, _ = raw()
    await other.send_all(writer.seal(wire.pack(wire.BYE, b"\x1b[2Jred\xff"), 0.0))
    assert await ended(link) == "the peer closed it: �[2Jred�"


async def test_link_pings_to_measure_round_trip_and_when_idle(
    autojump_clock: MockClock,
) -> None:
    link, other, writer, reader = raw()
    seen: list[float] = []

    async def tick() -> None:
        while True:
            await trio.sleep(1)
            link.tick(trio.current_time())

    async def listen() -> None:
        while data := await other.receive_some():
            assert reader.feed(data) == [(wire.PING, b"")]
            seen.append(trio.current_time())
            if len(seen) == 1:
                await trio.sleep(0.25)
                pong = wire.pack(wire.PONG, b"")
                await other.send_all(writer.seal(pong + pong, 0.0))  # only the first pong counts

    async with trio.open_nursery() as nursery:
        nursery.start_soon(tick)
        nursery.start_soon(listen)
        assert await ended(link) == "silent for 30 s"
        nursery.cancel_scope.cancel()
    assert seen == [1.0, 21.0]
    assert link.round_trip_s == 0.25
    assert trio.current_time() == 32.0


async def test_a_ping_is_answered(autojump_clock: MockClock) -> None:
    link, other, writer, reader = raw()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(link.run)
        await other.send_all(writer.seal(wire.pack(wire.PING, b""), 0.0))
        assert reader.feed(await other.receive_some()) == [(wire.PONG, b"")]
        nursery.cancel_scope.cancel()


async def test_incomplete_record_times_out_link(autojump_clock: MockClock) -> None:
    """Sending one byte per second cannot hold a buffer open."""
    link, other, writer, _ = raw()
    record = writer.seal(wire.pack(wire.ENVELOPE, bytes(100)), 0.0)

    async def dribble() -> None:
        for byte in record:
            await other.send_all(bytes([byte]))
            await trio.sleep(1)
            link.tick(trio.current_time())

    async with trio.open_nursery() as nursery:
        nursery.start_soon(dribble)
        assert await ended(link) == "a record arrived too slowly; a link needs 8 kbit/s"
        assert trio.current_time() == 31.0
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(("bytes_per_s", "is_slow"), [(1_000, True), (40_000, False)])
async def test_slow_record_arrives_and_transport_is_told(
    autojump_clock: MockClock, bytes_per_s: int, is_slow: bool
) -> None:
    left, other = memory_stream_pair()
    told = []
    connection = replace(met(left, ONE, TWO), on_slow=lambda: told.append("slow"))
    link = Link(connection, deliver=drop, on_room=lambda: None)
    record = RecordWriter(Cipher(TWO), 0.0).seal(wire.pack(wire.ENVELOPE, bytes(60_000)), 0.0)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(link.run)
        for at in range(0, len(record), bytes_per_s):
            await other.send_all(record[at : at + bytes_per_s])
            await trio.sleep(1)
            link.tick(trio.current_time())
        assert link.is_open
        assert told == (["slow"] if is_slow else [])
        nursery.cancel_scope.cancel()


async def test_link_closes_after_maximum_lifetime(autojump_clock: MockClock) -> None:
    link, _, _, _ = raw()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(link.run)
        link._received_at = link_module.LIFE_S - 1
        await trio.sleep(link_module.LIFE_S)
        link.tick(trio.current_time())
        assert not link.send(wire.ENVELOPE, b"x")
        nursery.cancel_scope.cancel()


async def test_stalled_write_closes_link(autojump_clock: MockClock) -> None:
    link, _, _, _ = raw()
    link._write_began = 0.0
    async with trio.open_nursery() as nursery:
        nursery.start_soon(link.run)
        await trio.sleep(10)
        link.tick(trio.current_time())
        assert not link.send(wire.ENVELOPE, b"x")
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(("address", "limit_s"), [("there", 10), (f"{THROUGH}a peer", 150)])
async def test_relayed_write_may_wait_longer_behind_other_traffic(address, limit_s, autojump_clock):
    left, _ = lockstep_stream_pair()
    link = Link(replace(met(left, ONE, TWO), address=address), deliver=drop, on_room=lambda: None)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(link.run)
        link.send(wire.ENVELOPE, b"x")
        await trio.testing.wait_all_tasks_blocked()
        link._received_at = limit_s - 1  # the peer itself keeps sending
        link.tick(limit_s - 1)
        assert link.is_open
        link.tick(limit_s + 1)
    assert link._why == f"the peer read no data for {limit_s} s"


@pytest.mark.parametrize(
    ("messages", "why"),
    [
        (wire.pack(wire.READY, b""), "malformed record: unexpected second READY message"),
        (
            wire.pack_credit(7, 1),
            "malformed record: the peer sent flow-control credit for a lane that does not exist",
        ),
        (
            wire.pack_credit(0, 1),
            "malformed record: the peer returned flow-control credit for data that was never sent",
        ),
        (b"\x77\x00\x00", "malformed record: a message has an unknown type or is too long"),
    ],
)
async def test_invalid_message_ends_the_link(
    autojump_clock: MockClock, messages: bytes, why: str
) -> None:
    link, other, writer, _ = raw()
    await other.send_all(writer.seal(messages, 0.0))
    assert await ended(link) == why


async def test_exceeding_flow_control_window_closes_link(autojump_clock: MockClock) -> None:
    link, other, writer, _ = raw()
    link._deliver = lambda *_: trio.sleep_forever()  # type: ignore[assignment,return-value]
    for _ in range(70):
        await other.send_all(writer.seal(wire.pack(wire.SYNC, bytes(1_000)), 0.0))
    assert (
        await ended(link)
        == "malformed record: the peer has more data in flight than its flow-control credit allows"
    )


async def test_undecryptable_bytes_end_the_link(autojump_clock: MockClock) -> None:
    link, other, _, _ = raw()
    await other.send_all(b"\x00\x20" + bytes(32))
    assert await ended(link) == "malformed record: decryption failed"


async def test_data_right_after_the_handshake_is_read(autojump_clock: MockClock) -> None:
    left, _ = memory_stream_pair()
    got = trio.Event()

    async def deliver(_message_type: int, _body: bytes) -> None:
        got.set()

    early = met(left, ONE, TWO)
    early.arrived.append((wire.ENVELOPE, b"early"))
    link = Link(early, deliver=each(deliver), on_room=lambda: None)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(link.run)
        with trio.fail_after(20):
            await got.wait()
        nursery.cancel_scope.cancel()


async def test_hello_is_delivered_before_sync_messages_that_arrived_with_it() -> None:
    delivered = []

    async def deliver(message_type: int, _body: bytes) -> None:
        delivered.append(message_type)

    for _ in range(50):  # trio starts the link's tasks in a random order
        early = met(memory_stream_pair()[0], ONE, TWO)
        early.arrived.extend([(wire.HELLO, b"hello"), (wire.SYNC, b"names")])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(Link(early, deliver=each(deliver), on_room=lambda: None).run)
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
    assert delivered == [wire.HELLO, wire.SYNC] * 50


async def test_peer_over_its_cpu_share_is_throttled(autojump_clock: MockClock) -> None:
    """Each message costs 5 ms. After the first 50 ms, the peer gets a tenth of the time."""
    handled = 0

    async def deliver(_type: int, _body: bytes) -> None:
        nonlocal handled
        over = time.thread_time() + 0.005
        while time.thread_time() < over:
            pass
        handled += 1

    ours, theirs = pair(deliver)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(ours.run)
        nursery.start_soon(theirs.run)
        for _ in range(40):
            while not ours.send(wire.ENVELOPE, bytes(20_000)):
                await trio.sleep(0.01)
        while handled < 40:
            await trio.sleep(0.01)
        least_s = (40 * 0.005 - BURST_MS / 1_000) / link_module.SHARE
        assert trio.current_time() > 0.8 * least_s
        nursery.cancel_scope.cancel()


async def test_dead_link_is_closed_soon_after_suspend(
    autojump_clock: MockClock,
) -> None:
    link, _other, _writer, _reader = raw()

    async def tick() -> None:
        while True:
            await trio.sleep(1)
            link.tick(trio.current_time())

    async with trio.open_nursery() as nursery:
        nursery.start_soon(tick)
        nursery.start_soon(ended, link)
        await trio.sleep(2)
        link.probe(trio.current_time())
        while link.is_open:
            await trio.sleep(1)
        assert trio.current_time() <= 2 + link_module.AWAKE_S + 1
        nursery.cancel_scope.cancel()


async def test_working_link_survives_suspend(autojump_clock: MockClock) -> None:
    ours, theirs = pair(drop)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(ours.run)
        nursery.start_soon(theirs.run)
        await trio.sleep(2)
        ours.probe(trio.current_time())
        for _ in range(15):
            await trio.sleep(1)
            ours.tick(trio.current_time())
        assert ours.is_open
        nursery.cancel_scope.cancel()


async def test_closing_link_delivers_no_messages(autojump_clock: MockClock) -> None:
    """If a peer is banned during a burst, its remaining messages are not handled."""
    left, right = memory_stream_pair()
    heard: list[bytes] = []

    async def deliver(messages: Sequence[tuple[int, bytes]]) -> None:
        heard.extend(body for _, body in messages)
        theirs.close("banned")

    ours = Link(met(left, ONE, TWO), deliver=drop, on_room=lambda: None)
    theirs = Link(met(right, TWO, ONE), deliver=deliver, on_room=lambda: None)
    for _ in range(60):
        ours.send(wire.ENVELOPE, bytes(1_000))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(ours.run)
        await theirs.run()
        nursery.cancel_scope.cancel()
    assert len(heard) == 17


async def test_slow_messages_are_delivered_in_smaller_batches() -> None:
    """A peer cannot block the event loop for long, however expensive its messages are."""
    left, right = memory_stream_pair()
    sizes: list[int] = []
    done = trio.Event()

    async def deliver(messages: Sequence[tuple[int, bytes]]) -> None:
        sizes.append(len(messages))
        until = time.thread_time() + 0.002 * len(messages)
        while time.thread_time() < until:
            pass
        if sum(sizes) == 60:
            done.set()

    ours = Link(met(left, ONE, TWO), deliver=drop, on_room=lambda: None)
    theirs = Link(met(right, TWO, ONE), deliver=deliver, on_room=lambda: None)
    for _ in range(60):
        ours.send(wire.ENVELOPE, bytes(1_000))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(ours.run)
        nursery.start_soon(theirs.run)
        await done.wait()
        nursery.cancel_scope.cancel()
    assert sizes[0] == 17
    assert max(sizes[1:]) <= 10


async def test_deferred_messages_are_redelivered_in_order_and_keep_credit(
    autojump_clock: MockClock,
) -> None:
    left, right = memory_stream_pair()
    heard: list[bytes] = []

    async def deliver(messages: Sequence[tuple[int, bytes]]) -> Sequence[tuple[int, bytes]]:
        heard.append(messages[0][1])
        return messages[1:]

    ours = Link(met(left, ONE, TWO), deliver=drop, on_room=lambda: None)
    theirs = Link(met(right, TWO, ONE), deliver=deliver, on_room=lambda: None)
    sent = [b"%d" % number + bytes(1_000) for number in range(200)]  # three windows
    async with trio.open_nursery() as nursery:
        nursery.start_soon(ours.run)
        nursery.start_soon(theirs.run)
        for body in sent:
            if not ours.send(wire.SYNC, body):
                await trio.testing.wait_all_tasks_blocked()
                assert ours.send(wire.SYNC, body)
        await trio.testing.wait_all_tasks_blocked()
        assert heard == sent
        nursery.cancel_scope.cancel()
