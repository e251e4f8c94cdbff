"""Records and messages arrive complete and in order, or the link closes."""

from collections import deque
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from akshi_mesh.transport import wire
from akshi_mesh.transport.errors import MalformedRecord
from akshi_mesh.transport.handshake import Cipher, Initiator, Responder, Response, prologue
from akshi_mesh.transport.lanes import QUEUE_BYTES_MAX, ReceiveQueue, SendQueue
from akshi_mesh.transport.wire import (
    CREDIT_THRESHOLD_BYTES,
    PAYLOAD_BYTES_MAX,
    REKEY_S,
    WINDOW_BYTES,
    RecordReader,
    RecordWriter,
)
from identity.envelope import ENVELOPE_BYTES_MAX
from identity.keys import x25519_public
from sync.journal.messages import MESSAGE_BYTES_MAX
from tests.akshi_mesh.transport.world import key_of

KEY = b"\x05" * 32
TYPES = st.sampled_from([wire.HELLO, wire.ENVELOPE, wire.SYNC, wire.PING, wire.PONG])
MESSAGES = st.lists(
    st.tuples(st.sampled_from([wire.HELLO, wire.ENVELOPE, wire.SYNC]), st.binary(max_size=200)),
    min_size=1,
    max_size=8,
)


def seal(messages: list[tuple[int, bytes]], writer: RecordWriter, now: float = 0.0) -> bytes:
    return writer.seal(b"".join(wire.pack(*message) for message in messages), now)


@pytest.mark.job("long")
@given(st.lists(MESSAGES, min_size=1, max_size=4), st.data())
def test_records_are_read_from_a_stream_split_anywhere(
    batches: list[list[tuple[int, bytes]]], data: st.DataObject
) -> None:
    writer, reader = RecordWriter(Cipher(KEY), 0.0), RecordReader(Cipher(KEY))
    stream = b"".join(seal(batch, writer) for batch in batches)
    arrived = []
    while stream:
        size = data.draw(st.integers(1, len(stream)))
        arrived += reader.feed(stream[:size])
        stream = stream[size:]
    assert arrived == [message for batch in batches for message in batch]
    assert not reader.is_partial


def test_reader_defers_remaining_records_when_out_of_time() -> None:
    writer, reader = RecordWriter(Cipher(KEY), 0.0), RecordReader(Cipher(KEY))
    first, second, third = ([(wire.ENVELOPE, body)] for body in (b"1", b"2", b"3"))
    stream = b"".join(seal(batch, writer) for batch in (first, second, third))
    assert reader.feed(stream[:-1], is_late=lambda: True) == first
    assert reader.has_record
    assert reader.feed(b"", is_late=lambda: True) == second
    assert not reader.has_record
    assert reader.feed(stream[-1:], is_late=lambda: True) == third
    assert not reader.has_record


@given(st.binary(max_size=400))
def test_arbitrary_messages_round_trip_or_are_rejected(data: bytes) -> None:
    try:
        messages = wire.unpack(data)
    except MalformedRecord:
        return
    assert b"".join(wire.pack(*message) for message in messages) == data


@given(st.binary(max_size=400))
def test_arbitrary_bytes_never_yield_a_record(data: bytes) -> None:
    """A valid record requires the key."""
    reader = RecordReader(Cipher(KEY))
    try:
        assert reader.feed(data) == []
    except MalformedRecord:
        return
    assert len(data) < 2 or len(data) < 2 + int.from_bytes(data[:2], "big")


def test_any_modified_record_byte_is_detected() -> None:
    record = seal([(wire.ENVELOPE, b"task")], RecordWriter(Cipher(KEY), 0.0))
    for position in range(2, len(record)):
        changed = bytearray(record)
        changed[position] ^= 1
        with pytest.raises(MalformedRecord):
            RecordReader(Cipher(KEY)).feed(changed)


