"""Choose a response's token limit, and compute the resulting maximum cost.

A route's `max_tokens` is a hard cap. Without it, the route is *elastic*: a prompt gets the limit
that it requests, or the default. The budget (`Route.within`) or a provider error may lower that.
"""

import json
import re
from collections.abc import Set
from dataclasses import replace
from functools import partial
from typing import Final

from akshi_mesh.features.inference.billing import USUAL_PERCENT, CountedPrompts, scaled
from akshi_mesh.features.inference.passing import (
    PASSED,
    form_for,
    needs_cache_breakpoints,
    passed_to,
    restrictions_for,
)
from akshi_mesh.features.inference.routes import RouteSpec
from sandbox.capabilities.inference.prompt import Prompt
from sandbox.capabilities.inference.route import (
    CACHE_PERCENTS,
    TOKENS_MIN,
    TOKENS_USUAL,
    Price,
    Route,
)
from sandbox.errors import ActFailed, FaultCode
from sandbox.formats.request_size import RequestSize, bytes_of
from sandbox.models.provider_bodies import LIMITS
from sandbox.models.provider_refusals import TOO_LONG, ErrorBody
from sandbox.models.restrictions import GEO, GEO_PERCENT
from sandbox.rules.budget import Money

TOKENS_OF_PROGRAMS: Final = 32_768  # for API requests that set no limit, and so expect none
_BYTES_AROUND: Final = 384  # fields that the node adds: token limit, effort, cache breakpoints
_WRONG_REQUEST: Final = {400, 422}
_ABOUT_LENGTH: Final = re.compile("token|context|length|num_predict", re.IGNORECASE)
_NUMBER: Final = re.compile(r"\b[0-9]{4,7}\b")


def route_for(
    spec: RouteSpec,
    prompt: Prompt,
    *,
    workarounds: Set[str] = frozenset(),
    counted: CountedPrompts | None = None,
    percent: int = USUAL_PERCENT,
) -> Route:
    """Work out the output token limit and maximum cost of sending `prompt` to the model `spec`.

    `workarounds` is as in `RouteState`, and `counted` and `percent` are as in `Billing`. Raises
    ActFailed if the prompt cannot be sent to this model.
    """
    passed = passed_to(spec, prompt, workarounds)
    original = prompt.original
    if passed is None and original is not None and original.problem:
        raise ActFailed(FaultCode.INVALID, original.problem)
    wanted = prompt.max_tokens if passed is None else passed.max_tokens
    has_tools = "inference.tools" in passed.fields if passed else bool(prompt.tools)
    # A cancelled response is charged the full reservation, so plain chats keep the default limit.
    may_be_long = original is not None and (spec.price is None or has_tools)
    usual = TOKENS_OF_PROGRAMS if may_be_long and spec.is_elastic else spec.max_tokens
    tokens = 0 if prompt.embed else wanted or usual
    own_percent = CACHE_PERCENTS["5m"] if needs_cache_breakpoints(spec, prompt) else 0
    restrictions = restrictions_for(spec, prompt)
    has_geo = GEO in restrictions and GEO not in json.loads(spec.extra_body)
    route = Route(
        name=spec.name,
        model=spec.model,
        origin=spec.origin,
        is_local=spec.is_local,
        max_tokens=tokens if spec.is_elastic else min(tokens, spec.max_tokens),
        is_elastic=spec.is_elastic,
        wanted_tokens=wanted,
        is_passed=passed is not None,
        cache_percent=max(own_percent, passed.cache_percent if passed else 0),
        price_percent=GEO_PERCENT if has_geo else USUAL_PERCENT,
        restrictions=restrictions,
    )
    if spec.price is None:
        return route
    counted = counted or CountedPrompts()
    paid = partial(_paid, spec.price, percent)
    form = form_for(spec, prompt, workarounds)
    translated = tokens_for(spec, route, prompt.size) - counted.excess(form, prompt.size)
    if (passed or own_percent) and not (original and original.problem):
        usual = min(route.max_tokens, spec.max_tokens)
        plain = replace(route, max_tokens=usual, is_passed=False, cache_percent=0)
        route = replace(route, plain=replace(paid(plain, translated), ceiling_for=None))
    if passed is None:
        return paid(route, translated)
    excess = counted.excess(PASSED, passed.size)
    own = tokens_for(spec, route, passed.size) - excess
    # A rejected pass-through request is resent in translated form, which may be larger.
    either = paid(route, max(own, translated))
    return replace(paid(route, own), wide=either) if excess and own < translated else either


def tokens_for(spec: RouteSpec, route: Route, size: RequestSize) -> int:
    """Return an upper bound on a request's input tokens, including fields that the node adds."""
    added = bytes_of([spec.model, json.loads(spec.extra_body), route.restrictions])
    return size.tokens_max + len(added) + _BYTES_AROUND


def _paid(price: Price, percent: int, route: Route, tokens_in: int) -> Route:
    """Return `route` with the maximum cost of a request of `tokens_in` input tokens filled in.

    The cost is computed from `price` and scaled by `percent`.
    """
    price = price.with_writes(route.cache_percent)

    def ceiling_for(tokens_out: int) -> Money:
        ceiling = price.ceiling(tokens_in=tokens_in, tokens_out=tokens_out)
        return scaled(scaled(ceiling, route.price_percent), percent)

    return replace(
        route,
        tokens_in=tokens_in,
        ceiling=ceiling_for(route.max_tokens),
        ceiling_for=ceiling_for if route.is_elastic else None,
    )


def lower_limit(route: Route, refusal: ErrorBody) -> Route | None:
    """Return `route` with a lower token limit, or None if that cannot fix the provider's error.

    The new limit is one that the provider's message mentions, or a fixed step down.
    """
    facts = refusal.facts
    words = refusal.words[:1_000]
    tokens = route.max_tokens
    if not route.is_elastic or tokens <= TOKENS_MIN or facts.status not in _WRONG_REQUEST:
        return None
    numbers = set(map(int, _NUMBER.findall(words)))
    if facts.param in LIMITS or tokens in numbers or any(name in words for name in LIMITS):
        named = [number for number in numbers if TOKENS_MIN <= number < tokens]
        half = max(min(tokens // 2, TOKENS_USUAL), TOKENS_MIN)
        is_first = not route.is_refused and facts.code != TOO_LONG
        lower = max(named) if named and is_first else half
    elif "prompt is too long" in words or facts.param in {"messages", "input"}:
        return None  # no output limit would help
    elif facts.code == TOO_LONG or _ABOUT_LENGTH.search(words):
        lower = TOKENS_USUAL if tokens > TOKENS_USUAL else TOKENS_MIN
    else:
        return None
    is_crowded = route.is_crowded or facts.code == TOO_LONG
    return replace(route, max_tokens=lower, is_refused=True, is_crowded=is_crowded)
