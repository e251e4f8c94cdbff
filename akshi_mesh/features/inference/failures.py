"""Turn a failed model request into a report for the node's owner and an error for the agent.

The owner sees the provider's message. Agents only see those of local models, because a remote
provider might echo part of an API key, which redaction would miss. A failure that may have been
charged for has the code `unknown`.
"""

from dataclasses import dataclass, replace
from http import HTTPStatus
from typing import Final

from akshi_mesh.features.inference.answers import Redact
from akshi_mesh.features.inference.exchange import NO_SUCH_PATH, PromptContext
from akshi_mesh.features.inference.route_state import RouteState
from akshi_mesh.features.inference.routes import RESPONSES
from akshi_mesh.features.inference.side_process import SideProcessLost
from akshi_mesh.http.client import RequestContext, connection_problem
from sandbox.errors import ActFailed, FaultCode, ModelRefused, PortRefused, RequestFailed
from sandbox.models.provider_refusals import (
    TOO_LONG,
    ErrorBody,
    redact_possible_keys,
    safe_reason,
    says_too_long,
)

MESSAGE_CHARS_MAX: Final = 300  # of a provider's error message
HTTP_WRONG_KEY: Final = 401  # the message echoes part of the key, so it is never shown
HTTP_LOADING: Final = 503  # llama.cpp returns this until the model is loaded
# The prompt itself is invalid, usually because it is too long. Other prompts may still work.
_INVALID_PROMPT: Final = {400, 413, 422}


class ProviderUnreachable(ActFailed):
    """No connection to a provider could be made. `cause` is "certificate" or "connection"."""

    def __init__(self, why: str, failure: RequestFailed) -> None:
        super().__init__(FaultCode.UNAVAILABLE, why)
        self.cause = connection_problem(failure)


@dataclass(frozen=True, slots=True)
class FailureReporter:
    """Records failures in a model's `state`, where `models list` finds them."""

    state: RouteState
    redact: Redact

    async def report(self, summary: str, message: str = "") -> str:
        """Record a failure, and return the provider's `message` redacted and truncated."""
        try:
            # Truncate after redacting, so that no partial secret remains.
            message = (await self.redact(message))[:MESSAGE_CHARS_MAX]
        except PortRefused:  # withhold the message, but keep the original error code
            message = ""
        self.state.report(f"{summary}: {message}" if message else summary)
        return message

    async def not_sent(self, failure: RequestFailed) -> ActFailed:
        """Report a request that could not be sent, and return the error for the agent."""
        name = self.state.spec.name
        if isinstance(failure, SideProcessLost):
            await self.report(failure.why)
            return ActFailed(FaultCode.UNAVAILABLE, f"model {name}: {failure.why}")
        why = "its provider cannot be reached"
        await self.report(why, failure.why)
        return ProviderUnreachable(f"model {name}: {why}", failure)

    async def refused(self, refusal: ErrorBody, context: PromptContext) -> ActFailed:
        """Report an HTTP error response, and return the error for the agent."""
        spec = context.spec
        facts = refusal.facts
        summary = _with_codes(f"returned {facts.status}", refusal)
        message = await self.report(
            summary, "" if facts.status == HTTP_WRONG_KEY else refusal.words
        )

        forwarded = context.passage
        has_no_endpoint = facts.status in NO_SUCH_PATH and not facts.code
        if has_no_endpoint and forwarded is not None and forwarded.request.api == RESPONSES:
            why = f"{forwarded.original.problem}, and model {spec.name} does not support this API"
            return ActFailed(FaultCode.INVALID, why)

        why = f"the provider of model {spec.name} returned {facts.status}"
        if facts.status == HTTP_LOADING and spec.is_local:
            why = f"model {spec.name}: it is still being loaded, or overloaded"
        elif detail := _detail_for_agent(refusal, message, is_local=spec.is_local):
            why += f": {detail}"
        if context.sent.has_left:  # the provider may have done billable work
            return ActFailed(FaultCode.UNKNOWN, why)
        code = FaultCode.INVALID if facts.status in _INVALID_PROMPT else FaultCode.UNAVAILABLE
        if says_too_long(message):
            facts = replace(facts, words=redact_possible_keys(message))
        return ModelRefused(code, why, facts)


def _detail_for_agent(refusal: ErrorBody, message: str, *, is_local: bool) -> str:
    """Return the part of the provider's `message` and error codes that an agent may see."""
    facts = refusal.facts
    if is_local and message and facts.status != HTTPStatus.FORBIDDEN:
        has_useful_code = refusal.is_code_quoted or facts.param or facts.code == TOO_LONG
        return _with_codes(message, refusal) if has_useful_code else message
    is_unexplained = facts.status in _INVALID_PROMPT and not facts.code
    if not is_local and is_unexplained and (reason := safe_reason(message)):
        return _with_codes(reason, refusal)
    return _codes(refusal)


def _codes(refusal: ErrorBody) -> str:
    return ", ".join(filter(None, (refusal.facts.code, refusal.facts.param)))


def _with_codes(text: str, refusal: ErrorBody) -> str:
    codes = _codes(refusal)
    return f"{text} ({codes})" if codes else text


def unanswered(name: str, sent: RequestContext, stopped: str | None) -> ActFailed:
    """Return the error for a request to model `name` that got no complete response.

    `stopped` is the reason for which the node aborted the request, if it did.
    """
    if not sent.has_left:
        code = FaultCode.CANCELLED if stopped else FaultCode.UNAVAILABLE
        return ActFailed(code, stopped or f"model {name} cannot be reached")
    why = f"the request to model {name} was sent, but the response was lost"
    return ActFailed(FaultCode.UNKNOWN, f"{stopped}: {why}" if stopped else why)
