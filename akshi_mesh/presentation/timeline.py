"""Word a task's timeline for `task get` and `why`. The texts are not escaped yet."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from akshi_mesh.presentation import human

ROWS_MAX: Final = 40  # the latest entries; a screen of text


def describe_subtask(entry: Mapping[str, Any]) -> str:
    node = "this node" if entry["node"] == "self" else entry["node"]
    return f"subtask {entry['id'][:8]} of agent {entry['name']} on {node}"


def describe_awaited(entry: Mapping[str, Any]) -> str:
    if entry["kind"] == "subtask":
        return describe_subtask(entry)
    return f"an event from {entry['name']}"


def timeline_rows(
    entries: Sequence[Mapping[str, Any]], *, is_in_doubt: bool
) -> list[tuple[str, str, str]]:
    """Return (time, status, description) for the latest entries.

    Calls that succeeded are only shown if the task `is_in_doubt`, since its owner must check them.
    """
    shown = [
        entry
        for entry in entries
        if is_in_doubt or entry["kind"] != "call" or entry["status"] != "done"
    ]
    rows = [
        (human.when(entry["at_ms"]), entry["status"], _describe(entry))
        for entry in shown[-ROWS_MAX:]
    ]
    if len(shown) > ROWS_MAX:
        earlier = human.plural(len(shown) - ROWS_MAX, "earlier entry")
        rows.insert(0, ("", "", f"{earlier}; `task get --json` has all"))
    return rows


def _describe(entry: Mapping[str, Any]) -> str:
    if entry["kind"] == "subtask":
        return describe_subtask(entry)
    if entry["kind"] == "event":
        return "an event" if entry["status"] == "sent" else f"wait for {describe_awaited(entry)}"
    if entry["kind"] in ("decision", "approval"):
        # The agent's text comes last, so that it cannot pass for the name of a voter.
        return f"{entry['kind']} {entry['detail']}".rstrip() + f": {entry['name']}"
    kind = "step" if entry["kind"] == "step" else ""
    return " ".join(filter(None, (kind, entry["name"], entry["detail"])))
