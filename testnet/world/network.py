"""The simulated network: links between processes, and the messages in flight.

After a dial, the initiator's end opens first, and the responder's end opens with the first message.
A link ends when either side closes it or crashes, or when it times out.

Sockets and handshakes are simulated, but each process's real `ReconnectPolicy` decides when to dial
and which of two links to keep. As with TCP, messages still in flight when a link closes are lost.
Unlike TCP, a link can also drop, duplicate and reorder messages, so that the engines do not depend
on one transport's guarantees.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING

from akshi_mesh.transport.reconnect_policy import DialEnded, LinkOpened
from identity import envelope
from identity.errors import IdentityError
from sync.errors import JournalError
from sync.journal import messages as sync_messages
from sync.messages import ENVELOPE, HELLO, unpack_hello
from testnet.world.site import NETWORK

if TYPE_CHECKING:
    from testnet.world.process import Process
    from testnet.world.site import Site
    from testnet.world.world import Agenda

ID_DIGITS = 8
SILENT_S = 30.0  # Idle timeout of a link, as in akshi_mesh.transport.
FULL = 0.01  # probability that a queue is full
STALE_COPIES = 0.01  # Probability that a duplicate arrives much later, possibly over a newer link.
STALE_S_MAX = 120.0


@dataclass(frozen=True, slots=True)
class LinkConditions:
    """Per-message loss and duplication probabilities, and the range of one-way delays.

    Varying delays reorder messages. `loss` also models links that break with data in flight.
    """

    loss: float = 0.05
    duplicate: float = 0.05
    delay_min_s: float = 0.001
    delay_max_s: float = 0.2

    def deliveries(self, dice: random.Random) -> list[float]:
        """Return the delay of each copy of one message; empty if the message is lost."""
        if dice.random() < self.loss:
            return []
        copies = 2 if dice.random() < self.duplicate else 1
        return [dice.uniform(self.delay_min_s, self.delay_max_s) for _ in range(copies)]


@dataclass(slots=True)
class Map:
    """The partitions of the network: nodes on different islands cannot reach each other."""

    island: dict[int, int] = field(default_factory=dict)

    def reachable(self, one: int, other: int) -> bool:
        return self.island.get(one, 0) == self.island.get(other, 0)

    def split(self, nodes: int, dice: random.Random) -> None:
        """Partition the network into two groups of nodes, using the random generator `dice`."""
        self.island = {node: dice.randrange(2) for node in range(nodes)}

    def heal(self) -> None:
        self.island = {}


@dataclass(eq=False, slots=True)
class Wire:
    """A simulated connection between two node processes.

    `numbers` maps each node's index to its own ID for the link, while its end is open.
    """

    dialler: Process
    other: Process
    numbers: dict[int, int] = field(default_factory=dict)
    # Whether the responder has handled the connection, which it does only once.
    was_taken: bool = False

    def far(self, process: Process) -> Process:
        return self.other if process is self.dialler else self.dialler

    def number(self, process: Process) -> int | None:
        return self.numbers.get(process.site.index)

    @property
    def is_open(self) -> bool:
        return self.dialler.site.index in self.numbers


@dataclass(eq=False, repr=False)
class Network:
    """A simulated network that delays, drops and duplicates messages according to `conditions`.

    It uses the callback `on` to run each event in a simulated node process.
    """

    agenda: Agenda
    dice: random.Random
    on: Callable[[Process, str, Callable[[], None]], None]
    find: Callable[[Process, bytes], Site]

    def __post_init__(self) -> None:
        self.conditions: LinkConditions = CALM
        self.map = Map()
        self.carried = 0
        self.lost = 0
        self.wires: list[Wire] = []

    # --- dialling -------------------------------------------------------------------------------

    def dial(self, process: Process, peer: bytes) -> None:
        """Try to connect to `peer`, and report `LinkOpened` or `DialEnded` to the process."""

        def answer() -> None:
            if not process.reconnect_policy.is_dialling(peer):
                return
            other = self.find(process, peer).process
            if other is None or not self._can_meet(process, other):
                process.tell_reconnect_policy(DialEnded(peer))
                return
            wire = Wire(process, other)
            self.wires.append(wire)
            self._open(wire, process)
            self._later(other, "hears a first message", lambda: self._open(wire, other))

        self._later(process, f"dialled {peer.hex()[:6]}", answer)

    def _can_meet(self, first: Process, other: Process) -> bool:
        return (
            self.map.reachable(first.site.index, other.site.index)
            and other.site.me in first.site.trusted
            and first.site.me in other.site.trusted
        )

    def _open(self, wire: Wire, process: Process) -> None:
        if wire.number(process) is not None:
            return
        if process is wire.other:
            if wire.was_taken:
                return
            wire.was_taken = True
            if not (wire.is_open and self._can_meet(process, wire.dialler)):
                self._hang_up(wire, process)
                return
        number = process.next_link()
        wire.numbers[process.site.index] = number
        process.live[number] = wire
        process.tell_reconnect_policy(
            LinkOpened(wire.far(process).site.me, number, process is wire.dialler)
        )

    # --- messages -------------------------------------------------------------------------------

    def carry(self, process: Process, wire: Wire, message_type: int, body: bytes) -> bool:
        """Send a message; return False if the queue is full, which is temporary."""
        if self.dice.random() < FULL and self.conditions is not CALM:
            peer = wire.far(process).site.me
            self._later(process, "has room again", lambda: process.link_room(peer))
            return False
        self.carried += 1
        delays = self.conditions.deliveries(self.dice)
        self.lost += not delays
        target = wire.far(process)
        for delay_s in delays:
            self.agenda.after(delay_s, lambda: self._arrive(wire, target, message_type, body))
        if self.conditions is not CALM and self.dice.random() < STALE_COPIES:
            pause_s = self.dice.uniform(0.0, STALE_S_MAX)
            sender = process.site
            receiver = target.site
            self.agenda.after(
                pause_s, lambda: self._arrive_late(sender, receiver, message_type, body)
            )
        return True

    def _arrive(self, wire: Wire, target: Process, message_type: int, body: bytes) -> None:
        sender = wire.far(target)
        if not self.map.reachable(sender.site.index, target.site.index):
            self.lost += 1
            return

        def take() -> None:
            if target is wire.other:
                self._open(wire, target)
            if wire.number(target) is not None:
                target.take(sender.site.me, message_type, body)

        self.on(target, f"<- {sender.site.name} {describe(message_type, body)}", take)

    def _arrive_late(self, sender: Site, receiver: Site, message_type: int, body: bytes) -> None:
        """Deliver a stale duplicate of a message over whichever link exists now."""
        target = receiver.process
        if target is not None and sender.me in target.current:
            description = f"<- {sender.name} {describe(message_type, body)}, an old copy"
            self.on(target, description, lambda: target.take(sender.me, message_type, body))

    # --- closing --------------------------------------------------------------------------------

    def close(self, process: Process, number: int) -> None:
        """Close this process's end of a link. The peer notices after a delay or a timeout."""
        wire = process.live.pop(number, None)
        if wire is None:
            return
        del wire.numbers[process.site.index]
        if not wire.numbers:
            self.wires.remove(wire)
        else:
            self._hang_up(wire, process)

    def _hang_up(self, wire: Wire, process: Process) -> None:
        other = wire.far(process)
        heard = self.map.reachable(process.site.index, other.site.index)
        within_s = self.conditions.delay_max_s if heard else SILENT_S
        self.agenda.after(self.dice.uniform(0.0, within_s), lambda: self._end(wire, other))

    def _end(self, wire: Wire, process: Process) -> None:
        number = wire.number(process)
        if number is not None:
            self.on(
                process,
                f"lost a link to {wire.far(process).site.name}",
                lambda: process.lost(number),
            )

    def gone(self, process: Process, *, silently: bool) -> None:
        """Close a dead process's links. If `silently` is set, peers take up to 30 s to notice."""
        for wire in list(process.live.values()):
            del wire.numbers[process.site.index]
            if not wire.numbers:
                self.wires.remove(wire)
                continue
            other = wire.far(process)
            pause_s = self.dice.uniform(0.0, SILENT_S if silently else 0.5)
            self.agenda.after(pause_s, partial(self._end, wire, other))
        process.live.clear()

    def drop(self, wire: Wire) -> None:
        """Break the connection; each side notices after its own delay."""
        for process in (wire.dialler, wire.other):
            self.agenda.after(self.dice.uniform(0.0, 5.0), partial(self._end, wire, process))

    def partitioned(self) -> None:
        """Schedule a timeout for each link that crosses a partition, unless it heals in time."""
        for wire in list(self.wires):
            initiator = wire.dialler.site.index
            responder = wire.other.site.index
            if not self.map.reachable(initiator, responder):
                pause_s = self.dice.uniform(SILENT_S * 2 / 3, SILENT_S)
                self.agenda.after(pause_s, partial(self._end_if_silent, wire))

    def _end_if_silent(self, wire: Wire) -> None:
        if not self.map.reachable(wire.dialler.site.index, wire.other.site.index):
            for process in (wire.dialler, wire.other):
                self._end(wire, process)

    def _later(self, process: Process, what: str, action: Callable[[], None]) -> None:
        pause_s = self.dice.uniform(self.conditions.delay_min_s, self.conditions.delay_max_s)
        self.agenda.after(pause_s, lambda: self.on(process, what, action))


def describe(message_type: int, body: bytes) -> str:
    """Describe a message for the trace, for example ``task 1f2e3d4c``."""
    if message_type == ENVELOPE:
        return _envelope(body)
    if message_type == HELLO:
        return f"hello of run {unpack_hello(body).epoch.hex()[:4]}"
    try:
        message = sync_messages.parse(body)
    except JournalError:
        return "sync, malformed"
    return f"sync {type(message).__name__.lower()} {len(body)} B"


def short(id: bytes) -> str:
    """Abbreviate an ID for the trace."""
    return id.hex()[:ID_DIGITS]


def _envelope(body: bytes) -> str:
    try:
        kind = envelope.peek(body).kind.value
        return f"{kind} {short(envelope.envelope_id(body, network=NETWORK))}"
    except IdentityError:
        return "an envelope, malformed"


CALM = LinkConditions(loss=0.0, duplicate=0.0, delay_min_s=0.001, delay_max_s=0.01)
