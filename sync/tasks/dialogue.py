"""Envelope bodies for questions, replies and streamed text, and helpers for A2A Messages.

    QUESTION {1: number, 2: the agent's A2A Message as JSON}
    REPLY    {1: the question's message ID, 2: A2A Message as JSON}
    PIECE    {1: offset in characters, 2: text}

Each envelope's `in_reply_to` is the task's ID. Decoding raises only `MalformedTask`. See
docs/spec/tasks.md for examples.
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
QUESTIONS_MAX: Final = 1_000  # per task
PIECE_CHARACTERS_MAX: Final = 8_192  # fits in an envelope even at four bytes each
PREVIEW_CHARACTERS_MAX: Final = 256 << 10  # streamed text per task; the rest is not sent
# The metadata key reserved for node-to-node data. Older nodes pass it through to the agent.
OURS: Final = "akshi"
BUILTIN: Final = "builtin"  # within OURS: the only kind of agent that may run the task
ATTENDED: Final = "attended"  # within OURS: the user is looking at the chat
compact: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode


@dataclass(frozen=True, slots=True)
class QuestionBody(TaskRecord):
    """The payload of an agent's question to its task's sender. Questions are numbered from 1."""

    number: Annotated[int, 1, Between(1, QUESTIONS_MAX)]
    message: Annotated[str, 2]


@dataclass(frozen=True, slots=True)
class ReplyBody(TaskRecord):
    """The payload of the envelope in which a task's sender replies to the agent's question."""

    question_id: Annotated[str, 1, Length(1, NAME_CHARACTERS_MAX)]
    message: Annotated[str, 2]


@dataclass(frozen=True, slots=True)
class PieceBody(TaskRecord):
    """A chunk of streamed text, which starts `offset` characters into the stream."""

    offset: Annotated[int, 1, Between(0, PREVIEW_CHARACTERS_MAX)]
    text: Annotated[str, 2, Length(1, PIECE_CHARACTERS_MAX)]


def check_within(text: str, task_id: bytes, role: str) -> str:
    """Validate that a Message belongs to this task and has this role. Return its message ID."""
    message = read_message(text)
    if message.get("taskId") != task_id.hex():
        raise MalformedTask("mismatched task ID: the message is about another task")
    if message["role"] != role:
        raise MalformedTask(f"the role of this message must be {role}")
    return str(message["messageId"])


def question_id(task_id: bytes, number: int, parts: str) -> str:
    """Derive a question's message ID from its task, number and content."""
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
    """Build the JSON of an A2A Message within an existing task. `parts` is a JSON array."""
    context = context_id or task_id.hex()
    head = {"messageId": message_id, "contextId": context, "taskId": task_id.hex(), "role": role}
    tail = f',"metadata":{compact(metadata)}' if metadata else ""
    return f'{compact(head)[:-1]},"parts":{parts}{tail}}}'


def state_update(task_id: bytes, context_id: str | None, question: str | None, wall_ms: int) -> str:
    """Build a TaskStatusUpdateEvent: input-required with `question`, or working if it is None."""
    state = TaskState.WORKING if question is None else TaskState.INPUT_REQUIRED
    message = "" if question is None else f',"message":{question}'
    return (
        f'{{"taskId":"{task_id.hex()}","contextId":{json.dumps(context_id or task_id.hex())},'
        f'"status":{{"state":"{state}"{message},"timestamp":"{timestamp(wall_ms)}"}}}}'
    )


def withdrawal(task_id: bytes, context_id: str | None, question_id: str, wall_ms: int) -> str:
    """Build a TaskStatusUpdateEvent that withdraws a question and marks the task as working."""
    update = state_update(task_id, context_id, None, wall_ms)
    return with_metadata(update, {OURS: {"withdrawn": question_id}})


def withdraws(update: str, question_id: str) -> bool:
    """Return whether a validated TaskStatusUpdateEvent withdraws this question."""
    metadata = json.loads(update).get("metadata")
    return isinstance(metadata, dict) and metadata.get(OURS) == {"withdrawn": question_id}


def with_metadata(message: str, metadata: Mapping[str, Any]) -> str:
    """Append `metadata` as the last field of a Message built by `user_message`."""
    return f'{message[:-1]},"metadata":{compact(metadata)}}}' if metadata else message


def carried(own_id: str | None, history: Sequence[Mapping[str, Any]]) -> Json:
    """Return A2A metadata that passes an API client's message ID and history to the receiver.

    `own_id` is the message ID that the client chose, if any.
    """
    ours = {"messageId": own_id, "history": list(history)}
    return {OURS: given} if (given := {key: value for key, value in ours.items() if value}) else {}


def as_given(message: str) -> str:
    """Restore the JSON of a validated A2A Message to the form in which the API client sent it.

    This puts back the client's message ID, and removes the metadata that the sending node added.
    """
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


def node_metadata(text: str, key: str) -> Json:
    """Return a validated A2A object's OURS metadata, or {} without parsing if `key` is absent."""
    ours = json.loads(text).get("metadata", {}).get(OURS) if f'"{key}"' in text else None
    return ours if isinstance(ours, dict) else {}


def required_builtin(message: str) -> object:
    """Return the built-in agent to which a validated Message is restricted, or None."""
    return node_metadata(message, BUILTIN).get(BUILTIN)


def as_attended(message: str) -> str:
    """Mark a validated Message as sent by a user who is looking at the chat."""
    fields = json.loads(message)
    fields.setdefault("metadata", {}).setdefault(OURS, {})[ATTENDED] = True
    return compact(fields)


def is_attended(message: str) -> bool:
    """Return whether a validated Message has the mark of `as_attended`."""
    return node_metadata(message, ATTENDED).get(ATTENDED) is True


def in_context(message: str, context_id: str) -> str:
    """Replace the context ID in a validated Message."""
    return compact(json.loads(message) | {"contextId": context_id})


def given_history(message: str) -> list[str] | None:
    """Return the history embedded in a Message: None if there is none, or [] if it is invalid."""
    history = node_metadata(message, OURS).get("history")
    if not isinstance(history, list):
        return None
    texts = [compact(item) for item in history]
    try:
        for text in texts:
            read_message(text)
    except MalformedTask:
        return []
    return texts


def as_opening(message: str, task_id: bytes, context_id: str | None) -> str:
    """Convert a task's first A2A Message to the form stored in the conversation history."""
    ids = {"contextId": context_id or task_id.hex(), "taskId": task_id.hex()}
    return compact(json.loads(as_given(message)) | ids)


def as_answer(result: str, task_id: bytes, context_id: str | None) -> str | None:
    """Convert the artifacts of the A2A Task `result` to an A2A Message from the agent, as JSON.

    Return None if the task did not complete successfully or has no artifacts.
    """
    task = json.loads(result)
    parts = [part for artifact in task.get("artifacts", ()) for part in artifact["parts"]]
    if task["status"]["state"] != TaskState.COMPLETED or not parts:
        return None
    message_id = f"{task_id.hex()}-answer"
    return message_within(
        task_id, context_id, role=AGENT, message_id=message_id, parts=compact(parts)
    )
