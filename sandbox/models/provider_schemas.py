"""Adapt a prompt's JSON schemas for the providers that accept only a subset of JSON Schema.

Gemini and Kimi reject a whole request because of one keyword. Only those keywords are rewritten,
and every other provider receives the schemas as the agent wrote them, unless it rejects them.
"""

import re
from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final

from sandbox.capabilities.inference.prompt import Prompt
from sandbox.formats import guest_json

Rewrite = Callable[[dict[str, Any]], None]  # changes one subschema in place

_GEMINI_MODEL: Final = re.compile(r"(^|[/:])gemini\b")
_GEMINI_HOST: Final = "generativelanguage.googleapis.com"
_KIMI: Final = re.compile("kimi|moonshot")
# Gemini would require `items` again for a nested array, so the fallback allows every other type.
_NOT_ARRAYS: Final = ("string", "number", "boolean", "object", "null")


def with_accepted_schemas(prompt: Prompt, model: str, host: str) -> Prompt:
    """Return `prompt` with schemas that `model` accepts.

    The model's name is checked as well as `host`, because a gateway may forward the request.
    """
    if host == _GEMINI_HOST or _GEMINI_MODEL.search(model.lower()):
        return _with_rewritten(prompt, _for_gemini)
    if _KIMI.search(f"{model.lower()} {host}"):
        return _with_rewritten(prompt, _for_kimi)
    return prompt


def with_simple_schemas(prompt: Prompt) -> Prompt:
    """Return `prompt` with schemas that both Gemini and Kimi accept, for an unrecognized model."""
    return _with_rewritten(prompt, _for_gemini)


def _with_rewritten(prompt: Prompt, rewrite: Rewrite) -> Prompt:
    tools = tuple(replace(tool, schema=_rewritten(tool.schema, rewrite)) for tool in prompt.tools)
    return replace(prompt, tools=tools, schema=_rewritten(prompt.schema, rewrite))


def _rewritten(schema: Any, rewrite: Rewrite) -> Any:
    """Return a copy of `schema` with `rewrite` applied to it and its subschemas. Never raises.

    Only the keywords below are searched for subschemas. Any others are copied unchanged.
    """
    if isinstance(schema, list):
        return [_rewritten(option, rewrite) for option in schema]
    if not isinstance(schema, dict):
        return schema
    copy = dict(schema)
    for key in copy.keys() & {"items", "additionalProperties", "anyOf"}:
        copy[key] = _rewritten(copy[key], rewrite)
    for key in copy.keys() & {"properties", "$defs"}:
        if isinstance(copy[key], dict):
            copy[key] = {name: _rewritten(member, rewrite) for name, member in copy[key].items()}
    rewrite(copy)
    return copy


def _for_kimi(schema: dict[str, Any]) -> None:
    """Remove an empty `items`, which means the same as no `items`."""
    if schema.get("items") == {}:
        del schema["items"]


def _for_gemini(schema: dict[str, Any]) -> None:
    """Give an empty `items` a type, and move an `enum` that Gemini rejects to the description."""
    if schema.get("items") == {}:
        schema["items"] = {"anyOf": [{"type": kind} for kind in _NOT_ARRAYS]}
    choices = schema.get("enum")
    if "type" not in schema or not isinstance(choices, list):
        return
    # Gemini rejects an enum that has an empty string, a number or a boolean.
    if any(choice == "" or isinstance(choice, int | float) for choice in choices):
        del schema["enum"]
        listed = f"one of {', '.join(map(guest_json.write, choices))}"
        about = schema.get("description")
        schema["description"] = f"{about} ({listed})" if about else listed
