"""The node's `ModelPort`, which sends prompts to models.

route    select the model from the prompt, the agent's profile or the default, and return
         the maximum cost
prompt   scan for secrets ─▶ circuit breaker ─▶ send ─▶ read the stream ─▶ redact secrets
"""

import secrets as randomness
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial, reduce
from typing import Final

import structlog
import trio

from akshi_mesh.features.inference.answers import Redact, redacted_answer
from akshi_mesh.features.inference.config import RouteProfile
from akshi_mesh.features.inference.connections import ProviderConnections
from akshi_mesh.features.inference.encoder import VECTORS, EncoderRoute
from akshi_mesh.features.inference.exchange import PromptContext, headers_with_key
from akshi_mesh.features.inference.failures import HTTP_WRONG_KEY, ProviderUnreachable, unanswered
from akshi_mesh.features.inference.late_responses import LateResponses
from akshi_mesh.features.inference.limits import route_for
from akshi_mesh.features.inference.passing import needs_cache_breakpoints, passed_to
from akshi_mesh.features.inference.relay import PassedExchange
from akshi_mesh.features.inference.remote.borrower import BorrowedPrompt
from akshi_mesh.features.inference.remote.wire import OpenStream, refuse_while_stopped
from akshi_mesh.features.inference.retries import RetryLoop, record_limit
from akshi_mesh.features.inference.route_state import PAUSE_S, RouteState
from akshi_mesh.features.inference.routes import PLAIN, RouterSpec, RouteSpec
from akshi_mesh.features.inference.side_process import SideProcess
from akshi_mesh.features.inference.text_stream import TextStream, utf8_chunks
from akshi_mesh.http.client import RequestContext
from akshi_mesh.http.fetcher import without_secrets
from sandbox.capabilities.base import AGENT_LEFT, CLIENT_LEFT
from sandbox.capabilities.confirmations import ModelTakeover
from sandbox.capabilities.inference.answer import ModelAnswer
from sandbox.capabilities.inference.ask_model import on_text
from sandbox.capabilities.inference.prompt import Prompt
from sandbox.capabilities.inference.route import TOKENS_USUAL, Route
from sandbox.errors import ActFailed, FaultCode, ModelRefused, first_of, refusals_as_unknown
from sandbox.formats import guest_json
from sandbox.models.provider_answers import PartialAnswer
from sandbox.models.provider_bodies import NONCE_BYTES, without_images
from sandbox.models.provider_history import adapted, family_of
from sandbox.models.provider_schemas import with_accepted_schemas
from sandbox.models.traits import ModelTraits
from sandbox.pacing import alarm
from sandbox.pacing.drain import queued_for
from sandbox.pacing.rate import LoopShare, settle
from sandbox.pacing.threads import in_thread_if
from sandbox.ports import SecretsPort, StopCheck
from sandbox.rules.budget import Headroom
from sandbox.rules.secrets import Redactor

log = structlog.get_logger()

# Time spent on a model's responses before yielding to the event loop, which has its own cost. A
# model cannot multiply this, because only agents control the number of prompts.
STRETCH_MS: Final = 2.0
IDLE_TIME_PROMPTS_MIN: Final = 16
NO_PROFILES: Final[Mapping[str, RouteProfile]] = {}
_CAUSES: Final = {
    HTTP_WRONG_KEY: "rejected the API key",
    429: "has hit a rate limit or quota",
    503: "is overloaded or still loading",
    529: "is overloaded",
}


