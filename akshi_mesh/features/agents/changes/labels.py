"""Show the labels of an agent and of a task, turn them on and off, and clear those of stores."""

from typing import TYPE_CHECKING

from akshi_mesh.api.shapes import Done
from akshi_mesh.config_change import changing
from akshi_mesh.features.agents.changes.local import EditedNode
from akshi_mesh.features.agents.changes.rights import add_labels
from akshi_mesh.features.agents.operations import AgentLabels
from sandbox.agent_spec import AgentSpec
from sandbox.rules.labels import LabelRules

if TYPE_CHECKING:
    from akshi_mesh.features.agents.service import StoppedAgents


def switch(node: EditedNode, name: str, *, on: bool) -> Done:
    """Write or remove [agents.labels], also for a running node. Raises UsageError."""
    with changing(node.path()) as edit:
        if on:
            add_labels(edit, name)
        else:
            edit.remove((*edit.agent(name), "labels"))
    node.reload()
    return {"note": f"{name} has {'labels' if on else 'no labels'}"}


def shown(agents: "StoppedAgents", spec: AgentSpec) -> AgentLabels:
    """Return the rules of an agent, and the labels of its stores."""
    del agents
    rules = spec.labels or LabelRules()
    worlds = {one.name: str(one.world) for one in spec.mcp_servers if one.network or one.url}
    is_on = spec.labels is not None
    return AgentLabels(spec.name, is_on, rules.trusted, rules.public, rules.allow, worlds, {})
