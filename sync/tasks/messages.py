"""The bodies of envelopes about tasks, and the A2A JSON inside.

    TASK     {1: agent, 2: message id, 3: [hop, ...], 4: A2A Message, JSON text, 5: scope}
    RECEIPT  {1: [[envelope id, disposition, reason], ...]}
    PROGRESS {1: A2A TaskStatusUpdateEvent, JSON text}   in reply to the task's id
    RESULT   {1: A2A Task, JSON text}                    in reply to the task's id
    CANCEL   {}                                          in reply to the task's id

`dialogue.py` has the bodies of questions, replies and pieces.
Spec, with examples: docs/spec/tasks.md. Any bytes give a value or `MalformedTask`.

Names and states of the JSON are those of the A2A 1.0 data model (specification/a2a.proto of
a2aproject/A2A, in its ProtoJSON form: lowerCamelCase, enums by name). A duplicate key, an unknown
field, a number that is not JSON or text that is not Unicode is refused. A text is parsed once for
the check and passed on unchanged.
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
HOP_CHARACTERS_MAX = 160  # a DID of 56, a slash, a name of 64, and some reserve
RECEIPTS_MAX = 128  # in one envelope; more go into the next
REASON_CHARACTERS_MAX = 300
PARTS_MAX = 64
NAME_CHARACTERS_MAX = 128  # of ids
TITLE_CHARACTERS_MAX = 120  # stored as long as the task; its message is not
DEPTH_MAX = 32  # arrays and objects within `data` and `metadata`
_TRACEPARENT = re.compile(
    r'(,"metadata":\{|,)"traceparent":"(00-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2})"\}\}\Z'
)
_TRACEPARENT_CHARACTERS = 86
# The id of the only artifact of a task whose agent has answered with a plain Message.
MESSAGE_ARTIFACT = "message"
_ARTIFACT_NAME = "akshi.artifact"  # in the metadata of a part of an answer
_compact = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode
_AS_MESSAGE = '{"parts":'


class Disposition(enum.IntEnum):
    """The answer to one envelope in a receipt. The numbers are on the wire."""

    ACCEPTED = 0  # stored; a result will follow
    DUPLICATE = 1  # stored before, not finished yet
    DONE = 2  # no further action: the result or cancel was received, or the task has finished
    BUSY = 3  # not now; send it again later
    REFUSED = 4  # never; the reason tells why
    CONFLICT = 5  # another task of the sender has this message id
    EXPIRED = 6  # the envelope came too late
    UNKNOWN = 7  # the envelope is about a task that this node does not know


# Prefix of the reason if the sender has no right to send tasks to this agent.
REFUSED_RIGHT = "no right "
# Prefix of the reason if the clocks of the two nodes differ by more than the allowed skew.
CLOCK_AHEAD = "clock: "
# The text of the PROGRESS about a task that waits for `task resume`.
HELD = "it was interrupted, and waits for a person"


def clock_ahead(minutes: int) -> str:
    """Return the reason to refuse an envelope that is dated so far in the future."""
    return f"{CLOCK_AHEAD}the sender's is {minutes} min ahead of the receiver's"


@dataclass(frozen=True, slots=True)
class Completed:
    """The agent answered with a JSON array of A2A parts; as a Message: `{"parts":ARRAY}`."""

    parts: str


@dataclass(frozen=True, slots=True)
class Failed:
    """The agent failed. `code` is for programs, `why` is a sentence for people."""

    code: str
    why: str


@dataclass(frozen=True, slots=True)
class Rejected:
    """The task never started, and never will."""

    code: str
    why: str


@dataclass(frozen=True, slots=True)
class Cancelled:
    """The task was stopped on request; its staged changes are dropped."""

    why: str = "cancelled"


Outcome = Completed | Failed | Rejected | Cancelled


# --- bodies ---------------------------------------------------------------------------------------


class TaskRecord(Record):
    """The base of all bodies of envelopes about tasks."""

    __slots__ = ()
    BYTES_MAX: ClassVar = ENVELOPE_BYTES_MAX
    MALFORMED: ClassVar = MalformedTask


@dataclass(frozen=True, slots=True)
class Placement(Record):
    """The pool of a task. If it `may_move`, a member that refuses it sends it on to another."""

    tag: Annotated[str, Length(1, TAG_CHARACTERS_MAX)]
    may_move: bool


@dataclass(frozen=True, slots=True)
class TaskBody(TaskRecord):
    """The body of a TASK.

    Attributes:
        chain: the agents that passed the work on, oldest first; the last belongs to the author.
        message: an A2A Message, as JSON.
        scope: the most that the task may use; None for the author's own work.
        placement: None unless the task was sent to a pool.
    """

    agent: Annotated[str, 1]
    message_id: Annotated[str, 2, Length(1, MESSAGE_ID_CHARACTERS_MAX)]
    chain: Annotated[tuple[str, ...], 3]
    message: Annotated[str, 4]
    scope: Annotated[Scope | None, 5] = None
    placement: Annotated[Placement | None, 6] = None

    def hash(self, data: bytes) -> bytes:
        """Return the hash of what the task says; `data` is the encoded body.

        The trace does not count: a client that repeats a message may do so in another trace.
        """
        message, traceparent = split_traceparent(self.message)
        if traceparent or self.placement is not None:
            data = replace(self, message=message, placement=None).encode()
        return hashlib.sha256(data).digest()

    def pool_task_id(self, author: bytes) -> bytes | None:
        """Return the id of a task for a pool: it is the same in the envelope for each member."""
        if self.placement is None:
            return None
        named = b"akshi-mesh/pool" + author + self.hash(b"") + self.placement.tag.encode()
        return hashlib.sha256(named).digest()


@dataclass(frozen=True, slots=True)
class Receipt(Record):
    """One line of a receipt."""

    id: Annotated[bytes, Length(ID_BYTES)]
    disposition: Disposition
    reason: Annotated[str, Length(0, REASON_CHARACTERS_MAX)] = ""


@dataclass(frozen=True, slots=True)
class ReceiptBody(TaskRecord):
    """The body of a RECEIPT."""

    receipts: Annotated[tuple[Receipt, ...], 1, Length(1, RECEIPTS_MAX)]


@dataclass(frozen=True, slots=True)
class JsonBody(TaskRecord):
    """The body of a PROGRESS or a RESULT."""

    text: Annotated[str, 1]


CANCEL_BODY = b"\xa0"  # CBOR: the empty map


def load_task(data: bytes, author: bytes) -> TaskBody:
    """Return the task in `data`. The last hop must name `author`, the proven key."""
    body = TaskBody.decode(data)
    check_task(body, author)
    return body


def task_id_of(envelope: Envelope) -> bytes:
    """Return the id of the task in a TASK; for a malformed one, that of the envelope."""
    try:
        return TaskBody.decode(envelope.body).pool_task_id(envelope.author) or envelope.id
    except MalformedTask:
        return envelope.id


def check_task(body: TaskBody, author: bytes) -> None:
    """Refuse `body` unless its agent is a name, and its chain is one that ends at `author`."""
    if not AGENT.fullmatch(body.agent):
        raise MalformedTask("the agent is not a name")
    chain = body.chain
    is_whole = is_begun_by_node(body.chain)
    if len(chain) > HOPS_MAX + is_whole:
        raise MalformedTask(f"the chain has more than {HOPS_MAX} hops")
    if is_whole and len(chain) < 2:
        raise MalformedTask("a chain of no agent")
    hops = [_node(chain[0]), *map(_hop, chain[1:])] if is_whole else [_hop(hop) for hop in chain]
    if hops and hops[-1] != author:
        raise MalformedTask("the last hop is not the author's")


def is_begun_by_node(chain: Sequence[str]) -> bool:
    """Return whether the first hop is a node without an agent."""
    return bool(chain) and "/" not in chain[0]


def _node(did: str) -> bytes:
    try:
        return Did.parse(did).public_key
    except Malformed as failure:
        raise MalformedTask(f"a hop holds no did: {failure.why}") from failure


def _hop(hop: str) -> bytes:
    """Return the public key in a hop such as `did:key:…/agent`."""
    if len(hop) > HOP_CHARACTERS_MAX:
        raise MalformedTask("a hop is not a short text")
    did, slash, agent = hop.partition("/")
    if not slash or not AGENT.fullmatch(agent):
        raise MalformedTask("a hop is not did:key:…/agent")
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
# The start of a Task as `result_task` writes it. A checked text has no key twice.
_STATE_FIRST = re.compile(
    r'\{"id":"[0-9a-f]*","contextId":"[^"\\]*","status":\{"state":"([A-Z_]+)"'
)


@dataclass(frozen=True, slots=True)
class A2AMessage:
    """The ids in a checked A2A Message, and the start of its text as a title."""

    message_id: str
    context_id: str | None
    title: str


def check_message(text: str) -> A2AMessage:
    """Check the A2A Message in `text`, which begins a task, and return its ids and title."""
    message = _object(_load(text), _MESSAGE, "message")
    if "taskId" in message:
        raise MalformedTask("the message continues a task: send it as a reply")
    if message.get("role") != "ROLE_USER":
        raise MalformedTask("the role of a task's message is ROLE_USER")
    _check_message(message)
    texts = (part["text"] for part in message["parts"] if "text" in part)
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
    """Refuse `text` unless it is the answer of an agent, as `Completed` has it."""
    _check_parts(_load(_artifact_of(text)[1]))


def _artifact_of(answer: str) -> tuple[str, str]:
    """Return the id and the parts of the artifact with an agent's answer."""
    if answer.startswith(_AS_MESSAGE) and answer.endswith("}"):
        return MESSAGE_ARTIFACT, answer[len(_AS_MESSAGE) : -1]
    return "result", answer


