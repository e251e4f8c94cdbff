"""API operations that inspect, check, reload, restart and stop a running node."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal, TypedDict

from akshi_mesh.api.operation import Operations
from akshi_mesh.api.shapes import CheckReport, Done, Finding, NodeStatus, PeerAdded, PeerInfo

if TYPE_CHECKING:
    from akshi_mesh.features.node.service import NodeService

PATIENT_S = 3_600.0  # timeout for operations that read all stored data
DIAL_S = 30.0  # twice as long as the node waits for a link
RELOAD_S = 60.0  # long enough to read new agents' files on a busy machine


@dataclass(frozen=True, slots=True)
class ConfigChange:
    """One difference between the running configuration and runtime.toml.

    Attributes:
        subject: What changed: ``agent clerk``, ``journal notes``, ``peer did:key:…``,
            ``secret weather``, ``mcp server clerk/files``, or a section such as ``[spend]``.
        setting: The changed key, or empty if the whole subject was added or removed.
        lost: The removed values. For a removed agent, its capabilities.
        gained: The added values. For an added agent, its capabilities.
    """

    subject: str
    how: Literal["added", "removed", "changed"]
    setting: str
    lost: tuple[str, ...]
    gained: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Reloaded:
    """The changes that a reload applied, and warnings about the configuration."""

    changes: tuple[ConfigChange, ...]
    notes: tuple[str, ...]


class IsolationInfo(TypedDict):
    """The isolation available for one tier: WebAssembly components, native programs, or microVMs.

    Local MCP servers count as native programs.

    Attributes:
        ok: false if the configuration needs more isolation than this machine offers.
        level: the kind of isolation, or empty if none is available.
        remedy: how to get stronger isolation.
    """

    tier: int
    kind: Literal["components", "programs", "microvms"]
    ok: bool
    level: str
    why: str
    remedy: str


class MachineReport(TypedDict):
    """The result of checking the machine, the home and the configuration."""

    at_ms: int
    isolation: list[IsolationInfo]
    findings: list[Finding]


operations = Operations("node", prefix="")


@operations.reads()
async def status(node: NodeService) -> NodeStatus:
    """Return the state of the whole node."""
    await node.measure_disk()
    return node.status()


@operations.changes(urgent=True)
async def stop(node: NodeService) -> Done:
    """Kill all agents and stop the node, without waiting for in-flight calls."""
    return await node.stop()


@operations.changes(timeout_s=2 * RELOAD_S)
async def restart(node: NodeService) -> Done:
    """Restart the node with the current runtime.toml. Running tasks resume afterwards.

    In-flight prompts, requests and tool calls get up to 30 s to finish. So does a coding agent's
    task, which resumes only if the agent sets `resume`.
    """
    return await node.restart()


@operations.reads()
async def under_way(node: NodeService, agent: str | None = None) -> str:
    """Describe the in-flight prompts, requests and tool calls that a restart would wait for."""
    return node.under_way(agent)


@operations.reads()
async def whoami(node: NodeService) -> str:
    """Return the node's DID."""
    return str(node.did)


@operations.reads()
async def peers(node: NodeService) -> list[PeerInfo]:
    """List the node's peers and the state of each link."""
    await node.peers.compare()
    return node.peers.all()


@operations.changes(timeout_s=DIAL_S)
async def add_peer(node: NodeService, peer: str) -> PeerAdded:
    """Stay connected to a trusted `peer` (``did:key:…[@HOST:PORT]``) until the node stops.

    Returns once the link is up, or fails with the error of the first connection attempt.
    """
    return await node.peers.dial(peer)


@operations.changes(timeout_s=RELOAD_S, urgent=True)
async def reload(node: NodeService) -> Reloaded:
    """Apply changes in runtime.toml to the running node, atomically.

    Running tasks finish under the old configuration, but lose any revoked permissions.

    Example: akshi-node reload
    """
    return await node.reload.run()


@operations.reads(timeout_s=PATIENT_S)
async def fsck(node: NodeService, *, hashes: bool = False) -> CheckReport:
    """Check the databases of the node and its agents for corruption.

    This also checks the sizes of the entries' files, and with `hashes` their content.
    """
    return await node.fsck(hashes=hashes)


@operations.reads()
async def machine(node: NodeService, *, again: bool = False) -> MachineReport:
    """Check the machine, the home and the configuration.

    Set `again` to bypass the cached result.
    """
    return await node.examine(again=again)