def test_repeated_or_reordered_record_is_refused() -> None:
    writer, reader = RecordWriter(Cipher(KEY), 0.0), RecordReader(Cipher(KEY))
    first, second = (seal([(wire.ENVELOPE, body)], writer) for body in (b"1", b"2"))
    with pytest.raises(MalformedRecord):
        RecordReader(Cipher(KEY)).feed(second)
    reader.feed(first)
    with pytest.raises(MalformedRecord):
        reader.feed(first)


@pytest.mark.parametrize(
    "plaintext",
    [
        b"",
        b"\x20",
        b"\x20\x00",
        b"\x20\x00\x02a",
        wire.pack(0x20, b"a") + b"\x20",
        b"\x40\x00\x00",
        b"\xff\x00\x00",
        b"\x07\x00\x00",
        b"\x0f\x00\x00",
        b"\x00\x00\x01a",
        b"\x01\x00\x01a",
        b"\x03\x00\x00",
        b"\x04\x00\x01a",
        b"\x05\x00\xc9" + bytes(201),
        b"\x20\xff\xff" + bytes(65_535 - 20),
        b"\x20" + (65_001).to_bytes(2, "big") + bytes(65_001),
        wire.pack(wire.REKEY, b"") + wire.pack(wire.PING, b""),
        wire.pack(wire.PING, b"") * (wire.TRANSPORT_MESSAGES_MAX + 1),
        wire.pack(wire.HELLO, b"") * (wire.MESSAGES_MAX + 1),
    ],
    ids=lambda plaintext: plaintext[:4].hex() or "empty",
)
def test_a_malformed_record_under_the_right_key_is_refused(plaintext: bytes) -> None:
    sealed = Cipher(KEY).seal(plaintext)
    record = len(sealed).to_bytes(2, "big") + sealed
    with pytest.raises(MalformedRecord):
        RecordReader(Cipher(KEY)).feed(record)


def test_credit_for_unknown_lane_is_rejected() -> None:
    assert wire.unpack_credit(wire.pack_credit(1, 70_000)[3:]) == (1, 70_000)
    with pytest.raises(MalformedRecord):
        wire.unpack_credit(wire.pack_credit(2, 1)[3:])


def test_largest_message_fits_in_record_with_rekey() -> None:
    writer = RecordWriter(Cipher(KEY), 0.0, records_max=1)
    reader = RecordReader(Cipher(KEY))
    messages = wire.pack(wire.ENVELOPE, bytes(wire.BODY_BYTES_MAX))
    messages += wire.pack(wire.ENVELOPE, bytes(PAYLOAD_BYTES_MAX - len(messages) - 3))
    record = writer.seal(messages, 0.0)
    assert len(record) == 2 + 65_535
    assert [len(body) for _, body in reader.feed(record)] == [65_000, 510, 0]


def test_both_ends_rekey_after_record_limit() -> None:
    writer = RecordWriter(Cipher(KEY), 0.0, records_max=3)
    reader = RecordReader(Cipher(KEY))
    kinds = []
    for number in range(10):
        arrived = reader.feed(seal([(wire.ENVELOPE, b"%d" % number)], writer))
        assert arrived[0] == (wire.ENVELOPE, b"%d" % number)
        kinds.append(len(arrived))
    assert kinds == [1, 1, 2, 1, 1, 2, 1, 1, 2, 1]
    assert wire.REKEY_RECORDS == 1 << 20


def test_both_ends_rekey_after_ten_minutes() -> None:
    writer, reader = RecordWriter(Cipher(KEY), 100.0), RecordReader(Cipher(KEY))
    message = [(wire.ENVELOPE, b"x")]
    assert reader.feed(seal(message, writer, 100.0 + REKEY_S - 0.1)) == message
    assert reader.feed(seal(message, writer, 100.0 + REKEY_S))[-1] == (wire.REKEY, b"")
    assert reader.feed(seal(message, writer, 101.0 + REKEY_S)) == message
    assert reader.feed(seal(message, writer, 100.0 + 2 * REKEY_S))[-1] == (wire.REKEY, b"")


