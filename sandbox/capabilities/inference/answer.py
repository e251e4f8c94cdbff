"""Build the result that a guest receives from a model's response."""

import json
import re
from collections.abc import Container, Sequence
from dataclasses import dataclass
from typing import Any, Final

from sandbox.capabilities.confirmations import ModelTakeover
from sandbox.capabilities.inference.parsing import is_call_id
from sandbox.capabilities.inference.prompt import Table
from sandbox.capabilities.inference.route import Route
from sandbox.formats import guest_json
from sandbox.formats.text_calls import calls_in
from sandbox.rules.budget import Money

ANSWER_CHARS_MAX: Final = 512 * 1024  # the model's text plus its tool call arguments


@dataclass(frozen=True, slots=True)
class ModelAnswer:
    """A model's response as JSON for the guest, and its actual cost.

    `takeover` is set if a fallback model answered in place of the preferred model.
    """

    json: str
    cost: Money | None
    takeover: ModelTakeover | None = None


@dataclass(frozen=True, slots=True)
class AskedCall:
    """An unvalidated tool call from a model. Any field may be empty or invalid.

    `arguments` stays a string, since models can produce broken JSON. The guest parses it.
    """

    id: str
    name: str
    arguments: str
    extra: Table | None = None


def answer_of(
    *,
    text: str,
    route: Route,
    tokens_in: int | None,
    tokens_out: int | None,
    finish: str,
    cost: Money | None,
    tool_calls: Sequence[AskedCall] | None = None,
    reasoning: str = "",
    extra: Table | None = None,
    refusal: str = "",
    tokens_cached: int = 0,
) -> dict[str, Any]:
    """Build the result of `inference.prompt`.

    Token counts are None if the provider reported none. `tool_calls` is None if the prompt had no
    tools. The guest should send `reasoning` and `extra` back with the tool calls. `refusal` is the
    model's message if it declined to respond.
    """
    answer: dict[str, Any] = {
        "text": text,
        "model": route.name,
        "finish": finish,
        "usage": {"tokens_in": tokens_in, "tokens_out": tokens_out},
        "cost": None if cost is None else str(cost),
    }
    if route.is_lowered:
        answer["max_tokens"] = route.max_tokens
    if route.is_crowded:
        answer["context_nearly_full"] = True
    if tokens_cached:
        answer["usage"]["tokens_cached"] = tokens_cached
    if tool_calls is not None:
        answer["tool_calls"] = _calls_as_json(tool_calls)
    if tool_calls and reasoning:
        answer["reasoning_content"] = reasoning
    if tool_calls and extra:
        answer["extra_content"] = extra
    if refusal:
        answer["refusal"] = refusal
    return answer


def answer_of_vectors(
    vectors: Sequence[str], *, route: Route, tokens_in: int | None, cost: Money | None
) -> dict[str, Any]:
    """Build the result of an `embed` request. Each vector is little-endian float32 in base64."""
    return {
        "embeddings": vectors,
        "model": route.name,
        "usage": {"tokens_in": tokens_in, "tokens_out": 0},
        "cost": None if cost is None else str(cost),
    }


def with_text_calls(answer_json: str, offered: Container[str]) -> str:
    """If an answer's whole text spells out calls to `offered` tools, make them real tool calls.

    Small models often write a tool call as text.
    """
    answer = json.loads(answer_json)
    calls = [] if answer.get("tool_calls") else calls_in(answer["text"], offered)
    if not calls:
        return answer_json
    written = _calls_as_json([AskedCall("", name, arguments) for name, arguments in calls])
    return guest_json.write(answer | {"text": "", "tool_calls": written})


def _calls_as_json(calls: Sequence[AskedCall]) -> list[dict[str, Any]]:
    """Convert a model's tool calls to JSON objects for the agent.

    Invalid or duplicate IDs and invalid names are fixed, so that the agent can include the calls in
    its next prompt.
    """
    written: dict[str, dict[str, Any]] = {}
    for call in calls:
        id = call.id if is_call_id(call.id) and call.id not in written else f"call-{len(written)}"
        while id in written:
            id += "-"
        name = re.sub(r"[^A-Za-z0-9_-]", "_", call.name[:64]) or "_"
        written[id] = {"id": id, "name": name, "arguments": call.arguments or "{}"}
        if call.extra is not None:
            written[id]["extra_content"] = call.extra
    return list(written.values())
