"""The argument and result types of `akshi`, which also work without a host."""

import binascii
import json
from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING, Any

Json = dict[str, Any]
Parts = list[Json]  # A2A 1.0 parts, such as [{"text": "hello"}]
Value = None | bool | int | float | str | bytes  # a value in a database
IMAGE_TYPES = ("image/png", "image/jpeg", "image/gif", "image/webp")  # accepted in prompts
BAD_INPUT_PREFIX = "akshi:invalid-input: "  # starts an error that is the sender's mistake
REJECTED_PREFIX = "akshi:rejected: "  # starts an error that is the agent's answer


class Fault(Exception):
    """A host call was refused or failed.

    Attributes:
        code: A machine-readable code, such as "not-allowed". See docs/spec/agent-abi.md.
        why: A human-readable explanation. After a denial, it has the approver's note, which
            `str` leaves out, so that the note does not reach the task's sender by accident.
    """

    def __init__(self, code: str, why: str) -> None:
        super().__init__(code if code == "approval-denied" else f"{code}: {why}")
        self.code = code
        self.why = why

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.code, self.why), vars(self)


class Cancelled(BaseException):
    """The task was cancelled or has expired. Undo its work in `finally` or `except`.

    From then on, each wait, step and request raises this, except inside `finally`, `except` and
    `__exit__`. A question, a decision or a long sleep raises even there, until it has been raised
    once. `except Exception` does not catch it, and a task that catches it still ends as cancelled.

    The sender hears of the cancellation after the cleanup. A cleanup may make 100 such calls, has
    one time limit, and cannot ask the sender. If it fails or is cut off, the outcome is unknown.
    The task's journal entries and changes to `akshi.database` are dropped. In tier 2, put another
    library's requests and SQL into a step.
    """

    def __str__(self) -> str:
        return "the task is being cancelled"


class GiveUp(Exception):
    """Raise this to fail the task. The sender receives the exception's message."""


class BadInput(GiveUp):
    """Raise this to fail the task as `invalid-input`, which is not the agent's failure."""


class Rejected(GiveUp):
    """Raise this to say no, as to an order that is out of stock. The sender receives the message.

    The task fails with the code `rejected`. It is an answer, so no batch sends the task again.
    """


class NotApproved(Rejected):
    """`akshi.approval` got no approval. Unless you catch this, the sender receives its message.

    Attributes:
        note: The note of the person who denied the request, or an empty string. The message
            leaves it out.
        is_expired: Whether nobody answered in time.
    """

    def __init__(self, message: str, note: str = "", *, is_expired: bool = False) -> None:
        super().__init__(message)
        self.note = note
        self.is_expired = is_expired


@dataclass(frozen=True)
class Approval:
    """A person's approval; see `akshi.approval`.

    Attributes:
        by: The DIDs of the operators who approved.
        note: The note of the last of them, or an empty string.
    """

    by: tuple[str, ...]
    note: str


class StepFailed(Exception):
    """A step raised an exception, or its result could not be stored. It does not run again.

    Attributes:
        step: The name of the step's function.
        kind: The name of the exception's class.
        text: The exception's message.
    """

    def __init__(self, step: str, kind: str, text: str) -> None:
        super().__init__(step, kind, text)
        self.step = step
        self.kind = kind
        self.text = text

    def __str__(self) -> str:
        return f"{self.step} raised {self.kind}: {self.text}"


def _data_in(parts: Parts) -> Any:
    for part in parts:
        if "data" in part:
            return part["data"]
    from akshi_schema.convert import Mismatch, data_in

    try:
        return data_in(parts)
    except Mismatch:
        return None


class _WithParts:
    parts: Parts

    @cached_property
    def data(self) -> Any:
        """The first data part's value, or else the text parsed as JSON, or else None."""
        return _data_in(self.parts)

    @property
    def text(self) -> str:
        """The text parts, joined with newlines."""
        return joined(self.parts)

    @property
    def files(self) -> Parts:
        """The attached files, as parts to pass to `akshi.files.read` or `akshi.files.text`."""
        return [part for part in self.parts if is_file(part) and not is_earlier(part)]


def is_file(part: Json) -> bool:
    """Return whether a part is a file, either inline or stored as a blob."""
    return "raw" in part or str(part.get("url", "")).startswith("akshi-blob:")


def is_earlier(part: Json) -> bool:
    """Return whether a chat client re-sent this file from an earlier message."""
    return part.get("metadata") == {"akshi": {"earlier": True}}


