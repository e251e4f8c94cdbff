"""Parse the parameters of A2A requests.

Unknown fields are ignored, since clients may use a later A2A version. The remaining fields get the
usual validation when the task is stored.

ProtoJSON parsers must be lenient: they accept `task_id` for `taskId`, enum numbers for names, "5"
for 5, and base64 in either alphabet, with or without padding.
"""

import hashlib
import json
import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from functools import cache
from typing import Any, Final

from akshi_mesh.features.client.push import Push
from akshi_mesh.features.task.operations import TaskState
from akshi_mesh.gateways.a2a.errors import INVALID_PARAMS, A2AError
from identity.blobs import fits_inline
from sandbox.formats.a2a.protocol import V1_0, Json

PAGE_DEFAULT: Final = 50
TEXT_MAX: Final = 2_000
PAGE_MAX: Final = 100
CONTENT: Final = ("text", "raw", "url", "data")
ID_CHARACTERS_MAX: Final = 128
# Enum values, indexed by their number in a2a.proto.
ROLES: Final = ("ROLE_UNSPECIFIED", "ROLE_USER", "ROLE_AGENT")
STATES: Final = (
    "TASK_STATE_UNSPECIFIED",
    *(state.value for state in sorted(TaskState, key=lambda state: state.number)),
)
_WANTED: Final = {
    dict: "an object",
    list: "an array",
    str: "a string",
    int: "an integer",
    bool: "true or false",
}
_INTEGER: Final = re.compile(r"-?[0-9]{1,10}")
_URL_SAFE: Final = str.maketrans("-_", "+/")


@dataclass(frozen=True, slots=True)
class SentMessage:
    """A message that starts a task or replies to a task's question."""

    key: str  # an idempotency key, derived from the message ID, context and parts
    message_id: str
    task_id: str  # the task that the message continues, or an empty string
    context_id: str | None
    parts: list[Json]
    metadata: Json  # the merged request and message metadata, without `traceparent`
    references: list[str]  # the IDs of related tasks
    history_length: int | None  # the maximum number of messages to return with the task
    waits: bool  # whether the client wants to wait for the task to finish
    push: Json | None  # the unvalidated push notification config
    traceparent: object  # the unvalidated trace context, or None
    question_id: str | None  # the message ID of the question that this answers


def read_sent(params: Json) -> SentMessage:
    """Parse and validate the parameters of an A2A SendMessage or SendStreamingMessage request."""
    message = _field(params, "message", dict)
    if _enum(message, "role", ROLES) != "ROLE_USER":
        raise _wrong("message.role", "expected ROLE_USER")
    parts = [_part(part) for part in _field(message, "parts", list)]
    if not parts:
        raise _wrong("message.parts", "expected at least one")
    config = _field(params, "configuration", dict, {})
    _field(config, "acceptedOutputModes", list, [])  # only the agent knows what it will answer
    message_id = _field(message, "messageId", str)
    if not 0 < len(message_id) <= ID_CHARACTERS_MAX:
        raise _wrong("message.messageId", f"expected 1 to {ID_CHARACTERS_MAX} characters")
    context_id = _field(message, "contextId", str, "") or None
    metadata = _field(params, "metadata", dict, {}) | _field(message, "metadata", dict, {})
    traceparent = metadata.pop("traceparent", None)
    question_id = _field(metadata, "akshi.questionId", str, None)
    if metadata and not fits_inline([parts, metadata]):
        metadata = {}  # drop the metadata rather than overflow the envelope
    references = _field(message, "referenceTaskIds", list, [])
    if any(type(reference) is not str for reference in references):
        raise _wrong("message.referenceTaskIds", "expected strings")
    return SentMessage(
        _hash(json.dumps([message_id, context_id, parts], sort_keys=True)),
        message_id,
        _field(message, "taskId", str, ""),
        context_id,
        parts,
        metadata,
        references,
        read_history_length(config),
        not _field(config, "returnImmediately", bool, default=False),
        _field(config, "taskPushNotificationConfig", dict, {}) or None,
        traceparent,
        question_id,
    )


def read_history_length(params: Json) -> int | None:
    """Return the requested `historyLength`, or None if it is absent."""
    length: int | None = _field(params, "historyLength", int, None)
    if length is not None and length < 0:
        raise _wrong("historyLength", "expected 0 or more")
    return length


