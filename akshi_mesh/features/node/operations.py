"""Ask a running node for its state, its peers and its store, and end it."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal, TypedDict

from akshi_mesh.api.operation import Operations
from akshi_mesh.api.shapes import CheckReport, Done, Finding, NodeStatus, PeerAdded, PeerInfo

if TYPE_CHECKING:
    from akshi_mesh.features.node.service import NodeService

PATIENT_S = 3_600.0  # the time limit of operations that read all stored data
DIAL_S = 30.0  # the node tries for half of it
RELOAD_S = 60.0  # reads the files of new agents, on a busy machine


@dataclass(frozen=True, slots=True)
class ConfigChange:
    """One difference between the running configuration and its file.

    Attributes:
        subject: what has changed: ``agent clerk``, ``journal notes``, ``peer did:key:…``,
            ``secret weather``, ``mcp server clerk/files``, or a section such as ``[spend]``.
        setting: the changed key; empty if the whole subject was added or removed.
        lost: the values that are gone; of a removed agent its capabilities.
        gained: the new values; of an added agent its capabilities.
    """

    subject: str
    how: Literal["added", "removed", "changed"]
    setting: str
    lost: tuple[str, ...]
    gained: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Reloaded:
    """The changes of a reload, and remarks about the file that may surprise its owner."""

    changes: tuple[ConfigChange, ...]
    notes: tuple[str, ...]


class IsolationInfo(TypedDict):
    """The isolation of one tier: components, native programs and MCP servers, or microVMs.

    Without `ok`, none starts. `level` is empty if there is none. `remedy` says how to get more.
    """

    tier: int
    kind: Literal["components", "programs", "microvms"]
    ok: bool
    level: str
    why: str
    remedy: str


class MachineReport(TypedDict):
    """The result of a check of the machine, the home and the configuration."""

    at_ms: int
    isolation: list[IsolationInfo]
    findings: list[Finding]


operations = Operations("node", prefix="")


@operations.reads()
async def status(node: "NodeService") -> NodeStatus:
    """Return the state of the whole node."""
    await node.measure_disk()
    return node.status()


@operations.changes(urgent=True)
async def stop(node: "NodeService") -> Done:
    """Kill every agent, then end the node. Nothing in flight is waited for."""
    return await node.stop()


@operations.changes(timeout_s=2 * RELOAD_S)
async def restart(node: "NodeService") -> Done:
    """End the node, and start it again with its runtime.toml as it is. Running tasks go on then.

    A coding agent's task gets up to 30 s to end. It goes on only if its agent has `resume`.
    Open prompts, requests and tools get up to 30 s to arrive first.
    """
    return await node.restart()


@operations.reads()
async def under_way(node: "NodeService", agent: str | None = None) -> str:
    """Return the open prompts, requests and tools that a restart would wait for, in words."""
    return node.under_way(agent)


@operations.reads()
async def whoami(node: "NodeService") -> str:
    """Return the DID of the node."""
    return str(node.did)


@operations.reads()
async def peers(node: "NodeService") -> list[PeerInfo]:
    """List the peers of the node and the state of each link."""
    return node.peers.all()


@operations.changes(timeout_s=DIAL_S)
async def add_peer(node: "NodeService", peer: str) -> PeerAdded:
    """Dial `peer`, as ``did:key:…[@HOST:PORT]``, until the node stops. It must be trusted.

    The answer comes once there is a link, or with the reason why the first attempt has failed.
    """
    return await node.peers.dial(peer)


@operations.changes(timeout_s=RELOAD_S, urgent=True)
async def reload(node: "NodeService") -> Reloaded:
    """Apply all changes of runtime.toml, or none, to the node.

    Running tasks finish under the old configuration, but lose the rights that were taken away.

    Example: akshi-node reload
    """
    return await node.reload.run()


@operations.reads(timeout_s=PATIENT_S)
async def fsck(node: "NodeService") -> CheckReport:
    """Read the whole store and check it."""
    return await node.fsck()


@operations.reads()
async def machine(node: "NodeService", *, again: bool = False) -> MachineReport:
    """Check the machine, the home and the configuration; or return the last check of this run."""
    return await node.examine(again=again)
