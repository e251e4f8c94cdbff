"""Operations that grant and revoke an agent's capabilities and budget."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from akshi_mesh.api.operation import Operations
from akshi_mesh.errors import UsageError
from akshi_mesh.features.agents.api.timeouts import INSTALL_S

if TYPE_CHECKING:
    from akshi_mesh.features.agents.service import StoppedAgents


@dataclass(frozen=True, slots=True)
class AskableAgent:
    """An agent that an assistant may ask, or could be allowed to.

    The `description` of an allowed agent is the pinned one, which the assistant's model sees.
    """

    address: str
    description: str
    is_allowed: bool


@dataclass(frozen=True, slots=True)
class GrantWarning:
    """A problem with a grant that was made anyway. `right` is set if that one has no effect."""

    why: str
    hint: str
    right: str = ""


@dataclass(frozen=True, slots=True)
class RightsGiven:
    """The permissions that were added to the configuration file `file`.

    `pinned` has the agents whose descriptions were copied there. `documents` has the owner's
    documents agents among them, which may now be asked without approval. `has_new_labels` is true
    if the grant turned labels on by default.
    """

    agent: str
    allow: tuple[str, ...]
    daily: str | None
    file: str
    pinned: tuple[AskableAgent, ...] = ()
    warnings: tuple[GrantWarning, ...] = ()
    documents: tuple[str, ...] = ()
    has_new_labels: bool = False


@dataclass(frozen=True, slots=True)
class RightsTaken:
    """The permissions that were removed from the configuration file `file`.

    `overlapping` has the remaining permissions that still allow some of the same calls. `rules` has
    the standing rules that were deleted, because they rested on the revoked permissions.
    """

    agent: str
    deny: tuple[str, ...]
    budget: bool
    file: str
    overlapping: tuple[str, ...] = ()
    rules: tuple[str, ...] = ()


operations = Operations("agents")


@operations.changes(offline=True, timeout_s=INSTALL_S)
async def allow(
    agents: StoppedAgents,
    agent: str,
    rights: Sequence[str] = (),
    *,
    budget: str | None = None,
    write: bool = False,
    mount: bool = False,
    labels: bool | None = None,
) -> RightsGiven:
    """Grant an agent more capabilities or a budget.

    The change is saved in runtime.toml and applied to the running node.

    Examples of `rights` are ``journal``, ``http_fetch:HOST`` and ``filesystem:/DIRECTORY``. With
    `write`, the owner's tasks may also write notes in those directories, and labels are turned on.
    For ``journal:NAME``, `write` lets the agent append, and leaves labels as they are. With
    `mount`, the libraries of a tier 2 agent can open the directories, and labels are turned on.

    A rule for ``localhost`` or a loopback address gets ``private``.

    ``inference`` turns labels on too, unless the owner has turned them off. If the agent has stored
    data, `labels` must say whether to do that.
    """
    from akshi_mesh.features.agents.changes.rights import allow

    return await agents.local.run(
        allow, agent, rights, budget, write=write, mount=mount, labels=labels
    )


@operations.changes(offline=True, timeout_s=INSTALL_S, urgent=True)
async def deny(
    agents: StoppedAgents,
    agent: str,
    rights: Sequence[str] = (),
    *,
    budget: bool = False,
    cwd: str = "",
    write: bool = False,
    mount: bool = False,
    exact: bool = False,
) -> RightsTaken:
    """Revoke an agent's capabilities or budget immediately.

    The change also applies to running tasks.

    A relative directory is resolved against both `cwd` and the directory of runtime.toml. With
    `write`, the directories or journals in `rights` only become read-only. With `mount`, the
    directories are only unmounted. A ``postgres:NAME`` is removed with its password, and cannot be
    mixed with other changes. With `exact`, each target names one allowlist entry, which is removed
    even if a broader one remains.
    """
    from akshi_mesh.features.agents.changes.rights import deny, deny_writing, unmount

    if named := [right for right in rights if right.startswith("postgres:")]:
        from akshi_mesh.features.agents.changes import databases

        if len(named) < len(rights) or budget or write or mount:
            raise UsageError("postgres:NAME takes no options; deny the rest separately")
        return await agents.local.run(databases.deny, agent, named)
    if mount and (write or budget):
        raise UsageError("--mount applies only to filesystem:DIR; deny the rest separately")
    if mount:
        return await agents.local.run(unmount, agent, rights, cwd=cwd)
    if write:
        return await agents.local.run(deny_writing, agent, rights, budget=budget, cwd=cwd)
    return await agents.local.run(deny, agent, rights, budget=budget, cwd=cwd, exact=exact)
