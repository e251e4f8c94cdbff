"""The form of a protocol in which programs ask models, and what all of them share.

    body ── read ──▶ ModelRequest.prompt ── the gate ──▶ answer ── ModelWriter ──▶ body or events

`docs/spec/agent-abi.md` has the prompt and the answer in the middle.
"""

import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, TypeVar

from sandbox.capabilities.inference import LONG_BYTES
from sandbox.errors import STATUS_OF, FaultCode, MalformedInput, ProviderRefusal
from sandbox.formats import guest_json, json_cbor, long_json
from sandbox.formats.json_cbor import LONG_VALUES_MAX, VALUES_MAX
from sandbox.formats.original import ModelApi
from sandbox.hostcall import IMAGES_BYTES_MAX, PROMPT_BYTES_MAX
from sandbox.pacing.threads import in_thread, in_thread_if

Json = dict[str, Any]
Answer = Mapping[str, Any]  # of `inference.prompt`
Event = tuple[str, Json | None]  # the name of a server-sent event or "", and its data
RequestT = TypeVar("RequestT")

BODY_BYTES_MAX: Final = 1 << 20  # of a request that needs no turn
LONG_BODY_BYTES_MAX: Final = BODY_BYTES_MAX + PROMPT_BYTES_MAX + IMAGES_BYTES_MAX
STATE: Final = "akshi:"  # begins the state of a model in a block or an item of reasoning
NO_MODEL: Final = "no-model"  # beside the codes of faults: the caller may use no such model
EMPTY: Final = " "  # the node takes no empty text, but a tool may have printed nothing
CUT_OFF: Final = {"length", "max_tokens", "model_context_window_exceeded"}  # ends of an answer
FILTERED: Final = {"content_filter", "refusal", "SAFETY", "safety"}
STATUSES: Final[Mapping[str, int]] = {NO_MODEL: 404, **STATUS_OF}
_STATE_KEYS: Final = ("reasoning_content", "extra_content")  # of an answer, and of its message


@dataclass(frozen=True, slots=True)
class ModelRequest:
    """A request for an answer of a model.

    Attributes:
        prompt: the argument of `inference.prompt`.
        is_streamed: whether the answer is sent as events.
        has_usage: whether the last event has the number of tokens.
        custom_tools: the names of the tools whose argument is one text for the program.
        grouped_tools: `namespace` and `name` as the program has them, by the name in `prompt`.
    """

    prompt: Json
    is_streamed: bool
    has_usage: bool = False
    custom_tools: frozenset[str] = frozenset()
    grouped_tools: Mapping[str, Json] = field(default_factory=dict)

    @property
    def model(self) -> str:
        return str(self.prompt["model"])


@dataclass(frozen=True, slots=True)
class ModelRefusal:
    """The reason why a request gets no answer. `code` is one of STATUSES."""

    code: str
    why: str
    provider: ProviderRefusal | None = None

    @property
    def status(self) -> int:
        """The status of the provider, unless it invites the program to pay twice; else ours."""
        said = self.provider.status if self.provider and self.code != FaultCode.UNKNOWN else 0
        return said if 400 <= said < 600 else STATUSES[self.code]

    @property
    def message(self) -> str:
        """The words of the provider, if a program may act on them; else ours."""
        return self.provider.words if self.provider and self.provider.words else self.why

    @property
    def headers(self) -> dict[str, str]:
        pause_s = self.provider.retry_after_s if self.provider else None
        return {} if pause_s is None else {"retry-after": str(math.ceil(pause_s))}


class ModelWriter(ABC):
    """Writes one answer. A stream is `text` for each part that has arrived, then `end`.

    Args:
        id: of the answer: letters and digits.
        created_s: seconds since 1970.
        request: what was asked.
    """

    def __init__(self, id: str, created_s: int, request: ModelRequest) -> None:
        self._id = id
        self._created_s = created_s
        self._request = request
        self._sent_chars = 0  # characters of the text

    @abstractmethod
    def whole(self, answer: Answer) -> Json:
        """Return the body of an answer that is not streamed."""

    def text(self, part: str) -> Iterator[Event]:
        """Yield the events for the next part of the text."""
        if not self._sent_chars:
            yield from self._begin()
            yield from self._begin_text()
        self._sent_chars += len(part)
        yield self._text(part)

    def aside(self, text: str) -> Iterator[Event]:  # noqa: ARG002 - for those that have such events
        """Yield the events that show `text` beside the answer, if the protocol has any."""
        return iter(())

    def end(self, answer: Answer) -> Iterator[Event]:
        """Yield the events for all of the answer that was not told yet."""
        rest = answer["text"][self._sent_chars :]
        if rest:
            yield from self.text(rest)
        elif not self._sent_chars:
            yield from self._begin()
        yield from self._finish(answer)

    @abstractmethod
    def _begin(self) -> Iterator[Event]: ...

    def _begin_text(self) -> Iterator[Event]:
        yield from ()

    @abstractmethod
    def _text(self, part: str) -> Event: ...

    @abstractmethod
    def _finish(self, answer: Answer) -> Iterator[Event]: ...


