"""Change the secrets of a node, and list them. No answer ever holds a value.

A change is in the audit log, then on disk, then in force: at once.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Literal

from akshi_mesh.api.operation import Operations

if TYPE_CHECKING:
    from akshi_mesh.features.secrets.service import SecretsService


@dataclass(frozen=True, slots=True)
class SecretInfo:
    """One binding of one secret.

    Attributes:
        source: ``box``, ``$VARIABLE`` or ``none``.
        key: where the key of the box is; None for what is not in the box.
        is_weak: the value can be guessed.
        revoked: the agents that must not use the secret here; ``*`` for all.
        uses: since the node started.
    """

    name: str
    endpoint: str
    methods: tuple[str, ...]
    header: str
    format: str
    agent: str | None
    source: str
    key: Literal["keyring", "systemd", "file", "passphrase"] | None
    state: Literal["ready", "revoked", "no value", "locked"]
    why: str
    is_weak: bool
    revoked: tuple[str, ...]
    set_ms: int | None
    uses: int
    last_used_ms: int | None


Agent = Annotated[str | None, "Only for this agent; by default for all."]
Endpoint = Annotated[str | None, "Only for this URL; by default for all."]

operations = Operations("secrets")


@operations.changes(offline=True)
async def set_(
    secrets: "SecretsService",
    name: str,
    value: str,
    *,
    endpoints: Sequence[str] = (),
    methods: Sequence[str] = (),
    header: str | None = None,
    format: str | None = None,
    agent: str | None = None,
    key: str | None = None,
) -> list[SecretInfo]:
    """Store a secret, with the endpoints to which it may be sent."""
    await secrets.prepare(name, value, key=key)
    return secrets.set(
        name,
        value,
        endpoints=endpoints,
        methods=methods,
        header=header,
        format=format,
        agent=agent,
        key=key,
    )


@operations.changes(offline=True)
async def rotate(secrets: "SecretsService", name: str, value: str) -> list[SecretInfo]:
    """Replace the value of a secret. The old value stays hidden from agents for 24 hours."""
    await secrets.prepare(name, value)
    return secrets.rotate(name, value)


@operations.changes(offline=True, urgent=True)
async def remove(secrets: "SecretsService", name: Annotated[str, "Name of the secret."]) -> None:
    """Delete a secret. Answers are searched for it for 24 hours more, or until the node stops.

    Example: akshi-node secrets rm weather
    """
    secrets.remove(name)


@operations.reads(offline=True)
async def list_(secrets: "SecretsService") -> list[SecretInfo]:
    """List secrets and where they may be sent, without their values.

    Example: akshi-node secrets list
    """
    return secrets.listed()


@operations.changes(offline=True, urgent=True)
async def revoke(
    secrets: "SecretsService", name: str, *, agent: Agent = None, endpoint: Endpoint = None
) -> list[SecretInfo]:
    """Refuse all further requests that would carry a secret.

    Example: akshi-node secrets revoke weather --agent reader
    """
    return secrets.revoke(name, agent=agent, endpoint=endpoint)


@operations.changes(offline=True)
async def restore(
    secrets: "SecretsService", name: str, *, agent: Agent = None, endpoint: Endpoint = None
) -> list[SecretInfo]:
    """Undo `revoke` with the same options.

    Without options, undo all for this secret.

    Example: akshi-node secrets restore weather --agent reader
    """
    return secrets.restore(name, agent=agent, endpoint=endpoint)
