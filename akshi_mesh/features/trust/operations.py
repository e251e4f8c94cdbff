"""Operations that change and list trust. A change is stored and applied before it returns."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Literal

from akshi_mesh.api.errors import BadRequest
from akshi_mesh.api.operation import Operations
from akshi_mesh.api.options import ALLOW, CAPS, INHERIT, Option, budget_option
from akshi_mesh.api.shapes import Done

if TYPE_CHECKING:
    from akshi_mesh.features.trust.service import TrustService

TrustState = Literal["trusted", "expired", "suspended", "revoked"]


@dataclass(frozen=True, slots=True)
class TrustedInfo:
    """The permissions of a trusted node, of one tag in a trusted fleet, or of a fleet member.

    Attributes:
        allow: what the node may do here, such as `a2a:reader`.
        caps: the capabilities that local agents may use for the node's tasks.
        tags: the tags of the node or member, or the one tag that a fleet entry applies to.
        approves: whether the node may answer approval requests for the owner.
        rate: how often the node may call local models, such as `60/min`.
        removed_by: the node above that has removed it from a tree, until the owner has decided.
    """

    did: str
    name: str | None
    address: str | None
    allow: tuple[str, ...]
    caps: tuple[str, ...]
    spend: str | None
    until_ms: int | None
    state: TrustState
    tags: tuple[str, ...] = ()
    kind: Literal["node", "fleet", "member"] = "node"
    approves: bool = False
    rate: str | None = None
    removed_by: str | None = None


@dataclass(frozen=True, slots=True)
class NamedRule:
    """A setting that refers to a peer by name, and the command that removes it."""

    what: str
    command: str


operations = Operations("trust")


@operations.changes(offline=True)
async def add(
    trust: TrustService,
    did: Annotated[str, "DID, or the name of a trusted node or of a fleet."],
    *,
    name: Annotated[str | None, "Name for the node."] = None,
    address: Annotated[str | None, Option(metavar="HOST:PORT", help="Address of the node.")] = None,
    allow: Annotated[Sequence[str], ALLOW] = (),
    until_ms: Annotated[
        int | None,
        Option(
            "--until",
            metavar="TIME",
            form="expiry",
            help="When trust expires: 7d, 2027-01-31 or none.",
        ),
    ] = None,
    caps: Annotated[Sequence[str] | None, CAPS] = None,
    spend: Annotated[
        str | None,
        budget_option("Daily budget for the node's tasks, such as 2.00EUR."),
    ] = None,
    tags: Annotated[
        Sequence[str],
        Option(
            "--tag",
            metavar="TAG",
            help="Select a fleet's members by tag ('*' for all), or tag a node. Repeatable.",
        ),
    ] = (),
    approves: Annotated[
        bool, "Mark as your own device, which may answer approval requests."
    ] = False,
    rate: Annotated[
        str | None,
        Option(metavar="RATE", help="Limit its calls to your models: 60/min, or none."),
    ] = None,
    inherit: Annotated[bool, INHERIT] = False,
    reinstate: Annotated[bool, "Keep trusting a node that an upstream has removed."] = False,
) -> TrustedInfo:
    """Trust a node, or give a trusted node more permissions.

    Without options, the node may connect and do nothing else. With --allow a2a:AGENT, it may send
    tasks to that agent. For these tasks, the agent may only use what you allow with --cap. With
    --allow inference:MODEL, it may call that model. A paid model also needs --budget.

    With --tag and a fleet's DID or name, all members with that tag get the permissions and share
    the --budget. For a trusted node, or with --address, --tag adds the node to @TAG. Use `self` to
    add this node, for its own tasks only; `trust show self` lists those tags.

    Example: akshi-node trust add bob --allow a2a:reader --cap filesystem:notes
    """
    if reinstate:
        if any((name, address, allow, until_ms, caps, spend, tags, approves, rate)):
            raise BadRequest("--reinstate cannot be combined with other options")
        return trust.reinstate(did)
    if not inherit:
        trust.refuse_inherited_rules(name, did)
    return trust.add(
        did,
        name=name,
        address=address,
        allow=allow,
        until_ms=until_ms,
        caps=caps or (),
        spend=spend,
        tags=tags,
        approves=approves,
        rate=rate,
        checks_room=True,
    )


@operations.reads(offline=True)
async def check_scope(
    trust: TrustService, *, caps: Sequence[str] = (), spend: str | None = None
) -> None:
    """Validate capabilities and a budget as `trust add` would, without changing anything."""
    trust.check_scope(caps, spend)


@operations.reads(offline=True)
async def list_(trust: TrustService) -> list[TrustedInfo]:
    """List all trusted nodes and fleets, then the revoked ones.

    Example: akshi-node trust list
    """
    return trust.listed()


@operations.reads(offline=True)
async def show(
    trust: TrustService, who: Annotated[str, "A DID, or the name given with --name."]
) -> TrustedInfo:
    """Show one trusted node.

    Example: akshi-node trust show bob
    """
    return trust.show(who)


@operations.reads(offline=True)
async def name_of(trust: TrustService, did: str) -> str:
    """Return a node's display name: its petname, NAME@FLEET for a fleet member, or its DID.

    A node that is no longer trusted is ``NAME (removed)``.
    """
    key = trust.find(did)
    name = trust.name_of(key)
    return (name.startswith("did:") and trust.former_peers().get(key)) or name


@operations.reads(offline=True)
async def rules(trust: TrustService, who: str) -> list[NamedRule]:
    """List the agents' rules and the models that refer to a node by its name.

    They outlive the node's removal. `who` is a name or a DID.
    """
    return trust.named_rules(who)


@operations.changes(offline=True, urgent=True)
async def remove(
    trust: TrustService,
    who: str,
    *,
    right: str | None = None,
    tag: str | None = None,
    cap: str | None = None,
    approves: bool = False,
) -> Done:
    """Stop trusting a node or a fleet.

    This closes its connection and cancels its tasks. With `right`, `tag`, `cap` or `approves`, it
    removes only that.
    """
    if approves:
        trust.remove_approval_right(who, is_alone=(right, tag, cap) == (None, None, None))
        return {"note": "it may no longer answer requests for you"}
    if cap is not None:
        trust.remove_capability(who, cap, is_alone=right is None and tag is None)
        return {"note": f"its tasks may no longer use {cap}"}
    if tag is not None:
        return {"note": trust.remove_tag(who, tag, right)}
    if right is None:
        return {"note": trust.remove(who)}
    trust.remove_right(who, right)
    return {"note": f"removed the permission {right}"}


@operations.changes(offline=True, urgent=True)
async def revoked(trust: TrustService, revocation: bytes) -> TrustedInfo:
    """Import a node's revocation of its own key.

    That key is never trusted again.
    """
    return trust.info(trust.take_revocation(revocation))


@operations.changes(offline=True, urgent=True)
async def confirm(trust: TrustService) -> Done:
    """End the hold that follows a restore or a repair.

    First remove whatever was withdrawn after the backup. Suspended tokens need `client.confirm`.
    """
    return {"note": "the hold has ended" if trust.lift_hold() else "this node is not on hold"}


@operations.changes(offline=True)
async def accept_fork(
    trust: TrustService, who: Annotated[str, "A DID, or the name given with --name."]
) -> Done:
    """Unhide new entries from an author that forked a journal.

    Example: akshi-node trust accept-fork bob
    """
    trust.accept_fork(who)
    return {"note": "its entries after the fork are visible again"}