@dataclass(frozen=True, init=False)
class Message(_WithParts):
    """A message in a conversation, such as a reply to a question or an earlier turn.

    Return `Message("hello")` from `answer` to respond with a plain A2A Message.

    Attributes:
        parts: The content, as A2A parts. The constructor also accepts a string.
        role: "user" or "agent".
        message_id: The A2A message ID.
        metadata: The A2A message metadata.
    """

    parts: Parts
    role: str
    message_id: str
    metadata: Json

    def __init__(
        self,
        parts: str | Parts,
        role: str = "agent",
        message_id: str = "",
        metadata: Json | None = None,
    ) -> None:
        parts = [{"text": parts}] if isinstance(parts, str) else parts
        vars(self).update(parts=parts, role=role, message_id=message_id, metadata=metadata or {})

    @classmethod
    def read(cls, message: Json) -> Message:
        """Create an instance from an A2A Message in JSON form."""
        role = "agent" if message.get("role") == "ROLE_AGENT" else "user"
        return cls(message["parts"], role, message.get("messageId", ""), message.get("metadata"))


@dataclass(frozen=True)
class Task(_WithParts):
    """The task that is passed to an agent's `answer` function.

    Attributes:
        id: The task's ID.
        sender: The immediate sender, which may be an agent that forwards tasks for many callers.
        parts: The message's content, as A2A parts. See also `text`, `data` and `files`.
        principal: Identifies the caller. Key any per-caller state on this, not on `sender`.
        context_id: Tasks from one principal with the same context ID form a conversation.
        message_id: The A2A message ID.
        metadata: The A2A message metadata.
        reference_task_ids: The IDs of other tasks that the message refers to.
    """

    id: str
    sender: str
    parts: Parts
    principal: str = ""
    context_id: str = ""
    message_id: str = ""
    metadata: Json = field(default_factory=dict)
    reference_task_ids: tuple[str, ...] = ()

    @classmethod
    def parse(cls, text: str) -> Task:
        """Parse the JSON task that the node passes to an agent."""
        task = json.loads(text)
        principal = task.get("principal", task["from"])
        message = Message.read(task["message"])
        context_id = task["message"].get("contextId", task["id"])
        references = tuple(task["message"].get("referenceTaskIds", ()))
        about = (context_id, message.message_id, message.metadata, references)
        return cls(task["id"], task["from"], message.parts, principal, *about)

    @cached_property
    def history(self) -> list[Message]:
        """The earlier messages in this task's conversation, oldest first."""
        return list(_current().history())

    @cached_property
    def entries(self) -> list[Entry]:
        """The journal entries to handle, if a schedule with `--entries` started this task."""
        name = self.metadata.get("entries_of")
        return list(_current()._entries(name)) if name else []

    @cached_property
    def erasures(self) -> list[str]:
        """The places of erased entries, if a schedule with `--erasures` started this task."""
        name = self.metadata.get("erasures_of")
        return list(_current()._erasures(name)) if name else []

    def ask(self, question: str | Parts, *, timeout: float | None = None) -> Message:
        """Ask the sender a question, and return the reply. The task can wait for days.

        Raises:
            TimeoutError: There was no reply within `timeout` seconds. The question is withdrawn.
        """
        reply: Message = _current().ask(question, timeout=timeout)
        return reply

    async def ask_async(
        self,
        question: str | Parts,
        *,
        timeout: float | None = None,  # noqa: ASYNC109 - as `ask`; the node keeps the time
    ) -> Message:
        """Like `ask`, but lets other coroutines run while waiting for the reply."""
        reply: Message = await _current().ask_async(question, timeout=timeout)
        return reply

    def write(self, text: str) -> None:
        """Stream `text` to the sender as a preview. The result is still what `answer` returns."""
        _current().write(text)


def _current() -> Any:
    """Return `akshi.task`, imported lazily so that this module works without a host."""
    import akshi

    return akshi.task


@dataclass(frozen=True)
class Section:
    """Part of a document: a page, the text under one heading, or some table rows.

    Attributes:
        text: The content. In a table, each line is a row, with " | " between cells.
        page: The page number, starting at 1. It is 0 if the document has no pages.
        heading: The full heading path, such as "Insurance > House".
        header: The header row, if the section is part of a table.
    """

    text: str
    page: int = 0
    heading: str = ""
    header: str = ""


