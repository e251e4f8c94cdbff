"""Parse and classify a model provider's error responses.

A provider's message may echo part of an API key, which redaction cannot detect. We therefore also
reduce each error to a code and a parameter name from fixed lists, which are safe to show to anyone.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass
from email.utils import parsedate_to_datetime
from typing import Any, Final

from sandbox.errors import ProviderRefusal, RequestFailed
from sandbox.formats.plain_text import replace_unprintable

WORDS_CHARS_MAX: Final = 16 << 10
WAIT_S_MAX: Final = 86_400.0
TOO_LONG: Final = "context_length_exceeded"
# OpenAI's error codes, with the lowercase phrases that other providers use instead. The first match
# wins. In a phrase with " … ", both parts must occur.
_CODES: Final = {
    TOO_LONG: (
        *("exceed_context_size", "context length", "context size", "context window"),
        *(
            "prompt is too long",
            "maximum prompt length",
            "exceed context limit",
            "exceeds the maximum number of tokens",
        ),
    ),
    "insufficient_quota": ("billing_error", "credit balance", "insufficient balance"),
    "invalid_api_key": ("authentication_error", "api key not valid", "incorrect api key"),
    "model_not_found": (
        *("deploymentnotfound", "not_found_error model"),
        *("model … not found", "model … not exist"),
    ),
    "rate_limit_exceeded": ("rate_limit_error", "resource_exhausted"),
    "overloaded": ("overloaded_error", "server_is_overloaded"),
    "content_filter": ("content_policy_violation",),
    "unsupported_parameter": ("unknown_parameter",),
    "unsupported_value": (),
    "invalid_value": ("invalid_type", "above_max", "below_min"),
    "invalid_json_schema": ("invalid_function_parameters",),
    "request_too_large": (),
    "permission_denied": ("permission_error", "unsupported_country"),
}
_PARAMS: Final = re.compile(
    r"\b(max_completion_tokens|max_output_tokens|max_tokens|temperature|stop_sequences|stop"
    r"|stream_options|parallel_tool_calls|tool_choice|reasoning_effort|response_format|strict"
    r"|dimensions|output_config)\b"
)
_OTHER_PARAMS: Final = {"model", "messages", "input", "tools", "text", "reasoning", "thinking"}
_UNSUPPORTED: Final = re.compile(
    "unsupported|not support|deprecated|not permitted|unknown[ _](param|name|field)|unrecognized"
)
# Errors that can arrive as a stream event after HTTP 200, before any output.
_STATUSES: Final = {
    "overloaded": 529,
    "rate_limit_exceeded": 429,
    "insufficient_quota": 429,
    TOO_LONG: 400,
}
# For a model without vision, llama.cpp and Ollama return 500 and OpenRouter returns 404, although
# only another prompt can help.
_NO_IMAGES: Final = re.compile("^image input is not supported|(required for|support) image input")
# A plain word or number, with punctuation, that cannot be mistaken for an API key.
_PLAIN_WORD: Final = re.compile(r"[(`'\"]?([A-Z]?[a-z_']{0,21}|[0-9,]{1,9}|[<>=+])[)`'\".,:;]{0,3}")
_CREDENTIALS: Final = re.compile(r"key|secret|credential|bearer|auth|token\b", re.IGNORECASE)
_NUMBER: Final = re.compile(r"[0-9]{1,12}(\.[0-9]{1,9})?")


@dataclass(frozen=True, slots=True)
class ErrorBody:
    """A parsed provider error.

    Attributes:
        facts: The details that are safe to show to anyone.
        words: The provider's message, which is printable but may contain secrets.
        is_code_quoted: The code came from the provider, rather than being inferred.
        is_unsupported: The model does not support `facts.param` at all, whatever its value.
    """

    facts: ProviderRefusal
    words: str = ""
    is_code_quoted: bool = False
    is_unsupported: bool = False


class ProviderRefused(Exception):
    """The provider rejected the request with an error response."""

    def __init__(self, refusal: ErrorBody) -> None:
        super().__init__(refusal.facts.status)
        self.refusal = refusal


class AnswerFailed(RequestFailed):
    """The model provider reported an error in its response stream. The call may still be billed.

    `words` is the provider's error message, which may contain secrets.
    """

    def __init__(self, words: str) -> None:
        super().__init__("an error instead of the answer")
        self.words = words


def read_refusal(status: int, body: object, *, retry_after_s: float | None = None) -> ErrorBody:
    """Parse the JSON body of an error response, in any provider's format.

    >>> read_refusal(400, {"error": {"message": "`temperature` is deprecated"}}).facts.param
    'temperature'
    """
    body = body[0] if isinstance(body, list) and body else body  # Gemini
    body = body if isinstance(body, dict) else {}
    error = body.get("error") or body
    error = error if isinstance(error, dict) else {"message": error}
    words = replace_unprintable(_text(error.get("message") or error.get("detail")))
    given = [_text(error.get(key))[:64] for key in ("code", "type", "status")]
    haystack = " ".join([*filter(None, given), words[:1_000]]).lower()
    quoted = next((value for value in given if value in _CODES), "")
    found = (
        code
        for code, signs in _CODES.items()
        for sign in signs
        if all(part in haystack for part in sign.split(" … "))
    )
    is_unsupported = bool(_UNSUPPORTED.search(haystack))
    param = _param(_text(error.get("param"))[:200], words if is_unsupported else "")
    wait_s = _retry_delay_s(error) if retry_after_s is None else retry_after_s
    status = 400 if status in {404, 500} and _NO_IMAGES.search(words[:1_000]) else status
    facts = ProviderRefusal(status, quoted or next(found, ""), param, wait_s)
    return ErrorBody(facts, words, is_code_quoted=bool(quoted), is_unsupported=is_unsupported)


def says_too_long(words: str) -> bool:
    """Return whether an error message has a phrase that means "the prompt is too long"."""
    return any(sign in words.lower() for sign in _CODES[TOO_LONG])


def redact_possible_keys(words: str) -> str:
    """Replace everything in a provider's message that could be part of an API key with "…".

    >>> redact_possible_keys("prompt is too long: 9000 tokens > 8192 maximum (key sk-A1b2)")
    'prompt is too long: 9000 tokens > 8192 maximum (key …'
    """
    return " ".join(word if _PLAIN_WORD.fullmatch(word) else "…" for word in words[:500].split())


def safe_reason(words: str) -> str:
    """Return what an agent may read of a provider's message: nothing if it is about credentials.

    >>> safe_reason("`tool_use` ids must be unique"), safe_reason("the key ending in 1234 is wrong")
    ('`tool_use` ids must be unique', '')
    """
    return "" if _CREDENTIALS.search(words) else redact_possible_keys(words)


def check_event(event: dict[str, Any], *, has_begun: bool) -> None:
    """Raise if a stream event is an error.

    Raises:
        ProviderRefused: It is a known refusal, and there has been no output yet.
        AnswerFailed: It is any other error.
    """
    response = event.get("response")
    holder = response if isinstance(response, dict) else event
    if not holder.get("error") and event.get("type") != "error":
        return
    refusal = read_refusal(200, holder)
    if has_begun or refusal.facts.code not in _STATUSES:
        raise AnswerFailed(refusal.words)
    raise ProviderRefused(read_refusal(_STATUSES[refusal.facts.code], holder))


def retry_after_s(headers: Iterable[tuple[str, str]], *, now_unix_s: float) -> float | None:
    """Return the retry delay in seconds from a response's headers, or None.

    >>> retry_after_s([("Retry-After", "Thu, 01 Jan 1970 00:01:00 GMT")], now_unix_s=15)
    45.0

    Source: RFC 9110 §10.2.3; OpenAI and Azure also send milliseconds.
    """
    values = {name.lower(): value.strip() for name, value in headers}
    for name, unit_s in (("retry-after-ms", 0.001), ("retry-after", 1.0)):
        if _NUMBER.fullmatch(values.get(name, "")):
            return min(float(values[name]) * unit_s, WAIT_S_MAX)
    try:
        wait_s = parsedate_to_datetime(values.get("retry-after", "")[:64]).timestamp() - now_unix_s
    except ValueError, OverflowError:
        return None
    return min(max(wait_s, 0.0), WAIT_S_MAX)


def _retry_delay_s(error: dict[str, Any]) -> float | None:
    """Return the retry delay from Google's `RetryInfo`, which has a form such as "7s"."""
    details = error.get("details")
    for detail in details if isinstance(details, list) else ():
        delay = _text(detail.get("retryDelay")) if isinstance(detail, dict) else ""
        if _NUMBER.fullmatch(delay := delay.removesuffix("s")):
            return min(float(delay), WAIT_S_MAX)
    return None


def _param(given: str, words: str) -> str:
    """Return the request parameter that a provider's error refers to, or "" if unknown.

    `given` is a path such as `tools[0].function.strict`. If it is empty, the error message `words`
    is searched.
    """
    if found := _PARAMS.search(given.replace("reasoning.effort", "reasoning_effort") or words):
        return found[0]
    first = given.partition(".")[0].partition("[")[0]
    return first if first in _OTHER_PARAMS else ""


def _text(value: object) -> str:
    return value[:WORDS_CHARS_MAX] if isinstance(value, str) else ""
