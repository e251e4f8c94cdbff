"""Create, use, list and withdraw signed grants. Each change is audited before it applies."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Literal

from akshi_mesh.api.operation import Operations
from akshi_mesh.api.shapes import Done

if TYPE_CHECKING:
    from akshi_mesh.features.grant.service import GrantService, StoredGrants


@dataclass(frozen=True, slots=True)
class GrantInfo:
    """A grant: a signed, temporary permission for `holder` to use another node.

    Attributes:
        side: `given` if this node created the grant, `held` if this node is its holder, or `shown`
            if a peer presented it to this node.
        issuer: the node on which the grant is valid.
        through: the nodes that delegated the grant, in order from issuer to holder.
        state: ``in force``, or why the grant is not valid.
        text: the encoded grant, to give to the holder.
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


GrantId = Annotated[str, "Grant ID or ID prefix."]

operations = Operations("grant")


@operations.changes()
async def make(
    grants: GrantService,
    did: str,
    *,
    allow: Sequence[str] = (),
    caps: Sequence[str] | None = None,
    spend: str | None = None,
    until_ms: int,
    source: str | None = None,
) -> GrantInfo:
    """Issue a signed grant to a node, or delegate part of the grant from `source`."""
    return grants.make(
        did, allow=allow, caps=caps or (), spend=spend, until_ms=until_ms, source=source
    )


@operations.changes()
async def use(grants: GrantService, chain: bytes) -> GrantInfo:
    """Use a grant that another node gave to this one."""
    return grants.use(chain)


@operations.reads(offline=True)
async def list_(grants: StoredGrants) -> list[GrantInfo]:
    """List the grants that this node gave, holds, or was shown.

    They are sorted by expiry time.

    Example: akshi-node grant list
    """
    return grants.listed()


@operations.reads(offline=True)
async def show(grants: StoredGrants, grant_id: GrantId) -> GrantInfo:
    """Show the details of a grant.

    Example: akshi-node grant show 4c1e
    """
    return grants.show(grant_id)


@operations.changes(offline=True, urgent=True)
async def drop(grants: StoredGrants, grant_id: GrantId) -> Done:
    """Withdraw a grant that was given or shown, or delete a held one.

    Example: akshi-node grant remove 4c1e
    """
    return {"note": grants.drop(grant_id)}
