"""The wire protocol between a worker process and the node.

    worker                          node
      READY ───────────────────────▶         once, after loading the component and entering the jail
            ◀─────────────────────── RUN     one task
      CALL ────────────────────────▶         for each host call;
            ◀─────────────────────── ANSWER  the worker blocks until this arrives
      DONE or FAULT ───────────────▶         then the next RUN

A Python agent also sends STEP when one of its steps begins or ends. That frame has no number and no
answer, so it changes nothing in a replay.

A Python agent's fork sends READY again just before DONE if it can run another task.

RUN may carry the result of KEY_CALL, which the worker then does not send. A RUN that is a *trial*
gets no ANSWER at all, so the node can send several at once (`sandbox.agents.trials`). The worker
sends the trial's log calls together with DONE, and exits instead of making any other call.

A *started* (background) CALL gets no immediate ANSWER, and the guest continues. When a later
`task.next` returns that call's number, the node sends two frames: the background call's ANSWER,
then the one for `task.next`. During replay, results of later calls are also sent ahead
(`sandbox.agents.frames`). The node thus only writes while the worker is reading.

A compiler process sends CHUNK … CHUNK DONE, or FAULT. Each frame is a little-endian u32 length, a
type byte and a body. Frames carry no permissions: the node knows which agent owns each channel.
"""

import re
import struct
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from enum import IntEnum, StrEnum
from typing import TYPE_CHECKING, Final, Protocol, Self

from sandbox.errors import Fault, FaultCode, ProtocolBroken
from sandbox.formats import json_cbor
from sandbox.formats.original import Original

if TYPE_CHECKING:
    from sandbox.formats.stored_body import OnDownload

TEXT_BYTES_MAX: Final = 1 << 20  # the maximum size of a host call, with two exceptions
PROMPT_BYTES_MAX: Final = 9 << 20  # without its images: 8 MiB of text, and the keys around it
IMAGES_BYTES_MAX: Final = 24 << 20  # per prompt, in base64: three 6 MB photos
RESULT_BYTES_MAX: Final = 8 << 20  # per MCP tool result: one such photo
# Leave space for the fixed fields: type, numbers, and up to three string lengths.
FRAME_BYTES_MAX: Final = TEXT_BYTES_MAX + 64
LONG_FRAME_BYTES_MAX: Final = FRAME_BYTES_MAX + PROMPT_BYTES_MAX + IMAGES_BYTES_MAX  # for prompts
WHY_BYTES_MAX: Final = 2_000  # a reason must fit a log line
KEY_BYTES: Final = 32
TRIAL_FUEL: Final = 20_000_000  # about 5 ms
# A trial's log calls wait in memory, so one that logs more needs an ordinary attempt.
TRIAL_LINES_MAX: Final = 32
TRIAL_LINE_BYTES_MAX: Final = 8 << 10

_LENGTH = struct.Struct("<I")
_RUN = struct.Struct("<QIHHHIBBBBB")
_RUN_FLAGS: Final = 5
_CALL = struct.Struct("<IB")
_DEADLINE = struct.Struct("<Q")
_ANSWER = struct.Struct("<IB")
_DONE = struct.Struct("<BQQ")
_ENDINGS: Final = ((False, False), (True, False), (False, True))  # `ok` and `is_bug`, by first byte
# A WebAssembly worker counts the calls of these functions apart, from UNNUMBERED on. They are not
# stored, so the code that resumes a task may log more or less than the code that began it.
UNNUMBERED_FUNCTIONS: Final = ("task.log", "task.progress")
UNNUMBERED: Final = 1 << 31
_CODES: Final = tuple(FaultCode)
STEPS_NOTED_MAX: Final = 1_000  # per attempt; a loop of steps must not use up the audit rate limit
# A failure names the steps to the sender, so a name must not be able to hold a sentence.
_STEP_NOTE: Final = re.compile(
    r"(0|[1-9][0-9]{0,8}) (began|returned|raised|cancelled|missed) (\w{1,64})"
)

