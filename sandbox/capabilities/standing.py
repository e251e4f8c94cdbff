"""Find the permissions on which an "always" rule or a pending approval request depends.

Both identify a call by its scope, such as `POST https://example.org` (see `HostCall.scope`), and
neither may outlive its permission. A leftover rule would skip approvals as soon as the permission
is granted again. A leftover request would ask for consent to a call that the gate refuses anyway.
"""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace

from identity.permissions import POSTGRES
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec, mount_name
from sandbox.errors import MalformedInput
from sandbox.rules.endpoint import METHODS, Url
from sandbox.rules.s3_grants import SCHEME as S3_SCHEME

# A rule in [agents.labels] does not name its capability, but its first word implies one.
_CAPABILITY_OF = {
    **dict.fromkeys(METHODS, Capability.HTTP_FETCH),
    "send": Capability.A2A,
    "call-tool": Capability.MCP,
    "append": Capability.JOURNAL,
    "charge": Capability.SPEND,
    "use": POSTGRES,
}
_NOTE_WRITES = ("append-note", "edit-note", "keep-file")


def is_revoked(
    rule: str, capability: str | None, before: AgentSpec, after: AgentSpec, dids: Mapping[str, str]
) -> bool:
    """Return whether `after` lacks a permission on which an allow rule rested in `before`.

    `capability` is the rule's key in [agents.approval], or None for a rule in [agents.labels].
    `dids` has the DIDs of the nodes whose names are known.
    """
    capability = capability or _CAPABILITY_OF.get(rule.partition(" ")[0])
    if capability is None:
        return False
    kept = grounds(after, capability, rule)
    lost = grounds(before, capability, rule) - kept
    if capability == Capability.A2A:
        # The rule may name its node by a DID and the allowlist by a name, or the reverse. If a name
        # is unknown, the rule counts as revoked. At worst, that causes another approval request.
        node = _node_of(rule, dids)
        return node not in {dids.get(name, name) for name in kept} and _may_be(node, lost, dids)
    return bool(lost)


def may_apply(rule: str, capability: str | None, agent: AgentSpec, dids: Mapping[str, str]) -> bool:
    """Return False if `agent` may make none of the calls of an allow rule. See `is_revoked`."""
    capability = capability or _CAPABILITY_OF.get(rule.partition(" ")[0])
    if capability is None:
        return True
    found = grounds(agent, capability, rule)
    if capability == Capability.A2A:
        return _may_be(_node_of(rule, dids), found, dids)
    return bool(found)


def _node_of(rule: str, dids: Mapping[str, str]) -> str:
    name = rule.partition(" ")[2].partition("/")[0]
    return dids.get(name, name)


def _may_be(node: str, names: Iterable[str], dids: Mapping[str, str]) -> bool:
    """Return whether `node` is among `names`, or could be because a name is unknown."""
    others = {dids.get(name, name) for name in names}
    are_known = all(name.startswith(("did:", "@")) for name in (node, *others))
    return node in others or (bool(others) and not are_known)


def grounds(agent: AgentSpec, capability: str, scope: str) -> set[str]:
    """Return the permissions that let `agent` make some of the calls in `scope`, if any.

    The items are folders for `filesystem`, and nodes for `a2a`. A scope of an unknown form rests
    on the capability alone.
    """
    verb, _, target = scope.partition(" ")
    place = target.partition(" ")[0]
    if capability == POSTGRES:
        return {place} & {*agent.postgres_caps}
    if capability not in agent.used_capabilities:
        return set()
    is_allowed = True
    match capability:
        case Capability.A2A if "/" in place:
            return set(_nodes_with(agent, place.partition("/")[2]))
        case Capability.FILESYSTEM if target.startswith("/") and target != "/":
            roots = agent.filesystem_writable if verb in _NOTE_WRITES else agent.filesystem_allowed
            return {root for root in roots if mount_name(root) == target.split("/")[1]}
        case Capability.HTTP_FETCH if verb in METHODS:
            can_pay = agent.spend is not None or not scope.endswith(" with payment")
            is_allowed = can_pay and _reaches(agent, verb, place)
        case Capability.MCP if place not in ("", "*"):
            name, _, tool = place.partition("/")
            servers = (server for server in agent.mcp_servers if server.name == name)
            is_allowed = any(not tool or server.allows(tool) for server in servers)
        case Capability.JOURNAL if verb:
            journals = agent.journals_writable if verb == "append" else agent.journals_allowed
            is_allowed = place in journals or agent.owns_journal(place or agent.name)
        case Capability.SPEND if verb == "charge":
            is_allowed = agent.spend is not None
    return {capability} if is_allowed else set()


def _nodes_with(agent: AgentSpec, name: str) -> Iterator[str]:
    """Yield the nodes, as the allowlist spells them, at which `agent` may ask the agent `name`."""
    from sandbox.capabilities.a2a import pattern_of  # loaded late: few commands need it

    for line in agent.peers_allowed:
        with suppress(MalformedInput):  # an invalid entry allows nothing
            if (pattern := pattern_of(line)).covers_name(name):
                yield pattern.node


def _reaches(agent: AgentSpec, method: str, origin: str) -> bool:
    if origin.startswith(S3_SCHEME):
        return any(
            grant.source == origin and (grant.write or method == "GET") for grant in agent.s3
        )
    try:
        url = Url.parse(origin)
    except MalformedInput:
        return True
    # A scope covers a whole origin, so permission for any one path keeps it in use.
    return any(
        rule.covers(replace(url, path=rule.path), method)
        and (rule.is_private or not url.needs_private)
        for rule in agent.endpoints
    )
