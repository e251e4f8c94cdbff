"""Change whom a node trusts, and list them. A change is on disk, then in force, then answered."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Literal

from akshi_mesh.api.operation import Operations
from akshi_mesh.api.shapes import Done

if TYPE_CHECKING:
    from akshi_mesh.features.trust.service import TrustService


@dataclass(frozen=True, slots=True)
class TrustedInfo:
    """One node of the trust file.

    Attributes:
        caps: what agents here may use for its tasks.
    """

    did: str
    name: str | None
    address: str | None
    allow: tuple[str, ...]
    caps: tuple[str, ...]
    spend: str | None
    until_ms: int | None
    state: Literal["trusted", "expired", "revoked"]


operations = Operations("trust")


@operations.changes(offline=True)
async def add(
    trust: "TrustService",
    did: str,
    *,
    name: str | None = None,
    address: str | None = None,
    allow: Sequence[str] = (),
    until_ms: int | None = None,
    caps: Sequence[str] | None = None,
    spend: str | None = None,
) -> TrustedInfo:
    """Trust a node, or add rights, capabilities, name, address or end to one already trusted."""
    return trust.add(
        did,
        name=name,
        address=address,
        allow=allow,
        until_ms=until_ms,
        caps=caps or (),
        spend=spend,
    )


@operations.reads(offline=True)
async def list_(trust: "TrustService") -> list[TrustedInfo]:
    """List all trusted nodes, then the revoked ones.

    Example: akshi-node trust list
    """
    return trust.listed()


@operations.reads(offline=True)
async def show(
    trust: "TrustService", who: Annotated[str, "A DID, or the name given with --name."]
) -> TrustedInfo:
    """Show one trusted node.

    Example: akshi-node trust show bob
    """
    return trust.info(trust.find(who))


@operations.changes(offline=True)
async def remove(trust: "TrustService", who: str, *, right: str | None = None) -> Done:
    """Stop trusting a node: close its connection and cancel its tasks. Or remove one right."""
    if right is None:
        return {"note": trust.remove(who)}
    trust.take_right(who, right)
    return {"note": f"it has no longer the right {right}"}


@operations.changes(offline=True)
async def revoked(trust: "TrustService", revocation: bytes) -> TrustedInfo:
    """Import a node's revocation of its own key, and never trust that key again."""
    return trust.info(trust.take_revocation(revocation))


@operations.changes(offline=True)
async def accept_fork(trust: "TrustService", who: str) -> Done:
    """Show new journal entries of a node again, although it wrote two histories."""
    trust.accept_fork(who)
    return {"note": "its entries after the fork are visible again"}