# All functions for agents, with their parameters: "s" text, "u" u32, "j" a JSON text that the frame
# carries as `formats.json_cbor`. The position is the number on the wire, so add new functions only
# at the end.
FUNCTIONS: Final[dict[str, str]] = {
    "inference.prompt": "j",
    "journal.append": "ss",
    "journal.read": "su",
    "journal.search": "su",
    "database.query": "sj",
    "database.execute": "sj",
    "http-fetch.fetch": "j",
    "a2a.send": "sj",
    "a2a.wait": "ju",
    "a2a.cancel": "s",
    "mcp.list-tools": "s",
    "mcp.call-tool": "ssj",
    "filesystem.list-files": "ssu",
    "filesystem.read-file": "s",
    "spend.balance": "",
    "spend.quote": "j",
    "spend.charge": "j",
    "task.progress": "s",
    "task.is-cancelled": "",
    "task.log": "ss",
    "task.now": "",
    "task.random": "u",
    "journal.find": "j",
    "task.wait": "u",
    "task.next": "u",
    "task.ask": "j",
    "task.write": "s",
    "task.history": "u",
    "filesystem.read-piece": "ssu",
}
# The worker handles these itself. They are not numbered or audited.
WORKER_FUNCTIONS: Final[dict[str, str]] = {"task.get": "", "task.start": "ss", "task.take": "u"}
# The functions that `task.start` can run in the background. All of them wait on another party.
STARTABLE: Final = frozenset(
    {"inference.prompt", "http-fetch.fetch", "mcp.call-tool", "a2a.wait", "task.ask"}
)
STARTED_MAX: Final = 64  # uncollected background calls per task
# Flag bits in the function number. With the second, the frame ends with `Call.not_after_ms`.
_STARTED: Final = 0x80
_HAS_DEADLINE: Final = 0x40
_FUNCTION_BITS: Final = 0x3F
_NAMES: Final = tuple(FUNCTIONS)
_NUMBERS: Final = {name: number for number, name in enumerate(_NAMES)}


def arguments_bytes_max(function: str) -> int:
    """Return the maximum total size, in bytes, of the arguments of one call to `function`."""
    return PROMPT_BYTES_MAX + IMAGES_BYTES_MAX if is_long(function) else TEXT_BYTES_MAX


def is_long(function: str) -> bool:
    """Return whether the host function takes a very large argument: a whole model prompt."""
    return function == "inference.prompt"


def answer_bytes_max(function: str) -> int:
    """Return the size limit for the result of `function`."""
    return RESULT_BYTES_MAX if function == "mcp.call-tool" else TEXT_BYTES_MAX


class FrameKind(IntEnum):
    """The type of a message between the node and a worker process, encoded as one byte."""

    READY = 1
    RUN = 2
    CALL = 3
    ANSWER = 4
    DONE = 5
    FAULT = 6
    CHUNK = 7
    STEP = 8


FROM_WORKER: Final = frozenset(
    {FrameKind.READY, FrameKind.CALL, FrameKind.STEP, FrameKind.DONE, FrameKind.FAULT}
)
FROM_COMPILER: Final = frozenset({FrameKind.CHUNK, FrameKind.DONE, FrameKind.FAULT})
FROM_NODE: Final = frozenset({FrameKind.RUN, FrameKind.ANSWER})


class FaultKind(StrEnum):
    """The reason why an attempt failed. All but `worker` are caused by the guest."""

    TRAP = "trap"
    OUT_OF_FUEL = "out-of-fuel"
    STACK_OVERFLOW = "stack-overflow"
    MALFORMED_TEXT = "malformed-text"  # a string that is not valid UTF-8
    TOO_LONG = "too-long"  # a result longer than TEXT_BYTES_MAX
    REFUSED = "refused"  # the component may not be loaded; `why` names the import
    WORKER = "worker"  # a bug in the worker, which exits after this frame


_FAULT_KINDS: Final = tuple(FaultKind)


