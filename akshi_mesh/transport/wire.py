"""The wire format of a link: messages in encrypted records. No I/O.

    message   type u8 ‖ length u16 ‖ body
    record    length u16 ‖ ChaCha20-Poly1305(messages)      each direction has a key and a counter

The high nibble of a message's type is its class:

    0x0_  transport    internal to this package; needs no credit
    0x1_  control      in the first lane
    0x2_  tasks        in the first lane
    0x3_  sync         in the second lane, sent only while the first lane is empty

A record that cannot be decrypted or contains incomplete messages ends the link. The key is replaced
after 2^20 records or ten minutes. REKEY is the last message under the old key, so both ends change
the key at the same byte.

`lanes.py` decides which messages go into the next record.

Cost of a record of n bytes: 3 µs + n / 1.5 GB/s in each direction (measured).
Spec: docs/spec/handshake.md §6.
"""

import struct
from collections.abc import Callable
from typing import Final

from nacl.bindings import (
    crypto_aead_chacha20poly1305_ietf_decrypt,
    crypto_aead_chacha20poly1305_ietf_encrypt,
)
from nacl.exceptions import CryptoError

from akshi_mesh.transport.errors import HandshakeFailed, MalformedRecord

# Messages of the transport itself.
READY: Final = 0x00  # the initiator's first message, which confirms the handshake
PING: Final = 0x01
PONG: Final = 0x02
CREDIT: Final = 0x03  # lane u8 ‖ bytes u32: the receiver has handled so many bytes
REKEY: Final = 0x04  # the last message under this key
BYE: Final = 0x05  # the reason in UTF-8, before the sender closes the link
WIDEN: Final = 0x06  # the window of the sync lane is WIDE_WINDOW_BYTES from here on
# Messages of the node.
HELLO: Final = 0x10  # deterministic CBOR map
FRAGMENT: Final = 0x11  # type u8 ‖ a part of the next such message; internal to this package
ENVELOPE: Final = 0x20  # one sealed envelope
SYNC: Final = 0x30  # deterministic CBOR
RELAY: Final = 0x31  # a part of a relayed connection; internal to this package
ADDRESS: Final = 0x32  # deterministic CBOR map: a signed address record, or a query
BLOB: Final = 0x33  # deterministic CBOR map: a blob chunk, or a request for one
STREAM: Final = 0x38  # a frame of a byte stream; see `streams/`

KEY_BYTES: Final = 32
TAG_BYTES: Final = 16
_REKEY_NONCE: Final = bytes(4) + b"\xff" * 8  # Noise §4.2 reserves the highest nonce

BODY_BYTES_MAX: Final = 65_000
HEADER_BYTES: Final = 3
CREDIT_BYTES: Final = 5
REASON_BYTES_MAX: Final = 200

LENGTH_BYTES: Final = 2
RECORD_BYTES_MAX: Final = 65_519  # plaintext size; Noise allows 65,535 including the tag
# The size of a record without the space for a REKEY message.
PAYLOAD_BYTES_MAX: Final = RECORD_BYTES_MAX - HEADER_BYTES
# More than a correct sender needs. The limit keeps the cost of reading a record below 2 ms.
MESSAGES_MAX: Final = 4_096
TRANSPORT_MESSAGES_MAX: Final = 128
REKEY_RECORDS: Final = 1 << 20
REKEY_S: Final = 600.0

LANES: Final = 2
FIRST_LANE: Final = 0  # control and tasks
SYNC_LANE: Final = 1
WINDOW_BYTES: Final = 65_536
WIDE_WINDOW_BYTES: Final = 2 << 20  # 20 MB/s at a round trip of 100 ms
# Credit is piggybacked on other messages, and only sent alone once it reaches this size, because an
# extra packet costs a tenth of a short task. The remaining window still fits the largest message,
# so a sender cannot deadlock.
CREDIT_THRESHOLD_BYTES: Final = 4_000
SENT_BODY_BYTES_MAX: Final = 61_440  # the largest outgoing message body; fits any envelope

