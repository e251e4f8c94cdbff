"""Assemble a provider's stream events into a complete response, preserving all fields.

The node always requests a stream, so that it can see progress and abort early.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any, Final

from sandbox.capabilities.inference.answer import ANSWER_CHARS_MAX
from sandbox.capabilities.inference.parsing import CALLS_MAX
from sandbox.errors import MalformedInput, RequestFailed
from sandbox.formats import guest_json
from sandbox.formats.original import ModelApi
from sandbox.models.openai import OF_MESSAGE
from sandbox.models.protocol import CUT_OFF, FILTERED, ArgumentReader, Json

BLOCKS_MAX: Final = 1_024
# Delta fields that are complete values rather than fragments. Some servers repeat them.
_WHOLE: Final = frozenset({"role", "id", "type", "name", "format", "extra_content"})
_ENDS: Final = ("response.completed", "response.incomplete")
# Some servers use nonstandard finish reasons such as "eos", which make typed clients throw.
_FINISH_REASONS: Final = ("length", "tool_calls", "content_filter", "function_call")
_ENDS_OF_OTHERS: Final = {
    "tool_calls": "tool_use",
    "length": "max_tokens",
    "content_filter": "refusal",
}
_STOP_REASONS: Final = (
    *("end_turn", "max_tokens", "stop_sequence", "tool_use", "pause_turn", "refusal"),
    "model_context_window_exceeded",
)
_PROVIDER_TOOLS: Final = (
    *("server_tool_use", "mcp_", "web_search", "web_fetch", "file_search", "x_search"),
    *("code_interpreter", "code_execution", "image_generation"),
)


class Stage(Enum):
    """The role of an event within a streamed response."""

    HEAD = auto()  # no output yet, so the provider may still refuse
    TEXT = auto()  # continues the current text
    TURN = auto()  # all earlier text is complete
    END = auto()
    NONE = auto()  # not forwarded to the client


@dataclass(frozen=True, slots=True)
class Piece:
    """A fragment of a model's streamed text within one of the provider's events.

    Attributes:
        channel: Identifies the text that the fragment belongs to, since one response can stream
            several, such as its reply and its reasoning.
        holder, key: The fragment is the string at `holder[key]`.
        event_with: Builds a new event that appends a given string to the same text.
    """

    channel: tuple[object, ...]
    holder: Json
    key: str
    event_with: Callable[[str], Json]


class _Text(list[str]):
    """A growing string, stored as a list of fragments."""


class Assembly(ABC):
    """Assembles one response from its stream events. `feed` and `whole` raise `RequestFailed`.

    Args:
        route: The model name to put in the response.
        head: Fallback values for `id` and `created`.
    """

    def __init__(self, route: str, head: Json) -> None:
        self.is_complete = self.is_done = False
        self._route = route
        self._head = head
        self._whole: Json = {}
        self._chars = 0

    @abstractmethod
    def feed(self, event: Json) -> Stage:
        """Add an event to the response, and normalize it in place for the client."""

    @abstractmethod
    def pieces(self, event: Json) -> Iterator[Piece]:
        """Yield the text deltas in an event that was already passed to `feed`."""

    def closing_events(self) -> Iterator[Json]:
        """Yield any extra events to send to the client before the final one."""
        yield from ()

    def whole(self) -> Json:
        found: Json = _joined(self._whole)
        return found

    def _merge(self, table: Json, delta: Mapping[str, Any]) -> None:
        """Merge `delta` into `table`, appending to strings and arrays. Never mutates `delta`."""
        for key, value in delta.items():
            before = table.get(key)
            if isinstance(value, str) and key not in _WHOLE:
                self._count(len(value))
                if not isinstance(before, _Text):
                    before = table[key] = _Text([before] if isinstance(before, str) else [])
                before.append(value)
            elif isinstance(value, dict) and key not in _WHOLE:
                table[key] = before if isinstance(before, dict) else {}
                self._merge(table[key], value)
            elif isinstance(value, list):
                table[key] = before if type(before) is list else []
                table[key] += value
            elif value or before is None:
                table[key] = value

    def _count(self, chars: int) -> None:
        self._chars += chars
        if self._chars > 2 * ANSWER_CHARS_MAX:  # doubled to allow for reasoning
            raise RequestFailed(
                f"the model's response has more than {2 * ANSWER_CHARS_MAX} characters"
            )


class _Chat(Assembly):
    """Assembles a chat completion, filling in fields that servers omit, such as call indices."""

    def __init__(self, route: str, head: Json) -> None:
        super().__init__(route, head)
        self._choice: Json = {}
        self._message: Json = {"role": "assistant", "content": None}
        self._calls: list[Json] = []
        self._places: dict[int, int] = {}  # the provider's index -> position in `_calls`
        self._details: list[Json] = []
        self._has_begun = False

    def feed(self, event: Json) -> Stage:
        choices = _tables(event, "choices")
        event |= {key: event.get(key) or value for key, value in self._head.items()}
        event |= {"object": "chat.completion.chunk", "model": self._route}
        usage = _table(event.get("usage"))
        counts = [usage.get(key) for key in ("prompt_tokens", "completion_tokens")]
        if all(type(count) is int for count in counts):
            usage.setdefault("total_tokens", sum(filter(None, counts)))
        if choices or usage:
            self._whole |= {key: value for key, value in event.items() if value is not None}
        if not choices:
            return Stage.NONE
        choice, *others = choices
        if others or choice.get("index"):
            raise RequestFailed("the model's response has more than one choice")
        delta = _table(choice.get("delta"))
        message = _table(choice.pop("message", None))
        delta = delta if delta or self._chars else message  # a non-streamed response
        finish = choice.get("finish_reason") or delta.get("finish_reason")
        calls = len(self._calls)
        self._add(delta)
        choice |= {"index": 0, "delta": delta if self._has_begun else {"role": "assistant"} | delta}
        reason = _finish_reason(finish, has_calls=bool(self._calls)) if finish else None
        if finish and finish not in (reason, "stop"):
            choice.setdefault("native_finish_reason", finish)  # as OpenRouter does
        choice["finish_reason"] = reason
        self._has_begun = True
        self._merge(self._choice, {"logprobs": choice.get("logprobs")})
        rest = choice.keys() - {"delta", "logprobs"}
        self._choice |= {key: choice[key] for key in rest if choice[key] is not None}
        self.is_complete |= bool(finish)
        if self.is_complete:
            return Stage.END
        if len(self._calls) > calls:
            return Stage.TURN
        return Stage.TEXT if any(delta[key] for key in delta.keys() - {"role"}) else Stage.HEAD

    def _add(self, delta: Json) -> None:
        if isinstance(delta.get("content"), list):  # parts, as in a prompt
            delta["content"] = "".join(
                str(part.get("text", "")) for part in _tables(delta, "content")
            )
        apart = ("tool_calls", "reasoning_details")
        self._merge(self._message, {key: delta[key] for key in delta if key not in apart})
        for call in _tables(delta, "tool_calls"):
            self._add_call(call)
        for detail in _tables(delta, "reasoning_details"):
            last = self._details[-1] if self._details and "data" not in detail else {}
            if not last or any(last.get(key) != detail.get(key) for key in ("type", "index")):
                self._details.append({})
            self._merge(self._details[-1], detail)

    def _add_call(self, part: Json) -> None:
        """Merge a streamed fragment of a tool call into the response.

        A fragment starts a new call if it has a new index or ID. A fragment without either field
        starts a new call if it names a tool.
        """
        index = part.get("index")
        id = part.get("id")
        function = _table(part.get("function"))
        if type(index) is int:
            place = self._places.get(index)
        else:
            may_continue = self._calls and (id or not function.get("name"))
            place = len(self._calls) - 1 if may_continue else None
        if place is None or (id and id != self._calls[place]["id"]):
            place = len(self._calls)
            if place == CALLS_MAX:
                raise RequestFailed(f"the model's response has more than {CALLS_MAX} tool calls")
            part |= {"id": id or f"call-{place}", "type": part.get("type") or "function"}
            self._calls.append({})
            if type(index) is int:
                self._places[index] = place
        if isinstance(function.get("arguments"), dict):
            function["arguments"] = guest_json.write(function["arguments"])
        part.pop("index", None)
        self._merge(self._calls[place], part)
        part["index"] = place

    def pieces(self, event: Json) -> Iterator[Piece]:
        delta = event["choices"][0]["delta"]
        yield from self._pieces_in((), delta, lambda part: part)
        for key in ("tool_calls", "reasoning_details"):
            for item in _tables(delta, key):
                fixed = {name: item[name] for name in ("index", "type") if name in item}
                fixed = fixed if key != "tool_calls" else {"index": item["index"]}
                channel = (key, str(item.get("index")))
                yield from self._pieces_in(channel, item, lambda p, k=key, f=fixed: {k: [f | p]})

    def _pieces_in(
        self, channel: tuple[object, ...], table: Json, delta_with: Callable[..., Json]
    ) -> Iterator[Piece]:
        for key, value in table.items():
            if key in _WHOLE or key in {"data", "signature", "finish_reason"}:
                continue
            if isinstance(value, dict):
                yield from self._pieces_in((*channel, key), value, _within(delta_with, key))
            elif isinstance(value, str):
                yield Piece((*channel, key), table, key, _within(delta_with, key, self._chunk))

    def closing_events(self) -> Iterator[Json]:
        if extra := self._carried():
            yield self._chunk({"tool_calls": [{"index": 0, "extra_content": extra}]})

    def _carried(self) -> Json | None:
        """Return the model's opaque reasoning state in the form that is attached to a tool call.

        Clients send tool calls back in their next request, so the state returns with them. Return
        None if the response has no such state or no tool calls.
        """
        if not (self._details and self._calls):
            return None
        return {OF_MESSAGE: {"reasoning_details": _joined(self._details)}}

    def _chunk(self, delta: Json) -> Json:
        head = {key: self._whole[key] for key in ("id", "object", "created", "model")}
        return head | {"choices": [{"index": 0, "delta": delta, "finish_reason": None}]}

    def whole(self) -> Json:
        lists = {"tool_calls": self._calls, "reasoning_details": self._details}
        message = _joined(self._message | {key: items for key, items in lists.items() if items})
        message["content"] = message["content"] or None
        for call in message.get("tool_calls", ()):
            if function := _table(call.get("function")):
                function["arguments"] = function.get("arguments") or "{}"
        if extra := self._carried():
            first = message["tool_calls"][0]
            first["extra_content"] = _table(first.get("extra_content")) | extra
        finish = {"index": 0, "finish_reason": "tool_calls" if self._calls else "stop"}
        choice = finish | _joined(self._choice) | {"message": message}
        head = self._head | {"model": self._route} | self._whole
        head.pop("obfuscation", None)  # per-event padding
        return head | {"object": "chat.completion", "choices": [choice]}


class _Messages(Assembly):
    """Assembles a response from Anthropic's Messages API."""

    def __init__(self, route: str, head: Json) -> None:
        super().__init__(route, head)
        self._blocks: dict[object, Json] = {}

    def feed(self, event: Json) -> Stage:
        index = str(event.get("index"))
        delta = _table(event.get("delta"))
        match event.get("type"):
            case "message_start":
                message = event["message"] = {
                    **{"id": self._head["id"], "type": "message", "role": "assistant"},
                    **{"content": [], **_table(event.get("message")), "model": self._route},
                }
                self._whole = dict(message)
                return Stage.HEAD
            case "content_block_start":
                self._begin(index, _table(event.get("content_block")))
            case "content_block_delta":
                if index not in self._blocks:
                    self._begin(index, {"type": "text"})
                grown = {key: value for key, value in delta.items() if key != "type"}
                if "citation" in grown:
                    grown["citations"] = [grown.pop("citation")]
                self._merge(self._blocks[index], grown)
                return Stage.TEXT
            case "message_delta":
                if delta.get("stop_reason") not in (None, "", *_STOP_REASONS):
                    has_calls = any(
                        block.get("type") == "tool_use" for block in self._blocks.values()
                    )
                    reason = _finish_reason(delta["stop_reason"], has_calls=has_calls)
                    delta["stop_reason"] = _ENDS_OF_OTHERS.get(reason, "end_turn")
                counts = {k: v for k, v in _table(event.get("usage")).items() if v is not None}
                others = {key: event[key] for key in event.keys() - {"type", "delta", "usage"}}
                self._whole |= delta | others | {"usage": _table(self._whole.get("usage")) | counts}
                self.is_complete |= bool(delta.get("stop_reason"))
            case "message_stop":
                self.is_complete = self.is_done = True
            case "ping":
                return Stage.TEXT if self._blocks and not self.is_complete else Stage.NONE
        return Stage.END if self.is_complete else Stage.TURN

    def _begin(self, index: str, block: Json) -> None:
        _refuse_provider_tool(block)
        if len(self._blocks) == BLOCKS_MAX:
            raise RequestFailed(f"the model's response has more than {BLOCKS_MAX} content blocks")
        self._blocks[index] = _joined(block)  # a copy

    def pieces(self, event: Json) -> Iterator[Piece]:
        delta = _table(event.get("delta"))
        for key in ("text", "thinking", "partial_json"):
            if event.get("type") == "content_block_delta" and isinstance(delta.get(key), str):
                more = _within(lambda part: event | {"delta": delta | part}, key)
                yield Piece((str(event.get("index")), key), delta, key, more)

    def whole(self) -> Json:
        blocks = _joined(list(self._blocks.values()))
        for block in blocks:
            if text := block.pop("partial_json", None):
                block["input"] = {"arguments": text}  # the fallback for invalid JSON
                with suppress(MalformedInput):
                    block["input"] = ArgumentReader().read(str(text))
        return self._whole | {"content": blocks}


