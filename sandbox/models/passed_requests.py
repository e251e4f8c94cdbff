"""Sanitize a client's request for passthrough to a provider with the same API.

    body ── examine ──▶ PassedRequest ── the gate ──▶ body_for ──▶ the provider

The node re-serializes the body, so the provider cannot interpret a duplicate key differently than
we did. docs/spec/passed-requests.md lists every change that is made.
"""

import hashlib
import re
from collections.abc import Iterable, Iterator, Mapping, Set
from typing import Any, Final

from sandbox.capabilities.inference.display import digest_of_image, shown_of
from sandbox.capabilities.inference.parsing import MESSAGES_MAX, TOKENS_MAX, read_image
from sandbox.capabilities.inference.prompt import LONG_BYTES
from sandbox.capabilities.inference.route import CACHE_PERCENTS, Route
from sandbox.errors import MalformedInput
from sandbox.formats import guest_json, request_size
from sandbox.formats.original import ModelApi, PassedRequest
from sandbox.formats.request_size import TOKENS_AN_IMAGE, TOKENS_FOR_TOOLS, RequestSize
from sandbox.hostcall import IMAGES_BYTES_MAX, PROMPT_BYTES_MAX
from sandbox.models import passed_fields as known
from sandbox.models.openai import OF_MESSAGE, ROLES, image_in
from sandbox.models.protocol import STATE, Json, list_of, refuse_keys, table_of, without_none
from sandbox.models.provider_bodies import LIMITS
from sandbox.models.responses import optional_tools

LEFT_OUT_MAX: Final = 16  # how many removed names to report
THINKING_TOKENS_MIN: Final = 1_024  # Anthropic's minimum `budget_tokens`
_TOKENS_A_PROGRAM_TOOL: Final = 2_048  # Anthropic documents up to 735 for its description
# Dropping these would silently change the response, so they are refused instead.
_REFUSED: Final = (
    *("previous_response_id", "conversation", "background", "prompt", "mcp_servers", "container"),
    "thread",
)
_SETTINGS: Final = (
    *("reasoning", "thinking", "text", "output_config", "stream_options", "prompt_cache_options"),
    "chat_template_kwargs",
)
_RISKS: Final = {
    "temperature": ("temperature",),
    "stop": ("stop", "stop_sequences"),
    "schema": ("response_format", "output_format", "output_config", "text"),
    "max_tokens": LIMITS,
}
# These may change between turns of a conversation without affecting its token count.
_LOOSE: Final = (
    *("model", "stream", "stream_options", "temperature", "top_p", "seed", "metadata", "user"),
    *("client_metadata", "safety_identifier", "prompt_cache_key", *LIMITS),
)
_VERSION: Final = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}")
_BETAS_MAX: Final = 32


def examine(api: ModelApi, body: Json, headers: Iterable[tuple[str, str]]) -> PassedRequest:
    """Return a sanitized copy of a client's request, without modifying `body`.

    This takes time linear in the size of `body`, so use a thread for large requests.

    Raises:
        MalformedInput: The request is malformed, or needs provider-side tools or storage.
    """
    for _ in _leaves(body):  # check the nesting depth before recursing
        pass
    check = _Check(api)
    passed = check.body(body)
    allowed = check.headers(headers)
    leaves = [*_leaves(passed), *allowed.values()]
    text = b"\0".join(leaf.encode(errors="surrogatepass") for leaf in leaves)
    images = [image.encode() for _, _, image in check.images]
    if len(text) > PROMPT_BYTES_MAX or sum(map(len, images)) > IMAGES_BYTES_MAX:
        raise MalformedInput(f"JSON exceeds {PROMPT_BYTES_MAX} bytes, excluding images")
    is_long = len(text) > LONG_BYTES
    shown = passed | ({"headers": allowed} if allowed else {})
    written = guest_json.write(shown, is_long=is_long)
    shown_text = shown_of(shown, written)
    risks = [name for name, keys in _RISKS.items() if any(passed.get(key) for key in keys)]
    if images:
        risks.append("images")
    if check.has_tools:
        risks.append("tools")
    size = check.size(passed, allowed, has_schema="schema" in risks, leaves=len(leaves))
    # Restore the images, which were replaced by hashes for measuring and display.
    for holder, key, image in check.images:
        holder[key] = image
    return PassedRequest(
        api,
        passed,
        allowed,
        left_out=tuple(check.left_out)[:LEFT_OUT_MAX],
        max_tokens=_limit_in(body),
        size=size,
        cache_percent=_cache_percent(leaves),
        texts=(text, *images),
        fields=tuple(f"inference.{name}" for name in risks),
        shown=shown_text,
        sha256=hashlib.sha256(written.encode()).hexdigest(),
        is_long=is_long or sum(map(len, images)) > LONG_BYTES,
        unabridged="" if shown_text == written else written,
    )


