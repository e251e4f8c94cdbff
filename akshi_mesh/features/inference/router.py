"""The node's `ModelPort`, which sends prompts to models.

    route    select the model from the prompt, the agent's profile or the default, and return
             the maximum cost
    prompt   scan for secrets ─▶ circuit breaker ─▶ send ─▶ read the stream ─▶ redact secrets

A request is only retried if the provider has certainly not processed it: after a failed connection,
after status 429, 503 or 529, or in another format if the first was rejected. Any other failure
after the first byte is sent has the code `unknown`, since the provider may charge for it.

Agents only see the error messages of local models and peers. A remote provider might echo part of
an API key, which redaction would miss. The owner sees all messages.
"""

import math
import secrets as randomness
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial, reduce
from typing import Final

import structlog
import trio

from akshi_mesh.features.inference.billing import Billing
from akshi_mesh.features.inference.config import RouteProfile
from akshi_mesh.features.inference.connections import ProviderConnections
from akshi_mesh.features.inference.encoder import VECTORS, EncoderRoute
from akshi_mesh.features.inference.exchange import NO_SUCH_PATH, Exchange, PromptContext
from akshi_mesh.features.inference.limits import lower_limit, route_for
from akshi_mesh.features.inference.passing import (
    may_rebuild_request,
    needs_cache_breakpoints,
    passed_to,
)
from akshi_mesh.features.inference.relay import PassedExchange
from akshi_mesh.features.inference.remote.borrower import BorrowedPrompt
from akshi_mesh.features.inference.remote.wire import OpenStream, refuse_while_stopped
from akshi_mesh.features.inference.routes import PLAIN, RESPONSES, RouterSpec, RouteSpec
from akshi_mesh.features.inference.side_process import SideProcess, SideProcessLost
from akshi_mesh.features.inference.text_stream import TextStream, text_before_stop, utf8_chunks
from akshi_mesh.features.inference.timeouts import SILENCE_S
from akshi_mesh.features.inference.traits import RouteTraits
from akshi_mesh.http.client import CertificateRejected, RequestContext
from akshi_mesh.http.fetcher import without_secrets
from sandbox.capabilities.confirmations import ModelTakeover
from sandbox.capabilities.inference.answer import (
    AskedCall,
    ModelAnswer,
    answer_of,
    answer_of_vectors,
)
from sandbox.capabilities.inference.ask_model import on_text
from sandbox.capabilities.inference.prompt import Prompt, Table
from sandbox.capabilities.inference.route import TOKENS_USUAL, Route
from sandbox.errors import (
    ActFailed,
    FaultCode,
    ModelRefused,
    PortRefused,
    RequestFailed,
    first_of,
    refusals_as_unknown,
)
from sandbox.formats import guest_json, long_json
from sandbox.formats.original import Original
from sandbox.models.provider_answers import PartialAnswer
from sandbox.models.provider_bodies import NONCE_BYTES, without_images
from sandbox.models.provider_history import adapted, family_of
from sandbox.models.provider_refusals import (
    TOO_LONG,
    AnswerFailed,
    ErrorBody,
    ProviderRefused,
    redact_possible_keys,
    safe_reason,
    says_too_long,
)
from sandbox.models.provider_schemas import with_accepted_schemas
from sandbox.models.traits import ModelTraits
from sandbox.pacing import alarm
from sandbox.pacing.drain import queued_for
from sandbox.pacing.rate import LoopShare, settle
from sandbox.pacing.threads import in_thread_if
from sandbox.ports import SecretsPort, StillAllowed
from sandbox.rules.budget import Headroom, Money
from sandbox.rules.secrets import Redactor

log = structlog.get_logger()