def read_push(params: Json, task_id: str, version: str = V1_0) -> Push:
    """Parse a TaskPushNotificationConfig from a client that uses A2A `version`."""
    login = _field(params, "authentication", dict, {})
    url = _field(params, "url", str)
    texts = {
        "id": _field(params, "id", str, "") or _hash(url),  # makes a repeated request idempotent
        "url": url,
        "token": _field(params, "token", str, ""),
        "scheme": _field(login, "scheme", str, ""),
        "credentials": _field(login, "credentials", str, ""),
    }
    for name, text in texts.items():
        if len(text) > TEXT_MAX or not (text.isascii() and text.isprintable()):
            raise _wrong(name, f"expected up to {TEXT_MAX} ASCII characters")
    return Push(task_id, **texts, version=version)


def push_of(push: Push) -> Json:
    """Return the TaskPushNotificationConfig for a client, without its credentials."""
    found = {"taskId": push.task_id, "id": push.id, "url": push.url, "token": push.token}
    login = {"authentication": {"scheme": push.scheme}} if push.scheme else {}
    return {**{key: text for key, text in found.items() if text}, **login}


def _hash(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def _part(part: Any) -> Json:
    """Normalize an A2A message part to canonical ProtoJSON.

    An empty content field is kept only if the part has no other content.
    """
    if type(part) is not dict:
        raise _wrong("message.parts", "expected objects")
    given = [key for key in CONTENT if key in part and (part[key] is not None or key == "data")]
    found = {key: part[key] for key in given if part[key] not in (None, "")}
    found = found or {key: part[key] for key in given[:1]}
    if type(raw := found.get("raw")) is str:
        found["raw"] = raw.translate(_URL_SAFE) + "=" * (-len(raw) % 4)
    for name, kind in (("filename", str), ("mediaType", str), ("metadata", dict)):
        if value := _field(part, name, kind, None):
            found[name] = value
    return found


@dataclass(frozen=True, slots=True)
class ListRequest:
    """The filters and paging options of an A2A ListTasks request."""

    context_id: str | None
    state: str
    limit: int
    after: str
    since_ms: int
    has_artifacts: bool
    history_length: int


def read_list(params: Json) -> ListRequest:
    """Parse and validate the parameters of an A2A ListTasks request."""
    state = _enum(params, "status", STATES)
    limit = _field(params, "pageSize", int, PAGE_DEFAULT)
    if not 1 <= limit <= PAGE_MAX:
        raise _wrong("pageSize", f"expected 1 to {PAGE_MAX}")
    since = _field(params, "statusTimestampAfter", str, "")
    return ListRequest(
        _field(params, "contextId", str, "") or None,
        "" if state == STATES[0] else state,
        limit,
        _field(params, "pageToken", str, ""),
        max(0, _time_ms("statusTimestampAfter", since)) if since else 0,
        _field(params, "includeArtifacts", bool, default=False),
        read_history_length(params) or 0,
    )


def read_id(params: Json, name: str = "id") -> str:
    """Return the required ID field `name` from an A2A request's parameters."""
    return _field(params, name, str)


def _time_ms(name: str, text: str) -> int:
    with suppress(ValueError, OverflowError):
        time = datetime.fromisoformat(text)
        if time.tzinfo is not None:  # a naive time would depend on the node's time zone
            return round(time.timestamp() * 1_000)
    raise _wrong(name, "expected a time such as 2026-01-31T12:00:00Z")


def _enum(params: Mapping[str, Any], name: str, values: tuple[str, ...]) -> str:
    value = params.get(name)
    if value is None or (type(value) is int and 0 <= value < len(values)):
        return values[value or 0]
    if value not in values:
        raise _wrong(name, f"expected a value such as {values[1]}")
    return str(value)


_NEEDED: Final[Any] = object()


def _field[ValueT](
    params: Mapping[str, Any], name: str, kind: type[ValueT], default: Any = _NEEDED
) -> ValueT:
    value = params.get(name, params.get(_snake_case(name)))
    if kind is int and type(value) is str and _INTEGER.fullmatch(value):
        value = int(value)
    if value is None:
        if default is _NEEDED:
            raise _wrong(name, "is missing")
        found: ValueT = default
        return found
    if type(value) is not kind:
        raise _wrong(name, f"expected {_WANTED[kind]}")
    return value


@cache  # bounded, because it is only called with our own field names
def _snake_case(name: str) -> str:
    return re.sub(r"[A-Z]", r"_\g<0>", name).lower()


def _wrong(name: str, why: str) -> A2AError:
    return A2AError(INVALID_PARAMS, why, field=name)
