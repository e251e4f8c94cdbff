"""Envelope bodies for questions, replies and streamed text, and helpers for A2A Messages.

    QUESTION {1: number, 2: the agent's A2A Message as JSON}
    REPLY    {1: the question's message ID, 2: A2A Message as JSON}
    PIECE    {1: offset in characters, 2: text}

Each envelope's `in_reply_to` is the task's ID. Decoding raises only `MalformedTask`. See
docs/spec/tasks.md for examples.

The helpers take and return JSON text. Nodes tell each other about a task in the Message's
`metadata[NODE_KEY]`, which the receiver removes before the agent sees the Message.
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
NODE_KEY: Final = "akshi"
BUILTIN: Final = "builtin"  # within NODE_KEY: the only kind of agent that may run the task
ATTENDED: Final = "attended"  # within NODE_KEY: the user is looking at the chat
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


def with_fields(json_object: str, **encoded_values: str) -> str:
    """Append new fields to a compact, nonempty JSON object. Their values are JSON text too.

    Nothing is parsed, because a value may be large, and must keep its exact bytes.

    >>> with_fields('{"role":"user"}', parts='[1.50]')
    '{"role":"user","parts":[1.50]}'
    """
    fields = [f'"{name}":{value}' for name, value in encoded_values.items()]
    return ",".join([json_object.removesuffix("}"), *fields]) + "}"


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
    content = b"akshi-mesh/question" + task_id + number.to_bytes(8, "big") + parts.encode()
    return hashlib.sha256(content).hexdigest()[:32]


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
    return with_metadata(with_fields(compact(head), parts=parts), metadata or {})


def state_update(task_id: bytes, context_id: str | None, question: str | None, wall_ms: int) -> str:
    """Build a TaskStatusUpdateEvent: input-required with `question`, or working if it is None."""
    state = TaskState.WORKING if question is None else TaskState.INPUT_REQUIRED
    status = f'{{"state":"{state}"}}'
    if question is not None:
        status = with_fields(status, message=question)
    return with_fields(
        f'{{"taskId":"{task_id.hex()}"}}',
        contextId=json.dumps(context_id or task_id.hex()),
        status=with_fields(status, timestamp=json.dumps(timestamp(wall_ms))),
    )


def withdrawal(task_id: bytes, context_id: str | None, question_id: str, wall_ms: int) -> str:
    """Build a TaskStatusUpdateEvent that withdraws a question and marks the task as working."""
    update = state_update(task_id, context_id, None, wall_ms)
    return with_metadata(update, {NODE_KEY: {"withdrawn": question_id}})


def withdraws(update: str, question_id: str) -> bool:
    """Return whether a validated TaskStatusUpdateEvent withdraws this question."""
    metadata = json.loads(update).get("metadata")
    return isinstance(metadata, dict) and metadata.get(NODE_KEY) == {"withdrawn": question_id}


def with_metadata(message: str, metadata: Mapping[str, Any]) -> str:
    """Add `metadata` to an A2A object that this node has built, and that has none yet."""
    return with_fields(message, metadata=compact(metadata)) if metadata else message


def client_metadata(message_id: str | None, history: Sequence[Mapping[str, Any]]) -> Json:
    """Return A2A metadata that passes an API client's message ID and history to the receiver."""
    node_data: Json = {}
    if message_id:
        node_data["messageId"] = message_id
    if history:
        node_data["history"] = list(history)
    return {NODE_KEY: node_data} if node_data else {}


def without_node_metadata(message: str) -> str:
    """Restore the JSON of a validated A2A Message to the form in which the API client sent it.

    This puts back the client's message ID, and removes the metadata that the sending node added.
    """
    if f'"{NODE_KEY}"' not in message:
        return message
    fields = json.loads(message)
    if NODE_KEY not in fields.get("metadata", ()):
        return message
    node_data = fields["metadata"].pop(NODE_KEY)
    client_id = node_data.get("messageId") if isinstance(node_data, dict) else None
    if isinstance(client_id, str) and 0 < len(client_id) <= NAME_CHARACTERS_MAX:
        fields["messageId"] = client_id
    if not fields["metadata"]:
        del fields["metadata"]
    return compact(fields)


def node_metadata(text: str, key: str) -> Json:
    """Return `metadata[NODE_KEY]` of a validated A2A object, for a caller that needs `key`."""
    if f'"{key}"' not in text:  # most objects need no parsing
        return {}
    node_data = json.loads(text).get("metadata", {}).get(NODE_KEY)
    return node_data if isinstance(node_data, dict) else {}


def required_builtin(message: str) -> object:
    """Return the built-in agent to which a validated Message is restricted, or None."""
    return node_metadata(message, BUILTIN).get(BUILTIN)


def as_attended(message: str) -> str:
    """Mark a validated Message as sent by a user who is looking at the chat."""
    fields = json.loads(message)
    fields.setdefault("metadata", {}).setdefault(NODE_KEY, {})[ATTENDED] = True
    return compact(fields)


def is_attended(message: str) -> bool:
    """Return whether a validated Message has the mark of `as_attended`."""
    return node_metadata(message, ATTENDED).get(ATTENDED) is True


def in_context(message: str, context_id: str) -> str:
    """Replace the context ID in a validated Message."""
    return compact(json.loads(message) | {"contextId": context_id})


def client_history(message: str) -> list[str] | None:
    """Return the history embedded in a Message: None if there is none, or [] if it is invalid."""
    history = node_metadata(message, NODE_KEY).get("history")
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
    return compact(json.loads(without_node_metadata(message)) | ids)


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