FAILURES_MAX: Final = 5
PAUSE_S: Final = 30.0
PAUSES_S: Final = (0.25, 1.0)  # delays before the second and the third (final) attempt
LOADING_PAUSE_S: Final = 1.0  # retry delay while a local model is loading
# Time spent on a model's responses before yielding to the event loop, which has its own cost. A
# model cannot multiply this, because only agents control the number of prompts.
STRETCH_MS: Final = 2.0
IDLE_TIME_PROMPTS_MIN: Final = 16
WORDS_CHARS_MAX: Final = 300
NO_PROFILES: Final[Mapping[str, RouteProfile]] = {}
HTTP_WRONG_KEY: Final = 401  # the message echoes part of the key, so it is never shown
HTTP_FORBIDDEN: Final = 403
HTTP_LOADING: Final = 503  # llama.cpp returns this until the model is loaded
HTTP_SERVER_ERROR: Final = 500
# The prompt itself is invalid, usually because it is too long. Other prompts may still work.
_WRONG_PROMPT: Final = {400, 413, 422}
_TRY_AGAIN: Final = {429, 503, 529}  # 529: Anthropic is overloaded
_CAUSES: Final = {
    HTTP_WRONG_KEY: "rejected the API key",
    429: "has hit a rate limit or quota",
    503: "is overloaded or still loading",
    529: "is overloaded",
}


class ProviderUnreachable(ActFailed):
    """No connection to a provider could be made. `cause` is "certificate" or "connection"."""

    def __init__(self, why: str, failure: RequestFailed) -> None:
        super().__init__(FaultCode.UNAVAILABLE, why)
        self.cause = "certificate" if isinstance(failure, CertificateRejected) else "connection"


class Breaker:
    """A circuit breaker that pauses an agent's requests to a provider after repeated failures.

    closed ──5 failures in a row──▶ open ──30 s──▶ one trial ──success──▶ closed
                                     ▲─────failure─────┘
    """

    def __init__(self) -> None:
        self._failures = 0
        self._open_until = 0.0
        self.last_failure: ActFailed | None = None
        self.outage_id = ""  # identifies the failures since the last success

    def is_open(self, now_s: float) -> bool:
        """Return whether the circuit breaker blocks a request made at `now_s`.

        After the breaker trips, it lets one trial request through every PAUSE_S seconds. A result
        of False uses up that trial.
        """
        if self._failures < FAILURES_MAX:
            return False
        if now_s < self._open_until:
            return True
        self._open_until = now_s + PAUSE_S  # other requests wait for the result of the trial
        return False

    @property
    def has_failed(self) -> bool:
        return self._failures > 0

    @property
    def is_probing(self) -> bool:
        """Whether the circuit breaker has tripped, so the next request it allows is a probe."""
        return self._failures >= FAILURES_MAX

    def end_trial(self) -> None:
        """Let the next request through the circuit breaker without waiting for another pause.

        Call this when a trial request has ended without a failure that counts against the provider.
        """
        self._open_until = 0.0

    def succeeded(self) -> None:
        self._failures = 0

    def failed(self, now_s: float, failure: ActFailed) -> None:
        self.last_failure = failure.with_traceback(None)
        if not self._failures:
            self.outage_id = randomness.token_hex(8)
        self._failures += 1
        self._open_until = now_s + PAUSE_S


@dataclass(slots=True)
class RouteState:
    """The runtime state of one configured model (a route).

    Attributes:
        turns: limits the number of concurrent prompts.
        workarounds: request changes that made the provider accept what it had rejected.
        problem: the provider's last error message, for the owner; cleared on success.
        share: the route's share of event loop time.
        billing: the provider's token counts and charges.
        traits: the model metadata that the server reported.
    """

    spec: RouteSpec
    turns: trio.CapacityLimiter
    workarounds: set[str] = field(default_factory=set)
    problem: str = ""
    share: LoopShare | None = None
    billing: Billing = field(default_factory=Billing)
    traits: RouteTraits = field(default_factory=RouteTraits)

    def report(self, problem: str) -> None:
        """Record a failure for the owner, and log it unless it is a repeat."""
        if problem != self.problem:
            self.problem = problem
            log.warning("inference.refused", model=self.spec.name, why=problem)


