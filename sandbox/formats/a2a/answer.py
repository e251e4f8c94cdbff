"""Extract the result from another A2A server's task, however that server structures it.

A streaming server turns each text chunk into a part or a whole artifact. Mesh messages allow few
parts, and readers insert newlines between them, so the chunks are rejoined here.
"""

from itertools import groupby, pairwise
from typing import Any, Final

from sandbox.formats.a2a.protocol import Json, word_of

PARTS_MAX: Final = 64  # per mesh message
HISTORY_LENGTH: Final = 4  # messages to request; only the last can be the result
WHOLE_TEXTS_MAX: Final = 8  # more same-named artifacts are chunks, even without whitespace
ARTIFACT_NAME: Final = "akshi.artifact"  # in the metadata of a part: docs/spec/agent-abi.md
_CONTENT: Final = ("text", "raw", "url", "data")
_ABOUT: Final = ("filename", "mediaType", "metadata")
_TO_PARTS: Final = frozenset(
    {
        "task",
        "statusUpdate",
        "status",
        "message",
        "history",
        "artifactUpdate",
        "artifact",
        "artifacts",
    }
)


def drop_thoughts(result: Json) -> None:
    """Remove the parts that Google ADK marks as a model's reasoning from a result or an event."""
    holders: list[Any] = [result]
    for holder in holders:  # the loop appends the members of each holder
        if isinstance(holder, list):
            holders += holder
        elif isinstance(holder, dict):
            holders += [holder[key] for key in _TO_PARTS & holder.keys()]
            if parts := holder.get("parts"):
                holder["parts"] = [
                    part for part in parts if not (part.get("metadata") or {}).get("adk_thought")
                ]


def answer_of(result: Json) -> list[Json]:
    """Return the result parts of a message or a completed task.

    The artifacts are the result. If they contain no text, the status message is prepended. If both
    are empty, the agent's last message in the history is used.

    >>> answer_of({"task": {"status": {}, "artifacts": [{"parts": [{"text": "Hel"}, {"text": "lo"}]}]}})
    [{'text': 'Hello'}]
    """  # noqa: E501 - one example
    if "task" not in result:
        parts = _parts_in(result["message"])
    else:
        task = result["task"]
        parts = _of_artifacts(task.get("artifacts") or [])
        if not any(part.get("text") for part in parts):
            said = _parts_in(task["status"].get("message") or {})
            parts = [part for part in said if part not in parts[:PARTS_MAX]] + parts
        last = (task.get("history") or [{}])[-1]
        if not parts and last.get("role") == "ROLE_AGENT":
            parts = _parts_in(last)
    return (parts if len(parts) <= PARTS_MAX else _gathered(parts)) or [{"text": ""}]


def written_in(task: Json) -> str:
    """Return the text of the task's artifacts so far, as it will appear in the result."""
    parts = _of_artifacts(task.get("artifacts") or [])
    return "\n".join(part["text"] for part in parts if "text" in part)


def progress_of(task: Json) -> str:
    """Return the text of the task's status message."""
    said = _parts_in(task["status"].get("message") or {})
    return " ".join(part["text"] for part in said if "text" in part)


def question_of(task: Json) -> list[Json]:
    """Return the question of a task that needs input: its status message, or else its result."""
    said = _parts_in(task["status"].get("message") or {})
    return said[:PARTS_MAX] or answer_of({"task": task})


def failure_of(task: Json) -> str:
    """Describe an unsuccessful task by its state and the server's message."""
    status = task["status"]
    said = _parts_in(status.get("message") or {}) or _of_artifacts(task.get("artifacts") or [])
    words = " ".join(part["text"] for part in said if "text" in part)
    return word_of(status["state"]).replace("-", " ") + (f": {words}" if words else "")


def _parts_in(holder: Json) -> list[Json]:
    """Return the parts of a message or an artifact, without empty ones and unknown fields."""
    found = []
    for part in holder.get("parts") or ():
        content = next((key for key in _CONTENT if part.get(key) not in (None, "")), None)
        if content is not None:
            about = {key: part[key] for key in _ABOUT if part.get(key)}
            found.append({content: part[content], **about})
    return found


def _of_artifacts(artifacts: list[Json]) -> list[Json]:
    found: list[Json] = []
    for name, alike in groupby(artifacts, key=lambda artifact: artifact.get("name")):
        parts = [part for artifact in alike for part in _joined(_parts_in(artifact))]
        parts = _joined(parts) if _are_pieces(parts) else parts
        found += [_named(part, name) for part in parts] if name else parts
    return found


def _named(part: Json, name: str) -> Json:
    return part | {"metadata": part.get("metadata", {}) | {ARTIFACT_NAME: name}}


def _are_pieces(parts: list[Json]) -> bool:
    """Guess whether the text parts are streamed chunks of a single text.

    Return True if there are many parts, or if there is whitespace where two parts meet.
    """
    texts = [part["text"] for part in parts if "text" in part]
    is_cut = any(left[-1].isspace() or right[0].isspace() for left, right in pairwise(texts))
    return is_cut or len(texts) > WHOLE_TEXTS_MAX


def _joined(parts: list[Json]) -> list[Json]:
    """Merge each run of adjacent text parts of the same kind into one part."""
    found: list[Json] = []
    for sort, alike in groupby(parts, key=_sort_of):
        run = list(alike)
        found += [run[0] | {"text": "".join(part["text"] for part in run)}] if sort else run
    return found


def _sort_of(part: Json) -> tuple[object, ...]:
    """Return a key that is equal for A2A text parts that may be merged, or () for other parts.

    It has the file name, media type and metadata keys, but not the values, which may be counters.
    """
    if "text" not in part:
        return ()
    return part.get("filename"), part.get("mediaType"), sorted(part.get("metadata", ()))


def _gathered(parts: list[Json]) -> list[Json]:
    """Collapse a long list of parts into one text part, one data part, and the files."""
    texts = [part["text"] for part in parts if "text" in part]
    data = [part["data"] for part in parts if "data" in part]
    text = ("" if _are_pieces(parts) else "\n").join(texts)
    found: list[Json] = [{"text": text}] if text else []
    if data:
        found.append({"data": data})
    return found + [part for part in parts if "text" not in part and "data" not in part]
