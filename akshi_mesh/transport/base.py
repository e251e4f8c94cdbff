"""The interface between links and transports.

    Links ── dial(peer, address) ─▶ Transport ─▶ Connection
    Links ◀─ accept(Connection) ─── Transport

A transport opens connections to authenticated peers. The scheme of an address selects the
transport. Transports can use `authenticator.py`, which works over any byte stream, such as a TCP
connection or a circuit through another peer.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Final, Literal, NoReturn, Protocol, TypeAlias

import trio

from akshi_mesh.transport.address import Address
from akshi_mesh.transport.wire import RecordReader, RecordWriter

# A first message that begins so is a request to a fleet's registrar (docs/spec/registrar.md).
REGISTRAR_PREFIX: Final = b"akshi registrar1"

Messages: TypeAlias = Sequence[tuple[int, bytes]]  # each with its type and its body


@dataclass(frozen=True, slots=True)
class Connection:
    """A stream to an authenticated peer, with the ciphers of both directions.

    Attributes:
        peer: the public key of the peer.
        address: the address of the peer, for people.
        arrived: the messages that arrived together with the end of the handshake.
        own_host: the IP address of this end, if the machine can lose it.
        on_broken: called if the link ends by an error of its way, or by a timeout.
    """

    peer: bytes
    address: str
    stream: trio.abc.Stream
    writer: RecordWriter
    reader: RecordReader
    arrived: list[tuple[int, bytes]] = field(default_factory=list)
    own_host: str | None = None
    on_broken: Callable[[], None] | None = None


class Transport(Protocol):
    """A way to reach other nodes, such as TCP."""

    async def listen(
        self,
        address: Address,
        accept: Callable[[Connection], Awaitable[None]],
        *,
        task_status: trio.TaskStatus[Address] = trio.TASK_STATUS_IGNORED,
    ) -> NoReturn:
        """Accept connections at `address`, and call `accept` with each, until cancelled.

        Each call of `accept` runs in a task of its own, owns its connection, and returns when the
        link has ended. A caller that fails its handshake is dropped without an error. An exception
        of `accept` is a bug, and must end `listen`.

        `task_status.started` gets the address at which peers reach this node.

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
    """The receiver of link events and messages. Only `messages` may wait."""

    def link_up(self, peer: bytes) -> None:
        """Handle a new link. Messages that were queued on an earlier link are lost."""

    def link_down(self, peer: bytes, why: str) -> None:
        """Handle the end of a link. Each `link_up` is followed by exactly one `link_down`."""

    def link_room(self, peer: bytes) -> None:
        """Handle the event that a full queue, which refused a message, has room again."""

    async def messages(self, peer: bytes, messages: Messages) -> Messages | None:
        """Handle messages (type, body) in order; their bytes count as in flight until the return.

        Messages that arrived together come in one call of some 16 KiB. The calls for one lane
        are sequential; the calls for the two lanes are concurrent.

        Returns:
            The last messages, if they were not handled because the first took long. The next call
            begins with them, after other tasks had their turn.
        """

    def link_bug(self, peer: bytes | None, bug: Exception) -> None:
        """Report an unexpected exception of a dial, a handshake or a link (ADR 0032).

        The transport then ends only this connection. To end the node instead, raise `bug`. `peer`
        is None for a caller that has not ended its handshake.
        """

    def note(self, event: str, **facts: str | int | float) -> None:
        """Log an event. The transport limits the number of calls."""


class TimestampStore(Protocol):
    """The handshake timestamps of each peer, stored on the disk before they are used."""

    def next_timestamp(self, peer: bytes, *, above: int) -> int:
        """Return a new timestamp: max(clock in µs, last one sent to `peer` + 1, above + 1)."""

    def accept(self, peer: bytes, timestamp: int) -> bool:
        """Store `timestamp` as the highest of `peer`; return False if it is not higher."""

    def highest(self, peer: bytes) -> int:
        """Return the highest timestamp accepted from `peer`, or 0."""


