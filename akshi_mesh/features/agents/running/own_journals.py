"""Keep a new agent from publishing its own journal because a shared journal has its name.

The commands that add an agent ask the owner instead, and approve its code. So this only stops an
agent that was written into runtime.toml.
"""

from dataclasses import dataclass, field

from akshi_mesh.context.node_context import NodeContext
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.ports import ModuleProblem


@dataclass(eq=False, repr=False)
class OwnJournals:
    """Checks the agents that have never run in this home."""

    node: NodeContext
    # Compiling an agent can take minutes. An owner who shares its journal meanwhile means to.
    _cleared: set[str] = field(default_factory=set)

    def problem(self, spec: AgentSpec) -> ModuleProblem | None:
        """Return why the new agent `spec` may not start, or None if it may."""
        name = spec.name
        if Capability.JOURNAL not in spec.capabilities or name in self._cleared:
            return None
        is_meant = any(
            (journal.name, journal.scope) == (name, "mesh") for journal in self.node.config.journals
        )
        shares = [] if is_meant else self.node.journal.shares().get(name, [])
        if not shares:
            self._cleared.add(name)
            return None
        holders = ", ".join(share["name"] for share in shares)
        return ModuleProblem(
            f"the journal {name} is shared with {holders}, which would publish this agent's own "
            "journal",
            f'rename the agent, or confirm with scope = "mesh" in the [[journals]] table of {name}',
        )
