"""Send one prompt to a provider, retry where that is safe, and explain a final failure.

A request is only retried if the provider has certainly not charged for it. It is repeated as it is
after a failed connection, or after status 429, 503 or 529. If the provider rejected it, it may be
retried with a workaround, with a lower token limit or in another format. A failure that may have
been charged for has the code `unknown`.

Agents only see the error messages of local models and peers. A remote provider might echo part of
an API key, which redaction would miss. The owner sees all messages.
"""

import math
from collections.abc import Iterator
from dataclasses import dataclass, replace
from http import HTTPStatus
from typing import Final

import structlog
import trio

from akshi_mesh.features.inference.answers import Redact
from akshi_mesh.features.inference.exchange import NO_SUCH_PATH, Exchange, PromptContext
from akshi_mesh.features.inference.limits import lower_limit
from akshi_mesh.features.inference.passing import may_rebuild_request
from akshi_mesh.features.inference.route_state import RouteState
from akshi_mesh.features.inference.routes import RESPONSES
from akshi_mesh.features.inference.side_process import SideProcess, SideProcessLost
from akshi_mesh.features.inference.timeouts import SILENCE_S
from akshi_mesh.http.client import RequestContext, connection_problem
from sandbox.capabilities.inference.route import Route
from sandbox.errors import ActFailed, FaultCode, ModelRefused, PortRefused, RequestFailed
from sandbox.formats.original import Original
from sandbox.models.provider_answers import PartialAnswer
from sandbox.models.provider_refusals import (
    TOO_LONG,
    AnswerFailed,
    ErrorBody,
    ProviderRefused,
    redact_possible_keys,
    safe_reason,
    says_too_long,
)

log = structlog.get_logger()

PAUSES_S: Final = (0.25, 1.0)  # delays before the second and the third (final) attempt
LOADING_PAUSE_S: Final = 1.0  # retry delay while a local model is loading
MESSAGE_CHARS_MAX: Final = 300  # of a provider's error message
HTTP_WRONG_KEY: Final = 401  # the message echoes part of the key, so it is never shown
HTTP_LOADING: Final = 503  # llama.cpp returns this until the model is loaded
# The prompt itself is invalid, usually because it is too long. Other prompts may still work.
_INVALID_PROMPT: Final = {400, 413, 422}
_RETRYABLE: Final = {429, 503, 529}  # 529: Anthropic is overloaded


class ProviderUnreachable(ActFailed):
    """No connection to a provider could be made. `cause` is "certificate" or "connection"."""

    def __init__(self, why: str, failure: RequestFailed) -> None:
        super().__init__(FaultCode.UNAVAILABLE, why)
        self.cause = connection_problem(failure)


