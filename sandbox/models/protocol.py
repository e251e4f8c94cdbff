"""The interface and shared helpers for the model APIs that the node serves to clients.

    body ── read ──▶ ModelRequest.prompt ── the gate ──▶ result ── ModelWriter ──▶ body or events

docs/spec/agent-abi.md specifies the intermediate prompt and result formats.
"""

import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from sandbox.capabilities.inference.prompt import LONG_BYTES
from sandbox.errors import STATUS_OF, FaultCode, MalformedInput, ProviderRefusal
from sandbox.formats import guest_json, json_cbor, long_json
from sandbox.formats.json_cbor import LONG_VALUES_MAX, VALUES_MAX
from sandbox.formats.original import ModelApi
from sandbox.hostcall import IMAGES_BYTES_MAX, PROMPT_BYTES_MAX
from sandbox.pacing.threads import in_thread, in_thread_if

Json = dict[str, Any]
Answer = Mapping[str, Any]  # the result of `inference.prompt`
Event = tuple[str, Json | None]  # the name of a server-sent event or "", and its data

BODY_BYTES_MAX: Final = 1 << 20  # larger requests take the slow path
LONG_BODY_BYTES_MAX: Final = BODY_BYTES_MAX + PROMPT_BYTES_MAX + IMAGES_BYTES_MAX
STATE: Final = "akshi:"  # the prefix of reasoning state that the node has encoded
NO_MODEL: Final = "no-model"  # an extra error code: the model is not available to the caller
EMPTY: Final = " "  # a placeholder, since content cannot be empty but tool output can
CUT_OFF: Final = {"length", "max_tokens", "model_context_window_exceeded"}  # finish reasons
FILTERED: Final = {"content_filter", "refusal", "SAFETY", "safety"}
STATUSES: Final[Mapping[str, int]] = {NO_MODEL: 404, **STATUS_OF}
_STATE_KEYS: Final = ("reasoning_content", "extra_content")  # in both results and messages


@dataclass(frozen=True, slots=True)
class ModelRequest:
    """A client's request, translated for `inference.prompt`.

    Attributes:
        has_usage: Whether the last event should include token counts.
        custom_tools: The names of tools that take a single free-form string.
        grouped_tools: The client's `namespace` and `name` for each flattened tool name.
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
    """Why a model request failed. `code` is a key of STATUSES."""

    code: str
    why: str
    provider: ProviderRefusal | None = None

    @property
    def status(self) -> int:
        """The HTTP status to return to the client.

        This is the provider's error status if there is one, and otherwise is derived from `code`.
        If the request's outcome is unknown, the provider's status is ignored, because it could
        trigger a retry that is billed again.
        """
        upstream = self.provider.status if self.provider and self.code != FaultCode.UNKNOWN else 0
        return upstream if 400 <= upstream < 600 else STATUSES[self.code]

    @property
    def message(self) -> str:
        """The error message for the client: the provider's sanitized one, or else the node's."""
        return self.provider.words if self.provider and self.provider.words else self.why

    @property
    def headers(self) -> dict[str, str]:
        pause_s = self.provider.retry_after_s if self.provider else None
        return {} if pause_s is None else {"retry-after": str(math.ceil(pause_s))}


class ModelWriter(ABC):
    """Formats one response with an alphanumeric `id`. To stream it, call `text`, then `end`."""

    def __init__(self, id: str, created_s: int, request: ModelRequest) -> None:
        self._id = id
        self._created_s = created_s
        self._request = request
        self._sent_chars = 0

    @abstractmethod
    def whole(self, answer: Answer) -> Json:
        """Return the body of a non-streamed response."""

    def text(self, part: str) -> Iterator[Event]:
        """Yield the events for the next chunk of text."""
        if not self._sent_chars:
            yield from self._begin()
            yield from self._begin_text()
        self._sent_chars += len(part)
        yield self._text(part)

    def aside(self, text: str) -> Iterator[Event]:  # noqa: ARG002 - used by subclasses
        """Yield stream events that show the status note `text` separately from the model's reply.

        The default yields nothing, for model APIs that have no suitable event type.
        """
        return iter(())

    def end(self, answer: Answer) -> Iterator[Event]:
        """Yield the events for the unsent remainder of the response."""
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
    """A model API that the node serves to clients."""

    api: ModelApi
    read: Callable[[object], ModelRequest]  # parses a request body; raises MalformedInput
    write: Callable[[str, int, ModelRequest], ModelWriter]
    refuse: Callable[[ModelRefusal], Json]  # builds an error body


def line_of(event: Event, encode: Callable[[object], bytes]) -> bytes:
    """Encode a server-sent event. Data of None becomes OpenAI's `[DONE]` marker."""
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
    """Return the requested model name, or raise `MalformedInput`."""
    model = body.get("model")
    if not isinstance(model, str) or not model:
        raise MalformedInput("model: expected the name of a route")
    return model


