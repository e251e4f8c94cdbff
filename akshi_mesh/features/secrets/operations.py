"""Operations to change and list a node's secrets. No response ever contains a value.

A change is audited, then written to disk, and then takes effect immediately.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Annotated, Literal

from akshi_mesh.api.operation import Operations

if TYPE_CHECKING:
    from akshi_mesh.features.secrets.service import SecretsService

SecretState = Literal["ready", "on hold", "revoked", "no value", "locked"]


@dataclass(frozen=True, slots=True)
class SecretInfo:
    """The status of a secret at one endpoint that it may be sent to.

    It never contains the value.

    Attributes:
        source: where the value comes from: ``box`` (the vault), ``$VARIABLE`` or ``none``.
        key: where the vault's key is stored; None if the secret is not in the vault.
        why: why the value is unavailable, or empty.
        is_weak: whether the value is guessable.
        revoked: the agents that may not use the secret at this endpoint; ``*`` for all.
        uses: the number of uses since the node started.
        labeled: the deployed agents whose labels this call of `set` turned on.
    """

    name: str
    endpoint: str
    methods: tuple[str, ...]
    header: str
    format: str
    agent: str | None
    source: str
    key: Literal["keyring", "systemd", "file", "passphrase"] | None
    state: SecretState
    why: str
    is_weak: bool
    revoked: tuple[str, ...]
    set_ms: int | None
    uses: int
    last_used_ms: int | None
    labeled: tuple[str, ...] = ()


Agent = Annotated[str | None, "Only for this agent. Defaults to all."]
Endpoint = Annotated[str | None, "Only for this URL. Defaults to all."]

operations = Operations("secrets")


@operations.changes(offline=True)
async def set_(
    secrets: SecretsService,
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
    from sandbox.rules.secrets import SecretBinding

    bindings = [SecretBinding.parse(name, endpoint) for endpoint in endpoints]
    await secrets.prepare(name, value, key=key, bindings=bindings)
    labeled = await secrets.label_agents(bindings, agent)  # before a task can use the secret
    rows = secrets.set(
        name,
        value,
        endpoints=endpoints,
        methods=methods,
        header=header,
        format=format,
        agent=agent,
        key=key,
    )
    return [replace(row, labeled=tuple(labeled)) for row in rows]


@operations.changes(offline=True)
async def rotate(secrets: SecretsService, name: str, value: str) -> list[SecretInfo]:
    """Replace the value of a secret. The old value stays hidden from agents for 24 hours."""
    await secrets.prepare(name, value)
    return secrets.rotate(name, value)


@operations.changes(offline=True, urgent=True)
async def remove(secrets: SecretsService, name: Annotated[str, "Name of the secret."]) -> None:
    """Delete a secret. It is still redacted for 24 hours, or until the node stops.

    Example: akshi-node secrets remove weather
    """
    secrets.remove(name)


@operations.reads(offline=True)
async def list_(secrets: SecretsService) -> list[SecretInfo]:
    """List secrets and where they may be sent, without their values.

    Example: akshi-node secrets list
    """
    return secrets.listed()


@operations.changes(offline=True, urgent=True)
async def revoke(
    secrets: SecretsService, name: str, *, agent: Agent = None, endpoint: Endpoint = None
) -> list[SecretInfo]:
    """Refuse all future requests that would carry this secret.

    Example: akshi-node secrets revoke weather --agent reader
    """
    return secrets.revoke(name, agent=agent, endpoint=endpoint)


@operations.changes(offline=True)
async def restore(
    secrets: SecretsService, name: str, *, agent: Agent = None, endpoint: Endpoint = None
) -> list[SecretInfo]:
    """Undo `revoke` with the same options.

    Without options, undo all revocations of this secret.

    Example: akshi-node secrets restore weather --agent reader
    """
    return secrets.restore(name, agent=agent, endpoint=endpoint)
