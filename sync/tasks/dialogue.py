"""The bodies of envelopes within a task, and the A2A Messages of a conversation.

    QUESTION {1: number, 2: A2A Message of the agent, JSON text}        in reply to the task's id
    REPLY    {1: message id of the question, 2: A2A Message, JSON text} in reply to the task's id
    PIECE    {1: offset in characters, 2: text}                         in reply to the task's id

Spec, with examples: docs/spec/tasks.md. Any bytes give a value or `MalformedTask`.
"""

import hashlib
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated, Any, Final

from identity.cbor import Between, Length
from sync.errors import MalformedTask
from sync.tasks.messages import NAME_CHARACTERS_MAX, TaskRecord, read_message, timestamp
from sync.tasks.states import TaskState

Json = dict[str, Any]
USER: Final = "ROLE_USER"
AGENT: Final = "ROLE_AGENT"
QUESTIONS_MAX: Final = 1_000  # of one task
PIECE_CHARACTERS_MAX: Final = 8_192  # of four bytes each, they fit an envelope
PREVIEW_CHARACTERS_MAX: Final = 256 << 10  # of all pieces of one task; further text is not sent
# The key in the metadata of a task's Message that belongs to the nodes. Old ones pass it on.
OURS: Final = "akshi"
compact: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode


@dataclass(frozen=True, slots=True)
class QuestionBody(TaskRecord):
    """The body of a QUESTION; the questions of a task are numbered from 1."""

    number: Annotated[int, 1, Between(1, QUESTIONS_MAX)]
    message: Annotated[str, 2]


@dataclass(frozen=True, slots=True)
class ReplyBody(TaskRecord):
    """The body of a REPLY."""

    question_id: Annotated[str, 1, Length(1, NAME_CHARACTERS_MAX)]
    message: Annotated[str, 2]


@dataclass(frozen=True, slots=True)
class PieceBody(TaskRecord):
    """The body of a PIECE; `offset` counts the characters before it."""

    offset: Annotated[int, 1, Between(0, PREVIEW_CHARACTERS_MAX)]
    text: Annotated[str, 2, Length(1, PIECE_CHARACTERS_MAX)]


def check_within(text: str, task_id: bytes, role: str) -> str:
    """Check the Message of a question or a reply, and return its message id."""
    message = read_message(text)
    if message.get("taskId") != task_id.hex():
        raise MalformedTask("the message is about another task")
    if message["role"] != role:
        raise MalformedTask(f"the role of this message is {role}")
    return str(message["messageId"])


def question_id(task_id: bytes, number: int, parts: str) -> str:
    """Return the message id of a question: other words under the same number get another."""
    named = b"akshi-mesh/question" + task_id + number.to_bytes(8, "big") + parts.encode()
    return hashlib.sha256(named).hexdigest()[:32]


def message_within(
    task_id: bytes,
    context_id: str | None,
    *,
    role: str,
    message_id: str,
    parts: str,
    metadata: Mapping[str, Any] | None = None,
) -> str:
    """Return a Message that belongs to a task; `parts` is a JSON array."""
    context = context_id or task_id.hex()
    head = {"messageId": message_id, "contextId": context, "taskId": task_id.hex(), "role": role}
    tail = f',"metadata":{compact(metadata)}' if metadata else ""
    return f'{compact(head)[:-1]},"parts":{parts}{tail}}}'


def state_update(task_id: bytes, context_id: str | None, question: str | None, wall_ms: int) -> str:
    """Return the TaskStatusUpdateEvent of a task that asks `question`, or that goes on."""
    state = TaskState.WORKING if question is None else TaskState.INPUT_REQUIRED
    said = "" if question is None else f',"message":{question}'
    return (
        f'{{"taskId":"{task_id.hex()}","contextId":{json.dumps(context_id or task_id.hex())},'
        f'"status":{{"state":"{state}"{said},"timestamp":"{timestamp(wall_ms)}"}}}}'
    )


def withdrawal(task_id: bytes, context_id: str | None, question_id: str, wall_ms: int) -> str:
    """Return the TaskStatusUpdateEvent of a task that goes on without a reply to its question."""
    update = state_update(task_id, context_id, None, wall_ms)
    return with_metadata(update, {OURS: {"withdrawn": question_id}})


def withdraws(update: str, question_id: str) -> bool:
    """Return whether a checked TaskStatusUpdateEvent takes this question back."""
    metadata = json.loads(update).get("metadata")
    return isinstance(metadata, dict) and metadata.get(OURS) == {"withdrawn": question_id}


def with_metadata(message: str, metadata: Mapping[str, Any]) -> str:
    """Return a Message of `user_message` with `metadata` as its last field."""
    return f'{message[:-1]},"metadata":{compact(metadata)}}}' if metadata else message


def carried(own_id: str | None, history: Sequence[Mapping[str, Any]]) -> Json:
    """Return the metadata that carries a client's own message id, and the history that it gives."""
    ours = {"messageId": own_id, "history": list(history)}
    return {OURS: given} if (given := {key: one for key, one in ours.items() if one}) else {}


def as_given(message: str) -> str:
    """Return a checked Message as its caller gave it: with its own id, and without OURS."""
    if f'"{OURS}"' not in message:
        return message
    fields = json.loads(message)
    if OURS not in fields.get("metadata", ()):
        return message
    ours = fields["metadata"].pop(OURS)
    own_id = ours.get("messageId") if isinstance(ours, dict) else None
    if isinstance(own_id, str) and 0 < len(own_id) <= NAME_CHARACTERS_MAX:
        fields["messageId"] = own_id
    if not fields["metadata"]:
        del fields["metadata"]
    return compact(fields)


def in_context(message: str, context_id: str) -> str:
    """Return a checked Message with another context id."""
    return compact(json.loads(message) | {"contextId": context_id})


def given_history(message: str) -> list[str] | None:
    """Return the valid Messages that a checked Message carries as its history, or None."""
    ours = json.loads(message).get("metadata", {}).get(OURS) if f'"{OURS}"' in message else None
    history = ours.get("history") if isinstance(ours, dict) else None
    if not isinstance(history, list):
        return None
    texts = [compact(one) for one in history]
    try:
        for text in texts:
            read_message(text)
    except MalformedTask:
        return []
    return texts


def as_opening(message: str, task_id: bytes, context_id: str | None) -> str:
    """Return the checked Message that began a task as a conversation keeps it."""
    ids = {"contextId": context_id or task_id.hex(), "taskId": task_id.hex()}
    return compact(json.loads(as_given(message)) | ids)


def as_answer(result: str, task_id: bytes, context_id: str | None) -> str | None:
    """Return the answer in a checked Task as a Message, or None if the task has no answer."""
    task = json.loads(result)
    parts = [part for artifact in task.get("artifacts", ()) for part in artifact["parts"]]
    if task["status"]["state"] != TaskState.COMPLETED or not parts:
        return None
    message_id = f"{task_id.hex()}-answer"
    return message_within(
        task_id, context_id, role=AGENT, message_id=message_id, parts=compact(parts)
    )