class GrantExchange(Protocol):
    """The grants that nodes show each other in handshakes. No method may wait."""

    def chain_for(self, peer: bytes) -> bytes:
        """Return the chain to show to `peer`; empty if there is none."""

    def why_not(self, peer: bytes, chain: bytes) -> str | None:
        """Return None if `chain` admits the authenticated `peer`, else the reason."""

    def take(self, peer: bytes, chain: bytes) -> None:
        """Store `chain`, which `peer` has shown, if it is valid."""


class NoGrants:
    """A `GrantExchange` for a node without grants."""

    def chain_for(self, peer: bytes) -> bytes:  # noqa: ARG002 - the protocol's name
        return b""

    def why_not(self, peer: bytes, chain: bytes) -> str | None:  # noqa: ARG002 - as above
        return "this node takes no grants"

    def take(self, peer: bytes, chain: bytes) -> None:
        """Do nothing."""


class MemberExchange(Protocol):
    """The memberships that nodes show each other in handshakes. No method may wait."""

    @property
    def has_fleets(self) -> bool:
        """True if this node belongs to a fleet, or trusts one."""

    def own_chain(self) -> bytes:
        """Return the membership of this node; empty if it has none."""

    def shows_to(self, peer: bytes) -> bool:
        """Return True if a dial to `peer` shows the own chain, and asks for that of `peer`."""

    def why_not(self, peer: bytes, chain: bytes) -> str | None:
        """Return None if `chain` admits the authenticated `peer`, else the reason."""

    def take(self, peer: bytes, chain: bytes) -> str | None:
        """Store `chain`, which `peer` has shown, if it is valid. Returns as `why_not`."""


class NoMembers:
    """A `MemberExchange` for a node without fleets."""

    has_fleets = False

    def own_chain(self) -> bytes:
        return b""

    def shows_to(self, peer: bytes) -> bool:  # noqa: ARG002 - the protocol's name
        return False

    def why_not(self, peer: bytes, chain: bytes) -> str | None:  # noqa: ARG002 - as above
        return "this node trusts no fleet"

    take = why_not


class InvitationExchange(Protocol):
    """The invitations that let untrusted nodes in, once. No method may wait."""

    def secret_for(self, peer: bytes) -> bytes:
        """Return the secret to prove to `peer`; empty if there is none."""

    def why_not(self, peer: bytes, invitation: bytes) -> str | None:
        """Return None if `invitation`, a public key, admits the authenticated `peer`."""

    def take(self, peer: bytes, invitation: bytes) -> None:
        """Trust `peer`, which has connected with `invitation`, if that is still valid."""


class NoInvitations:
    """An `InvitationExchange` for a node without invitations."""

    def secret_for(self, peer: bytes) -> bytes:  # noqa: ARG002 - the protocol's name
        return b""

    def why_not(self, peer: bytes, invitation: bytes) -> str | None:  # noqa: ARG002 - as above
        return "this node takes no invitations"

    def take(self, peer: bytes, invitation: bytes) -> None:
        """Do nothing."""


LinkState: TypeAlias = Literal["up", "dialling", "waiting"]


@dataclass(frozen=True, slots=True)
class LinkInfo:
    """The state of the link to one peer, as `status` shows it.

    Attributes:
        since_s: the age of the link; or how long there has been none.
        via: the peer that relays the link.
        round_trip_s: how long the last ping took, if one was answered on this link.
        next_try_s: the time until the next dial, if one is planned.
        is_direct_over_iroh: `address` names an iroh relay, but the packets do not pass it now.
    """

    peer: bytes
    state: LinkState
    address: str | None
    dialled_by_us: bool
    since_s: float
    last_failure: str | None
    hint: str | None
    bytes_sent: int
    bytes_received: int
    via: bytes | None = None
    round_trip_s: float | None = None
    next_try_s: float | None = None
    is_direct_over_iroh: bool = False
