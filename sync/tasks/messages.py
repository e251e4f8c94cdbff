"""Task envelope bodies, and validation of the A2A JSON inside them.

    TASK     {1: agent, 2: message id, 3: [hop, ...], 4: A2A Message, JSON text, 5: scope}
    RECEIPT  {1: [[envelope id, disposition, reason], ...]}
    PROGRESS {1: A2A TaskStatusUpdateEvent, JSON text}   in reply to the task's id
    RESULT   {1: A2A Task, JSON text}                    in reply to the task's id
    CANCEL   {}                                          in reply to the task's id

Questions, replies and streamed text are in `dialogue.py`. Decoding raises only `MalformedTask`. See
docs/spec/tasks.md for examples.

The JSON follows the A2A 1.0 data model (specification/a2a.proto in a2aproject/A2A) as ProtoJSON,
with lowerCamelCase fields and enums by name. Duplicate keys, unknown fields, invalid numbers and
invalid Unicode are rejected. JSON is parsed once for validation, then forwarded unchanged.
"""

import base64
import binascii
import enum
import functools
import hashlib
import json
import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from itertools import groupby
from typing import Annotated, Any, ClassVar

from identity import strict_json
from identity.cbor import Length, Record
from identity.envelope import ENVELOPE_BYTES_MAX, ID_BYTES, Envelope
from identity.errors import Malformed
from identity.keys import Did
from identity.trust import Scope
from sync.errors import MalformedTask
from sync.tasks.states import TaskState

# The header, audience, times and signature need 250 bytes.
BODY_BYTES_MAX = ENVELOPE_BYTES_MAX - 512
AGENT = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,63}")
MESSAGE_ID_CHARACTERS_MAX = 128
TAG_CHARACTERS_MAX = 32
HOPS_MAX = 4
HOP_CHARACTERS_MAX = 160  # a 56-character DID, a slash, a 64-character name, and slack
RECEIPTS_MAX = 128  # receipts per envelope; the rest go in the next one
REASON_CHARACTERS_MAX = 300
PARTS_MAX = 64
NAME_CHARACTERS_MAX = 128  # maximum length of an ID
TITLE_CHARACTERS_MAX = 120  # the title is kept after the message is deleted
DEPTH_MAX = 32  # nesting depth of `data` and `metadata`
_TRACEPARENT = re.compile(
    r'(,"metadata":\{|,)"traceparent":"(00-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2})"\}\}\Z'
)
_TRACEPARENT_CHARACTERS = 86
INTERRUPTED_CALL = "an earlier attempt was interrupted during this call"  # from the gate
# The artifact ID used when an agent returns a plain Message.
MESSAGE_ARTIFACT = "message"
_ARTIFACT_NAME = "akshi.artifact"  # a metadata key that names a result part's artifact
_compact = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode
_AS_MESSAGE = '{"parts":'


class Disposition(enum.IntEnum):
    """How the receiver handled one envelope, as reported in a receipt. Values are on the wire."""

    ACCEPTED = 0  # stored; a result will follow
    DUPLICATE = 1  # stored before, not finished yet
    DONE = 2  # no further action: the result or cancel was received, or the task has finished
    BUSY = 3  # temporarily refused; retry later
    REFUSED = 4  # permanently refused, with a reason
    CONFLICT = 5  # the sender already used this message ID for another task
    EXPIRED = 6  # the envelope came too late
    UNKNOWN = 7  # the envelope is about a task that this node does not know


# Other releases match the next four strings, so they must not be reworded.
# The prefix of the reason when the sender may not send tasks to this agent.
REFUSED_RIGHT = "no right "
# Prefix of the reason if the clocks of the two nodes differ by more than the allowed skew.
CLOCK_AHEAD = "clock: "
# The PROGRESS text for a task that is paused until `task resume`.
HELD = "it was interrupted, and waits for a person"
# The PROGRESS text after `task resume`.
RESUMED = "it was resumed"


def clock_ahead(minutes: int) -> str:
    """Return the reason for deferring an envelope dated `minutes` in the future."""
    return f"{CLOCK_AHEAD}the sender's is {minutes} min ahead of the receiver's"


