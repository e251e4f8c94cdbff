"""Lay out an approval request for a phone: the action, its values, and why it needs approval.

Every line with text from the agent starts with "│", so that it cannot pass for the node's own text.
That includes the names of values, because an agent chooses the names of headers, metadata and tool
arguments.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from akshi_mesh.assistant.channels.messenger import MessengerLimits
from akshi_mesh.assistant.channels.rendering import TextSpan, bold, verbatim
from akshi_mesh.context.providers.owner import ApprovalText
from akshi_mesh.features.approvals.operations import ApprovalInfo
from akshi_mesh.presentation.chat_text import quoted_line

WHY: Final = "why"  # as a reply to a request, this lists its sources
# If a request has a single value with one of these names, the heading already says what it is.
_OBVIOUS: Final = ("fact", "message", "question", "reminder", "schedule", "text", "url")


def request_spans(
    calls: Sequence[tuple[ApprovalInfo, ApprovalText]], limits: MessengerLimits
) -> Iterator[TextSpan]:
    """Yield the text of the pending requests that share one message.

    The sources that the task has read are only listed if the messenger can collapse them.
    """
    yield bold("Approval needed\n")
    for info, request in calls:
        yield from action_spans(info, request)
        yield TextSpan("\n\n")
    yield TextSpan(" ".join(dict.fromkeys(_sentence(request.why) for _, request in calls)))
    if secrets := dict.fromkeys(secret for info, _ in calls for secret in info["secrets"]):
        yield TextSpan(f" The node adds these secrets: {', '.join(secrets)}.")
    sources = sources_text(request for _, request in calls)
    if sources and limits.has_styles:
        yield TextSpan("\n")
        yield TextSpan(sources, frozenset({"expandable_blockquote"}))
    elif sources:
        yield TextSpan(f' Reply "{WHY}" to see the sources.')


def sources_text(requests: Iterable[ApprovalText]) -> str:
    """List everything that the task behind `requests` has read, or return ""."""
    clauses = dict.fromkeys(clause for request in requests for clause in request.sources)
    return "\n".join(map(_sentence, clauses))


def action_spans(info: ApprovalInfo, request: ApprovalText) -> Iterator[TextSpan]:
    """Yield the heading that describes the action, and then its values."""
    yield TextSpan(f"{request.heading}:\n" if request.parts else f"{request.heading}.")
    # An agent chooses the names of a tool's arguments, so they are always shown.
    may_omit_name = len(request.parts) == 1 and info["function"] != "mcp.call-tool"
    lines = []
    for name, value in request.parts:
        if may_omit_name and name in _OBVIOUS:
            lines += value.split("\n")
        elif "\n" in value:  # ">" keeps a continuation line from imitating another value
            lines += [f"{name or 'request'}:", *(f"> {line}" for line in value.split("\n"))]
        else:
            lines.append(f"{name or 'request'}: {value}")
    yield verbatim("\n".join(map(quoted_line, lines)))


def _sentence(clause: str) -> str:
    return f"{clause[:1].upper()}{clause[1:]}."
