"""Find the open approval requests for calls that are no longer permitted."""

from contextlib import suppress
from typing import TYPE_CHECKING

from akshi_mesh.api.errors import Denied
from akshi_mesh.features.approvals.operations import ApprovalInfo
from akshi_mesh.features.approvals.rules import scope_of
from akshi_mesh.features.approvals.views import ApprovalViews
from identity.keys import Did
from identity.trust import Capability
from sandbox.agent_spec import AgentSpec, fingerprint, mount_name
from sandbox.capabilities.a2a import AgentAddress
from sandbox.capabilities.base import Resolve
from sandbox.capabilities.standing import grounds
from sandbox.errors import MalformedInput
from sandbox.ports import TaskRun
from sandbox.rules.approvals import Approval, digest_of
from sandbox.rules.endpoint import METHODS, Url
from sandbox.rules.permissions import Permissions, Use, refusal

if TYPE_CHECKING:
    from akshi_mesh.context.node_context import NodeContext


def is_revoked(node: NodeContext, views: ApprovalViews, approval: Approval) -> bool:
    """Return whether the agent or a sender of its task has lost the permission for a request."""

    def resolve(petname: str) -> str | None:
        trusted = node.trust.store.by_petname(petname)
        return str(trusted.did) if trusted else None

    # Decisions and deployments have no policy hash, and need no permission of the agent.
    policy_hash = approval.subject.policy_hash
    agent = node.agents.get(approval.subject.agent)
    if not policy_hash or agent is None:
        return False
    parties = _parties_of(node, approval)
    if parties and refusal(parties, _use_of(views.find(approval.id), approval)):
        return True
    if policy_hash == digest_of(fingerprint(agent)):
        return False
    return has_lost_permission(views.find(approval.id), agent, resolve=resolve)


def _parties_of(node: NodeContext, approval: Approval) -> list[Permissions]:
    """Return the current permissions of the senders of the request's task.

    A party that has lost all access is left out. Its tasks are cancelled anyway, or else they wait
    for the renewal of its membership, after which the request is still valid.
    """
    task = node.tasks.received.get(approval.task_id)
    if task is None or node.ports.permissions is None:
        return []
    run = TaskRun(
        id=task.id,
        agent=task.agent,
        sender=task.chain[-1] if task.chain else str(Did(task.peer)),
        originator=approval.subject.originator,
        chain=task.chain,
        message_json="",
        expires_ms=task.expires_ms,
        scope=task.scope,
    )
    return [party for party in node.ports.permissions.permissions(run) if party.gone is None]


def _use_of(info: ApprovalInfo, approval: Approval) -> Use:
    """Rebuild `HostCall.use` for a request. If the target is unclear, any target matches."""
    capability = approval.subject.capability
    target = approval.target
    if capability is Capability.HTTP_FETCH:
        with suppress(Denied, MalformedInput):  # the request is truncated, or is for a bucket
            method = scope_of(info).partition(" ")[0]
            return Use(capability, url=Url.parse(target), method=method)
        return Use(capability, is_any=True)
    if capability is Capability.FILESYSTEM and target:
        target = mount_name(target)
    return Use(capability, target, is_any=target in ("", "*"), is_payment=bool(info["price"]))


def has_lost_permission(info: ApprovalInfo, agent: AgentSpec, *, resolve: Resolve) -> bool:
    """Return whether the settings `agent` certainly refuse the call of a local request.

    If that is unclear, return False, because the gate checks the call again after an approval.
    """
    capability = info["capability"]
    if info["price"] and agent.spend is None and not agent.world:  # else an assistant may pay
        return True
    scope = ""
    with suppress(Denied, MalformedInput):  # no rule describes this call
        scope = scope_of(info)
    found = grounds(agent, capability, scope)
    verb, _, target = scope.partition(" ")
    # A scope is wider than its call, which has one path and one node.
    with suppress(MalformedInput):
        if capability == Capability.HTTP_FETCH and verb in METHODS:
            url = Url.parse(info["target"])
            return not (found and any(rule.covers(url, verb) for rule in agent.endpoints))
        if capability == Capability.A2A and "/" in target:
            dids = {
                AgentAddress(node, "any").did(me=info["node"], resolve=resolve) for node in found
            }
            return target.partition("/")[0] not in dids
    return not found