class _Responses(Assembly):
    """Assembles a response from OpenAI's Responses API, whose last event contains all of it."""

    def __init__(self, route: str, head: Json) -> None:
        super().__init__(route, head)
        self._items: list[Json] = []

    def feed(self, event: Json) -> Stage:
        kind = str(event.get("type"))
        response = _table(event.get("response"))
        if response:
            response["model"] = self._route
        for item in (_table(event.get("item")), *_tables(response, "output")):
            _refuse_provider_tool(item)
        if kind == "response.output_item.done" and len(self._items) < BLOCKS_MAX:
            self._items.append(_table(event.get("item")))
        if kind in _ENDS:
            self._whole = response | {"output": response.get("output") or self._items}
            self.is_complete = self.is_done = True
            return Stage.END
        if response:
            return Stage.HEAD
        is_delta = kind.endswith(".delta") or kind == "keepalive"
        self._count(len(event["delta"]) if isinstance(event.get("delta"), str) else 0)
        return Stage.TEXT if is_delta else Stage.TURN

    def pieces(self, event: Json) -> Iterator[Piece]:
        if isinstance(event.get("delta"), str):
            channel = (str(event.get("type")), str(event.get("output_index")))
            yield Piece(channel, event, "delta", lambda text: event | {"delta": text})


