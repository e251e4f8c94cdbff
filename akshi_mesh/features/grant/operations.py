"""Create, use, list and withdraw signed grants. Each change is recorded first."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Literal

from akshi_mesh.api.operation import Operations
from akshi_mesh.api.shapes import Done

if TYPE_CHECKING:
    from akshi_mesh.features.grant.service import GrantService, StoredGrants


@dataclass(frozen=True, slots=True)
class GrantInfo:
    """One grant that this node has given, holds, or has seen from a peer.

    Attributes:
        issuer: the node that accepts the grant.
        through: the nodes that passed the grant on, from the issuer to the holder.
        state: ``in force``, or the reason why the grant is not valid.
        text: the encoded grant, for the holder.
    """

    id: str
    side: Literal["given", "held", "shown"]
    issuer: str
    holder: str
    through: tuple[str, ...]
    allow: tuple[str, ...]
    caps: tuple[str, ...]
    spend: str | None
    until_ms: int
    state: str
    text: str


GrantId = Annotated[str, "Id of the grant, or its first digits."]

operations = Operations("grant")


@operations.changes()
async def make(
    grants: "GrantService",
    did: str,
    *,
    allow: Sequence[str] = (),
    caps: Sequence[str] | None = None,
    spend: str | None = None,
    until_ms: int,
    source: str | None = None,
) -> GrantInfo:
    """Give a node a signed grant, our own or a part of the one that `source` gave us."""
    return grants.make(
        did, allow=allow, caps=caps or (), spend=spend, until_ms=until_ms, source=source
    )


@operations.changes()
async def use(grants: "GrantService", chain: bytes) -> GrantInfo:
    """Use a grant that another node gave to this one."""
    return grants.use(chain)


@operations.reads(offline=True)
async def list_(grants: "StoredGrants") -> list[GrantInfo]:
    """List the grants that this node gave, holds, or was shown.

    They are sorted by the time of their end.

    Example: akshi-node grant list
    """
    return grants.listed()


@operations.reads(offline=True)
async def show(grants: "StoredGrants", grant_id: GrantId) -> GrantInfo:
    """Show one grant. Its id may be its first digits.

    Example: akshi-node grant show 4c1e
    """
    return grants.show(grant_id)


@operations.changes(offline=True, urgent=True)
async def drop(grants: "StoredGrants", grant_id: GrantId) -> Done:
    """Withdraw a grant that was given or shown, or delete a held one.

    Example: akshi-node grant drop 4c1e
    """
    return {"note": grants.drop(grant_id)}