@dataclass(eq=False, repr=False)
class RetryLoop:
    """The retry loop for one prompt."""

    context: PromptContext  # replaced when a retry changes the token limit or the format
    state: RouteState
    side: SideProcess
    redact: Redact
    original: Original | None  # the request of an API client, if the prompt came from one

    def __post_init__(self) -> None:
        self._first_route = self.context.route
        self._spec = self.context.spec
        self._pauses: Iterator[float] = iter(PAUSES_S)
        is_limited = math.isfinite(self._spec.timeout_s)
        timeout_s = self._spec.timeout_s if is_limited else self._spec.silence_s or SILENCE_S
        self._retry_deadline = trio.current_time() + timeout_s

    @property
    def route(self) -> Route:
        """The model route used for the last attempt. Retries may have lowered its token limit."""
        return self.context.route

    async def run(self) -> PartialAnswer:
        """Return the complete response, retrying where that is safe. Raises ActFailed."""
        workarounds = set(self.state.workarounds)
        name = self._spec.name
        sent = self.context.sent
        while True:
            exchange = Exchange(self.context, workarounds, self.side)
            try:
                await exchange.run()
            except ProviderRefused as refused:
                status = refused.refusal.facts.status
                # A server error may come after billable work. Any other rejection is free, so it
                # counts as if the request had never left this node.
                is_server_error = status >= HTTPStatus.INTERNAL_SERVER_ERROR
                sent.has_left = is_server_error and status not in _RETRYABLE
                if not sent.has_left and (workaround := exchange.workaround_for(refused.refusal)):
                    workarounds.add(workaround)
                    continue
                if retry := self._retry_context(refused.refusal):
                    self.context = retry
                    # The only server error that gets here is a free model's, so nothing is owed.
                    sent.has_left = False
                    record_limit(self.original, retry.route)
                    continue
                if (pause_s := self._pause_after(refused.refusal)) is None:
                    raise await self._failure(refused.refusal) from None
            except RequestFailed as failure:
                if isinstance(failure, AnswerFailed):
                    await self._report_failure("an error in the response", failure.words)
                if (stopped := sent.still_allowed()) or sent.has_left:
                    raise unanswered(name, sent, stopped) from failure
                if (pause_s := next(self._pauses, None)) is None:
                    raise await self._connection_failure(failure) from failure
            else:
                return self._complete(exchange)
            await trio.sleep(pause_s)

    def _retry_context(self, refusal: ErrorBody) -> PromptContext | None:
        """Return the context for retrying a request that the provider rejected, or None to give up.

        The retry either has a lower token limit or, if the caller's original API request was
        forwarded unchanged, uses a request that this node builds from the parsed prompt.
        """
        context = self.context
        if lower := lower_limit(self.route, refusal):
            return replace(context, route=lower)
        can_translate = context.passage is not None and not context.passage.original.problem
        if not (can_translate and may_rebuild_request(self._spec, refusal)):
            return None
        log.info("inference.translated", model=self._spec.name, param=refusal.facts.param)
        return replace(context, passage=None, route=self._first_route)

    def _complete(self, exchange: Exchange) -> PartialAnswer:
        """Return the response and remember its workarounds. Raises ActFailed if it is truncated."""
        spec = self._spec
        sent = self.context.sent
        if exchange.received.is_complete:
            if learned := exchange.workarounds - self.state.workarounds:
                log.info("inference.mended", model=spec.name, mends=sorted(learned))
                self.state.workarounds |= learned
            return exchange.received
        if not exchange.is_late:
            raise unanswered(spec.name, sent, sent.still_allowed())
        why = f"model {spec.name} {exchange.timeouts.why}"
        raise ActFailed(FaultCode.UNKNOWN if sent.has_left else FaultCode.UNAVAILABLE, why)

    def _pause_after(self, refusal: ErrorBody) -> float | None:
        """Return the delay before the next attempt, or None to give up."""
        facts = refusal.facts
        left_s = self._retry_deadline - trio.current_time()
        if facts.status not in _RETRYABLE or facts.code == "insufficient_quota":
            return None
        is_loading = facts.status == HTTP_LOADING and self._spec.is_local and left_s > 0
        pause_s = LOADING_PAUSE_S if is_loading else next(self._pauses, None)
        retry_after_s = facts.retry_after_s or 0.0
        if pause_s is None or retry_after_s > max(left_s, 0):
            return None
        return max(pause_s, retry_after_s)

    async def _connection_failure(self, failure: RequestFailed) -> ActFailed:
        """Report a request that could not be sent, and return the error for the agent."""
        name = self._spec.name
        if isinstance(failure, SideProcessLost):
            await self._report_failure(failure.why, "")
            return ActFailed(FaultCode.UNAVAILABLE, f"model {name}: {failure.why}")
        why = "its provider cannot be reached"
        await self._report_failure(why, failure.why)
        return ProviderUnreachable(f"model {name}: {why}", failure)

    async def _failure(self, refusal: ErrorBody) -> ActFailed:
        """Report the provider's final refusal to the owner, and return the error for the agent."""
        spec = self._spec
        facts = refusal.facts
        error_codes = ", ".join(filter(None, (facts.code, facts.param)))
        outcome = f"returned {facts.status}"
        message = await self._report_failure(
            f"{outcome} ({error_codes})" if error_codes else outcome,
            "" if facts.status == HTTP_WRONG_KEY else refusal.words,
        )
        if facts.status == HTTP_LOADING and spec.is_local:
            why = f"model {spec.name}: it is still being loaded, or overloaded"
        else:
            detail = self._detail_for_agent(refusal, message, error_codes)
            why = f"the provider of model {spec.name} {outcome}" + (f": {detail}" if detail else "")
        if self._has_no_responses_api(refusal) and self.original is not None:
            why = f"{self.original.problem}, and model {spec.name} does not support this API"
            return ActFailed(FaultCode.INVALID, why)
        if self.context.sent.has_left:  # the provider may have done billable work
            return ActFailed(FaultCode.UNKNOWN, why)
        code = FaultCode.INVALID if facts.status in _INVALID_PROMPT else FaultCode.UNAVAILABLE
        if says_too_long(message):
            facts = replace(facts, words=redact_possible_keys(message))
        return ModelRefused(code, why, facts)

    def _detail_for_agent(self, refusal: ErrorBody, message: str, error_codes: str) -> str:
        """Return the part of the provider's `message` and `error_codes` that the agent may see."""
        facts = refusal.facts
        if not self._spec.is_local:
            is_unexplained = facts.status in _INVALID_PROMPT and not facts.code
            if is_unexplained and (reason := safe_reason(message)):
                return f"{reason} ({error_codes})" if error_codes else reason
            return error_codes
        if facts.status == HTTPStatus.FORBIDDEN or not message:
            return error_codes
        if refusal.is_code_quoted or facts.param or facts.code == TOO_LONG:
            return f"{message} ({error_codes})"
        return message

    def _has_no_responses_api(self, refusal: ErrorBody) -> bool:
        """Return whether the server has no endpoint for a forwarded Responses API request."""
        passage = self.context.passage
        facts = refusal.facts
        is_responses = passage is not None and passage.request.api == RESPONSES
        return is_responses and facts.status in NO_SUCH_PATH and not facts.code

    async def _report_failure(self, what: str, message: str) -> str:
        """Record a failure for the owner, and return `message` redacted and truncated."""
        try:
            # Truncate after redacting, so that no partial secret remains.
            message = (await self.redact(message))[:MESSAGE_CHARS_MAX]
        except PortRefused:  # withhold the message, but keep the original error code
            message = ""
        self.state.report(f"{what}: {message}" if message else what)
        return message


def record_limit(original: Original | None, route: Route) -> None:
    """Note on an API client's request whether the node has lowered its token limit."""
    if original is not None:
        original.lowered_to = route.max_tokens if route.is_lowered else None


def unanswered(name: str, sent: RequestContext, stopped: str | None) -> ActFailed:
    """Return the error for a request to model `name` that got no complete response.

    `stopped` is the reason for which the node aborted the request, if it did.
    """
    if not sent.has_left:
        code = FaultCode.CANCELLED if stopped else FaultCode.UNAVAILABLE
        return ActFailed(code, stopped or f"model {name} cannot be reached")
    why = f"the request to model {name} was sent, but the response was lost"
    return ActFailed(FaultCode.UNKNOWN, f"{stopped}: {why}" if stopped else why)