@dataclass(frozen=True)
class Note:
    """A warning that part of a document was skipped or may be inaccurate.

    Attributes:
        why: The problem.
        remedy: A suggested fix.
        page: The first affected page, or 0 if the note applies to the whole file.
        last_page: The last affected page.
    """

    why: str
    remedy: str
    page: int = 0
    last_page: int = 0

    def __str__(self) -> str:
        prefix = ""
        if self.last_page > self.page:
            prefix = f"pages {self.page} to {self.last_page}: "
        elif self.page:
            prefix = f"page {self.page}: "
        return f"{prefix}{self.why}; {self.remedy}"


@dataclass(frozen=True)
class Document:
    """Text extracted by `akshi.files.text`. A long file is returned in several batches.

    Attributes:
        sections: The extracted content.
        notes: Warnings about content that was skipped or may be inaccurate.
        next: The `after` cursor for the next batch, or None at the end.
        kind: The detected file type. See docs/spec/reader.md.
        pages: The total number of pages, for a PDF.
    """

    sections: list[Section]
    notes: list[Note]
    next: str | None
    kind: str
    pages: int = 0

    @classmethod
    def read(cls, answer: Json) -> Document:
        """Create an instance from the document reader's JSON result."""
        sections = [Section(**section) for section in answer["sections"]]
        notes = [Note(**note) for note in answer["notes"]]
        return cls(sections, notes, answer["next"], answer["kind"], answer["pages"])

    @property
    def text(self) -> str:
        """All sections as one string, with page markers, headings and table headers."""
        lines = []
        before = Section("")
        for section in self.sections:
            marks = []
            if section.page not in (0, before.page):
                marks.append(f"[page {section.page}]")
            if section.heading not in ("", before.heading):
                marks.append(f"# {section.heading}")
            is_same_table = (section.heading, section.header) == (before.heading, before.header)
            if section.header and not is_same_table:
                marks.append(section.header)
            lines.append("\n".join([*marks, section.text]))
            before = section
        return "\n\n".join(lines)


@dataclass(frozen=True)
class ToolCall:
    """A tool call requested by a model.

    Attributes:
        id: The ID to use as `tool_call_id` in the result message.
        name: The tool's name.
        arguments: The parsed arguments, or the raw string if they are not a JSON object.
        extra: Opaque provider state, which must be sent back with the call.
    """

    id: str
    name: str
    arguments: Json | str
    extra: Json | None = None

    @classmethod
    def read(cls, call: Json) -> ToolCall:
        """Create an instance from a tool call in a model's JSON response."""
        try:
            arguments = json.loads(call["arguments"])
        except ValueError, RecursionError:
            arguments = None
        if not isinstance(arguments, dict):
            arguments = call["arguments"]
        return cls(call["id"], call["name"], arguments, call.get("extra_content"))

    @property
    def request(self) -> Json:
        """The call in the format for an assistant message in the next prompt."""
        arguments = self.arguments
        if isinstance(arguments, str):  # providers accept only objects
            arguments = {"not_json": arguments[:1_000]}
        call = {"id": self.id, "name": self.name, "arguments": arguments}
        return call if self.extra is None else {**call, "extra_content": self.extra}


@dataclass(frozen=True)
class Reply:
    """A model's reply to a prompt.

    Attributes:
        text: The generated text.
        model: The name of the route that handled the prompt.
        finish: Why generation stopped, such as "stop" or "length".
        tokens_in: The number of input tokens, or None if unknown.
        tokens_out: The number of output tokens, or None if unknown.
        cost: The cost, such as "0.0002USD", or None if the call was free.
        tool_calls: The tool calls that the model requested.
        reasoning: Reasoning text that `message` sends back to the provider.
        extra: Opaque state that `message` sends back to the provider.
        refusal: The model's explanation, if it declined to answer.
        context_nearly_full: The prompt only fitted the model after the node had lowered the limit
            on output tokens.
    """

    text: str
    model: str
    finish: str
    tokens_in: int | None
    tokens_out: int | None
    cost: str | None
    tool_calls: list[ToolCall] = field(default_factory=list)
    reasoning: str | None = None
    extra: Json | None = None
    refusal: str | None = None
    context_nearly_full: bool = field(default=False, repr=False)

    @property
    def message(self) -> Json:
        """The reply as a message for the next prompt. Follow it with one result per tool call."""
        message: Json = {"role": "assistant", "content": self.text or self.refusal or ""}
        if self.tool_calls:
            message["tool_calls"] = [call.request for call in self.tool_calls]
        state = {"reasoning_content": self.reasoning, "extra_content": self.extra}
        return message | {key: value for key, value in state.items() if value}


