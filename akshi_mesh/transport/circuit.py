"""Byte streams between two nodes, in messages of a broker.

    subject  akshi.link.TO.FROM.CIRCUIT        data  number u32 ‖ bytes; no bytes: the end

A missing number ends the circuit. Nothing is sent again: the engines do that over the next link.
Each frame names the way back as its reply subject, so the broker says at once if the other end has
gone. FROM proves nothing; the handshake inside the circuit does.

Spec: docs/spec/broker.md.
"""

import base64
import re
from collections.abc import Callable
from typing import Final, NamedTuple, Protocol, Self

import trio

from akshi_mesh.transport.broker_url import BrokerUrl

NUMBER_BYTES: Final = 4
FRAME_BYTES_MAX: Final = 65_536
DIALLER: Final = 1 << 31  # in the number of each frame of the dialler
NAME_BYTES: Final = 8
ABSENT: Final = 503
DENIED: Final = 403
LINKS: Final = 1  # the number of the subscription with which each connection begins
_NAME: Final = re.compile(r"[A-Z2-7]{52}")
_SUBJECT: Final = re.compile(r"akshi\.link\.([A-Z2-7]{52})\.([A-Z2-7]{52})\.([0-9a-f]{16})")


class BrokerMessage(NamedTuple):
    """A message from the broker. All of it is hostile input.

    Attributes:
        status: the code in its header, or 0. DENIED stands for a refusal of `subject`, which is
            then in lower case.
        subscription: the number of the subscription that has brought it.
    """

    subject: str
    data: bytes
    status: int = 0
    reply: str = ""
    subscription: int = LINKS

    @property
    def is_absent(self) -> bool:
        """Return whether the broker says that nobody got a message of ours."""
        return self.status == ABSENT

    @property
    def replies_to_sender(self) -> bool:
        """Return whether `reply` is an inbox of the last name in `subject`: no broker checks it."""
        return self.reply.startswith(f"akshi.inbox.{self.subject.rpartition('.')[2]}.")


class BrokerConnection(Protocol):
    """A connection to a broker, which is subscribed to the links of this node.

    Attributes:
        refusal: the broker's last words about a subject that it does not allow; mail apart.
        version: that of nats-server, as it says; empty if it does not.
    """

    url: BrokerUrl
    payload_bytes_max: int
    refusal: str
    version: str

    def publish(self, subject: str, data: bytes, reply: str = "") -> None:
        """Queue a message."""

    def subscribe(self, number: int, subject: str, queue: str = "") -> None:
        """Queue a further subscription, whose messages will have `number`."""

    def unsubscribe(self, number: int) -> None:
        """Queue the end of a subscription."""

    async def receive(self) -> list[BrokerMessage]:
        """Wait for messages. Raises BrokerLost."""


def subject_name(public_key: bytes) -> str:
    """Return the name of a node in subjects."""
    return base64.b32encode(public_key).decode().rstrip("=")


def key_of_name(name: str) -> bytes | None:
    """Return the key whose `subject_name` is `name`, or None if there is none."""
    key = base64.b32decode(name + "====") if _NAME.fullmatch(name) else None
    return key if key is not None and subject_name(key) == name else None


class LinkSubject(NamedTuple):
    """The subject of one direction of a circuit."""

    receiver: str
    sender: str
    circuit: str

    @classmethod
    def parse(cls, text: str) -> Self | None:
        """Return the parts of `text`, or None if it is another subject."""
        found = _SUBJECT.fullmatch(text)
        return cls(*found.groups()) if found else None

    def __str__(self) -> str:
        return f"akshi.link.{self.receiver}.{self.sender}.{self.circuit}"

    @property
    def back(self) -> str:
        """The subject of the other direction."""
        return str(LinkSubject(self.sender, self.receiver, self.circuit))


class UnreadBudget:
    """The bytes that all circuits of one connection may hold for their readers."""

    def __init__(self, bytes_max: int) -> None:
        self.left_bytes = bytes_max


class CircuitStream(trio.abc.Stream):
    """One end of a circuit. Sending never waits: the windows of the link bound what is queued.

    Args:
        here: the subject on which this end receives.
        role: DIALLER or 0.
        leave: called once, when the circuit has ended.
    """

    def __init__(
        self,
        broker: BrokerConnection,
        here: LinkSubject,
        *,
        role: int,
        budget: UnreadBudget,
        leave: Callable[[], object],
    ) -> None:
        self.broker = broker
        self.is_absent = False  # the broker says that the other end is not there
        self._here = str(here)
        self._there = here.back
        self._role = role
        self._budget = budget
        self._leave = leave
        self._sent = self._received = 0
        self._arrived = bytearray()
        self._is_over = False
        self._event = trio.lowlevel.ParkingLot()

    def take(self, delivery: BrokerMessage) -> None:
        """Handle a message on the subject of this end."""
        data = delivery.data
        expected = (self._role ^ DIALLER) | self._received % DIALLER
        if len(data) <= NUMBER_BYTES:
            self.is_absent = delivery.is_absent
            self.end()
        elif int.from_bytes(data[:NUMBER_BYTES]) != expected or len(data) > self._budget.left_bytes:
            self.close()
        else:
            self._received += 1
            self._budget.left_bytes -= len(data) - NUMBER_BYTES
            self._arrived += memoryview(data)[NUMBER_BYTES:]
            self._event.unpark_all()

    def end(self) -> None:
        """End the circuit without a word to the other end. What has arrived can still be read."""
        if not self._is_over:
            self._is_over = True
            self._leave()
            self._event.unpark_all()

    def close(self) -> None:
        """End the circuit, and tell the other end."""
        if not self._is_over:
            self.broker.publish(self._there, b"")
        self.end()

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()
        if self._is_over:
            raise trio.BrokenResourceError
        size = min(self.broker.payload_bytes_max, FRAME_BYTES_MAX) - NUMBER_BYTES
        for at in range(0, len(data), size):
            number = (self._role | self._sent % DIALLER).to_bytes(NUMBER_BYTES)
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
        self._budget.left_bytes += len(data)
        return data
