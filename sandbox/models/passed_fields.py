"""The known fields of passthrough requests, and a heuristic for unknown ones.

Each field listed here is either harmless or validated by `passed_requests`. Any other field is
forwarded unless it is suspect: it contains a URL, or a name in it suggests tools, other models,
stored data or cost.

Sources: the request types in the `openai` and `anthropic` SDKs. The word list also draws on the
known parameters of OpenRouter, xAI, Gemini, vLLM, llama.cpp and LiteLLM.
"""

import re
from collections.abc import Mapping
from typing import Final

from sandbox.formats.original import ModelApi


def _set(words: str) -> frozenset[str]:
    return frozenset(words.split())


_OF_ALL: Final = _set(
    """model stream temperature top_p top_k tools tool_choice metadata cache_control service_tier
    max_tokens max_completion_tokens max_output_tokens"""
)
_OF_OPENAI: Final = _OF_ALL | _set(
    """parallel_tool_calls prompt_cache_key prompt_cache_options prompt_cache_retention reasoning
    safety_identifier store stream_options top_logprobs user"""
)
OF_BODIES: Final[Mapping[ModelApi, frozenset[str]]] = {
    "chat": _OF_OPENAI
    | _set(
        """messages n stop response_format functions function_call logit_bias reasoning_effort
        chat_template_kwargs modalities"""
    ),
    "responses": _OF_OPENAI
    | _set("input instructions include text max_tool_calls client_metadata"),
    "messages": _OF_ALL
    | _set(
        """messages system stop_sequences thinking output_config output_format
        context_management"""
    ),
}
# Keys of settings objects such as `reasoning`, `thinking` and `text`.
OF_SETTINGS: Final = _set(
    """type effort summary context format verbosity budget_tokens max_tokens task_budget mode ttl
    include_usage"""
)
OF_ITEMS: Final = _set(
    """type role content name id call_id tool_call_id tool_calls function_call refusal reasoning
    reasoning_content reasoning_details thinking extra_content arguments input output summary
    encrypted_content namespace action operation execution max_output_length cache_control"""
)
OF_PARTS: Final = _set(
    """type text refusal id name input content tool_use_id tool_name thinking signature data title
    context citations annotations logprobs cache_control prompt_cache_breakpoint"""
)
OF_TOOLS: Final = _set(
    """type name description function custom parameters input_schema output_schema input_examples
    format execution cache_control"""
)
ITEMS: Final = _set(
    """function_call function_call_output custom_tool_call custom_tool_call_output reasoning
    local_shell_call local_shell_call_output shell_call shell_call_output apply_patch_call
    apply_patch_call_output tool_search_call compaction"""
)
ITEMS_WITH_TOOLS: Final = _set("additional_tools tool_search_output")
PARTS: Final = _set(
    """text input_text output_text refusal reasoning_text tool_use tool_result tool_reference
    thinking redacted_thinking"""
)
ROLES: Final = _set("system developer user assistant tool function")
CHOICES: Final = _set("auto none required any tool function custom allowed_tools apply_patch shell")
# The client runs these tools, but the provider supplies their descriptions.
PROGRAM_TOOLS: Final = re.compile(
    r"local_shell|apply_patch|(bash|text_editor|memory|computer)_[0-9]{8}"
)
TIERS: Final = ("auto", "default", "flex", "standard_only")  # none costs more than the usual price
_BETAS: Final = re.compile(
    r"(claude-code|fine-grained-tool-streaming|token-efficient-tools|advanced-tool-use"
    r"|prompt-caching(-scope)?|extended-cache-ttl|context-management|computer-use"
    r"|thinking-token-count|model-context-window-exceeded)-[0-9-]{8,10}"
)
_SUSPECT_WORDS: Final = _set(
    """tool toolset search web internet online browse browser browsing ground grounding retrieval
    rag mcp plugin connector integration server container sandbox code interpreter execution
    computer agent skill assistant advisor guardrail moderation
    model fallback route routing provider preset deployment lora adapter
    tier priority speed fast geo region billing bill 1m
    n num best beam sample candidate choice completion generation token predict prediction budget
    max limit retry retries iteration compact compaction management cache cached ttl
    url uri link endpoint host base api oauth key credential header fetch source file document
    attachment image audio video modalities speech
    reference previous conversation thread store stored storage background persistent resumption
    webhook callback prompt template program extra options google"""
)
# Suspect substrings, for keys without separators that cannot be split into words.
_RUN_TOGETHER: Final = re.compile(
    "search|tool|mcp|token|fallback|bestof|previous|url$|fileid|predict|cache|inferencegeo"
)
_WORDS: Final = re.compile(r"[A-Z]?[a-z0-9]+|[A-Z]+")
_PLAIN_KEY: Final = re.compile(r"[A-Za-z0-9_.-]{1,64}")
_HAS_ADDRESS: Final = re.compile(r"://|^data:", re.IGNORECASE)
_NAME_KEYS: Final = ("type", "kind", "name")


def _folded(key: str) -> str:
    return re.sub(r"[_.-]", "", key).lower()


_KNOWN: Final = OF_ITEMS.union(OF_PARTS, OF_TOOLS, OF_SETTINGS, *OF_BODIES.values())
_FOLDED: Final = frozenset(map(_folded, _KNOWN))


def is_suspect(key: str, value: object) -> bool:
    """Return whether an unknown field might trigger a provider-side action or raise the cost.

    >>> is_suspect("min_p", 0.1), is_suspect("enableSearch", True), is_suspect("Stream", False)
    (False, True, True)
    """
    if not _PLAIN_KEY.fullmatch(key):
        return True
    # Some servers ignore case or underscores in keys, so a lookalike could override a checked
    # field.
    folded = _folded(key)
    is_lookalike = folded in _FOLDED and key not in _KNOWN
    return is_lookalike or bool(_RUN_TOGETHER.search(folded)) or _holds_suspect({key: value})


def has_suspect_word(name: str) -> bool:
    """Return whether `name` has unusual characters or contains a word from _SUSPECT_WORDS."""
    if not _PLAIN_KEY.fullmatch(name):
        return True
    words = {word.lower() for word in _WORDS.findall(name)} | set(name.lower().split("_"))
    return any(word in _SUSPECT_WORDS or word.removesuffix("s") in _SUSPECT_WORDS for word in words)


def is_harmless_beta(name: str) -> bool:
    """Return whether this `anthropic-beta` header value may be forwarded."""
    return bool(_BETAS.fullmatch(name)) or not has_suspect_word(name)


def _holds_suspect(value: object) -> bool:
    if isinstance(value, str):
        return bool(_HAS_ADDRESS.search(value[:4_096]))
    if isinstance(value, list):
        return any(map(_holds_suspect, value))
    if not isinstance(value, dict):
        return False
    names = [value[key] for key in _NAME_KEYS if isinstance(value.get(key), str)]
    return any(map(has_suspect_word, (*value, *names))) or any(map(_holds_suspect, value.values()))