def check_result(text: str, task_id: str) -> TaskState:
    """Check the A2A Task in `text` with the id `task_id`, and return its final state."""
    task = _object(_load(text), _TASK, "task")
    if task.get("id") != task_id:
        raise MalformedTask("the result is about another task")
    _name(task, "contextId", "task")
    state = _check_status(task.get("status"))
    if not state.is_final:
        raise MalformedTask(f"a result does not say {state}")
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
        raise MalformedTask("the progress is of another task")
    _required_name(update, "contextId", "update")
    _check_struct(update, "metadata")
    state = _check_status(update.get("status"))
    if state.is_final:
        raise MalformedTask(f"progress does not say {state}")
    return state


def state_of(text: str) -> TaskState:
    """Return the state in a checked Task or update."""
    found = _STATE_FIRST.match(text)  # a result may have 60 KB
    return _STATES[found[1] if found else json.loads(text)["status"]["state"]]


def status_text(text: str) -> str:
    """Return the plain text in the status of a checked Task or update, or an empty string."""
    message = json.loads(text)["status"].get("message")
    if message is None:
        return ""
    return "\n".join(part["text"] for part in message["parts"] if "text" in part)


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
    """Refuse an id that is present but empty or too long."""
    if field not in value:
        return
    name = value[field]
    if type(name) is not str or not 0 < len(name) <= NAME_CHARACTERS_MAX:
        raise MalformedTask(f"{field} of the {what} is not 1 to {NAME_CHARACTERS_MAX} characters")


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
        raise MalformedTask(f"there are not 1 to {PARTS_MAX} parts")
    for part in parts:
        content = _object(part, _PART, "part").keys() & _CONTENT
        if len(content) != 1:
            raise MalformedTask("a part has not exactly one of text, raw, url, data")
        kind = content.pop()
        if kind == "data":
            _check_depth(part["data"], DEPTH_MAX)
        elif type(part[kind]) is not str:
            raise MalformedTask(f"{kind} of a part is not text")
        elif kind == "raw":
            _check_base64(part["raw"])
        for field in ("filename", "mediaType"):
            if type(part.get(field, "")) is not str:
                raise MalformedTask(f"{field} of a part is not text")
        _check_struct(part, "metadata")