@dataclass(frozen=True, slots=True)
class Completed:
    """The outcome of a successful task.

    `parts` is the agent's result as a JSON array of A2A parts. It is wrapped as `{"parts":ARRAY}`
    if the agent returned an A2A Message instead of an artifact.
    """

    parts: str


@dataclass(frozen=True, slots=True)
class Failed:
    """The agent failed. `code` is machine-readable, and `why` is a human-readable reason."""

    code: str
    why: str


@dataclass(frozen=True, slots=True)
class NeverStarted:
    """The task never started, and never will."""

    code: str
    why: str


@dataclass(frozen=True, slots=True)
class Cancelled:
    """The task was stopped on request, and its uncommitted changes are discarded."""

    why: str = "cancelled"


Outcome = Completed | Failed | NeverStarted | Cancelled


# --- bodies ---------------------------------------------------------------------------------------


class TaskRecord(Record):
    """Base class for the bodies of task envelopes."""

    __slots__ = ()
    BYTES_MAX: ClassVar = ENVELOPE_BYTES_MAX
    MALFORMED: ClassVar = MalformedTask


@dataclass(frozen=True, slots=True)
class Placement(Record):
    """The pool (the set of nodes with a given tag) that a task was sent to.

    If `may_move`, a refusal makes the sender try another member.
    """

    tag: Annotated[str, Length(1, TAG_CHARACTERS_MAX)]
    may_move: bool


@dataclass(frozen=True, slots=True)
class TaskBody(TaskRecord):
    """The payload of the signed message that delivers a task to another node.

    Attributes:
        chain: The agents that delegated the work, oldest first. The last is on the sending node.
        message: An A2A Message as JSON.
        scope: The most permissions that the task may use, or None if the sender sets no limit.
        placement: The pool of nodes that the task was sent to, if any.
    """

    agent: Annotated[str, 1]
    message_id: Annotated[str, 2, Length(1, MESSAGE_ID_CHARACTERS_MAX)]
    chain: Annotated[tuple[str, ...], 3]
    message: Annotated[str, 4]
    scope: Annotated[Scope | None, 5] = None
    placement: Annotated[Placement | None, 6] = None

    def hash(self, data: bytes) -> bytes:
        """Hash the task's content for deduplication. `data` is this body in encoded form.

        The trace context and pool assignment are excluded, because they may differ on a retry.
        """
        message, traceparent = split_traceparent(self.message)
        if traceparent or self.placement is not None:
            data = replace(self, message=message, placement=None).encode()
        return hashlib.sha256(data).digest()

    def pool_task_id(self, author: bytes) -> bytes | None:
        """Return the ID of a task sent to a pool of nodes, or None if it was sent to a single node.

        The ID is the same whichever node in the pool receives the task.
        """
        if self.placement is None:
            return None
        named = b"akshi-mesh/pool" + author + self.hash(b"") + self.placement.tag.encode()
        return hashlib.sha256(named).digest()


@dataclass(frozen=True, slots=True)
class Receipt(Record):
    """The acknowledgment of one envelope."""

    id: Annotated[bytes, Length(ID_BYTES)]
    disposition: Disposition
    reason: Annotated[str, Length(0, REASON_CHARACTERS_MAX)] = ""


@dataclass(frozen=True, slots=True)
class ReceiptBody(TaskRecord):
    """The payload of a receipt envelope, which acknowledges other envelopes."""

    receipts: Annotated[tuple[Receipt, ...], 1, Length(1, RECEIPTS_MAX)]


@dataclass(frozen=True, slots=True)
class JsonBody(TaskRecord):
    """The JSON payload of an envelope that carries a task's progress update or result."""

    text: Annotated[str, 1]


CANCEL_BODY = b"\xa0"  # CBOR: the empty map


def load_task(data: bytes, author: bytes) -> TaskBody:
    """Decode and validate a task body from the authenticated key `author`."""
    body = TaskBody.decode(data)
    check_task(body, author)
    return body


def task_id_of(envelope: Envelope) -> bytes:
    """Return the ID of the task that `envelope` carries.

    This is the envelope's own ID, except for a well-formed task that was sent to a pool of nodes.
    """
    try:
        return TaskBody.decode(envelope.body).pool_task_id(envelope.author) or envelope.id
    except MalformedTask:
        return envelope.id


