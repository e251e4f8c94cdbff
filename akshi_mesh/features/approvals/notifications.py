"""Describes approval requests for other features, which show them in notifications and chats."""

from akshi_mesh.context.providers.owner import ApprovalText, Waiting
from akshi_mesh.features.approvals.operations import ApprovalInfo
from akshi_mesh.features.approvals.phrases import WITH_PRIVATE_VALUES
from akshi_mesh.features.approvals.wording import (
    describe_briefly,
    describe_request,
    describe_without_agent_text,
)
from sandbox.rules.approvals import DEPLOYMENT


def for_notifications(info: ApprovalInfo) -> Waiting:
    """Describe an approval request for use in a notification.

    A notification leaves the node before anything is approved. So if the request may have private
    data, `what`, `sentence` and `reason` omit all text that the agent chose. They also do if the
    request was caused by what the task has read, which `objection` describes.
    """
    words = describe_briefly(info)
    is_public = info.get("is_public") and info["function"] not in WITH_PRIVATE_VALUES
    is_private = not is_public and info["capability"] != DEPLOYMENT
    if is_private or info.get("objection"):
        safe_words = describe_without_agent_text(info)
        summary = info["function"] or info["capability"]
    else:
        safe_words = words
        summary = info["summary"]
    return Waiting(
        id=info["id"],
        who=info["agent"],
        place=info["name"],
        what=summary,
        is_open=info["state"] == "pending" and info["answer"] is None,
        sentence=safe_words.sentence,
        reason=safe_words.reason,
        detailed=words.sentence,
        parts=words.parts,
        is_private=is_private,
        node="self" if info["name"] == "self" else info["node"],
    )


def full_text(info: ApprovalInfo) -> ApprovalText:
    """Describe a request with all the details that the owner needs in order to decide."""
    words = describe_request(info)
    why = "; ".join(filter(None, (words.restore_warning, words.warning or words.reason)))
    outline = for_notifications(info).sentence
    return ApprovalText(words.heading, words.parts, why, words.sources, outline, words.button)
