"""Send one prompt to a model provider, and retry if it has certainly not charged for the request.

A request is repeated as it is after a failed connection, or if the provider is busy. A rejected
request is retried at once if a change may help: a workaround, a lower token limit, another
format, or simpler schemas. `failures.py` explains whatever cannot be retried.
"""

import math
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from typing import Final

import structlog
import trio

from akshi_mesh.features.inference.answers import Redact
from akshi_mesh.features.inference.exchange import Exchange, PromptContext, headers_with_key
from akshi_mesh.features.inference.failures import HTTP_LOADING, FailureReporter, unanswered
from akshi_mesh.features.inference.limits import lower_limit
from akshi_mesh.features.inference.passing import may_rebuild_request
from akshi_mesh.features.inference.route_state import RouteState
from akshi_mesh.features.inference.side_process import SideProcess
from akshi_mesh.features.inference.timeouts import SILENCE_S
from sandbox.capabilities.inference.route import Route
from sandbox.errors import ActFailed, FaultCode, RequestFailed
from sandbox.formats.original import Original
from sandbox.models.provider_answers import PartialAnswer
from sandbox.models.provider_refusals import (
    AnswerFailed,
    ErrorBody,
    ProviderRefused,
)
from sandbox.models.provider_schemas import with_simple_schemas

log = structlog.get_logger()

PAUSES_S: Final = (0.25, 1.0)  # delays before the second and the third (final) attempt
PACED_RETRIES: Final = 10  # more attempts after a 429, while the provider accepts other prompts
LOADING_PAUSE_S: Final = 1.0  # retry delay while a local model is loading
SIMPLE_SCHEMAS: Final = "simple_schemas"  # the workaround for a renamed Gemini or Kimi model
_BUSY: Final = {429, 503, 529}  # 529: Anthropic is overloaded


