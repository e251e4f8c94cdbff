"""Invite nodes, join others, and see and undo what came of it."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Literal

from akshi_mesh.api.operation import Operations
from akshi_mesh.api.shapes import Done

if TYPE_CHECKING:
    from akshi_mesh.features.invite.service import InviteService

JOIN_S = 75.0  # some addresses of the other node, and its relay, may not answer
RELAY_S = 90.0  # a busy machine starts the process for iroh slowly


@dataclass(frozen=True, slots=True)
class InvitationInfo:
    """One invitation that this node gave, or that it used to join another node.

    Attributes:
        state: ``joined`` means that this node used the invitation of `peer`.
        peer: the node that used the invitation, or that gave it.
    """

    id: str
    state: Literal["open", "used", "expired", "joined"]
    peer: str | None
    name: str | None
    allow: tuple[str, ...]
    caps: tuple[str, ...]
    until_ms: int | None
    used_ms: int | None


@dataclass(frozen=True, slots=True)
class NewInvitation:
    """An invitation that was just made. Its `line` contains the secret, and is not stored."""

    id: str
    line: str
    addresses: tuple[str, ...]
    until_ms: int
    is_local: bool  # True if only programs of this machine reach the addresses
    through: tuple[str, ...] = ()  # the brokers or neighbours that the line names
    is_private: bool = False  # True if no way of the line can be reached from the Internet
    relay_errors: tuple[str, ...] = ()  # why this node is not at an iroh relay of the line


@dataclass(frozen=True, slots=True)
class Joined:
    """Another node and this one trust each other now.

    Attributes:
        may: the rights of this node there.
        allow: the rights of the other node here.
        unshared: journals that the invitation names and this node does not share.
        brokers: those of the invitation, which this node uses from now on.
        relays_left_out: the iroh relays of the invitation to which the owner has not agreed.
        relay_errors: why this node is not at an iroh relay among `brokers`.
    """

    did: str
    name: str | None
    address: str
    may: tuple[str, ...]
    allow: tuple[str, ...]
    unshared: tuple[str, ...]
    brokers: tuple[str, ...] = ()
    relays_left_out: tuple[str, ...] = ()
    relay_errors: tuple[str, ...] = ()


operations = Operations("invite")


@operations.changes()
async def make(
    invite: "InviteService",
    *,
    name: str | None = None,
    allow: Sequence[str] = (),
    caps: Sequence[str] = (),
    spend: str | None = None,
    addresses: Sequence[str] = (),
    until_ms: int,
    direct: bool = False,
    approves: bool = False,
) -> NewInvitation:
    """Make an invitation that lets one node in, with these rights.

    A node that `approves` answers the questions of agents for the owner.
    """
    await invite.wait_at_brokers()
    return invite.make(
        name=name,
        allow=allow,
        caps=caps,
        spend=spend,
        addresses=addresses,
        until_ms=until_ms,
        direct=direct,
        approves=approves,
    )


@operations.changes(timeout_s=RELAY_S)
async def use_relay(invite: "InviteService", url: str) -> Done:
    """Add an iroh relay to `[mesh] brokers`, once it answers. Ask the owner first."""
    await invite.use_relay(url)
    return {"note": f"this node uses the relay {url}"}


@operations.changes(timeout_s=JOIN_S)
async def join(
    invite: "InviteService",
    line: str,
    *,
    name: str | None = None,
    direct: bool = False,
    anywhere: bool = False,
) -> Joined:
    """Join the node that made an invitation: both trust each other.

    With `anywhere`, the owner agrees to the iroh relays that the line names.
    """
    return await invite.join(line, name=name, direct=direct, anywhere=anywhere)


@operations.reads()
async def list_(invite: "InviteService") -> list[InvitationInfo]:
    """List invitations, and the nodes that used them.

    Example: akshi-node invite list
    """
    return invite.listed()


@operations.changes(urgent=True)
async def undo(
    invite: "InviteService", invitation_id: Annotated[str, "Id, or its first digits."]
) -> Done:
    """Withdraw an invitation, and the trust that it has given.

    Example: akshi-node invite undo d229
    """
    return {"note": invite.undo(invitation_id)}
