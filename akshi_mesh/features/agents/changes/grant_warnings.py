"""Warn about new permissions that name a missing agent, or let private data out without approval.

These are only warnings. A missing agent may be added later, and automatically turning on labels
(the data flow checks) would make the owner's existing scripts wait for approvals.
"""

import shlex
from collections.abc import Iterator, Mapping, Sequence

from akshi_mesh.features.agents.changes.peers import NodeAgents, peers_of
from akshi_mesh.features.agents.operations import GrantWarning
from akshi_mesh.features.agents.rights import read_allowed
from akshi_mesh.process.home import Home
from identity.files import load_trust
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.builtin import ASSISTANT
from sandbox.capabilities.a2a import SELF, AgentPattern

# The capabilities that give an agent's model a tool for reading or sending data.
_TOOL_CAPABILITIES = frozenset({Capability.FILESYSTEM, Capability.HTTP_FETCH, Capability.A2A})


def warnings_for(
    home: Home,
    agents: Sequence[AgentSpec],
    name: str,
    rights: Sequence[str],
    listings: Mapping[str, NodeAgents],
) -> tuple[GrantWarning, ...]:
    """Return the warnings about `rights`, which the agent `name` in `agents` has just received.

    `listings` has the agents of the nodes that the caller has queried; no others are contacted.
    """
    allowed = read_allowed(rights)
    warnings = []
    for target in allowed.get(Capability.A2A, ()):
        if missing := _why_missing(home, agents, AgentPattern.parse(target), listings):
            why, hint = missing
            right = f"{Capability.A2A}:{target}"
            warnings.append(GrantWarning(f"{right} has no effect yet: {why}", hint, right))
    spec = next(spec for spec in agents if spec.name == name)
    has_tools = spec.builtin == ASSISTANT or spec.behaviors.grant_tools
    gives_tool = not _TOOL_CAPABILITIES.isdisjoint(allowed)
    is_unguarded = has_tools and gives_tool and spec.labels is None
    if is_unguarded and (destinations := set(_destinations(spec, agents))):
        places = " and ".join(sorted(destinations))
        why = f"{name} has no labels, so it can send private data to {places} without approval"
        warnings.append(GrantWarning(why, f"akshi-node agents labels {shlex.quote(name)} --on"))
    return tuple(warnings)


def _why_missing(
    home: Home,
    agents: Sequence[AgentSpec],
    target: AgentPattern,
    listings: Mapping[str, NodeAgents],
) -> tuple[str, str] | None:
    """Return a reason and a hint if `target` is known to name no agent."""
    node = target.node
    # Only a petname is checked: a DID needs no trust entry to be valid, and the members of a pool
    # (@TAG) or a fleet (NAME@FLEET) change over time.
    if node != SELF and not node.startswith("did:") and "@" not in node:
        trust = load_trust(home.path)
        if not trust.fleets and trust.by_petname(node) is None:
            return f"no trusted node is named {node}", "akshi-node trust list"
    if "*" in target.agents or node.startswith("@"):
        return None
    if node == SELF:
        is_missing = all(spec.name != target.agents for spec in agents)
        why = f"this node has no agent {target.agents}"
        return (why, "akshi-node agents list") if is_missing else None
    listing = listings.get(node)
    if listing and listing.is_complete and str(target) not in listing.descriptions:
        why = f"{node} has no agent {target.agents} that this node may use"
        return why, f"akshi-node agents list {shlex.quote(node)}"
    return None


def _destinations(spec: AgentSpec, agents: Sequence[AgentSpec]) -> Iterator[str]:
    """Yield where an agent can send data, itself or through the local agents that it may ask."""
    local = [peer for peer in peers_of(spec) if peer.node == SELF]
    asked = [other for other in agents if any(peer.covers_name(other.name) for peer in local)]
    # An agent with labels treats whatever an agent without labels tells it as private.
    for sender in (spec, *(other for other in asked if other.labels is None)):
        has_hosts = Capability.HTTP_FETCH in sender.capabilities and sender.endpoints
        has_servers = any(server.network or server.url for server in sender.mcp_servers)
        if has_hosts or has_servers or sender.url:
            yield "the web"
        if any(peer.node != SELF for peer in peers_of(sender)):
            yield "other nodes"