@dataclass(frozen=True)
class Entry:
    """A journal entry.

    `author`, `at_ms` and `place` are None until the entry is committed. `score` is the relevance of
    a search result. `record` is the ID of the record that the entry changed, if any. Each of
    `files` has a `name`, `media_type`, `size_bytes` and `sha256`. `is_in_future` is true if
    `at_ms` is over five minutes ahead of the node's clock.
    """

    id: str
    tag: str
    text: str
    originator: str
    author: str | None
    at_ms: int | None
    score: float | None
    place: str | None = field(default=None, compare=False, repr=False)
    record: str | None = field(default=None, compare=False, repr=False)
    files: tuple[Json, ...] = field(default=(), compare=False, repr=False)
    # Without an annotation, this is not a field. Programs unpack `astuple(entry)`.
    is_in_future = False

    @classmethod
    def read(cls, entry: Json) -> Entry:
        """Create an instance from a journal entry in JSON form."""
        given: list[Any] = list(map(entry.get, ("author", "at_ms", "score", "place", "record")))
        given.append(tuple(entry.get("files", ())))
        found = cls(entry["id"], entry["tag"], entry["text"], entry.get("originator", ""), *given)
        if entry.get("is_in_future"):
            object.__setattr__(found, "is_in_future", True)
        return found


@dataclass(frozen=True)
class Rows:
    """The result of an SQL statement. `changes` and `last_row_id` are 0 for a query."""

    columns: list[str]
    rows: list[list[Any]]  # each is a `Value`, but only the caller knows which kind
    changes: int = 0
    last_row_id: int = 0


@dataclass(frozen=True)
class Response:
    """An HTTP response.

    Attributes:
        status: The status code.
        headers: The headers, with lowercase names.
        body: The body.
        url: The final URL, after any redirects.
        payment_required: For an HTTP 402 that the node can pay, the fields for a `Charge`.
        payment_offers: All available ways to pay, each with a `network` and a `charge`.
    """

    status: int
    headers: dict[str, str]
    body: bytes
    url: str
    payment_required: Json | None
    payment_offers: tuple[Json, ...] = ()

    @property
    def text(self) -> str:
        """The body decoded as UTF-8, with invalid bytes replaced."""
        return self.body.decode(errors="replace")

    def json(self) -> Any:
        """Parse the body as JSON."""
        return json.loads(self.body)


@dataclass(frozen=True)
class Ended:
    """A delegated task that has finished or is asking a question; see `akshi.a2a.wait`.

    Attributes:
        id: The task's ID.
        state: The A2A state, such as "TASK_STATE_COMPLETED".
        parts: The result or the question, as A2A parts.
        why: The text of the status message, such as the reason for a failure.
        code: The code of a failure, such as "invalid-input" or "rejected", or an empty string. It
            is "unknown" if an action of the task may or may not have happened.
    """

    id: str
    state: str
    parts: Parts
    why: str
    code: str = field(default="", compare=False, repr=False)

    @property
    def data(self) -> Any:
        """The first data part's value, or else the text parsed as JSON, or else None."""
        return _data_in(self.parts)

    @property
    def question(self) -> Message | None:
        """The task's pending question, or None. Reply to it with `akshi.a2a.reply`."""
        return Message(self.parts) if self.state == "TASK_STATE_INPUT_REQUIRED" else None

    @property
    def completed(self) -> bool:
        """Whether the task finished successfully."""
        return self.state == "TASK_STATE_COMPLETED"

    @property
    def text(self) -> str:
        """The result's text parts joined with newlines, or `all_text` if there are none."""
        return joined(self.parts) or self.all_text

    @property
    def all_text(self) -> str:
        """The result's text, data (as JSON) and links, joined with newlines.

        If a completed task has no text parts, its status message comes first.
        """
        text = joined(self.parts)
        lines = [self.why] if self.completed and self.why and not text else []
        for part in self.parts:
            if "text" in part:
                lines.append(part["text"])
            elif "data" in part and not _is_redundant(part["data"], [text]):
                lines.append(_json(part["data"]))
            elif not part.get("url", "akshi-blob:").startswith("akshi-blob:"):
                lines.append(_line(part.get("filename"), part["url"]))
        return "\n".join(lines)