class Router:
    """Routes prompts to the node's configured models. Implements `ModelPort`.

    The caller must run `side.run` if any model needs the helper process, which handles
    provider-specific API formats. HTTP connections are reused while `connections.run` is running.
    """

    def __init__(
        self, spec: RouterSpec, secrets: SecretsPort, side: SideProcess | None = None
    ) -> None:
        self.side = side or SideProcess()
        self.connections = ProviderConnections()
        self.states: dict[str, RouteState] = {}
        self.encoder: EncoderRoute | None = None
        self.open_stream: OpenStream = refuse_while_stopped
        self.untagged_reasoners: set[str] = set()
        self._secrets = secrets
        # Keyed by agent and route, so that one agent's failures cannot block another agent.
        self._unavailable_until: dict[tuple[str, str], float] = {}
        self._breakers: defaultdict[tuple[str, str], Breaker] = defaultdict(Breaker)
        # Each route's latency, and when it was measured.
        self._latencies: dict[str, tuple[float, float]] = {}
        self.change(spec)

    def change(self, spec: RouterSpec, profiles: Mapping[str, RouteProfile] = NO_PROFILES) -> None:
        """Apply a new configuration's routes and agent profiles."""
        self._profiles = profiles
        self.default = spec.default_route
        self.states = {route.name: self._state_for(route) for route in spec.routes}
        self.preload_dialects()

    def preload_dialects(self) -> None:
        """Have the helper process preload the provider API formats that the models need.

        If no configured model needs the helper process, it is stopped.
        """
        dialects = {state.spec.dialect for state in self.states.values() if not state.spec.node}
        self.side.need(dialects - {PLAIN})

    def _state_for(self, spec: RouteSpec) -> RouteState:
        """Return the runtime state for a model route, starting afresh if its settings changed.

        The concurrency limiter is kept, along with the prompts that are waiting on it.
        """
        known = self.states.get(spec.name)
        if known is None:
            return RouteState(spec, trio.CapacityLimiter(spec.concurrency))
        if known.spec == spec:
            return known
        for key in [key for key in self._breakers if key[1] == spec.name]:
            del self._breakers[key]
            self._unavailable_until.pop(key, None)
        known.turns.total_tokens = spec.concurrency
        return RouteState(spec, known.turns)

    @property
    def names(self) -> list[str]:
        """Return the names of all routes."""
        return list(self.states)

    def usual_names(self, agent: str) -> list[str]:
        """Return the model that `agent` gets if its prompt names none, and then the fallback."""
        profile = self._profiles.get(agent)
        usual = [profile.prefer, profile.fallback] if profile else [self.default]
        return [name for name in usual if name]

    def prompt_names(self) -> list[str]:
        """Return the models that answer prompts."""
        return [name for name, state in self.states.items() if not state.spec.only_embeds]

    def routes_of(self, agent: str) -> list[RouteSpec]:
        """Return the model routes that an agent uses by default, plus any that it has used.

        If there are no such routes, return all configured routes.
        """
        usual = self.usual_names(agent)
        used = [name for name in self.states if (agent, name) in self._breakers]
        names = [name for name in (*usual, *used) if name in self.states] or self.names
        return [self.states[name].spec for name in dict.fromkeys(names) if name]

    def was_recently_unavailable(self, agent: str, name: str) -> bool:
        """Return whether the model `name` was recently unavailable when `agent` called it."""
        until_s = self._unavailable_until.get((agent, name), -math.inf)
        return until_s > trio.current_time() and self._breakers[agent, name].has_failed

    @property
    def vector_model(self) -> str:
        """The embedding model that the name `vectors` resolves to, or "" if there is none."""
        if (spec := self._for_vectors()) is not None:
            return spec.like if spec.node and spec.like else spec.model
        return self.encoder.route.model if self.encoder else ""

    def _for_vectors(self) -> RouteSpec | None:
        if VECTORS in self.states:
            return self.states[VECTORS].spec
        return next(
            (state.spec for state in self.states.values() if state.spec.gives_vectors), None
        )

    def route(self, agent: str, prompt: Prompt) -> Route:
        """Return the route for `prompt`, or raise ActFailed if there is none.

        The prompt's model takes precedence, then the agent's profile, then the default route.
        """
        profile = self._profiles.get(agent)
        if prompt.model is None and profile is not None:
            return self._chosen(agent, profile, prompt)
        name = prompt.model or self.default
        if prompt.embed and name in (VECTORS, None):
            if (for_vectors := self._for_vectors()) is not None:
                name = for_vectors.name
            elif self.encoder is not None:
                return self.encoder.route
        if name is None and self.states:
            why = "the prompt does not specify a model, and [router] has no default_route"
            raise ActFailed(FaultCode.UNAVAILABLE, why)
        if name is None:
            why = "no [router] is configured on this node; akshi-node models add PROVIDER"
            raise ActFailed(FaultCode.UNAVAILABLE, why)
        if name not in self.states:
            raise ActFailed(FaultCode.INVALID, f"no model {name} on this node")
        state = self.states[name]
        if prompt.embed and state.spec.embeddings_url is None:
            raise ActFailed(FaultCode.INVALID, f"model {name} does not support embeddings")
        counted = state.billing.counted.get(agent)
        percent = state.billing.reserved_percent
        return route_for(
            state.spec, prompt, workarounds=state.workarounds, counted=counted, percent=percent
        )

    async def traits(self, agent: str, name: str) -> ModelTraits:
        """Return the token limits and image support that `agent` can rely on for model `name`.

        If a prompt could go to either a preferred or a fallback model, the result holds for both.

        Raises:
            ActFailed: there is no such route.
        """
        profile = None if name in self.states else self._profiles.get(agent)
        if profile is None:
            prompt = Prompt((), name if name in self.states else None)
            states = [self.states[self.route(agent, prompt).name]]
        else:
            prompts = [Prompt((), route) for route in (profile.prefer, profile.fallback) if route]
            states = [self.states[self.route(agent, prompt).name] for prompt in prompts]
        found = [
            await state.traits.get(state.spec, self._secrets, self.open_stream) for state in states
        ]
        return reduce(ModelTraits.shared_with, found)

    def _chosen(self, agent: str, profile: RouteProfile, prompt: Prompt) -> Route:
        preferred = self.route(agent, replace(prompt, model=profile.prefer))
        # Try a cheaper request on the same route before falling back.
        if profile.max_cost is not None:
            cheaper = preferred.within(Headroom(at_once=profile.max_cost.micro))
            if cheaper.max_tokens >= min(preferred.max_tokens, TOKENS_USUAL):
                preferred = cheaper
        why = self._why_not(agent, profile, preferred)
        now_s = trio.current_time()
        if why is None or profile.fallback is None:
            return replace(preferred, why="preferred")
        if self._unavailable_until.get((agent, profile.fallback), now_s) > now_s:
            return replace(preferred, why=f"preferred, as {profile.fallback} is unavailable, too")
        other = self.route(agent, replace(prompt, model=profile.fallback))
        return replace(other, why=f"{preferred.name} {why}")

    def _why_not(self, agent: str, profile: RouteProfile, preferred: Route) -> str | None:
        """Return why the agent's fallback model should replace `preferred`, or None if not."""
        now_s = trio.current_time()
        name = preferred.name
        cost = preferred.ceiling
        if self._unavailable_until.get((agent, name), now_s) > now_s:
            return "is unavailable"
        latency_s, measured_s = self._latencies.get(name, (0.0, now_s))
        latency_ms = 1_000 * latency_s if now_s - measured_s < PAUSE_S else 0.0
        if profile.max_latency_ms is not None and latency_ms > profile.max_latency_ms:
            return f"took {latency_s:.1f} s"
        limit = profile.max_cost
        if limit and cost and (cost.currency != limit.currency or cost.micro > limit.micro):
            return f"could cost {cost}"
        return None

    async def prompt(
        self, agent: str, route: Route, prompt: Prompt, *, still_allowed: StillAllowed
    ) -> ModelAnswer:
        """Send the prompt and return the response. A billable request is never sent twice.

        Raises:
            ActFailed: with the code `unknown` if the provider may charge for the request.
        """
        if self.encoder is not None and route == self.encoder.route:
            return await self.encoder.answer(prompt)
        state = self.states[route.name]
        texts = await in_thread_if(lambda: prompt.texts, is_long=prompt.is_long)
        if route.is_passed and (passed := passed_to(state.spec, prompt)):
            texts += passed.texts
        if route.restrictions:
            texts += (guest_json.write(route.restrictions).encode(),)
        for user in (agent, state.spec.user):
            found = await self._secrets.leaks(user, *texts)
            if found is not None:
                raise ActFailed(FaultCode.NOT_ALLOWED, f"the prompt contains the secret {found}")
        breaker = self._breakers[agent, route.name]
        if breaker.is_open(trio.current_time()):
            self._unavailable_until[agent, route.name] = trio.current_time() + PAUSE_S
            raise _paused(route.name, breaker.last_failure)
        began_s = trio.current_time()
        is_trial = breaker.is_probing
        takeover = self._takeover(agent, route.name)
        try:
            answer = await self.ask(agent, state, route, prompt, still_allowed)
        except ActFailed as failure:
            # A cancelled or invalid prompt says nothing about the model's health.
            if failure.code not in {FaultCode.CANCELLED, FaultCode.INVALID} and not still_allowed():
                if failure.code is FaultCode.UNAVAILABLE:
                    self._unavailable_until[agent, route.name] = trio.current_time() + PAUSE_S
                breaker.failed(trio.current_time(), failure)
                is_trial = False
            raise
        finally:
            if is_trial:
                breaker.end_trial()
        breaker.succeeded()
        now_s = trio.current_time()
        self._latencies[route.name] = (now_s - began_s, now_s)
        return answer if takeover is None else replace(answer, takeover=takeover)

    def _takeover(self, agent: str, name: str) -> ModelTakeover | None:
        """Describe the outage of the agent's preferred model, if the model `name` stands in."""
        profile = self._profiles.get(agent)
        if profile is None or name != profile.fallback:
            return None
        if not self.was_recently_unavailable(agent, profile.prefer):
            return None
        breaker = self._breakers[agent, profile.prefer]
        return ModelTakeover(
            breaker.outage_id, profile.prefer, name, _cause_of(breaker.last_failure)
        )

    async def ask(
        self, agent: str, state: RouteState, route: Route, prompt: Prompt, allowed: StillAllowed
    ) -> ModelAnswer:
        """Send a prompt to a model and return the response, retrying where that is safe.

        Unlike the `prompt` method, this does not scan the prompt for secrets or use the circuit
        breaker.
        """
        # One response is held to its share of the event loop. Many concurrent prompts are the
        # agents' own demand, so they may also use time that nothing else needs.
        share = state.share = state.share or LoopShare(
            stretch_ms=STRETCH_MS,
            takes_idle_time=lambda: state.turns.borrowed_tokens > IDLE_TIME_PROMPTS_MIN,
        )
        clean = partial(self._without_secrets, agent, state.spec)
        sent = RequestContext(allowed)
        halt = _Halt(allowed)
        received = None
        borrowed = None
        _record_limit(prompt.original, route)
        if halt.why is None:
            async with halt.watched(), queued_for(state.turns):
                with share.charged():
                    model = state.spec.like or state.spec.model
                    prompt = with_accepted_schemas(prompt, model, state.spec.base_url.host)
                    context = self._context(agent, state, route, prompt, sent)
                    if state.spec.node:
                        borrowed = BorrowedPrompt(context, prompt, self.open_stream)
                        received = await _ask_peer(borrowed, state, clean)
                        route = borrowed.route
                        _record_limit(prompt.original, route)
                    else:
                        attempts = _Attempts(context, state, self.side, clean, prompt.original)
                        received = await attempts.run()
                        route = attempts.route
        if received is None:
            raise _lost(route.name, sent, halt.why)
        state.problem = ""
        with refusals_as_unknown(), share.charged():
            cost = (
                borrowed.cost
                if borrowed
                else state.billing.cost(state.spec, route, received.counts)
            )
            return await _answer(route, prompt, received, cost, clean)

    def _context(
        self, agent: str, state: RouteState, route: Route, prompt: Prompt, sent: RequestContext
    ) -> PromptContext:
        spec = state.spec
        injected = self._secrets.injections(spec.user, spec.url, "POST")
        if spec.needs_key and not injected:
            raise ActFailed(FaultCode.UNAVAILABLE, f"the API key for model {route.name} is missing")
        headers = spec.headers | {key.header: key.value for key in injected}

        def redactors() -> list[Redactor]:
            return [self._secrets.redactor(user, spec.url) for user in (agent, spec.user)]

        on_piece = on_text.get()
        passage = None
        has_marks = bool(route.cache_percent) and needs_cache_breakpoints(spec, prompt)
        if (
            route.is_passed
            and prompt.original
            and (passed := passed_to(spec, prompt, state.workarounds))
        ):
            clean = partial(self._without_secrets, agent, spec)
            passage = PassedExchange(passed, prompt.original, on_piece, redactors, clean)
        prompt = adapted(prompt, family_of(spec.provider, spec.dialect, spec.like or spec.model))
        prompt, images = without_images(prompt, randomness.token_bytes(NONCE_BYTES))
        effort = prompt.reasoning_effort or spec.reasoning_effort
        if effort != prompt.reasoning_effort or prompt.original is not None:
            prompt = replace(prompt, reasoning_effort=effort, original=None)
        listener = None if on_piece is None else TextStream(redactors(), on_piece, prompt.stop)
        return PromptContext(
            *(spec, route, prompt, images, headers, self._secrets, sent, listener, passage),
            has_marks=has_marks,
            counted=state.billing.counted[agent],
            asks_default_tier=state.billing.asks_default_tier,
            client=self.connections.client_for(spec),
        )

    async def _without_secrets(self, agent: str, spec: RouteSpec, text: str) -> str:
        if not text:  # most fields of a response are empty
            return text
        pieces = []
        for piece in utf8_chunks(text):
            pieces.append(piece)
            await settle()
        data = b"".join(pieces)
        for user in (agent, spec.user):
            data = await without_secrets(self._secrets.redactor(user, spec.url), data)
        return data.decode()


