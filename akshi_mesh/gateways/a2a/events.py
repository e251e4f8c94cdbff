"""Convert tasks and their stream events to A2A JSON.

An agent's streamed text is appended to the artifact `result`. The final update replaces that
artifact with the complete result, because many clients read only the final update.
"""

import hashlib
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Final

from akshi_mesh.client.errors import describe_outcome
from akshi_mesh.features.task.operations import (
    TaskEvent,
    TaskInfo,
    TaskQuestion,
    TaskState,
    TaskStep,
)
from identity.blobs import blob_at
from sandbox.formats.a2a.protocol import Json

WRITTEN: Final = "result"  # the ID of the artifact that holds streamed text
# Event IDs increase monotonically. The low 32 bits hold the step number, and the high bits hold the
# number of characters streamed so far.
_STEPS_MAX: Final = 1 << 32
_ID_DIGITS_MAX: Final = 16


def task_of(info: TaskInfo) -> Json:
    """Convert the node's record of a task, finished or not, to an A2A protocol Task object."""
    result = info["result"]
    # Use this node's timestamp, because lists are sorted and filtered by it.
    if result is not None:
        task = result | {"status": result["status"] | {"timestamp": _time(info["updated_ms"])}}
        return _with_outcome(task, info)
    about = {"taskId": info["id"], "contextId": info["context_id"]}
    status = _status(info["state"], info["updated_ms"], about, info["why"], info["question"])
    return {"id": info["id"], "contextId": info["context_id"], "status": status}


def _with_outcome(task: Json, info: TaskInfo) -> Json:
    """Show a rejection or an unknown outcome in A2A's terms. Between nodes, both are FAILED."""
    if info.get("outcome") == "rejected":
        return task | {"status": task["status"] | {"state": TaskState.REJECTED.value}}
    if info.get("outcome") != "unknown":
        return task
    # A client that has cancelled its task expects that state.
    state = TaskState.CANCELED if info["state"] == TaskState.CANCELED else TaskState.FAILED
    about = {"taskId": info["id"], "contextId": info["context_id"]}
    text = describe_outcome(info, info["why"])
    status = _status(state.value, info["updated_ms"], about, text, None)
    return task | {"status": status, "metadata": (task.get("metadata") or {}) | {"inDoubt": True}}


def message_of(info: TaskInfo) -> Json | None:
    """Return a task's result as an A2A Message, or None if it must be sent as an A2A Task.

    A Task is needed if the agent did not respond with a plain message, or if the result refers to a
    blob, whose download URL contains the task ID.
    """
    if not info["is_message"] or info["result"] is None:
        return None
    parts = info["result"]["artifacts"][0]["parts"]
    if any(blob_at(part.get("url")) for part in parts):
        return None
    about = {"messageId": f"{info['id']}-answer", "contextId": info["context_id"]}
    return {**about, "role": "ROLE_AGENT", "parts": parts}


def status_update(event: TaskEvent, context_id: str) -> Json:
    """Convert a task event to an A2A status update."""
    about = {"taskId": event["id"], "contextId": context_id}
    if event["task"] is None:
        status = _status(event["state"], event["at_ms"], about, event["text"], event["question"])
        return {"statusUpdate": {**about, "status": status}}
    update = {**about, "status": task_of(event["task"])["status"]}
    if event["task"].get("outcome") == "unknown":  # a client of a stream never gets the whole task
        update["metadata"] = {"inDoubt": True}
    return {"statusUpdate": update}


def cursor_of(event_id: str) -> str:
    """Convert an event ID to a `task.watch` cursor, or to an empty string if it is malformed.

    >>> cursor_of("3"), cursor_of(str(5 * _STEPS_MAX + 3)), cursor_of("x")
    ('3.0', '3.5', '')
    """
    if not (event_id.isascii() and event_id.isdecimal() and len(event_id) <= _ID_DIGITS_MAX):
        return ""
    offset, step = divmod(int(event_id), _STEPS_MAX)
    return f"{step}.{offset}"


class EventWriter:
    """Generate the A2A events of one stream, resuming after the event with ID `after`."""

    def __init__(self, task: TaskInfo, *, after: str) -> None:
        self._about = {"taskId": task["id"], "contextId": task["context_id"]}
        self._after = after

    def events(self, step: TaskStep) -> list[tuple[str, Json]]:
        """Convert one task update to (event ID, A2A event) pairs.

        Only a task's final update produces several events, so their consecutive IDs cannot collide
        with those of a later update.
        """
        number, _, offset = step.cursor.partition(".")
        first = int(offset or 0) * _STEPS_MAX + int(number)
        found = self._updates(step.event, offset=int(offset or 0))
        numbered = [(str(id_), event) for id_, event in enumerate(found, first)]
        seen = next((at for at, (id_, _) in enumerate(numbered, 1) if id_ == self._after), 0)
        return numbered[seen:] or numbered[-1:]

    def _updates(self, event: TaskEvent, *, offset: int) -> list[Json]:
        if event["piece"]:
            artifact = {"artifactId": WRITTEN, "parts": [{"text": event["piece"]}]}
            return [self._update(artifact, append=event["offset"] > 0)]
        artifacts = task_of(event["task"]).get("artifacts", []) if event["task"] else []
        updates = [self._update(artifact, lastChunk=True) for artifact in artifacts]
        if offset and artifacts:
            updates[0] = self._update(artifacts[0] | {"artifactId": WRITTEN}, lastChunk=True)
        return [*updates, status_update(event, self._about["contextId"])]

    def _update(self, artifact: Json, **flags: bool) -> Json:
        true = {name: True for name, value in flags.items() if value}
        return {"artifactUpdate": {**self._about, "artifact": artifact, **true}}


def _status(
    state: str, at_ms: int, about: Mapping[str, str], text: str, question: TaskQuestion | None
) -> Json:
    status: Json = {"state": state, "timestamp": _time(at_ms)}
    if question is not None:
        status["message"] = question["message"]
    elif text:
        named = f"{about['taskId']} {at_ms} {text}"  # yields the same message ID in every stream
        status["message"] = {
            "messageId": hashlib.sha256(named.encode()).hexdigest(),
            **about,
            "role": "ROLE_AGENT",
            "parts": [{"text": text}],
        }
    return status


def _time(at_ms: int) -> str:
    at = datetime.fromtimestamp(at_ms / 1_000, UTC).isoformat(timespec="milliseconds")
    return at.replace("+00:00", "Z")