@dataclass(frozen=True)
class ToolAnswer:
    """The result of an MCP tool call.

    Attributes:
        content: The MCP content blocks.
        is_error: Whether the tool reported an error.
        structured: The structured content, if any.
    """

    content: list[Json]
    is_error: bool
    structured: Json | None

    @property
    def text(self) -> str:
        """The text blocks joined with newlines, or `all_text` if there are none."""
        return joined(self.content) or self.all_text

    @property
    def all_text(self) -> str:
        """All text, embedded resources and links, plus `structured` as JSON unless redundant."""
        lines = [text for text in map(text_in, self.content) if text is not None]
        if self.structured and not _is_redundant(self.structured, lines, self.content):
            lines.append(_json(self.structured))
        return "\n".join(lines)

    @property
    def images(self) -> Parts:
        """The result's images, including embedded resources, in the format that prompts use."""
        return [image for image in map(image_in, self.content) if image is not None]


@dataclass(frozen=True)
class File:
    """A directory entry.

    With a single source, as in `File(data, name="a.jpg")`, this instead returns a `RecordFile` to
    attach. The source is bytes, a binary stream, a path or an item from `task.files`.

    Attributes:
        name: The entry's name.
        kind: "file" or "directory". See `akshi.filesystem.list_files` for other kinds.
        bytes: The file's size.
        modified_ms: A file's modification time, in Unix milliseconds. It is 0 for other kinds.
    """

    name: str
    kind: str
    bytes: int
    modified_ms: int = field(default=0, compare=False)

    if not TYPE_CHECKING:

        def __new__(cls, *arguments: Any, **named: Any) -> Any:
            if cls is not File or "kind" in named or len(arguments) + ("source" in named) != 1:
                return object.__new__(cls)
            from akshi._entry_files import new_file

            return new_file(*arguments, **named)


# Programs that inspect the signature of `File` must still find its fields.
File.__new__.__wrapped__ = File.__init__  # type: ignore[attr-defined]


@dataclass(frozen=True)
class Piece:
    """A chunk of a file. `bytes` and `modified_ms` are the whole file's size and mtime."""

    data: bytes
    bytes: int
    modified_ms: int


@dataclass(frozen=True)
class Charge:
    """A payment to quote or make with `akshi.spend`.

    Attributes:
        amount_micros: The amount, in millionths of the currency unit.
        currency: The currency code, such as "EUR".
        rail: The name of a payment rail configured on the node.
        payee: The recipient.
        memo: An optional note.
        challenge: The challenge ID from `Response.payment_required`, when paying for a request.
    """

    amount_micros: int
    currency: str
    rail: str
    payee: str
    memo: str = ""
    challenge: str = ""

    def __str__(self) -> str:
        optional = ("memo", "challenge")
        fields = ((key, getattr(self, key)) for key in self.__dataclass_fields__)
        return json.dumps({key: value for key, value in fields if value or key not in optional})


def text_in(block: Json) -> str | None:
    """Return the text in a block of MCP content, or None if it has none."""
    resource = _resource_in(block)
    if isinstance(text := resource.get("text"), str):
        return text
    if block.get("type") == "resource_link":
        return _line(block.get("name"), block.get("uri"), block.get("description"))
    kind = str(resource.get("mimeType")).partition(";")[0]
    if kind.startswith("text/") or kind.endswith(("json", "xml", "yaml")):
        try:
            return binascii.a2b_base64(resource["blob"]).decode()
        except KeyError, TypeError, ValueError:
            return None
    return None


def image_in(block: Json) -> Json | None:
    """Convert an MCP content block to a prompt image. Return None if it is not an image."""
    resource = _resource_in(block)
    raw = resource.get("data") or resource.get("blob")
    kind = resource.get("mimeType")
    return {"raw": raw, "mediaType": kind} if raw and kind in IMAGE_TYPES else None


def _resource_in(block: Json) -> Json:
    resource = block.get("resource")
    return resource if isinstance(resource, dict) else block


def _is_redundant(data: Any, texts: list[str], *others: object) -> bool:
    """Return whether the JSON value `data` only repeats what is already in `texts` or `others`.

    Each text is compared both as a string and as parsed JSON. If `data` is an object with a single
    property, that property's value is compared too.
    """
    if not any(texts) and not any(others):
        return False
    values = list(map(_value_in, texts))
    candidates = [texts, values, *texts, *values, *others]
    is_wrapped = isinstance(data, dict) and len(data) == 1
    return data in candidates or (is_wrapped and next(iter(data.values())) in candidates)


def _value_in(text: str) -> Any:
    try:
        return json.loads(text)
    except ValueError, RecursionError:
        return text


def _json(value: object) -> str:
    return json.dumps(value, ensure_ascii=False)


def _line(*words: object) -> str:
    return " ".join(str(word) for word in words if word)


def joined(parts: Parts) -> str:
    return "\n".join(part["text"] for part in parts if "text" in part)
