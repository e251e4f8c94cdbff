"""Relay links through a common peer, which cannot read them.

    C ══ link ══ B ══ link ══ A          both links are direct, and B trusts both
    C ───────── circuit ──────── A       carries the same handshake and the same records

A circuit carries the bytes of a connection, as TCP does. C and A authenticate each other and
encrypt their messages, so B learns only who talks, when and how much. B relays only to peers to
which it has a direct link. So a circuit has exactly one node in the middle, and loops are
impossible.

B stores WAITING_BYTES_MAX for each direction of a circuit, and up to a wide window from a pool that
all circuits share. If messages of CIRCUITS_PER_PEER_MAX circuits wait for one peer, B opens no
further circuit to it.

Spec: docs/spec/relay.md.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final

import trio

from akshi_mesh.transport.errors import MalformedRecord
from akshi_mesh.transport.wire import RELAY, WIDE_WINDOW_BYTES
from sandbox.pacing.rate import TokenBucket
from sandbox.pacing.signal import Signal

CIRCUIT_BYTES: Final = 16
DATA_BYTES_MAX: Final = 16_384  # payload per message
# Two windows of a link and the largest record: without WIDEN, no correct node has more in flight.
WAITING_BYTES_MAX: Final = 4 * 65_536
WIDE_BYTES_MAX: Final = WAITING_BYTES_MAX + WIDE_WINDOW_BYTES  # the same with WIDEN
POOL_BYTES_MAX: Final = 8 * WIDE_WINDOW_BYTES  # shared by circuits that exceed WAITING_BYTES_MAX
CIRCUITS_PER_PEER_MAX: Final = 32  # circuits that one peer may open
# A node accepts few concurrent handshakes through one relay, and each can take six seconds. So
# limit each peer's circuits to one target to this burst, and then to the normal redial rate.
OPENINGS_BURST: Final = 8
OPENINGS_PER_S: Final = 0.5
_KEY_BYTES: Final = 32

Send = Callable[[bytes, int, bytes], bool]


class RelayKind(IntEnum):
    """The first byte of a relay message."""

    OPEN = 0  # ‖ circuit ‖ key of the node to reach
    DATA = 1  # ‖ circuit ‖ 1 to 16,384 bytes
    CLOSE = 2  # ‖ circuit


@dataclass(frozen=True, slots=True)
class Frame:
    """One message of the protocol by which a peer relays a connection between two other nodes."""

    kind: RelayKind
    circuit: bytes
    rest: bytes = b""

    def dumps(self) -> bytes:
        return bytes([self.kind]) + self.circuit + self.rest

    @classmethod
    def loads(cls, body: bytes) -> Frame:
        """Decode a relay message, or raise MalformedRecord."""
        rest = body[1 + CIRCUIT_BYTES :]
        sizes = {0: range(_KEY_BYTES, _KEY_BYTES + 1), 1: range(1, DATA_BYTES_MAX + 1), 2: range(1)}
        if len(body) <= CIRCUIT_BYTES or body[0] not in sizes or len(rest) not in sizes[body[0]]:
            raise MalformedRecord("invalid relay message")
        return cls(RelayKind(body[0]), body[1 : 1 + CIRCUIT_BYTES], rest)


class RelayStream(trio.abc.Stream):
    """One end of a byte stream that a third node relays.

    It closes if more than `unread_bytes_max` received bytes are waiting to be read.
    """

    def __init__(self, relay: Relay, via: bytes, circuit: bytes) -> None:
        self._relay = relay
        self._circuit = circuit
        self.via = via
        self.unread_bytes_max = WAITING_BYTES_MAX
        self._arrived = bytearray()
        self._is_over = self._is_closed = False
        self._event = Signal()

    def feed(self, data: bytes) -> None:
        """Add received bytes; empty `data` means the end of the stream."""
        if not self._is_over:
            self._arrived += data
            self._is_over = not data or len(self._arrived) > self.unread_bytes_max
        self._event.notify()

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        view = memoryview(data)
        await trio.lowlevel.checkpoint()
        while view:
            if self._is_closed:
                raise trio.ClosedResourceError
            if self._is_over:
                raise trio.BrokenResourceError
            if self._relay.is_waiting(self.via):
                await self._relay.wait_room()
                continue
            piece = bytes(view[:DATA_BYTES_MAX])
            self._relay.send_frame(self.via, Frame(RelayKind.DATA, self._circuit, piece))
            view = view[len(piece) :]

    async def wait_send_all_might_not_block(self) -> None:
        while self._relay.is_waiting(self.via) and not self._is_over:
            await self._relay.wait_room()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        await trio.lowlevel.checkpoint()
        while not self._arrived and not self._is_over and not self._is_closed:
            await self._event.wait()
        if self._is_closed:
            raise trio.ClosedResourceError
        data = bytes(self._arrived[:max_bytes])
        del self._arrived[: len(data)]
        return data

    async def aclose(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._relay.leave(self, self._circuit)
            self._event.notify()
        await trio.lowlevel.checkpoint()


@dataclass(slots=True)
class _Waiting:
    """The outgoing messages of one relayed connection that are waiting for send queue space."""

    to: bytes = b""  # the target of a waiting OPEN message
    data: bytearray = field(default_factory=bytearray)
    is_over: bool = False

    def add(self, frame: Frame) -> None:
        if frame.kind is RelayKind.OPEN:
            self.to = frame.rest
        elif frame.kind is RelayKind.DATA:
            self.data += frame.rest
        else:
            self.is_over = True

    def next(self, circuit: bytes) -> Frame | None:
        """Return the next frame to send on the relayed connection `circuit`, or None if none.

        The frame stays queued until it is passed to `sent`.
        """
        if self.to:
            return Frame(RelayKind.OPEN, circuit, self.to)
        if self.data:
            return Frame(RelayKind.DATA, circuit, bytes(self.data[:DATA_BYTES_MAX]))
        return Frame(RelayKind.CLOSE, circuit) if self.is_over else None

    def sent(self, frame: Frame) -> None:
        """Remove the message that `next` returned."""
        if frame.kind is RelayKind.OPEN:
            self.to = b""
        elif frame.kind is RelayKind.DATA:
            del self.data[: len(frame.rest)]
        else:
            self.is_over = False


@dataclass(eq=False, repr=False, kw_only=True)
class Relay:
    """Opens, accepts and forwards circuits: connections between two peers through a third."""

    me: bytes
    send: Send  # queues a message on a direct link; returns False if that is missing or full
    is_neighbour: Callable[[bytes], bool]  # returns whether there is a direct link to a node
    accept: Callable[[RelayStream], None]  # gets each stream that another node opens to this one
    passes_on: bool  # whether this node relays circuits between other nodes
    entropy: Callable[[int], bytes]  # returns random bytes, for circuit IDs
    sponsor_of: Callable[[bytes], bytes] = bytes  # returns the node whose quota a peer uses
    clock_s: Callable[[], float] = trio.current_time

    def __post_init__(self) -> None:
        self._ends: dict[tuple[bytes, bytes], RelayStream] = {}
        self._passages: dict[tuple[bytes, bytes], bytes] = {}  # (sender, circuit) to receiver
        # (sender, circuit) -> the quota owner of the node that opened this relayed circuit.
        self._opened: dict[tuple[bytes, bytes], bytes] = {}
        self._openings: dict[tuple[bytes, bytes], TokenBucket] = {}  # by sponsor and target
        self._waiting: dict[bytes, dict[bytes, _Waiting]] = {}  # by neighbour and circuit
        self._wide: dict[tuple[bytes, bytes], _Waiting] = {}  # backlogs that use the pool
        self._room = Signal()

    def open(self, via: bytes, to: bytes) -> RelayStream:
        """Open a byte stream to the node `to`, relayed by the peer `via`.

        If `via` cannot reach that node, the stream ends.
        """
        circuit = self.entropy(CIRCUIT_BYTES)
        stream = self._ends[via, circuit] = RelayStream(self, via, circuit)
        self.send_frame(via, Frame(RelayKind.OPEN, circuit, to))
        return stream

    def take(self, sender: bytes, body: bytes) -> None:
        """Process a relay message of a peer.

        Raises:
            MalformedRecord: the message is malformed.
        """
        frame = Frame.loads(body)
        place = sender, frame.circuit
        if frame.kind is RelayKind.OPEN:
            self._take_open(sender, frame)
        elif (stream := self._ends.get(place)) is not None:
            stream.feed(frame.rest)
            if frame.kind is RelayKind.CLOSE:
                del self._ends[place]
        elif (other := self._passages.get(place)) is not None:
            self.send_frame(other, frame)
            waiting = self._waiting.get(other, {}).get(frame.circuit)
            if frame.kind is RelayKind.CLOSE:
                self._end_passage(sender, frame.circuit)
            elif waiting and len(waiting.data) > WAITING_BYTES_MAX:
                self._wide[other, frame.circuit] = waiting
                self._make_room(other, frame.circuit)
        elif frame.kind is RelayKind.DATA and not self._has_too_many_unopened(sender):
            self.send_frame(sender, Frame(RelayKind.CLOSE, frame.circuit))

    def _take_open(self, sender: bytes, frame: Frame) -> None:
        place = (sender, frame.circuit)
        to = frame.rest
        # The opening node chooses the circuit ID, so even an honest relay can forward one that is
        # already in use here.
        if (stream := self._ends.pop(place, None)) is not None:
            stream.feed(b"")
        elif place in self._passages:
            self.send_frame(self._end_passage(*place), Frame(RelayKind.CLOSE, frame.circuit))
        if self._has_too_many_unopened(sender) or frame.circuit in self._waiting.get(sender, {}):
            return  # a refusal could not be sent either, or this ID's CLOSE is still queued
        if to == self.me:
            stream = self._ends[place] = RelayStream(self, sender, frame.circuit)
            self.accept(stream)
        elif self.passes_on and to != sender and self._is_free(sender, to, frame.circuit):
            self._passages[place] = to
            self._passages[to, frame.circuit] = sender
            self._opened[place] = self.sponsor_of(sender)
            self.send_frame(to, frame)
        else:
            self.send_frame(sender, Frame(RelayKind.CLOSE, frame.circuit))

    def _is_free(self, sender: bytes, to: bytes, circuit: bytes) -> bool:
        """Return whether `sender` may open a relayed connection to `to` with the ID `circuit`.

        `to` must be directly connected, the ID unused, and the connection limits not exceeded.
        """
        place = (to, circuit)
        sponsor = self.sponsor_of(sender)
        is_known = place in self._passages or place in self._ends
        return (
            self.is_neighbour(to)
            and not is_known
            and circuit not in self._waiting.get(to, {})
            and not self._has_too_many_unopened(to)
            and list(self._opened.values()).count(sponsor) < CIRCUITS_PER_PEER_MAX
            and self._is_in_time(sponsor, to)
        )

    def _is_in_time(self, sponsor: bytes, to: bytes) -> bool:
        """Return whether the rate limit allows relaying another connection to the node `to`.

        If so, the connection is counted against the quota of the node `sponsor`.
        """
        now_s = self.clock_s()
        openings = self._openings.setdefault(
            (sponsor, to), TokenBucket(burst=OPENINGS_BURST, per_s=OPENINGS_PER_S, now_s=now_s)
        )
        return openings.take(now_s)

    def _has_too_many_unopened(self, peer: bytes) -> bool:
        """Return whether too many relayed connections already have messages queued for `peer`."""
        return len(self._waiting.get(peer, ())) >= CIRCUITS_PER_PEER_MAX

    def leave(self, stream: RelayStream, circuit: bytes) -> None:
        """Close this node's end of a circuit (a connection relayed by a peer)."""
        if self._ends.get((stream.via, circuit)) is stream:
            del self._ends[stream.via, circuit]
            self.send_frame(stream.via, Frame(RelayKind.CLOSE, circuit))

    def send_frame(self, peer: bytes, frame: Frame) -> None:
        """Send a message, or queue it while its link is full; drop it if there is no link."""
        if peer not in self._waiting:
            if self.send(peer, RELAY, frame.dumps()) or not self.is_neighbour(peer):
                return
            self._waiting[peer] = {}
        self._waiting[peer].setdefault(frame.circuit, _Waiting()).add(frame)

    def is_waiting(self, peer: bytes) -> bool:
        return peer in self._waiting

    async def wait_room(self) -> None:
        """Wait until the relay's send queues shrink, because a message was sent or dropped."""
        await self._room.watch().wait()

    def has_room(self, peer: bytes) -> None:
        """Send queued messages, since the link to `peer` has capacity again."""
        waiting = self._waiting.get(peer)
        if waiting is None:
            return
        while waiting:
            circuit, backlog = next(iter(waiting.items()))
            frame = backlog.next(circuit)
            if frame and not self.send(peer, RELAY, frame.dumps()):
                return
            del waiting[circuit]
            if frame:
                backlog.sent(frame)
                if len(backlog.data) <= WAITING_BYTES_MAX:
                    self._wide.pop((peer, circuit), None)
                waiting[circuit] = backlog  # moves this circuit behind the others
        del self._waiting[peer]
        self._room.notify()

    def lost(self, peer: bytes) -> None:
        """End every relayed connection that depended on `peer`, which has disconnected."""
        for circuit in self._waiting.pop(peer, ()):
            self._wide.pop((peer, circuit), None)
        for via, circuit in [place for place in self._ends if place[0] == peer]:
            self._ends.pop((via, circuit)).feed(b"")
        for _, circuit in [place for place in self._passages if place[0] == peer]:
            other = self._end_passage(peer, circuit)
            self.send_frame(other, Frame(RelayKind.CLOSE, circuit))
        self._room.notify()

    def _make_room(self, receiver: bytes, circuit: bytes) -> None:
        """Close relayed connections until their buffered data fits the memory limits.

        `circuit` is closed if it exceeds the per-connection limit. While the total is too large,
        the receiver with the most buffered data loses its largest connection. Receivers that share
        a quota count as one, so a peer that stops reading affects only that group.
        """
        if len(self._wide[receiver, circuit].data) > WIDE_BYTES_MAX:
            self._break(receiver, circuit)
        while sum(map(self._pooled, self._wide)) > POOL_BYTES_MAX:
            sponsors = {place: self.sponsor_of(place[0]) for place in self._wide}
            taken = Counter[bytes]()
            for place, sponsor in sponsors.items():
                taken[sponsor] += self._pooled(place)
            self._break(*max((taken[sponsors[at]], self._pooled(at), at) for at in sponsors)[2])

    def _pooled(self, place: tuple[bytes, bytes]) -> int:
        return len(self._wide[place].data) - WAITING_BYTES_MAX

    def _break(self, receiver: bytes, circuit: bytes) -> None:
        """Abort the relayed connection `circuit` at both ends, dropping its data for `receiver`."""
        waiting = self._wide.pop((receiver, circuit))
        waiting.data.clear()
        waiting.is_over = True
        if (receiver, circuit) in self._passages:  # else its sender has closed it
            self.send_frame(self._end_passage(receiver, circuit), Frame(RelayKind.CLOSE, circuit))

    def _end_passage(self, peer: bytes, circuit: bytes) -> bytes:
        """Stop relaying `peer`'s connection `circuit`, and return the node at its other end."""
        other = self._passages.pop((peer, circuit))
        del self._passages[other, circuit]
        for end in (peer, other):
            self._opened.pop((end, circuit), None)
        return other
