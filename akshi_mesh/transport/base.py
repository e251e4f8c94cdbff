"""The interface between links and transports.

    Links ── dial(peer, address) ─▶ Transport ─▶ Connection
    Links ◀─ accept(Connection) ─── Transport

A transport opens connections to authenticated peers. The scheme of an address selects the
transport. Transports can use `authenticator.py`, which works over any byte stream, such as a TCP
connection or a circuit through another peer.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Final, Literal, NoReturn, Protocol

import trio

from akshi_mesh.transport.address import Address
from akshi_mesh.transport.errors import DialFailed
from akshi_mesh.transport.limits import THROUGH
from akshi_mesh.transport.wire import RecordReader, RecordWriter

# Marks a first message as a request to a fleet's registrar (docs/spec/registrar.md).
REGISTRAR_PREFIX: Final = b"akshi registrar1"

type Messages = Sequence[tuple[int, bytes]]  # (type, body) pairs
# The code for a peer's problem, or "" for none. The API reports it as `PeerInfo.cause`.
LinkCause = Literal[
    "",
    "silent",
    "refused",
    "unanswered",
    "address",
    "disk",
    "clock",
    "release",
    "suspended",
    "hold",
    "other",
]


@dataclass(frozen=True, slots=True)
class Connection:
    """A stream to an authenticated peer, with the ciphers for both directions."""

    peer: bytes
    address: str  # the other end's address, or THROUGH and the relaying peer or broker
    stream: trio.abc.Stream
    writer: RecordWriter
    reader: RecordReader
    arrived: list[tuple[int, bytes]] = field(default_factory=list)  # with the handshake's end
    # This end's IP address, if it could disappear when the network changes. None for loopback.
    own_host: str | None = None
    on_broken: Callable[[], None] | None = None  # called after a network error or timeout
    on_slow: Callable[[], None] | None = None  # called once, if the path turns out to be slow

    @property
    def is_direct(self) -> bool:
        """Whether the connection is direct, rather than relayed by a peer or a broker."""
        return not self.address.startswith(THROUGH)


class Transport(Protocol):
    """A way to reach other nodes, such as TCP."""

    async def listen(
        self,
        address: Address,
        accept: Callable[[Connection], Awaitable[None]],
        *,
        task_status: trio.TaskStatus[Address] = trio.TASK_STATUS_IGNORED,
    ) -> NoReturn:
        """Accept connections at `address` until cancelled, and pass each one to `accept`.

        Each `accept` call runs in its own task, owns the connection, and returns once it has
        closed. An exception from `accept` is a bug, and must propagate out of `listen`. A
        connection whose handshake fails is dropped without raising.

        `task_status.started` receives the address at which peers can reach this node.

        Raises:
            AkshiError: the address is in use, or does not belong to this machine.
        """

    async def dial(self, peer: bytes, address: Address) -> Connection:
        """Return a connection to `peer`.

        Raises:
            NoAddressAnswers: no node answers at `address`.
            DialFailed: the peer refuses, or another node answers.
        """


class LinkSink(Protocol):
    """Callbacks through which the transport reports peer connections and incoming messages.

    Only the `messages` method may block.
    """

    def link_up(self, peer: bytes) -> None:
        """Handle a new link. Messages that were queued on an earlier link are lost."""

    def link_down(self, peer: bytes, why: str) -> None:
        """Handle the end of a link. Each `link_up` is followed by exactly one `link_down`."""

    def link_room(self, peer: bytes) -> None:
        """Called when a send queue that had refused a message has space again."""

    async def messages(self, peer: bytes, messages: Messages) -> Messages | None:
        """Handle a batch of (type, body) messages from `peer`, in order.

        A batch holds up to about 16 KiB, and counts against the flow control window until this
        returns. Journal sync messages have a separate queue from all other messages. Batches from
        one queue are delivered one at a time, but the two queues are served concurrently.

        Returns:
            Any messages left unhandled because the batch took too long. They are passed again
            after other tasks have had a chance to run.
        """

    def report_link_bug(self, peer: bytes | None, bug: Exception) -> None:
        """Report an unexpected exception in a dial, handshake or link (ADR 0032).

        The transport then closes only that connection. To stop the node instead, raise `bug`.
        `peer` is None if the caller had not completed its handshake.
        """

    def note(self, event: str, **facts: str | int | float) -> None:
        """Log `event` with the fields `facts`. The transport already rate-limits these calls."""


class TimestampStore(Protocol):
    """Per-peer handshake timestamps, which are persisted before they are used."""

    def next_timestamp(self, peer: bytes, *, above: int) -> int:
        """Return a strictly increasing timestamp, in µs, for the next handshake with `peer`.

        It is the current time, raised if necessary to exceed both `above` and the last one sent.
        """

    def accept(self, peer: bytes, timestamp: int) -> bool:
        """Store a handshake timestamp from `peer`, if it is higher than all earlier ones.

        Otherwise return False, because the handshake may be a replay.
        """

    def highest(self, peer: bytes) -> int:
        """Return the highest timestamp accepted from `peer`, or 0."""


class GrantExchange(Protocol):
    """Supplies and verifies the grants (signed permissions) that nodes present in handshakes.

    Methods must not block.
    """

    def chain_for(self, peer: bytes) -> bytes:
        """Return the encoded grants (signed permissions) to present to `peer`, or empty bytes."""

    def why_not(self, peer: bytes, chain: bytes) -> str | None:
        """Return why the signed grants in `chain` do not let `peer` connect, or None if they do."""

    def take(self, peer: bytes, chain: bytes) -> None:
        """Store the grant chain that `peer` presented, if it is valid."""


class NoGrants:
    """A no-op `GrantExchange`, for a node that neither presents nor accepts signed permissions."""

    def chain_for(self, peer: bytes) -> bytes:  # noqa: ARG002 - interface
        return b""

    def why_not(self, peer: bytes, chain: bytes) -> str | None:  # noqa: ARG002 - interface
        return "this node takes no grants"

    def take(self, peer: bytes, chain: bytes) -> None:
        """Ignore the signed permissions that `peer` presented in its handshake."""


class MemberExchange(Protocol):
    """Supplies and verifies the fleet membership certificates that nodes present in handshakes.

    Methods must not block.
    """

    @property
    def has_fleets(self) -> bool:
        """True if this node belongs to a fleet, or trusts one."""

    def own_chain(self) -> bytes:
        """Return this node's encoded fleet membership certificates, or empty bytes without any."""

    def exchanges_membership_with(self, peer: bytes) -> bool:
        """Return whether to exchange fleet memberships when dialing `peer`."""

    def why_not(self, peer: bytes, chain: bytes) -> str | None:
        """Return why the fleet membership `chain` does not admit `peer`, or None if it does."""

    def take(self, peer: bytes, chain: bytes) -> str | None:
        """Store the membership that `peer` presented. Return why it is invalid, or None."""


