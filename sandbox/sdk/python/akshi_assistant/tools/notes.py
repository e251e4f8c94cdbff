"""The tools for writable folders: `append_note`, `edit_note` and `keep_file`.

The docstrings of the tool functions are sent to the model. A result does not name the note that the
node chose, because names are private. The node tells the owner instead.
"""

import json
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated

from akshi_assistant.node import call_node
from akshi_assistant.tools.base import NotCalled, Tool, tool_of
from akshi_values import Fault

if TYPE_CHECKING:
    from akshi_assistant.tools.grants import Grants

# The default for `new`. An empty string would delete `old` whenever the model forgot `new`, and
# None would make the tool's schema nullable.
_NOT_GIVEN = "\0"
_NO_ITEMS: list[str] = []  # never modified
# If a note is already as requested, docs/spec/agent-abi.md specifies that the reason of the fault
# starts with this prefix. There is no separate fault code.
_UNCHANGED_PREFIX = "nothing to change: "


def tools(grants: Grants) -> list[Tool]:
    """Return the note tools, if the task may write to a directory."""
    return _TOOLS if grants.writable else []


def append_note(
    path: Annotated[str, "the note's name"],
    text: str,
    heading: Annotated[str, "to add under"] = "",
) -> str:
    """Add an item or text to one of the user's lists or notes, or start a new note."""
    _write("append-note", path=path, text=text, heading=heading)
    return "Added."


def edit_note(
    path: str,
    old: Annotated[str, "whole lines"] = "",
    new: str = _NOT_GIVEN,
    *,
    tick: Annotated[list[str], "item names"] = _NO_ITEMS,
    remove: list[str] = _NO_ITEMS,
    heading: str = "",
) -> str:
    """Tick off or remove list items, or replace old with new. If unsure which note, list_files."""
    if not (tick or remove or (old and new != _NOT_GIVEN)):
        raise NotCalled("give `tick` or `remove`, or both `old` and `new`")
    new = "" if new == _NOT_GIVEN else new
    try:
        _write("edit-note", path=path, old=old, new=new, tick=tick, remove=remove, heading=heading)
    except NotCalled as refusal:
        reason = str(refusal)
        if not reason.startswith(_UNCHANGED_PREFIX):
            raise
        # Report this as a result, so that the model does not try to correct its call.
        return f"Nothing changed: {reason.removeprefix(_UNCHANGED_PREFIX)}."
    return "Changed."


def keep_file(name: str) -> str:
    """Save a file that the user attached."""
    path = _write("keep-file", name=name)  # None in the replay of an earlier release's task
    return f"Saved as {path}." if path else "Saved."


def _write(function: str, **arguments: str | list[str]) -> object:
    """Call the node. Raises NotCalled with the node's reason if it rejects the arguments."""
    try:
        return call_node(function, json.dumps(arguments, ensure_ascii=False))
    except Fault as fault:
        if fault.code == "invalid":  # the node's own advice, which quotes no note
            raise NotCalled(fault.why) from fault
        raise


def _tool(function: Callable[..., str], verb: str, key: str) -> Tool:
    """Build a tool whose calls are titled with `verb` and the argument named `key`."""
    tool = tool_of(function, title=lambda arguments: f"{verb} {arguments[key]}", is_atomic=True)
    return replace(tool, is_trusted=True)


_TOOLS = [
    _tool(append_note, "added to", "path"),
    _tool(edit_note, "edited", "path"),
    _tool(keep_file, "kept", "name"),
]