class RetryLoop:
    """The attempts for one prompt. `original` is the API client's request behind it, if any."""

    def __init__(
        self,
        context: PromptContext,
        state: RouteState,
        side: SideProcess,
        redact: Redact,
        original: Original | None,
    ) -> None:
        self._context = context  # replaced when a retry changes the token limit or the format
        self._first_route = context.route
        self._spec = spec = context.spec
        self._sent = context.sent
        self._state = state
        self._side = side
        self._original = original
        self._reporter = FailureReporter(state, redact)
        self._workarounds = set(state.workarounds)
        self._pauses_s = iter(PAUSES_S)
        self._paced_retries = 0
        self._sent_s = -math.inf
        self._refused_s = math.inf  # the time of its last 429
        timeout_s = spec.timeout_s
        if math.isinf(timeout_s):
            timeout_s = spec.silence_s or SILENCE_S
        self._timeout_s = timeout_s
        self._retry_deadline = trio.current_time() + timeout_s

    @property
    def route(self) -> Route:
        """The model route used for the last attempt. Retries may have lowered its token limit."""
        return self._context.route

    async def run(self) -> PartialAnswer:
        """Return the complete response, retrying where that is safe. Raises ActFailed."""
        while True:
            queued_s = trio.current_time()
            await self._state.pacer.wait_turn()
            self._sent_s = trio.current_time()
            self._retry_deadline += self._sent_s - queued_s  # as for the route's concurrency limit
            self._follow_key()
            context = self._context
            if SIMPLE_SCHEMAS in self._workarounds:
                context = replace(context, prompt=with_simple_schemas(context.prompt))
            exchange = Exchange(context, self._workarounds, self._side)
            exchange.on_accepted = self._state.pacer.accepted
            try:
                await exchange.run()
            except ProviderRefused as refused:
                await self._recover_from_refusal(exchange, refused.refusal)
            except RequestFailed as failure:
                await self._recover_from_failure(failure)
            else:
                return self._complete(exchange)

    def _follow_key(self) -> None:
        """Apply a rotation of the API key since the prompt began. Raises if it was withdrawn."""
        context = self._context
        current = partial(headers_with_key, self._spec, self.route, context.secrets)
        if current(is_audited=False) != context.headers:
            self._context = replace(context, headers=current())

    async def _recover_from_refusal(self, exchange: Exchange, refusal: ErrorBody) -> None:
        """Prepare the next attempt after an HTTP error response, or raise ActFailed."""
        status = refusal.facts.status
        # A server error may come after billable work. Any other rejection is free, so it counts as
        # if the request had never left this node.
        may_be_billed = status >= HTTPStatus.INTERNAL_SERVER_ERROR and status not in _BUSY
        self._sent.has_left = may_be_billed
        if not may_be_billed and (workaround := exchange.workaround_for(refusal)):
            self._workarounds.add(workaround)
        elif retry := self._retry_context(refusal):
            self._context = retry
            # The only server error that gets here is a free model's, so nothing is owed.
            self._sent.has_left = False
            record_limit(self._original, retry.route)
        elif not may_be_billed and self._may_simplify_schemas(refusal):
            self._workarounds.add(SIMPLE_SCHEMAS)
        elif (pause_s := self._pause_after(refusal)) is not None:
            await trio.sleep(pause_s)
        else:
            raise await self._reporter.refused(refusal, self._context) from None

    async def _recover_from_failure(self, failure: RequestFailed) -> None:
        """Wait for the next attempt after a broken connection or response, or raise ActFailed."""
        if isinstance(failure, AnswerFailed):
            await self._reporter.report("an error in the response", failure.words)
        stop_reason = self._sent.stop_reason()
        if stop_reason or self._sent.has_left:
            raise unanswered(self._spec.name, self._sent, stop_reason) from failure
        pause_s = next(self._pauses_s, None)
        if pause_s is None:
            raise await self._reporter.not_sent(failure) from failure
        await trio.sleep(pause_s)

    def _retry_context(self, refusal: ErrorBody) -> PromptContext | None:
        """Return the context for retrying a request that the provider rejected, or None to give up.

        The retry either has a lower token limit or, if the caller's original API request was
        forwarded unchanged, uses a request that this node builds from the parsed prompt.
        """
        context = self._context
        if lower := lower_limit(self.route, refusal):
            return replace(context, route=lower)
        can_translate = context.passage is not None and not context.passage.original.problem
        if not (can_translate and may_rebuild_request(self._spec, refusal)):
            return None
        log.info("inference.translated", model=self._spec.name, param=refusal.facts.param)
        return replace(context, passage=None, route=self._first_route)

    def _may_simplify_schemas(self, refusal: ErrorBody) -> bool:
        """Return whether simpler schemas may help. Gateways reword errors, so any text counts."""
        if SIMPLE_SCHEMAS in self._workarounds or self._context.passage is not None:
            return False
        prompt = self._context.prompt
        return may_rebuild_request(self._spec, refusal) and with_simple_schemas(prompt) != prompt

    def _complete(self, exchange: Exchange) -> PartialAnswer:
        """Return the response and remember its workarounds. Raises ActFailed if it is truncated."""
        spec = self._spec
        sent = self._sent
        if exchange.received.is_complete:
            if learned := exchange.workarounds - self._state.workarounds:
                log.info("inference.mended", model=spec.name, mends=sorted(learned))
                self._state.workarounds |= learned
            return exchange.received
        if not exchange.is_late:
            raise unanswered(spec.name, sent, sent.stop_reason())
        why = f"model {spec.name} {exchange.timeouts.why}"
        raise ActFailed(FaultCode.UNKNOWN if sent.has_left else FaultCode.UNAVAILABLE, why)

    def _pause_after(self, refusal: ErrorBody) -> float | None:
        """Return the delay before the next attempt, or None to give up."""
        facts = refusal.facts
        left_s = self._retry_deadline - trio.current_time()
        if facts.status not in _BUSY or facts.code == "insufficient_quota":
            return None
        is_loading = facts.status == HTTP_LOADING and self._spec.is_local and left_s > 0
        pause_s = LOADING_PAUSE_S if is_loading else next(self._pauses_s, None)
        retry_after_s = facts.retry_after_s or 0.0
        if self._state.pacer.accepted_s > self._refused_s:  # the route is slow, but not down
            left_s = self._timeout_s
        if retry_after_s > max(left_s, 0):
            return None
        if facts.status == HTTPStatus.TOO_MANY_REQUESTS:
            pacer = self._state.pacer
            pacer.refused(sent_s=self._sent_s, pause_s=retry_after_s or pause_s or PAUSES_S[-1])
            self._refused_s = trio.current_time()
            if pause_s is None and pacer.is_pacing and self._paced_retries < PACED_RETRIES:
                self._paced_retries += 1
                pause_s = 0.0
        return None if pause_s is None else max(pause_s, retry_after_s)


def record_limit(original: Original | None, route: Route) -> None:
    """Note on an API client's request whether the node has lowered its token limit."""
    if original is not None:
        original.lowered_to = route.max_tokens if route.is_lowered else None
