"""Operations that remove an agent and delete its data."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from akshi_mesh.api.operation import Operations
from akshi_mesh.features.agents.api.timeouts import INSTALL_S

if TYPE_CHECKING:
    from akshi_mesh.features.agents.service import StoppedAgents


@dataclass(frozen=True, slots=True)
class AgentReference:
    """A setting, permission or secret that refers to an agent by name.

    `what` describes the reference. `command` is a CLI command that removes it, or is empty.
    """

    what: str
    command: str = ""


@dataclass(frozen=True, slots=True)
class RemovedAgent:
    """The result of removing an agent.

    Attributes:
        references: the settings, permissions and secrets that referred to the agent.
        purged: the kinds of data that were deleted, such as `database`.
        note: why some data could not be deleted, or empty.
    """

    name: str
    references: tuple[AgentReference, ...]
    purged: tuple[str, ...]
    note: str


operations = Operations("agents")


@operations.reads(offline=True, timeout_s=INSTALL_S)
async def references(
    agents: StoppedAgents, agent: str, *, purge: bool = False
) -> list[AgentReference]:
    """List the unfinished tasks, permissions, schedules, secrets and agents that name an agent."""
    from akshi_mesh.features.agents.changes import remove

    found = await agents.local.run(remove.references, agent, purges=purge)
    if count := agents.count_open(agent):
        tasks = "1 unfinished task" if count == 1 else f"{count:,} unfinished tasks"
        found.insert(0, AgentReference(f"{tasks}, which will fail"))
    return found


@operations.reads(offline=True)
async def has_existed(agents: StoppedAgents, agent: str) -> bool:
    """Return whether this node has had an agent with this name, even if it was purged since."""
    is_purged = agents.local.records.purged_path(agent) is not None
    return is_purged or agents.components.approved(agent) is not None


@operations.changes(offline=True, timeout_s=INSTALL_S, urgent=True)
async def remove(
    agents: StoppedAgents,
    agent: str,
    *,
    purge: bool = False,
    deployer: str = "",
    databases: Sequence[str] = (),
) -> RemovedAgent:
    """Remove an agent from runtime.toml and the running node. `purge` also deletes its data.

    With `deployer`, the agent is only removed if that node deployed it, and `databases` lists its
    ``postgres:NAME`` permissions, whose loss the owner has approved.
    """
    from akshi_mesh.features.agents.changes import remove

    return await agents.local.run(
        remove.remove, agent, purges=purge, deployer=deployer, databases=databases
    )


@operations.changes(offline=True, timeout_s=INSTALL_S, urgent=True, erases=True)
async def purge(agents: StoppedAgents, agent: str) -> list[str]:
    """Delete a removed agent's database and packages, and return which of them existed.

    This also erases the agent's history of its conversations.
    """
    return await agents.purge(agent)