class NoMembers:
    """A no-op `MemberExchange`, for a node that neither presents nor accepts fleet memberships."""

    has_fleets = False

    def own_chain(self) -> bytes:
        return b""

    def exchanges_membership_with(self, peer: bytes) -> bool:  # noqa: ARG002 - interface
        return False

    def why_not(self, peer: bytes, chain: bytes) -> str | None:  # noqa: ARG002 - interface
        return "this node trusts no fleet"

    take = why_not


class InvitationExchange(Protocol):
    """Supplies and verifies single-use invitations in handshakes. Methods must not block."""

    def secret_for(self, peer: bytes) -> bytes:
        """Return the secret of the invitation that `peer` issued to this node, or empty bytes."""

    def why_not(self, peer: bytes, invitation: bytes) -> str | None:
        """Return why an invitation does not admit the authenticated `peer`, or None if it does.

        `invitation` is the invitation's public key.
        """

    def take(self, peer: bytes, invitation: bytes) -> None:
        """Trust `peer` if the invitation that it connected with is still valid."""


class NoInvitations:
    """A no-op `InvitationExchange`, for a node that neither presents nor accepts invitations."""

    def secret_for(self, peer: bytes) -> bytes:  # noqa: ARG002 - interface
        return b""

    def why_not(self, peer: bytes, invitation: bytes) -> str | None:  # noqa: ARG002 - interface
        return "this node takes no invitations"

    def take(self, peer: bytes, invitation: bytes) -> None:
        """Ignore the invitation that `peer` presented in its handshake."""


type LinkState = Literal["up", "dialling", "waiting"]


@dataclass(frozen=True, slots=True)
class LinkInfo:
    """The state of the link to one peer, as `status` shows it."""

    peer: bytes
    state: LinkState
    address: str | None
    dialled_by_us: bool
    since_s: float  # since the link was opened or, if there is none, since it went down
    last_failure: str | None
    hint: str | None
    bytes_sent: int
    bytes_received: int
    via: bytes | None = None  # the peer that relays the link
    round_trip_s: float | None = None  # if a ping was answered on this link
    next_try_s: float | None = None  # the time until the next dial, if one is planned
    is_direct_over_iroh: bool = False  # packets currently bypass the iroh relay in `address`
    failure: DialFailed | None = None  # the error behind `last_failure`, if the transport found it
    cause: LinkCause = ""  # set by `Links.explain`
    remedy: str | None = None  # the likeliest fix, if `hint` has several
