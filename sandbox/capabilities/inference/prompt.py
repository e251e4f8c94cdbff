"""A validated request to a model, and the estimate of its size."""

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final, Literal

from sandbox.formats import guest_json
from sandbox.formats.original import Original
from sandbox.formats.request_size import TOKENS_AN_IMAGE, TOKENS_FOR_TOOLS, RequestSize, size_of

LONG_BYTES: Final = 64 << 10  # prompts with more text are processed in a thread

# Upper bounds on the bytes that our encoders add per message, and per tool or tool call.
_BYTES_PER_MESSAGE = 64
_BYTES_PER_TOOL = 96
_WORK_PER_MESSAGE = 32  # processing overhead, in equivalent bytes of text

Role = Literal["system", "user", "assistant", "tool"]

Table = Mapping[str, Any]  # a JSON object
Choice = Literal["auto", "none", "required"]


@dataclass(frozen=True, slots=True)
class PromptImage:
    """A base64 image in a prompt.

    URLs are rejected, because the provider would fetch them without the node's permission checks.
    """

    media_type: str
    base64: str


@dataclass(frozen=True, slots=True)
class ToolDefinition:
    """A tool that the model may ask for; `schema` is the JSON schema of its arguments.

    `strict` asks the provider to guarantee that the arguments follow the schema.
    """

    name: str
    description: str
    schema: Table
    strict: bool = False


@dataclass(frozen=True, slots=True)
class ToolCall:
    """A tool call from an earlier model response.

    `extra` is the provider's `extra_content`, which Gemini requires us to send back.
    """

    id: str
    name: str
    arguments: Table
    extra: Table | None = None


@dataclass(frozen=True, slots=True)
class Message:
    """One message in a conversation. A `tool` message contains the result for `tool_call_id`.

    `reasoning` is the reasoning that preceded the tool calls, which DeepSeek requires us to send
    back. `extra` is `extra_content`: opaque reasoning state that only its provider can read.
    """

    role: Role
    content: str
    images: tuple[PromptImage, ...] = ()
    tool_calls: tuple[ToolCall, ...] = ()
    tool_call_id: str = ""
    reasoning: str = ""
    extra: Table | None = None

    @property
    def texts(self) -> tuple[str, ...]:
        """All non-empty strings in the message, including those in its tool calls."""
        texts = [self.content, self.reasoning, self.tool_call_id]
        if self.extra is not None:
            texts.append(guest_json.write(self.extra))
        for call in self.tool_calls:
            tables = (guest_json.write(call.arguments), guest_json.write(call.extra or {}))
            texts += (call.id, call.name, *tables)
        return tuple(filter(None, texts))

    @property
    def measured(self) -> tuple[object, int]:
        """The inputs for estimating this message's size in tokens, as a pair.

        The first item is a JSON value with the message's contents, in which images are replaced by
        their hashes. The second is the number of extra tokens for framing, tool calls and images.
        """
        # Measure the arguments as a JSON string, since some providers receive them double-encoded.
        calls = [
            (call.id, call.name, guest_json.write(call.arguments), call.extra)
            for call in self.tool_calls
        ]
        images = [hashlib.sha256(image.base64.encode()).hexdigest() for image in self.images]
        parts = (self.role, self.content, self.tool_call_id, self.reasoning, self.extra)
        hidden_tokens = _BYTES_PER_MESSAGE + len(images) * TOKENS_AN_IMAGE
        hidden_tokens += sum(_BYTES_PER_TOOL + len(call.name) for call in self.tool_calls)
        return [*parts, *calls, *images], hidden_tokens


