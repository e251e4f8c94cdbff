"""Send queues report usable room, and fragments are paced, bounded and joined again."""

import random
from contextlib import suppress

import pytest

from akshi_mesh.transport import wire
from akshi_mesh.transport.errors import MalformedRecord
from akshi_mesh.transport.lanes import ReceiveQueue, SendQueue
from akshi_mesh.transport.pace import SLOW_WINDOW_BYTES_MIN
from akshi_mesh.transport.streams import frames
from akshi_mesh.transport.wire import PAYLOAD_BYTES_MAX, STREAM, SYNC_LANE
from testnet.workload import Workload

KINDS = (wire.ENVELOPE, wire.SYNC, wire.BLOB, wire.RELAY, wire.STREAM)


def taken(outbox, now=0):
    record = outbox.take(wire.PAYLOAD_BYTES_MAX, now)
    return wire.unpack(record) if record else []


def slow_outbox():
    outbox = SendQueue()
    outbox.start_slowly()
    return outbox


@pytest.mark.parametrize("kind", KINDS)
def test_room_is_reported_only_when_refused_message_fits(kind):
    outbox = SendQueue()
    assert outbox.put(kind, bytes(20_000))
    assert not outbox.put(kind, bytes(50_000))
    assert not outbox.has_room_again()
    taken(outbox)
    assert outbox.has_room_again()
    assert outbox.put(kind, bytes(50_000))


def test_hello_is_never_split():
    outbox = SendQueue()
    outbox.start_slowly()
    outbox.put(wire.HELLO, bytes(6_000))
    assert taken(outbox) == [(wire.HELLO, bytes(6_000))]


@pytest.mark.parametrize(("trip_s", "kind"), [(0.1, wire.SYNC), (5.0, wire.FRAGMENT)])
def test_window_opens_after_one_quick_round_trip(trip_s, kind):
    outbox = slow_outbox()
    outbox.put(wire.SYNC, bytes(60_000))
    assert len(outbox.take(wire.PAYLOAD_BYTES_MAX)) == SLOW_WINDOW_BYTES_MIN
    assert taken(outbox) == []
    outbox.granted(wire.SYNC_LANE, SLOW_WINDOW_BYTES_MIN, trip_s)
    assert [message_type for message_type, _ in taken(outbox, trip_s)] == [kind]


@pytest.mark.parametrize("seed", range(20))
def test_fragmented_messages_arrive_whole_and_in_order(seed):
    dice = random.Random(seed)
    work = Workload(seed)
    outbox = slow_outbox()
    inbox = ReceiveQueue()
    credit = SendQueue()
    sent = {kind: [] for kind in KINDS}
    received = {kind: [] for kind in KINDS}
    now = 0
    for step in range(400):
        now += dice.choice([0.01, 1, 10])
        for kind in dice.choices(KINDS, k=3 if step < 40 else 0):
            body = work.text(wire.SENT_BODY_BYTES_MAX).encode()
            if outbox.put(kind, body):
                sent[kind].append(body)
        for message in taken(outbox, now):
            inbox.arrived(*message)
        lane = dice.randrange(wire.LANES)
        while inbox.queues[lane]:
            messages, size = inbox.take(lane, dice.choice([1, 16_384]))
            handled = dice.randint(1, 3)
            size -= inbox.put_back(lane, messages[handled:])
            assert size > 0
            for kind, body in messages[:handled]:
                received[kind].append(body)
            inbox.handled(lane, size)
            credit.handled(lane, size)
        for _, body in taken(credit):
            outbox.granted(*wire.unpack_credit(body), now)
    assert received == sent
    assert not outbox.is_busy
    assert not inbox.is_busy


def receive(*fragments):
    inbox = ReceiveQueue()
    for body in fragments:
        inbox.arrived(wire.FRAGMENT, body)
        for lane in range(wire.LANES):
            messages, size = inbox.take(lane, 1)
            assert messages == []
            inbox.handled(lane, size)


@pytest.mark.parametrize(
    "fragments",
    [
        [b""],
        [bytes([wire.BYE])],
        [bytes([wire.HELLO])],
        [bytes([wire.FRAGMENT])],
        [b"\x40"],
        [bytes([wire.SYNC]) + bytes(33_000)] * 2,
        [bytes([kind]) for kind in KINDS[:4]],
    ],
    ids=["empty", "transport", "hello", "nested", "unknown class", "too long", "too many"],
)
def test_invalid_fragments_end_the_link(fragments):
    with pytest.raises(MalformedRecord):
        receive(*fragments)


def test_random_fragments_deliver_nothing_and_raise_only_malformed_record():
    dice = random.Random(1)
    for _ in range(500):
        with suppress(MalformedRecord):
            receive(*(dice.randbytes(dice.randrange(4)) for _ in range(3)))


def test_four_stream_frames_share_a_record_and_a_delivery_and_wake_only_streams():
    frame = frames.pack_frame(frames.StreamFrame.DATA, bytes(8), bytes(frames.SENT_BYTES_MAX))
    outbox = SendQueue()
    inbox = ReceiveQueue()
    while outbox.put(STREAM, frame):
        inbox.arrived(STREAM, frame)
    assert len(outbox.take(PAYLOAD_BYTES_MAX)) // len(frame) == 4
    assert outbox.has_room_again()
    assert outbox.is_room_for_streams
    assert len(inbox.take(SYNC_LANE, 16_384)[0]) == 4