_HEADER = struct.Struct(">BH")
_CREDIT = struct.Struct(">BI")
_TRANSPORT_SIZES: Final = {READY: 0, PING: 0, PONG: 0, CREDIT: CREDIT_BYTES, REKEY: 0, WIDEN: 0}
LAST_TRANSPORT_TYPE: Final = 0x0F
_LAST_TYPE: Final = 0x3F
_SEALED_BYTES_MIN: Final = HEADER_BYTES + TAG_BYTES


class Cipher:
    """ChaCha20-Poly1305 with one key and a counter as the nonce."""

    __slots__ = ("_count", "_key")

    def __init__(self, key: bytes) -> None:
        self._key = key
        self._count = 0

    def seal(self, plaintext: bytes, aad: bytes = b"") -> bytes:
        nonce = b"\0\0\0\0" + self._count.to_bytes(8, "little")
        self._count += 1
        sealed: bytes = crypto_aead_chacha20poly1305_ietf_encrypt(plaintext, aad, nonce, self._key)
        return sealed

    def open(self, sealed: bytes, aad: bytes = b"") -> bytes:
        """Authenticate and decrypt `sealed`. The nonce counter advances only on success.

        Raises:
            HandshakeFailed: `sealed` is not authentic.
        """
        if len(sealed) < TAG_BYTES:  # PyNaCl 1.6.2 would raise ValueError
            raise HandshakeFailed(
                "an encrypted message is too short to contain its authentication tag"
            )
        nonce = b"\0\0\0\0" + self._count.to_bytes(8, "little")
        try:
            opened: bytes = crypto_aead_chacha20poly1305_ietf_decrypt(sealed, aad, nonce, self._key)
        except CryptoError as failure:
            raise HandshakeFailed("could not decrypt a sealed message") from failure
        self._count += 1
        return opened

    def rekey(self) -> None:
        """Replace the key by a new one that does not reveal the old one. Keep the counter."""
        zeros = bytes(KEY_BYTES)
        sealed = crypto_aead_chacha20poly1305_ietf_encrypt(zeros, b"", _REKEY_NONCE, self._key)
        self._key = sealed[:KEY_BYTES]


def lane_of(message_type: int) -> int:
    """Return which queue (lane) carries a message type: journal sync, or control and tasks."""
    assert LAST_TRANSPORT_TYPE < message_type <= _LAST_TYPE, "not a type the node sends"
    return SYNC_LANE if message_type >= SYNC else FIRST_LANE


def fragmented_type(body: bytes) -> int:
    """Return the type of the message that a FRAGMENT belongs to, or raise MalformedRecord."""
    if not body or not ENVELOPE <= body[0] <= _LAST_TYPE:
        raise MalformedRecord("a fragment does not belong to a task or sync message")
    return body[0]


def pack(message_type: int, body: bytes) -> bytes:
    """Encode one message. `body` has at most BODY_BYTES_MAX bytes."""
    assert len(body) <= BODY_BYTES_MAX, "the body is too long for a message"
    return _HEADER.pack(message_type, len(body)) + body


def unpack(plaintext: bytes) -> list[tuple[int, bytes]]:
    """Decode the messages of one record.

    Raises:
        MalformedRecord: the record is empty, or has an unknown, incomplete or too long message.

    Cost: 0.4 µs per message.
    """
    messages: list[tuple[int, bytes]] = []
    end = 0
    size_max = len(plaintext)
    own = 0
    while end < size_max:
        if len(messages) == MESSAGES_MAX:
            raise MalformedRecord(f"more than {MESSAGES_MAX} messages in one record")
        begin = end + HEADER_BYTES
        if begin > size_max:
            raise MalformedRecord("a message header is truncated")
        message_type, length = _HEADER.unpack_from(plaintext, end)
        end = begin + length
        if end > size_max:
            raise MalformedRecord("a message is longer than its record")
        if message_type > _LAST_TYPE or length > BODY_BYTES_MAX:
            raise MalformedRecord("a message has an unknown type or is too long")
        if message_type <= LAST_TRANSPORT_TYPE:
            _check_transport_message(message_type, length)
            own += 1
            if own > TRANSPORT_MESSAGES_MAX:
                raise MalformedRecord(
                    f"more than {TRANSPORT_MESSAGES_MAX} transport messages in one record"
                )
            if message_type == REKEY and end < size_max:
                raise MalformedRecord(
                    "a message follows REKEY in the same record; the key change must come last"
                )
        messages.append((message_type, plaintext[begin:end]))
    if not messages:
        raise MalformedRecord("the record contains no message")
    return messages