@dataclass(frozen=True, slots=True)
class Prompt:
    """A request to a model.

    If `model` is None, the router chooses a route (a configured model). `max_tokens` and
    `reasoning_effort` default to that route's settings, and `strict` may be inferred from `schema`.
    Other options that are None, such as `temperature`, are left to the provider's defaults.

    Attributes:
        tool_choice: Whether the model may or must call tools.
        tool: The tool that it must call if `tool_choice` is `required`, or empty for any.
        embed: Strings to embed. If set, only `model` and `dimensions` also apply.
        parallel_tool_calls: False limits a response to one tool call.
        reasoning_effort: One of EFFORTS.
        strict: Asks the provider to guarantee that the response matches `schema`.
        json_object: The response may be any JSON object. `schema` is then `{"type": "object"}`.
        dimensions: The length of each embedding.
        counted_bytes: The cached value of `text_bytes`.
        counted_size: The cached value of `size`.
        original: The provider-format request that this prompt was translated from.
    """

    messages: tuple[Message, ...]
    model: str | None = None
    max_tokens: int | None = None
    temperature: float | None = None
    stop: tuple[str, ...] = ()
    tools: tuple[ToolDefinition, ...] = ()
    schema: Table | None = None
    tool_choice: Choice = "auto"
    tool: str = ""
    embed: tuple[str, ...] = ()
    parallel_tool_calls: bool | None = None
    reasoning_effort: str | None = None
    strict: bool | None = None
    json_object: bool = False
    dimensions: int | None = None
    counted_bytes: int | None = field(default=None, compare=False)
    counted_size: RequestSize | None = field(default=None, compare=False)
    original: Original | None = field(default=None, compare=False)

    @property
    def text_bytes(self) -> int:
        """The total size of the prompt's text, excluding images."""
        return sum(map(len, self._texts)) if self.counted_bytes is None else self.counted_bytes

    @property
    def is_long(self) -> bool:
        """Whether processing the whole prompt would block the event loop."""
        return self.text_bytes + len(self.messages) * _WORK_PER_MESSAGE > LONG_BYTES

    @property
    def size(self) -> RequestSize:
        """An upper bound on the prompt's token count, valid for every provider format."""
        if self.counted_size is not None:
            return self.counted_size
        tools = [(tool.name, tool.description, tool.schema, tool.strict) for tool in self.tools]
        # Measure the schema as a string, since some providers receive it as text in the prompt.
        schema = None if self.schema is None else guest_json.write(self.schema)
        head = [tools, self.tool_choice, self.tool, self.reasoning_effort, self.stop, self.embed]
        loose_tokens = len(tools) * _BYTES_PER_TOOL + (TOKENS_FOR_TOOLS if tools or schema else 0)
        return size_of(
            [*head, schema, self.strict, self.json_object, self.parallel_tool_calls],
            (message.measured for message in self.messages),
            loose_tokens=loose_tokens + len(self.embed) * _WORK_PER_MESSAGE,
        )

    @property
    def tokens_max(self) -> int:
        return self.size.tokens_max

    @property
    def images_bytes(self) -> int:
        """The size of all images, in base64."""
        return sum(len(image.base64) for message in self.messages for image in message.images)

    @property
    def texts(self) -> tuple[bytes, ...]:
        """All guest-supplied content that would leave the node, for secret scanning."""
        images = (image.base64 for message in self.messages for image in message.images)
        # Scanning one joined string is faster than scanning the many strings of a long prompt.
        texts = (b"\0".join(self._texts),) if self.is_long else self._texts
        return (*texts, *map(str.encode, (*self.stop, *images)))

    @property
    def _texts(self) -> tuple[bytes, ...]:
        texts = [*self.embed, *(text for message in self.messages for text in message.texts)]
        for tool in self.tools:
            texts += (tool.name, tool.description, guest_json.write(tool.schema))
        if self.schema is not None:
            texts.append(guest_json.write(self.schema))
        return tuple(map(str.encode, texts))

    @property
    def fields(self) -> tuple[str, ...]:
        """The keys used to look up this prompt's risk level in the `[risk]` configuration table."""
        optional = (
            ("model", self.model is not None),
            ("max_tokens", self.max_tokens is not None),
            ("temperature", self.temperature is not None),
            ("stop", bool(self.stop)),
            ("images", any(message.images for message in self.messages)),
            ("tools", bool(self.tools)),
            ("schema", self.schema is not None),
            ("embed", bool(self.embed)),
        )
        return ("inference.prompt", *(f"inference.{name}" for name, is_set in optional if is_set))
