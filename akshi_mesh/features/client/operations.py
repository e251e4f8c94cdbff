"""Operations to issue, list and revoke API client tokens."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated

from akshi_mesh.api.operation import Caller, Operations
from akshi_mesh.api.shapes import Done

if TYPE_CHECKING:
    from akshi_mesh.features.client.service import ClientService


@dataclass(frozen=True, slots=True)
class ClientInfo:
    """An API client and what its token permits.

    Attributes:
        allow: `a2a:AGENT`, `inference:MODEL`, `titles:MODEL` (for a chat app's own requests),
            `journal:NAME` (read-only), `journal-write:NAME`, `approvals:read`, `approvals:answer`
            or `metrics:read`.
        caps: the capabilities that agents may use for this client's tasks.
        urls: the A2A URLs of the agents in `allow`, while the node is serving them.
        links: whether every large part of an A2A result is a link.
        base_urls: `urls` with a final slash, which the JavaScript SDK needs to find the card.
        is_suspended: whether the token was restored from a backup, and needs `confirm`.
        open_tasks: how many of its tasks are unfinished, while the node runs.
    """

    name: str
    allow: tuple[str, ...]
    caps: tuple[str, ...]
    spend: str | None
    until_ms: int | None
    made_ms: int
    urls: tuple[str, ...]
    links: bool = True
    base_urls: tuple[str, ...] = ()
    is_suspended: bool = False
    open_tasks: int = 0


@dataclass(frozen=True, slots=True)
class NewClient:
    """A client that was just added. Its `token` is shown once, and not stored.

    `peers` names the nodes of other owners whose agents it may use.
    """

    client: ClientInfo
    token: str
    mcp_url: str
    peers: tuple[str, ...] = ()


operations = Operations("client")


@operations.changes()
async def add(
    client: ClientService,
    name: str,
    *,
    allow: Sequence[str],
    caps: Sequence[str] = (),
    spend: str | None = None,
    until_ms: int | None = None,
    images: bool = False,
    links: bool | None = None,
) -> NewClient:
    """Add an API client and return its token. An existing client gets a new token.

    With `images`, Markdown images in agent responses are passed on to chat apps. With `links`,
    large parts of A2A results are always links; a new client gets up to 4 MiB inline. A replacement
    token keeps the old one's `links` unless it is given.
    """
    return await client.add(
        name,
        allow=allow,
        caps=caps,
        spend=spend,
        until_ms=until_ms,
        images=images,
        links=links,
    )


@operations.reads(offline=True)
async def list_(client: ClientService) -> list[ClientInfo]:
    """List the API clients that have a token.

    Example: akshi-node client list
    """
    return client.listed()


@operations.reads(for_clients=True)
async def agents(client: ClientService, caller: Caller) -> list[str]:
    """List the agents that this client may use, such as ``self/reader`` or ``bob/reader``."""
    return client.agents(caller)


@operations.changes(offline=True, urgent=True)
async def remove(client: ClientService, name: Annotated[str, "Name of the client."]) -> Done:
    """Revoke a client's token and cancel its tasks.

    Example: akshi-node client remove editor
    """
    return {"note": client.remove(name)}


@operations.changes(offline=True)
async def confirm(client: ClientService, name: Annotated[str, "Name of the client."]) -> Done:
    """Let a token that a restore has suspended work again.

    Example: akshi-node client confirm editor
    """
    return {"note": client.confirm(name)}