def check_task(body: TaskBody, author: bytes) -> None:
    """Raise MalformedTask if the task's agent name or delegation chain is invalid.

    A nonempty chain must end at `author`, the node that signed the task.
    """
    if not AGENT.fullmatch(body.agent):
        raise MalformedTask("the agent name is invalid")
    chain = body.chain
    is_whole = is_begun_by_node(body.chain)
    if len(chain) > HOPS_MAX + is_whole:
        raise MalformedTask(f"the delegation chain has more than {HOPS_MAX} hops")
    if is_whole and len(chain) < 2:
        raise MalformedTask("the delegation chain contains no agent")
    hops = [_node(chain[0]), *map(_hop, chain[1:])] if is_whole else [_hop(hop) for hop in chain]
    if hops and hops[-1] != author:
        raise MalformedTask("the last hop in the delegation chain is not the author of the task")


def is_begun_by_node(chain: Sequence[str]) -> bool:
    """Return whether a delegation chain starts with a bare node DID rather than an agent."""
    return bool(chain) and "/" not in chain[0]


def _node(did: str) -> bytes:
    try:
        return Did.parse(did).public_key
    except Malformed as failure:
        raise MalformedTask(
            f"a hop in the delegation chain has an invalid DID: {failure.why}"
        ) from failure


def _hop(hop: str) -> bytes:
    """Return the public key in one element of a delegation chain, such as `did:key:…/agent`."""
    if len(hop) > HOP_CHARACTERS_MAX:
        raise MalformedTask("a hop in the delegation chain is too long")
    did, slash, agent = hop.partition("/")
    if not slash or not AGENT.fullmatch(agent):
        raise MalformedTask("a hop in the delegation chain is not did:key:…/agent")
    return _node(did)


# --- reading A2A ----------------------------------------------------------------------------------

_MESSAGE = {
    *("messageId", "contextId", "taskId", "role", "parts", "metadata"),
    *("extensions", "referenceTaskIds"),
}
_CONTENT = {"text", "raw", "url", "data"}
_PART = _CONTENT | {"metadata", "filename", "mediaType"}
_STATUS = {"state", "message", "timestamp"}
_TASK = {"id", "contextId", "status", "artifacts", "history", "metadata"}
_ARTIFACT = {"artifactId", "name", "description", "parts", "metadata", "extensions"}
_UPDATE = {"taskId", "contextId", "status", "metadata"}
_STATES = {state.value: state for state in TaskState}
# Matches the start of a Task from `result_task`. Validated JSON has no duplicate keys, so a later
# field cannot override the state.
_STATE_FIRST = re.compile(
    r'\{"id":"[0-9a-f]*","contextId":"[^"\\]*","status":\{"state":"([A-Z_]+)"'
)


@dataclass(frozen=True, slots=True)
class A2AMessage:
    """A validated A2A Message's IDs, and a title taken from the start of its text."""

    message_id: str
    context_id: str | None
    title: str


def check_message(text: str) -> A2AMessage:
    """Validate the A2A Message that starts a task, and return its IDs and title."""
    message = _object(_load(text), _MESSAGE, "message")
    if "taskId" in message:
        raise MalformedTask(
            "a message with a taskId continues a task and cannot start one: send it as a reply"
        )
    if message.get("role") != "ROLE_USER":
        raise MalformedTask("the role of a task's message must be ROLE_USER")
    _check_message(message)
    parts = [part for part in message["parts"] if "text" in part]
    # A chat puts marked parts, such as a quote, before the sender's own words.
    unmarked = [part for part in parts if "akshi" not in part.get("metadata", ())]
    texts = (part["text"] for part in unmarked or parts)
    return A2AMessage(
        message["messageId"],
        message.get("contextId"),
        title=next(texts, "").lstrip()[:TITLE_CHARACTERS_MAX],
    )


def read_message(text: str) -> dict[str, Any]:
    """Check the A2A Message in `text`, and return its fields."""
    message = _object(_load(text), _MESSAGE, "message")
    _check_message(message)
    return message


