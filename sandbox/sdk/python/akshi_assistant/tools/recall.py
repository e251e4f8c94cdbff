"""The tool that searches earlier conversations and private facts: `recall`.

The docstring of the tool function is sent to the model. The node's result is specified under
"Searching the memory" in docs/spec/agent-abi.md.
"""

from dataclasses import replace
from typing import TYPE_CHECKING

from akshi_assistant.node import call_node
from akshi_assistant.tools.base import Tool, tool_of
from akshi_attachments import marked

if TYPE_CHECKING:
    from akshi_assistant.tools.grants import Grants


def tools(grants: Grants) -> list[Tool]:
    """Return `recall`, if the task may use the memory."""
    return [_RECALL] if grants.has_memory else []


def recall(query: str) -> str:
    """Search earlier conversations and private facts about the user, by keywords or day."""
    found = call_node("search-memory", query)
    lines = []
    for passage in found["passages"] or ():
        messages = [f"{message['role']}: {message['text']}" for message in passage["messages"]]
        lines += [f"On {passage['date']}:", marked("recall", "\n".join(messages))]
    if found["passages"] is None:  # the owner did not send the task directly
        lines.append("This task cannot search earlier conversations.")
    elif not found["passages"]:
        lines.append("No earlier conversation matches. Other words may find one.")
    if found["is_indexing"]:
        lines.append("Older conversations are still being indexed, and were not searched.")
    if found["facts"]:
        lines.append("Private facts, which may be unrelated:")
        lines += [f"- {fact}" for fact in found["facts"]]
    if found["facts_left_out"]:
        lines.append(f"Other words may find {found['facts_left_out']} more facts.")
    return "\n".join(lines)


_RECALL = replace(
    tool_of(recall, title=lambda _: "searched earlier conversations"),
    is_trusted=True,  # `recall` marks the passages as untrusted itself
    is_result_kept=False,  # a copy would outlive the deletion of a fact or of its conversation
)
