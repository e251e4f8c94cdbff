"""Describe in plain language what an unfinished task is doing, or waiting for.

The node's own explanation (`features/task/why.py`) uses technical terms: a task is "parked", and
the owner is "an operator". This module rewords that text for the dashboard.
"""

import re
from collections.abc import Sequence
from typing import Final

from akshi_mesh.features.task.operations import TaskInfo, TimelineEntry
from akshi_mesh.gateways.dashboard.wording import reason
from akshi_mesh.storage.hold import CONFIRM

_FOR_OPERATOR: Final = "it is waiting for an operator: "
_PARKED: Final = "it is parked, and waits for "
_REQUEST_ID: Final = re.compile(r":? apr-[0-9a-f]+")
_AWAITED: Final = {
    "the end of a pause": "a time that its agent has set",  # it sleeps, and is not paused
    "its calls": "the answers to its calls",
}


def describe_status(task: TaskInfo, timeline: Sequence[TimelineEntry] = ()) -> str:
    """Return why a task waits or has failed, or "" if there is nothing to explain."""
    why = task["why"]
    if task["final"]:
        return reason(why)
    if task.get("is_held") and why.startswith(_FOR_OPERATOR):
        why = f"it is paused until you resume it: {why.removeprefix(_FOR_OPERATOR)}"
    elif task["hint"] == CONFIRM:
        why = "it is waiting until you confirm this node's access"
    elif why.startswith(_FOR_OPERATOR):
        why = f"it is waiting for an approval: {why.removeprefix(_FOR_OPERATOR)}"
    elif why.startswith(_PARKED):
        awaited = why.removeprefix(_PARKED)
        why = f"it is waiting for {_AWAITED.get(awaited, awaited)}"
    elif why.startswith("an earlier task of agent "):
        why = _REQUEST_ID.sub("", why).replace("an operator", "an approval")
    clauses = [reason(why)]
    steps = [entry for entry in timeline if entry["kind"] == "step"]
    if task.get("is_cleaning_up"):
        clauses.insert(0, "it was cancelled or has expired, and is cleaning up before it ends")
    elif task.get("is_stopping"):
        clauses.insert(0, "it was told to stop, and has not ended yet")
    elif steps and steps[-1]["status"] == "failed" and not task.get("is_held"):
        # This is how a task waits for a service: it sleeps between the tries of a step.
        clauses.append(f"the last try of its step “{steps[-1]['name']}” failed")
    return "; ".join(filter(None, clauses))