ASSEMBLIES: Final[Mapping[ModelApi, Callable[[str, Json], Assembly]]] = {
    "chat": _Chat,
    "messages": _Messages,
    "responses": _Responses,
}


def _finish_reason(finish: object, *, has_calls: bool) -> str:
    """Map any server's finish reason to OpenAI's `finish_reason`."""
    word = str(finish).lower()
    if word in _FINISH_REASONS:
        return word
    if word in CUT_OFF:
        return "length"
    if word in FILTERED:
        return "content_filter"
    return "tool_calls" if has_calls else "stop"


def _within(
    outer: Callable[..., Json], key: str, finish: Callable[[Json], Json] = dict
) -> Callable[[Any], Json]:
    """Return the function `value -> finish(outer({key: value}))`, for building nested events."""
    return lambda value: finish(outer({key: value}))


def _refuse_provider_tool(item: Json) -> None:
    """Abort a response in which the model uses a tool that runs on the provider's servers.

    Such tools are already rejected in requests, so this is a second line of defense.
    """
    if str(item.get("type")).startswith(_PROVIDER_TOOLS):
        raise RequestFailed("the model sent a response that uses a provider-side tool")


def _joined(value: Any) -> Any:
    if isinstance(value, _Text):
        return "".join(value)
    if isinstance(value, dict):
        return {key: _joined(member) for key, member in value.items()}
    return list(map(_joined, value)) if isinstance(value, list) else value


def _table(value: object) -> Json:
    return value if isinstance(value, dict) else {}


def _tables(holder: Json, key: str) -> list[Json]:
    found = holder.get(key) or []
    if not isinstance(found, list) or not all(isinstance(item, dict) for item in found):
        raise RequestFailed(f"the model sent a response with malformed {key}")
    return found