@dataclass(frozen=True, slots=True)
class ModelProtocol:
    """One protocol.

    Attributes:
        api: its name.
        read: returns the request in a body; raises MalformedInput.
        write: makes the writer of an answer.
        refuse: returns the body for a refusal.
    """

    api: ModelApi
    read: Callable[[object], ModelRequest]
    write: Callable[[str, int, ModelRequest], ModelWriter]
    refuse: Callable[[ModelRefusal], Json]


def line_of(event: Event, encode: Callable[[object], bytes]) -> bytes:
    """Return an event as a stream has it; the last one of OpenAI has no data."""
    name, data = event
    head = f"event: {name}\n".encode() if name else b""
    return head + b"data: " + (b"[DONE]" if data is None else encode(data)) + b"\n\n"


def table_of(value: object, name: str) -> Json:
    """Return `value` if it is an object, else raise MalformedInput."""
    if not isinstance(value, dict):
        raise MalformedInput(f"{name}: expected an object")
    return value


def list_of(table: Json, key: str) -> list[Any]:
    """Return the array under `key`, or an empty one; raise MalformedInput if it is not an array."""
    items = table.get(key) or []
    if not isinstance(items, list):
        raise MalformedInput(f"{key}: expected an array")
    return items


def model_of(body: Json) -> str:
    """Return the name of the wanted model, or raise MalformedInput."""
    model = body.get("model")
    if not isinstance(model, str) or not model:
        raise MalformedInput("model: expected the name of a route")
    return model


def refuse_keys(body: Json, *keys: str) -> None:
    """Raise MalformedInput if `body` asks for one of these features."""
    for key in keys:
        if body.get(key):
            raise MalformedInput(f"{key}: this node does not offer that")


async def request_in(data: bytes | bytearray, read: Callable[[object], RequestT]) -> RequestT:
    """Return what `read` finds in a body that may hold photos; raise MalformedInput."""
    if len(data) <= BODY_BYTES_MAX and guest_json.values_in(bytes(data)) <= VALUES_MAX:
        return await in_thread_if(
            partial(read, body_of(bytes(data))), is_long=len(data) > LONG_BYTES // 4
        )
    # This reader is not strict. `argument_of` refuses what the node cannot pass on.
    body = await long_json.read(data, values_max=LONG_VALUES_MAX)
    if body is None:
        raise MalformedInput("not JSON")
    return await in_thread(partial(read, body))


async def argument_of(prompt: Json) -> bytes:
    """Return a prompt as the argument of its host call; raise MalformedInput."""
    encode = partial(json_cbor.dumps, prompt, is_long=True)
    return await in_thread_if(encode, is_long=_is_long(prompt))


def _is_long(value: object) -> bool:
    """Return True if a JSON value has much text, or many values."""
    chars = 0
    values = [value]
    for one in values:  # it grows meanwhile
        if isinstance(one, str):
            chars += len(one)
        elif isinstance(one, dict | list):
            values += one.values() if isinstance(one, dict) else one
        if chars > BODY_BYTES_MAX or len(values) > VALUES_MAX // 4:
            return True
    return False


def body_of(data: bytes) -> Any:
    """Return the JSON body of a request; raise MalformedInput."""
    if guest_json.values_in(data) > VALUES_MAX:
        raise MalformedInput(f"more than {VALUES_MAX} values")
    try:
        return guest_json.read(data.decode(), chars_max=len(data))
    except UnicodeDecodeError as malformed:
        raise MalformedInput("not UTF-8") from malformed


class ArgumentReader:
    """Reads the arguments of the tool calls in one request.

    They are JSON as text, so `body_of` does not count their values. Each may have VALUES_MAX,
    and all together LONG_VALUES_MAX; more are refused before they are parsed.
    """

    def __init__(self) -> None:
        self._left = LONG_VALUES_MAX

    def read(self, text: str) -> Any:
        """Return the arguments of the next call; raise MalformedInput."""
        if len(text) > BODY_BYTES_MAX:
            raise MalformedInput(f"JSON over {BODY_BYTES_MAX} characters")
        values = guest_json.values_in(text.encode(errors="surrogatepass"))
        self._left -= values
        if self._left < 0 or values > VALUES_MAX:
            raise MalformedInput("too many values in the arguments of tool calls")
        return guest_json.read(text, chars_max=BODY_BYTES_MAX) if text else {}


def state_of(answer: Answer) -> str:
    """Return what the model wants back with its tool calls, as an opaque text; or nothing."""
    calls = answer.get("tool_calls", ())
    extras = {call["id"]: call["extra_content"] for call in calls if "extra_content" in call}
    state = {key: answer[key] for key in _STATE_KEYS if key in answer}
    state |= {"calls": extras} if extras else {}
    return STATE + guest_json.write(state) if state else ""


def restore_state(message: Json, text: object, reader: ArgumentReader) -> None:
    """Put a text of `state_of` back into its message. Only their providers can read other texts."""
    if not isinstance(text, str) or not text.startswith(STATE):
        return
    state = table_of(reader.read(text.removeprefix(STATE)), "reasoning")
    extras = table_of(state.get("calls", {}), "reasoning")
    for call in message["tool_calls"]:
        if isinstance(call["id"], str) and call["id"] in extras:
            call["extra_content"] = extras[call["id"]]
    message |= {key: state[key] for key in _STATE_KEYS if key in state}


def without_none(table: Json) -> Json:
    return {key: value for key, value in table.items() if value is not None}
