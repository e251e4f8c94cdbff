"""What the owner has taken from a deployed agent, so that no later deployment gives it back."""

from collections.abc import Iterable
from typing import Final

from identity.trust import Capability
from sandbox.capabilities.a2a import AgentPattern
from sandbox.rules.endpoint import EndpointRule

BUDGET: Final = "--budget"  # stands among the rights


def spelled(rights: Iterable[str]) -> set[str]:
    """Return rights as a package names them. No package gets a directory, so those are left out."""
    found = set()
    for name, _, target in (right.partition(":") for right in rights):
        if name == Capability.HTTP_FETCH and target:
            found.add(f"{name}:{EndpointRule.parse(target)}")
        elif name == Capability.A2A and target:
            found.add(f"{name}:{AgentPattern.parse(target)}")
        elif name != Capability.FILESYSTEM:
            found.add(name)
    return found


def is_spelled(right: str) -> bool:
    """Return True if `spelled` could have returned `right`. Raises MalformedInput."""
    is_known = right == BUDGET or right.partition(":")[0] in set(Capability)
    return is_known and bool(spelled([right]))


def is_denied(right: str, denied: Iterable[str]) -> bool:
    """Return True if `right` would allow any part of what is `denied`.

    >>> is_denied("http_fetch:*.example.org", ["http_fetch:GET a.example.org/v1"])
    True
    """
    name, _, target = right.partition(":")
    overlap = _endpoints_overlap if name == Capability.HTTP_FETCH else _agents_overlap
    return any(
        kind == name and (not (target and other) or overlap(target, other))
        for kind, _, other in (one.partition(":") for one in denied)
    )


def _endpoints_overlap(first: str, second: str) -> bool:
    """Compare hosts and paths only, as `agents deny` does."""
    one = EndpointRule.parse(first)
    other = EndpointRule.parse(second)
    return (one.covers_host(other.host) or other.covers_host(one.host)) and (
        one.covers_path(other.path) or other.covers_path(one.path)
    )


def _agents_overlap(first: str, second: str) -> bool:
    one = AgentPattern.parse(first)
    other = AgentPattern.parse(second)
    if one.node != other.node and one.node.startswith("did:") == other.node.startswith("did:"):
        return False  # but a DID may be that of any name
    if "*" not in one.agents or "*" not in other.agents:
        return one.covers_name(other.agents) or other.covers_name(one.agents)
    (start, *_, end), (other_start, *_, other_end) = one.agents.split("*"), other.agents.split("*")
    return (start.startswith(other_start) or other_start.startswith(start)) and (
        end.endswith(other_end) or other_end.endswith(end)
    )
