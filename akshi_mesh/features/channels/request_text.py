"""Lay out an approval request for a phone: the action, its values, and why it needs approval.

Every line with text from the agent starts with "│", so that it cannot pass for the node's own text.
That includes the names of values, because an agent chooses the names of headers, metadata and tool
arguments.
"""

from collections.abc import Iterator

from akshi_mesh.context.hooks import ApprovalText
from akshi_mesh.features.approvals.operations import ApprovalInfo
from akshi_mesh.features.channels.messenger import MessengerLimits
from akshi_mesh.features.channels.rendering import TextSpan, bold, verbatim

# If a request has a single value with one of these names, the heading already says what it is.
_OBVIOUS = frozenset({"fact", "message", "question", "reminder", "schedule", "text", "url"})


def request_spans(
    info: ApprovalInfo, request: ApprovalText, limits: MessengerLimits
) -> Iterator[TextSpan]:
    """Yield the text of a pending request.

    The sources that the task has read are only listed if the messenger can collapse them.
    """
    yield bold("Approval needed\n")
    yield from action_spans(info, request)
    yield TextSpan(f"\n\n{_sentence(request.why)}")
    if info["secrets"]:
        yield TextSpan(f" The node adds these secrets: {', '.join(info['secrets'])}.")
    if request.sources and limits.has_styles:
        yield TextSpan("\n")
        sources = "\n".join(map(_sentence, request.sources))
        yield TextSpan(sources, frozenset({"expandable_blockquote"}))


def action_spans(info: ApprovalInfo, request: ApprovalText) -> Iterator[TextSpan]:
    """Yield the heading that describes the action, and then its values."""
    yield TextSpan(f"{request.heading}:\n" if request.parts else f"{request.heading}.")
    has_one_value = len(request.parts) == 1 and info["function"] != "mcp.call-tool"
    lines = []
    for name, value in request.parts:
        if has_one_value and name in _OBVIOUS:
            lines += value.split("\n")
        elif "\n" in value:  # ">" keeps a continuation line from imitating another value
            lines += [f"{name or 'request'}:", *(f"> {line}" for line in value.split("\n"))]
        else:
            lines.append(f"{name or 'request'}: {value}")
    yield verbatim("\n".join(f"│ {line}" for line in lines))


def _sentence(clause: str) -> str:
    return f"{clause[:1].upper()}{clause[1:]}."
