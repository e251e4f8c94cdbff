"""Decide whether a caller's API request is passed through to its route or translated."""

import json
from collections.abc import Set
from typing import Final

from akshi_mesh.features.inference.providers import provider_at
from akshi_mesh.features.inference.routes import PLAIN, RESPONSES, RouteSpec
from sandbox.capabilities.inference.prompt import Prompt, Table
from sandbox.errors import ActFailed, FaultCode
from sandbox.formats.original import PassedRequest
from sandbox.models.provider_bodies import merged
from sandbox.models.provider_cache import is_worth_caching
from sandbox.models.provider_refusals import TOO_LONG, ErrorBody
from sandbox.models.restrictions import GEO, PROVIDER

PASSED: Final = "passed"  # a request format, like the dialects and RESPONSES
# If a provider rejects these, the node has to truncate the text itself.
STOPS: Final = frozenset({"stop", "stop_sequences"})
_NOT_UNDERSTOOD: Final = {400, 404, 405, 422}
_TEMPLATE_FAILED: Final = 500
_WHATEVER_THE_FORM: Final = {
    *(TOO_LONG, "model_not_found", "insufficient_quota", "invalid_api_key", "content_filter")
}


def passed_to(
    spec: RouteSpec, prompt: Prompt, workarounds: Set[str] = frozenset()
) -> PassedRequest | None:
    """Return the caller's original API request if it can be forwarded to the route's provider.

    None means that the node must build a request from `prompt` instead.
    """
    original = prompt.original
    if original is None or original.passed is None or not spec.pass_through:
        return None
    request = original.passed
    if spec.provider != ("anthropic" if request.api == "messages" else "openai"):
        return None
    if original.problem:  # the request cannot be translated
        return request
    if request.api == RESPONSES:  # few servers other than OpenAI's have this endpoint
        return request if spec.dialect == "openai" and PLAIN not in workarounds else None
    return None if prompt.stop and workarounds & STOPS else request


def dialect_for(spec: RouteSpec, prompt: Prompt, workarounds: Set[str]) -> str:
    """Return the name of the provider-specific API format ("dialect") to send `prompt` in."""
    if prompt.embed or PLAIN in workarounds:
        return PLAIN
    return "openai" if RESPONSES in workarounds else spec.dialect


def form_for(spec: RouteSpec, prompt: Prompt, workarounds: Set[str]) -> str:
    """Return the name of the API format in which `prompt` will be sent to the provider.

    The same prompt can have a different token count in each format.
    """
    dialect = dialect_for(spec, prompt, workarounds)
    return RESPONSES if dialect != PLAIN and RESPONSES in workarounds else dialect


def restrictions_for(spec: RouteSpec, prompt: Prompt) -> Table:
    """Return the request fields with which the caller restricts where its prompt is processed.

    Raises:
        ActFailed: the provider would not receive or understand the restrictions.
    """
    wanted = prompt.original.restrictions if prompt.original else {}
    if not wanted:
        return {}
    if spec.node:  # the lender checks them against its provider
        return wanted
    host = provider_at(spec.base_url)
    extra = json.loads(spec.extra_body)
    makers = {GEO: "anthropic", PROVIDER: "openrouter"}
    found = {}
    for key, value in wanted.items():
        has_field = spec.provider == "anthropic" if key == GEO else spec.provider != "ollama"
        if has_field and host in {None, makers.get(key)} and spec.pass_through:
            found[key] = value
        elif not (spec.is_local and spec.price is None and spec.dialect == PLAIN):
            why = f"{key}: the provider of model {spec.name} does not support this restriction"
            raise ActFailed(FaultCode.INVALID, f"{why}; omit it, or use another model")
    for key, value in found.items():
        own = {key: extra.get(key, value)}
        # If the merge order matters, the two values conflict.
        if merged(own, {key: value}) != merged({key: value}, own):
            why = f"{key}: extra_body of model {spec.name} sets a different value"
            raise ActFailed(FaultCode.INVALID, f"{why}; omit it, or use another model")
    return found


def needs_cache_breakpoints(spec: RouteSpec, prompt: Prompt) -> bool:
    """Return whether the node should add prompt-caching breakpoints to a Claude request.

    It does not if the caller's own request controls caching.
    """
    passed = prompt.original.passed if prompt.original else None
    if spec.provider == "anthropic":
        is_claude = spec.dialect == "anthropic" or "claude" in (
            spec.like if spec.node else spec.model
        )
        is_wanted = is_claude and not (passed and passed.api == "messages")
    else:
        is_claude = spec.dialect == "openrouter" and "claude" in (spec.like or spec.model)
        is_wanted = is_claude and not (passed and passed.api == "chat" and passed.cache_percent)
    return is_wanted and spec.prompt_cache and is_worth_caching(prompt)


def may_rebuild_request(spec: RouteSpec, refusal: ErrorBody) -> bool:
    """Return whether to rebuild and retry a client's request that the model provider rejected.

    This applies to requests that were forwarded unchanged, if the error suggests a format problem.
    A local server reports chat template errors with status 500. Other providers may charge for a
    request with that status, so it is only retried for free models.
    """
    facts = refusal.facts
    is_of_template = facts.status == _TEMPLATE_FAILED and spec.price is None
    is_of_form = facts.status in _NOT_UNDERSTOOD or is_of_template
    return is_of_form and facts.code not in _WHATEVER_THE_FORM
