"""Decode streamed responses from all supported providers.

    openai      server-sent events, `data: {"choices": [{"delta": {…}}]}`, then `data: [DONE]`
    anthropic   server-sent events, `data: {"type": "content_block_delta", …}`, … `message_stop`
    ollama      one JSON object per line, `{"message": {…}}`, the last with "done": true

Embeddings arrive in one object: `{"data": [{"embedding": …}]}`, or Ollama's `{"embeddings": […]}`.

The node always streams, so that it can abort early, even though the agent receives the complete
response. Proxies often deviate from these protocols: they send comments, empty frames, `"error":
null`, no `[DONE]`, or no stream at all. The decoder therefore ignores lines without content, and
accepts any known end marker. If something that may contain text cannot be decoded, it raises
`RequestFailed` rather than return an incomplete response.
"""

import base64
import struct
from dataclasses import dataclass, field
from typing import Any, Final, Self

from sandbox.capabilities.inference.answer import ANSWER_CHARS_MAX, AskedCall
from sandbox.capabilities.inference.parsing import CALL_ID_CHARS_MAX, CALLS_MAX
from sandbox.errors import MalformedInput, RequestFailed
from sandbox.formats import guest_json
from sandbox.formats.plain_text import replace_unprintable
from sandbox.models.provider_refusals import check_event
from sandbox.models.provider_usage import TokenCounts

FINISH_CHARS_MAX: Final = 32
REASONING_CHARS_MAX: Final = 128 * 1024
BLOCKS_MAX: Final = 256  # signed thinking blocks per response; later ones are dropped
VECTOR_VALUES_MAX: Final = 1 << 17  # total across all embeddings


@dataclass(slots=True)
class PartialToolCall:
    """A tool call being received. `arguments` contains fragments of a JSON string."""

    id: str = ""
    name: str = ""
    arguments: list[str] = field(default_factory=list)
    extra: dict[str, Any] | None = None


