"""Classify how a task ended, once for every surface. Spec: docs/spec/tasks.md#three-outcomes."""

from collections.abc import Mapping
from typing import Any

from akshi_mesh.features.task.operations import Outcome
from akshi_mesh.storage.reason_texts import is_interrupted_call
from sandbox.errors import REJECTED_CODE
from sync.tasks.mail import ACCEPTED_EARLIER
from sync.tasks.states import TaskState
from sync.tasks.views import TaskView


def outcome_of(view: TaskView, result: Mapping[str, Any] | None) -> Outcome:
    """Return the outcome of an ended task, whose parsed A2A Task is `result`."""
    if view.state is TaskState.COMPLETED:
        return "completed"
    if view.role == "sent" and not view.is_by_peer:  # this node gave up waiting
        return "failed" if view.never_ran else "unknown"
    metadata = (result or {}).get("metadata") or {}
    code = metadata.get("code")
    if (
        code in ("unknown", "interrupted")
        or metadata.get("inDoubt", is_interrupted_call(view.reason))
        or view.reason.endswith(ACCEPTED_EARLIER)
    ):
        return "unknown"
    return "rejected" if view.state is TaskState.FAILED and code == REJECTED_CODE else "failed"