def test_old_key_cannot_decrypt_after_rekey() -> None:
    writer = RecordWriter(Cipher(KEY), 0.0, records_max=1)
    stale = Cipher(KEY)
    first = seal([(wire.ENVELOPE, b"1")], writer)
    stale.open(first[2:])
    second = seal([(wire.ENVELOPE, b"2")], writer)
    reader = RecordReader(stale)
    with pytest.raises(MalformedRecord):
        reader.feed(second)


KINDS = [wire.HELLO, wire.ENVELOPE, wire.SYNC]


def bodies(plaintext: bytes) -> list[bytes]:
    return [body for kind, body in wire.unpack(plaintext) if kind > 0x0F]


def test_control_and_task_messages_are_sent_before_sync() -> None:
    outbox = SendQueue()
    for kind in (wire.SYNC, wire.ENVELOPE, wire.HELLO):
        assert outbox.put(kind, b"%d" % kind)
    kinds = [kind for kind, _ in wire.unpack(outbox.take(PAYLOAD_BYTES_MAX))]
    assert kinds == [wire.ENVELOPE, wire.HELLO, wire.SYNC]


def test_control_messages_are_sent_first_and_without_credit() -> None:
    outbox = SendQueue()
    while outbox.put(wire.ENVELOPE, bytes(1_000)):
        pass
    outbox.take(PAYLOAD_BYTES_MAX)
    while outbox.put(wire.ENVELOPE, bytes(1_000)):
        pass
    outbox.put_transport(wire.pack(wire.PING, b""))
    assert wire.unpack(outbox.take(PAYLOAD_BYTES_MAX))[0] == (wire.PING, b"")


def test_full_lane_does_not_block_other_lane() -> None:
    outbox = SendQueue()
    while outbox.put(wire.SYNC, bytes(1_000)):
        pass
    assert outbox.put(wire.ENVELOPE, bytes(wire.BODY_BYTES_MAX))
    assert not outbox.has_room_again()
    outbox.take(PAYLOAD_BYTES_MAX)
    outbox.take(PAYLOAD_BYTES_MAX)
    assert outbox.has_room_again()
    assert not outbox.has_room_again()


def test_lane_without_credit_does_not_block_other_lane() -> None:
    """A slow sync consumer never blocks tasks."""
    outbox = SendQueue()
    sent = 0
    for _ in range(10):
        while outbox.put(wire.SYNC, bytes(1_000)):
            pass
        sent += len(bodies(outbox.take(PAYLOAD_BYTES_MAX) or wire.pack(wire.PING, b"")))
    assert sent == WINDOW_BYTES // 1_003
    assert outbox.put(wire.ENVELOPE, b"task")
    assert bodies(outbox.take(PAYLOAD_BYTES_MAX)) == [b"task"]
    outbox.granted(1, 1_003)
    assert len(bodies(outbox.take(PAYLOAD_BYTES_MAX))) == 1


