"""Operations that create, use, list and undo invitations."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Annotated, Literal

from akshi_mesh.api.operation import Operations
from akshi_mesh.api.shapes import Done

if TYPE_CHECKING:
    from akshi_mesh.features.invite.service import InviteService

JOIN_S = 115.0  # allows for timeouts on several addresses and a relay, and for joining a group
RELAY_S = 90.0  # the iroh helper starts slowly on a busy machine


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
    """A new invitation. `line` is its text, which contains the secret and is not stored."""

    id: str
    line: str
    addresses: tuple[str, ...]
    until_ms: int
    is_local: bool  # True if it only works on this machine
    through: tuple[str, ...] = ()  # its brokers or relaying peers
    is_private: bool = False  # True if it cannot be used from the Internet
    relay_errors: tuple[str, ...] = ()  # why this node could not connect to an iroh relay


@dataclass(frozen=True, slots=True)
class Joined:
    """The result of joining another node. Both nodes now trust each other.

    Attributes:
        may: this node's permissions on the other node.
        allow: the other node's permissions on this node.
        unshared: journals in the invitation that this node does not share.
        brokers: the invitation's brokers, which this node now uses.
        relays_left_out: the invitation's iroh relays that the owner did not consent to.
        relay_errors: why this node could not connect to an iroh relay in `brokers`.
        membership: a message about the device group that this node joined, or empty.
        notes: what else the owner should know, such as a changed setting or a blocked device.
        follows: the journals whose upstream is the other node.
        destroys: those of them in which its erasures destroy this node's entries after `undo`.
        upstreams: for each journal in `unshared` that already has an upstream, that node's name.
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
    membership: str = ""
    notes: tuple[str, ...] = ()
    follows: tuple[str, ...] = ()
    upstreams: dict[str, str] = field(default_factory=dict, hash=False)
    destroys: tuple[str, ...] = ()


operations = Operations("invite")


@operations.changes()
async def make(
    invite: InviteService,
    *,
    name: str | None = None,
    allow: Sequence[str] = (),
    caps: Sequence[str] = (),
    spend: str | None = None,
    addresses: Sequence[str] = (),
    until_ms: int,
    direct: bool = False,
    approves: bool = False,
    group: str | None = None,
    read_only: Sequence[str] = (),
    all_writers: bool = False,
    equal: bool = False,
    inherit: bool = False,
    move: str | None = None,
) -> NewInvitation:
    """Create a single-use invitation that grants these permissions.

    With `approves`, the invited node can answer approval requests for the owner. `group` is the DID
    of the device group that it is asked to join; see `devices_add`. The node may only read the
    journals in `read_only`. With `all_writers`, it may relay anyone's entries in those in `allow`.
    It follows this node in each journal that is new to it, unless `equal` is set. With `inherit`,
    it gets the rules that name a removed peer `name`. With `move`, only that node of a tree can use
    the invitation, and it leaves its upstream for this node; see `journal_allow_move`.
    """
    await invite.wait_for_new_brokers()
    if move:
        named = [*read_only, *(right.removeprefix("journal:") for right in allow)]
        await invite.providers.journal.moves.wait_for_consent(move, named)
    return invite.make(
        name=name,
        allow=allow,
        caps=caps,
        spend=spend,
        addresses=addresses,
        until_ms=until_ms,
        direct=direct,
        approves=approves,
        group=group,
        read_only=read_only,
        all_writers=all_writers,
        equal=equal,
        inherit=inherit,
        move=move,
    )


@operations.changes(timeout_s=RELAY_S)
async def use_relay(invite: InviteService, url: str) -> Done:
    """Connect to an iroh relay and add it to `[mesh] brokers`. Get the owner's consent first."""
    await invite.use_relay(url)
    return {"note": f"this node uses the relay {url}"}


@operations.changes(timeout_s=JOIN_S)
async def join(
    invite: InviteService,
    line: str,
    *,
    name: str | None = None,
    direct: bool = False,
    anywhere: bool = False,
    as_device: bool = False,
    all_writers: bool = False,
    files: Literal["all", "on-demand"] | None = None,
    allow_erase: bool = False,
    keep_erased: bool = False,
    equal: bool = False,
    own_writers: bool = False,
    inherit: bool = False,
    move: bool = False,
) -> Joined:
    """Join the node that created the invitation `line`, so that both trust each other.

    `anywhere` means that the owner consents to the invitation's iroh relays. `as_device` is the
    consent to join a device group, whose members get full access to this node. With `all_writers`,
    this node stores the entries that the inviter sends in its journals, whoever wrote them.
    `files` becomes the setting of those journals, and `allow_erase` gives the inviter `eraser:`.
    The inviter becomes the upstream of each new journal, unless either side sets `equal`, and gets
    `destroyer:` for it, unless `keep_erased` is set. With `own_writers`, this node does not store
    the entries of the tree's other nodes. `move` is the consent to an invitation that moves this
    node.
    """
    return await invite.join(
        line,
        name=name,
        direct=direct,
        anywhere=anywhere,
        as_device=as_device,
        all_writers=all_writers,
        files=files,
        allow_erase=allow_erase,
        keep_erased=keep_erased,
        equal=equal,
        own_writers=own_writers,
        inherit=inherit,
        move=move,
    )


@operations.reads()
async def list_(invite: InviteService) -> list[InvitationInfo]:
    """List invitations, and the nodes that used them.

    Example: akshi-node invite list
    """
    return invite.listed()


@operations.changes(urgent=True)
async def undo(
    invite: InviteService, invitation_id: Annotated[str, "Invitation ID or ID prefix."]
) -> Done:
    """Withdraw an invitation, and the trust that it created.

    Example: akshi-node invite remove d229
    """
    return {"note": invite.undo(invitation_id)}
