"""The limit of an answer, and the highest cost that follows from it.

`max_tokens` of a route is a cap. Without it the route is elastic: a prompt gets the limit that it
names, or the usual one. The budget (`Route.within`) and a refusal of the provider may lower that.
"""

import re
from dataclasses import replace
from typing import Final

from akshi_mesh.features.inference.routes import RouteSpec
from sandbox.capabilities.inference import TOKENS_MIN, TOKENS_USUAL, Prompt, Route
from sandbox.models.provider_bodies import LIMITS
from sandbox.models.provider_refusals import ErrorBody
from sandbox.rules.budget import Money

_WRONG_REQUEST: Final = {400, 422}
_ABOUT_LENGTH: Final = re.compile("token|context|length|num_predict", re.IGNORECASE)
_NUMBER: Final = re.compile(r"\b[0-9]{4,7}\b")


def route_for(spec: RouteSpec, prompt: Prompt) -> Route:
    """Return the route of `prompt`, with its limit and its highest cost."""
    tokens = 0 if prompt.embed else prompt.max_tokens or spec.max_tokens
    tokens = tokens if spec.is_elastic else min(tokens, spec.max_tokens)
    route = Route(
        name=spec.name,
        model=spec.model,
        origin=spec.base_url.origin,
        is_local=spec.is_local,
        max_tokens=tokens,
        is_elastic=spec.is_elastic,
        wanted_tokens=prompt.max_tokens,
    )
    if (price := spec.price) is None:
        return route
    tokens_in = prompt.tokens_max

    def ceiling_for(tokens_out: int) -> Money:
        return price.ceiling(tokens_in=tokens_in, tokens_out=tokens_out)

    elastic = ceiling_for if spec.is_elastic else None
    return replace(route, ceiling=ceiling_for(tokens), ceiling_for=elastic)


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
        is_first = not route.is_refused and facts.code != "context_length_exceeded"
        lower = max(named) if named and is_first else half
    elif "prompt is too long" in words or facts.param in {
        "messages",
        "input",
    }:  # whatever the limit is
        return None
    elif facts.code == "context_length_exceeded" or _ABOUT_LENGTH.search(words):
        lower = TOKENS_USUAL if tokens > TOKENS_USUAL else TOKENS_MIN
    else:
        return None
    return replace(route, max_tokens=lower, is_refused=True)
