"""A low-level peer that performs the handshake byte by byte, and can violate any rule."""

import contextlib
import secrets
import socket
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Self

from akshi_mesh.transport.handshake import Initiator
from akshi_mesh.transport.wire import (
    CREDIT,
    ENVELOPE,
    HEADER_BYTES,
    HELLO,
    LANES,
    READY,
    RecordReader,
    RecordWriter,
    lane_of,
    pack,
    unpack_credit,
)
from identity.envelope import Kind, seal
from identity.keys import Did, SigningKey
from sync.messages import pack_hello
from sync.support import FEATURE_NAMES, RELEASE
from tests.forging import one_bit_off
from tests.promises.world import WAIT_S, Node

NETWORK = "akshi"
WINDOW_BYTES = 65_536
TIMEOUT_S = 30.0  # longer than a node waits for a first record


def fresh_key() -> SigningKey:
    return SigningKey.from_seed(secrets.token_bytes(32))


def now_us() -> int:
    return time.time_ns() // 1_000


def dialling(key: SigningKey, node: Node, *, network: str = NETWORK) -> Initiator:
    return Initiator(
        key=key,
        peer=Did.parse(node.did).public_key,
        network=network,
        ephemeral_secret=secrets.token_bytes(32),
    )


@contextlib.contextmanager
def connected(node: Node) -> Iterator[socket.socket]:
    host, _, port = node.address.rpartition(":")
    with socket.create_connection((host, int(port)), timeout=TIMEOUT_S) as stream:
        yield stream


def framed(message: bytes) -> bytes:
    return len(message).to_bytes(2, "big") + message


def everything(stream: socket.socket) -> bytes:
    """Read until the other end closes. Fails if it does not."""
    heard = b""
    with contextlib.suppress(ConnectionResetError):
        while data := stream.recv(4_096):
            heard += data
    return heard


def answer_to(node: Node, sent: bytes, *, hangs_up: bool = False) -> bytes:
    """Send `sent`, and return the node's response. With `hangs_up`, close our side after
    sending.
    """
    with connected(node) as stream:
        stream.sendall(sent)
        if hangs_up:
            with contextlib.suppress(OSError):  # the node may have hung up first
                stream.shutdown(socket.SHUT_WR)
        return everything(stream)


def message(stream: socket.socket) -> bytes:
    """One handshake message."""
    length = int.from_bytes(_exactly(stream, 2), "big")
    return _exactly(stream, length)


def _exactly(stream: socket.socket, length: int) -> bytes:
    data = b""
    while len(data) < length:
        more = stream.recv(length - len(data))
        assert more, "closed in the middle of a message"
        data += more
    return data


@dataclass
class RawPeer:
    """A live link to a node, under a key that it trusts."""

    key: SigningKey
    stream: socket.socket
    writer: RecordWriter
    reader: RecordReader
    room: list[int] = field(default_factory=lambda: [WINDOW_BYTES] * LANES)

    @classmethod
    @contextlib.contextmanager
    def at(
        cls, node: Node, key: SigningKey, *, timestamp: int | None = None, grant: bytes = b""
    ) -> Iterator[Self]:
        began = dialling(key, node)
        with connected(node) as stream:
            stream.sendall(framed(began.initiate(timestamp or now_us(), grant)))
            keys = began.settle(message(stream), now_us() // 1_000)
            raw_peer = cls(key, stream, RecordWriter(keys.send, 0), RecordReader(keys.receive))
            raw_peer.send(READY, b"")
            hello = pack_hello(bytes(16), RELEASE, FEATURE_NAMES)  # without one, it gets no link
            raw_peer.spend(lane_of(HELLO), len(hello))
            raw_peer.send(HELLO, hello)
            yield raw_peer

    def send(self, message_type: int, body: bytes) -> None:
        self.stream.sendall(self.writer.seal(pack(message_type, body), 0))

    def say(self, envelope: bytes) -> None:
        """Send an envelope, respecting flow control."""
        self.spend(0, len(envelope))
        self.send(ENVELOPE, envelope)

    def spend(self, lane: int, size: int) -> None:
        """Wait until there is credit for a body of `size` bytes, and count it as sent."""
        while self.room[lane] < size + HEADER_BYTES:
            self.hear(CREDIT)
        self.room[lane] -= size + HEADER_BYTES

    def hear(self, message_type: int) -> bytes:
        """Return the next message of this type, skipping others."""
        until = time.monotonic() + WAIT_S
        while time.monotonic() < until:
            data = self.stream.recv(65_536)
            assert data, "the node closed the link"
            heard = self.reader.feed(data)
            for kind, body in heard:
                if kind == CREDIT:
                    lane, amount = unpack_credit(body)
                    self.room[lane] += amount
            for kind, body in heard:
                if kind == message_type:
                    return body
        raise AssertionError(f"no message of type {message_type:#x}")

    def forge(self, node: Node) -> None:
        """Send an envelope in our name with an invalid signature."""
        data = seal(
            self.key,
            kind=Kind.RECEIPT,
            body=b"\x80",
            network=NETWORK,
            nonce=secrets.token_bytes(16),
            issued_ms=now_us() // 1_000,
            audience=Did.parse(node.did).public_key,
        )[1]
        self.send(ENVELOPE, one_bit_off(data))

    @property
    def is_open(self) -> bool:
        """Whether the node still has the link open. Pending messages are discarded."""
        self.stream.settimeout(0.05)
        try:
            while data := self.stream.recv(65_536):
                self.reader.feed(data)
        except TimeoutError:
            return True
        except ConnectionResetError:
            return False
        finally:
            self.stream.settimeout(TIMEOUT_S)
        return False
