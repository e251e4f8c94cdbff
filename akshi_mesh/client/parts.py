"""Read the message parts of a task's result."""

from collections.abc import Mapping
from typing import Any


def parts_of(task: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the message parts of a task's result, or of its pending question."""
    if task.get("question"):
        return list(task["question"]["message"]["parts"])
    artifacts = (task.get("result") or {}).get("artifacts", ())
    return [part for artifact in artifacts for part in artifact["parts"]]


def is_invalid_input(task: Mapping[str, Any]) -> bool:
    """Return whether a task failed because its agent refused the input."""
    from sandbox.errors import INVALID_INPUT

    metadata = (task.get("result") or {}).get("metadata") or {}
    return bool(metadata.get("code") == INVALID_INPUT)
