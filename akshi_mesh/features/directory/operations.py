"""List the available agents on this and other nodes, with their descriptions."""

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Literal

from akshi_mesh.api.operation import Caller, Operations
from sandbox.formats.a2a.profile import Skill

if TYPE_CHECKING:
    from akshi_mesh.features.directory.service import DirectoryService

TAG_S = 45.0  # for all nodes with a tag to answer


@dataclass(frozen=True, slots=True)
class AgentHealth:
    """The state of an agent, as reported by the node that hosts it.

    Attributes:
        state: normally `starting`, `ready`, `backing-off` or `stopped`. `draining` means ready, but
            not accepting pool tasks. `no-model`, `no-secret`, `no-folder` and `no-server` mean that
            a dependency is missing, and `failing` means that the latest tasks failed.
        version: the agent's version, or empty.
        running: the number of tasks in progress, from all senders.
        waiting: the number of queued tasks.
        parked: how many of the `running` tasks are suspended and have no process.
    """

    state: str
    version: str
    running: int
    waiting: int
    parked: int = 0

    @property
    def is_wrong(self) -> bool:
        return self.state not in {"starting", "ready", "draining"}


@dataclass(frozen=True, slots=True)
class ListedAgent:
    """An agent that the caller may send tasks to, as described by the node that hosts it.

    Attributes:
        address: the address for `task send`, such as ``bob/reader``.
        description: one line, or empty.
        health: None if it was not reported recently, or if the caller is an API client.
        is_own_documents: it is the built-in documents agent, here or on an unrestricted device.
        is_typed: it uses `akshi.typed`. `input_schema` and `output_schema` are then its JSON
            schemas, or None if its node could not derive them or had no room to list them.
    """

    address: str
    description: str
    skills: tuple[Skill, ...]
    health: AgentHealth | None = None
    is_own_documents: bool = False
    is_typed: bool = False
    input_schema: dict[str, Any] | None = None
    output_schema: dict[str, Any] | None = None


@dataclass(frozen=True, slots=True)
class AgentListing:
    """The agents on one node that the caller may send tasks to.

    Attributes:
        node: `self`, the node's name, or its DID.
        why: why the list is stale or incomplete, or empty. An unresponsive node is shown with the
            agents that it last reported.
        is_absent: there is no link to the node.
        seen_ms: when an absent node was last connected, if ever. Only the owner gets this.
    """

    node: str
    agents: tuple[ListedAgent, ...]
    why: str
    is_absent: bool = False
    seen_ms: int | None = None


@dataclass(frozen=True, slots=True)
class Machine:
    """A known node, with its connection state and the agents that this node may use on it.

    Attributes:
        way: the link's network path; `via` names the relaying peer or broker.
        why: why the node is offline or its agent list is incomplete. `hint` suggests a fix.
        release: the release that it ran when last connected; empty if never.
        seen_ms: when it was last connected to this node; None if never.
    """

    did: str
    name: str
    tags: tuple[str, ...]
    state: Literal["here", "linked", "absent", "unasked"]
    agents: tuple[ListedAgent, ...] = ()
    way: Literal["direct", "neighbour", "broker"] | None = None
    via: str = ""
    why: str = ""
    hint: str = ""
    release: str = ""
    seen_ms: int | None = None


@dataclass(frozen=True, slots=True)
class MachineList:
    """One page of machines, starting with those that have unhealthy agents, then offline ones.

    Attributes:
        total: the number of matching machines, across all pages.
        wrong: how many of them are offline or have an unhealthy agent.
        unasked: how many of them have not been queried yet.
        tags: the most common tags, with their machine counts.
        fresh_s: how long a machine's response is cached before the machine is queried again.
    """

    machines: tuple[Machine, ...]
    total: int
    wrong: int
    unasked: int
    tags: dict[str, int]
    fresh_s: float


operations = Operations("directory")


@operations.reads(for_clients=True, timeout_s=TAG_S + 15)
async def agents(
    directory: DirectoryService, caller: Caller, node: str | None = None
) -> list[AgentListing]:
    """List the agents that you can send tasks to, with their descriptions and skills.

    `node` is `self`, a name, a DID or `@TAG`. By default, this node and all its peers are queried.
    """
    return await directory.listings(caller, node)


@operations.reads(timeout_s=TAG_S)
async def machines(
    directory: DirectoryService,
    *,
    tag: str = "",
    text: str = "",
    offset: int = 0,
    limit: int = 50,
) -> MachineList:
    """List this node, its peers and its fleet's members, starting with those that have problems.

    Returns their latest responses, and keeps querying them in the background for a few seconds.
    """
    member_list = await directory.member_list()
    found = await directory.survey.poll(member_list, tag=tag, text=text, offset=offset, limit=limit)
    return replace(found, machines=tuple(map(directory.sightings.added_to, found.machines)))
