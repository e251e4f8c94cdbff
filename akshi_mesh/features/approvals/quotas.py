"""How many approval requests may be open at once. A quota's name is stored with its requests.

AGENT                      the owner's tasks             8
AGENT for others           peers and API clients         8
AGENT decisions            from this node            ─┐  1,000 together, and
AGENT decisions of DID     from one other node       ─┘  500 for each DID
deployments of DID                                       8
"""

from typing import Final

from akshi_mesh.features.approvals.store import ApprovalStore
from sandbox.rules.approvals import DECISIONS_PER_AGENT_MAX, PENDING_PER_AGENT_MAX, Subject
from sandbox.rules.permissions import client_in

DEPLOYER: Final = "deployments of "
_DECISIONS: Final = "decisions"


def quota_of(subject: Subject, me: str) -> str:
    """Return the quota of a request. Other senders have their own, so they cannot block ours."""
    if subject.is_deployment:
        return DEPLOYER + subject.originator
    if subject.is_decision:
        # Only the last other node in a chain is proven. It could invent those before it.
        nodes = [hop.partition("/")[0] for hop in (subject.originator, *subject.chain)]
        sender = next((f" of {node}" for node in reversed(nodes) if node != me), "")
        return f"{subject.agent} {_DECISIONS}{sender}"
    is_owners = subject.originator == me and not client_in(subject.chain)
    return subject.agent if is_owners else f"{subject.agent} for others"


def is_for_decisions(quota: str) -> bool:
    return quota.split()[1:2] == [_DECISIONS]


def room_in(quota: str, table: ApprovalStore) -> int:
    """Return how many more requests may be opened in `quota`."""
    if not is_for_decisions(quota):
        return PENDING_PER_AGENT_MAX - table.count_open(quota)
    shared = f"{quota.split(maxsplit=1)[0]} {_DECISIONS}"
    room = DECISIONS_PER_AGENT_MAX - table.count_open_under(shared)
    if quota == shared:
        return room
    return min(room, DECISIONS_PER_AGENT_MAX // 2 - table.count_open(quota))
