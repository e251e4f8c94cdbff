"""Extract the result from another A2A server's task, however that server structures it.

A streaming server turns each text chunk into a part or a whole artifact. Mesh messages allow few
parts, and readers insert newlines between them, so the chunks are rejoined here.
"""

from itertools import groupby, pairwise
from typing import Any, Final

from sandbox.formats.a2a.protocol import FAILED, REJECTED, Json, word_of

PARTS_MAX: Final = 64  # per mesh message
HISTORY_LENGTH: Final = 4  # messages to request; only the last can be the result
WHOLE_TEXTS_MAX: Final = 8  # more same-named artifacts are chunks, even without whitespace
ARTIFACT_NAME: Final = "akshi.artifact"  # in the metadata of a part: docs/spec/agent-abi.md
# An agent's error that starts with one of these decides its task's outcome: docs/spec/agent-abi.md
AS_REJECTED: Final = "akshi:rejected: "
AS_UNKNOWN: Final = "akshi:unknown: "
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

    The result is the artifacts, and whatever the status message adds to them. If both are empty,
    the agent's last message in the history is used.

    >>> answer_of({"task": {"status": {}, "artifacts": [{"parts": [{"text": "Hel"}, {"text": "lo"}]}]}})
    [{'text': 'Hello'}]
    """  # noqa: E501 - one example
    if "task" not in result:
        parts = _parts_in(result["message"])
    else:
        task = result["task"]
        parts = _of_artifacts(task.get("artifacts") or [])
        said = _beyond(_parts_in(task["status"].get("message") or {}), parts)
        # The artifacts' text has been streamed as the start of the result, so it stays first.
        parts = parts + said if any("text" in part for part in parts) else said + parts
        last = (task.get("history") or [{}])[-1]
        if not parts and last.get("role") == "ROLE_AGENT":
            parts = _parts_in(last)
    return _fitted(parts) or [{"text": ""}]


def written_in(task: Json) -> str:
    """Return the text of the task's artifacts so far, as it will appear in the result."""
    parts = _of_artifacts(task.get("artifacts") or [])
    return "\n".join(part["text"] for part in parts if "text" in part)


def progress_of(task: Json) -> str:
    """Return the text of the task's status message."""
    said = _parts_in(task["status"].get("message") or {})
    return " ".join(part["text"] for part in said if "text" in part)


def attachments_of(task: Json) -> list[Json]:
    """Return the files and data in the task's artifacts. Unlike text, they are not streamed."""
    parts = _of_artifacts(task.get("artifacts") or [])
    return [part for part in parts if "text" not in part or "filename" in part]


def question_of(task: Json, shown: list[Json]) -> list[Json]:
    """Return the question of a task that needs input.

    It is the status message, with the attachments that are not among those already `shown`.
    Without a status message, it is the result so far.
    """
    said = _parts_in(task["status"].get("message") or {})
    if not said:
        return answer_of({"task": task})
    return _fitted(said + _beyond(attachments_of(task), said + shown))


def failure_of(task: Json, *, server: str = "") -> str:
    """Return the agent's error for an unsuccessful task: its outcome, its state and its message.

    As on the mesh, doubt wins over a rejection. A state that A2A does not define proves nothing.
    """
    status = task["status"]
    said = _parts_in(status.get("message") or {}) or _of_artifacts(task.get("artifacts") or [])
    words = " ".join(part["text"] for part in said if "text" in part)
    state = status["state"]
    is_in_doubt = (task.get("metadata") or {}).get("inDoubt")
    if state == REJECTED and not is_in_doubt:
        return AS_REJECTED + (words or "the server gave no reason")
    why = ": ".join(filter(None, (server, word_of(state).replace("-", " "), words)))
    return why if state in FAILED and not is_in_doubt else AS_UNKNOWN + why


def _beyond(parts: list[Json], known: list[Json]) -> list[Json]:
    """Return the parts that repeat none of `known`. Many servers send their result twice."""
    repeated = set(map(_content_of, known))
    return [part for part in parts if _content_of(part) not in repeated]


def _content_of(part: Json) -> tuple[str, ...]:
    return tuple(str(part.get(key, "")).strip() for key in (*_CONTENT, "filename"))


def _fitted(parts: list[Json]) -> list[Json]:
    return parts if len(parts) <= PARTS_MAX else _gathered(parts)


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
