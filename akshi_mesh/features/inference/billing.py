"""Compute the cost of a response, and use it to refine later cost estimates.

This state is kept in memory until the node stops or the route changes.
"""

import json
from collections import defaultdict
from typing import Final

import structlog

from akshi_mesh.features.inference.routes import RouteSpec
from sandbox.capabilities.inference.route import Route
from sandbox.formats.request_size import RequestSize
from sandbox.models.provider_usage import TokenCounts
from sandbox.models.restrictions import GEO, GEO_PERCENT
from sandbox.rules.budget import MICRO_MAX, Money

log = structlog.get_logger()

# The factor by which a cost may exceed the reserved amount. A tokenizer that applies NFKC
# normalization produces at most 11 tokens per byte.
PLAUSIBLE_FACTOR: Final = 16
COUNTS_MAX: Final = 256  # per agent and route; the oldest are evicted
USUAL_PERCENT: Final = 100
# Service tier prices as a percentage of the base price: the highest for any model in genai-prices.
_TIER_PERCENTS: Final = {"priority": 250, "fast": 250, "ultrafast": 600}
_NO_REGION: Final = {"", "global", "not_available"}


class CountedPrompts:
    """Remembers how many input tokens a model provider counted in an agent's recent requests.

    The counts are used to tighten the token estimate for a later request that extends an earlier
    one. They are kept separately for each API format.
    """

    def __init__(self) -> None:
        self._tokens: dict[tuple[str, bytes], int] = {}

    def note(self, form: str, size: RequestSize, tokens: int) -> None:
        for digest, _ in size.prefixes[-1:]:
            self._tokens.pop((form, digest), None)
            self._tokens[form, digest] = tokens
        if len(self._tokens) > COUNTS_MAX:
            del self._tokens[next(iter(self._tokens))]

    def excess(self, form: str, size: RequestSize) -> int:
        """Return how many tokens can safely be subtracted from the estimate `size.tokens_max`.

        If the request extends an earlier one in the same API format, `form`, this is the difference
        between the earlier request's estimate and the provider's actual count. Otherwise it is 0.
        """
        found = (most - self._tokens.get((form, digest), most) for digest, most in size.prefixes)
        return max((0, *found))

    def clear(self) -> None:
        self._tokens.clear()


class Billing:
    """Computes the cost of one route's responses.

    Attributes:
        counted: the provider's token counts for earlier prompts. They are kept per agent, so that a
            budget refusal reveals nothing about another agent's prompts.
        percent: the highest cost that the provider has reported, as a percentage of the cost
            calculated from the route's prices.
        asks_default_tier: whether requests must ask for the default service tier, because the
            provider has previously chosen a more expensive one.
        has_default_region: whether the provider chose a region that costs extra.
    """

    def __init__(self) -> None:
        self.counted = defaultdict[str, CountedPrompts](CountedPrompts)
        self.percent = USUAL_PERCENT
        self.asks_default_tier = False
        self.has_default_region = False

    @property
    def reserved_percent(self) -> int:
        """The budget to reserve for a request, as a percentage of its cost at configured prices."""
        return max(self.percent, GEO_PERCENT) if self.has_default_region else self.percent

    def cost(self, spec: RouteSpec, route: Route, counts: TokenCounts) -> Money | None:
        """Return the cost of a model's response, or None if the model is free.

        If either token count is missing, at least the amount reserved for the request is charged.
        """
        if spec.price is None or route.ceiling is None:
            return None
        cost = route.ceiling
        stated = counts.stated_micro_usd if cost.currency == "USD" else 0
        if counts.tokens_in is not None and counts.tokens_out is not None:
            cost = spec.price.with_writes(route.cache_percent).of(
                tokens_in=counts.tokens_in,
                tokens_out=counts.tokens_out,
                cached=counts.cached,
                written=counts.written,
            )
            cost = scaled(cost, self._geo_percent(spec, route, counts.geo))
            self._note_price(route.name, stated, cost.micro)
            of_tier = scaled(cost, self._tier_percent(spec, counts.tier))
            stated = stated or of_tier.micro
        micro = max(cost.micro, stated)
        if micro > route.ceiling.micro:
            reported = Money(min(micro, MICRO_MAX), cost.currency)
            log.warning("inference.over_ceiling", model=route.name, cost=str(reported))
        # Cap the cost, so that one bogus response cannot exhaust every budget.
        return Money(min(micro, PLAUSIBLE_FACTOR * route.ceiling.micro, MICRO_MAX), cost.currency)

    def _geo_percent(self, spec: RouteSpec, route: Route, geo: str) -> int:
        """Return the price of inference in the region `geo`, as a percentage of the route's prices.

        An Anthropic workspace can default to a region, so later requests reserve the surcharge too.
        If the route configures a region, its prices already include the surcharge.
        """
        if geo in _NO_REGION or GEO in route.restrictions or GEO in json.loads(spec.extra_body):
            return route.price_percent
        self.has_default_region = True
        return GEO_PERCENT

    def _tier_percent(self, spec: RouteSpec, tier: str) -> int:
        """Return the price of the provider's service `tier`, as a percentage of the route's prices.

        If the route configures any tier, the result is 100, since its prices already reflect that.
        """
        if tier not in _TIER_PERCENTS or "service_tier" in json.loads(spec.extra_body):
            return USUAL_PERCENT
        if not self.asks_default_tier:
            log.warning("inference.dearer_tier", model=spec.name, tier=tier)
        self.asks_default_tier = True
        return _TIER_PERCENTS[tier]

    def _note_price(self, name: str, stated_micro: int, own_micro: int) -> None:
        if stated_micro <= own_micro + 1:  # both are rounded
            return
        percent = -(-USUAL_PERCENT * stated_micro // max(own_micro, 1))
        if (percent := min(percent, USUAL_PERCENT * PLAUSIBLE_FACTOR)) > self.percent:
            self.percent = percent
            log.warning("inference.dearer", model=name, percent=percent)


def scaled(money: Money, percent: int) -> Money:
    """Return `percent` of `money`, rounded up."""
    return Money(min(-(-money.micro * percent // USUAL_PERCENT), MICRO_MAX), money.currency)
