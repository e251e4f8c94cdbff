"""Operations that approve an agent's code, pack it, and bring a package to the node."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from akshi_mesh.api.operation import Operations
from akshi_mesh.features.agents.api.timeouts import INSTALL_S, RELOAD_S

if TYPE_CHECKING:
    from akshi_mesh.features.agents.service import AgentService, StoppedAgents


@dataclass(frozen=True, slots=True)
class ApprovedAgent:
    """An agent's name, and the content ID (CID) of the code that the owner approved for it."""

    name: str
    approved: str


@dataclass(frozen=True, slots=True)
class PackedAgent:
    """A newly created agent package.

    Attributes:
        digest: the SHA-256 of the signed header, which identifies the package.
        left_out: non-code files in the agent's directory that were not included.
        data: the contents of the package file.
        not_packed: agent settings that a package cannot carry.
        ignored: git-ignored files that were not included.
    """

    name: str
    version: str
    signer: str
    digest: str
    left_out: tuple[str, ...]
    data: bytes
    not_packed: tuple[str, ...] = ()
    ignored: tuple[str, ...] = ()


operations = Operations("agents")


@operations.reads(offline=True)
async def was_another(agents: StoppedAgents, agent: str, source: str) -> bool:
    """Return whether the last agent with this name ran from a path other than `source`."""
    purged_path = agents.local.records.purged_path(agent)
    return agents.components.was_another(agent, source, purged_path=purged_path)


@operations.reads(offline=True)
async def approved(agents: StoppedAgents, agent: str) -> str:
    """Return the most recently approved CID for this agent name, or an empty string."""
    return agents.components.approved(agent) or ""


@operations.changes(offline=True)
async def approve(agents: StoppedAgents, agent: str, cid: str) -> ApprovedAgent:
    """Approve an agent's code for its next start. The code on disk must match `cid`."""
    await agents.approve(agent, cid)
    return ApprovedAgent(agent, cid)


@operations.changes(offline=True, timeout_s=RELOAD_S)
async def pack(
    agents: StoppedAgents,
    agent: str,
    *,
    version: str | None = None,
    include: Sequence[str] = (),
    memory_mb: int | None = None,
) -> PackedAgent:
    """Return an agent's package, signed by this node.

    `include` lists patterns of non-code files in the agent's directory to pack as well.
    `memory_mb` is the memory that the package requests.
    """
    return await agents.pack(agent, version, include, memory_mb)


@operations.changes(offline=True)
async def upload(agents: StoppedAgents, data: bytes, *, more_of: str = "") -> str:
    """Upload a package, and return an ID for `preview`, `add`, `update` or a deployment.

    One request can carry 96 KiB. To send more chunks, pass the ID as `more_of`.
    """
    from akshi_mesh.process.uploads import Uploads

    return await agents.local.run(lambda node: Uploads(node.home).put(data, more_of=more_of))


@operations.changes(timeout_s=INSTALL_S)
async def download(agents: AgentService, url: str) -> str:
    """Have the node download a package, and return an upload ID."""
    from akshi_mesh.features.agents.packages.download import fetch
    from akshi_mesh.process.uploads import Uploads

    data = await fetch(url)
    return await agents.local.run(lambda node: Uploads(node.home).put(data))