Clean = Callable[[str], Awaitable[str]]  # removes secrets


async def _ask_peer(borrowed: BorrowedPrompt, state: RouteState, clean: Clean) -> PartialAnswer:
    """Send a prompt to a peer's model, and return the response.

    On failure, redact secrets from the error, record it for the owner, and re-raise it.
    """
    try:
        return await borrowed.run()
    except ActFailed as failure:
        with refusals_as_unknown():
            failure.why = await clean(failure.why)
        state.report(failure.why)
        raise


class _Attempts:
    """The retry loop for one prompt. It only retries requests that were certainly not processed."""

    def __init__(
        self,
        context: PromptContext,
        state: RouteState,
        side: SideProcess,
        clean: Clean,
        original: Original | None,
    ) -> None:
        self._first_route = context.route
        self._original = original
        self._context = context
        self._state = state
        self._side = side
        self._clean = clean
        self._spec = context.spec
        self._pauses: Iterator[float] = iter(PAUSES_S)
        is_limited = math.isfinite(self._spec.timeout_s)
        timeout_s = self._spec.timeout_s if is_limited else self._spec.silence_s or SILENCE_S
        self._retry_deadline = trio.current_time() + timeout_s

    @property
    def route(self) -> Route:
        """The model route used for the last attempt. Retries may have lowered its token limit."""
        return self._context.route

    async def run(self) -> PartialAnswer:
        """Return the complete response, retrying where that is safe. Raises ActFailed."""
        workarounds = set(self._state.workarounds)
        name = self._spec.name
        sent = self._context.sent
        while True:
            exchange = Exchange(self._context, workarounds, self._side)
            try:
                await exchange.run()
            except ProviderRefused as refused:
                status = refused.refusal.facts.status
                # A server error may come after billable work. Any other rejection is free.
                sent.has_left = status >= HTTP_SERVER_ERROR and status not in _TRY_AGAIN
                if not sent.has_left and (workaround := exchange.workaround_for(refused.refusal)):
                    workarounds.add(workaround)
                    continue
                if other := self._retry_context(refused.refusal):
                    self._context = other
                    sent.has_left = False
                    _record_limit(self._original, other.route)
                    continue
                if (pause_s := self._pause_after(refused.refusal)) is None:
                    raise await self._failure(refused.refusal) from None
            except RequestFailed as failure:
                if isinstance(failure, AnswerFailed):
                    await self._report_failure("an error in the response", failure.words)
                if (stopped := sent.still_allowed()) or sent.has_left:
                    raise _lost(name, sent, stopped) from failure
                if (pause_s := next(self._pauses, None)) is None:
                    is_own = isinstance(failure, SideProcessLost)
                    why = failure.why if is_own else "its provider cannot be reached"
                    await self._report_failure(why, "" if is_own else failure.why)
                    if is_own:
                        raise ActFailed(FaultCode.UNAVAILABLE, f"model {name}: {why}") from failure
                    raise ProviderUnreachable(f"model {name}: {why}", failure) from failure
            else:
                return self._complete(exchange)
            await trio.sleep(pause_s)

    def _retry_context(self, refusal: ErrorBody) -> PromptContext | None:
        """Return the context for retrying a request that the provider rejected, or None to give up.

        The retry either has a lower token limit or, if the caller's original API request was
        forwarded unchanged, uses a request that this node builds from the parsed prompt.
        """
        context = self._context
        passage = self._context.passage
        if lower := lower_limit(self.route, refusal):
            return replace(context, route=lower)
        if (
            passage is None
            or passage.original.problem
            or not may_rebuild_request(self._spec, refusal)
        ):
            return None
        log.info("inference.translated", model=self._spec.name, param=refusal.facts.param)
        return replace(context, passage=None, route=self._first_route)

    def _complete(self, exchange: Exchange) -> PartialAnswer:
        spec = self._spec
        sent = self._context.sent
        if exchange.received.is_complete:
            if learned := exchange.workarounds - self._state.workarounds:
                log.info("inference.mended", model=spec.name, mends=sorted(learned))
                self._state.workarounds |= learned
            return exchange.received
        if not exchange.is_late:
            raise _lost(spec.name, sent, sent.still_allowed())
        why = f"model {spec.name} {exchange.timeouts.why}"
        raise ActFailed(FaultCode.UNKNOWN if sent.has_left else FaultCode.UNAVAILABLE, why)

    def _pause_after(self, refusal: ErrorBody) -> float | None:
        """Return the delay before the next attempt, or None to give up."""
        facts = refusal.facts
        left_s = self._retry_deadline - trio.current_time()
        if facts.status not in _TRY_AGAIN or facts.code == "insufficient_quota":
            return None
        is_loading = facts.status == HTTP_LOADING and self._spec.is_local and left_s > 0
        pause_s = LOADING_PAUSE_S if is_loading else next(self._pauses, None)
        wanted_s = facts.retry_after_s or 0.0
        return None if pause_s is None or wanted_s > max(left_s, 0) else max(pause_s, wanted_s)

    async def _failure(self, refusal: ErrorBody) -> ActFailed:
        spec = self._spec
        facts = refusal.facts
        known = ", ".join(filter(None, (facts.code, facts.param)))
        outcome = f"returned {facts.status}"
        words = cleaned = await self._report_failure(
            f"{outcome} ({known})" if known else outcome,
            "" if facts.status == HTTP_WRONG_KEY else refusal.words,
        )
        is_unexplained = facts.status in _WRONG_PROMPT and not facts.code
        if not spec.is_local and is_unexplained and (reason := safe_reason(words)):
            words = f"{reason} ({known})" if known else reason
        elif not spec.is_local or facts.status == HTTP_FORBIDDEN or not words:
            words = known
        elif refusal.is_code_quoted or facts.param or facts.code == TOO_LONG:
            words += f" ({known})"
        if facts.status == HTTP_LOADING and spec.is_local:
            why = f"model {spec.name}: it is still being loaded, or overloaded"
        else:
            why = f"the provider of model {spec.name} {outcome}" + (f": {words}" if words else "")
        if self._lacks_path(refusal) and self._original is not None:
            why = f"{self._original.problem}, and model {spec.name} does not support this API"
            return ActFailed(FaultCode.INVALID, why)
        if self._context.sent.has_left:  # the provider may have done billable work
            return ActFailed(FaultCode.UNKNOWN, why)
        code = FaultCode.INVALID if facts.status in _WRONG_PROMPT else FaultCode.UNAVAILABLE
        if says_too_long(cleaned):
            facts = replace(facts, words=redact_possible_keys(cleaned))
        return ModelRefused(code, why, facts)

    def _lacks_path(self, refusal: ErrorBody) -> bool:
        """Return whether the error `refusal` means that the server lacks OpenAI's Responses API.

        This is only True if a caller's Responses API request was forwarded to the server unchanged.
        """
        passage = self._context.passage
        facts = refusal.facts
        is_responses = passage is not None and passage.request.api == RESPONSES
        return is_responses and facts.status in NO_SUCH_PATH and not facts.code

    async def _report_failure(self, what: str, words: str) -> str:
        """Log a failed model request, and store it as the model's last error for the owner to see.

        `what` describes the failure, and `words` is the provider's error message. Return `words`,
        truncated and with secrets redacted.
        """
        try:
            # Truncate after redacting, so that no partial secret remains.
            words = (await self._clean(words))[:WORDS_CHARS_MAX]
        except PortRefused:  # withhold the message, but keep the original error code
            words = ""
        self._state.report(f"{what}: {words}" if words else what)
        return words


