"""Track which agents on the owner's devices are the built-in documents agent.

Each node lists its documents agents in its HELLO message. The list comes from the configuration, so
an agent cannot claim to be one. Because the list can be stale, a task that relies on it is marked,
and the receiving node checks the agent again.
Spec: docs/spec/labels.md, "The owner's documents agents".
"""

import hashlib
from dataclasses import dataclass, field
from typing import Final

from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.process.containment import contained
from akshi_mesh.process.machine_clock import now
from sandbox.builtin import DOCUMENTS
from sync.tasks.events import RightsChanged

ADVERTISED_MAX: Final = 64  # a peer reads at most 256 names from a HELLO, including features


def _hello_name(agent: str) -> str:
    """Return the name that advertises `agent`, whose own name may not be valid in a HELLO."""
    return f"documents.{hashlib.sha256(agent.encode()).hexdigest()[:22]}"


@dataclass(eq=False, repr=False)
class OwnDocumentsAgents:
    """The built-in documents agents on this node and on the owner's unrestricted devices."""

    node: NodeContext
    _local: set[str] = field(default_factory=set, init=False)  # as last advertised

    def includes(self, key: bytes, agent: str) -> bool:
        """Return whether `agent` on the node `key` is known to be a built-in documents agent."""
        node = self.node
        if key == node.me:
            return agent in node.agents and node.agents[agent].builtin == DOCUMENTS
        is_advertised = node.mesh.support.advertises(key, _hello_name(agent))
        return is_advertised and node.devices.is_unrestricted(key)

    def advertise(self) -> None:
        """Tell the owner's other devices which documents agents this node runs."""
        self._local = {name for name in self.node.agents if self.includes(self.node.me, name)}
        names = frozenset(map(_hello_name, sorted(self._local)[:ADVERTISED_MAX]))
        devices = self.node.trust.store.own_devices() if names else ()
        self.node.mesh.advertise_agents(dict.fromkeys(devices, names))

    def cancel_undelivered(self) -> None:
        """Cancel undelivered tasks for documents agents on removed or restricted devices."""
        node = self.node
        with contained("documents.not_withdrawn"):
            for task in node.tasks.sent.queued_for_builtin():
                if task.peer != node.me and not node.devices.is_unrestricted(task.peer):
                    with node.mesh.transaction():
                        node.mesh.after_commit(node.mesh.tasks.cancel(task.id, now()))

    def follow_agents(self) -> None:
        """Advertise the agents again, and recheck accepted tasks if a documents agent is gone."""
        before = self._local
        self.advertise()
        if before - self._local:
            for peer in (self.node.me, *self.node.trust.store.own_devices()):
                self.node.mesh.handle_task_event(RightsChanged(peer))

    def follow_trust(self) -> None:
        """React to a change in which devices are the owner's, or are restricted."""
        self.advertise()
        self.cancel_undelivered()


def attach(node: NodeContext) -> OwnDocumentsAgents:
    """Make a running node advertise its documents agents, and recognize its devices' agents."""
    agents = OwnDocumentsAgents(node)
    node.trust.listen(lambda _before, _after: agents.follow_trust())
    node.follow(lambda _config: agents.follow_agents(), after_agents=True)
    node.agent_added.append(lambda _name: agents.follow_agents())
    node.starts.append(agents.follow_trust)
    return agents
