"""Offer "always allow" in a chat, for questions to one of the owner's documents agents.

A chat offers no other "always" rule.
"""

from typing import Final

from akshi_mesh.api.errors import Denied, NotFound
from akshi_mesh.assistant.channels.choices import ChatChoice
from akshi_mesh.context.node_context import NodeContext
from akshi_mesh.features.approvals import operations as approvals
from akshi_mesh.features.approvals.operations import ApprovalInfo
from akshi_mesh.features.node import operations as node_operations
from sandbox.capabilities.a2a import SendTask
from sandbox.rules import own_documents

_OUTCOME: Final = "Allowed. Questions to this documents agent no longer need approval."


async def always_choices(node: NodeContext, info: ApprovalInfo, channel: str) -> list[ChatChoice]:
    """Return "Always for this agent" if the requesting node offers that rule, or an empty list."""
    is_label_violation = bool(info.get("objection"))
    if not is_label_violation or info["function"] != SendTask.name or info["quorum"] > 1:
        return []
    try:
        rule, *_ = await node.call(approvals.choices, f"{info['node']}/{info['id']}")
    except Denied, NotFound:  # no rule is available for this request
        return []
    if not own_documents.is_rule(rule.scope):
        return []

    async def apply(reference: str, shown_hash: bytes) -> None:
        note = f"by channel {channel}"
        await node.call(approvals.always, reference, hash=shown_hash, after=rule.after, note=note)
        if info["node"] == str(node.did):  # a peer reloads after it writes the rule
            await node.call(node_operations.reload)

    return [ChatChoice("Always for this agent", ("always",), _OUTCOME, apply=apply)]