def refuse_keys(body: Json, *keys: str) -> None:
    """Raise MalformedInput if the request `body` sets any of the unsupported fields `keys`."""
    for key in keys:
        if body.get(key):
            raise MalformedInput(f"{key}: this node does not support this field")


async def request_in[RequestT](
    data: bytes | bytearray, read: Callable[[object], RequestT]
) -> RequestT:
    """Decode the JSON request body `data`, and return the result of calling `read` on it.

    A large body is processed incrementally or in a thread, so that it does not block the event
    loop. Raises `MalformedInput`.
    """
    if len(data) <= BODY_BYTES_MAX and guest_json.values_in(bytes(data)) <= VALUES_MAX:
        return await in_thread_if(
            partial(read, body_of(bytes(data))), is_long=len(data) > LONG_BYTES // 4
        )
    # This parser is not strict, but `argument_of` rejects invalid values later.
    body = await long_json.read(data, values_max=LONG_VALUES_MAX)
    if body is None:
        raise MalformedInput("the request body is not JSON")
    return await in_thread(partial(read, body))


async def argument_of(prompt: Json) -> bytes:
    """Encode a prompt as a CBOR host call argument. Raises `MalformedInput`."""
    encode = partial(json_cbor.dumps, prompt, is_long=True)
    return await in_thread_if(encode, is_long=_is_long(prompt))


def _is_long(value: object) -> bool:
    """Return whether a JSON value is large enough to need encoding in a thread."""
    chars = 0
    values = [value]
    for item in values:  # the list grows during iteration
        if isinstance(item, str):
            chars += len(item)
        elif isinstance(item, dict | list):
            values += item.values() if isinstance(item, dict) else item
        if chars > BODY_BYTES_MAX or len(values) > VALUES_MAX // 4:
            return True
    return False


def body_of(data: bytes) -> Any:
    """Parse a request body as JSON. Raises MalformedInput if it is invalid or too large."""
    if guest_json.values_in(data) > VALUES_MAX:
        raise MalformedInput(f"the request has more than {VALUES_MAX} values")
    try:
        return guest_json.read(data.decode(), chars_max=len(data))
    except UnicodeDecodeError as malformed:
        raise MalformedInput("the request body is not UTF-8") from malformed


class ArgumentReader:
    """Parses the tool call arguments in one request, with a shared size limit.

    Arguments are JSON nested inside a string, so they escape the limit that `body_of` puts on the
    number of JSON values. This class allows VALUES_MAX values per tool call and LONG_VALUES_MAX per
    request, and checks both limits before it parses.
    """

    def __init__(self) -> None:
        self._left = LONG_VALUES_MAX

    def read(self, text: str) -> Any:
        """Parse one call's arguments. Raises `MalformedInput`."""
        if len(text) > BODY_BYTES_MAX:
            raise MalformedInput(f"JSON exceeds {BODY_BYTES_MAX} characters")
        values = guest_json.values_in(text.encode(errors="surrogatepass"))
        self._left -= values
        if self._left < 0 or values > VALUES_MAX:
            raise MalformedInput("too many values in the arguments of tool calls")
        return guest_json.read(text, chars_max=BODY_BYTES_MAX) if text else {}


def state_of(answer: Answer) -> str:
    """Pack the model's reasoning into an opaque string, or return "" if there is none.

    The client sends the string back in its next request, since some providers need it.
    """
    calls = answer.get("tool_calls", ())
    extras = {call["id"]: call["extra_content"] for call in calls if "extra_content" in call}
    state = {key: answer[key] for key in _STATE_KEYS if key in answer}
    if extras:
        state["calls"] = extras
    return STATE + guest_json.write(state) if state else ""


def restore_state(message: Json, text: object, reader: ArgumentReader) -> None:
    """Decode the model's reasoning state from `text`, and add it to `message`.

    Text that is not in the format of `state_of` is ignored.
    """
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