class Router:
    """Routes prompts to the node's configured models. Implements `ModelPort`.

    The caller must run `side.run` if any model needs the helper process, which handles
    provider-specific API formats. HTTP connections are reused while `connections.run` is running,
    and paid responses outlast their tasks while `late.run` is.
    """

    def __init__(
        self, spec: RouterSpec, secrets: SecretsPort, side: SideProcess | None = None
    ) -> None:
        self.side = side or SideProcess()
        self.connections = ProviderConnections()
        self.late = LateResponses()
        self.states: dict[str, RouteState] = {}
        self.encoder: EncoderRoute | None = None
        self.open_stream: OpenStream = refuse_while_stopped
        self.untagged_reasoners: set[str] = set()
        self._secrets = secrets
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
        known.turns.total_tokens = spec.concurrency
        return RouteState(spec, known.turns)

    @property
    def names(self) -> list[str]:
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
        used = [name for name, state in self.states.items() if agent in state.breakers]
        names = [name for name in (*usual, *used) if name in self.states] or self.names
        return [self.states[name].spec for name in dict.fromkeys(names) if name]

    def was_recently_unavailable(self, agent: str, name: str) -> bool:
        """Return whether the model `name` was recently unavailable when `agent` called it."""
        return self._is_avoided(agent, name) and self.states[name].breakers[agent].has_failed

    def _is_avoided(self, agent: str, name: str) -> bool:
        state = self.states.get(name)
        breaker = state.breakers.get(agent) if state else None
        return breaker is not None and trio.current_time() < breaker.avoid_until_s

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
        route = self._select(agent, prompt)
        state = self.states.get(route.name)
        # A missing price is the owner's to fix, so no fallback hides it. A peer's model is refused
        # when it is asked, which lets the fallback take over.
        if state is not None and state.spec.refusal and not state.spec.node:
            raise ActFailed(FaultCode.NOT_ALLOWED, state.spec.refusal)
        return route

    def _select(self, agent: str, prompt: Prompt) -> Route:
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
            states = [self.states[self._select(agent, prompt).name]]
        else:
            prompts = [Prompt((), route) for route in (profile.prefer, profile.fallback) if route]
            states = [self.states[self._select(agent, prompt).name] for prompt in prompts]
        found = [
            await state.traits.get(state.spec, self._secrets, self.open_stream) for state in states
        ]
        return reduce(ModelTraits.shared_with, found)

    def _chosen(self, agent: str, profile: RouteProfile, prompt: Prompt) -> Route:
        preferred = self._select(agent, replace(prompt, model=profile.prefer))
        # Try a cheaper request on the same route before falling back.
        if profile.max_cost is not None:
            cheaper = preferred.within(Headroom(at_once=profile.max_cost.micro))
            if cheaper.max_tokens >= min(preferred.max_tokens, TOKENS_USUAL):
                preferred = cheaper
        why = self._why_not(agent, profile, preferred)
        if why is None or profile.fallback is None:
            return replace(preferred, why="preferred")
        if self._is_avoided(agent, profile.fallback):
            return replace(preferred, why=f"preferred, as {profile.fallback} is unavailable, too")
        other = self._select(agent, replace(prompt, model=profile.fallback))
        return replace(other, why=f"{preferred.name} {why}")

    def _why_not(self, agent: str, profile: RouteProfile, preferred: Route) -> str | None:
        """Return why the agent's fallback model should replace `preferred`, or None if not."""
        now_s = trio.current_time()
        name = preferred.name
        cost = preferred.ceiling
        if self._is_avoided(agent, name):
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
        self, agent: str, route: Route, prompt: Prompt, *, stop_reason: StopCheck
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
        breaker = state.breakers[agent]
        if not breaker.try_acquire(trio.current_time()):
            raise _paused(route.name, breaker.last_failure)
        began_s = trio.current_time()
        is_probe = breaker.is_probing
        takeover = self._takeover(agent, route.name)
        ask = partial(self.ask, agent, state, route, prompt, stop_reason)
        try:
            answer = await self.late.answer(ask, route.ceiling)
        except ActFailed as failure:
            # A cancelled or invalid prompt says nothing about the model's health.
            if failure.code not in {FaultCode.CANCELLED, FaultCode.INVALID} and not stop_reason():
                breaker.failed(trio.current_time(), failure)
                is_probe = False
            raise
        finally:
            if is_probe:
                breaker.end_probe()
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
        breaker = self.states[profile.prefer].breakers[agent]
        return ModelTakeover(
            breaker.outage_id, profile.prefer, name, _cause_of(breaker.last_failure)
        )

    async def ask(
        self,
        agent: str,
        state: RouteState,
        route: Route,
        prompt: Prompt,
        allowed: StopCheck,
        *,
        on_left: Callable[[], None] | None = None,
    ) -> ModelAnswer:
        """Send a prompt to a model and return the response, retrying where that is safe.

        Unlike the `prompt` method, this does not scan the prompt for secrets or use the circuit
        breaker. With `on_left`, a paid response is read on after its agent has left, and `on_left`
        is called then.
        """
        # One response is held to its share of the event loop. Many concurrent prompts are the
        # agents' own demand, so they may also use time that nothing else needs.
        share = state.share = state.share or LoopShare(
            stretch_ms=STRETCH_MS,
            takes_idle_time=lambda: state.turns.borrowed_tokens > IDLE_TIME_PROMPTS_MIN,
        )
        redact = partial(self._without_secrets, agent, state.spec)
        is_paid = route.ceiling is not None

        def stop_reason() -> str | None:
            why = allowed()
            if not (is_paid and sent.has_left):
                return why
            if why == AGENT_LEFT and on_left is not None:
                on_left()
                return None
            return None if why == CLIENT_LEFT else why

        sent = RequestContext(stop_reason)
        halt = _Halt(stop_reason)
        received = None
        borrowed = None
        record_limit(prompt.original, route)
        if halt.why is None:
            async with halt.watched(), queued_for(state.turns):
                with share.charged():
                    model = state.spec.like or state.spec.model
                    prompt = with_accepted_schemas(prompt, model, state.spec.base_url.host)
                    context = self._context(agent, state, route, prompt, sent)
                    if state.spec.node:
                        borrowed = BorrowedPrompt(context, prompt, self.open_stream)
                        received = await _ask_peer(borrowed, state, redact)
                        route = borrowed.route
                        record_limit(prompt.original, route)
                    else:
                        retries = RetryLoop(context, state, self.side, redact, prompt.original)
                        received = await retries.run()
                        route = retries.route
        if received is None:
            raise unanswered(route.name, sent, halt.why)
        state.problem = ""
        with refusals_as_unknown(), share.charged():
            cost = (
                borrowed.cost
                if borrowed
                else state.billing.cost(state.spec, route, received.counts)
            )
            return await redacted_answer(route, prompt, received, cost, redact)

    def _context(
        self, agent: str, state: RouteState, route: Route, prompt: Prompt, sent: RequestContext
    ) -> PromptContext:
        spec = state.spec
        headers = headers_with_key(spec, route, self._secrets)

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
            redact = partial(self._without_secrets, agent, spec)
            passage = PassedExchange(passed, prompt.original, on_piece, redactors, redact)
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


async def _ask_peer(borrowed: BorrowedPrompt, state: RouteState, redact: Redact) -> PartialAnswer:
    """Send a prompt to a peer's model, and return the response.

    On failure, redact secrets from the error, record it for the owner, and re-raise it.
    """
    try:
        return await borrowed.run()
    except ActFailed as failure:
        with refusals_as_unknown():
            failure.why = await redact(failure.why)
        state.report(failure.why)
        raise


class _Halt:
    """Cancels a model request as soon as the spending kill switch or a rule forbids it."""

    def __init__(self, stop_reason: StopCheck) -> None:
        self._stop_reason = stop_reason
        self.why = stop_reason()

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
        while (why := self._stop_reason()) is None:
            await alarm.wait()
        self.why = why
        scope.cancel()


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