def _check_base64(text: str) -> None:
    try:
        base64.b64decode(text, validate=True)
    except (binascii.Error, ValueError) as failure:
        raise MalformedTask("raw of a part is not base64") from failure


def _check_artifact(value: Any) -> None:
    artifact = _object(value, _ARTIFACT, "artifact")
    _required_name(artifact, "artifactId", "artifact")
    _check_parts(artifact.get("parts"))
    for field in ("name", "description"):
        if type(artifact.get(field, "")) is not str:
            raise MalformedTask(f"{field} of the artifact is not text")
    _check_struct(artifact, "metadata")
    _check_texts(artifact, "extensions")


def _check_status(value: Any) -> TaskState:
    status = _object(value, _STATUS, "status")
    state = status.get("state")
    if type(state) is not str or state not in _STATES:
        raise MalformedTask("the status has no state of a2a 1.0")
    if "message" in status:
        _check_message(_object(status["message"], _MESSAGE, "message"))
    if type(status.get("timestamp", "")) is not str:
        raise MalformedTask("the timestamp is not text")
    return _STATES[state]


def _check_struct(value: dict[str, Any], field: str) -> None:
    if field in value:
        if type(value[field]) is not dict:
            raise MalformedTask(f"{field} is not an object")
        _check_depth(value[field], DEPTH_MAX)