def check_parts(text: str) -> None:
    """Raise MalformedTask unless `text` is valid JSON for the A2A parts of an agent's result."""
    _check_parts(_load(_artifact_of(text)[1]))


def _artifact_of(answer: str) -> tuple[str, str]:
    """Split an agent's result into its artifact ID and its JSON array of parts."""
    if answer.startswith(_AS_MESSAGE) and answer.endswith("}"):
        return MESSAGE_ARTIFACT, answer[len(_AS_MESSAGE) : -1]
    return "result", answer


def check_result(text: str, task_id: str) -> TaskState:
    """Check the A2A Task in `text` with the id `task_id`, and return its final state."""
    task = _object(_load(text), _TASK, "task")
    if task.get("id") != task_id:
        raise MalformedTask("mismatched task ID: the result is about another task")
    _name(task, "contextId", "task")
    state = _check_status(task.get("status"))
    if not state.is_final:
        raise MalformedTask(f"a result must have a final state, not {state}")
    for artifact in _array(task.get("artifacts", []), "artifacts"):
        _check_artifact(artifact)
    for message in _array(task.get("history", []), "history"):
        _check_message(_object(message, _MESSAGE, "message"))
    _check_struct(task, "metadata")
    return state


def check_update(text: str, task_id: str) -> TaskState:
    """Check the TaskStatusUpdateEvent in `text` about `task_id`, and return its state."""
    update = _object(_load(text), _UPDATE, "update")
    if update.get("taskId") != task_id:
        raise MalformedTask("mismatched task ID: the progress update is about another task")
    _required_name(update, "contextId", "update")
    _check_struct(update, "metadata")
    state = _check_status(update.get("status"))
    if state.is_final:
        raise MalformedTask(f"a progress update must not have the final state {state}")
    return state


def state_of(text: str) -> TaskState:
    """Return the state of an already validated A2A Task or status update."""
    found = _STATE_FIRST.match(text)  # avoids parsing up to 60 KB
    return _STATES[found[1] if found else json.loads(text)["status"]["state"]]


def status_text(text: str) -> str:
    """Return the status text of a validated A2A Task or status update, or an empty string."""
    message = json.loads(text)["status"].get("message")
    return "" if message is None else joined_text(message["parts"])


def artifact_parts(task: dict[str, Any] | None) -> list[dict[str, Any]]:
    """Return the parts of all artifacts of a validated A2A Task."""
    return [part for artifact in (task or {}).get("artifacts", ()) for part in artifact["parts"]]


def joined_text(parts: list[dict[str, Any]]) -> str:
    return "\n".join(part["text"] for part in parts if "text" in part)


def _load(text: str) -> Any:
    try:
        return strict_json.loads(text)
    except Malformed as failure:
        raise MalformedTask(str(failure)) from failure


def _object(value: Any, fields: set[str], what: str) -> dict[str, Any]:
    if type(value) is not dict:
        raise MalformedTask(f"the {what} is not an object")
    if not value.keys() <= fields:
        unknown = sorted(value.keys() - fields)[0]
        raise MalformedTask(f"the {what} has an unknown field {unknown[:40]!r}")
    return value


def _array(value: Any, what: str) -> list[Any]:
    if type(value) is not list:
        raise MalformedTask(f"{what} is not an array")
    return value


def _required_name(value: dict[str, Any], field: str, what: str) -> None:
    if field not in value:
        raise MalformedTask(f"the {what} has no {field}")
    _name(value, field, what)


def _name(value: dict[str, Any], field: str, what: str) -> None:
    """Raise MalformedTask if the optional ID `value[field]` is not a string of valid length."""
    if field not in value:
        return
    name = value[field]
    if type(name) is not str or not 0 < len(name) <= NAME_CHARACTERS_MAX:
        raise MalformedTask(f"the {what}'s {field} must be 1 to {NAME_CHARACTERS_MAX} characters")


def _check_message(message: dict[str, Any]) -> None:
    _required_name(message, "messageId", "message")
    _name(message, "contextId", "message")
    _name(message, "taskId", "message")
    if message.get("role") not in ("ROLE_USER", "ROLE_AGENT"):
        raise MalformedTask("the role is neither ROLE_USER nor ROLE_AGENT")
    _check_parts(message.get("parts"))
    _check_struct(message, "metadata")
    _check_texts(message, "extensions")
    _check_texts(message, "referenceTaskIds")


