"""List the nodes that get a task which is sent to every node with a tag."""

from collections import Counter
from typing import Final

from akshi_mesh.api.errors import BadRequest, ControlError, NotFound
from akshi_mesh.api.operation import Caller
from akshi_mesh.context.providers.mesh import MemberFinder
from akshi_mesh.context.trusted_nodes import TrustedNodes, hint_for_tag, own_membership
from akshi_mesh.features.task.operations import Recipients
from identity.keys import Did
from sandbox.capabilities.a2a import AgentAddress

RECIPIENTS_MAX: Final = 1_000  # below the limits of 1,024 links, and 1,024 tasks per file


async def find_recipients(
    trust: TrustedNodes, fleet: MemberFinder, caller: Caller, target: str, *, me: bytes
) -> Recipients:
    if not target.startswith("@"):
        raise BadRequest(f"expected a target such as @TAG/AGENT, not {target[:80]!r}")
    address = AgentAddress.parse(target)
    tag = address.node.removeprefix("@")
    names = await _names_of_tagged(trust, fleet, tag, me)
    targets = {name: f"{Did(key)}/{address.agent}" for key, name in names.items()}
    allowed = {name: to for name, to in sorted(targets.items()) if caller.may_send_to(to)}
    if not allowed and caller.client is not None:  # it must not learn whether the tag exists
        raise NotFound(
            f"{caller.name} is not allowed to send tasks to any single node of {target!r}",
            hint=f"give its token --allow a2a:NODE/{address.agent} for each node",
        )
    notes = []
    if len(allowed) < len(targets):
        notes.append(f"left out the nodes to which {caller.name} may not send tasks")
    try:
        fleet.require_registrar(address.node)
    except ControlError as failure:
        if not allowed:
            raise
        notes.append(f"nodes may be missing: {failure}")
    if not allowed:
        raise NotFound(f"no node has the tag {tag!r}", hint=hint_for_tag(trust, tag))
    if len(allowed) > RECIPIENTS_MAX:
        why = f"{len(allowed):,} nodes have the tag {tag!r}, but the limit is {RECIPIENTS_MAX:,}"
        raise BadRequest(why, hint="divide the nodes among several tags")
    return Recipients(targets=allowed, notes=notes)


async def _names_of_tagged(
    trust: TrustedNodes, fleet: MemberFinder, tag: str, me: bytes
) -> dict[bytes, str]:
    """Return a unique name for each node with `tag`, by its public key."""
    own = own_membership(trust)
    own_fleet = trust.store.fleets.get(own.fleet) if own else None
    names = {}
    for member in await fleet.members_with(tag):
        name = trust.name_of(member.key)
        if own_fleet and name.startswith("did:") and name != member.name:
            name = own_fleet.name_of(member.name)  # only the registrar knows this member so far
        names[member.key] = name
    if me in names or tag in trust.self_tags:
        names[me] = "self"
    uses = Counter(names.values())  # a machine may have taken over the name of an earlier one
    return {key: name if uses[name] == 1 else str(Did(key)) for key, name in names.items()}