async def _answer(
    route: Route, prompt: Prompt, received: PartialAnswer, cost: Money | None, clean: Clean
) -> ModelAnswer:
    """Build the response for the agent, with secrets redacted."""
    counts = received.counts
    if prompt.embed:
        vectors = [await clean(vector) for vector in received.vectors]
        answer = answer_of_vectors(vectors, route=route, tokens_in=counts.tokens_in, cost=cost)
        return ModelAnswer(await long_json.write(answer), cost)
    if received.passed is not None:
        answer = answer_of(
            text="",
            route=route,
            finish="",
            cost=cost,
            tokens_in=counts.tokens_in,
            tokens_out=counts.tokens_out,
        )
        return ModelAnswer(await long_json.write(answer | {"passed": received.passed}), cost)
    # Not every provider supports disabling parallel tool calls.
    asked = received.tool_calls[: 1 if prompt.parallel_tool_calls is False else None]
    answer = answer_of(
        text=text_before_stop(await clean(received.text), prompt.stop),
        route=route,
        tokens_in=counts.tokens_in,
        tokens_out=counts.tokens_out,
        tokens_cached=counts.cached,
        finish=await clean(received.finish),
        cost=cost,
        tool_calls=[await _clean_call(call, clean) for call in asked] if prompt.tools else None,
        reasoning=await clean(received.reasoning),
        extra=await _if_clean(received.extra, clean),
        refusal=await clean("".join(received.declined)),
    )
    return ModelAnswer(await long_json.write(answer), cost)


