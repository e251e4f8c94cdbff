"""Warn about new permissions that name a missing agent, or let private data out without approval.

These are only warnings. A missing agent may be added later, and the owner may have chosen to run an
agent without labels (the data flow checks).
"""

import shlex
from collections.abc import Iterator, Mapping, Sequence

from akshi_mesh.features.agents.changes.peers import NodeAgents, peers_of
from akshi_mesh.features.agents.operations import GrantWarning
from akshi_mesh.features.agents.rights import read_allowed
from akshi_mesh.features.agents.unused_grants import TOOL_CAPABILITIES
from akshi_mesh.process.home import Home
from identity.files import load_trust
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec
from sandbox.capabilities.a2a import SELF, AgentPattern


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
    targets = map(AgentPattern.parse, allowed.get(Capability.A2A, ()))
    warnings = [
        _unknown_node(target, home) or _unknown_agent(target, agents, listings)
        for target in targets
    ]
    if any(capability in allowed for capability in TOOL_CAPABILITIES):
        grantee = next(spec for spec in agents if spec.name == name)
        warnings.append(_unchecked_data_flow(grantee, agents))
    return tuple(warning for warning in warnings if warning)


def database_warnings(name: str, rules: Sequence[str]) -> tuple[GrantWarning, ...]:
    """Return a warning for each label rule that `name` needs to combine its private sources."""
    return tuple(
        GrantWarning(
            f"once a task of {name} has read another private source, it cannot use "
            f"{rule.split()[1]}, because a statement could carry that data there; to allow that:",
            f"akshi-node agents labels {shlex.quote(name)} --allow {shlex.quote(rule)}",
        )
        for rule in rules
    )


def _unknown_node(target: AgentPattern, home: Home) -> GrantWarning | None:
    # Only a petname is checked: a DID needs no trust entry to be valid, and the members of a pool
    # (@TAG) or a fleet (NAME@FLEET) change over time.
    if target.node == SELF or target.node.startswith("did:") or "@" in target.node:
        return None
    trust = load_trust(home.path)
    if trust.fleets or trust.by_petname(target.node):
        return None
    return _no_effect(target, f"no trusted node is named {target.node}", "akshi-node trust list")


def _unknown_agent(
    target: AgentPattern, agents: Sequence[AgentSpec], listings: Mapping[str, NodeAgents]
) -> GrantWarning | None:
    if "*" in target.agents or target.node.startswith("@"):  # names no single agent
        return None
    if target.node == SELF:
        if any(spec.name == target.agents for spec in agents):
            return None
        why = f"this node has no agent {target.agents}"
        return _no_effect(target, why, "akshi-node agents list")
    listing = listings.get(target.node)
    if listing is None or not listing.is_complete or str(target) in listing.descriptions:
        return None
    why = f"{target.node} has no agent {target.agents} that this node may use"
    return _no_effect(target, why, f"akshi-node agents list {shlex.quote(target.node)}")


def _no_effect(target: AgentPattern, why: str, hint: str) -> GrantWarning:
    right = f"{Capability.A2A}:{target}"
    return GrantWarning(f"{right} has no effect yet: {why}", hint, right)


def _unchecked_data_flow(spec: AgentSpec, agents: Sequence[AgentSpec]) -> GrantWarning | None:
    destinations = sorted(set(_destinations(spec, agents)))
    if spec.labels is not None or not spec.is_assistant or not destinations:
        return None
    places = " and ".join(destinations)
    why = f"{spec.name} has no labels, so it can send private data to {places} without approval"
    return GrantWarning(why, f"akshi-node agents labels {shlex.quote(spec.name)} --on")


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
