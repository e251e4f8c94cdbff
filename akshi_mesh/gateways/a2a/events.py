"""Write tasks, and the events of their streams, for A2A clients.

The text that an agent writes is the artifact `result` while it grows. The last update of that
artifact replaces the text by the whole answer: many clients take only that one.
"""

import hashlib
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Final

from akshi_mesh.features.task.operations import TaskEvent, TaskInfo, TaskQuestion, TaskStep
from identity.blobs import blob_at
from sandbox.formats.a2a.protocol import Json

WRITTEN: Final = "result"  # the id of the artifact that an agent writes
# The id of an event is one rising number: the step, and above it the characters written before.
_STEPS_MAX: Final = 1 << 32
_ID_DIGITS_MAX: Final = 16


def task_of(info: TaskInfo) -> Json:
    """Return the A2A Task of a task, whether it has ended or not."""
    result = info["result"]
    if result is not None:  # with the time of this node, by which lists are sorted and filtered
        return result | {"status": result["status"] | {"timestamp": _time(info["updated_ms"])}}
    about = {"taskId": info["id"], "contextId": info["context_id"]}
    status = _status(info["state"], info["updated_ms"], about, info["why"], info["question"])
    return {"id": info["id"], "contextId": info["context_id"], "status": status}


def message_of(info: TaskInfo) -> Json | None:
    """Return the plain Message with which the agent has answered, or None.

    A message has no task, and only a task can have a link to a blob.
    """
    if not info["is_message"] or info["result"] is None:
        return None
    parts = info["result"]["artifacts"][0]["parts"]
    if any(blob_at(part.get("url")) for part in parts):
        return None
    about = {"messageId": f"{info['id']}-answer", "contextId": info["context_id"]}
    return {**about, "role": "ROLE_AGENT", "parts": parts}


def status_update(event: TaskEvent, context_id: str) -> Json:
    """Return the update that says where a task is."""
    about = {"taskId": event["id"], "contextId": context_id}
    if event["task"] is None:
        status = _status(event["state"], event["at_ms"], about, event["text"], event["question"])
    else:
        status = task_of(event["task"])["status"]
    return {"statusUpdate": {**about, "status": status}}


def cursor_of(event_id: str) -> str:
    """Return where `task.watch` goes on behind an event; nothing for an id that is not ours.

    >>> cursor_of("3"), cursor_of(str(5 * _STEPS_MAX + 3)), cursor_of("x")
    ('3.0', '3.5', '')
    """
    if not (event_id.isascii() and event_id.isdecimal() and len(event_id) <= _ID_DIGITS_MAX):
        return ""
    offset, step = divmod(int(event_id), _STEPS_MAX)
    return f"{step}.{offset}"


class EventWriter:
    """Writes the events of one stream, which begins behind the event with the id `after`."""

    def __init__(self, task: TaskInfo, *, after: str) -> None:
        self._about = {"taskId": task["id"], "contextId": task["context_id"]}
        self._after = after

    def events(self, step: TaskStep) -> list[tuple[str, Json]]:
        """Return the events of one step, each with its id.

        Only the last step has several, so no later step needs their numbers.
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
    state: str, at_ms: int, about: Mapping[str, str], words: str, question: TaskQuestion | None
) -> Json:
    status: Json = {"state": state, "timestamp": _time(at_ms)}
    if question is not None:
        status["message"] = question["message"]
    elif words:
        named = f"{about['taskId']} {at_ms} {words}"  # the same in each stream
        status["message"] = {
            "messageId": hashlib.sha256(named.encode()).hexdigest(),
            **about,
            "role": "ROLE_AGENT",
            "parts": [{"text": words}],
        }
    return status


def _time(at_ms: int) -> str:
    at = datetime.fromtimestamp(at_ms / 1_000, UTC).isoformat(timespec="milliseconds")
    return at.replace("+00:00", "Z")