async def _clean_call(call: AskedCall, clean: Clean) -> AskedCall:
    id, name, arguments = [await clean(text) for text in (call.id, call.name, call.arguments)]
    return AskedCall(id, name, arguments, await _if_clean(call.extra, clean))


async def _if_clean(extra: Table | None, clean: Clean) -> Table | None:
    """Return the provider metadata `extra`, or None if it contains a secret.

    The metadata is opaque, so the secret cannot be redacted from it.
    """
    if extra is None:
        return None
    text = guest_json.write(extra)
    return extra if await clean(text) == text else None


class _Halt:
    """Cancels a model request as soon as the spending kill switch or a rule forbids it."""

    def __init__(self, still_allowed: StillAllowed) -> None:
        self._still_allowed = still_allowed
        self.why = still_allowed()

    @asynccontextmanager
    async def watched(self) -> AsyncIterator[None]:
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._watch, nursery.cancel_scope)
                yield
                nursery.cancel_scope.cancel()
        except ExceptionGroup as group:
            raise first_of(group) from None

    async def _watch(self, scope: trio.CancelScope) -> None:
        while (why := self._still_allowed()) is None:
            await alarm.wait()
        self.why = why
        scope.cancel()


def _record_limit(original: Original | None, route: Route) -> None:
    if original is not None:
        original.lowered_to = route.max_tokens if route.is_lowered else None