@dataclass(frozen=True, slots=True)
class AttemptLimits:
    """The resource limits for one attempt at a task.

    `memories` limits the number of WebAssembly memories, and `memory_bytes` the size of each.
    """

    fuel: int
    memory_bytes: int = 16 << 20
    # The smallest numbers that run QuickJS (3 memories, 13 instances) and Python (38, 8,192),
    # measured.
    memories: int = 3
    instances: int = 64
    tables: int = 64
    table_elements: int = 20_000
    renews_fuel: bool = False  # whenever the task makes progress, and for a large HTTP response


@dataclass(frozen=True, slots=True)
class Ready:
    """A worker's message that it has loaded the agent.

    Attributes:
        jailed: Whether the worker is fully sandboxed.
        early_call: If a Python agent made a host call at import time, a description of the import
            that made the call. Otherwise empty.
    """

    jailed: bool
    early_call: str = ""


@dataclass(frozen=True, slots=True)
class Run:
    """A frame that tells a worker to run `task` in a fresh instance of the guest."""

    limits: AttemptLimits
    task: str
    allows_large_uploads: bool = True  # see `TaskRun`
    numbers_logs: bool = False  # likewise
    is_trial: bool = False
    key: bytes = field(default=b"", repr=False)  # the result of KEY_CALL, if the node has drawn it


Argument = str | int | bytes


class BodySink(Protocol):
    """Receives a streamed HTTP response. Both methods may raise `ActFailed`."""

    async def begin(self, status: int, headers: Mapping[str, str]) -> None: ...

    async def write(self, piece: bytes) -> None: ...


@dataclass(frozen=True, slots=True)
class WaitingClient:
    """The client in an agent that waits for a call's result, and may give up.

    Attributes:
        wait_closed: Returns once the client has stopped waiting. May raise OSError.
        has_given_up: After that, returns False if the client only left because it was killed.
    """

    wait_closed: Callable[[], Awaitable[None]]
    has_given_up: Callable[[], Awaitable[bool]]


@dataclass(frozen=True, slots=True)
class Call:
    """A worker's message that asks the node to run a host function.

    `number` counts the calls of one attempt from 0. Bytes arguments are JSON encoded as CBOR.
    """

    number: int
    function: str
    arguments: tuple[Argument, ...]
    # Receives streamed model text. Only a worker inside the node process can set it.
    on_text: Callable[[str], None] | None = None
    # The raw arguments from the frame, if any. Re-encoding them would take 1 ms per megabyte.
    received: tuple[memoryview | int, ...] = field(default=(), compare=False, repr=False)
    is_started: bool = False  # a background call; `task.next` reports its completion
    not_after_ms: int = 0  # if set, the call repeats an action that is unsafe after this time
    # The client request that the prompt was translated from. Only the node can set it.
    original: Original | None = field(default=None, compare=False, repr=False)
    # Receives a download's body, which is then left out of the result. Only the node can set it.
    sink: BodySink | None = field(default=None, compare=False, repr=False)
    # Lets the agent read a large S3 object while it arrives. Only the node can set it.
    on_download: OnDownload | None = field(default=None, compare=False, repr=False)
    # The node sets these two for a native agent's prompt; see `sandbox.agents.prompt_records`.
    has_overlapped: Callable[[], bool] | None = field(default=None, compare=False, repr=False)
    replaced_hash: bytes | None = None  # of the stored prompt that it matches by position
    caller: WaitingClient | None = field(
        default=None, compare=False, repr=False
    )  # only the node sets it

    @classmethod
    def of_guest(cls, number: int, function: str, arguments: tuple[str | int, ...]) -> Self:
        """Build the message for an agent's host call.

        This parses the agent's untrusted JSON, so only worker processes may call it.
        """
        kinds = FUNCTIONS[function]
        assert len(kinds) == len(arguments), "a call with too few or too many arguments"
        chars_max = arguments_bytes_max(function)
        read = tuple(
            json_cbor.from_text(argument, chars_max=chars_max, is_long=is_long(function))
            if kind == "j" and isinstance(argument, str)
            else argument
            for kind, argument in zip(kinds, arguments, strict=True)
        )
        return cls(number, function, read)

    @property
    def encoded(self) -> tuple[bytes | memoryview | int, ...]:
        """The arguments, with strings encoded as UTF-8."""
        return self.received or tuple(
            argument.encode() if isinstance(argument, str) else argument
            for argument in self.arguments
        )

    @property
    def size(self) -> int:
        """The total size of the string and JSON arguments, in bytes."""
        return sum(len(data) for data in self.encoded if not isinstance(data, int))


