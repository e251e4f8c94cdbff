"""Match permissions that the owner revoked from a deployed agent, so no deployment restores
them.
"""

from collections.abc import Iterable
from typing import Final

from identity.trust import Capability
from sandbox.capabilities.a2a import AgentPattern
from sandbox.rules.endpoint import EndpointRule

BUDGET: Final = "--budget"  # represents the budget in a set of permissions


def spelled(rights: Iterable[str]) -> set[str]:
    """Normalize permission strings to the form that agent packages use.

    `filesystem` permissions and named journals are omitted, because a deployment never grants them.
    """
    found = set()
    for name, _, target in (right.partition(":") for right in rights):
        if name == Capability.HTTP_FETCH and target:
            found.add(f"{name}:{EndpointRule.parse(target)}")
        elif name == Capability.A2A and target:
            found.add(f"{name}:{AgentPattern.parse(target)}")
        elif name != Capability.FILESYSTEM and not (name == Capability.JOURNAL and target):
            found.add(name)
    return found


def is_deniable_permission(right: str) -> bool:
    """Return whether the permission `right` can be put on an agent's list of revoked permissions.

    That list keeps deployments from granting them again. Unknown capabilities and `filesystem` are
    never listed. Raises MalformedInput if the permission's target is malformed.
    """
    is_known = right == BUDGET or right.partition(":")[0] in set(Capability)
    return is_known and bool(spelled([right]))


def is_denied(right: str, denied: Iterable[str]) -> bool:
    """Return whether the permission `right` overlaps any permission in `denied`.

    >>> is_denied("http_fetch:*.example.org", ["http_fetch:GET a.example.org/v1"])
    True
    """
    name, _, target = right.partition(":")
    overlap = _endpoints_overlap if name == Capability.HTTP_FETCH else _agents_overlap
    return any(
        kind == name and (not (target and other) or overlap(target, other))
        for kind, _, other in (denial.partition(":") for denial in denied)
    )


def _endpoints_overlap(first: str, second: str) -> bool:
    """Return whether two HTTP endpoint rules overlap in host and path, ignoring everything else."""
    rule = EndpointRule.parse(first)
    other = EndpointRule.parse(second)
    if rule.is_web or other.is_web:
        return True
    return (rule.covers_host(other.host) or other.covers_host(rule.host)) and (
        rule.covers_path(other.path) or other.covers_path(rule.path)
    )


def _agents_overlap(first: str, second: str) -> bool:
    pattern = AgentPattern.parse(first)
    other = AgentPattern.parse(second)
    if pattern.node != other.node and pattern.node.startswith("did:") == other.node.startswith(
        "did:"
    ):
        return False  # a DID and a name, however, could refer to the same node
    if "*" not in pattern.agents or "*" not in other.agents:
        return pattern.covers_name(other.agents) or other.covers_name(pattern.agents)
    start, *_, end = pattern.agents.split("*")
    other_start, *_, other_end = other.agents.split("*")
    return (start.startswith(other_start) or other_start.startswith(start)) and (
        end.endswith(other_end) or other_end.endswith(end)
    )