@dataclass(slots=True)
class PartialAnswer:
    """A response being received. Its strings may contain lone surrogates; see `utf8_chunks`.

    Attributes:
        chars: The total length of the text and tool calls.
        calls: The tool calls, in the order that they started.
        thoughts: Fragments of the model's reasoning.
        state: Other state to send back with the tool calls, by field name.
        declined: Fragments of the model's refusal message.
        places: Maps each tool call index in the provider's stream to the call being assembled for
            it.
        vectors_wanted: The expected number of embeddings, or 0 for a text response.
        vectors: The embeddings, in the format for `answer_of_vectors`.
        passed: The complete, redacted response to a passthrough request.
    """

    parts: list[str] = field(default_factory=list)
    chars: int = 0
    calls: list[PartialToolCall] = field(default_factory=list)
    thoughts: list[str] = field(default_factory=list)
    places: dict[int, PartialToolCall] = field(default_factory=dict)
    state: dict[str, Any] = field(default_factory=dict)
    declined: list[str] = field(default_factory=list)
    counts: TokenCounts = field(default_factory=TokenCounts)
    finish: str = ""  # the provider's finish reason
    is_done: bool = False  # the stream has ended
    vectors_wanted: int = 0
    vectors: list[str] = field(default_factory=list)
    passed: dict[str, Any] | None = None

    @classmethod
    def of_whole(cls, answer: dict[str, Any]) -> Self:
        """Build an instance from a complete model response that a helper process has decoded.

        The same size limits apply as for a streamed response.

        Raises:
            RequestFailed: It is malformed or too long.
        """
        whole = cls(is_done=True)
        calls = answer.get("calls")
        extra = answer.get("extra")
        whole._feed_message({"refusal": answer.get("refusal"), "thinking": answer.get("reasoning")})
        whole.feed_text(answer.get("text"))
        for item in calls if isinstance(calls, list) else ():
            if not isinstance(item, dict):
                raise RequestFailed("the model sent a tool call that is not an object")
            call = whole._begin_call()
            call.id = _word(item.get("id"))
            call.name = _word(item.get("name"))
            whole._add_arguments(call, item.get("arguments"))
        whole.state = extra if isinstance(extra, dict) else {}
        whole._end(answer.get("finish"))
        return whole

    @property
    def text(self) -> str:
        return "".join(self.parts)

    @property
    def reasoning(self) -> str:
        """The model's reasoning, or "" if it is too long to send back in a later prompt."""
        is_short = sum(map(len, self.thoughts)) <= REASONING_CHARS_MAX
        return "".join(self.thoughts) if is_short else ""

    @property
    def extra(self) -> dict[str, Any] | None:
        """The provider's reasoning state, or None if it is empty or too large to send back."""
        try:
            text = _json([[[[self.state]]]])  # nested as deeply as it will be in a prompt
        except RequestFailed:
            return None
        return self.state if self.state and len(text) <= REASONING_CHARS_MAX else None

    @property
    def tool_calls(self) -> tuple[AskedCall, ...]:
        return tuple(
            AskedCall(call.id, call.name, "".join(call.arguments), call.extra)
            for call in self.calls
        )

    @property
    def is_complete(self) -> bool:
        """Whether the text is complete. Token counts may still follow."""
        return self.is_done or bool(self.finish)

    def feed(self, event: dict[str, Any]) -> None:
        """Add one stream event from any provider.

        Raises:
            RequestFailed: The event is an error, or its content cannot be decoded.
            ProviderRefused: The provider refused before producing any output.
        """
        has_begun = self.chars or self.thoughts or self.state or self.is_complete
        check_event(event, has_begun=bool(has_begun))
        kind = event.get("type")
        if self.vectors_wanted:
            self._feed_vectors(event)
        elif isinstance(kind, str) and kind.startswith(("message", "content_block")):
            self._feed_anthropic(kind, event)
        else:
            self._feed_openai(event)
        self.counts.feed(event, has_text=bool(self.chars))
        if self.vectors_wanted:
            self.counts.tokens_out = 0

    def _feed_openai(self, event: dict[str, Any]) -> None:
        """Add an OpenAI or Ollama event."""
        choices = event.get("choices")
        for choice in choices[:1] if isinstance(choices, list) else ():
            if not isinstance(choice, dict):
                raise RequestFailed("the model's response has a choice that is not an object")
            delta = choice.get("delta")
            if isinstance(delta, dict):
                self._feed_message(delta)
                self._end(delta.get("finish_reason"))
            if not self.chars:  # ignore a final event that repeats the whole response
                self._feed_message(choice.get("message"))
            self._end(choice.get("finish_reason"))
        self._feed_message(event.get("message"))
        if event.get("done") is True:
            self._end(event.get("done_reason") or "stop")
            self.is_done = True

    def _feed_vectors(self, event: dict[str, Any]) -> None:
        found = event.get("embeddings")
        if found is None:
            items = event.get("data")
            items = items if isinstance(items, list) else []
            found = [item.get("embedding") for _, item in sorted(enumerate(items), key=_rank)]
        if not isinstance(found, list) or len(found) != self.vectors_wanted:
            raise RequestFailed(
                "the model returned the wrong number of embeddings (expected "
                f"{self.vectors_wanted})"
            )
        self.vectors = [_vector(vector) for vector in found]
        self.is_done = True

    def _feed_message(self, message: object) -> None:
        """Add the text and tool calls from a message or delta."""
        if not isinstance(message, dict):
            return
        self._add(message.get("content"))
        if isinstance(refusal := message.get("refusal"), str):
            self._measure(refusal)
            self.declined.append(refusal)
        self._feed_reasoning(message)
        calls = message.get("tool_calls") or ()
        for call in calls if isinstance(calls, list) else (calls,) if calls else ():
            if not isinstance(call, dict):
                raise RequestFailed("the model sent a tool call that is not an object")
            self._feed_call(call)

    def _feed_reasoning(self, message: dict[str, Any]) -> None:
        """Add reasoning text. Its length is bounded by the stream's size limit."""
        for key in ("reasoning_content", "thinking", "reasoning"):
            if isinstance(thought := message.get(key), str) and thought:
                self.thoughts.append(thought)
                if key == "reasoning":  # such a server rejects `reasoning_content`
                    self.state["field"] = key
                break
        details = message.get("reasoning_details")  # from OpenRouter and similar gateways
        for detail in details if isinstance(details, list) else ():
            if isinstance(detail, dict):
                self._add_thinking("reasoning_details", detail, ("text", "summary", "signature"))

    def _add_thinking(self, name: str, block: dict[str, Any], texts: tuple[str, ...]) -> None:
        """Add a streamed `block` of model reasoning to the list `state[name]`.

        If `block` continues the previous block, the two are merged by concatenating the string
        fields named in `texts`.
        """
        blocks = self.state.setdefault(name, [])
        last = blocks[-1] if blocks else {}
        pieces = {key: block[key] for key in texts if isinstance(block.get(key), str)}
        if not (blocks and pieces and all(last.get(k) == block.get(k) for k in ("type", "index"))):
            if len(blocks) < BLOCKS_MAX:
                blocks.append(dict(block))
            return
        for key, piece in pieces.items():
            before = last.get(key)
            before = before if isinstance(before, str) else ""
            if len(before) <= REASONING_CHARS_MAX:  # beyond that, `extra` drops the state
                last[key] = before + piece

    def _feed_call(self, part: dict[str, Any]) -> None:
        """Merge a streamed fragment of a tool call into the response.

        A new index or ID starts a new call, as does a tool name in a fragment that has neither.
        Providers differ here: Gemini sends no index, and some others use 0 for all calls.
        """
        function = part.get("function")
        function = function if isinstance(function, dict) else {}
        index = part.get("index")
        id = _word(part.get("id"))
        name = _word(function.get("name"))
        if type(index) is int:
            call = self.places.get(index)
        else:
            call = self.calls[-1] if self.calls and (id or not name) else None
        if call is None or (id and call.id and id != call.id):
            call = self._begin_call()
            if type(index) is int:
                self.places[index] = call
        call.id = call.id or id
        call.name = call.name or name
        extra = part.get("extra_content")
        if isinstance(extra, dict):
            call.extra = extra
            self._measure(_json(extra))
        self._add_arguments(call, function.get("arguments"))

    def _feed_anthropic(self, kind: str, event: dict[str, Any]) -> None:
        delta = event.get("delta")
        message = event.get("message")
        delta = delta if isinstance(delta, dict) else {}
        if kind == "message":  # a non-streamed response
            message = event
        if isinstance(message, dict):
            blocks = message.get("content")
            for block in blocks if isinstance(blocks, list) else ():
                self._feed_block(block)
            self._end(message.get("stop_reason"))
        elif kind == "content_block_start":
            self._feed_block(event.get("content_block"))
        elif kind == "content_block_delta":
            self._add(delta.get("text"))
            if delta.get("type") in ("thinking_delta", "signature_delta"):
                piece = delta | {"type": "thinking"}
                self._add_thinking("thinking_blocks", piece, ("thinking", "signature"))
            if "partial_json" in delta:
                if not self.calls:
                    raise RequestFailed("the model sent tool arguments without a tool call")
                self._add_arguments(self.calls[-1], delta["partial_json"])  # blocks do not overlap
        elif kind == "message_delta":
            self._end(delta.get("stop_reason"))
        elif kind == "message_stop":
            self.is_done = True

    def _feed_block(self, block: object) -> None:
        if not isinstance(block, dict):
            raise RequestFailed("the model sent a content block that is not an object")
        if block.get("type") == "text":
            self._add(block.get("text"))
        elif block.get("type") in ("thinking", "redacted_thinking"):
            self._add_thinking("thinking_blocks", block, ())
        elif block.get("type") == "tool_use":
            call = self._begin_call()
            call.id = _word(block.get("id"))
            call.name = _word(block.get("name"))
            self._add_arguments(call, block.get("input") or None)

    def _begin_call(self) -> PartialToolCall:
        if len(self.calls) == CALLS_MAX:
            raise RequestFailed(f"the model's response has more than {CALLS_MAX} tool calls")
        call = PartialToolCall()
        self.calls.append(call)
        self._measure(" ")  # even a call without arguments counts as output
        return call

    def _add_arguments(self, call: PartialToolCall, part: object) -> None:
        if part is None:
            return
        text = part if isinstance(part, str) else _json(part)
        self._measure(text)
        call.arguments.append(text)

    def _add(self, content: object) -> None:
        """Append `content`, a string or a list of content parts, to the response text."""
        for part in content if isinstance(content, list) else [content]:
            self.feed_text(part.get("text") if isinstance(part, dict) else part)

    def feed_text(self, part: object) -> None:
        """Append a chunk of response text. Raises `RequestFailed`."""
        if part is None:
            return
        if not isinstance(part, str):
            raise RequestFailed("the model sent content that is not text")
        self._measure(part)
        self.parts.append(part)

    def _measure(self, part: str) -> None:
        self.chars += len(part)
        if self.chars > ANSWER_CHARS_MAX:
            raise RequestFailed(f"the model's response has more than {ANSWER_CHARS_MAX} characters")
        if part:
            self.counts.tokens_out = None  # any earlier count is now out of date

    def _end(self, finish: object) -> None:
        if isinstance(finish, str) and finish:
            self.finish = replace_unprintable(finish[:FINISH_CHARS_MAX], "")