def _check_parts(parts: Any) -> None:
    if not 0 < len(_array(parts, "parts")) <= PARTS_MAX:
        raise MalformedTask(f"expected 1 to {PARTS_MAX} parts in a message or artifact")
    for part in parts:
        content = _object(part, _PART, "part").keys() & _CONTENT
        if len(content) != 1:
            raise MalformedTask("a part must have exactly one of text, raw, url, data")
        kind = content.pop()
        if kind == "data":
            _check_depth(part["data"], DEPTH_MAX)
        elif type(part[kind]) is not str:
            raise MalformedTask(f"a part's {kind} field is not a string")
        elif kind == "raw":
            _check_base64(part["raw"])
        for field in ("filename", "mediaType"):
            if type(part.get(field, "")) is not str:
                raise MalformedTask(f"a part's {field} field is not a string")
        _check_struct(part, "metadata")


def _check_base64(text: str) -> None:
    try:
        base64.b64decode(text, validate=True)
    except (binascii.Error, ValueError) as failure:
        raise MalformedTask("a part's raw field is not base64") from failure


def _check_artifact(value: Any) -> None:
    artifact = _object(value, _ARTIFACT, "artifact")
    _required_name(artifact, "artifactId", "artifact")
    _check_parts(artifact.get("parts"))
    for field in ("name", "description"):
        if type(artifact.get(field, "")) is not str:
            raise MalformedTask(f"an artifact's {field} field is not a string")
    _check_struct(artifact, "metadata")
    _check_texts(artifact, "extensions")


def _check_status(value: Any) -> TaskState:
    status = _object(value, _STATUS, "status")
    state = status.get("state")
    if type(state) is not str or state not in _STATES:
        raise MalformedTask("the status does not have a valid A2A 1.0 state")
    if "message" in status:
        _check_message(_object(status["message"], _MESSAGE, "message"))
    if type(status.get("timestamp", "")) is not str:
        raise MalformedTask("the timestamp is not a string")
    return _STATES[state]


def _check_struct(value: dict[str, Any], field: str) -> None:
    if field in value:
        if type(value[field]) is not dict:
            raise MalformedTask(f"{field} is not an object")
        _check_depth(value[field], DEPTH_MAX)


def _check_texts(value: dict[str, Any], field: str) -> None:
    if field in value and not all(type(text) is str for text in _array(value[field], field)):
        raise MalformedTask(f"{field} must contain only strings")


def _check_depth(value: Any, left: int) -> None:
    if type(value) in (dict, list):
        if not left:
            raise MalformedTask(f"the JSON is nested deeper than {DEPTH_MAX} levels")
        for item in value.values() if type(value) is dict else value:
            _check_depth(item, left - 1)


# --- writing A2A ----------------------------------------------------------------------------------


def user_message(
    parts: str, message_id: str, context_id: str | None = None, references: Sequence[str] = ()
) -> str:
    """Build the Message that starts a task. `parts` is a validated JSON array."""
    context = "" if context_id is None else f'"contextId":{json.dumps(context_id)},'
    context += f'"referenceTaskIds":{_compact(list(references))},' if references else ""
    return f'{{"messageId":{json.dumps(message_id)},{context}"role":"ROLE_USER","parts":{parts}}}'


def with_traceparent(message: str, traceparent: str) -> str:
    """Add a W3C `traceparent` to the metadata of a Message built by `user_message`."""
    if message.endswith("}}"):  # `metadata` is the message's last field
        return f'{message[:-2]},"traceparent":"{traceparent}"}}}}'
    return f'{message[:-1]},"metadata":{{"traceparent":"{traceparent}"}}}}'


def split_traceparent(message: str) -> tuple[str, str]:
    """Split a validated Message into (message without traceparent, traceparent or "").

    Only the exact suffix written by `with_traceparent` is recognized, which text inside a part
    cannot imitate.
    """
    found = _TRACEPARENT.search(message, max(0, len(message) - _TRACEPARENT_CHARACTERS))
    if found is None:
        return message, ""
    return message[: found.start()] + ("}}" if found[1] == "," else "}"), found[2]


