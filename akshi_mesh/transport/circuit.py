"""Circuits: byte streams between two nodes, carried in broker messages.

    subject  akshi.link.TO.FROM.CIRCUIT        data  sequence u32 ‖ bytes; empty data closes

A gap in the sequence closes the circuit. Nothing is retransmitted here: the engines do that on the
next link. Each frame sets its reply subject, so the broker reports immediately if the other end is
gone. FROM is not authenticated; the handshake inside the circuit is.

Spec: docs/spec/broker.md.
"""

import base64
import re
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from typing import Final, NamedTuple, Protocol, Self

import trio

from akshi_mesh.transport.broker_url import BrokerUrl

NUMBER_BYTES: Final = 4
FRAME_BYTES_MAX: Final = 65_536
DIALLER: Final = 1 << 31  # set in the sequence number of the initiator's frames
NAME_BYTES: Final = 8
ABSENT: Final = 503
DENIED: Final = 403
LINKS: Final = 1  # the ID of each connection's initial subscription
_NAME: Final = re.compile(r"[A-Z2-7]{52}")
_SUBJECT: Final = re.compile(r"akshi\.link\.([A-Z2-7]{52})\.([A-Z2-7]{52})\.([0-9a-f]{16})")


class BrokerMessage(NamedTuple):
    """A message from the broker. Every field is untrusted."""

    subject: str
    data: bytes
    status: int = 0  # from its header; DENIED is a permission error for the lowercased `subject`
    reply: str = ""
    subscription: int = LINKS  # the ID of the subscription that received it
    unfilled: int | None = None  # with a pull's last status: how much of its batch is unused

    @property
    def is_absent(self) -> bool:
        """Whether this is the broker's "no responders" status for one of our messages."""
        return self.status == ABSENT

    @property
    def replies_to_sender(self) -> bool:
        """Whether the NATS reply subject belongs to the node that sent this message.

        Brokers do not check this, so a sender could otherwise direct replies at another node.
        """
        return self.reply.startswith(f"akshi.inbox.{self.subject.rpartition('.')[2]}.")


class BrokerConnection(Protocol):
    """A NATS connection that is subscribed to the traffic that peers send to this node."""

    url: BrokerUrl
    payload_bytes_max: int
    refusal: str  # the broker's latest permission error, except for those about offline mail
    version: str  # the version that nats-server reported, or empty

    @property
    def lag_s(self) -> float:
        """How long the oldest unanswered ping has waited, usually behind queued data."""

    def publish(self, subject: str, data: bytes, reply: str = "") -> None:
        """Queue `data` for publishing on a NATS subject, with `reply` as the reply subject."""

    def subscribe(self, number: int, subject: str, queue: str = "") -> None:
        """Queue a subscription whose messages will carry the ID `number`."""

    def unsubscribe(self, number: int) -> None:
        """Queue a request to cancel the NATS subscription with the ID `number`."""

    async def receive(self) -> list[BrokerMessage]:
        """Wait for messages. Raises BrokerLost."""


def subject_name(public_key: bytes) -> str:
    """Encode a node's public key as a NATS subject token."""
    return base64.b32encode(public_key).decode().rstrip("=")


def key_of_name(name: str) -> bytes | None:
    """Decode a public key from its base32 form in a NATS subject.

    Return None if `name` is not the canonical encoding of a key.
    """
    key = base64.b32decode(name + "====") if _NAME.fullmatch(name) else None
    return key if key is not None and subject_name(key) == name else None


class LinkSubject(NamedTuple):
    """The NATS subject for one direction of a circuit (a connection through a broker)."""

    receiver: str
    sender: str
    circuit: str

    @classmethod
    def parse(cls, text: str) -> Self | None:
        """Parse a NATS subject, or return None if it does not belong to a circuit."""
        found = _SUBJECT.fullmatch(text)
        return cls(*found.groups()) if found else None

    def __str__(self) -> str:
        return f"akshi.link.{self.receiver}.{self.sender}.{self.circuit}"

    @property
    def back(self) -> str:
        """The NATS subject that carries the same connection's data in the opposite direction."""
        return str(LinkSubject(self.sender, self.receiver, self.circuit))


class UnreadBudget:
    """The limit on unread bytes, shared by all peer streams on one broker connection."""

    def __init__(self, bytes_max: int) -> None:
        self.left_bytes = bytes_max


@dataclass(eq=False, repr=False)
class CircuitStream(trio.abc.Stream):
    """One end of a byte stream between two nodes that is carried in NATS messages.

    Sending never blocks, because the peer connection on top of this stream has its own flow
    control.
    """

    broker: BrokerConnection
    here: LinkSubject  # the subject on which this end receives
    _: KW_ONLY
    role: int  # DIALLER if this end opened the stream, otherwise 0
    budget: UnreadBudget
    leave: Callable[[], object]  # called once, when the stream has ended

    def __post_init__(self) -> None:
        self.is_absent = False  # the broker says that the other end is not there
        self._here = str(self.here)
        self._there = self.here.back
        self._sent = self._received = 0
        self._arrived = bytearray()
        self._is_over = False
        self._event = trio.lowlevel.ParkingLot()

    def take(self, delivery: BrokerMessage) -> None:
        """Buffer the data in a broker message for reading.

        The stream ends if the message is empty, is out of sequence, or exceeds the buffer limit.
        """
        data = delivery.data
        expected = (self.role ^ DIALLER) | self._received % DIALLER
        if len(data) <= NUMBER_BYTES:
            self.is_absent = delivery.is_absent
            self.end()
        elif int.from_bytes(data[:NUMBER_BYTES]) != expected or len(data) > self.budget.left_bytes:
            self.close()
        else:
            self._received += 1
            self.budget.left_bytes -= len(data) - NUMBER_BYTES
            self._arrived += memoryview(data)[NUMBER_BYTES:]
            self._event.unpark_all()

    def end(self) -> None:
        """Close this stream without notifying the peer. Buffered data stays readable."""
        if not self._is_over:
            self._is_over = True
            self.leave()
            self._event.unpark_all()

    def close(self) -> None:
        """Close this stream, and notify the peer through the broker."""
        if not self._is_over:
            self.broker.publish(self._there, b"")
        self.end()

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()
        if self._is_over:
            raise trio.BrokenResourceError
        size = min(self.broker.payload_bytes_max, FRAME_BYTES_MAX) - NUMBER_BYTES
        for at in range(0, len(data), size):
            number = (self.role | self._sent % DIALLER).to_bytes(NUMBER_BYTES)
            self._sent += 1
            self.broker.publish(self._there, number + data[at : at + size], self._here)

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.checkpoint()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        if self._arrived or self._is_over:
            await trio.lowlevel.checkpoint()
        while not self._arrived and not self._is_over:
            await self._event.park()
        return self._take_arrived(max_bytes)

    async def aclose(self) -> None:
        self.close()
        self._take_arrived(None)
        await trio.lowlevel.checkpoint()

    def _take_arrived(self, max_bytes: int | None) -> bytes:
        data = bytes(self._arrived[:max_bytes])
        del self._arrived[: len(data)]
        self.budget.left_bytes += len(data)
        return data