def _rank(placed: tuple[int, object]) -> tuple[int, bool]:
    """Return an embedding's sort key: its `index`, or else its position in the list.

    Gemini omits index 0, so an item without an index wins a tie.
    """
    place, item = placed
    if not isinstance(item, dict) or type(item.get("index")) not in {int, type(None)}:
        raise RequestFailed("the model returned an embedding with an invalid index")
    return (place, False) if item.get("index") is None else (item["index"], True)


def _vector(value: object) -> str:
    """Normalize an embedding, given as base64 or a list of numbers, to base64 float32."""
    try:
        if isinstance(value, str):
            data = base64.b64decode(value, validate=True)
        elif isinstance(value, list):
            data = struct.pack(f"<{len(value)}f", *value)
        else:
            data = b""
    except (ValueError, struct.error, OverflowError) as malformed:
        raise RequestFailed("the model returned an invalid embedding") from malformed
    if not data or len(data) % 4:
        raise RequestFailed("the model returned an invalid embedding")
    return base64.b64encode(data).decode()


def _word(value: object) -> str:
    return value[: CALL_ID_CHARS_MAX + 1] if isinstance(value, str) else ""


def _json(value: object) -> str:
    try:
        text = guest_json.write(value)
        guest_json.check_depth(text)
        return text
    except (MalformedInput, RecursionError) as malformed:
        raise RequestFailed("the model sent a tool call that is not JSON") from malformed