def body_for(request: PassedRequest, route: Route, *, effort: str | None, is_openai: bool) -> Json:
    """Build the body with which a client's request is forwarded to the model provider.

    Args:
        request: The result of `examine`.
        route: Supplies the model name and the output limit.
        effort: The route's reasoning effort, used if the request has none.
        is_openai: Whether the server supports OpenAI's newer forms, which many silently ignore:
            `max_completion_tokens`, the `developer` role, and text split into parts.
    """
    body = {key: value for key, value in request.body.items() if key not in LIMITS}
    body |= {"model": route.model, "stream": True}
    if request.api == "chat" and not is_openai:
        body["messages"] = [
            _with_whole_text(_with_old_role(message)) for message in body["messages"]
        ]
    if request.api == "responses":
        if not is_openai and isinstance(body["input"], list):
            body["input"] = [_with_old_role(item) for item in body["input"]]
        if effort and "effort" not in (reasoning := body.get("reasoning") or {}):
            body["reasoning"] = reasoning | {"effort": effort}
        return body | {"max_output_tokens": route.max_tokens, "store": False}
    if request.api == "messages":
        return _with_thinking(body, route.max_tokens, effort) | {"max_tokens": route.max_tokens}
    if effort and not body.get("reasoning_effort") and not body.get("reasoning"):
        body["reasoning_effort"] = effort
    body["stream_options"] = (body.get("stream_options") or {}) | {"include_usage": True}
    is_new = is_openai and not request.body.get("max_tokens")
    return body | {"max_completion_tokens" if is_new else "max_tokens": route.max_tokens}


def _with_old_role(item: Json) -> Json:
    role = ROLES.get(str(item.get("role")))
    return item | {"role": role} if role and item.get("type") in (None, "message") else item


def _with_whole_text(message: Json) -> Json:
    """Join a message's content parts into one string, if they are all plain text."""
    parts = message.get("content")
    if not isinstance(parts, list) or not parts:
        return message
    texts = [part.get("text") for part in parts]
    are_plain = parts == [{"type": "text", "text": str(text)} for text in texts]
    return message | {"content": "\n\n".join(texts)} if are_plain else message