# The first call of a Python task, from which its hash key and all of its randomness follow.
KEY_CALL: Final = Call(0, "task.random", (KEY_BYTES,))


@dataclass(frozen=True, slots=True)
class Answer:
    """The result of host call `number`: a string or a fault."""

    number: int
    result: str | Fault


@dataclass(frozen=True, slots=True)
class GuestReturned:
    """A worker's message that the agent's code returned: a result if `ok`, else an error text."""

    ok: bool
    text: str
    fuel_used: int
    is_bug: bool = field(default=False, compare=False)  # the agent did not choose the error
    import_fuel: int = field(
        default=0, compare=False
    )  # the part that a template used for all tasks

    @property
    def task_fuel(self) -> int:
        return max(0, self.fuel_used - self.import_fuel)


@dataclass(frozen=True, slots=True)
class Faulted:
    """A worker's message that the attempt at a task crashed without producing a result."""

    kind: FaultKind
    why: str


@dataclass(frozen=True, slots=True)
class Chunk:
    """A message that carries one piece of a compiled WebAssembly component."""

    data: bytes


@dataclass(frozen=True, slots=True)
class StepNote:
    """A worker's message about the task's step `number`.

    `event` is began, returned, raised, cancelled or missed, which means that it never connected.
    """

    number: int
    event: str
    name: str

    @classmethod
    def parse(cls, text: str) -> Self | None:
        found = _STEP_NOTE.fullmatch(text)
        return None if found is None else cls(int(found[1]), found[2], found[3])


Frame = Ready | Run | Call | StepNote | Answer | GuestReturned | Faulted | Chunk


def encode(frame: Frame) -> bytes:
    """Serialize a frame. Strings must be within their limits, but a long `why` is truncated."""
    match frame:
        case Ready(jailed, early_call):
            kind = FrameKind.READY
            body = bytes([jailed]) + _cut(early_call)
        case Run(limits, task, allows_large_uploads, numbers_logs, is_trial, key):
            fixed = _RUN.pack(
                limits.fuel,
                limits.memory_bytes,
                limits.memories,
                limits.instances,
                limits.tables,
                limits.table_elements,
                limits.renews_fuel,
                allows_large_uploads,
                numbers_logs,
                is_trial,
                bool(key),
            )
            kind = FrameKind.RUN
            body = fixed + key + task.encode()
        case Call():
            kind = FrameKind.CALL
            body = _call_body(frame)
        case Answer(number, Fault(code, why)):
            kind = FrameKind.ANSWER
            body = _ANSWER.pack(number, 1 + _CODES.index(code)) + _cut(why)
        case Answer(number, str() as text):
            kind = FrameKind.ANSWER
            body = _ANSWER.pack(number, 0) + text.encode()
        case GuestReturned(ok, text, fuel_used, is_bug, import_fuel):
            kind = FrameKind.DONE
            ending = _ENDINGS.index((ok, is_bug and not ok))
            body = _DONE.pack(ending, fuel_used, import_fuel) + text.encode()
        case Faulted(fault_kind, why):
            kind = FrameKind.FAULT
            body = bytes([_FAULT_KINDS.index(fault_kind)]) + _cut(why)
        case Chunk(data):
            kind = FrameKind.CHUNK
            body = data
        case StepNote(number, event, name):
            kind = FrameKind.STEP
            body = f"{number} {event} {name}".encode()
        case _:
            raise AssertionError("cannot encode a frame of an unknown type")
    head = _LENGTH.pack(1 + len(body)) + bytes([kind])
    assert len(body) < _frame_bytes_max(head + body[: _CALL.size]), (
        "the body is too long for one frame"
    )
    return head + body


