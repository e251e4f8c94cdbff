"""The `list_files` tool. The docstring of its function is sent to the model."""

from dataclasses import replace
from typing import TYPE_CHECKING

import akshi
from akshi_assistant.files.names import absolute
from akshi_assistant.tools.base import Tool, tool_of

if TYPE_CHECKING:
    from akshi_assistant.tools.grants import Grants

LISTED_MAX = 200  # directory entries per call


def listing_tool(grants: Grants) -> Tool:
    """Return `list_files`, with the task's folders in its description."""
    description = f"{_LIST_FILES.description} Yours: {', '.join(grants.folders)}"
    return replace(_LIST_FILES, description=description)


def list_files(path: str, after: str = "") -> str:
    """List a folder."""
    entries, cursor = akshi.filesystem.list_files(absolute(path), after=after, limit=LISTED_MAX)
    lines = [
        f"{entry.name}/" if entry.kind == "directory" else f"{entry.name} ({entry.bytes} bytes)"
        for entry in entries
    ]
    if cursor is not None:
        lines.append(f"(There are more. Continue with after={cursor!r}.)")
    return "\n".join(lines) or "(The folder is empty.)"


_LIST_FILES = tool_of(list_files, title=lambda arguments: f"listed {arguments['path']}")