def pack_credit(lane: int, amount: int) -> bytes:
    return pack(CREDIT, _CREDIT.pack(lane, amount))


def unpack_credit(body: bytes) -> tuple[int, int]:
    """Parse a CREDIT (flow control) message into (queue index, number of bytes acknowledged).

    `body` must have the right size, which `unpack` checks.

    Raises:
        MalformedRecord: the lane does not exist.
    """
    lane, amount = _CREDIT.unpack(body)
    if lane >= LANES:
        raise MalformedRecord("the peer sent flow-control credit for a lane that does not exist")
    return lane, amount


def _check_transport_message(message_type: int, length: int) -> None:
    if message_type == BYE:
        if length > REASON_BYTES_MAX:
            raise MalformedRecord("the reason for closing the link is too long")
    elif _TRANSPORT_SIZES.get(message_type) != length:
        raise MalformedRecord("invalid transport message")


class RecordWriter:
    """An encoder that encrypts packed messages into records."""

    def __init__(self, cipher: Cipher, now: float, *, records_max: int = REKEY_RECORDS) -> None:
        self._cipher = cipher
        self._records_max = records_max
        self._records = 0
        self._rekey_at = now + REKEY_S

    def seal(self, messages: bytes, now: float) -> bytes:
        """Return `messages`, at most PAYLOAD_BYTES_MAX bytes, as one encrypted record."""
        assert 0 < len(messages) <= PAYLOAD_BYTES_MAX, "the record would be empty or too long"
        self._records += 1
        due = self._records >= self._records_max or now >= self._rekey_at
        sealed = self._cipher.seal(messages + pack(REKEY, b"") if due else messages)
        if due:
            self._cipher.rekey()
            self._records = 0
            self._rekey_at = now + REKEY_S
        return len(sealed).to_bytes(LENGTH_BYTES, "big") + sealed


class RecordReader:
    """Incrementally decrypts and decodes a stream of records."""

    def __init__(self, cipher: Cipher) -> None:
        self._cipher = cipher
        self._buffer = bytearray()

    @property
    def is_partial(self) -> bool:
        """Return whether any received bytes are buffered and not yet decrypted."""
        return bool(self._buffer)

    @property
    def buffered_bytes(self) -> int:
        return len(self._buffer)

    @property
    def has_record(self) -> bool:
        """Return whether a complete record is buffered, so that `feed` needs no more input."""
        length = int.from_bytes(self._buffer[:LENGTH_BYTES], "big")
        return len(self._buffer) >= LENGTH_BYTES + length

    def feed(
        self, data: bytes | bytearray, *, is_late: Callable[[], bool] = lambda: False
    ) -> list[tuple[int, bytes]]:
        """Add received bytes, and decrypt each complete record into (type, body) messages.

        An incomplete record stays buffered. `is_late` is called after each record; if it returns
        True, the remaining records also stay buffered until the next call.

        Raises:
            MalformedRecord: the link must end. Do not call `feed` again.
        """
        buffer = self._buffer
        buffer += data
        messages: list[tuple[int, bytes]] = []
        start = 0
        available = len(buffer)
        while available - start >= LENGTH_BYTES:
            begin = start + LENGTH_BYTES
            length = (buffer[start] << 8) | buffer[start + 1]
            if length < _SEALED_BYTES_MIN:
                raise MalformedRecord("the record is too short for a message")
            if available - begin < length:
                break
            start = begin + length
            messages += self._open(bytes(buffer[begin:start]))
            if is_late():
                break
        del buffer[:start]
        return messages

    def _open(self, sealed: bytes) -> list[tuple[int, bytes]]:
        try:
            messages = unpack(self._cipher.open(sealed))
        except HandshakeFailed as failure:
            raise MalformedRecord("decryption failed") from failure
        if messages[-1][0] == REKEY:
            self._cipher.rekey()
        return messages