def _frame_bytes_max(start: bytes | bytearray) -> int:
    """Return the maximum valid length of a frame, given a possibly incomplete prefix."""
    function_at = _LENGTH.size + _CALL.size
    kind = start[_LENGTH.size] if len(start) > _LENGTH.size else FrameKind.CALL
    if kind == FrameKind.ANSWER:
        return FRAME_BYTES_MAX - TEXT_BYTES_MAX + RESULT_BYTES_MAX
    prompt = _NUMBERS["inference.prompt"]
    may_be_prompt = len(start) <= function_at or start[function_at] & _FUNCTION_BITS == prompt
    return LONG_FRAME_BYTES_MAX if kind == FrameKind.CALL and may_be_prompt else FRAME_BYTES_MAX


def _cut(why: str) -> bytes:
    return why.encode("utf-8", "replace")[:WHY_BYTES_MAX].decode("utf-8", "ignore").encode()


def _call_body(call: Call) -> bytes:
    kinds = FUNCTIONS[call.function]
    assert len(kinds) == len(call.arguments), "a call with too few or too many arguments"
    function_number = _NUMBERS[call.function] | (_STARTED if call.is_started else 0)
    function_number |= _HAS_DEADLINE if call.not_after_ms else 0
    parts: list[bytes | memoryview] = [_CALL.pack(call.number, function_number)]
    for data in call.encoded:
        parts += [_LENGTH.pack(data)] if isinstance(data, int) else [_LENGTH.pack(len(data)), data]
    if call.not_after_ms:
        parts.append(_DEADLINE.pack(call.not_after_ms))
    return b"".join(parts)


def decode(payload: bytes | memoryview) -> Frame:
    """Parse a frame from its type byte and body, without the length prefix.

    Raises:
        ProtocolBroken: `payload` is not the canonical encoding of a frame.
    """
    if not payload:
        raise ProtocolBroken("frame", why="a message between node and worker is empty")
    body = memoryview(payload)[1:]
    try:
        match payload[0]:
            case FrameKind.READY:
                frame: Frame = Ready(_flag(body), _text(body[1:], bytes_max=WHY_BYTES_MAX))
            case FrameKind.RUN:
                frame = _decode_run(body)
            case FrameKind.CALL:
                frame = _decode_call(body)
            case FrameKind.ANSWER:
                number, code = _ANSWER.unpack_from(body)
                bytes_max = WHY_BYTES_MAX if code else RESULT_BYTES_MAX
                text = _text(body[_ANSWER.size :], bytes_max=bytes_max)
                frame = Answer(number, Fault(_CODES[code - 1], text) if code else text)
            case FrameKind.DONE:
                ending, fuel_used, import_fuel = _DONE.unpack_from(body)
                ok, is_bug = _ENDINGS[ending]
                frame = GuestReturned(ok, _text(body[_DONE.size :]), fuel_used, is_bug, import_fuel)
            case FrameKind.FAULT:
                frame = Faulted(_FAULT_KINDS[body[0]], _text(body[1:], bytes_max=WHY_BYTES_MAX))
            case FrameKind.CHUNK:
                frame = Chunk(bytes(body))
            case FrameKind.STEP:
                frame = _decode_step_note(body)
            case unknown:
                raise ProtocolBroken(
                    "frame", why=f"unknown type {unknown} in a message between node and worker"
                )
    except (struct.error, IndexError) as malformed:
        raise ProtocolBroken(
            "frame",
            why="a message between node and worker is too short, or contains an unknown code",
        ) from malformed
    return frame


def _flag(body: memoryview) -> bool:
    if body[0] > 1:
        raise ProtocolBroken("frame", why="a flag is neither 0 nor 1")
    return bool(body[0])


def _text(data: memoryview, *, bytes_max: int = TEXT_BYTES_MAX) -> str:
    if len(data) > bytes_max:
        raise ProtocolBroken("frame", why="a string exceeds its size limit")
    try:
        return str(data, "utf-8")
    except UnicodeDecodeError as malformed:
        raise ProtocolBroken("frame", why="a string is not UTF-8") from malformed