def _cause_of(failure: ActFailed | None) -> str:
    """Complete "the model ..." with the reason for a failure, without the provider's own text."""
    if isinstance(failure, ModelRefused):
        status = failure.provider.status
        return f"{_CAUSES.get(status, 'refused the request')} (HTTP {status})"
    if isinstance(failure, ProviderUnreachable):
        return "is unreachable" if failure.cause == "connection" else "has an invalid certificate"
    return "is unavailable"


def _paused(name: str, last: ActFailed | None) -> ActFailed:
    """Return the error for a prompt that the circuit breaker blocked, including the last cause."""
    why = f"model {name} is paused after repeated failures"
    if isinstance(last, ModelRefused):
        return ModelRefused(FaultCode.UNAVAILABLE, f"{why}: {last.why}", last.provider)
    if last is not None:
        why += ": " + last.why.removeprefix(f"model {name}: ")
    return ActFailed(FaultCode.UNAVAILABLE, why)


def _lost(name: str, sent: RequestContext, stopped: str | None) -> ActFailed:
    if not sent.has_left:
        code = FaultCode.CANCELLED if stopped else FaultCode.UNAVAILABLE
        return ActFailed(code, stopped or f"model {name} cannot be reached")
    why = f"the request to model {name} was sent, but the response was lost"
    return ActFailed(FaultCode.UNKNOWN, f"{stopped}: {why}" if stopped else why)
