"""The limit of an answer, and the highest cost that follows from it.

`max_tokens` of a route is a cap. Without it the route is elastic: a prompt gets the limit that it
names, or the usual one. The budget (`Route.within`) and a refusal of the provider may lower that.
"""

import re
from dataclasses import replace
from typing import Final

from akshi_mesh.features.inference.passing import passed_to, wants_marks
from akshi_mesh.features.inference.routes import RouteSpec
from sandbox.capabilities.inference import CACHE_PERCENTS, TOKENS_MIN, TOKENS_USUAL, Prompt, Route
from sandbox.errors import ActFailed, FaultCode
from sandbox.models.provider_bodies import LIMITS
from sandbox.models.provider_refusals import TOO_LONG, ErrorBody
from sandbox.rules.budget import Money

TOKENS_PASSED: Final = 32_768  # for a passed request that names no limit, and so expects none
_WRONG_REQUEST: Final = {400, 422}
_ABOUT_LENGTH: Final = re.compile("token|context|length|num_predict", re.IGNORECASE)
_NUMBER: Final = re.compile(r"\b[0-9]{4,7}\b")


def route_for(spec: RouteSpec, prompt: Prompt) -> Route:
    """Return the route of `prompt`, with its limit and its highest cost. Raises ActFailed."""
    passed = passed_to(spec, prompt)
    if passed is None and prompt.original is not None and prompt.original.problem:
        raise ActFailed(FaultCode.INVALID, prompt.original.problem)
    wanted = prompt.max_tokens if passed is None else passed.max_tokens
    # A cancelled answer costs all that was reserved, so a plain chat keeps the usual limit.
    may_be_long = passed is not None and (spec.price is None or "inference.tools" in passed.fields)
    usual = TOKENS_PASSED if may_be_long and spec.is_elastic else spec.max_tokens
    tokens = 0 if prompt.embed else wanted or usual
    own_percent = CACHE_PERCENTS["5m"] if wants_marks(spec, prompt) else 0
    tokens = tokens if spec.is_elastic else min(tokens, spec.max_tokens)
    route = Route(
        name=spec.name,
        model=spec.model,
        origin=spec.base_url.origin,
        is_local=spec.is_local,
        max_tokens=tokens,
        is_elastic=spec.is_elastic,
        wanted_tokens=wanted,
        is_passed=passed is not None,
        cache_percent=max(own_percent, passed.cache_percent if passed else 0),
    )
    if spec.price is None:
        return route
    price = spec.price.with_writes(route.cache_percent)
    tokens_in = max(prompt.tokens_max, passed.tokens_max if passed else 0)  # either may be sent

    def ceiling_for(tokens_out: int) -> Money:
        return price.ceiling(tokens_in=tokens_in, tokens_out=tokens_out)

    elastic = ceiling_for if spec.is_elastic else None
    plain = _plain(route, spec, prompt) if passed or own_percent else None
    return replace(route, ceiling=ceiling_for(tokens), ceiling_for=elastic, plain=plain)


def _plain(route: Route, spec: RouteSpec, prompt: Prompt) -> Route | None:
    """Return `Route.plain`; None if the request has no prompt."""
    if spec.price is None or (prompt.original is not None and prompt.original.problem):
        return None
    tokens = min(route.max_tokens, spec.max_tokens)
    ceiling = spec.price.ceiling(tokens_in=prompt.tokens_max, tokens_out=tokens)
    return replace(route, max_tokens=tokens, ceiling=ceiling, is_passed=False, cache_percent=0)


def lower_limit(route: Route, refusal: ErrorBody) -> Route | None:
    """Return the route with a lower limit, if the provider may have refused only the limit.

    Each step at least halves the limit, or takes one that the provider names.
    """
    facts, words, tokens = refusal.facts, refusal.words[:1_000], route.max_tokens
    if not route.is_elastic or tokens <= TOKENS_MIN or facts.status not in _WRONG_REQUEST:
        return None
    numbers = set(map(int, _NUMBER.findall(words)))
    if facts.param in LIMITS or tokens in numbers or any(name in words for name in LIMITS):
        named = [one for one in numbers if TOKENS_MIN <= one < tokens]
        half = max(min(tokens // 2, TOKENS_USUAL), TOKENS_MIN)
        is_first = not route.is_refused and facts.code != TOO_LONG
        lower = max(named) if named and is_first else half
    elif "prompt is too long" in words or facts.param in {"messages", "input"}:
        return None  # whatever the limit is
    elif facts.code == TOO_LONG or _ABOUT_LENGTH.search(words):
        lower = TOKENS_USUAL if tokens > TOKENS_USUAL else TOKENS_MIN
    else:
        return None
    return replace(route, max_tokens=lower, is_refused=True)