def _decode_run(body: memoryview) -> Run:
    fuel, memory, memories, instances, tables, elements, *_ = _RUN.unpack_from(body)
    flags = (_flag(body[at:]) for at in range(_RUN.size - _RUN_FLAGS, _RUN.size))
    renews, may_upload, numbers_logs, is_trial, has_key = flags
    limits = AttemptLimits(fuel, memory, memories, instances, tables, elements, renews)
    (key,) = struct.unpack_from(f"{KEY_BYTES}s", body, _RUN.size) if has_key else (b"",)
    task = _text(body[_RUN.size + len(key) :])
    return Run(limits, task, may_upload, numbers_logs, is_trial, key)


def _decode_step_note(body: memoryview) -> StepNote:
    note = StepNote.parse(_text(body, bytes_max=WHY_BYTES_MAX))
    if note is None:
        raise ProtocolBroken("frame", why="expected the number, event and name of a step")
    return note


def _decode_call(body: memoryview) -> Call:
    number, function_number = _CALL.unpack_from(body)
    function = _NAMES[function_number & _FUNCTION_BITS]
    is_started = function_number >= _STARTED
    if is_started and function not in STARTABLE:
        raise ProtocolBroken("frame", why=f"{function} cannot be started in the background")
    arguments: list[Argument] = []
    received: list[memoryview | int] = []
    at = _CALL.size
    for kind in FUNCTIONS[function]:
        (value,) = _LENGTH.unpack_from(body, at)
        at += _LENGTH.size
        if kind == "u":
            arguments.append(value)
            received.append(value)
            continue
        data = body[at : at + value]
        if len(data) != value:
            raise ProtocolBroken("frame", why="an argument is longer than its frame")
        arguments.append(_text(data) if kind == "s" else bytes(data))
        received.append(data)
        at += value
    not_after_ms = _DEADLINE.unpack_from(body, at)[0] if function_number & _HAS_DEADLINE else 0
    if at + (_DEADLINE.size if not_after_ms else 0) != len(body):
        raise ProtocolBroken("frame", why="a host call has extra bytes after the last argument")
    return Call(
        number,
        function,
        tuple(arguments),
        received=tuple(received),
        is_started=is_started,
        not_after_ms=not_after_ms,
    )


class Parser:
    """Splits a stream into frames of the `accepted` kinds; buffers at most one frame."""

    def __init__(self, accepted: frozenset[FrameKind]) -> None:
        self._accepted = accepted
        self._buffer = bytearray()

    @property
    def is_empty(self) -> bool:
        return not self._buffer

    def feed(self, data: bytes) -> None:
        """Buffer received bytes. Call `next` until it returns None before feeding more."""
        self._buffer += data

    def next(self) -> Frame | None:
        """Return the next frame, or None if more bytes are needed. Raises `ProtocolBroken`."""
        buffer = self._buffer
        if len(buffer) < _LENGTH.size:
            return None
        (length,) = _LENGTH.unpack_from(buffer)
        if not length or (length > FRAME_BYTES_MAX and length > _frame_bytes_max(buffer)):
            raise ProtocolBroken(
                "frame", why=f"invalid length {length} in a message between node and worker"
            )
        # Refuse a frame at its type byte, so that a hostile worker cannot fill the buffer with
        # frames that are not accepted.
        if len(buffer) > _LENGTH.size and buffer[_LENGTH.size] not in self._accepted:
            raise ProtocolBroken(
                "frame", why=f"unexpected type {buffer[_LENGTH.size]} from this side"
            )
        end = _LENGTH.size + length
        if len(buffer) < end:
            return None
        if length > FRAME_BYTES_MAX:  # avoid copying a very large frame
            self._buffer = buffer[end:]
            return decode(memoryview(buffer)[_LENGTH.size : end])
        payload = bytes(memoryview(buffer)[_LENGTH.size : end])
        del buffer[:end]
        return decode(payload)