def _with_thinking(body: Json, max_tokens: int, effort: str | None) -> Json:
    """Apply the default reasoning `effort` to an Anthropic request.

    Also adjust its thinking token budget to fit the output limit `max_tokens`.
    """
    thinking = body.get("thinking") or {}
    output = body.get("output_config") or {}
    budget = thinking.get("budget_tokens")
    if isinstance(budget, int) and budget >= max_tokens > THINKING_TOKENS_MIN:
        lower = max(THINKING_TOKENS_MIN, max_tokens * 4 // 5)
        return body | {"thinking": thinking | {"budget_tokens": lower}}
    if thinking or "effort" in output or effort is None:
        return body
    if effort == "none":
        return body | {"thinking": {"type": "disabled"}}
    return body | {"output_config": output | {"effort": effort.replace("minimal", "low")}}


def _cache_percent(leaves: list[str]) -> int:
    """Return the highest possible prompt cache write price, as a percentage of the input price.

    `leaves` are all keys and values in the request. The result is 0 if none is `cache_control`.
    """
    return CACHE_PERCENTS["1h" if "1h" in leaves else "5m"] if "cache_control" in leaves else 0


def _limit_in(body: Json) -> int | None:
    limits = [body[key] for key in reversed(LIMITS) if body.get(key) is not None]
    if not all(type(limit) is int and 1 <= limit <= TOKENS_MAX for limit in limits):
        raise MalformedInput(f"max_tokens must be an integer from 1 to {TOKENS_MAX}")
    return limits[0] if limits else None


def _leaves(body: Json) -> Iterator[str]:
    """Yield all keys and values as strings. Raises `MalformedInput` if nested too deeply."""
    level: list[Any] = [body]
    for _ in range(guest_json.DEPTH_MAX + 1):
        below: list[Any] = []
        for value in level:
            if isinstance(value, dict) and value:
                yield from value
                below += value.values()
            elif isinstance(value, list) and value:
                below += value
            else:
                yield str(value)
        level = below
    if level:
        raise MalformedInput(f"the request is nested deeper than {guest_json.DEPTH_MAX} levels")


class _Check:
    """Validates a client's model request, and copies the parts that are safe to forward.

    Methods raise `MalformedInput`.

    Attributes:
        images: (object, key, data) for each image found. In the copy, `object[key]` holds the
            image's hash until the caller puts `data` back.
    """

    def __init__(self, api: ModelApi) -> None:
        self.left_out: dict[str, None] = {}
        self.images: list[tuple[Json, str, str]] = []
        self.has_tools = False
        self._api = api
        self._key = "input" if api == "responses" else "messages"
        self._optional: tuple[str, ...] = ()  # tool types that may be dropped
        self._hidden_tokens = 0  # image and tool tokens that the byte count misses
        self._messages: list[tuple[object, int]] = []  # each with its hidden tokens
        self._deferred: dict[str, int] = {}  # deferred tools' sizes, charged per reference

    def body(self, given: Json) -> Json:
        refuse_keys(given, *_REFUSED)
        if given.get("n") not in (None, 1) or given.get("web_search_options") is not None:
            raise MalformedInput(
                "multiple choices and provider-side tools are not supported; omit the "
                "request fields 'n' and 'web_search_options'"
            )
        if any(modality != "text" for modality in list_of(given, "modalities")):
            raise MalformedInput("modalities: only text is supported")
        self._optional = optional_tools(given) if self._api == "responses" else ()
        body = self._kept(given, known.OF_BODIES[self._api])
        self._leave_out(body, "service_tier", unless=(None, *known.TIERS))
        self._leave_out(body, "store", unless=(None, False))
        for key in _SETTINGS:
            if body.get(key) is not None:
                body[key] = self._settings(table_of(body[key], key))
        if body.get("context_management"):
            self._keep_clearing(body)
        if body.get("tools") is not None:
            body["tools"] = self._tools(list_of(body, "tools"))
        self.has_tools |= bool(body.get("functions"))
        self._choice(body.get("tool_choice"))
        for key in ("system", "instructions"):
            if isinstance(body.get(key), list | dict):
                body[key] = self._parts(body[key])
        key = self._key
        if key == "input" and isinstance(body.get(key), str):
            self._messages.append((body[key], 0))
            return body
        if not 1 <= len(list_of(body, key)) <= MESSAGES_MAX:
            raise MalformedInput(f"expected 1 to {MESSAGES_MAX} messages in the request")
        of_head = self._hidden_tokens
        for item in body[key]:
            self._hidden_tokens = 0
            if found := self._item(table_of(item, key)):
                self._messages.append((found, self._hidden_tokens))
        self._hidden_tokens = of_head
        return body | {key: [message for message, _ in self._messages]}

    def size(self, body: Json, headers: object, *, has_schema: bool, leaves: int) -> RequestSize:
        """Return an upper bound on the input tokens of a sanitized request body.

        Call this while the body's images are still replaced by their hashes.
        """
        has_many = leaves - len(self._messages) > guest_json.VALUES_MAX
        loose = {key: value for key, value in body.items() if key in _LOOSE}
        head = {key: value for key, value in body.items() if key not in {*_LOOSE, self._key}}
        tokens = self._hidden_tokens + (TOKENS_FOR_TOOLS if self.has_tools or has_schema else 0)
        tokens += len(request_size.bytes_of(loose, has_many_values=has_many))
        return request_size.size_of(
            [head, headers], self._messages, loose_tokens=tokens, has_many_values=has_many
        )

    def headers(self, given: Iterable[tuple[str, str]]) -> dict[str, str]:
        found = {}
        betas = list[str]()
        for name, value in given if self._api == "messages" else ():
            if name == "anthropic-version" and _VERSION.fullmatch(value):
                found[name] = value
            elif name == "anthropic-beta":
                betas += filter(None, map(str.strip, value.split(",")))
        kept = [beta for beta in betas if known.is_harmless_beta(beta)][:_BETAS_MAX]
        for beta in sorted(set(betas).difference(kept)):
            self._note(beta)
        return found | ({"anthropic-beta": ",".join(kept)} if kept else {})

    def _kept(self, table: Json, keys: Set[str]) -> Json:
        """Copy a JSON object, dropping unknown fields that might cause an action or extra cost.

        The fields in `keys` are known, and are always kept.
        """
        kept = {}
        for key, value in table.items():
            if key in keys or not known.is_suspect(key, value):
                kept[key] = value
            elif value not in (None, False, [], {}):
                self._note(key)
        if kept.get("cache_control") is not None:
            mark = kept["cache_control"] = self._kept(
                table_of(kept["cache_control"], "cache_control"), {"type", "ttl"}
            )
            self._leave_out(mark, "ttl", unless=tuple(CACHE_PERCENTS))
        return kept

    def _leave_out(self, table: Json, key: str, *, unless: tuple[object, ...]) -> None:
        if key in table and table[key] not in unless:
            del table[key]
            self._note(key)

    def _note(self, name: str) -> None:
        self.left_out[re.sub(r"[^A-Za-z0-9_.-]", "_", name[:64])] = None

    def _settings(self, given: Json) -> Json:
        settings = self._kept(given, known.OF_SETTINGS)
        self._leave_out(settings, "mode", unless=("standard", "implicit", "explicit"))
        self._leave_out(settings, "ttl", unless=("30m",))
        return settings

    def _keep_clearing(self, body: Json) -> None:
        """Remove all but the `clear_*` edits from the request's `context_management` field.

        Other kinds of edit make the model generate more than once for a single request.
        """
        edits = list_of(table_of(body["context_management"], "context_management"), "edits")
        edits = [table_of(edit, "edits") for edit in edits]
        kept = [edit for edit in edits if str(edit.get("type")).startswith("clear_")]
        if len(kept) < len(edits):
            self._note("context_management")
        keys = {"type", "trigger", "keep", "clear_at_least", "clear_tool_inputs", "exclude_tools"}
        body["context_management"] = {"edits": [self._kept(edit, keys) for edit in kept]}

    def _choice(self, choice: object) -> None:
        tools = list_of(choice, "tools") if isinstance(choice, dict) else []
        for entry in (choice, *tools) if choice is not None else ():
            kind = entry.get("type") if isinstance(entry, dict) else entry
            if not isinstance(kind, str) or kind not in known.CHOICES:
                raise MalformedInput(f"tool_choice: this node does not support {str(kind)[:40]}")

    def _tools(self, given: list[Any]) -> list[Json]:
        tools = [table_of(item, "tools") for item in given]
        kept = []
        for tool in tools:
            if tool.get("type") in self._optional and not _runs_at_program(tool):
                self._note(tool["type"])
            else:
                kept.append(self._tool(tool))
        self.has_tools |= bool(kept)
        return kept

    def _tool(self, given: Json) -> Json:
        kind = given.get("type")
        if not _runs_at_program(given):
            raise MalformedInput(f"tools: this node does not support {str(kind)[:40]}")
        if kind == "namespace":
            tool = self._kept(given, known.OF_TOOLS | {"tools"})
            return tool | {"tools": self._tools(list_of(given, "tools"))}
        if kind not in (None, "function", "custom"):
            self._hidden_tokens += _TOKENS_A_PROGRAM_TOOL
        if given.get("defer_loading"):
            written = request_size.bytes_of(given, has_many_values=True)
            self._deferred[str(given.get("name"))] = len(written)
        return self._kept(given, known.OF_TOOLS | {"max_characters"})

    def _item(self, given: Json) -> Json | None:
        """Sanitize one message or `input` item. Return None to drop it."""
        kind = str(given.get("type") or "message")
        if kind in known.ITEMS_WITH_TOOLS and self._api == "responses":
            item = self._kept(given, known.OF_ITEMS | {"tools"})
            return item | {"tools": self._tools(list_of(given, "tools"))}
        if kind != "message" and kind not in known.ITEMS:
            return _unknown(given)
        if kind == "message" and str(given.get("role")) not in known.ROLES:
            raise MalformedInput("the role of a message must be system, user, assistant or tool")
        _refuse_own_state(given.get("encrypted_content"))
        if kind == "reasoning" and not (given.get("encrypted_content") or given.get("content")):
            return None  # a bare ID, which refers to state that the provider was told not to store
        item = self._kept(given, known.OF_ITEMS)
        for key in ("content", "output"):
            if isinstance(item.get(key), list | dict) and kind != "shell_call_output":
                item[key] = self._parts(item[key])
        return self._with_state(item) if item.get("tool_calls") else item

    def _with_state(self, message: Json) -> Json:
        """Move the model's opaque reasoning state from the first tool call back to `message`.

        The node attached it to that call in its response, so that the client would send it back.
        """
        calls = [table_of(call, "tool_calls") for call in list_of(message, "tool_calls")]
        if not all(call.get("type") in (None, "function", "custom") for call in calls):
            raise MalformedInput("tool_calls: expected function calls")
        extra = calls[0].get("extra_content")
        if not isinstance(extra, dict) or OF_MESSAGE not in extra:
            return message
        rest = dict(extra)
        state = table_of(rest.pop(OF_MESSAGE), "extra_content")
        if state.keys() != {"reasoning_details"}:
            _refuse_own_state(STATE)
        first = without_none(calls[0] | {"extra_content": rest or None})
        return state | message | {"tool_calls": [first, *calls[1:]]}

    def _parts(self, given: object) -> list[Json]:
        if not isinstance(given, list):
            raise MalformedInput("content: expected a string, or an array of parts")
        return [self._part(table_of(part, "content")) for part in given]

    def _part(self, given: Json) -> Json:
        match given:
            case {"type": "image_url", "image_url": dict(image)}:
                image = self._image(self._kept(image, {"url"}), "url")
                return self._kept(given, known.OF_PARTS | {"image_url"}) | {"image_url": image}
            case {"type": "image_url" | "input_image", "image_url": str()}:
                return self._image(self._kept(given, known.OF_PARTS | {"image_url"}), "image_url")
            case {"type": "image", "source": {"type": "base64"} as source}:
                image = self._image(self._kept(source, {"type", "data"}), "data")
                return self._kept(given, known.OF_PARTS | {"source"}) | {"source": image}
            case {"type": "document", "source": {"type": "text"} as source}:
                text = self._kept(source, {"type", "data"})
                return self._kept(given, known.OF_PARTS | {"source"}) | {"source": text}
        if str(given.get("type")) not in known.PARTS:
            return _unknown(given)
        _refuse_own_state(given.get("data"))
        if given["type"] == "tool_reference":
            self._hidden_tokens += self._deferred.get(str(given.get("tool_name")), 0)
        part = self._kept(given, known.OF_PARTS)
        if isinstance(part.get("content"), list | dict):
            part["content"] = self._parts(part["content"])
        return part

    def _image(self, holder: Json, key: str) -> Json:
        """Validate the image at `holder[key]`, and replace it with its size and hash."""
        text = holder.get(key)
        given = {"raw": text, "mediaType": holder.get("media_type")}
        image = given if key == "data" else image_in(text)
        read_image(image)
        self.images.append((holder, key, str(text)))
        self._hidden_tokens += TOKENS_AN_IMAGE
        holder[key] = digest_of_image(image)
        return holder


def _runs_at_program(tool: Mapping[str, Any]) -> bool:
    match tool:
        case {"type": "tool_search"}:
            return tool.get("execution") == "client"
        case {"type": "shell"}:
            return tool.get("environment") == {"type": "local"}
        case {"type": str(kind)}:
            return kind in {"function", "custom", "namespace"} or bool(
                known.PROGRAM_TOOLS.fullmatch(kind)
            )
    return tool.get("type") is None and bool(tool.keys() & {"input_schema", "function"})


def _unknown(given: Json) -> Json:
    """Return a message item or content part of an unknown type, if it looks harmless.

    Raises `MalformedInput` if it might trigger a provider-side action or raise the cost.
    """
    kind = given.get("type")
    rest = {key: value for key, value in given.items() if key not in {"type", "role", "text"}}
    is_text = isinstance(given.get("text", ""), str)
    if (
        not (isinstance(kind, str) and kind.islower() and is_text)
        or known.has_suspect_word(kind)
        or any(known.is_suspect(*field) for field in rest.items())
    ):
        raise MalformedInput(f"this node does not support {str(kind)[:40]}")
    return given


def _refuse_own_state(text: object) -> None:
    """Raise `MalformedInput` if `text` is model reasoning in this node's own encoding.

    The node gives clients such strings when it translates between model APIs, and clients send them
    back. No provider can decode them, so they must not be forwarded.
    """
    if isinstance(text, str) and text.startswith(STATE):
        raise MalformedInput(
            "this reasoning state was created by the node, and cannot be passed to a provider"
        )