def text_parts(text: str) -> str:
    """Return a JSON array with one text part."""
    return _compact([{"text": text}])


def result_task(
    task_id: str,
    context_id: str | None,
    outcome: Outcome,
    wall_ms: int,
    *,
    is_in_doubt: bool = False,
) -> str:
    """Return the A2A Task that reports `outcome`, and whether an action's outcome is unknown."""
    context = context_id or task_id
    head = f'{{"id":"{task_id}","contextId":{json.dumps(context)},"status":{{"state":'
    match outcome:
        case Completed(answer):
            return (
                f'{head}"{TaskState.COMPLETED}","timestamp":"{timestamp(wall_ms)}"}},'
                f'"artifacts":{_artifacts(answer)}}}'
            )
        case Cancelled(why):
            state = TaskState.CANCELED
            code = "cancelled"
        case Failed(code, why):
            state = TaskState.FAILED
        case NeverStarted(code, why):
            state = TaskState.REJECTED
    message = _agent_message(why, task_id, context)
    doubt = ""
    if is_in_doubt or INTERRUPTED_CALL in why:  # without the key, the sender relies on that text
        doubt = f',"inDoubt":{json.dumps(is_in_doubt)}'
    return (
        f'{head}"{state}","message":{message},"timestamp":"{timestamp(wall_ms)}"}},'
        f'"metadata":{{"code":{json.dumps(code)}{doubt}}}}}'
    )


def _artifacts(answer: str) -> str:
    """Return a result's artifacts as JSON, grouping consecutive parts by artifact name."""
    artifact_id, parts = _artifact_of(answer)
    if artifact_id == MESSAGE_ARTIFACT or f'"{_ARTIFACT_NAME}"' not in parts:
        return f'[{{"artifactId":"{artifact_id}","parts":{parts}}}]'
    found = [
        {"artifactId": f"{artifact_id}-{number}" if number > 1 else artifact_id}
        | ({"name": name} if name else {})
        | {"parts": list(run)}
        for number, (name, run) in enumerate(groupby(json.loads(parts), key=_taken_name), start=1)
    ]
    return _compact(found)


def _taken_name(part: dict[str, Any]) -> str:
    """Remove the artifact name from a part's metadata and return it, or an empty string."""
    if type(part.get("metadata", {}).get(_ARTIFACT_NAME)) is not str:
        return ""
    name: str = part["metadata"].pop(_ARTIFACT_NAME)
    if not part["metadata"]:
        del part["metadata"]
    return name


def readdressed(result: str, task_id: str) -> str:
    """Return the A2A Task JSON `result`, built by `result_task`, with its ID set to `task_id`."""
    head = '{"id":"'
    return f"{head}{task_id}{result[len(head) + len(task_id) :]}"


def status_update(
    task_id: str,
    context_id: str | None,
    text: str,
    wall_ms: int,
    state: TaskState = TaskState.WORKING,
) -> str:
    """Return the TaskStatusUpdateEvent of an unfinished task with the message `text`."""
    context = context_id or task_id
    message = _agent_message(text, task_id, context)
    return (
        f'{{"taskId":"{task_id}","contextId":{json.dumps(context)},"status":'
        f'{{"state":"{state}","message":{message},"timestamp":"{timestamp(wall_ms)}"}}}}'
    )


def _agent_message(text: str, task_id: str, context_id: str) -> str:
    fields = {
        "messageId": f"{task_id}-status",
        "contextId": context_id,
        "taskId": task_id,
        "role": "ROLE_AGENT",
        "parts": [{"text": text}],
    }
    return json.dumps(fields, separators=(",", ":"))


def timestamp(wall_ms: int) -> str:
    """Return the time as ProtoJSON writes it: RFC 3339 in UTC, with milliseconds."""
    seconds, ms = divmod(wall_ms, 1000)
    return f"{_to_the_second(seconds)}.{ms:03d}Z"


@functools.lru_cache(maxsize=4)  # many results fall within the same second
def _to_the_second(seconds: int) -> str:
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%S}"