def _check_texts(value: dict[str, Any], field: str) -> None:
    if field in value and not all(type(text) is str for text in _array(value[field], field)):
        raise MalformedTask(f"{field} holds something else than text")


def _check_depth(value: Any, left: int) -> None:
    if type(value) in (dict, list):
        if not left:
            raise MalformedTask(f"json deeper than {DEPTH_MAX}")
        for item in value.values() if type(value) is dict else value:
            _check_depth(item, left - 1)


# --- writing A2A ----------------------------------------------------------------------------------


def user_message(
    parts: str, message_id: str, context_id: str | None = None, references: Sequence[str] = ()
) -> str:
    """Return the Message that begins a task; `parts` is a checked JSON array."""
    context = "" if context_id is None else f'"contextId":{json.dumps(context_id)},'
    context += f'"referenceTaskIds":{_compact(list(references))},' if references else ""
    return f'{{"messageId":{json.dumps(message_id)},{context}"role":"ROLE_USER","parts":{parts}}}'


def with_traceparent(message: str, traceparent: str) -> str:
    """Return a Message of `user_message` with a `traceparent` of W3C Trace Context."""
    if message.endswith("}}"):  # its metadata is its last field
        return f'{message[:-2]},"traceparent":"{traceparent}"}}}}'
    return f'{message[:-1]},"metadata":{{"traceparent":"{traceparent}"}}}}'


def split_traceparent(message: str) -> tuple[str, str]:
    """Return a checked Message without its `traceparent`, and that; it is empty if there is none.

    Only the end that `with_traceparent` writes counts. No text in a part can look like it.
    """
    found = _TRACEPARENT.search(message, max(0, len(message) - _TRACEPARENT_CHARACTERS))
    if found is None:
        return message, ""
    return message[: found.start()] + ("}}" if found[1] == "," else "}"), found[2]


def text_parts(text: str) -> str:
    """Return a JSON array with one text part."""
    return json.dumps([{"text": text}], ensure_ascii=False, separators=(",", ":"))


def result_task(task_id: str, context_id: str | None, outcome: Outcome, wall_ms: int) -> str:
    """Return the A2A Task that reports `outcome`."""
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
        case Rejected(code, why):
            state = TaskState.REJECTED
    words = _agent_message(why, task_id, context)
    return (
        f'{head}"{state}","message":{words},"timestamp":"{timestamp(wall_ms)}"}},'
        f'"metadata":{{"code":{json.dumps(code)}}}}}'
    )


def _artifacts(answer: str) -> str:
    """Return the artifacts of an answer: one, or one for each run of parts with the same name."""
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
    """Remove the name of its artifact from a part, and return it."""
    if type(part.get("metadata", {}).get(_ARTIFACT_NAME)) is not str:
        return ""
    name: str = part["metadata"].pop(_ARTIFACT_NAME)
    if not part["metadata"]:
        del part["metadata"]
    return name


def readdressed(result: str, task_id: str) -> str:
    """Return a Task that `result_task` wrote, with another id."""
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
    words = _agent_message(text, task_id, context)
    return (
        f'{{"taskId":"{task_id}","contextId":{json.dumps(context)},"status":'
        f'{{"state":"{state}","message":{words},"timestamp":"{timestamp(wall_ms)}"}}}}'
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


@functools.lru_cache(maxsize=4)  # a thousand results may share a second
def _to_the_second(seconds: int) -> str:
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%S}"