def test_message_without_credit_ends_the_link() -> None:
    inbox = ReceiveQueue()
    for _ in range(WINDOW_BYTES // 1_003):
        inbox.arrived(wire.SYNC, bytes(1_000))
    inbox.arrived(wire.ENVELOPE, bytes(1_000))
    with pytest.raises(MalformedRecord):
        inbox.arrived(wire.SYNC, bytes(1_000))


def test_credit_for_unsent_data_is_rejected() -> None:
    with pytest.raises(MalformedRecord):
        SendQueue().granted(0, 1)


class TwoEnds(RuleBasedStateMachine):
    """For any interleaving, order is preserved, windows are respected and nothing deadlocks."""

    def __init__(self) -> None:
        super().__init__()
        self.ours, self.theirs, self.inbox = SendQueue(), SendQueue(), ReceiveQueue()
        self.queued: tuple[deque[bytes], deque[bytes]] = (deque(), deque())
        self.number = 0

    @rule(
        kind=st.sampled_from(KINDS), size=st.sampled_from([4, 300, 9_000, wire.SENT_BODY_BYTES_MAX])
    )
    def put(self, kind: int, size: int) -> None:
        body = b"%d" % self.number + bytes(size - len(b"%d" % self.number))
        self.number += 1
        if self.ours.put(kind, body):
            self.queued[wire.lane_of(kind)].append(body)

    @rule()
    def write(self) -> None:
        messages = self.ours.take(PAYLOAD_BYTES_MAX)
        assert len(messages) <= PAYLOAD_BYTES_MAX
        for kind, body in wire.unpack(messages) if messages else []:
            self.inbox.arrived(kind, body)

    @precondition(lambda self: any(self.inbox.queues))
    @rule(lane=st.sampled_from([0, 1]))
    def handle(self, lane: int) -> None:
        if not self.inbox.queues[lane]:
            return
        _, body = self.inbox.queues[lane].popleft()
        assert body == self.queued[lane].popleft()
        self.inbox.handled(lane, 3 + len(body))
        self.theirs.handled(lane, 3 + len(body))

    @rule()
    def answer(self) -> None:
        messages = self.theirs.take(PAYLOAD_BYTES_MAX)
        for kind, body in wire.unpack(messages) if messages else []:
            assert kind == wire.CREDIT
            self.ours.granted(*wire.unpack_credit(body))

    @invariant()
    def memory_is_bounded(self) -> None:
        for lane in (0, 1):
            arrived = sum(3 + len(body) for _, body in self.inbox.queues[lane])
            queued = sum(3 + len(body) for body in self.queued[lane])
            assert arrived <= WINDOW_BYTES
            assert queued <= QUEUE_BYTES_MAX + WINDOW_BYTES

    def teardown(self) -> None:
        """From any state, everything arrives if both sides continue."""
        for _ in range(len(self.queued[0]) + len(self.queued[1]) + 2):
            self.write()
            for lane in (0, 1):
                while self.inbox.queues[lane]:
                    self.handle(lane)
            self.answer()
        assert not any(self.queued)


TestTwoEnds = pytest.mark.job("long")(TwoEnds.TestCase)
TestTwoEnds.settings = settings(stateful_step_count=40, deadline=None)


def test_credit_is_returned_early_enough_for_the_largest_message() -> None:
    left = WINDOW_BYTES - CREDIT_THRESHOLD_BYTES + 1
    assert left >= wire.SENT_BODY_BYTES_MAX + wire.HEADER_BYTES
    assert max(MESSAGE_BYTES_MAX, ENVELOPE_BYTES_MAX) <= wire.SENT_BODY_BYTES_MAX


SPEC = Path(__file__).parents[3] / "docs" / "spec" / "handshake.md"


def blocks() -> list[bytes]:
    """Return the hexadecimal blocks in §1, one value each."""
    example = SPEC.read_text().split("## 1. Example")[1].split("## 2.")[0]
    values, run = [], ""
    for line in [*example.splitlines(), ""]:
        is_hex = line.startswith("    ")
        run += line.strip() if is_hex else ""
        if run and (not is_hex or len(run) == 64):
            values.append(bytes.fromhex(run))
            run = ""
    return values


def framed(message: bytes) -> bytes:
    return len(message).to_bytes(2, "big") + message


def test_record_matches_the_specification() -> None:
    dialler, listener = key_of(1), key_of(2)
    dialling = Initiator(
        key=dialler, peer=listener.public_key, network="akshi", ephemeral_secret=b"\x31" * 32
    )
    answering = Responder(key=listener, network="akshi", ephemeral_secret=b"\x32" * 32)
    first = dialling.initiate(1_800_000_000_000_000)
    initiation = answering.read(first, is_trusted=lambda _: True, asks_name=lambda _: True)
    second, _ = answering.accept(1)
    keys = dialling.settle(second, 0)
    messages = wire.pack(wire.READY, b"") + wire.pack(wire.ENVELOPE, b"hello")
    assert blocks() == [
        dialler.public_key,
        listener.public_key,
        x25519_public(dialler.public_key),
        x25519_public(listener.public_key),
        prologue("akshi", listener.public_key),
        initiation.encode(),
        framed(first),
        Response(listener.public_key, dialler.public_key, 1).encode(),
        framed(second),
        messages,
        RecordWriter(keys.send, 0.0).seal(messages, 0.0),
    ]
